//! Pulls and pushes, with the progress of each layer. Both end when the client disconnects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use http::HeaderMap;
use kubelet_runtime::cri::{self, Auth};
use kubelet_runtime::images::{LayerProgress, LayerState, Origin, PushEvent, PushState, Reference};
use parking_lot::Mutex;
use serde_json::json;
use util::sort::Sort;

use super::{announce, auth, check_platform, familiar, parse, short};
use crate::containers::signatures;
use crate::engine::{Engine, blocking};
use crate::error::{During, Error, Result};
use crate::progress::{self, Output};
use crate::query::Query;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The reference in a name and a `tag` parameter, or `None` for all tags of the repository.
fn selected(name: &str, query: &Query) -> Result<Option<Reference>> {
    let reference = parse(name)?;
    match query.get("tag") {
        Some(tag) => {
            let separator = if tag.contains(':') { '@' } else { ':' };
            parse(&format!("{}{separator}{tag}", reference.name())).map(Some)
        }
        None => Ok(name.rsplit('/').next().is_some_and(|last| last.contains(':')).then_some(reference)),
    }
}

pub(super) async fn pull(engine: Arc<Engine>, query: &Query, headers: &HeaderMap) -> Result<Response> {
    check_platform(query)?;
    let reference = selected(query.get("fromImage").unwrap_or_default(), query)?;
    let reference = reference.ok_or_else(|| Error::unsupported("pulling all tags of a repository"))?;
    let (name, auth) = (reference.to_string(), auth::for_request(headers)?);
    let before = engine.images.find(&name).during(format!("find image {name}"))?.map(|(id, _)| id);
    let (images, wanted, login) = (Arc::clone(&engine.images), name.clone(), auth.clone());
    let mut pull = Box::pin(async move { images.pull(&wanted, auth).await.map_err(|e| pull_error(&wanted, &e)) });
    // Clients tell a missing image by the status, so the response waits until the manifest is there.
    let mut early = None;
    while early.is_none() && engine.images.pull_layers(&name).is_empty() {
        early = tokio::time::timeout(PROGRESS_INTERVAL / 4, &mut pull).await.ok().transpose()?;
    }
    let (output, response) = progress::stream();
    task::spawn(async move {
        let version = reference.digest.as_ref().or(reference.tag.as_ref());
        output.send(&json!({ "status": format!("Pulling from {}", reference.repository), "id": version })).await;
        let mut layers = Layers::new(&output);
        let poll = || engine.images.pull_layers(&name).iter().map(pull_line).collect();
        let pulled = match early {
            Some(id) => Some(Ok(id)),
            None => layers.follow(pull, poll).await,
        };
        let finished = match pulled {
            Some(Ok(id)) => finish_pull(&engine, &reference, login, before, id, layers).await,
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        if let Err(error) = finished {
            output.error(&error).await;
        }
    });
    Ok(response)
}

async fn finish_pull(
    engine: &Arc<Engine>,
    reference: &Reference,
    auth: Option<Auth>,
    before: Option<String>,
    id: String,
    mut layers: Layers<'_>,
) -> Result<()> {
    let (images, image) = (Arc::clone(&engine.images), id.clone());
    blocking(move || images.mark(&image, Origin::Docker).during("record the pulled image")).await?;
    announce(engine, "pull", &reference.familiar(), &id);
    let unfinished = layers.shown.iter().filter(|(_, line)| !line.is_cached);
    layers.show(unfinished.map(|(id, _)| line(id, "Pull complete", None)).collect()).await;
    let prefix = format!("{}@", reference.name());
    let digests = super::resolve(engine, &id)?.1.digests;
    let newest = digests.iter().rev().find_map(|name| name.strip_prefix(&prefix));
    if let Some(digest) = reference.digest.as_deref().or(newest) {
        layers.output.status(&format!("Digest: {digest}")).await;
    }
    for warning in signatures::after_pull(engine, &reference.to_string(), &id, auth).await? {
        layers.output.status(&format!("warning: {warning}")).await;
    }
    let outcome = if before == Some(id) { "Image is up to date" } else { "Downloaded newer image" };
    layers.output.status(&format!("Status: {outcome} for {}", reference.familiar())).await;
    tell_cluster(engine, reference, layers.output).await;
    Ok(())
}

/// A pull or push changes what a shared tag means to Pods.
async fn tell_cluster(engine: &Engine, reference: &Reference, output: &Output) {
    for note in engine.settings.publisher.transferred(&engine.images, &reference.to_string()).await {
        output.status(&note).await;
    }
}

/// As in Docker, a denied pull is a 404, because registries do not tell it from a missing repository. SDKs recognize
/// a missing image by the first words.
fn pull_error(name: &str, error: &cri::Error) -> Error {
    let message = error.to_string();
    match error {
        cri::Error::Denied(_) => Error::not_found(message),
        cri::Error::NoSuchImage(_) => Error::not_found(format!("No such image: {}: {message}", familiar(name))),
        _ => Error::failed(message),
    }
}

/// `GET /distribution/NAME/json`.
pub(super) async fn inspect(
    State(engine): State<Arc<Engine>>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> Result<Response> {
    let name = path.strip_suffix("/json").ok_or_else(|| Error::not_found("page not found"))?;
    let (name, auth) = (parse(name)?.to_string(), auth::for_request(&headers)?);
    let described = engine.images.inspect_remote(&name, auth.as_ref()).await;
    Ok(crate::query::ok(&described.map_err(|error| pull_error(&name, &error))?))
}

fn pull_line(layer: &LayerProgress) -> Line {
    match layer.state {
        LayerState::Exists => Line { is_cached: true, ..line(&layer.digest, "Already exists", None) },
        LayerState::Waiting => line(&layer.digest, "Waiting", None),
        LayerState::Downloading => line(&layer.digest, "Downloading", Some((layer.bytes, layer.total_bytes))),
        LayerState::Complete => line(&layer.digest, "Pull complete", None),
    }
}

pub(super) fn push(engine: Arc<Engine>, name: &str, query: &Query, headers: &HeaderMap) -> Result<Response> {
    check_platform(query)?;
    let (repository, only, auth) = (parse(name)?, selected(name, query)?, auth::for_request(headers)?);
    if only.as_ref().is_some_and(|reference| reference.digest.is_some()) {
        return Err(Error::invalid("cannot push a digest reference"));
    }
    let all = engine.images.all().during("list images")?;
    let tags = all.by_id.values().flat_map(|record| &record.tags).filter_map(|tag| Reference::parse(tag).ok());
    let mut tags: Vec<Reference> = tags.filter(|tag| tag.name() == repository.name()).collect();
    let missing = match &only {
        Some(only) if !tags.is_empty() => format!("tag does not exist: {}", only.familiar()),
        _ => format!("An image does not exist locally with the tag: {}", repository.familiar_name()),
    };
    tags.retain(|tag| only.as_ref().is_none_or(|only| only == tag));
    tags.order_by(|a, b| a.tag.cmp(&b.tag));
    let (output, response) = progress::stream();
    task::spawn(async move {
        output.status(&format!("The push refers to repository [{}]", repository.name())).await;
        if tags.is_empty() {
            return output.error(&Error::not_found(missing)).await;
        }
        for tag in tags {
            if let Err(error) = push_tag(&engine, &tag, auth.clone(), &output).await {
                return output.error(&error).await;
            }
        }
    });
    Ok(response)
}

async fn push_tag(engine: &Engine, reference: &Reference, auth: Option<Auth>, output: &Output) -> Result<()> {
    let name = reference.to_string();
    let latest = Mutex::new(BTreeMap::new());
    let record = |event: PushEvent| drop(latest.lock().insert(event.diff_id.clone(), push_line(&event)));
    let poll = || latest.lock().values().cloned().collect();
    let pushed = Layers::new(output).follow(engine.images.push(&name, auth, &record), poll).await;
    let pushed = pushed.ok_or_else(|| Error::failed("the client disconnected"))??;
    let tag = reference.tag.as_deref().unwrap_or_default();
    announce(engine, "push", &familiar(&name), &name);
    tell_cluster(engine, reference, output).await;
    output.status(&format!("{tag}: digest: {} size: {}", pushed.digest, pushed.size)).await;
    let aux = json!({ "Tag": tag, "Digest": pushed.digest, "Size": pushed.size });
    output.send(&json!({ "progressDetail": {}, "aux": aux })).await;
    Ok(())
}

fn push_line(event: &PushEvent) -> Line {
    match &event.state {
        PushState::Preparing => line(&event.diff_id, "Preparing", None),
        PushState::Uploading { bytes, total_bytes } => line(&event.diff_id, "Pushing", Some((*bytes, *total_bytes))),
        PushState::Exists => line(&event.diff_id, "Layer already exists", None),
        PushState::Mounted { from } => line(&event.diff_id, &format!("Mounted from {from}"), None),
        PushState::Pushed => line(&event.diff_id, "Pushed", None),
    }
}

/// A layer's progress.
#[derive(Clone, PartialEq)]
struct Line {
    id: String,
    status: String,
    /// The bytes transferred, and the total.
    bytes: Option<(u64, u64)>,
    /// Whether a pull found the layer in the store.
    is_cached: bool,
}

fn line(digest: &str, status: &str, bytes: Option<(u64, u64)>) -> Line {
    Line { id: short(digest).to_owned(), status: status.to_owned(), bytes, is_cached: false }
}

/// Writes a layer's line whenever it has changed.
struct Layers<'a> {
    output: &'a Output,
    /// The last line of each layer, by short ID.
    shown: BTreeMap<String, Line>,
}

impl<'a> Layers<'a> {
    fn new(output: &'a Output) -> Self {
        Self { output, shown: BTreeMap::new() }
    }

    async fn show(&mut self, lines: Vec<Line>) {
        for line in lines {
            if self.shown.get(&line.id) != Some(&line) {
                let detail =
                    line.bytes.map_or(json!({}), |(current, total)| json!({ "current": current, "total": total }));
                self.output.send(&json!({ "id": line.id, "status": line.status, "progressDetail": detail })).await;
                self.shown.insert(line.id.clone(), line);
            }
        }
    }

    /// Shows what `poll` returns until `work` is done. `None` if the client disconnected first.
    async fn follow<T>(&mut self, work: impl Future<Output = T>, poll: impl Fn() -> Vec<Line>) -> Option<T> {
        let output = self.output;
        let mut work = std::pin::pin!(work);
        loop {
            self.show(poll()).await;
            tokio::select! {
                result = &mut work => {
                    self.show(poll()).await;
                    return Some(result);
                }
                () = output.closed() => return None,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
            }
        }
    }
}
