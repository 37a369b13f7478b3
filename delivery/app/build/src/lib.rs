//! Tests, builds, shares and pushes the images of a checkout, on a node. See docs/internals/apps.md.

mod pulled;
mod reused;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use app::Step;
use app_source::node::{
    Artifact, Built, Error, Job, Node, Pulled, ReadImage, Result, Reused, SharedBy, TEST_STAGE, Tree, describe_image,
    image_stages, is_test, report_built, split_path,
};
use app_source::{Index, Variant};
use builder::context::{Dockerfile, select_local};
use builder::{Builder, Event, Isolation, Request};
use distribution::app_image;
use dockerfile::ast::Command;
use futures::future::{LocalBoxFuture, join};
use kubelet_runtime::images::{AddressCheck, Store, architecture, keyring};
use sandbox::{Limits, Network};
use tokio::sync::mpsc;
use util::sort::Sort;

/// What one build may write.
const DISK_BYTES: u64 = 10 << 30;
const EVENT_QUEUE: usize = 64;
/// How many of a failed command's last lines its error quotes.
const QUOTED_LINES: usize = 3;
const HTTPS_PORT: u16 = 443;
const PUSH_SECRET_KEY: &str = ".dockerconfigjson";

views::view! {
    /// An OCI image configuration.
    struct ImageConfig<'a> {
        architecture: Option<&'a str>,
        config: RunConfig<'a>,
    }

    struct RunConfig<'a> {
        exposed_ports: views::Map<'a, &'a json::Value> = "ExposedPorts",
    }
}

/// The node's network, builder and image store. A later crate implements it, because it needs the node's configuration.
pub trait Host {
    /// Connects sandboxes and build steps.
    fn network(&self) -> Arc<dyn Network>;
    fn builder(&self) -> anyhow::Result<(Builder, Arc<Store>)>;
    /// The logins that the kubelet has for an image.
    fn logins(&self, image: &str) -> Vec<distribution::Auth>;
    /// Names the image `id`, and leaves sharing it to the leader.
    fn name(&self, store: &Store, reference: &str, id: &str) -> anyhow::Result<()>;
    /// Names the image `id` and shares it with the other nodes. Returns notes for the log.
    fn publish<'a>(
        &'a self,
        store: &'a Store,
        reference: &'a str,
        id: &'a str,
    ) -> LocalBoxFuture<'a, anyhow::Result<Vec<String>>>;
}

/// The node that a run uses on this host.
pub fn node(host: Box<dyn Host>) -> Box<dyn Node> {
    Box::new(Local(host))
}

struct Local(Box<dyn Host>);

impl Node for Local {
    fn network(&self) -> Arc<dyn Network> {
        self.0.network()
    }

    fn run(
        &self,
        command: sandbox::Command,
    ) -> LocalBoxFuture<'_, std::result::Result<sandbox::Output, sandbox::Error>> {
        Box::pin(sandbox::run(command))
    }

    fn build<'a>(
        &'a self,
        job: &'a Job,
        tree: &'a Tree,
        artifacts: &'a [Artifact],
        shared_by: SharedBy,
    ) -> LocalBoxFuture<'a, Result<Vec<Built>>> {
        Box::pin(all(job, &*self.0, tree, artifacts, shared_by))
    }

    fn reuse<'a>(
        &'a self,
        job: &'a Job,
        artifact: &'a Artifact,
        stages: &'a [dockerfile::ast::Stage],
        image: &'a Reused,
    ) -> LocalBoxFuture<'a, Result<Built>> {
        Box::pin(reused::read(job, &*self.0, artifact, stages, image))
    }

    fn read_images<'a>(&'a self, job: &'a Job, images: &'a [Pulled]) -> LocalBoxFuture<'a, Vec<ReadImage>> {
        Box::pin(pulled::read_all(job, &*self.0, images))
    }

    fn limit_memory(&self, bytes: u64) -> anyhow::Result<Box<dyn Any>> {
        Ok(Box::new(sandbox::MemoryLimit::enter(bytes)?))
    }

    fn push_indexes<'a>(&'a self, job: &'a Job, indexes: &'a [Index]) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(push_indexes(job, &*self.0, indexes))
    }
}

struct Session<'a> {
    job: &'a Job,
    node: &'a dyn Host,
    builder: Builder,
    store: Arc<Store>,
    shared_by: SharedBy,
}

/// Runs every `test` stage, and then builds every image.
async fn all(
    job: &Job,
    node: &dyn Host,
    tree: &Tree,
    artifacts: &[Artifact],
    shared_by: SharedBy,
) -> Result<Vec<Built>> {
    let prepare = || {
        // Changing the guard fixes it, so it is retried.
        job.input.guards.refusal().map_or(Ok(()), |message| Err(Error::environment(message)))?;
        let (builder, store) = node.builder().map_err(|error| Error::environment(format!("{error:#}")))?;
        let requests = artifacts.iter().map(|artifact| request(job, tree, artifact)).collect::<Result<Vec<_>>>()?;
        Ok((Session { job, node, builder, store, shared_by }, requests))
    };
    let (session, requests) = prepare().inspect_err(|_: &Error| job.start(Step::Build))?;
    for (request, file) in &requests {
        if file.stages.iter().any(is_test) {
            if job.current_step() != Step::Test {
                job.start(Step::Test);
            }
            let id = session.build(Request { target: Some(TEST_STAGE.to_owned()), ..request.clone() }).await?;
            // Its layers stay in the build cache. A named image is the result of an earlier build too.
            if matches!(session.store.find(&id), Ok(Some((_, record))) if record.tags.is_empty()) {
                drop(session.store.remove(&id));
            }
        }
    }
    job.start(Step::Build);
    let mut all = Vec::new();
    for (artifact, (mut request, file)) in artifacts.iter().zip(requests) {
        let stages = image_stages(&file, artifact.target.is_some());
        if let Some(next) = file.stages.get(stages.len()) {
            // The stage before it may have no name to target.
            let lines = request.dockerfile.split_inclusive(|byte| *byte == b'\n').take(next.line.saturating_sub(1));
            request.dockerfile = lines.flatten().copied().collect();
        }
        let id = session.build(request).await?;
        all.push(session.deliver(artifact, stages, id).await?);
    }
    Ok(all)
}

fn request(job: &Job, tree: &Tree, artifact: &Artifact) -> Result<(Request, dockerfile::Dockerfile)> {
    let (id, name) = (&job.input.id, &artifact.dockerfile);
    let (mut limits, terms) = (job.limits(), job.input.guards.terms(&job.input.settings));
    if let Some(terms) = terms {
        (limits.memory_bytes, limits.cpu_millis) = (terms.memory_bytes, terms.cpu_millis);
    }
    let isolation = Isolation {
        cache: job.input.cache_scope(),
        namespace: Some(id.namespace.clone()),
        app_images: job.input.owner.images.clone(),
        restriction: job.pod_restriction()?,
        is_unprivileged: terms.is_some_and(|terms| terms.is_unprivileged),
    };
    let label = app_image::label(&id.namespace, &id.name, &job.input.owner.namespace_uid);
    let mut request = Request {
        labels: [(app_image::LABEL.to_owned(), label)].into(),
        // The App's own win, as the flags of `docker compose build` do.
        build_args: artifact.build_args.clone().into_iter().chain(job.input.spec.build_args.clone()).collect(),
        secrets: artifact.secrets.clone().into_iter().chain(job.input.secrets.build.clone()).collect(),
        target: artifact.target.clone(),
        limits: Limits { disk_bytes: DISK_BYTES, ..limits },
        isolation: Some(isolation),
        isolated_credentials: logins(job),
        ..Request::default()
    };
    // The builder reads this file from beside the Dockerfile, and follows a link.
    let own_ignore_file = format!("{name}.dockerignore");
    if tree.entries.contains_key(&own_ignore_file) {
        tree.resolve(&own_ignore_file)?;
    }
    let (directory, file) = split_path(name);
    let path = tree.root.join(tree.directory(directory)?).join(file);
    let context = tree.root.join(&artifact.context).components().collect::<std::path::PathBuf>();
    let root = format!("{}/", tree.root.display());
    let selected = select_local(&context, Dockerfile::File(&path), &mut request);
    selected.map_err(|error| Error::revision(format!("{error:#}").replace(&root, "")))?;
    request.dockerfile_name.clone_from(name);
    let file = dockerfile::parse(&request.dockerfile).map_err(|error| match error.line {
        0 => Error::revision(format!("{name}: {}", error.message)),
        line => Error::revision(format!("{name}:{line}: {}", error.message)),
    })?;
    Ok((request, file))
}

/// What the namespace takes from the build's steps, since it may be why one fails.
fn describe_guards(job: &Job) -> Vec<String> {
    let (input, mut lines) = (&job.input, Vec::new());
    if let Some(terms) = input.guards.terms(&input.settings) {
        if terms.is_unprivileged {
            lines.push("Pod Security or an admission policy leaves steps no capabilities, such as CHOWN".to_owned());
        }
        if (terms.memory_bytes, terms.cpu_millis) != (input.settings.memory_bytes, input.settings.cpu_millis) {
            let (memory, cpu) = (util::size::display(terms.memory_bytes), terms.cpu_millis);
            lines.push(format!("a quota, LimitRange or admission policy limits steps to {memory} and {cpu}m CPU"));
        }
    }
    lines.extend(input.guards.egress.as_ref().map(|egress| egress.hint.clone()));
    lines
}

/// The logins of `spec.pull`, for base images.
fn logins(job: &Job) -> Option<builder::Credentials> {
    job.input.spec.pull.as_ref()?;
    let file = job.input.secrets.pull.get(PUSH_SECRET_KEY).cloned().unwrap_or_default();
    Some(Arc::new(move |image: &str| match keyring::parse(&file, keyring::Format::ConfigJson, image) {
        Ok(logins) => keyring::NodeCredentials { auths: keyring::select(logins, image), problem: None },
        Err(problem) => {
            let problem = Some(format!("{PUSH_SECRET_KEY} in the Secret of spec.pull: {problem}"));
            keyring::NodeCredentials { auths: Vec::new(), problem }
        }
    }))
}

impl Session<'_> {
    /// Returns the image's ID.
    async fn build(&self, request: Request) -> Result<String> {
        let (job, (sender, mut events)) = (self.job, mpsc::channel(EVENT_QUEUE));
        job.note(&format!("building {}", request.dockerfile_name));
        let guards = describe_guards(job);
        guards.iter().for_each(|guard| job.note(guard));
        let show = async {
            while let Some(event) = events.recv().await {
                match event {
                    Event::StepStarted { step, total, text, .. } => job.note(&format!("[{step}/{total}] {text}")),
                    Event::Output { bytes, .. } => job.log.write(&String::from_utf8_lossy(&bytes)),
                    Event::StepDone { step, cached: true, .. } => job.note(&format!("[{step}] cached")),
                    Event::StepDone { .. } => {}
                    Event::Status(text) => job.note(&text),
                    Event::Warning(text) => job.note(&format!("warning: {text}")),
                }
            }
        };
        let (built, ()) = join(Box::pin(self.builder.build(request, sender, job.cancel.clone())), show).await;
        built.map(|built| built.id).map_err(|error| {
            let mut explained = explain(&error);
            if matches!(error, builder::Error::Step { exit_code: Some(_), .. }) && !guards.is_empty() {
                explained.message += &format!(" (note: {})", guards.join("; "));
            }
            explained
        })
    }

    /// Names, shares and pushes an image.
    async fn deliver(&self, artifact: &Artifact, stages: &[dockerfile::ast::Stage], id: String) -> Result<Built> {
        let app = &self.job.input.id;
        let name = artifact.image.as_deref().unwrap_or(&app.name);
        let reference = app_image::reference(&app.namespace, &app.name, name, &id);
        let notes = match self.shared_by {
            SharedBy::ThisNode => self.node.publish(&self.store, &reference, &id).await,
            SharedBy::Leader => self.node.name(&self.store, &reference, &id).map(|()| Vec::new()),
        };
        let notes = notes.map_err(|error| Error::environment(format!("share the image {name}: {error:#}")))?;
        notes.iter().for_each(|note| self.job.note(note));
        self.job.note(&format!("built {reference}"));
        let (built, variant) = describe(&self.store, artifact, stages, reference, id)?;
        report_built(variant);
        push(self.job, self.node, &self.store, &built.reference, Content::Image(&built.id)).await?;
        Ok(built)
    }
}

/// Reads what the render and the leader need to know of the stored image `id`.
fn describe(
    store: &Store,
    artifact: &Artifact,
    stages: &[dockerfile::ast::Stage],
    reference: String,
    id: String,
) -> Result<(Built, Variant)> {
    let config = store.raw_config(&id).map_err(|error| Error::environment(format!("read {id}: {error}")))?;
    let config: json::Value = serde_json::from_slice(&config).unwrap_or_default();
    let record = store.find(&id).map_err(|error| Error::environment(format!("read {id}: {error}")))?;
    let record = record.map(|(_, record)| record);
    let layers = record.as_ref().map(|record| store.layer_directories(record)).unwrap_or_default();
    let (details, config) = (describe_image(&config, &layers), ImageConfig::of(&config));
    let variant = Variant {
        reference: reference.clone(),
        id: id.clone(),
        architecture: config.architecture().unwrap_or(architecture()).to_owned(),
        size: record.map_or(0, |record| record.size),
    };
    let bases = stages.iter().map(|stage| stage.base.clone()).collect();
    let ports = ports(config, stages);
    Ok((Built { artifact: artifact.clone(), id, reference, bases, ports, config: details }, variant))
}

/// Pushes indexes whose images the nodes that built them have pushed.
async fn push_indexes(job: &Job, node: &dyn Host, indexes: &[Index]) -> Result<()> {
    let (_, store) = node.builder().map_err(|error| Error::environment(format!("{error:#}")))?;
    for index in indexes {
        let tag = |variant: &Variant| variant.reference.rsplit(':').next().unwrap_or_default().to_owned();
        let tags = index.variants.iter().map(|variant| (variant.architecture.clone(), tag(variant))).collect();
        push(job, node, &store, &index.reference, Content::Index(tags)).await?;
    }
    Ok(())
}

/// What is pushed.
enum Content<'a> {
    /// By its ID.
    Image(&'a str),
    /// The tags of its images, by architecture.
    Index(BTreeMap<String, String>),
}

/// Does nothing unless the App has `spec.push`.
async fn push(job: &Job, node: &dyn Host, store: &Arc<Store>, reference: &str, content: Content<'_>) -> Result<()> {
    let Some(push) = &job.input.spec.push else { return Ok(()) };
    let last = reference.rsplit('/').next().unwrap_or_default();
    let target = format!("{}/{last}", push.repository.trim_end_matches('/'));
    let pushed = job.cancel.run_until_cancelled(Box::pin(upload(job, node, store, &target, content))).await;
    let digest = pushed.unwrap_or_else(|| Err("canceled".to_owned()));
    let digest = digest.map_err(|problem| Error::environment(format!("push {target}: {problem}")))?;
    job.note(&format!("pushed {target} ({digest})"));
    Ok(())
}

/// Returns the manifest's digest.
async fn upload(
    job: &Job,
    node: &dyn Host,
    store: &Arc<Store>,
    target: &str,
    content: Content<'_>,
) -> std::result::Result<String, String> {
    let input = &job.input;
    let mut auth = None;
    if let Some(secret) = input.spec.push.as_ref().and_then(|push| push.secret_ref.as_ref()) {
        let name = &secret.name;
        let file = input.secrets.push.get(PUSH_SECRET_KEY);
        let file = file.ok_or_else(|| format!("the Secret {name} has no {PUSH_SECRET_KEY}"))?;
        let logins = keyring::parse(file, keyring::Format::ConfigJson, target);
        let logins = logins.map_err(|problem| format!("the Secret {name}: {problem}"))?;
        let login = keyring::select(logins, target).into_iter().next();
        auth = Some(login.ok_or_else(|| format!("the Secret {name} has no login for this registry"))?);
    }
    let restriction = job.restriction().map_err(|error| error.message)?;
    let rules = restriction.for_this_process(&*node.network()).map_err(|error| format!("{error:#}"))?;
    let hint = "an administrator can allow it with `cox app settings --allow CIDR`";
    let port = target.split('/').next().and_then(|registry| registry.rsplit_once(':')?.1.parse().ok());
    let (egress, port) = (input.guards.egress.clone(), port.unwrap_or(HTTPS_PORT));
    let check: AddressCheck = Arc::new(move |address| {
        egress.as_ref().map_or(Ok(()), |egress| egress.check(address, port))?;
        rules.check(address, || format!("Apps may not reach {address}; {hint}"))
    });
    let pushed = match content {
        Content::Image(id) => store.push_restricted(id, target, auth, &check).await,
        Content::Index(tags) => store.push_index(target, &tags, auth, &check).await,
    };
    Ok(pushed?.digest)
}

fn explain(error: &builder::Error) -> Error {
    match error {
        builder::Error::Step { exit_code: Some(_), output, .. } => {
            let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
            let last = lines[lines.len().saturating_sub(QUOTED_LINES)..].join(" | ");
            let message = if last.is_empty() { error.to_string() } else { format!("{error}: {last}") };
            // A test that prints "connection refused" has failed all the same.
            if output.contains("No space left on device") {
                Error::environment(message)
            } else {
                Error::revision(message)
            }
        }
        builder::Error::Step { is_transient: true, .. } => Error::environment(error.to_string()),
        builder::Error::Step { message, .. } => Error { message: error.to_string(), ..Error::judged(message.clone()) },
        builder::Error::Invalid(_) | builder::Error::Limit(_) => Error::revision(error.to_string()),
        builder::Error::Canceled | builder::Error::Failed(_) => Error::environment(error.to_string()),
    }
}

/// The image's TCP ports. Those of the Dockerfile's last stage come first, in its order, and then inherited ones.
fn ports(config: ImageConfig<'_>, stages: &[dockerfile::ast::Stage]) -> Vec<u16> {
    let tcp = |text: &str| text.strip_suffix("/tcp").unwrap_or(text).parse::<u16>().ok().filter(|port| *port != 0);
    let mut own: Vec<u16> = Vec::new();
    for instruction in stages.last().into_iter().flat_map(|stage| &stage.instructions) {
        if let Command::Expose(words) = &instruction.command {
            own.extend(words.iter().filter_map(|word| tcp(word)));
        }
    }
    let exposed = config.config().exposed_ports().keys();
    let mut ports: Vec<u16> = exposed.filter_map(tcp).collect();
    ports.order_by_key(|port| (own.iter().position(|it| it == port).unwrap_or(usize::MAX), *port));
    ports.dedup();
    ports
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use app::Fault;

    use super::*;

    #[test]
    fn the_dockerfiles_own_port_comes_first() {
        let file = dockerfile::parse(b"FROM nginx\nEXPOSE 9000 8080/tcp 53/udp").unwrap();
        let config =
            json::json!({"config": {"ExposedPorts": {"80/tcp": {}, "8080/tcp": {}, "9000/tcp": {}, "53/udp": {}}}});
        assert_eq!(ports(ImageConfig::of(&config), &file.stages), [9000, 8080, 80]);
    }

    #[test]
    fn only_failures_of_the_surroundings_are_retried() {
        for (message, is_transient, exit_code, output, fault) in [
            ("exit code 1", false, Some(1), "connection refused", Fault::Revision),
            ("exit code 1", false, Some(1), "write: No space left on device", Fault::Environment),
            ("failed to pull: Invalid argument", true, None, "", Fault::Environment),
            ("failed to pull: not found", false, None, "", Fault::Revision),
        ] {
            let (file, instruction, command) = ("Dockerfile".into(), "RUN x".into(), Box::default());
            let (message, output) = (message.to_owned(), output.to_owned());
            let error =
                builder::Error::Step { file, line: 1, instruction, message, is_transient, exit_code, command, output };
            assert_eq!(explain(&error).fault, fault, "{error}");
        }
    }
}
