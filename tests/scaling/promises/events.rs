//! Makes each event happen, and checks what its commands report.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run as run_command;
use testkit::scaling::{App, Request};
use testkit::wait_for;

use super::checks::Promise;
use super::plan::{Event, Loss};
use super::shapes::{CONFINED_LABEL, Feature, OPEN_LABEL, named};
use super::stage::{SPARE, Stage, in_parallel, leader};

/// One Pod would need longer for all of these than the Ingress waits for a response.
const BURST: usize = 200;
const BURST_WORK: Duration = Duration::from_millis(400);
/// Requests that end at once, and arrive at this interval for a few seconds, need one replica.
const TRICKLE: u32 = 160;
const TRICKLE_INTERVAL: Duration = Duration::from_millis(50);
/// The time in which the controllers would have done something wrong.
const OBSERVATION: Duration = Duration::from_secs(6);
/// Pods move to a node 30 s after it has arrived.
const SPREADING: Duration = Duration::from_secs(45);

pub fn run(stage: &mut Stage<'_>, event: Event) -> Result<()> {
    let target = stage.target;
    match event {
        Event::Rollout => roll_out(stage),
        Event::BadRollout => roll_out_badly(stage),
        Event::Rollback => {
            roll_out_badly(stage)?;
            stage.cox(&format!("rollout undo {}", stage.workloads())).map(drop)
        }
        Event::Burst => burst(stage),
        Event::Silence => silence(stage),
        Event::Drain => drain(stage, ""),
        Event::DrainWithVolumes => drain(stage, " --with-volumes"),
        Event::DrainWithoutRoom => {
            let others = (1..=3).filter(|node| *node != target).map(|node| format!("m{node}"));
            stage.cox(&format!("label node {} {CONFINED_LABEL}-", others.collect::<Vec<_>>().join(" ")))?;
            drain(stage, "")
        }
        Event::PowerCut => stage.site.cut_power(target).and_then(|()| wait_for_the_api(stage)),
        Event::Down => stop(stage, &["down"]),
        Event::DownWithPods => stop(stage, &["down", "--pods"]),
        Event::DownThenPods => stop(stage, &["down"]).and_then(|()| stop(stage, &["down", "--pods"])),
        Event::Kill => stage.signal(target, "KILL").and_then(|()| wait_for_the_api(stage)),
        Event::Freeze => stage.signal(target, "STOP").and_then(|()| wait_for_the_api(stage)),
        Event::Join => join(stage).map(|()| sleep(SPREADING)),
        Event::Leave => join(stage).and_then(|()| leave(stage)),
        Event::NewLeader => replace_the_leader(stage),
    }
}

fn stop(stage: &Stage<'_>, words: &[&str]) -> Result<()> {
    run_command(&mut stage.site.machines.cox(stage.target, words)?)?;
    wait_for_the_api(stage)
}

/// The store may have lost its leader.
fn wait_for_the_api(stage: &Stage<'_>) -> Result<()> {
    wait_for("a write", TIMEOUT, || stage.cox("annotate --overwrite pod client a=b --request-timeout=5s").map(Some))
        .map(drop)
}

fn roll_out(stage: &Stage<'_>) -> Result<()> {
    stage.cox(&format!("set env {} REVISION=2", stage.workloads()))?;
    // A stopped node does not confirm the end of its Pods.
    let can_end = stage.round.shapes().filter(|shape| stage.round.loss(shape) != Loss::Service);
    for (shape, output) in in_parallel(can_end, |it| (it, rollout_status(stage, &it.reference(), TIMEOUT))) {
        let output = output?;
        if !output.is_success {
            stage.report(Promise::KeepsServing, shape.name, &format!("a good rollout failed: {}", output.stderr));
        }
    }
    Ok(())
}

fn roll_out_badly(stage: &Stage<'_>) -> Result<()> {
    stage.cox(&format!("set image {} main=missing:dev", stage.workloads()))?;
    for (shape, output) in
        in_parallel(stage.round.shapes(), |it| (it, rollout_status(stage, &it.reference(), 2 * OBSERVATION)))
    {
        if output?.is_success {
            stage.report(Promise::SuccessIsTrue, shape.name, "`rollout status` succeeded for a missing image");
        }
    }
    Ok(())
}

fn rollout_status(stage: &Stage<'_>, workload: &str, timeout: Duration) -> Result<super::stage::Output> {
    stage.try_cox(&format!("rollout status {workload} --timeout={}s", timeout.as_secs()))
}

/// Wakes one app with more work than one Pod can do, and another with many requests that are no work.
fn burst(stage: &Stage<'_>) -> Result<()> {
    let quiet = stage.route(named("asleep-quiet"));
    if stage.round.loss(quiet.shape) == Loss::Nothing {
        let replicas = in_parallel(0..TRICKLE, |number| {
            sleep(TRICKLE_INTERVAL * number);
            stage.clients.record(quiet.get_page(TIMEOUT));
            let deployment = (number % 10 == 0).then(|| stage.site.kubectl.get(&["deployment", quiet.shape.name]));
            deployment.and_then(|deployment| deployment.ok()?["spec"]["replicas"].as_u64())
        });
        if let Some(most) = replicas.into_iter().flatten().max().filter(|most| *most > 2) {
            stage.report(Promise::ScalesWithLoad, quiet.shape.name, &format!("almost no load started {most} replicas"));
        }
    }
    let busy = stage.route(named("asleep"));
    let mut by_pod = BTreeMap::<String, usize>::new();
    for record in in_parallel(0..BURST, |_| busy.send(&Request::serial(busy.shape.name, BURST_WORK))) {
        record.result.iter().for_each(|pod| *by_pod.entry(pod.clone()).or_default() += 1);
        stage.clients.record(record);
    }
    if by_pod.values().any(|requests| *requests > BURST * 2 / 3) {
        stage.report(Promise::ScalesWithLoad, busy.shape.name, &format!("the requests were not shared: {by_pod:?}"));
    }
    Ok(())
}

/// The clients pause. Each app that can sleep gets a request just after it has gone to sleep.
fn silence(stage: &mut Stage<'_>) -> Result<()> {
    stage.clients.stop();
    let shared = &*stage;
    let autoscaled =
        stage.round.shapes().filter(|it| it.autoscaled().is_some() && shared.round.loss(it) != Loss::Service);
    let results = in_parallel(autoscaled, |shape| {
        if shape.has(Feature::Scales) {
            return scale_down_during_downloads(shared);
        }
        let route = shared.route(shape);
        shared.clients.record(route.get_page(TIMEOUT));
        if shape.has(Feature::SleepingPartner) {
            // The first request has woken the partner, or found it awake.
            sleep(OBSERVATION);
        }
        shared.wait_until_asleep(shape)?;
        let record = route.get_page(TIMEOUT);
        if shape.has(Feature::SleepingPartner) && record.duration > OBSERVATION {
            let what = format!("a request waited {:.0?} beside a ready Pod", record.duration);
            shared.report(Promise::KeepsServing, shape.name, &what);
        }
        shared.clients.record(record);
        Ok(())
    });
    stage.start_clients();
    results.into_iter().collect()
}

/// Of three Pods, two serve a download when one would be enough.
fn scale_down_during_downloads(stage: &Stage<'_>) -> Result<()> {
    let (route, kubectl) = (stage.route(named("scaled")), &stage.site.kubectl);
    let set_minimum = |count: u32| {
        stage.cox(&format!("patch hpa scaled --type=merge -p {}", json!({"spec": {"minReplicas": count}})))
    };
    let wait_for_replicas = |is_right: fn(u64) -> bool| {
        let has_them = |it: &Value| it["status"]["readyReplicas"].as_u64().is_some_and(is_right);
        kubectl.wait(&["deployment", "scaled"], "its replicas", has_them).map(drop)
    };
    let oldest = stage.site.pods("scaled")?;
    set_minimum(3)?;
    wait_for_replicas(|ready| ready == 3)?;
    let mut downloads = BTreeMap::new();
    wait_for("a download from each new Pod", TIMEOUT, || {
        let download = route.download()?;
        if !oldest.contains_key(&download.pod) {
            downloads.insert(download.pod.clone(), download);
        }
        Ok((downloads.len() == 2).then_some(()))
    })?;
    sleep(OBSERVATION / 3);
    set_minimum(1)?;
    wait_for_replicas(|ready| ready < 3)?;
    sleep(OBSERVATION);
    for (pod, mut download) in downloads {
        if !download.is_alive() {
            stage.report(Promise::NothingUnasked, "scaled", &format!("a scale-down ended the download from {pod}"));
        }
    }
    wait_for_replicas(|ready| ready == 1)
}

fn drain(stage: &mut Stage<'_>, flags: &str) -> Result<()> {
    let node = format!("m{}", stage.target);
    for flag in ["--dry-run=client", "--timeout=240s"] {
        let line = format!("drain {node} --surge{flags} --allow-downtime --ignore-daemonsets {flag}");
        let output = stage.try_cox(&line)?;
        if !output.is_success {
            stage.report(Promise::KeepsServing, &node, &format!("`cox {line}` failed: {}", output.stderr));
        }
        output.stderr.lines().filter(|line| line.starts_with("Warning")).for_each(|line| stage.log(line));
        let is_named = |name: &&str| output.stderr.contains(&format!(" default/{name} will be down"));
        stage.warnings.push((line, stage.round.shapes().map(|shape| shape.name).filter(is_named).collect()));
    }
    let left = stage.site.kubectl.get(&["pods", "--field-selector", &format!("spec.nodeName={node}")])?;
    if let Some(pod) = left["items"][0]["metadata"]["name"].as_str() {
        stage.report(Promise::SuccessIsTrue, &node, &format!("Pod {pod} is still on the drained node"));
    }
    Ok(())
}

fn join(stage: &Stage<'_>) -> Result<()> {
    stage.site.join(SPARE)?;
    stage.cox(&format!("label node m{SPARE} {OPEN_LABEL}=true")).map(drop)
}

/// The machine keeps running after its Node is deleted.
fn leave(stage: &Stage<'_>) -> Result<()> {
    let node = format!("m{SPARE}");
    stage.cox(&format!("drain {node} --surge --allow-downtime --ignore-daemonsets --timeout=240s"))?;
    stage.cox(&format!("delete node {node}"))?;
    sleep(OBSERVATION);
    let app = App::new("newcomer").pod("nodeSelector", json!({"kubernetes.io/hostname": node}));
    stage.site.kubectl.apply(&app.workload().to_string())?;
    sleep(OBSERVATION);
    if stage.site.pods(&app.name)?.values().any(|it| *it == node) {
        stage.report(Promise::SuccessIsTrue, &node, "it got a Pod after it was drained and deleted");
    }
    run_command(&mut stage.site.machines.cox(SPARE, &["down"])?)?;
    run_command(&mut stage.site.machines.cox(SPARE, &["agent", "--detach"])?)?;
    stage.site.wait_for_rollout(&app.name)?;
    stage.site.remove(&[app])
}

/// Sleeping apps get requests while there is no leader.
fn replace_the_leader(stage: &Stage<'_>) -> Result<()> {
    let old = leader(stage.site)?;
    stage.signal(old, "KILL")?;
    let sleepers = stage.round.shapes().filter(|it| it.has(Feature::Sleeps) && stage.round.loss(it) != Loss::Service);
    std::thread::scope(|scope| {
        scope.spawn(|| in_parallel(sleepers, |shape| stage.clients.record(stage.route(shape).get_page(TIMEOUT))));
        wait_for("a new leader", TIMEOUT, || Ok((leader(stage.site)? != old).then_some(())))?;
        run_command(&mut stage.site.machines.cox(old, &["server", "--detach"])?).map(drop)
    })
}
