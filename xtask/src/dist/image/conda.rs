//! Downloads the programs that render Apps from conda-forge, where the tests get them too.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::Value;

use super::layer::Files;
use crate::command::output;
use crate::dist::licenses::license_files;
use crate::dist::package::files_below;
use crate::dist::{Arch, read};

/// A program that is a single file in its package.
pub struct Tool {
    pub program: &'static str,
    package: &'static str,
    major_version: u32,
    source: &'static str,
}

static TOOLS: [Tool; 4] = [
    Tool {
        program: "docker-compose",
        package: "docker-compose",
        major_version: 5,
        source: "https://github.com/docker/compose",
    },
    Tool { program: "helm", package: "kubernetes-helm", major_version: 4, source: "https://github.com/helm/helm" },
    Tool {
        program: "kustomize",
        package: "kustomize",
        major_version: 5,
        source: "https://github.com/kubernetes-sigs/kustomize",
    },
    Tool { program: "sops", package: "go-sops", major_version: 3, source: "https://github.com/getsops/sops" },
];

/// A package, as the licence notice and the dependency list name it.
pub struct Package {
    pub name: &'static str,
    pub version: String,
    pub license: String,
    /// The address of its source code.
    pub source: &'static str,
}

/// A tool on this machine's disk.
pub struct Download {
    pub package: Package,
    pub program: PathBuf,
    /// The program, with its licence and those of its Go modules.
    pub files: Files,
}

/// All tools except those in the comma-separated value of `--without`.
pub fn tools_without(names: Option<&str>) -> Result<Vec<&'static Tool>> {
    let names = Vec::from_iter(names.into_iter().flat_map(|names| names.split(',')));
    for name in &names {
        let is_known = TOOLS.iter().any(|tool| tool.program == *name);
        ensure!(is_known, "--without takes docker-compose, helm, kustomize and sops, but not \"{name}\"");
    }
    Ok(TOOLS.iter().filter(|tool| !names.contains(&tool.program)).collect())
}

/// Unpacks the tools' packages into the new directory `work`. They are not installed, so none of their scripts run.
pub fn download(arch: Arch, tools: &[&Tool], work: &Path) -> Result<Vec<Download>> {
    if tools.is_empty() {
        return Ok(Vec::new());
    }
    let platform = match arch {
        Arch::Amd64 => "linux-64",
        Arch::Arm64 => "linux-aarch64",
    };
    let mut micromamba = Command::new("micromamba");
    micromamba.args(["create", "--yes", "--download-only", "--override-channels", "--channel", "conda-forge"]);
    micromamba.args(["--platform", platform, "--prefix"]).arg(work.join("prefix"));
    micromamba.args(tools.iter().map(|tool| format!("{}={}", tool.package, tool.major_version)));
    output(micromamba.env("CONDA_PKGS_DIRS", work.join("packages"))).map_err(|error| {
        let names = Vec::from_iter(tools.iter().map(|tool| tool.program)).join(",");
        anyhow!(
            "download {names} for {platform} from conda-forge: {error:#}\n\
             hint: this needs micromamba (https://mamba.readthedocs.io); `--without {names}` leaves them out"
        )
    })?;
    // The layout of the cache depends on the version of micromamba.
    let files = files_below(work, "packages")?;
    let directories =
        Vec::from_iter(files.iter().filter_map(|it| Some(work.join(it.strip_suffix("/info/index.json")?))));
    tools.iter().map(|tool| find(tool, arch, &directories)).collect()
}

fn find(tool: &Tool, arch: Arch, directories: &[PathBuf]) -> Result<Download> {
    let name = tool.package;
    for directory in directories {
        let path = directory.join("info/index.json");
        let index: Value = serde_json::from_str(&read(&path)?).with_context(|| format!("parse {}", path.display()))?;
        if index["name"] != name {
            continue;
        }
        let program = directory.join("bin").join(tool.program);
        ensure!(Arch::of_binary(&program)? == arch, "the program in the package {name} is not for {}", arch.debian());
        let mut files = Files::default();
        files.program(&format!("/usr/local/bin/{}", tool.program), &program);
        // The directory also has the source code of some modules, with the private keys of their tests.
        let licenses = directory.join("info/licenses");
        for file in license_files(&licenses, usize::MAX)? {
            files.copy(&format!("/usr/share/doc/{name}/{}", file.strip_prefix(&licenses)?.display()), &file)?;
        }
        let field = |key: &str| index[key].as_str().map(str::to_owned).with_context(|| format!("{name} has no {key}"));
        let package = Package { name, version: field("version")?, license: field("license")?, source: tool.source };
        return Ok(Download { package, program, files });
    }
    bail!("micromamba did not unpack the package {name}")
}
