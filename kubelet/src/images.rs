//! Having a container's image on the node: pull policies, back-off, events and states with upstream's words.

mod app_owner;
mod apps;
mod audit;
pub mod last_run;
mod outages;
pub mod policies;
mod shared;
pub mod signatures;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Container, Pod, Secret, Volume};
use kubelet_runtime::cri::{Auth, Error, Image, Runtime};
use kubelet_runtime::images::Reference;
use kubelet_runtime::images::keyring::{self, Format, NodeCredentials};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use self::last_run::ImageUse;
use self::outages::Outages;
use self::shared::Route;
use crate::agent::Agent;
use crate::backoff::{self, Entry};
use crate::events::Type;
use crate::image_access::{PullSecret, Records, Source};
use crate::image_plugins::{Plugins, Selection};
use crate::security::ImageUser;
use crate::spec;
use crate::time::{self, Nanos};

/// The image is there.
#[derive(Clone, Debug)]
pub struct Ready {
    pub id: String,
    pub user: ImageUser,
    /// Ids of the images that the container has as volumes, by the volumes' names.
    pub volumes: BTreeMap<String, String>,
    /// To be saved before the container starts.
    pub records: Vec<last_run::Update>,
}

/// It is not: what the container's waiting state says, and when to try again.
#[derive(Clone, Debug)]
pub struct Failure {
    pub reason: &'static str,
    pub message: String,
    pub retry_at: Nanos,
}

struct Failed {
    entry: Entry,
    message: String,
}

/// What is known of pulls.
pub struct Images {
    /// Back-off by Pod and image.
    failed: Mutex<HashMap<(String, String), Failed>>,
    /// So many pulls at a time; `None` is as many as are wanted.
    turns: Option<Arc<Semaphore>>,
    outages: Arc<Outages>,
    plugins: Plugins,
    records: Arc<Records>,
    /// Cancelled when the kubelet ends, and pulls with it.
    ended: CancellationToken,
}

impl Images {
    /// `root` is the kubelet's directory, where it is written down who may use an image.
    pub fn new(parallel_pulls: Option<usize>, plugins: Plugins, root: &Path) -> Self {
        let turns = parallel_pulls.map(|most| Arc::new(Semaphore::new(most.clamp(1, Semaphore::MAX_PERMITS))));
        let records = Arc::new(Records::new(root));
        let outages = Arc::default();
        Self { failed: Mutex::default(), turns, outages, plugins, records, ended: CancellationToken::new() }
    }

    async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        match &self.turns {
            // It is never closed.
            Some(turns) => turns.clone().acquire_owned().await.ok(),
            None => None,
        }
    }

    /// Cuts pulls short, for the kubelet ends; the next one settles what they leave.
    pub fn stop(&self) {
        self.ended.cancel();
    }

    /// Settles pulls that an earlier kubelet did not see end. To be called before Pods are started.
    pub async fn settle(&self, runtime: &dyn Runtime) {
        let cut_short = on_record(&self.records, "", |records, _| records.cut_short()).await;
        for image in cut_short.unwrap_or_default() {
            let found = match with_tag(&image) {
                Ok(name) => runtime.image_status(&name).await,
                Err(_) => Ok(None),
            };
            match found {
                Ok(found) => {
                    let id = found.map(|found| found.id);
                    on_record(&self.records, &image, move |records, image| records.settle(image, id.as_deref())).await;
                }
                // Its marker stays, and guards the image.
                Err(error) => tracing::warn!(image, %error, "checking the result of an interrupted pull failed"),
            }
        }
    }

    /// Forgets who may use images that are gone. `there` are the ids of all that there were at that time.
    pub async fn forget_gone(&self, there: BTreeSet<String>, at: Nanos) {
        on_record(&self.records, "", move |records, _| records.prune(&there, at)).await;
    }

    /// Forgets the back-off of a Pod that is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.failed.lock().retain(|(uid, _), _| uid != pod_uid);
    }

    /// Whether the image is in back-off: until when, and the last error.
    fn waiting(&self, key: &(String, String), now: Nanos) -> Option<(Nanos, String)> {
        let failed = self.failed.lock();
        let last = failed.get(key)?;
        let until = backoff::RESTART.wait_until(Some(&last.entry), last.entry.updated, now)?;
        Some((until, last.message.clone()))
    }

    fn failed(&self, key: (String, String), message: String, now: Nanos) -> Nanos {
        let mut failed = self.failed.lock();
        let entry = backoff::RESTART.next(failed.get(&key).map(|f| &f.entry), now, now);
        failed.insert(key, Failed { entry, message });
        now + entry.wait
    }
}

/// Adds the tag `latest` to a reference without tag and digest.
///
/// # Errors
/// It is no reference.
pub fn with_tag(image: &str) -> Result<String, String> {
    // Our runtime knows only SHA-256, but an external one may know these too.
    let is_longer_digest = |digest: &str| match digest.split_once(':') {
        Some((algorithm, hex)) if hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) => {
            matches!((algorithm, hex.len()), ("sha384", 96) | ("sha512", 128))
        }
        _ => false,
    };
    Reference::parse(image.split_once('@').filter(|(_, digest)| is_longer_digest(digest)).map_or(image, |it| it.0))?;
    let last = image.rsplit('/').next().unwrap_or("");
    if image.contains('@') || last.contains(':') { Ok(image.to_owned()) } else { Ok(format!("{image}:latest")) }
}

/// Makes sure that the container's image is on the node, as its pull policy says, and those that it has as volumes.
pub async fn ensure(agent: &Agent, pod: &Pod, container: &Container) -> Result<Ready, Failure> {
    let requested = container.image.as_deref().unwrap_or("");
    let usage = ImageUse { agent, pod, container, volume: None, requested };
    let own = signatures::ensure(usage, spec::pull_policy(container));
    let mounted = |volume: &&Volume| container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name);
    let volumes = spec::spec(pod).volumes.iter().flatten().filter(mounted).filter_map(|volume| {
        let source = volume.image.as_ref()?;
        let requested = source.reference.as_deref().unwrap_or("");
        let policy = spec::policy_or_default(source.pull_policy.as_deref(), requested);
        let found = signatures::ensure(ImageUse { volume: Some(&volume.name), requested, ..usage }, policy);
        Some(async move { Ok::<_, Failure>((volume.name.clone(), found.await?)) })
    });
    // One that fails leaves the others to say what became of them.
    let (own, volumes) = futures::join!(own, join_all(volumes));
    let volumes = volumes.into_iter().collect::<Result<Vec<_>, Failure>>()?;
    let mut own = own?;
    for (name, volume) in volumes {
        own.volumes.insert(name, volume.id);
        own.records.extend(volume.records);
    }
    Ok(own)
}

async fn ensure_one(usage: ImageUse<'_>, policy: &str) -> Result<Ready, Failure> {
    let (ImageUse { agent, pod, requested, .. }, name) = (usage, usage.event_subject());
    let say = |kind, reason, message: &str| agent.recorder.container(pod, name, kind, reason, message);
    let never = |reason, message: String| Failure { reason, message, retry_at: time::now() + RETRY };
    let result = async {
        let image = with_tag(requested).map_err(|error| {
            let message = format!("Failed to apply default image tag {requested:?}: {error}");
            say(Type::Warning, "InspectFailed", &message);
            never("InvalidImageName", message)
        })?;
        let request = shared::Request { agent, pod, container: name, requested, image: &image };
        if distribution::app_image::is_reserved(&image) {
            return Box::pin(apps::ensure(&request, usage)).await;
        }
        let policy = match request.resolve(policy).await? {
            shared::Outcome::Ready(ready) => return Ok(ready),
            shared::Outcome::Policy(policy) => policy,
        };
        if policy != "Always" {
            let found = agent.runtime.image_status(&image).await.map_err(|error| {
                let message = format!("Failed to inspect image \"\": {error}");
                say(Type::Warning, "InspectFailed", &message);
                never("ImageInspectError", message)
            })?;
            if let Some(found) = &found
                && apps::may_use_cached(&request, usage, found, policy).await?
                && is_allowed(agent, pod, requested, &found.id).await
            {
                let message =
                    format!("Container image {requested:?} already present on machine and can be accessed by the pod");
                say(Type::Normal, "Pulled", &message);
                return Ok(ready(found.clone()));
            }
            if policy == "Never" {
                let message = format!("Container image {requested:?} is not present with pull policy of Never");
                say(Type::Warning, "ErrImageNeverPull", &message);
                return Err(never("ErrImageNeverPull", message));
            }
        }
        let last = usage.last_image().await;
        let route = last.as_ref().map_or(Route::Registry, |last| Route::Restart { usage: &usage, last });
        let pulled = pull(agent, pod, name, requested, &image, route).await?;
        Ok(Ready { records: vec![usage.record(&pulled.id)], ..pulled })
    }
    .await;
    if result.is_err()
        && let Some(hint) = agent.sharing.as_ref().and_then(|sharing| sharing.other_architectures(requested))
    {
        say(Type::Warning, "SharedImageUnavailable", &hint);
    }
    if let Err(failure) = &result
        && !name.is_empty()
    {
        say(Type::Warning, "Failed", &format!("Error: {}", failure.reason));
    }
    result
}

/// Between tries of what needs no registry.
const RETRY: Nanos = 10 * time::SECOND;
/// The time to a pull's first progress event. The interval doubles, because a Pod's events are rate-limited.
const FIRST_PROGRESS: Duration = Duration::from_secs(10);
const LONGEST_PROGRESS: Duration = Duration::from_secs(300);

fn ready(image: Image) -> Ready {
    let user = ImageUser { uid: image.uid, username: image.username };
    Ready { id: image.id, user, volumes: BTreeMap::new(), records: Vec::new() }
}

/// Pulls from the registry, or fetches a shared image from another node.
async fn pull(
    agent: &Agent,
    pod: &Pod,
    name: &str,
    requested: &str,
    image: &str,
    route: Route<'_>,
) -> Result<Ready, Failure> {
    let say = |kind, reason, message: &str| agent.recorder.container(pod, name, kind, reason, message);
    let key = match route {
        // The back-off of a container that has no fallback must not delay one that has.
        Route::Restart { usage, .. } => (spec::uid(pod).to_owned(), format!("{} {requested}", usage.key())),
        _ => (spec::uid(pod).to_owned(), requested.to_owned()),
    };
    if let Some((retry_at, last)) = agent.images.waiting(&key, time::now()) {
        let message = format!("Back-off pulling image {requested:?}");
        say(Type::Normal, "BackOff", &message);
        return Err(Failure { reason: "ImagePullBackOff", message: format!("{message}: {last}"), retry_at });
    }
    let origin = route.shared().map(|spec| format!(", shared by node {}", spec.node)).unwrap_or_default();
    say(Type::Normal, "Pulling", &format!("Pulling image {requested:?}{origin}"));
    let began = time::now();
    let mut pulling = Box::pin(route.transfer(agent, pod, requested, image));
    let mut interval = FIRST_PROGRESS;
    let pulled = loop {
        if let Ok(pulled) = tokio::time::timeout(interval, &mut pulling).await {
            break pulled;
        }
        if let Some(progress) = agent.runtime.pull_progress(image) {
            say(Type::Normal, "Pulling", &format!("Still pulling image {requested:?}: {progress}"));
        }
        interval = LONGEST_PROGRESS.min(interval * 2);
    };
    if let Route::Restart { usage, last } = route {
        match &pulled {
            // No back-off, so that the next restart asks the registry again.
            Err(Error::Unreachable(error)) => {
                let digest = last.repo_digests.first().unwrap_or(&last.id);
                let message = format!(
                    "The registry of image {requested:?} is unreachable, so the Pod uses {digest}, which it ran \
                     before: {error}"
                );
                say(Type::Warning, shared::FALLBACK, &message);
                return Ok(ready(last.clone()));
            }
            Err(Error::Denied(_) | Error::NoSuchImage(_)) => usage.revoke().await,
            _ => {}
        }
    }
    match pulled {
        Ok(found) => {
            let took = util::duration::format((time::now() - began) / 1_000_000 * 1_000_000);
            say(
                Type::Normal,
                "Pulled",
                &format!(
                    "Successfully pulled image {requested:?} in {took} ({took} including waiting). \
                     Image size: {} bytes.",
                    found.size
                ),
            );
            agent.images.failed.lock().remove(&key);
            agent.evictions.images.note_pull(&found.id);
            agent.node_changed.notify_one();
            Ok(ready(found))
        }
        // No back-off, because the caller goes on with the shared image.
        Err(error) if matches!(route, Route::RegistryFirst) => {
            let message = format!("Using the loaded or built image {requested:?}, because the pull failed: {error}");
            say(Type::Normal, "PullFallback", &message);
            Err(Failure { reason: shared::FALLBACK, message, retry_at: time::now() })
        }
        Err(error) => {
            let text = error.to_string();
            say(Type::Warning, "Failed", &format!("Failed to pull image {requested:?}: {text}"));
            let until = agent.images.failed(key, format!("ErrImagePull: {text}"), time::now());
            // Soon it shows as ImagePullBackOff, and stays so until the next pull.
            let retry_at = until.min(time::now() + 2 * time::SECOND);
            Err(Failure { reason: "ErrImagePull", message: text, retry_at })
        }
    }
}

/// Whether the Pod may use an image that is there: one that was pulled with credentials is for who has them.
async fn is_allowed(agent: &Agent, pod: &Pod, requested: &str, id: &str) -> bool {
    let ask = async |own: Vec<Source>| {
        let id = id.to_owned();
        let allow = move |records: &Records, image: &str| records.allow(image, &id, &own);
        on_record(&agent.images.records, requested, allow).await.unwrap_or(false)
    };
    // Most images are for everybody, and Secrets need not be read. While the API is away they cannot be.
    if ask(Vec::new()).await || has_run(agent, pod, id).await {
        return true;
    }
    let own = credentials(agent, pod, requested).await.0.into_iter().map(|(_, source)| source);
    if ask(own.collect()).await {
        return true;
    }
    let plugins = &agent.images.plugins;
    let provided = Box::pin(plugins.credentials(agent, pod, requested, Selection::PerServiceAccount)).await;
    let accounts: Vec<Source> = provided.into_iter().filter_map(|it| it.account.map(Source::ServiceAccount)).collect();
    !accounts.is_empty() && ask(accounts).await
}

/// Whether the Pod has a container that was made from the image of that id: then it was allowed to.
async fn has_run(agent: &Agent, pod: &Pod, id: &str) -> bool {
    let Some(entry) = agent.pods.get(spec::uid(pod)) else { return false };
    has_image(agent, &entry.snapshot(), id).await
}

/// Whether one of the Pod's containers, running or dead, was created from the image.
async fn has_image(agent: &Agent, snapshot: &crate::pod::registry::Snapshot, id: &str) -> bool {
    // An unknown container has none.
    let images = snapshot.containers.iter().map(|c| c.image_ref.clone()).filter(|image| !image.is_empty());
    for image in images.collect::<BTreeSet<_>>() {
        match agent.runtime.image_status(&image).await {
            Ok(Some(found)) if found.id == id => return true,
            Ok(_) => {}
            Err(error) => tracing::warn!(image, %error, "looking up a container's image failed"),
        }
    }
    false
}

/// Asks or changes the records of who may use an image; that it failed is only logged, and denies the image.
async fn on_record<T: Send + 'static>(
    records: &Arc<Records>,
    image: &str,
    work: impl FnOnce(&Records, &str) -> io::Result<T> + Send + 'static,
) -> Option<T> {
    let (records, own) = (records.clone(), image.to_owned());
    let done = task::spawn_blocking(move || work(&records, &own)).await.unwrap_or_else(|e| Err(e.into()));
    done.inspect_err(|error| tracing::warn!(image, %error, "accessing the image pull record failed")).ok()
}

/// What a registry is shown, and whose it is: a Pod's own, or everybody's.
type Credentials = (Option<Auth>, Option<Source>);

/// Pulls with the credentials of the Pod, the node's Docker configuration and the credential providers, in that order.
async fn pull_with_secrets(agent: &Agent, pod: &Pod, requested: &str, image: &str) -> Result<Image, Error> {
    crate::image_gc::with_space(agent, || Box::pin(pull_once(agent, pod, requested, image))).await
}

async fn pull_once(agent: &Agent, pod: &Pod, requested: &str, image: &str) -> Result<Image, Error> {
    let (own, unread) = credentials(agent, pod, image).await;
    let mut auths: Vec<Credentials> = own.into_iter().map(|(auth, source)| (Some(auth), Some(source))).collect();
    let provided = Box::pin(agent.images.plugins.credentials(agent, pod, image, Selection::All)).await;
    // An expired `docker login` on the node must not block public images.
    let try_anonymous = auths.is_empty() && provided.is_empty();
    let node = NodeCredentials::read(&agent.config.root_dir, image);
    // The node's credentials are every Pod's.
    auths.extend(node.auths.into_iter().map(|auth| (Some(auth), None)));
    auths.extend(provided.into_iter().map(|it| (Some(it.auth), it.account.map(Source::ServiceAccount))));
    if try_anonymous {
        auths.push((None, None));
    }
    let (outages, queued) = (agent.images.outages.clone(), Instant::now());
    let turn = agent.images.turn().await;
    let (runtime, records, ended) = (agent.runtime.clone(), agent.images.records.clone(), agent.images.ended.clone());
    let (requested, image) = (requested.to_owned(), image.to_owned());
    // The Pod's end does not cut this short: whose an image is must be written down once the runtime has it.
    let pull = task::spawn(async move {
        let _turn = turn;
        let pull = Box::pin(pull_recorded(&*runtime, &records, &requested, &image, auths));
        ended.run_until_cancelled(outages.attempt(&image, queued, pull)).await
    });
    match pull.await {
        // The unread Secret might have been accepted, so this refusal must not revoke the Pod's last image.
        Ok(Some(Err(Error::Denied(error) | Error::NoSuchImage(error)))) if !unread.is_empty() => {
            Err(Error::Pull(format!("{error} ({})", unread.join("; "))))
        }
        Ok(Some(pulled)) => pulled.map_err(|error| match (node.problem, error) {
            (None, error) | (_, error @ (Error::Unreachable(_) | Error::NoSpace(_))) => error,
            (Some(problem), Error::Denied(error)) => Error::Denied(format!("{error} ({problem})")),
            (Some(problem), Error::NoSuchImage(error)) => Error::NoSuchImage(format!("{error} ({problem})")),
            (Some(problem), error) => Error::Pull(format!("{error} ({problem})")),
        }),
        Ok(None) => Err(Error::Pull("the kubelet is shutting down".to_owned())),
        Err(error) => Err(Error::Pull(format!("the pull was interrupted: {error}"))),
    }
}

/// Pulls, and writes down who may use the image.
async fn pull_recorded(
    runtime: &dyn Runtime,
    records: &Arc<Records>,
    requested: &str,
    image: &str,
    auths: Vec<Credentials>,
) -> Result<Image, Error> {
    if on_record(records, requested, Records::begin).await.is_none() {
        return Err(Error::Pull(format!("Failed to record image pull intent for container image {requested:?}")));
    }
    let (id, source) = match pull_with_any(runtime, image, auths).await {
        Ok(pulled) => pulled,
        Err(error) => {
            on_record(records, requested, |records, image| records.end(image, None)).await;
            return Err(error);
        }
    };
    // Where this fails the pull does not end for the records: the image may be there, and is not for everybody.
    let gone = || Error::Image(format!("image {image:?} was removed right after it was pulled"));
    let found = runtime.image_status(&id).await?.ok_or_else(gone)?;
    let id = found.id.clone();
    on_record(records, requested, move |records, image| records.end(image, Some((id.as_str(), source)))).await;
    Ok(found)
}

/// Tries credentials in turn; what the runtime calls the image, and whose were the ones that brought it.
async fn pull_with_any(
    runtime: &dyn Runtime,
    image: &str,
    auths: Vec<Credentials>,
) -> Result<(String, Option<Source>), Error> {
    // The first credentials are the most specific, so their error is the one to report.
    let mut first = None;
    for (auth, source) in auths {
        match runtime.pull_image(image, auth).await {
            Ok(id) => return Ok((id, source)),
            // Other credentials would only wait for the same timeout.
            Err(error @ Error::Unreachable(_)) => return Err(first.unwrap_or(error)),
            // These credentials work.
            Err(error @ Error::NoSpace(_)) => return Err(error),
            Err(error) => first = first.or(Some(error)),
        }
    }
    Err(first.unwrap_or_else(|| Error::Pull("no credentials".to_owned())))
}

/// The credentials of the Pod's pull Secrets for an image, the most specific first, and an error for each Secret that
/// could not be read. Those do not prevent a pull, because a public image needs none of them.
async fn credentials(agent: &Agent, pod: &Pod, image: &str) -> (Vec<(Auth, Source)>, Vec<String>) {
    let (mut found, mut unread) = (Vec::new(), Vec::new());
    for reference in spec::spec(pod).image_pull_secrets.iter().flatten() {
        match agent.secrets.get(spec::namespace(pod), &reference.name, spec::uid(pod)).await {
            Ok(Some(secret)) => match entries(&secret, image) {
                Ok(entries) => {
                    found.extend(entries.into_iter().filter(|(_, auth)| !auth.is_empty()).map(|(key, auth)| {
                        let source = source(&secret, &auth);
                        (key, (auth, source))
                    }))
                }
                Err(error) => {
                    let message = format!("Unable to use image pull secret {}: {error}", reference.name);
                    agent.recorder.pod(pod, Type::Warning, "FailedToRetrieveImagePullSecret", message);
                }
            },
            Ok(None) => {
                let message = format!(
                    "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                    reference.name
                );
                agent.recorder.pod(pod, Type::Warning, "FailedToRetrieveImagePullSecret", message);
            }
            Err(error) => {
                tracing::warn!(pod = %spec::format(pod), %error, "reading an image pull secret failed");
                unread.push(format!("cannot read image pull secret {}: {error}", reference.name));
            }
        }
    }
    (keyring::select(found, image), unread)
}

fn source(secret: &Secret, auth: &Auth) -> Source {
    let meta = &secret.metadata;
    let mut hash = Sha256::new();
    for part in [&auth.username, &auth.password, &auth.registry_token] {
        hash.update(part);
        hash.update([0]);
    }
    // No terminator, so that the stored hashes of credentials without one stay valid.
    hash.update(&auth.identity_token);
    Source::Secret(PullSecret {
        uid: meta.uid.clone().unwrap_or_default(),
        namespace: meta.namespace.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        credential_hash: base64::engine::general_purpose::STANDARD_NO_PAD.encode(hash.finalize()),
    })
}

fn entries(secret: &Secret, image: &str) -> Result<Vec<(String, Auth)>, String> {
    let value = |key: &str| secret.data.as_ref()?.get(key);
    match (value(".dockerconfigjson"), value(".dockercfg")) {
        (Some(bytes), _) => keyring::parse(&bytes.0, Format::ConfigJson, image),
        (None, Some(bytes)) => keyring::parse(&bytes.0, Format::Legacy, image),
        (None, None) => Err("it has no .dockerconfigjson key".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn tags_are_defaulted_and_names_checked() {
        let digested = |algorithm: &str, length| format!("a@{algorithm}:{}", "0".repeat(length));
        for (image, want) in [
            ("nginx", Some("nginx:latest")),
            ("localhost:5000/a/b", Some("localhost:5000/a/b:latest")),
            ("a:1", Some("a:1")),
            (&digested("sha256", 64), Some(&*digested("sha256", 64))),
            (&digested("sha512", 128), Some(&*digested("sha512", 128))),
            ("[fd00::1]:5000/a", Some("[fd00::1]:5000/a:latest")),
            ("a@sha256:00", None),
            ("https://a.io/b", None),
            ("a.io:5000/B", None),
            ("a:1:2", None),
            ("a:{{tag}}", None),
            ("Nginx", None),
            ("a b", None),
            ("", None),
            (":x", None),
        ] {
            assert_eq!(with_tag(image).ok().as_deref(), want, "{image}");
        }
    }
}
