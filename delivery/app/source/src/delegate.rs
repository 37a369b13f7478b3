//! Has a server build and read the images of `cox deploy` for a machine that is no node.
//!
//! The client's child process has no API client, so it asks its parent, which uploads the checkout. The server then
//! starts a child of its own, and passes that one's messages on. It trusts nothing in the [`Order`].

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use app::spec::SecretSource;
use app::{Failure, Id, Image, Log, Step};
use app_compose::Pulled;
use dockerfile::Ignore;
use extension::Query;
use serde::{Deserialize, Serialize};
use upload::{Bounded, Call, Operation, Output, Refused, files};

use crate::artifacts::Artifact;
use crate::build::{Built, SharedBy};
use crate::compose::{ReadImage, Unread};
use crate::error::{Error, Result};
use crate::job::Job;
use crate::protocol::{Delegated, Message, Request, send};
use crate::tree::{Entry, Tree};
use crate::validate::{MAX_ARTIFACTS, relative_path};
use crate::{Input, SecretData, Source};

/// One for each service of a Compose file.
const MAX_PULLED: usize = 100;

/// All that a client decides about the build.
#[derive(Deserialize, Serialize)]
pub struct Order {
    artifacts: Bounded<Artifact, MAX_ARTIFACTS>,
    build_args: BTreeMap<String, String>,
    build_secrets: SecretData,
    /// The logins for base images.
    pull: Option<SecretData>,
    /// The images to read. An order that has them has no files.
    pulled: Option<Bounded<Pulled, MAX_PULLED>>,
}

impl Order {
    /// False if it only reads images.
    pub fn builds(&self) -> bool {
        self.pulled.as_ref().is_none_or(|pulled| pulled.0.is_empty())
    }

    /// The first line for the server's child process. `input` is the server's own, and `root` has the client's files.
    pub fn into_request(self, mut input: Input, root: &Path) -> anyhow::Result<Vec<u8>> {
        input.spec.build_args = self.build_args;
        input.spec.pull = self.pull.is_some().then(SecretSource::default);
        (input.secrets.build, input.secrets.pull) = (self.build_secrets, self.pull.unwrap_or_default());
        let pulled = self.pulled.map(|pulled| pulled.0).unwrap_or_default();
        let source = Some(Source::Upload(root.to_owned(), self.artifacts.0, pulled));
        let mut line = serde_json::to_vec(&Request { input, source })?;
        line.push(b'\n');
        Ok(line)
    }
}

/// The part of the client's child process. If the build fails, the parent reports why, and cancels the child.
pub(crate) async fn ask_parent(job: &Job, tree: &Tree, artifacts: &[Artifact]) -> Result<Vec<Built>> {
    job.start_silently(Step::Build);
    let mut images = ask(job, &Message::Delegate(tree.root.clone(), artifacts.to_vec())).await?.images;
    if images.len() != artifacts.len() {
        return Err(Error::environment(format!("the server built {} of {} images", images.len(), artifacts.len())));
    }
    images.iter_mut().zip(artifacts).for_each(|(image, artifact)| image.artifact = artifact.clone());
    Ok(images)
}

/// As [`ask_parent`], for the configuration of pulled images. The result is empty if the server is too old.
pub(crate) async fn read_through_parent(job: &Job, images: &[Pulled]) -> Result<Vec<ReadImage>> {
    Ok(ask(job, &Message::ReadImages(images.to_vec())).await?.pulled)
}

async fn ask(job: &Job, request: &Message) -> Result<Delegated> {
    let responses = job.delegated.lock().take();
    let mut responses = responses.ok_or_else(|| Error::environment("there is no node to build on"))?;
    send(request);
    let response = job.cancel.run_until_cancelled(responses.recv()).await.flatten();
    *job.delegated.lock() = Some(responses);
    response.ok_or_else(|| Error::environment("canceled"))
}

/// The parent's part of [`read_through_parent`]. A failure counts as that of each image.
pub(crate) async fn read_on_server(
    client: &kube::Client,
    input: &Input,
    images: Vec<Pulled>,
    log: &dyn Log,
) -> Delegated {
    let count = images.len();
    let order = Order {
        artifacts: Bounded(Vec::new()),
        build_args: BTreeMap::new(),
        build_secrets: SecretData::new(),
        pull: input.spec.pull.is_some().then(|| input.secrets.pull.clone()),
        pulled: Some(Bounded(images)),
    };
    let message = match exchange(client, &input.id, None, &order, log).await {
        Ok(Ok(read)) => return read,
        Ok(Err(failure)) => failure.message,
        Err(error) => format!("ask a server: {}", client::error::message(&*error)),
    };
    Delegated { images: Vec::new(), pulled: vec![Err(Unread { message, is_transient: true }); count] }
}

/// The part of the client's parent process.
pub(crate) async fn on_server(
    client: &kube::Client,
    input: &Input,
    root: &Path,
    artifacts: Vec<Artifact>,
    log: &dyn Log,
) -> std::result::Result<Delegated, Failure> {
    let pull = input.spec.pull.is_some().then(|| input.secrets.pull.clone());
    let order = Order {
        artifacts: Bounded(artifacts),
        build_args: input.spec.build_args.clone(),
        build_secrets: input.secrets.build.clone(),
        pull,
        pulled: None,
    };
    exchange(client, &input.id, Some(root), &order, log).await.unwrap_or_else(|error| {
        let advice = match error.downcast_ref::<Refused>() {
            Some(Refused::Unsupported) => "; push the image to a registry, and pass --no-build",
            _ => "",
        };
        let message = format!("cannot build on a server: {}{advice}", client::error::message(&*error));
        Err(Error::environment(message).at(Step::Build))
    })
}

fn query(id: &Id) -> Query {
    Query::default().with("namespace", &id.namespace).with("name", &id.name)
}

/// The inner result is that of the server's child process.
async fn exchange(
    client: &kube::Client,
    id: &Id,
    root: Option<&Path>,
    order: &Order,
    log: &dyn Log,
) -> anyhow::Result<std::result::Result<Delegated, Failure>> {
    let entries = root.map(|root| files::list(root, &Ignore::default())).transpose()?.unwrap_or_default();
    let query = query(id);
    let mut call = Call::open(client, Operation::Deploy, &query).await?;
    if root.is_some() {
        log.write(&format!("uploading {}\n", util::size::display(files::total_bytes(&entries))));
    }
    let node = call.start(order, root.unwrap_or(Path::new("")), &entries).await?;
    if root.is_some() {
        log.write(&format!("sent {} to node {node}\n", util::size::display(files::total_bytes(&entries))));
    }
    let mut result = None;
    loop {
        match call.output().await? {
            Output::Stdout(line) => match serde_json::from_str(&line) {
                Ok(Message::Step(step)) if step != Step::Fetch => log.step(step),
                Ok(Message::Log(text)) => log.write(&text),
                Ok(Message::Warning(text)) => log.warn(&text),
                Ok(Message::Delegated(images)) => result = Some(Ok(images)),
                Ok(Message::Failed(failure)) => result = Some(Err(failure)),
                // A later release may have further messages.
                Ok(_) | Err(_) => {}
            },
            Output::Stderr(line) => log.write(&format!("{line}\n")),
            Output::Done { exit_code, .. } => {
                return result.with_context(|| format!("the build on node {node} ended with exit code {exit_code}"));
            }
        }
    }
}

/// The part of the server's child process.
pub(crate) async fn serve(job: &Job, root: &Path, artifacts: &[Artifact], pulled: &[Pulled]) -> Result<()> {
    let node = job.node.as_deref().ok_or_else(|| Error::environment("there is no node to build on"))?;
    if !pulled.is_empty() {
        let pulled = node.read_images(job, pulled).await;
        send(&Message::Delegated(Delegated { images: Vec::new(), pulled }));
        return Ok(());
    }
    let tree = Tree::scan(root)?;
    let images = node.build(job, &tree, &confine(&tree, artifacts)?, SharedBy::ThisNode).await?;
    send(&Message::Delegated(Delegated { images, pulled: Vec::new() }));
    Ok(())
}

/// The artifacts with what the node takes for granted: that their paths exist, and stay inside the checkout.
fn confine(tree: &Tree, artifacts: &[Artifact]) -> Result<Vec<Artifact>> {
    if artifacts.len() > MAX_ARTIFACTS {
        return Err(Error::revision(format!("there are more than {MAX_ARTIFACTS} images")));
    }
    let confined = |artifact: &Artifact| {
        relative_path("the context", &artifact.context).map_err(Error::revision)?;
        relative_path("the Dockerfile", &artifact.dockerfile).map_err(Error::revision)?;
        if !matches!(tree.entries.get(&tree.resolve(&artifact.dockerfile)?), Some(Entry::File(_))) {
            return Err(Error::revision(format!("{} is not a file", artifact.dockerfile)));
        }
        Ok(Artifact { context: tree.directory(&artifact.context)?, ..artifact.clone() })
    };
    artifacts.iter().map(confined).collect()
}

/// Has a server release the images of `id` except `kept`, for a user who may not delete SharedImages.
pub async fn release(client: &kube::Client, id: &Id, kept: &[Image]) -> anyhow::Result<()> {
    let query = query(id);
    let mut call = Call::open(client, Operation::Release, &query).await?;
    call.start(kept, Path::new(""), &[]).await?;
    let Output::Done { exit_code, .. } = call.output().await? else { bail!("the server sent no result") };
    ensure!(exit_code == 0, "the server ended with exit code {exit_code}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::fixture;

    #[test]
    fn an_order_cannot_name_a_path_outside_its_files() {
        let (_outside, other) = fixture(&[("Dockerfile", "FROM scratch")]);
        let out = format!("-> {}", other.root.display());
        let (_directory, tree) = fixture(&[("web/Dockerfile", "FROM scratch"), ("in", "-> web"), ("out", &out)]);
        let context_of = |context: &str, dockerfile: &str| {
            let artifact = Artifact { context: context.into(), dockerfile: dockerfile.into(), ..Artifact::default() };
            confine(&tree, &[artifact]).ok().map(|confined| confined[0].context.clone())
        };
        assert_eq!(context_of("in", "in/Dockerfile").as_deref(), Some("web"));
        for context in ["out", "..", "/"] {
            assert_eq!(context_of(context, "web/Dockerfile"), None, "{context}");
        }
        for dockerfile in ["out/Dockerfile", "../Dockerfile", "web"] {
            assert_eq!(context_of(".", dockerfile), None, "{dockerfile}");
        }
    }
}
