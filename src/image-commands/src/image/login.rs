//! `cox image login` and `logout`: checks a login and stores it in the Docker configuration that the node reads.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::Engine as _;
use config::args::common::DirArgs;
use datadir::layout::{Layout, write_private};
use host::privileges::require_root;
use host::progress::{note, print};
use kubelet_runtime::cri::Auth;
use kubelet_runtime::images::keyring::{self, Format};
use kubelet_runtime::images::registry_host;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};
use serde_json::{Map, Value, json};

use super::args::ImageLoginArgs;
use super::pull::show;
use super::{open_for_registries, wait};

/// The key under which Docker looks for Docker Hub's login.
const HUB_KEY: &str = "https://index.docker.io/v1/";
const PASSWORD_LIMIT: usize = 64 << 10;
const CTRL_C: u8 = 3;

type Entries = Map<String, Value>;

pub fn login(args: ImageLoginArgs) -> Result<()> {
    let host = registry_host(&args.registry).map_err(|error| anyhow!(error))?;
    let (layout, store) = open_for_registries(&args.registries.dir, Vec::new(), args.registries.private_registry)?;
    let username = match args.username {
        Some(name) => name,
        None => prompt("Username: ", true)?.trim().to_owned(),
    };
    ensure!(!username.is_empty() && !username.contains(':'), "the user name must not be empty or contain a colon");
    let password = match args.password {
        Some(password) => password,
        None if args.password_stdin => read_password()?,
        None => prompt("Password: ", false)?,
    };
    ensure!(!password.is_empty(), "the password is empty");
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{username}:{password}"));
    let auth = Auth { username, password, ..Auth::default() };
    wait(async { Ok(store.login(&host, &auth).await?) })?;
    let (path, inherited) = config_file(&layout)?;
    edit(&path, inherited, |entries| {
        remove_host(entries, &host);
        entries.insert(if host == "docker.io" { HUB_KEY.into() } else { host.clone() }, json!({ "auth": encoded }));
    })?;
    note(&format!("note: the password is stored unencrypted in {}", path.display()));
    print(&format!("logged in to {host}"))
}

pub fn logout(registry: &str, dir: &DirArgs) -> Result<()> {
    require_root("image")?;
    let host = registry_host(registry).map_err(|error| anyhow!(error))?;
    let (path, inherited) = config_file(&Layout::at(&dir.data_dir)?)?;
    let has_logins = util::fs::exists(&path)? || !inherited.is_empty();
    let removed = has_logins && edit(&path, inherited, |entries| remove_host(entries, &host))?;
    print(&if removed { format!("logged out of {host}") } else { format!("not logged in to {host}") })
}

/// The file to change. If it does not exist yet, also the entries of the older `.dockercfg` that it will hide.
fn config_file(layout: &Layout) -> Result<(PathBuf, Entries)> {
    let own = keyring::docker_directory().join("config.json");
    for (path, format) in keyring::files(&layout.kubelet()) {
        if !util::fs::exists(&path)? {
            continue;
        }
        return Ok(match format {
            Format::ConfigJson => {
                (fs::canonicalize(&path).with_context(|| format!("resolve {}", path.display()))?, Entries::new())
            }
            Format::Legacy => (own, read_object(&path)?.unwrap_or_default()),
        });
    }
    Ok((own, Entries::new()))
}

/// `None` if the file is missing or blank.
fn read_object(path: &Path) -> Result<Option<Entries>> {
    let bytes = match util::text::read_bytes(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.with_context(|| format!("read {}", path.display()))?,
    };
    if bytes.trim_ascii().is_empty() {
        return Ok(None);
    }
    // The parser's own message could quote a password.
    serde_json::from_slice(&bytes).map(Some).map_err(|error| {
        anyhow!("cannot read {}: invalid JSON at line {}, column {}", path.display(), error.line(), error.column())
    })
}

/// Changes the `auths` of a Docker configuration, and preserves its other keys and its owner.
fn edit<T>(path: &Path, inherited: Entries, change: impl FnOnce(&mut Entries) -> T) -> Result<T> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    kubelet_runtime::files::private_directory(directory)?;
    let lock =
        File::open(directory).and_then(|file| Flock::lock(file, FlockArg::LockExclusive).map_err(|e| e.1.into()));
    let _lock = lock.with_context(|| format!("lock {}", directory.display()))?;
    let mut config = read_object(path)?.unwrap_or_default();
    let mut entries = match config.remove("auths") {
        Some(Value::Object(entries)) => entries,
        None | Some(Value::Null) => inherited,
        Some(_) => bail!("cannot read {}: `auths` is not an object", path.display()),
    };
    let result = change(&mut entries);
    config.insert("auths".into(), entries.into());
    let owner = util::fs::metadata(path)?.map_or_else(|| fs::metadata(directory), Ok)?;
    write_private(path, format!("{:#}\n", Value::from(config)).as_bytes())?;
    std::os::unix::fs::chown(path, Some(owner.uid()), Some(owner.gid()))
        .with_context(|| format!("set the owner of {}", path.display()))?;
    Ok(result)
}

/// Removes the entries for all of a registry, however they are spelled. Returns whether there were any.
fn remove_host(entries: &mut Entries, host: &str) -> bool {
    let before = entries.len();
    entries.retain(|key, _| {
        let address = key.split_once("://").map_or(key.as_str(), |(_, rest)| rest);
        let path = address.split_once('/').map_or("", |(_, path)| path.trim_end_matches('/'));
        !(matches!(path, "" | "v1" | "v2") && registry_host(key).is_ok_and(|known| known == host))
    });
    entries.len() < before
}

fn read_password() -> Result<String> {
    let text = match util::text::read_from(io::stdin(), PASSWORD_LIMIT as u64) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => bail!("the password is too long"),
        text => text.context("read the password from standard input")?,
    };
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads one line from the terminal.
pub(super) fn prompt(label: &str, echo: bool) -> Result<String> {
    let mut input = io::stdin().lock();
    if !input.is_terminal() {
        bail!("cannot ask for a login without a terminal\nhint: pass --username and --password-stdin");
    }
    let saved = tcgetattr(&input).context("read the terminal's settings")?;
    let mut settings = saved.clone();
    settings.local_flags.set(LocalFlags::ECHO, echo);
    settings.local_flags.insert(LocalFlags::ICANON | LocalFlags::ECHONL);
    // Ctrl-C ends the line instead of the process, so that the settings are always restored.
    settings.local_flags.remove(LocalFlags::ISIG);
    settings.control_chars[SpecialCharacterIndices::VEOL as usize] = CTRL_C;
    tcsetattr(&input, SetArg::TCSANOW, &settings).context("change the terminal's settings")?;
    show(label);
    let mut line = vec![0; PASSWORD_LIMIT];
    let read = input.read(&mut line);
    tcsetattr(&input, SetArg::TCSANOW, &saved).context("restore the terminal's settings")?;
    line.truncate(read.context("read from the terminal")?);
    if line.pop() != Some(b'\n') {
        show("\n");
        bail!("login cancelled");
    }
    String::from_utf8(line).map_err(|_| anyhow!("the input is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_registry_is_removed_but_not_its_repositories() {
        let keys = [HUB_KEY, "docker.io", "docker.io/team", "http://r.lan:5000/v2/", "r.lan", "*.lan"];
        let mut entries: Entries = keys.iter().map(|key| ((*key).to_owned(), json!({}))).collect();
        assert!(remove_host(&mut entries, "docker.io") && remove_host(&mut entries, "r.lan:5000"));
        assert!(!remove_host(&mut entries, "other.lan"));
        assert_eq!(entries.keys().collect::<Vec<_>>(), ["*.lan", "docker.io/team", "r.lan"]);
    }
}
