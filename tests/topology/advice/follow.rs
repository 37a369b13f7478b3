//! Takes one case from its broken app, through the advice that `cox why` prints, to an app that serves.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use testkit::Machines;
use testkit::net::run;
use testkit::topology::{AGENT, NODES};

use super::case::Case;
use crate::COX;

/// Longer than the kubelet's longest back-off, and than a route's errors are reported.
const TIMEOUT: Duration = Duration::from_secs(360);
/// Many cases poll at once, and each poll runs `cox`.
const PAUSE: Duration = Duration::from_secs(4);

struct Trial<'a> {
    machines: &'a Machines,
    case: &'a Case,
    namespace: String,
    /// The working directory of its scripts.
    directory: PathBuf,
}

/// Runs a case, and returns the advice that it followed.
///
/// # Errors
/// The cause or the advice was not given, or the app did not recover.
pub fn follow(machines: &Machines, case: &Case) -> Result<String> {
    let namespace = case.namespace();
    let trial = Trial { machines, case, directory: machines.home().join(&namespace), namespace };
    std::fs::create_dir(&trial.directory)?;
    let result = trial.run();
    let delete = format!("cox delete namespace {} --wait=false", trial.namespace);
    let cleaned = case.cleanup.iter().chain([&delete]).try_for_each(|script| trial.shell(1, script, "").map(drop));
    result.and_then(|step| cleaned.map(|()| step))
}

fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        std::thread::sleep(PAUSE);
        match attempt() {
            Err(_) if start.elapsed() < TIMEOUT => {}
            result => return result.with_context(|| format!("wait for {what}")),
        }
    }
}

fn has_reason(cause: &Value, reason: &str) -> bool {
    cause["reason"] == reason || cause["causes"].as_array().into_iter().flatten().any(|it| has_reason(it, reason))
}

/// The command in a step, which is either all of it or follows a condition and a colon.
fn command_in(step: &str) -> Option<&str> {
    if step.starts_with("cox ") { Some(step) } else { step.find(": cox ").map(|at| &step[at + 2..]) }
}

impl Trial<'_> {
    fn run(&self) -> Result<String> {
        let case = self.case;
        self.apply(case.surroundings())?;
        if let Some(script) = &case.setup {
            self.shell(1, script, "")?;
        }
        if case.kind() == "Pod" {
            self.machines.kubectl()?.wait(&["serviceaccount", "default", "-n", &self.namespace], "it", |_| true)?;
        }
        self.apply(case.workloads())?;
        if let Some(script) = &case.breakage {
            eventually("the app to work before it is broken", || self.serves(case))?;
            self.shell(case.machine.unwrap_or(1), script, "")?;
        }
        let step = eventually("the advice", || {
            // The requests also give the Ingress something to report.
            let is_broken = self.works(case).is_err();
            let step = self.advice(&self.why()?)?;
            ensure!(is_broken, "the app works without the advice");
            Ok(step)
        })?;
        let edited = case.edited()?;
        self.take(&step, &edited).with_context(|| format!("follow {step:?}"))?;
        let recovery = || {
            let (works, report) = (self.works(&edited), self.why()?);
            works.with_context(|| format!("{report}"))?;
            let is_left = case.notice && self.chains(&report).next().is_some();
            ensure!(!["degraded", "broken"].contains(&report["health"].as_str().unwrap_or("broken")), "{report}");
            ensure!(!is_left, "the notice stays: {report}");
            Ok(())
        };
        eventually(&format!("a recovery after {step:?}"), recovery)?;
        Ok(step)
    }

    fn take(&self, step: &str, edited: &Case) -> Result<()> {
        let case = self.case;
        if let Some(script) = &case.prepare {
            self.shell(1, script, "")?;
        }
        if let Some(script) = &case.run {
            self.shell(case.machine.unwrap_or(1), script, "")?;
        }
        if case.edit.is_some() {
            return self.apply([edited.surroundings(), edited.workloads()].concat());
        }
        if case.run.is_none() {
            let mut command = command_in(step).context("it has no command")?.to_owned();
            for (placeholder, value) in &case.fill {
                ensure!(command.contains(placeholder), "it has no {placeholder}");
                command = command.replace(placeholder, value);
            }
            self.shell(1, &command, &case.input)?;
        }
        Ok(())
    }

    /// Runs a script on a machine, as the administrator. It has `cox`, and `c` for `cox` in the case's namespace.
    fn shell(&self, machine: usize, script: &str, input: &str) -> Result<String> {
        let programs = Path::new(COX).parent().context("find the program's directory")?;
        let (directory, namespace) = (self.directory.display(), &self.namespace);
        let text = format!("cd '{directory}'; c() {{ cox \"$@\" -n {namespace}; }}\n{script}");
        let mut command = self.machines.machine(machine).command("sh")?;
        command.args(["-ec", &text]).env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH")?));
        command.env("KUBECONFIG", self.machines.kubectl()?.kubeconfig).env("HOME", self.machines.home());
        command.env("DATA", self.machines.machine(machine).data()).env("KUBE_EDITOR", "sh ./editor");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().context("open its input")?.write_all(input.as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// An object whose change is refused, such as a Job or a claim, is created again.
    fn apply(&self, objects: Vec<Value>) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        std::fs::write(self.directory.join("objects.json"), list.to_string())?;
        self.shell(1, "cox apply --force --validate=false -f objects.json", "").map(drop)
    }

    fn why(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.shell(1, &format!("c why {} -o json", self.case.ask), "")?)?)
    }

    /// The chains that have the case's reasons.
    fn chains<'r>(&self, report: &'r Value) -> impl Iterator<Item = &'r Value> {
        let chains = report[if self.case.notice { "notices" } else { "chains" }].as_array().into_iter().flatten();
        chains.filter(|chain| self.case.reasons.iter().all(|reason| has_reason(chain, reason)))
    }

    /// The step that the case names, or else the first.
    fn advice(&self, report: &Value) -> Result<String> {
        let case = self.case;
        ensure!(case.never.as_ref().is_none_or(|text| !report.to_string().contains(text)), "a wrong cause: {report}");
        for chain in self.chains(report).filter(|chain| chain.to_string().contains(&case.says)) {
            let mut steps = chain["try"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let step = match &case.advice {
                Some(part) => steps.find(|step| step.contains(part)),
                None => steps.next().filter(|step| command_in(step).is_some()),
            };
            if let Some(step) = step {
                return Ok(step.to_owned());
            }
        }
        bail!("no chain has {:?} and {:?}: {report}", case.reasons, case.advice.as_deref().unwrap_or("a command"))
    }

    fn works(&self, case: &Case) -> Result<()> {
        self.serves(case)?;
        case.works.iter().try_for_each(|script| self.shell(1, script, "").map(drop))
    }

    /// Whether all Pods are current and ready, and respond: through each node's Ingress, or else the Service.
    fn serves(&self, case: &Case) -> Result<()> {
        let get = |kind: &str| self.machines.kubectl()?.get(&[&kind.to_lowercase(), "app", "-n", &self.namespace]);
        let workload = get(case.kind())?;
        let (status, replicas) = (&workload["status"], &workload["spec"]["replicas"]);
        if case.kind() == "Job" {
            ensure!(status["succeeded"] == 1, "the Job has not completed");
            return Ok(());
        }
        let is_current = status["observedGeneration"] == workload["metadata"]["generation"]
            && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|count| status[count] == *replicas);
        ensure!(case.kind() == "Pod" || is_current, "its rollout is not complete: {status}");
        let curl = |words: &[&str]| {
            let mut command = self.machines.machine(AGENT).command("curl")?;
            run(command.args(["-fsS", "--noproxy", "*"]).args(words)).map(drop)
        };
        let Some(path) = case.ingress_path() else {
            let address = get("service")?["spec"]["clusterIP"].as_str().context("find its address")?.to_owned();
            return curl(&["--max-time", "5", &format!("http://{address}/group")]);
        };
        let host = format!("Host: {}.test", self.namespace);
        let url = |node: usize| format!("http://{}{path}", self.machines.machine(node).ip);
        NODES.into_iter().try_for_each(|node| curl(&["--max-time", "30", "-H", &host, &url(node)]))
    }
}
