//! Where well-known databases keep their data, and claims that are mounted beside it.

use views::core::v1::{Container, VolumeMount};

use super::mounts::is_within;
use crate::extract::environment::Environment;
use crate::extract::workloads::{Workload, official_image};
use crate::scope::{MAX_ITEMS, Scope, checks};

checks! {
    ELSEWHERE = "data-outside-volume", Contradiction, Ignored;
    LOST_FOUND = "data-directory-not-empty", Conflict, WrongInput;
}

/// The name of the check for a claim that is mounted beside the data.
pub const DATA_OUTSIDE_VOLUME: &str = ELSEWHERE.name;

const POSTGRES: &str = "/var/lib/postgresql";
/// Before version 18.
const OLD_POSTGRES: &str = "/var/lib/postgresql/data";
/// The parts of the arguments that can move the data.
const OPTIONS: [&str; 6] = ["-D", "data", "dbpath", "config", "defaults-", "-f"];

/// The major version in an image's tag.
pub(super) fn major_version(container: Container<'_>) -> Option<u32> {
    let (_, tag) = container.image().split('@').next()?.split_once(':')?;
    tag.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The directory at or below which a container's database is. `pgdata` is the value of `PGDATA`, which all images of
/// PostgreSQL honor. `None` if it runs no known server, or its command line may name another directory.
fn directory<'a>(container: Container<'_>, pgdata: Option<&'a str>) -> Option<&'a str> {
    let is_server = |word: &str| word.starts_with('-') || matches!(word, "postgres" | "mysqld" | "mariadbd" | "mongod");
    let moves_data = |word: &str| OPTIONS.iter().any(|it| word.contains(it) && (it.len() > 2 || word.starts_with(it)));
    let args = container.args();
    if !container.command().is_empty() || !args.first().is_none_or(is_server) || args.iter().any(moves_data) {
        return None;
    }
    match (official_image(container), pgdata) {
        ("mysql" | "mariadb", _) => Some("/var/lib/mysql"),
        ("mongo", _) => Some("/data/db"),
        (_, Some(path)) => Some(path).filter(|path| path.starts_with('/') && !path.contains("$(")),
        ("postgres", None) if major_version(container).is_some_and(|major| major < 18) => Some(OLD_POSTGRES),
        ("postgres", None) => Some(POSTGRES),
        _ => None,
    }
}

/// `PGDATA`, if the container's spec has its value.
fn written_pgdata(container: Container<'_>) -> Option<&str> {
    let variable = container.env().iter().take(MAX_ITEMS).find(|variable| variable.name() == "PGDATA")?;
    Some(variable.value()).filter(|value| !value.is_empty())
}

/// The directory of the known database that a container runs, as far as its own spec shows.
pub(super) fn of(container: Container<'_>) -> Option<&str> {
    directory(container, written_pgdata(container))
}

/// Whether a mount has the data of `directory`. The version decides which directory below [`POSTGRES`] is used.
pub(super) fn covers(mount: VolumeMount<'_>, directory: &str) -> bool {
    is_within(directory, mount.mount_path()) || (directory == POSTGRES && is_within(mount.mount_path(), directory))
}

pub fn container(scope: &Scope<'_>, workload: Workload<'_>, container: Container<'_>) {
    let mounts = || container.volume_mounts().iter().take(MAX_ITEMS);
    // A StatefulSet's claim templates are volumes that the Pod template does not list.
    let is_claim = |mount: &VolumeMount<'_>| {
        mount.read_only() != Some(true)
            && !super::mounts::is_for_node(*mount)
            && workload.volume(mount.name()).is_none_or(|volume| volume.persistent_volume_claim().is_set())
    };
    let Some(claim) = mounts().find(is_claim).filter(|_| of(container).is_some()) else { return };
    let env = Environment::of(scope, container);
    let pgdata = env.get("PGDATA");
    // A variable of `env` overrides those of `envFrom`.
    let is_known = written_pgdata(container).is_some() || official_image(container) != "postgres" || env.is_complete;
    if !is_known || pgdata.is_some_and(|variable| variable.is_secret()) {
        return;
    }
    let Some(directory) = directory(container, pgdata.map(|variable| variable.value.as_ref())) else { return };
    let name = Some(official_image(container)).filter(|name| !name.is_empty()).unwrap_or("postgres");
    if let Some(mount) = mounts().filter(|it| covers(*it, directory)).max_by_key(|it| it.mount_path().len()) {
        let is_root = mount.sub_path().is_empty() && is_within(mount.mount_path(), directory);
        if is_claim(&mount) && is_root {
            let text = format!("{name} needs an empty directory, and the root of a formatted volume has lost+found");
            let reported = scope.report(LOST_FOUND, mount.json(), text, "add a subPath to the mount");
            reported.possible().clues(&["lost+found"]);
        }
        return;
    }
    let text = format!("{name} keeps its data in {directory}, not in {}, so a restart loses it", claim.mount_path());
    let fix = format!("dump the database first, since the change restarts it; then mount a claim at {directory}");
    // A configuration file can move the data, and a claim may be meant only for the first scripts.
    let is_certain = !claim.mount_path().contains("initdb") && !mounts().any(|it| it.mount_path().starts_with("/etc"));
    scope.report(ELSEWHERE, claim.json(), text, fix).field("mountPath").certain_if(is_certain);
}
