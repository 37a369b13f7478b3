//! LIST: a consistent snapshot, filtered, cut into pages.

use std::ops::Range;
use std::sync::Arc;

use api::field::go_quote;
use api::{ErrorList, FieldError, Path, Reason, Status};
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::{DecodeError, Engine as _, alphabet};
use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::Call;
use super::pace::Slices;
use super::past;
use super::render::Renderer;
use super::unreadable;
use crate::cache::{Cached, Snapshot, View};
use crate::conversion;
use crate::http::Response;
use crate::http::params::OF_LISTS;
use crate::http::pieces::Pieces;
use crate::rows::Row;

/// Where a list goes on: upstream's continue token.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Token {
    v: String,
    rv: i64,
    start: String,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";

/// How tokens are written; bits that are over at their end are passed over, as Go does.
const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// What a list answers with.
pub struct Page {
    pub revision: i64,
    pub items: Vec<Arc<Cached>>,
    /// Token of the next page; empty on the last.
    pub continues: String,
    /// Items after this page, when that is known.
    pub remaining: Option<usize>,
    /// Revision of the resource's newest change in it.
    pub changed: i64,
    /// Whether it is all of its namespace.
    pub is_whole: bool,
}

impl Page {
    fn of(snapshot: &Snapshot, items: Vec<Arc<Cached>>) -> Self {
        let (revision, changed) = (snapshot.revision, snapshot.changed);
        Self { revision, items, continues: String::new(), remaining: None, changed, is_whole: false }
    }

    /// Items that come from no store and have no revision.
    pub fn unversioned(items: Vec<Arc<Cached>>) -> Self {
        Self { revision: 0, items, continues: String::new(), remaining: None, changed: 0, is_whole: false }
    }
}

/// Larger lists are not kept joined, in bytes.
const SHARED_BYTES: usize = 16 << 20;

/// What it costs to read a cached object anew, and for how many of its bytes once more, in steps of [`Slices`].
pub const READING: usize = 16;
pub const READ: usize = 64;

/// Lists of more items than this are joined once for all who ask for the same.
const SHARED_FROM: usize = 64;

/// Answers a list request.
pub async fn list(call: &Call<'_>) -> Result<Response, Status> {
    let view = call.view()?;
    let renderer = Renderer::new(call);
    let (state, after) = begin(call).await?;
    if after.is_empty() {
        unreadable::check_list(call, &view)?;
    }
    if let State::Here(snapshot) = &state
        && renderer.is_whole()
        && is_all(call, &view, &after)
        && let Some(items) = call.row.cache.joined_items(call.namespace, snapshot.changed)
    {
        return Ok(joined_answer(call, &Page::of(snapshot, Vec::new()), items).await);
    }
    let page = page_of(call, &view, &state, &after).await?;
    Ok(renderer.list(call, page).await)
}

/// The page that the parameters ask for.
pub async fn page(call: &Call<'_>, view: &View) -> Result<Page, Status> {
    let (state, after) = begin(call).await?;
    page_of(call, view, &state, &after).await
}

/// What a list is of.
enum State {
    Here(Snapshot),
    /// The state of a revision that only the store's history has.
    Past(i64),
}

/// The state that the parameters ask for, and the key behind which the page begins.
async fn begin(call: &Call<'_>) -> Result<(State, String), Status> {
    check_options(call)?;
    match &*call.params.continues {
        "" => Ok((snapshot(call).await?, String::new())),
        token => {
            let Token { rv, start, .. } = decode_token(token)?;
            let after = format!("{}{}", prefix(call), start.trim_start_matches('/').trim_end_matches('\0'));
            let state = continued(call, rv).await.map_err(|status| or_newest(status, &start))?;
            Ok((state, after))
        }
    }
}

/// What keys begin with in the cache that tokens leave out: the namespace, when the request is for one.
fn prefix(call: &Call<'_>) -> String {
    if call.namespace.is_empty() { String::new() } else { format!("{}/", call.namespace) }
}

/// How many objects a page has at most.
fn limit(call: &Call<'_>) -> usize {
    let params = &call.params;
    if params.limit == 0 || params.resource_version == "0" { usize::MAX } else { params.limit as usize }
}

/// Whether all objects of the namespace are asked for.
fn is_all(call: &Call<'_>, view: &View, after: &str) -> bool {
    after.is_empty() && limit(call) == usize::MAX && !view.selects()
}

async fn page_of(call: &Call<'_>, view: &View, state: &State, after: &str) -> Result<Page, Status> {
    let revision = match state {
        State::Here(snapshot) => return page_here(call, view, snapshot, after).await,
        State::Past(revision) => *revision,
    };
    let asked = past::Asked { revision, after, limit: limit(call) };
    let (mut page, last) = past::page(call, view, asked).await.map_err(|status| match &*call.params.continues {
        "" => status,
        token => decode_token(token).map_or_else(|status| status, |token| or_newest(status, &token.start)),
    })?;
    if let Some(last) = last {
        page.continues = encode_token(revision, &last[prefix(call).len()..]);
    }
    Ok(page)
}

async fn page_here(call: &Call<'_>, view: &View, snapshot: &Snapshot, after: &str) -> Result<Page, Status> {
    if let (Some(name), true) = (view.exact_name(), !call.row.resource.namespaced || !view.namespace.is_empty()) {
        let key = call.row.key(&view.namespace, name);
        let items = conversion::select(call, view, &mut snapshot.objects.get(key.as_str()).into_iter(), 1).await?;
        return Ok(Page::of(snapshot, items));
    }
    let mut rest = call.row.cache.candidates(snapshot, view, after);
    let (limit, cost, mut slices) = (limit(call), view.cost(), Slices::default());
    let mut items = Vec::new();
    if call.row.webhook.is_some() {
        items = conversion::select(call, view, &mut rest, limit).await?;
    }
    while items.len() < limit
        && let Some(object) = rest.next()
    {
        if view.matches(object) {
            items.push(object.clone());
        }
        slices.step(cost).await;
    }
    let mut page = Page::of(snapshot, items);
    page.is_whole = is_all(call, view, after);
    // Whether what is left matches is not known before it is asked for.
    if let (Some(_), Some(last)) = (rest.next(), page.items.last()) {
        page.continues = encode_token(snapshot.revision, &last.key[prefix(call).len()..]);
        if !view.selects() {
            let mut remaining = 1;
            while rest.next().is_some() {
                remaining += 1;
                slices.step(1).await;
            }
            page.remaining = Some(remaining);
        }
        call.row.cache.keep(snapshot);
    }
    Ok(page)
}

/// The snapshot of a list's first page.
async fn snapshot(call: &Call<'_>) -> Result<State, Status> {
    let cache = &call.row.cache;
    let progress = &call.server.caches.progress;
    let revision = parse_revision(&call.params.resource_version)
        .map_err(|error| Status::bad_request(format!("invalid resource version: {error}")))?;
    match (revision, &*call.params.resource_version_match) {
        (Some(revision), "Exact") => exact(call, revision).await,
        (None, _) => {
            call.server.fresh().await?;
            Ok(State::Here(cache.snapshot(progress.applied())))
        }
        (Some(0), _) => Ok(State::Here(cache.snapshot(progress.applied()))),
        (Some(revision), matching) => {
            call.server.reached(revision).await?;
            if matching.is_empty() && call.params.limit > 0 {
                return exact(call, revision).await;
            }
            Ok(State::Here(cache.snapshot(progress.applied())))
        }
    }
}

/// The state as of one revision, from memory or else from the store's history.
async fn exact(call: &Call<'_>, revision: i64) -> Result<State, Status> {
    call.server.reached(revision).await?;
    // What the store has forgotten is forgotten here too, so that all servers of a cluster answer the same.
    if revision < call.server.caches.compacted() {
        return Err(past::too_old());
    }
    let applied = call.server.caches.progress.applied();
    Ok(call.row.cache.snapshot_at(revision, applied).map_or(State::Past(revision), State::Here))
}

/// The state of a list that began at `revision`; a negative one is for the newest.
async fn continued(call: &Call<'_>, revision: i64) -> Result<State, Status> {
    if revision < 0 {
        call.server.fresh().await?;
        return Ok(State::Here(call.row.cache.snapshot(call.server.caches.progress.applied())));
    }
    exact(call, revision).await
}

/// A list whose state is forgotten may go on in the newest, behind the same object.
fn or_newest(status: Status, start: &str) -> Status {
    match status.reason {
        Some(Reason::Expired) => Status { continues: token(NEWEST, start), ..Status::expired(INCONSISTENT) },
        _ => status,
    }
}

/// Stands in a token for whatever is the newest revision when it is used.
const NEWEST: i64 = -1;

/// What upstream says when a list cannot go on as it began.
const INCONSISTENT: &str = "The provided continue parameter is too old to display a consistent list result. You can start a new list without \
     the continue parameter, or use the continue token in this response to retrieve the remainder of the results. \
     Continuing with the provided token results in an inconsistent list - objects that were created, modified, or \
     deleted between the time the first chunk was returned and now may show up in the list.";

/// Reads a resource version; `None` when it is empty. What an error is made of differs by verb.
pub fn parse_revision(text: &str) -> Result<Option<i64>, FieldError> {
    match text {
        "" => Ok(None),
        _ => match text.parse::<i64>() {
            Ok(revision) if revision >= 0 => Ok(Some(revision)),
            _ => {
                let why = format!("strconv.ParseUint: parsing {}: invalid syntax", go_quote(text));
                Err(FieldError::invalid(&Path::new("resourceVersion"), text, why))
            }
        },
    }
}

/// Upstream's `ValidateListOptions`, for lists.
fn check_options(call: &Call<'_>) -> Result<(), Status> {
    let params = &call.params;
    params.check(OF_LISTS)?;
    let (matching, version) = (&*params.resource_version_match, &*params.resource_version);
    let path = Path::new("resourceVersionMatch");
    let mut errors = ErrorList::new();
    if !matching.is_empty() {
        if version.is_empty() {
            let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
            errors.push(FieldError::forbidden(&path, why));
        }
        if !params.continues.is_empty() {
            let why = "resourceVersionMatch is forbidden when continue is provided";
            errors.push(FieldError::forbidden(&path, why));
        }
        if !matches!(matching, "Exact" | "NotOlderThan") {
            errors.push(FieldError::not_supported(&path, matching, &["Exact", "NotOlderThan", ""]));
        }
        if matching == "Exact" && version == "0" {
            let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
            errors.push(FieldError::forbidden(&path, why));
        }
    }
    if params.send_initial_events.is_some() {
        let why = "sendInitialEvents is forbidden for list";
        errors.push(FieldError::forbidden(&Path::new("sendInitialEvents"), why));
    }
    if !errors.is_empty() {
        return Err(super::options::invalid("ListOptions", &errors));
    }
    if !params.continues.is_empty() && !matches!(version, "" | "0") {
        return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
    }
    Ok(())
}

fn encode_token(revision: i64, last: &str) -> String {
    token(revision, &format!("{last}\0"))
}

fn token(revision: i64, start: &str) -> String {
    let token = Token { v: TOKEN_VERSION.to_owned(), rv: revision, start: start.to_owned() };
    let json = json::to_vec(&token).unwrap_or_else(|_| unreachable!("a token is text and a number"));
    BASE64.encode(json)
}

pub fn decode_token(token: &str) -> Result<Token, Status> {
    let bad = |why: String| Status::bad_request(format!("invalid continue token: continue key is not valid: {why}"));
    let json = BASE64.decode(token).map_err(|error| {
        let at = match error {
            DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. } => at,
            DecodeError::InvalidLength(length) => length / 4 * 4,
            DecodeError::InvalidPadding => token.len(),
        };
        bad(format!("illegal base64 data at input byte {at}"))
    })?;
    let token: Token = json::from_slice(&json)
        .map_err(|error| bad(api::codec::syntax_error(&json).unwrap_or_else(|| error.to_string())))?;
    if token.v != TOKEN_VERSION {
        return Err(bad(format!("server does not recognize this encoded version {}", token.v)));
    }
    let wrong = |what: &str| Status::bad_request(format!("invalid continue token: {what} (version {TOKEN_VERSION})"));
    if token.rv == 0 {
        return Err(wrong("continue key is not valid: incorrect encoded start resourceVersion"));
    }
    if token.start.is_empty() {
        return Err(wrong("continue key is not valid: encoded start key empty"));
    }
    if token.start.split('/').any(|part| matches!(part, "." | "..")) || token.start.contains("//") {
        return Err(bad(token.start));
    }
    Ok(token)
}

/// The JSON before a list's items.
pub fn head(kind: &str, api_version: &str, page: &Page) -> Bytes {
    before_items(kind, api_version, page, false)
}

fn before_items(kind: &str, api_version: &str, page: &Page, always_continues: bool) -> Bytes {
    let mut meta = match page.revision {
        0 => String::new(),
        revision => format!("\"resourceVersion\":\"{revision}\""),
    };
    if !page.continues.is_empty() || always_continues {
        meta.push_str(&format!(",\"continue\":\"{}\"", page.continues));
    }
    if let Some(remaining) = page.remaining {
        meta.push_str(&format!(",\"remainingItemCount\":{remaining}"));
    }
    Bytes::from(format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",\"metadata\":{{{meta}}},"))
}

const OPEN: Bytes = Bytes::from_static(b"\"items\":[");
const CLOSE: Bytes = Bytes::from_static(b"]}\n");

fn head_of(call: &Call<'_>, page: &Page) -> Bytes {
    let resource = &call.row.resource;
    // Clients read where a list of custom resources goes on without looking whether that is there.
    before_items(&resource.list_kind, &resource.api_version(), page, resource.custom.is_some())
}

async fn joined_answer(call: &Call<'_>, page: &Page, items: Bytes) -> Response {
    call.answer_pieces(Pieces::new(vec![head_of(call, page), OPEN, items, CLOSE])).await
}

/// Whole objects as a list, without managedFields if it is to be lean.
pub async fn whole(call: &Call<'_>, page: Page, lean: bool) -> Response {
    let (row, type_meta) = (call.row, TypeMeta::of(call.row));
    if !row.is_verbatim() {
        return converted(call, &page, &type_meta).await;
    }
    let (mut size, mut slices) = (page.items.len().saturating_sub(1), Slices::default());
    for item in &page.items {
        let (range, cut) = type_meta.part(item, lean);
        size += "{".len() + range.len() - cut.len();
        slices.step(if lean { READING } else { 1 }).await;
    }
    let put = move |out: &mut Vec<u8>, index: usize, item: &Arc<Cached>| {
        let (range, cut) = type_meta.part(item, lean);
        out.extend_from_slice(item_opening(index));
        item.wire.append_part(out, range, cut);
    };
    if page.is_whole && row.is_storage() && page.items.len() > SHARED_FROM && size < SHARED_BYTES && !lean {
        let join = || {
            let mut out = Vec::with_capacity(size);
            page.items.iter().enumerate().for_each(|(index, item)| put(&mut out, index, item));
            out.into()
        };
        if let Some(items) = row.cache.joined(call.namespace, page.changed, join) {
            return joined_answer(call, &page, items).await;
        }
    }
    let head = [head_of(call, &page), OPEN].concat();
    call.answer_pieces(Pieces::of_items(head, page.items, size, put, CLOSE)).await
}

/// A list in another version than the stored one.
async fn converted(call: &Call<'_>, page: &Page, type_meta: &TypeMeta) -> Response {
    let mut pieces = Vec::with_capacity(page.items.len() * 2 + 3);
    pieces.extend([head_of(call, page), OPEN]);
    let mut slices = Slices::default();
    for (index, item) in page.items.iter().enumerate() {
        let mut wire = super::render::wire_of(call.row, item);
        wire.advance(type_meta.skip(|prefix| wire.starts_with(prefix)));
        pieces.extend([Bytes::from_static(item_opening(index)), wire]);
        slices.step(READING + item.wire.len() / READ).await;
    }
    pieces.push(CLOSE);
    call.answer_pieces(Pieces::new(pieces)).await
}

/// How a row's objects begin, up to their `metadata`. Upstream's list items have no `apiVersion` and `kind`, except
/// those of custom resources, for which this is `None`.
struct TypeMeta(Option<String>);

impl TypeMeta {
    fn of(row: &Row) -> Self {
        let resource = &row.resource;
        let prefix = || format!("{{\"apiVersion\":\"{}\",\"kind\":\"{}\",", resource.api_version(), resource.kind);
        Self(resource.custom.is_none().then(prefix))
    }

    /// The number of an object's leading bytes that [`item_opening`] replaces.
    fn skip(&self, starts_with: impl Fn(&[u8]) -> bool) -> usize {
        self.0.as_ref().filter(|prefix| starts_with(prefix.as_bytes())).map_or("{".len(), String::len)
    }

    /// The range of an entry's bytes that follows [`item_opening`], and the part of it that is left out.
    fn part(&self, item: &Cached, lean: bool) -> (Range<usize>, Range<usize>) {
        let start = self.skip(|prefix| item.wire.starts_with(prefix));
        (start..item.wire.len(), if lean { item.managed_fields() } else { 0..0 })
    }
}

fn item_opening(index: usize) -> &'static [u8] {
    if index == 0 { b"{" } else { b",{" }
}
