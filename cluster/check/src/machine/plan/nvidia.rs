//! Judges whether NVIDIA's container runtime can start containers.
//!
//! It only edits a container's specification, and then calls another OCI runtime. Its packages do not depend on one.

use std::path::PathBuf;

use crate::report::Finding;

pub const CONFIG: &str = "/etc/nvidia-container-runtime/config.toml";
const DEFAULT_CANDIDATES: [&str; 2] = ["runc", "crun"];

pub struct Facts {
    /// NVIDIA's runtime.
    pub program: PathBuf,
    /// The runtimes that it looks for, in order.
    pub candidates: Vec<String>,
    /// The first of them that is installed.
    pub found: Option<PathBuf>,
}

/// The list `runtimes` in the text of [`CONFIG`], or its default. No other table of that file has such a key.
pub fn candidates(config: &str) -> Vec<String> {
    let lines: Vec<&str> = config.lines().filter_map(|line| line.split('#').next()).map(str::trim).collect();
    let is_key = |line: &&str| line.split_once('=').is_some_and(|(key, _)| key.trim_end() == "runtimes");
    let rest: String = lines.into_iter().skip_while(|line| !is_key(line)).collect();
    let Some((list, _)) = rest.split_once('[').and_then(|(_, list)| list.split_once(']')) else {
        return DEFAULT_CANDIDATES.map(str::to_owned).into();
    };
    let names = list.split(',').map(|name| name.trim().trim_matches(['"', '\'']));
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// A missing runtime is only a warning, because the toolkit may be installed for another program.
pub fn judge(facts: &Facts) -> Finding {
    let program = facts.program.display();
    if let Some(found) = &facts.found {
        return Finding::ok("nvidia", format!("{program} calls {}", found.display()));
    }
    let names = facts.candidates.join(", ");
    Finding::warning(
        "nvidia",
        format!("Pods that use {program} cannot start: none of the runtimes that it calls ({names}) is installed"),
        format!("install the package runc or crun, and check that `runtimes` in {CONFIG} names it"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::plan::assert_problems;

    #[test]
    fn the_configuration_can_name_other_runtimes() {
        for (config, expected) in [
            ("", &["runc", "crun"][..]),
            ("[nvidia-container-runtime]\n#runtimes = [\"old\"]\n[nvidia-ctk]\n", &["runc", "crun"]),
            (
                "[nvidia-container-runtime]\nruntimes = [\"docker-runc\", \"runc\"]\n[nvidia-ctk]",
                &["docker-runc", "runc"],
            ),
            ("  runtimes=[\n  '/opt/crun', # [ours]\n]\n", &["/opt/crun"]),
            ("runtimes = []", &[]),
        ] {
            assert_eq!(candidates(config), expected, "{config}");
        }
    }

    #[test]
    fn a_missing_runtime_is_a_warning() {
        let mut facts = Facts { program: "/bin/nvidia".into(), candidates: candidates(""), found: None };
        assert_problems(&[judge(&facts)], "Warning: Pods that use /bin/nvidia cannot start|(runc, crun)|install the");
        facts.found = Some("/bin/crun".into());
        assert_problems(&[judge(&facts)], "");
    }
}
