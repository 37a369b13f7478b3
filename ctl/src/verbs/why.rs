//! `cox why`: the causes behind an unhealthy object, or behind everything that is unhealthy.

use std::io::IsTerminal as _;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use diagnose::{Cause, Change, Engine, Health, Key, Object, SOURCES, Style, kind_name};
use diagnose_fetch::{Collection, Question, Snapshot};
use json::json;

use crate::discovery::Resource;
use crate::error::{Result, usage};
use crate::flags::Args;
use crate::session::Session;
use crate::target::{self, Named, Target};
use crate::{kubeconfig, output};

pub(super) const FLAGS: &str = "
  -A, --all-namespaces  Look in all namespaces, which is the default when nothing is named
  -o, --output=         Output format: json
";

/// The flags that choose a cluster or an identity and hold no credential. Suggested commands repeat them.
const REPEATED_FLAGS: [&str; 5] = ["context", "cluster", "user", "server", "as"];

/// Kinds that a bare name never means: they are evidence about other objects.
const NOT_BY_NAME: [&str; 4] = ["Event", "EndpointSlice", "ControllerRevision", "IngressState"];

pub(super) async fn run(args: &Args) -> Result<()> {
    let is_json = match args.get("output") {
        None => false,
        Some("json") => true,
        Some(other) => return Err(usage("why", format!("unknown output format {other:?}: the only one is json"))),
    };
    if crate::manifest::is_given(args) {
        return super::why_files::run(args, is_json).await;
    }
    let everywhere = args.on("all-namespaces");
    let session = Session::open(args).await?;
    let is_bare = are_bare_names(&session, &args.words).await?;
    let named =
        if is_bare || args.words.is_empty() { Vec::new() } else { target::named(&session, &args.words).await? };
    let has_names = named.iter().any(|it| !it.names.is_empty());
    let is_global = |it: &Named| !it.resource.is_namespaced;
    let is_survey = named.is_empty() && !is_bare;
    let is_wide = everywhere || named.iter().any(is_global) || (is_survey && !session.is_namespace_given);
    let scope = match named.as_slice() {
        [Named { resource, names }] if resource.is("", "Namespace") && names.len() == 1 => Some(names[0].as_str()),
        _ => (!is_wide).then_some(session.namespace.as_str()),
    };
    let extra = (!named.is_empty()).then(|| further_kinds(&named, has_names && !everywhere));
    let mut snapshot = read_cluster(&session, scope, extra.as_deref()).await?;
    let matches = if is_bare { find_by_name(&snapshot, &args.words)? } else { Vec::new() };
    // The causes of a Node's or a Namespace's problem lie in other namespaces too.
    if scope.is_some() && matches.iter().any(|key| key.namespace.is_empty()) {
        snapshot = read_cluster(&session, None, extra.as_deref()).await?;
    }
    let namespace = snapshot.namespace.clone();
    let question = if is_bare {
        Question::Verdicts(matches)
    } else if has_names {
        Question::Verdicts(find(&session, &mut snapshot, &named, everywhere).await?)
    } else if named.is_empty() {
        if !SOURCES.iter().any(|it| it.is_namespaced && !snapshot.world.listed(it.kind).is_empty()) {
            bail!(
                "cannot list anything in namespace {}\nhint: name a namespace that you may read with -n",
                session.namespace
            );
        }
        check_namespace(&snapshot)?;
        namespace.clone().map_or(Question::Cluster, Question::Namespace)
    } else {
        let kinds: Vec<String> = named.iter().map(|it| kind_of(&it.resource)).collect();
        if let Some(kind) = kinds.iter().find(|kind| snapshot.world.listed(kind).is_empty()) {
            bail!("cannot list the objects of kind {kind}\n{}", snapshot.notes.join("\n"));
        }
        check_namespace(&snapshot)?;
        let is_any_global = named.iter().any(is_global);
        Question::Kinds(kinds, namespace.clone().filter(|_| !is_any_global))
    };
    let style = Style {
        namespace: namespace.clone(),
        default_namespace: (!session.is_namespace_given).then(|| session.namespace.clone()),
        flags: repeated_flags(args),
    };
    let now = jiff::Timestamp::now().as_second();
    let chains = diagnose_fetch::explain(&session.client, &mut snapshot.world, &question, &style, now).await;
    snapshot.notes.extend(snapshot.world.notes().iter().map(|note| diagnose::clean(note)));
    let has_notices = matches!(question, Question::Namespace(_) | Question::Cluster);
    let is_notice = |chain: &Cause| has_notices && !chain.health.is_problem();
    let (notices, chains): (Vec<Cause>, Vec<Cause>) = chains.into_iter().partition(is_notice);
    let printed =
        if is_json { to_json(&chains, &notices, &snapshot) } else { Ok(to_text(&chains, &notices, &snapshot)) };
    // The process is about to exit, and freeing thousands of objects takes milliseconds.
    std::mem::forget(snapshot);
    // The engine has removed the control characters of objects; the rest are our colors.
    output::put_exact(&printed?)
}

/// Without `extra`, it reads all custom kinds.
async fn read_cluster(session: &Session, scope: Option<&str>, extra: Option<&[Collection]>) -> Result<Snapshot> {
    let snapshot = match extra {
        Some(extra) => diagnose_fetch::snapshot_with(&session.client, scope, &session.namespace, extra).await,
        None => diagnose_fetch::full_snapshot(&session.client, scope, &session.namespace).await,
    };
    if snapshot.is_err() {
        // Its error has the hints that all verbs give for an unreachable server.
        session.discovery().await?;
    }
    snapshot.map_err(|error| anyhow!("cannot read the cluster at {}: {error}", session.server))
}

/// --data-dir is repeated as --kubeconfig, which kubectl has too.
fn repeated_flags(args: &Args) -> Vec<String> {
    let file = kubeconfig::explicit_path(args).map(|path| format!("--kubeconfig={}", path.display()));
    let others = REPEATED_FLAGS.iter().filter_map(|name| Some(format!("--{name}={}", args.global(name)?)));
    file.into_iter().chain(others).collect()
}

/// Whether the arguments are names without a type. A type wins over an object of the same name.
async fn are_bare_names(session: &Session, words: &[String]) -> Result<bool> {
    let Some(first) = words.first().filter(|first| !first.contains(',')) else { return Ok(false) };
    let discovery = session.discovery().await?;
    let is_type = discovery.find(first).is_ok() || !discovery.category(first).is_empty();
    Ok(!is_type && !words.iter().any(|word| word.contains('/')))
}

/// All objects that have one of these names.
///
/// # Errors
/// No object has one of the names.
fn find_by_name(snapshot: &Snapshot, names: &[String]) -> Result<Vec<Key>> {
    check_namespace(snapshot)?;
    let all = snapshot.world.objects().map(|object| &object.key);
    let mut all: Vec<&Key> = all.filter(|key| !NOT_BY_NAME.contains(&key.kind.as_str())).collect();
    all.sort();
    let mut keys: Vec<Key> = Vec::new();
    for name in names {
        let count = keys.len();
        keys.extend(all.iter().filter(|key| key.name == *name).map(|key| (*key).clone()));
        if keys.len() > count {
            continue;
        }
        let place = snapshot.namespace.as_ref().map_or("any namespace".to_owned(), |it| format!("namespace {it}"));
        let advice = match all.iter().find(|key| strsim::osa_distance(name, &key.name) <= name.len().div_ceil(4)) {
            Some(similar) => format!("did you mean {}?", similar.argument()),
            None if snapshot.namespace.is_some() => "look in all namespaces with -A, or use TYPE/NAME".to_owned(),
            None => "not all kinds are searched; use TYPE/NAME".to_owned(),
        };
        let notes: String = snapshot.notes.iter().map(|note| format!("\nnote: {note}")).collect();
        bail!("found no resource type {name:?}, and no object of that name in {place}{notes}\nhint: {advice}");
    }
    Ok(keys)
}

fn kind_of(resource: &Resource) -> String {
    kind_name(&resource.api_version(), &resource.kind)
}

/// The named kinds that the engine does not list.
fn further_kinds(named: &[Named], is_lookup: bool) -> Vec<Collection> {
    let resources: Vec<&Resource> = named.iter().filter(|_| !is_lookup).map(|it| &it.resource).collect();
    // A cluster may serve a kind of the Gateway API only in an older version than the engine lists.
    let is_listed = |source: &&diagnose::Source| {
        let is_served = |it: &&Resource| kind_of(it) == source.kind && it.api_version() == source.api_version;
        !source.is_custom() || resources.iter().any(is_served)
    };
    let mut seen: std::collections::HashSet<String> =
        SOURCES.iter().filter(is_listed).map(|source| source.kind.to_owned()).collect();
    let collection = |resource: &Resource| Collection {
        api_version: resource.api_version(),
        kind: resource.kind.clone(),
        plural: resource.plural.clone(),
        is_namespaced: resource.is_namespaced,
    };
    resources.into_iter().filter(|resource| seen.insert(kind_of(resource))).map(collection).collect()
}

/// A mistyped namespace must not pass for a healthy one.
fn check_namespace(snapshot: &Snapshot) -> Result<()> {
    let Some(name) = &snapshot.namespace else { return Ok(()) };
    let is_known = !snapshot.world.listed("Namespace").is_empty();
    if is_known && snapshot.world.get(&Key::new("Namespace", "", name)).is_none() {
        bail!("namespace {name:?} does not exist{}", hint(snapshot, &Key::new("Namespace", "", name)));
    }
    Ok(())
}

fn hint(snapshot: &Snapshot, key: &Key) -> String {
    match Engine::new(&snapshot.world, 0).lookalike(&key.kind, &key.namespace, &key.name) {
        hint if hint.is_empty() => hint,
        hint => format!("\nhint: {}", diagnose::clean(&hint)),
    }
}

/// The keys of the named objects. One that the lists did not bring is fetched on its own.
async fn find(session: &Session, snapshot: &mut Snapshot, named: &[Named], everywhere: bool) -> Result<Vec<Key>> {
    let mut keys = Vec::new();
    for (resource, name) in named.iter().flat_map(|it| it.names.iter().map(move |name| (&it.resource, name))) {
        let namespace = if resource.is_namespaced { session.namespace.clone() } else { String::new() };
        let key = Key::new(&kind_of(resource), &namespace, name);
        let listed = snapshot.world.list(&key.kind, (!everywhere).then_some(namespace.as_str()));
        let found: Vec<Key> = listed.filter(|it| it.key.name == *name).map(|it| it.key.clone()).collect();
        if !found.is_empty() {
            keys.extend(found);
            continue;
        }
        let target = Target { resource: resource.clone(), namespace, name: name.clone(), object: None, source: None };
        let Some(object) = target.get_if_exists(session).await? else {
            let place = match &key.namespace {
                namespace if namespace.is_empty() => String::new(),
                _ if everywhere && snapshot.namespace.is_none() => " in any namespace".to_owned(),
                namespace => format!(" in namespace {namespace}"),
            };
            bail!("{} {name:?} does not exist{place}{}", resource.kind, hint(snapshot, &key));
        };
        let object = Object::new(&key.kind, object);
        keys.push(object.key.clone());
        snapshot.world.apply(Change::Upsert(Arc::new(object)));
    }
    Ok(keys)
}

fn to_json(chains: &[Cause], notices: &[Cause], snapshot: &Snapshot) -> Result<String> {
    let chain = |cause: &Cause| -> Result<json::Value> {
        let mut value = json::to_value(cause).context("write JSON")?;
        value["summary"] = cause.summary().into();
        value["try"] = cause.next_steps().into();
        Ok(value)
    };
    let health = chains.iter().map(|chain| chain.health).max().unwrap_or(Health::Healthy);
    let mut report = json!({"health": health, "notes": snapshot.notes});
    report["chains"] = chains.iter().map(chain).collect::<Result<Vec<_>>>()?.into();
    report["notices"] = notices.iter().map(chain).collect::<Result<Vec<_>>>()?.into();
    output::to_json(&report)
}

fn to_text(chains: &[Cause], notices: &[Cause], snapshot: &Snapshot) -> String {
    let colour = std::io::stdout().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_some_and(|term| term != "dumb");
    let mut text = match &snapshot.namespace {
        _ if !chains.is_empty() => diagnose::render(chains, colour),
        Some(namespace) => diagnose::headline(namespace, notices) + "\n",
        None if notices.is_empty() => "No problems found.\n".to_owned(),
        None => "Nothing is down, but data is at risk.\n".to_owned(),
    };
    if !notices.is_empty() {
        text.push_str(&format!("\nNotices, which raise no alert:\n\n{}", diagnose::render(notices, colour)));
    }
    for note in &snapshot.notes {
        text.push_str(&format!("note: {}\n", diagnose::clean(note)));
    }
    text
}
