//! Plugin registration: each socket in `plugins_registry` is asked what it is, and handed to the handler of that type.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::future::BoxFuture;
use kubelet_runtime::inotify::{AddWatchFlags, Watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::proto::{Empty, PluginInfo, RegistrationStatus};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A socket exists a moment before its server listens.
const FIRST_RETRY: Duration = Duration::from_millis(20);
const LONGEST_RETRY: Duration = Duration::from_secs(120);
/// Used only if inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const MAX_DEPTH: usize = 4;
const MAX_ENTRIES: usize = 1024;

/// Runs while a plugin is registered. It is dropped when the plugin's socket is removed or replaced.
pub type Registered = BoxFuture<'static, ()>;

/// Accepts a plugin, or returns the reason that the plugin is then told. The endpoint is never empty.
pub type Handler = Arc<dyn Fn(PluginInfo) -> BoxFuture<'static, Result<Registered, String>> + Send + Sync>;

/// Handlers by plugin type, such as `CSIPlugin`, and where refusals are reported.
pub struct Handlers {
    pub by_type: Vec<(&'static str, Handler)>,
    pub report: Box<dyn Fn(String) + Send + Sync>,
}

/// A new socket often gets the inode of the one that it replaces, so the time is part of its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Socket {
    path: PathBuf,
    inode: u64,
    modified: (i64, i64),
}

/// Registers the plugins in `directory` until the future is dropped.
pub async fn run(directory: &Path, handlers: Handlers) {
    let handlers = Arc::new(handlers);
    let watch = Watch::new().inspect_err(|error| tracing::warn!(%error, "cannot watch for plugins; polling")).ok();
    let mut running: Vec<(Socket, DropGuard)> = Vec::new();
    loop {
        let mut is_watched = util::fs::create_dir_all(directory).is_ok();
        let changes = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE;
        let scanned = scan(directory, &mut |directory| {
            is_watched &= watch.as_ref().is_some_and(|watch| watch.add(directory, changes).is_ok());
        });
        // The plugins stay registered while it is unknown whether their sockets are there.
        let Ok(sockets) = scanned.inspect_err(|error| (handlers.report)(format!("Cannot look for plugins: {error}")))
        else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        running.retain(|(socket, _)| sockets.contains(socket));
        for socket in sockets {
            if running.iter().all(|(known, _)| *known != socket) {
                let stop = CancellationToken::new();
                task::spawn(stop.clone().run_until_cancelled_owned(serve(socket.path.clone(), Arc::clone(&handlers))));
                running.push((socket, stop.drop_guard()));
            }
        }
        match &watch {
            Some(watch) if is_watched && watch.changed().await.is_ok() => {}
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The sockets below a directory, except hidden ones. `enter` sees each directory before it is read.
#[expect(clippy::disallowed_methods, reason = "plugins decide how many entries there are")]
fn scan(directory: &Path, enter: &mut dyn FnMut(&Path)) -> io::Result<Vec<Socket>> {
    let (mut sockets, mut pending, mut budget) = (Vec::new(), vec![(directory.to_owned(), 0)], MAX_ENTRIES);
    while let Some((directory, depth)) = pending.pop() {
        enter(&directory);
        let Some(entries) = util::fs::optional(fs::read_dir(&directory))? else { continue };
        for entry in entries.take(budget) {
            budget -= 1;
            let entry = entry?;
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }
            match util::fs::metadata(&path) {
                Ok(Some(file)) if file.is_dir() && depth < MAX_DEPTH => pending.push((path, depth + 1)),
                Ok(Some(file)) if file.file_type().is_socket() => {
                    sockets.push(Socket { path, inode: file.ino(), modified: (file.mtime(), file.mtime_nsec()) });
                }
                // One plugin's broken link must not keep the others out.
                Err(error) if !entry.file_type()?.is_symlink() => return Err(error),
                _ => {}
            }
        }
    }
    Ok(sockets)
}

async fn serve(socket: PathBuf, handlers: Arc<Handlers>) {
    let mut delay = FIRST_RETRY;
    loop {
        match register(&socket, &handlers).await {
            Ok(registered) => return registered.await,
            // A reboot leaves sockets that nothing serves.
            Err(error) => tracing::debug!(socket = %socket.display(), error, "registering a plugin failed"),
        }
        sleep(delay).await;
        delay = (delay * 2).min(LONGEST_RETRY);
    }
}

async fn register(socket: &Path, handlers: &Handlers) -> Result<Registered, String> {
    let client = grpc::Client::new(socket);
    let info = timeout(TIMEOUT, client.call("/pluginregistration.Registration/GetInfo", &Empty {})).await;
    let mut info: PluginInfo = info.map_err(|_| "GetInfo timed out")?.map_err(|status| status.message().to_owned())?;
    if info.endpoint.is_empty() {
        info.endpoint = socket.to_string_lossy().into_owned();
    }
    let name = info.name.clone();
    let result = match handlers.by_type.iter().find(|(kind, _)| *kind == info.kind) {
        Some((_, handler)) => handler(info).await,
        None => Err(format!("plugins of type {:?} are not supported", info.kind)),
    };
    let error = result.as_ref().err().cloned();
    if let Some(error) = &error {
        (handlers.report)(format!("Cannot register plugin {name}: {error}"));
    }
    let status = RegistrationStatus { plugin_registered: error.is_none(), error: error.unwrap_or_default() };
    let notify = client.call::<Empty>("/pluginregistration.Registration/NotifyRegistrationStatus", &status);
    // The plugin works whether or not it hears this.
    drop(timeout(TIMEOUT, notify).await);
    result
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_visible_sockets_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at("inner")).unwrap();
        fs::write(at("file.sock"), "").unwrap();
        let _listeners = ["a.sock", ".hidden.sock", "inner/b.sock"].map(|name| UnixListener::bind(at(name)).unwrap());
        let mut entered = Vec::new();
        let found = scan(directory.path(), &mut |path| entered.push(path.to_owned())).unwrap();
        let paths: Vec<_> = found.into_iter().map(|socket| socket.path).collect();
        assert_eq!(paths, [at("a.sock"), at("inner/b.sock")]);
        assert_eq!(entered, [directory.path().to_owned(), at("inner")]);
    }
}
