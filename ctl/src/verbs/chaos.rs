//! `cox chaos`: injects a fault and holds it in the foreground, lists and stops faults, and runs drills.

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::{Either, LocalBoxFuture, select};
use json::{Value, json};
use monitor_chaos::drill::{Drill, Options, Step, StepReport};
use monitor_chaos::events::{self, Active};
use monitor_chaos::{Eviction, Fault, Injector, Kind, Subject, Workload};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};
use util::duration::display;
use util::terminal::escape_line;
use views::core::v1::Pod;
use views::{ObjectList, PodPhase};

use super::drain::plan::{self, LookupFailures, Refusal, Verdict};
use crate::error::{Exit, Result, usage};
use crate::flags::Args;
use crate::output;
use crate::session::{Query, Session};

pub(super) const POD_FLAGS: &str = "
      --pods=  How many of a workload's Pods, chosen at random: a number or all (default 1)
";
pub(super) const DURATION_FLAGS: &str = "
      --duration=  How long the fault lasts, at most 30m (default 30s)
";
pub(super) const LOSS_FLAGS: &str = "
      --percent=  Share of the incoming packets to drop (default 30)
";
pub(super) const DELAY_FLAGS: &str = "
      --latency=  Delay of each outgoing packet, at most 10s (default 200ms)
";
pub(super) const DRAIN_FLAGS: &str = "
      --delete-emptydir-data  Also evict Pods with emptyDir volumes; their data is lost
";
pub(super) const LIST_FLAGS: &str = "
  -A, --all-namespaces  List the faults in all namespaces
  -o, --output=         Output format: json
";
pub(super) const STOP_FLAGS: &str = "
      --all             Stop all faults in the namespace
  -A, --all-namespaces  Look for faults in all namespaces
";
pub(super) const DRILL_FLAGS: &str = "
  -y, --yes       Do not ask for confirmation
      --faults=   Comma-separated steps: kill, freeze, partition, loss, delay, drain, restart (default: all)
      --target=   Where to send requests, as for cox load (default: the Service that selects the Pods)
      --rate=     Requests per second (default 100)
      --timeout=  Time after which a request counts as lost (default 30s; from 2s in freeze and partition)
  -o, --output=   Output format: json
";

const DEFAULT_DURATION: Duration = Duration::from_secs(30);
const EVICTION_RETRY: Duration = Duration::from_secs(1);

/// All verbs that inject one fault.
pub(super) async fn inject(args: &Args) -> Result<()> {
    let fault = parse_fault(args)?;
    let count = if fault.kind == Kind::Drain { None } else { pod_count(args)? };
    let delete_emptydir_data = fault.kind == Kind::Drain && args.on("delete-emptydir-data");
    let Some((kind, name)) = single_word(args)?.split_once('/') else {
        return Err(usage(&args.verb, "expected TYPE/NAME, such as deploy/web, pod/web-0 or node/worker"));
    };
    let (is_node, is_pod) = (matches!(kind, "no" | "node" | "nodes"), matches!(kind, "po" | "pod" | "pods"));
    fault.validate(is_node).map_err(|message| usage(&args.verb, message))?;
    if count.is_some() && (is_node || is_pod) {
        return Err(usage(&args.verb, "--pods applies only to a workload"));
    }
    crate::target::check_name(name)?;
    let session = Session::open(args).await?;
    let pods = match (is_node, is_pod) {
        (true, _) => Vec::new(),
        (_, true) => vec![session.get(&format!("/api/v1/namespaces/{}/pods/{name}", session.namespace)).await?],
        _ => running_pods(&session, &args.words[0]).await?,
    };
    let (subjects, evictions) = match fault.kind {
        Kind::Drain => plan_drain(&session, name, pods, delete_emptydir_data).await?,
        _ if is_node => (vec![Subject::Node(name.to_owned())], Vec::new()),
        _ => {
            let count = count.map_or(1, |count| if count == usize::MAX { pods.len() } else { count });
            ensure!(count <= pods.len(), "--pods is {count}, but {} has {} running", args.words[0], pods.len());
            (pods.iter().take(count).map(Pod::of).map(Subject::of_pod).collect(), Vec::new())
        }
    };
    let injector = Injector::new(&session.client);
    supervise(&injector, Box::pin(hold(&session, &injector, &fault, &subjects, evictions))).await?;
    if fault.kind == Kind::Kill { Ok(()) } else { output::line(format!("fault {} has ended", fault.id)) }
}

fn single_word(args: &Args) -> Result<&str> {
    match args.words.as_slice() {
        [word] => Ok(word),
        _ => Err(usage(&args.verb, "expected one argument, such as deploy/web")),
    }
}

fn duration_flag(args: &Args, name: &str, default: Duration) -> Result<Duration> {
    let duration = args.get(name).map_or(Ok(default), util::duration::parse_flag);
    duration.map_err(|error| usage(&args.verb, format!("invalid --{name}: {error}")))
}

fn number_flag(args: &Args, name: &str, default: u32) -> Result<u32> {
    let number = args.get(name).map_or(Ok(default), str::parse);
    number.map_err(|_| usage(&args.verb, format!("invalid --{name}: expected a whole number")))
}

fn is_json(args: &Args) -> Result<bool> {
    match args.get("output") {
        None => Ok(false),
        Some("json") => Ok(true),
        Some(other) => Err(usage(&args.verb, format!("unknown output format {other:?}: use json"))),
    }
}

fn parse_fault(args: &Args) -> Result<Fault> {
    let kind = match args.verb.as_str() {
        "chaos kill" => return Ok(Fault::new(Kind::Kill, Duration::ZERO)),
        "chaos freeze" => Kind::Freeze,
        "chaos partition" => Kind::Partition,
        "chaos loss" => Kind::Loss(number_flag(args, "percent", 30)?),
        "chaos delay" => Kind::Delay(duration_flag(args, "latency", Duration::from_millis(200))?),
        _ => Kind::Drain,
    };
    Ok(Fault::new(kind, duration_flag(args, "duration", DEFAULT_DURATION)?))
}

/// `usize::MAX` stands for all.
fn pod_count(args: &Args) -> Result<Option<usize>> {
    match args.get("pods") {
        None => Ok(None),
        Some("all") => Ok(Some(usize::MAX)),
        Some(text) => match text.parse::<u32>() {
            Ok(count @ 1..) => Ok(Some(count as usize)),
            _ => Err(usage(&args.verb, "invalid --pods: expected a positive number or all")),
        },
    }
}

/// In random order, the ready ones first.
async fn running_pods(session: &Session, target: &str) -> Result<Vec<Value>> {
    let workload = Workload::read(&session.client, &session.namespace, target).await?;
    let mut pods = workload.pods(&session.client).await?;
    let is_running = |pod: Pod<'_>| pod.status().phase() == Some(PodPhase::Running) && !pod.metadata().is_terminating();
    pods.retain(|pod| is_running(Pod::of(pod)));
    ensure!(!pods.is_empty(), "{} has no running Pod", workload.title());
    fastrand::shuffle(&mut pods);
    let (ready, unready): (Vec<Value>, Vec<Value>) =
        pods.into_iter().partition(|pod| monitor_chaos::is_ready(Pod::of(pod)));
    Ok([ready, unready].concat())
}

/// The node to drain, and the Pods to evict: without `pods` all of the node `name`, and otherwise those of `pods` that
/// share a node with the first.
async fn plan_drain(
    session: &Session,
    name: &str,
    mut pods: Vec<Value>,
    delete_emptydir_data: bool,
) -> Result<(Vec<Subject>, Vec<Value>)> {
    let is_whole_node = pods.is_empty();
    let node = pods.first().map_or(name, |pod| Pod::of(pod).spec().node_name()).to_owned();
    ensure!(!node.is_empty(), "Pod {name} is not on any node");
    if is_whole_node {
        let query = Query::new().with("fieldSelector", format!("spec.nodeName={node}"));
        pods = ObjectList::of(&session.list("/api/v1/pods", &query).await?).items().as_slice().to_vec();
    }
    let options = plan::Options { ignore_daemon_sets: true, delete_emptydir_data, force: false };
    let is_evicted = |pod: Pod<'_>| match plan::verdict(pod, options, &LookupFailures::new()) {
        // Finished Pods serve nothing, and keep their logs.
        Verdict::Evict => !pod.is_finished(),
        Verdict::Leave(_) => false,
        Verdict::Refuse(why) => {
            let why = if why == Refusal::LocalStorage {
                "it has emptyDir data; see --delete-emptydir-data"
            } else {
                "nothing would recreate it"
            };
            eprintln!("Warning: not evicting {}: {why}", Subject::of_pod(pod));
            false
        }
    };
    pods.retain(|pod| Pod::of(pod).spec().node_name() == node && is_evicted(Pod::of(pod)));
    ensure!(is_whole_node || !pods.is_empty(), "a drain of node {node} would evict no Pod of {name}");
    Ok((vec![Subject::Node(node)], pods))
}

/// Starts the fault, and returns at its deadline. Until then it retries the evictions that a budget blocks.
async fn hold(
    session: &Session,
    injector: &Injector,
    fault: &Fault,
    subjects: &[Subject],
    mut evictions: Vec<Value>,
) -> Result<()> {
    for subject in subjects {
        injector.start(fault, subject).await?;
        output::line(match fault.kind {
            Kind::Kill => format!("{subject}: killed"),
            kind => format!("{subject}: {kind} for {} (fault {})", display(fault.duration), fault.id),
        })?;
    }
    let deadline = Instant::now() + fault.duration;
    let mut retry = EVICTION_RETRY / 2;
    // The first pause lets the scheduler see the taint.
    while !evictions.is_empty() && Instant::now() + retry < deadline {
        sleep(std::mem::replace(&mut retry, EVICTION_RETRY)).await;
        for pod in std::mem::take(&mut evictions) {
            match monitor_chaos::evict(&session.client, Pod::of(&pod)).await? {
                Eviction::Accepted => output::line(format!("{}: evicted", Subject::of_pod(Pod::of(&pod))))?,
                Eviction::Blocked => evictions.push(pod),
            }
        }
    }
    sleep_until(deadline).await;
    for pod in evictions.iter().map(Pod::of) {
        eprintln!("Warning: a PodDisruptionBudget kept {} on its node", Subject::of_pod(pod));
    }
    // The faults are over even if the server or a node cannot be reached to confirm it.
    if let Err(error) = injector.stop_all().await {
        eprintln!("Warning: {}; it has reached its deadline", escape_line(&client::error::message(&*error)));
    }
    Ok(())
}

/// The signals that end the command, each with its exit code.
struct Interrupts(Vec<(Signal, u8)>);

impl Interrupts {
    fn listen() -> Result<Self> {
        let kinds = [(SignalKind::hangup(), 129), (SignalKind::interrupt(), 130), (SignalKind::terminate(), 143)];
        let signals = kinds.into_iter().map(|(kind, code)| Ok((signal(kind)?, code)));
        Ok(Self(signals.collect::<std::io::Result<_>>().context("handle signals")?))
    }

    /// The result of `work`, or an [`Exit`] if a signal comes first.
    async fn guard(&mut self, work: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
        let next = std::future::poll_fn(|context| {
            let received = self.0.iter_mut().find_map(|it| it.0.poll_recv(context).is_ready().then_some(it.1));
            received.map_or(std::task::Poll::Pending, std::task::Poll::Ready)
        });
        match select(work, next).await {
            Either::Left((result, _)) => result,
            Either::Right((code, _)) => Err(Exit(code).into()),
        }
    }
}

/// Runs `work`, and stops its faults if it fails or is interrupted. A second signal gives up on that.
async fn supervise(injector: &Injector, work: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    let mut interrupts = Interrupts::listen()?;
    let result = interrupts.guard(work).await;
    if let Err(error) = interrupts.guard(Box::pin(injector.stop_all())).await {
        let why = if error.is::<Exit>() { "interrupted".to_owned() } else { client::error::message(&*error) };
        eprintln!(
            "Warning: {}\nThe fault ends by itself at its deadline, or with `cox down` on its node.",
            escape_line(&why)
        );
    }
    result
}

async fn active(args: &Args) -> Result<(Session, Vec<Active>)> {
    let is_everywhere = args.on("all-namespaces");
    let session = Session::open(args).await?;
    let faults = events::active(&session.client, (!is_everywhere).then_some(&session.namespace)).await?;
    Ok((session, faults))
}

pub(super) async fn list(args: &Args) -> Result<()> {
    if !args.words.is_empty() {
        return Err(usage(&args.verb, "expected no arguments"));
    }
    let is_json = is_json(args)?;
    let (_, faults) = active(args).await?;
    if is_json {
        let entry = |it: &Active| {
            let (subject, until) = (it.subject.to_string(), api::time::rfc3339(it.until));
            json!({"id": it.id, "fault": it.fault, "subject": subject, "user": it.user, "until": until})
        };
        return output::put(&output::to_json(&faults.iter().map(entry).collect())?);
    }
    if faults.is_empty() {
        return output::line("No active faults.");
    }
    let now = jiff::Timestamp::now().as_second();
    let row = |it: &Active| {
        let left = display(Duration::from_secs(it.until.abs_diff(now).min(86_400)));
        let cells = [&it.id, &it.fault, &it.subject.to_string(), &left, &it.user];
        cells.map(|cell| escape_line(cell).replace('\t', " ")).join("\t") + "\n"
    };
    let rows: String = faults.iter().map(row).collect();
    output::put(&crate::align_table(&format!("ID\tFAULT\tON\tENDS IN\tUSER\n{rows}")))
}

pub(super) async fn stop(args: &Args) -> Result<()> {
    if args.on("all") != args.words.is_empty() {
        return Err(usage(&args.verb, "expected either IDs from `cox chaos list`, or --all"));
    }
    let (session, mut faults) = active(args).await?;
    if let Some(id) = args.words.iter().find(|id| faults.iter().all(|fault| fault.id != **id)) {
        bail!("no active fault has the ID {id:?}\nhint: run `cox chaos list -A`");
    }
    faults.retain(|fault| args.words.is_empty() || args.words.contains(&fault.id));
    let faults: Vec<(String, Subject)> = faults.into_iter().map(|fault| (fault.id, fault.subject)).collect();
    monitor_chaos::stop(&session.client, &faults).await?;
    if faults.is_empty() {
        return output::line("No active faults.");
    }
    faults.iter().try_for_each(|(id, subject)| output::line(format!("{subject}: fault {id} has ended")))
}

pub(super) async fn drill(args: &Args) -> Result<()> {
    let defaults = Options::default();
    let steps = args.get("faults").map(|names| Step::select(&names.split(',').collect::<Vec<&str>>()));
    let options = Options {
        target: args.get("target").map(str::to_owned),
        rate: number_flag(args, "rate", defaults.rate)?,
        timeout: args.get("timeout").map(|_| duration_flag(args, "timeout", Duration::ZERO)).transpose()?,
        steps: steps.transpose()?.unwrap_or(defaults.steps),
        reach: defaults.reach,
    };
    let (is_json, is_confirmed, workload) = (is_json(args)?, args.on("yes"), single_word(args)?);
    let session = Session::open(args).await?;
    let drill = Box::pin(Drill::prepare(&session.client, &session.namespace, workload, options)).await?;
    eprintln!("{}", escape_line(&drill.summary()));
    if !is_confirmed {
        confirm(&session.server)?;
    }
    let injector = Injector::new(&session.client);
    let progress = |step: &StepReport| match is_json {
        true => eprintln!("{}", escape_line(&step.to_string())),
        false => drop(output::line(step.to_string())),
    };
    let work = async {
        let report = drill.run(&injector, &progress).await?;
        output::put(&if is_json { output::to_json(&report.to_json())? } else { report.conclusion() + "\n" })?;
        if report.failure().is_some() { Err(Exit(DRILL_FAILED).into()) } else { Ok(()) }
    };
    supervise(&injector, Box::pin(work)).await
}

/// The exit code of a drill that ran and found a flaw, as of `cox load` for a threshold. Errors exit with 1.
const DRILL_FAILED: u8 = 99;

fn confirm(server: &str) -> Result<()> {
    const EFFECT: &str = "this kills, cuts off and replaces the workload's Pods, so its users may lose requests";
    ensure!(std::io::stdin().is_terminal(), "{EFFECT}\nhint: pass --yes to confirm");
    eprint!("On {server}, {EFFECT}. Continue? [y/N] ");
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply).context("read the reply")?;
    ensure!(matches!(reply.trim().to_ascii_lowercase().as_str(), "y" | "yes"), "canceled");
    Ok(())
}
