//! Serves the routes of the crate `upload`: builds, loads and lists images on this server's node, for a client.
//!
//! The work runs in a child process of `cox`, so a user's files can neither grow nor crash the server.

mod build;
mod child;
mod space;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use apiserver_auth::UserInfo;
use apiserver_auth::user::{GROUP_MASTERS, USER_APISERVER};
use app::{Id, Settings};
use app_source::delegate::Order;
use app_source::guards::{Guards, POD_CREATOR};
use app_source::{Cluster, Input, Owner};
use client::Objects;
use config::disable::Addon;
use extension::{Access, Caller, Error, Io, Request, Session};
use tempfile::TempDir;
use upload::files::{Checked, Entry, Kind, disk_bytes, parse_list};
use upload::{Connection, Operation, Output, Reply, parse};

use self::child::Child;
use self::space::Space;
use crate::local::LocalServer;

/// In the data directory. Each operation has a directory in it while it runs.
const UPLOADS: &str = "run/uploads";
/// The uploaded files, in an operation's directory.
const FILES: &str = "files";
/// For a request or a list of files, with and without an upload.
const MAX_MESSAGE_BYTES: u64 = 32 << 20;
const MAX_SHORT_MESSAGE_BYTES: u64 = 1 << 20;
/// For the request of `cox deploy`, which this process parses for any user. It holds a Secret of the largest size.
const MAX_ORDER_BYTES: u64 = 5 << 20;
/// Apps and `cox deploy` release their old images. This bounds a client that does not.
const MAX_IMAGES_OF_NAMESPACE: usize = 500;
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);

struct Service {
    data_dir: PathBuf,
    node: String,
    are_apps_disabled: bool,
    space: Space,
    /// Weak, because the server owns its handler.
    server: Weak<apiserver::Server>,
}

/// Has `server` serve the routes. Its monitoring routes must be set already.
pub fn start(server: &Arc<apiserver::Server>, local: &LocalServer) {
    let data_dir = local.layout.dir().to_owned();
    // What a killed server has left. Usually there is nothing.
    drop(fs::remove_dir_all(data_dir.join(UPLOADS)));
    let (node, are_apps_disabled) = (local.machine.name.clone(), local.machine.disabled.contains(&Addon::Apps));
    let space = Space::default();
    let service = Arc::new(Service { data_dir, node, are_apps_disabled, space, server: Arc::downgrade(server) });
    server.set_session_handler(Box::new(move |caller, request| Box::pin(open(Arc::clone(&service), caller, request))));
}

/// The right that an operation needs. Any Pod can use any image name, so choosing one is for administrators.
fn access(operation: Operation, namespace: &str) -> Access<'_> {
    let create = Access { verb: "create", ..Access::default() };
    match operation {
        Operation::Build | Operation::Load => Access { group: "coxswain.io", resource: "sharedimages", ..create },
        Operation::List => Access { verb: "list", resource: "nodes", ..Access::default() },
        Operation::Deploy => Access { group: "apps", resource: "deployments", namespace, ..create },
        // It can take the image from a running Deployment, as a patch can.
        Operation::Release => Access { verb: "patch", group: "apps", resource: "deployments", namespace, ..create },
    }
}

async fn open(service: Arc<Service>, caller: Arc<dyn Caller>, request: Request) -> Result<Session, Error> {
    let operation = Operation::of_route(&request.route);
    let operation = operation.ok_or_else(|| Error::not_found("404 page not found".to_owned()))?;
    let id = Id { namespace: request.query.text("namespace").to_owned(), name: request.query.text("name").to_owned() };
    let is_valid =
        api::names::dns1123_label(&id.namespace).is_empty() && api::names::dns1123_label(&id.name).is_empty();
    if matches!(operation, Operation::Deploy | Operation::Release) && !is_valid {
        return Err(Error::bad_request("the namespace and the name must be DNS labels".to_owned()));
    }
    caller.authorize(access(operation, &id.namespace)).await?;
    if !caller.nodes().iter().any(|node| node.name == service.node) {
        return Err(Error::unavailable(format!("the server {} is no node, so it has no images", service.node)));
    }
    let server = service.server.upgrade().ok_or_else(|| Error::unavailable("the server is stopping".to_owned()))?;
    let client = client::in_process(server.in_process(UserInfo::new(USER_APISERVER, &[GROUP_MASTERS])), "default");
    let work = Work { service, api: Objects::new(client), operation, id, user: caller.user().to_owned() };
    let session: Session = Box::new(move |io| Box::pin(work.serve(io)));
    Ok(session)
}

/// An authorized operation.
struct Work {
    service: Arc<Service>,
    /// It has all rights, so nothing that it reads goes to the client.
    api: Objects,
    operation: Operation,
    /// Only for [`Operation::Deploy`] and [`Operation::Release`].
    id: Id,
    user: String,
}

impl Work {
    async fn serve(self, io: Box<dyn Io>) {
        let mut connection = Connection::new(io);
        let reply = match Box::pin(self.run(&mut connection)).await {
            Ok(done) => Reply::Output(done),
            Err(error) => Reply::Failed(client::error::message(&*error)),
        };
        // The client may be gone.
        drop(connection.send(&reply).await);
    }

    /// Returns [`Output::Done`].
    async fn run(&self, connection: &mut Connection) -> Result<Output> {
        let has_files = !matches!(self.operation, Operation::List | Operation::Release);
        let limit = if has_files { MAX_MESSAGE_BYTES } else { MAX_SHORT_MESSAGE_BYTES };
        let request_limit = if self.operation == Operation::Deploy { MAX_ORDER_BYTES } else { limit };
        let request = connection.receive(request_limit).await?;
        let entries = parse_list(&connection.receive(limit).await?)?;
        ensure!(has_files || entries.is_empty(), "this operation takes no files");
        let data_dir = format!("--data-dir={}", self.service.data_dir.display());
        let accepted = Reply::Accepted(self.service.node.clone());
        if self.operation == Operation::Release {
            self.refuse_app().await?;
            let kept: Vec<app::Image> = parse(&request)?;
            connection.send(&accepted).await?;
            app_retention::keep(self.api.client(), &self.id, &kept).await?;
            return Ok(Output::Done { exit_code: 0, image_id: None });
        } else if self.operation == Operation::List {
            connection.send(&accepted).await?;
            let child = Child::new(["image", "list", "--output=json", &data_dir], &self.service.data_dir);
            return Ok(Output::Done { exit_code: child.run(connection).await?, image_id: None });
        }

        tracing::info!(operation = self.operation.route(), user = self.user, "image upload");
        let directory = private_directory(&self.service.data_dir.join(UPLOADS))?;
        let done = self.upload(connection, &request, entries, &data_dir, directory.path()).await;
        // Removing many files takes seconds.
        tokio::task::spawn_blocking(move || drop(directory));
        done
    }

    /// Receives the files below `root`, and runs the command on them. `data_dir` is the flag that selects this node.
    async fn upload(
        &self,
        connection: &mut Connection,
        request: &[u8],
        entries: Vec<Entry>,
        data_dir: &str,
        root: &Path,
    ) -> Result<Output> {
        let mut max_bytes = u64::MAX;
        let child = if self.operation == Operation::Load {
            let [Entry { path, kind: Kind::File { .. } }] = &entries[..] else { bail!("expected one archive") };
            Child::new(["image", "load", data_dir, &format!("./{path}")], &root.join(FILES))
        } else {
            let settings = app_objects::settings::read(&self.api).await?;
            if self.operation == Operation::Build {
                build::prepare(parse(request)?, &settings, &self.user, data_dir, root)?
            } else {
                max_bytes = settings.repository_bytes;
                let (mut input, order) = (self.input(settings).await?, parse::<Order>(request)?);
                if order.builds() {
                    input.guards = Box::pin(self.guards(&input)).await?;
                }
                let line = order.into_request(input, &root.join(FILES))?;
                Child::new([app_source::child::COMMAND], root).with_request(line)
            }
        };
        let needed = disk_bytes(&entries);
        let (files, target) = (Checked::new(entries, max_bytes)?, root.join(FILES));
        let _reservation = self.service.space.reserve(needed, free_bytes(root)?)?;
        connection.send(&Reply::Accepted(self.service.node.clone())).await?;
        let received = tokio::time::timeout(UPLOAD_TIMEOUT, files.receive(connection, &target)).await;
        received.context("the upload took more than an hour")??;
        let exit_code = child.run(connection).await?;
        Ok(Output::Done { exit_code, image_id: build::image_id(root)? })
    }

    /// What a build for `cox deploy` may use and reach, as the controller decides it for an App.
    async fn input(&self, settings: Settings) -> Result<Input> {
        ensure!(!self.service.are_apps_disabled, "the server {} runs with --disable apps", self.service.node);
        self.refuse_app().await?;
        let namespace_uid = app_retention::namespace_uid(&self.api, &self.id.namespace).await?;
        let images = app_retention::names(&self.api, &namespace_uid).await?;
        ensure!(
            images.len() < MAX_IMAGES_OF_NAMESPACE,
            "the namespace has {MAX_IMAGES_OF_NAMESPACE} built images; `cox deploy --delete` releases those of a name"
        );
        let addresses = Cluster::addresses(self.api.client()).await.map_err(|failure| anyhow!(failure.message))?;
        Ok(Input {
            id: self.id.clone(),
            settings,
            data_dir: Some(self.service.data_dir.clone()),
            cluster: Cluster { addresses, ..Cluster::default() },
            owner: Owner { namespace_uid, app_uid: String::new(), images: Some(images) },
            ..Input::default()
        })
    }

    /// Fails if the namespace admits no build, so that nothing is uploaded in vain.
    async fn guards(&self, input: &Input) -> Result<Guards> {
        let server = self.service.server.upgrade().context("the server is stopping")?;
        let account = POD_CREATOR.rsplit(':').next().unwrap_or_default();
        let creator = server.in_process(UserInfo::service_account("kube-system", account, ""));
        let guards = Guards::read(&self.api, &Objects::new(client::in_process(creator, "default")), input).await?;
        if let Some(refusal) = guards.refusal() {
            bail!("{refusal}");
        }
        Ok(guards)
    }

    /// An App's images are its controller's.
    async fn refuse_app(&self) -> Result<()> {
        let app = self.api.get_opt(&app_objects::object::path(&self.id)).await.context("look for an App")?;
        ensure!(app.is_none(), "an App of that name exists");
        Ok(())
    }
}

/// A new directory in `parent` that only root can enter. It is removed on drop.
fn private_directory(parent: &Path) -> Result<TempDir> {
    let create =
        || tempfile::Builder::new().prefix("cox-").permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
    let created = util::fs::create_dir_all(parent).and_then(|()| create());
    created.with_context(|| format!("create a directory in {}", parent.display()))
}

fn free_bytes(directory: &Path) -> Result<u64> {
    let disk = nix::sys::statvfs::statvfs(directory).context("read the free disk space")?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}
