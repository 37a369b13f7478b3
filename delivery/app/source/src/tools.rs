//! The programs that a run needs on its machine, and the error that names all that are missing or too old.

use app::Spec;

use crate::error::{Error, Result};
use crate::job::Job;
use crate::programs::{self, Net};
use crate::url::{Scheme, Url};

/// The major and the minor number.
type Version = [u32; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tool {
    pub program: &'static str,
    /// The arguments that print its version, without a network. Empty if any version will do.
    version_args: &'static [&'static str],
    minimum: Version,
    fix: &'static str,
}

const GIT: Tool =
    Tool { program: "git", version_args: &["--version"], minimum: [2, 32], fix: "install the package git" };
const SSH: Tool = Tool { program: "ssh", version_args: &[], minimum: [0, 0], fix: "install OpenSSH's client" };
/// `--dry-run=server` sets the minimum.
pub const HELM: Tool = Tool {
    program: "helm",
    version_args: &["version", "--short"],
    minimum: [3, 13],
    fix: "see https://helm.sh/docs/intro/install",
};
/// Kustomize runs only `helm pull` and `helm template`.
pub const HELM_UNDER_KUSTOMIZE: Tool = Tool { minimum: [3, 0], ..HELM };
pub const KUSTOMIZE: Tool = Tool {
    program: "kustomize",
    version_args: &["version"],
    minimum: [0, 0],
    fix: "get it from https://github.com/kubernetes-sigs/kustomize/releases",
};
/// `--enable-helm` sets the minimum.
pub const KUSTOMIZE_WITH_REMOTES: Tool = Tool { minimum: [4, 1], ..KUSTOMIZE };
/// `--helm-api-versions` sets the minimum.
pub const KUSTOMIZE_WITH_CHARTS: Tool = Tool { minimum: [5, 3], ..KUSTOMIZE };
/// Age keys set the minimum. `--version` would ask GitHub for the latest release.
pub const SOPS: Tool = Tool {
    program: "sops",
    version_args: &["--help"],
    minimum: [3, 7],
    fix: "get it from https://github.com/getsops/sops/releases",
};
pub const COMPOSE: Tool = Tool {
    program: "docker-compose",
    version_args: &["version", "--short"],
    minimum: [2, 24],
    fix: "see https://docs.docker.com/compose/install/linux",
};

/// Where the programs run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Machine {
    Node,
    Workstation,
}

impl Machine {
    pub fn of(job: &Job) -> Self {
        if job.node.is_some() { Self::Node } else { Self::Workstation }
    }

    fn name(self) -> String {
        let host = nix::unistd::gethostname().ok().filter(|_| self == Self::Node);
        host.map_or_else(|| "this machine".to_owned(), |host| host.to_string_lossy().into_owned())
    }
}

/// A tool that cannot be used. It has the version that was found, unless it is missing.
struct Problem(Tool, Option<Version>);

/// Fails with all of `tools` that are missing or too old. One whose version is unknown passes.
pub async fn require(job: &Job, tools: &[Tool]) -> Result<()> {
    let problems = problems(job, tools).await;
    if problems.is_empty() { Ok(()) } else { Err(describe(&problems, Machine::of(job))) }
}

/// The error for the tools that reading the spec's source needs, if one cannot be used. This explains a failure, so
/// that a poll that succeeds starts no further process.
pub async fn source_error(job: &Job) -> Option<Error> {
    let spec = &job.input.spec;
    let mut found = problems(job, &of_source(spec)).await;
    if !found.is_empty() && spec.decryption.is_some() {
        found.extend(problems(job, &[SOPS]).await);
    }
    (!found.is_empty()).then(|| describe(&found, Machine::of(job)))
}

fn of_source(spec: &Spec) -> Vec<Tool> {
    let is_ssh = spec.url.as_deref().and_then(|url| Url::parse(url).ok()).is_some_and(|url| url.scheme == Scheme::Ssh);
    let needs = [(GIT, spec.url.is_some()), (SSH, is_ssh), (HELM, spec.chart.is_some())];
    needs.into_iter().filter_map(|(tool, is_needed)| is_needed.then_some(tool)).collect()
}

/// The error for a program that was not found when it was to run.
pub fn missing(program: &str, machine: Machine) -> Error {
    match [GIT, SSH, HELM, KUSTOMIZE, SOPS, COMPOSE].into_iter().find(|tool| tool.program == program) {
        Some(tool) => describe(&[Problem(tool, None)], machine),
        None => Error::environment(format!("{program} is not installed on {}", machine.name())),
    }
}

async fn problems(job: &Job, tools: &[Tool]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for tool in tools {
        let program = match *tool == COMPOSE {
            true => crate::compose::find_program(job).ok(),
            false => sandbox_spec::find(tool.program).map(|_| tool.program.to_owned()),
        };
        match program {
            None => problems.push(Problem(*tool, None)),
            Some(_) if tool.version_args.is_empty() => {}
            Some(program) => {
                let output = programs::run(job, programs::command(&program, tool.version_args), Net::Off).await;
                let version = output.ok().and_then(|output| version(&String::from_utf8_lossy(&output.stdout)));
                problems.extend(version.filter(|found| *found < tool.minimum).map(|old| Problem(*tool, Some(old))));
            }
        }
    }
    problems
}

/// The first version in a program's output, or in that section of its help. Some builds report none, or 0.0.
fn version(output: &str) -> Option<Version> {
    let text = output.split_once("VERSION:").map_or(output, |(_, section)| section.trim().lines().next().unwrap_or(""));
    let parse = |word: &str| {
        let mut numbers = word.strip_prefix('v').unwrap_or(word).split('.').map(|number| number.parse::<u32>().ok());
        Some([numbers.next()??, numbers.next()??])
    };
    text.split(|it: char| !it.is_ascii_alphanumeric() && it != '.').find_map(parse).filter(|found| found[0] > 0)
}

/// It is the environment's fault, so the run is retried and passes once the tools are there.
fn describe(problems: &[Problem], machine: Machine) -> Error {
    let name = machine.name();
    let sentence = |Problem(tool, found): &Problem| {
        let Tool { program, minimum: [major, minor], fix, .. } = tool;
        let state = match found {
            None => format!("{program} is not installed on {name}"),
            Some([a, b]) => format!("{program} {a}.{b} on {name} is older than {major}.{minor}"),
        };
        let can_install = machine == Machine::Node && *program == KUSTOMIZE.program;
        format!("{state}; {}{fix}", if can_install { "run `cox cluster apply --kustomize`, or " } else { "" })
    };
    let mut sentences: Vec<String> = problems.iter().map(sentence).collect();
    if machine == Machine::Node {
        sentences
            .push(format!("Each server needs {} in the PATH of cox", if problems.len() == 1 { "it" } else { "them" }));
    }
    Error::environment(sentences.join(". "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_version_is_read_from_each_programs_output() {
        for (output, expected) in [
            ("git version 2.39.5 (Apple Git-154)\n", Some([2, 39])),
            ("v4.2.0+conda-forge+g3e5ed4b\n", Some([4, 2])),
            ("{Version:kustomize/v3.8.7 GitCommit:ad092cc BuildDate:2020-11-11T23:14:14Z}", Some([3, 8])),
            ("NAME:\n   sops - AES256 and PGP 1.2\n\nVERSION:\n   3.6.1\n\nAUTHORS:", Some([3, 6])),
            ("2.26.1-4\n", Some([2, 26])),
            ("dev\n", None),
            ("v0.0.0-master", None),
            ("{Version:unknown GitCommit:$Format:%H$ BuildDate:1970-01-01T00:00:00Z}", None),
        ] {
            assert_eq!(version(output), expected, "{output}");
        }
    }

    #[tokio::test]
    async fn one_error_names_every_tool_that_is_missing_or_too_old() {
        let job = Job::for_test(Spec::default());
        let prints = |version_args| Tool { program: "echo", version_args, ..HELM };
        let tools =
            [Tool { program: "no-such-tool", ..SOPS }, prints(&["v3.9.4"]), prints(&["v3.13.0"]), prints(&["dev"])];
        let error = require(&job, &tools).await.unwrap_err();
        let expected = "no-such-tool is not installed on this machine; get it from \
                        https://github.com/getsops/sops/releases. echo 3.9 on this machine is older than 3.13; see \
                        https://helm.sh/docs/intro/install";
        assert_eq!((error.fault, error.message.as_str()), (app::Fault::Environment, expected));
        require(&job, &tools[2..]).await.unwrap();
    }

    #[test]
    fn a_source_needs_the_tools_of_its_spec() {
        let of = |url: &str| of_source(&Spec { url: Some(url.to_owned()), ..Spec::default() });
        assert_eq!((of("https://host/a.git"), of("git@host:a.git")), (vec![GIT], vec![GIT, SSH]));
    }
}
