//! Renders a chart's templates as `helm install` or `helm upgrade` would, without letting helm change anything.
//!
//! Helm's `lookup` works only in a dry run against a server, which a [`Session`] provides. With the storage driver
//! `memory`, helm takes the last release from a file, and does not check the rendered objects against that server.

use app::Right;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use json::{Value, json};
use sandbox_spec::{Command, Output};
use serde::Deserialize;
use views::core::v1::Secret;

use super::crds::Listing;
use super::discovery::resources_of;
use super::secrets::{PLACEHOLDER, is_secret};
use super::session::{Data, Session};
use super::{MAX_BYTES, Program, documents, helm};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::lookup::{Query, Reply};
use crate::programs::{self, Net, add_secret, set_env};
use crate::url::Url;

/// Between two YAML documents.
const SEPARATOR: &str = "\n---\n";
const SKIP_SCHEMA: &str = "--skip-schema-validation";
/// In helm's error, before the URL of a `$ref` that it cannot get.
const REMOTE_SCHEMA: &str = "HTTP request failed for ";
/// Helm refuses this label after it has validated the values, and before it runs any template.
const RESERVED_LABEL: &str = "--labels=owner=cox";
const RESERVED_LABEL_ERROR: &str = "user supplied labels contains system reserved label name";
/// The output of [`Verb::Release`] also has the chart's files, in base64.
const MAX_RELEASE_BYTES: usize = 4 * MAX_BYTES;

#[derive(Clone, Copy)]
enum Verb {
    /// `helm template`, whose `.Release.Revision` is always 1.
    Template { is_upgrade: bool },
    /// `helm install` or `helm upgrade`, which print no `crds/`.
    Release,
}

/// The output of [`Verb::Release`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct Release {
    manifest: String,
    hooks: Vec<Hook>,
}

#[derive(Deserialize)]
struct Hook {
    manifest: String,
}

/// One render of a chart. The command of `program` has all arguments but the verb and its own flags.
pub struct Render<'a> {
    job: &'a Job,
    program: &'a Program,
    /// Whether helm's messages may go to the log.
    is_public: bool,
    skips_schema: bool,
}

impl<'a> Render<'a> {
    pub fn new(job: &'a Job, program: &'a Program, is_public: bool) -> Self {
        Self { job, program, is_public, skips_schema: false }
    }

    /// The chart's objects, hooks and CRDs. No error has a value that `lookup` read.
    pub async fn objects(mut self) -> Result<Vec<Value>> {
        let input = &self.job.input;
        let template = Verb::Template { is_upgrade: input.upgrade };
        // This tells which CRDs the chart brings. It may fail for want of `lookup`.
        let offline = self.run_offline(template).await?;
        if input.cluster.resources.is_empty() {
            return self.show(&offline, template).map(Listing::into_objects);
        }
        let listing = self.parse(&offline, template).ok();
        let crds = match &listing {
            Some(listing) => listing.crds.clone(),
            None => self.show_crds().await?,
        };
        let session = Session::new(self.job, crds.iter().flat_map(resources_of).collect());
        let listing = match listing {
            Some(listing) => {
                self.program.log_warnings(self.job, &offline, self.is_public);
                listing
            }
            None => self.run_online(&session, template).await?,
        };
        let release = self.run_online(&session, Verb::Release).await?;
        Ok(listing.with_templated(release.templated).into_objects())
    }

    /// What the next upgrade would render, once the Secrets among `objects` exist. Empty if that fails.
    pub async fn next_objects(mut self, objects: &[Value]) -> Vec<Value> {
        self.skips_schema = true;
        let session = Session::new(self.job, objects.iter().flat_map(resources_of).collect());
        for secret in objects.iter().filter(|object| is_secret(object)).map(Secret::of) {
            let namespace = Some(secret.metadata().namespace()).filter(|namespace| !namespace.is_empty());
            let namespace = namespace.unwrap_or(&self.job.input.id.namespace).to_owned();
            let name = secret.metadata().name().to_owned();
            let query = Query { api_version: "v1".to_owned(), plural: "secrets".to_owned(), namespace, name };
            session.assume(query, &as_stored(secret));
        }
        let verb = Verb::Template { is_upgrade: true };
        let Ok(output) = session.run(self.online(verb), Data::Real).await else { return Vec::new() };
        self.parse(&output, verb).map(Listing::into_objects).unwrap_or_default()
    }

    /// The CRDs of a chart that does not render without a cluster. They include those of disabled subcharts.
    async fn show_crds(&self) -> Result<Vec<Value>> {
        let mut helm = Command { output_bytes: MAX_BYTES, ..self.program.command.clone() };
        // The chart follows the release's name.
        helm.args = ["show", "crds"].map(str::to_owned).into_iter().chain(helm.args.get(1).cloned()).collect();
        let output = programs::run(self.job, helm, Net::Off).await?;
        // The render reports a chart that cannot be read.
        Ok(documents::parse("the chart's CRDs", &output.stdout).unwrap_or_default())
    }

    fn command(&self, verb: Verb) -> Command {
        let mut helm = Command { output_bytes: MAX_BYTES, ..self.program.command.clone() };
        match verb {
            Verb::Template { is_upgrade } => {
                helm.args.insert(0, "template".to_owned());
                helm.args.push("--include-crds".to_owned());
                helm.args.extend(helm::capabilities(self.job, "--"));
                helm.args.extend(is_upgrade.then(|| "--is-upgrade".to_owned()));
            }
            Verb::Release => {
                helm.args.insert(0, if self.job.input.upgrade { "upgrade" } else { "install" }.to_owned());
                helm.args.push("--output=json".to_owned());
                helm.output_bytes = MAX_RELEASE_BYTES;
            }
        }
        helm.args.extend(self.skips_schema.then(|| SKIP_SCHEMA.to_owned()));
        helm
    }

    fn online(&self, verb: Verb) -> Command {
        let (mut helm, input) = (self.command(verb), &self.job.input);
        helm.args.push("--dry-run=server".to_owned());
        let last = json!([{
            "name": input.id.name.as_str(),
            "namespace": input.id.namespace.as_str(),
            "version": input.helm_revision.max(2) - 1,
            "info": {"status": "deployed"},
            "chart": {"metadata": {}},
        }]);
        let file = add_secret(&mut helm, "releases.json", last.to_string().into_bytes());
        set_env(&mut helm, "HELM_DRIVER", "memory");
        set_env(&mut helm, "HELM_MEMORY_DRIVER_DATA", &file);
        helm
    }

    /// Runs helm without a cluster. If a schema refers to a URL, the values are validated in a run of their own.
    async fn run_offline(&mut self, verb: Verb) -> Result<Output> {
        let output = programs::run(self.job, self.command(verb), Net::Off).await?;
        if output.code == 0 || !output.stderr.contains(REMOTE_SCHEMA) {
            return Ok(output);
        }
        let mut validate = self.command(verb);
        validate.args.push(RESERVED_LABEL.to_owned());
        let output = programs::run(self.job, validate, Net::AsPod).await?;
        if !output.stderr.contains(RESERVED_LABEL_ERROR) {
            self.program.log_warnings(self.job, &output, self.is_public);
            let error = self.program.error(&output);
            let Some((_, rest)) = output.stderr.split_once(REMOTE_SCHEMA) else { return Err(error) };
            let origin = rest.split('/').take(3).collect::<Vec<_>>().join("/");
            let refusal = match Url::parse(&origin) {
                Ok(url) => self.job.refusal(&url.host).await,
                Err(_) => None,
            };
            let error = self.job.with_egress_hint(error);
            let cause = refusal.map_or(error.message, |it| format!("values.schema.json has a $ref: {}", it.message));
            return Err(Error::environment(cause));
        }
        self.skips_schema = true;
        programs::run(self.job, self.command(verb), Net::Off).await
    }

    async fn run_online(&self, session: &Session<'_>, verb: Verb) -> Result<Listing> {
        let output = session.run(self.online(verb), Data::Real).await?;
        self.finish(session, verb, &output).await
    }

    /// The objects of a run in `session`. An error may quote what the chart has read, even in a lookup's name. So it
    /// is taken from a second run, which gets placeholders.
    async fn finish(&self, session: &Session<'_>, verb: Verb, output: &Output) -> Result<Listing> {
        if let Ok(listing) = self.parse(output, verb) {
            return Ok(listing);
        }
        let failure = session.take_failure();
        if !session.has_read() {
            return failure.map_or_else(|| self.show(output, verb), |(query, reply)| Err(explain(&query, reply, true)));
        }
        let masked = session.run(self.online(verb), Data::Masked).await?;
        if let Some((query, reply)) = failure {
            let is_literal = session.take_failure().is_some_and(|(again, _)| again == query);
            return Err(explain(&query, reply, is_literal));
        }
        let title = &self.program.title;
        Err(Error::revision(match self.show(&masked, verb) {
            Err(error) => format!("{} (`lookup` returned {PLACEHOLDER} for every value)", error.message),
            Ok(_) => format!("{title}: it fails only with the values that `lookup` read, so its error is hidden"),
        }))
    }

    /// As [`Self::parse`], and logs helm's messages.
    fn show(&self, output: &Output, verb: Verb) -> Result<Listing> {
        self.program.log_warnings(self.job, output, self.is_public);
        self.parse(output, verb)
    }

    fn parse(&self, output: &Output, verb: Verb) -> Result<Listing> {
        if output.code != 0 {
            return Err(self.program.error(output));
        }
        let source = format!("the output of {}", self.program.title);
        if matches!(verb, Verb::Template { .. }) {
            let text = String::from_utf8_lossy(&output.stdout);
            let used: Vec<&str> = text.split(SEPARATOR).filter(|it| !documents::is_broken_unused_hook(it)).collect();
            return Listing::parse(&source, used.join(SEPARATOR).as_bytes()).map_err(Error::revision);
        }
        let release = serde_json::from_slice(&output.stdout);
        let Release { mut manifest, hooks } = release.map_err(|_| Error::revision(format!("{source} is not JSON")))?;
        let used = hooks.iter().filter(|hook| !documents::is_broken_unused_hook(&hook.manifest));
        manifest.extend(used.flat_map(|hook| [SEPARATOR, hook.manifest.as_str(), "\n"]));
        if manifest.len() > MAX_BYTES {
            return Err(Error::revision(format!("{source} is larger than {} MiB", MAX_BYTES >> 20)));
        }
        let templated = documents::parse(&source, manifest.as_bytes()).map_err(Error::revision)?;
        Ok(Listing { crds: Vec::new(), templated })
    }
}

/// The error for a lookup that failed. Unless `is_literal`, its namespace or name came from another lookup.
fn explain(query: &Query, reply: Reply, is_literal: bool) -> Error {
    let mut right = query.right();
    if !is_literal {
        right = Right { namespace: String::new(), name: String::new(), ..right };
    }
    match reply {
        Reply::OverLimit(limit) => Error::revision(format!("the chart's `lookup` cannot {right}: {limit}")),
        Reply::Failed(cause) => Error::environment(format!("the chart's `lookup` cannot {right}: {cause}")),
        _ if is_literal => {
            let message = format!("the chart's `lookup` is forbidden: the account lacks the right to {right}");
            Error { missing_rights: vec![right], ..Error::environment(message) }
        }
        _ => Error::environment(format!(
            "the chart's `lookup` is forbidden: the account lacks the right to {right} for a name or namespace that \
             another lookup returned; find it in the chart, and grant it with a Role"
        )),
    }
}

/// A Secret as the API server returns it.
fn as_stored(secret: Secret<'_>) -> Value {
    let mut stored = secret.json().clone();
    if !stored["data"].is_object() {
        stored["data"] = json!({});
    }
    for key in secret.string_data().keys() {
        stored["data"][key] = BASE64_STANDARD.encode(secret.string_data().get(key).unwrap_or_default()).into();
    }
    stored
}
