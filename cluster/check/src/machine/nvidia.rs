//! Looks for NVIDIA's container runtime, and for the OCI runtime that it calls.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::plan::nvidia::{CONFIG, Facts, candidates};

/// The `$PATH` with which the node calls an OCI runtime.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The toolkit's other runtimes have names that start with this.
const PROGRAM: &str = "nvidia-container-runtime";

/// `None` if the node does not have NVIDIA's runtime. `handlers` are those of `--runtime-handler`.
pub fn gather(handlers: &[(String, PathBuf)]) -> Option<Facts> {
    let is_nvidia = |path: &&PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PROGRAM));
    let configured = handlers.iter().map(|(_, program)| program).find(is_nvidia).cloned();
    let own_path = std::env::var("PATH").unwrap_or_default();
    let program = configured.or_else(|| find(PROGRAM, &format!("{own_path}:{PATH}")))?;
    let candidates = candidates(&std::fs::read_to_string(CONFIG).unwrap_or_default());
    let found = candidates.iter().find_map(|name| find(name, PATH));
    Some(Facts { program, candidates, found })
}

/// `name` may also be an absolute path.
fn find(name: &str, search_path: &str) -> Option<PathBuf> {
    let is_executable =
        |path: &Path| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    let directories = std::env::split_paths(search_path).filter(|directory| directory.is_absolute());
    directories.map(|directory| directory.join(name)).find(|path| is_executable(path))
}
