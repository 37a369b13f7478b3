//! Restart policies, health checks, and containers that outlive their engine.

use std::io::{BufRead as _, BufReader};
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use testkit::docker::Docker;
use testkit::wait_for;

use super::{Engine, TIMEOUT};

/// The state and the parent of a process that exists.
fn process(pid: i32) -> Option<(String, i32)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

fn wait_for_end(pid: i32) {
    let threads = || std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    let has_ended = || Ok((process(pid).is_none_or(|(state, _)| state == "Z") && threads() <= 1).then_some(()));
    wait_for("a process to end", TIMEOUT, has_ended).unwrap();
}

fn end(pid: i32) {
    assert!(pid > 1);
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    wait_for_end(pid);
}

impl Engine {
    fn pid_of(&self, container: &str) -> i32 {
        self.run(&format!("inspect -f {{{{.State.Pid}}}} {container}")).parse().unwrap()
    }

    fn own_pid(&self) -> i32 {
        let address = testkit::net::run(self.docker.program("printenv").arg("DOCKER_HOST")).unwrap();
        let socket = UnixStream::connect(address.trim().trim_start_matches("unix://")).unwrap();
        getsockopt(&socket, PeerCredentials).unwrap().pid()
    }
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn policies_restart_containers_and_checks_report_health() {
    let engine = Engine::start();
    let status = "inspect -f {{.State.Status}}:{{.RestartCount}}";
    engine.run("run -d --name failing --restart on-failure:2 box false");
    engine.run("run -d --name succeeding --restart on-failure box true");
    engine.run("run -d --name looping --restart always box true");
    engine.wait_until(&format!("{status} failing"), "exited:2");
    engine.wait_until(&format!("{status} succeeding"), "exited:0");
    assert_eq!(engine.actions("failing"), "create, start, die, start, die, start, die");
    engine.wait_until("ps -f name=looping", "Restarting (0)");
    engine.run("stop -t 0 looping");
    let stopped = engine.run(&format!("{status} looping"));
    assert!(stopped.starts_with("exited:"), "{stopped}");

    let options = ["--health-cmd", "cat /ready", "--health-interval=100ms", "--health-retries=2"];
    let start = ["--health-start-period=1h", "--health-start-interval=100ms"];
    engine.docker.run(&[&["create", "--name", "checked"], &options[..], &start, &["box"]].concat()).unwrap();
    // Each probe adds three events, so the engine's history would lose the first ones.
    let follow = ["events", "--since=1", "--filter=container=checked", "--format={{.Action}}"];
    let mut follower = engine.docker.command(&follow).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut actions = lines.filter(|action| !action.starts_with("exec_"));
    assert_eq!(actions.next().unwrap(), "create");
    engine.run("start checked");
    engine.wait_until("inspect checked", "No such file");
    assert!(engine.run("ps -f health=starting").contains("(health: starting)"));
    engine.run("exec checked touch /ready");
    engine.wait_until("ps", "(healthy)");
    engine.run("exec checked rm /ready");
    engine.wait_until("ps", "(unhealthy)");
    engine.run("kill checked");
    let actions: Vec<String> = actions.take_while(|action| action != "kill").collect();
    assert_eq!(actions, ["start", "health_status: healthy", "health_status: unhealthy"]);
    follower.kill().unwrap();
    follower.wait().unwrap();
    assert_eq!(engine.run(&format!("{status} looping")), stopped);
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn a_new_engine_takes_over_and_applies_what_it_missed() {
    let engine = Engine::start();
    for options in [
        "--name survivor -v data:/data -p 8080:80 --health-cmd true --health-interval 100ms",
        "--name frozen",
        "--name ended",
        "--name temporary --rm",
        "--name rebooted --restart unless-stopped",
        "--name resting --restart unless-stopped",
        "--name insistent --restart always",
    ] {
        engine.run(&format!("run -d {options} box"));
    }
    engine.run("pause frozen");
    engine.run("kill resting insistent");
    let [survivor, ended, temporary, rebooted] =
        ["survivor", "ended", "temporary", "rebooted"].map(|it| engine.pid_of(it));

    // The supervisor goes first, or it would start the next engine too early.
    end(process(engine.own_pid()).unwrap().1);
    end(engine.own_pid());
    end(ended);
    end(temporary);
    // A reboot also ends the shim, so nothing records the exit.
    end(process(rebooted).unwrap().1);
    if kill(Pid::from_raw(rebooted), Signal::SIGKILL).is_ok() {
        wait_for_end(rebooted);
    }
    Docker::of(&engine.host).unwrap();

    let expected =
        "insistent:running\nresting:exited\nrebooted:running\nended:exited\nfrozen:paused\nsurvivor:running\n";
    engine.wait_until("ps -a --format {{.Names}}:{{.State}}", expected);
    assert_eq!(engine.run("wait ended"), "137");
    assert_eq!(engine.pid_of("survivor"), survivor);
    assert_ne!(engine.pid_of("rebooted"), rebooted);
    assert!(engine.run("port survivor 80").contains("0.0.0.0:8080"));
    engine.fails("volume rm data", 1, "volume is in use");
    engine.run("exec survivor rm /bin/sh");
    engine.wait_until("ps -f name=survivor", "(unhealthy)");
    engine.run("stop -t -1 survivor");
    engine.run("rm -f frozen");
    assert_eq!(engine.run("wait survivor"), "0");
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn an_exit_overtakes_a_pause() {
    let engine = Engine::start();
    engine.run("run -d --name racing box");
    let pid = engine.pid_of("racing");
    // While the shim is stopped, the engine does not learn of the exit.
    let shim = Pid::from_raw(process(pid).unwrap().1);
    kill(shim, Signal::SIGSTOP).unwrap();
    end(pid);
    let paused = engine.docker.run(&["pause", "racing"]);
    kill(shim, Signal::SIGCONT).unwrap();
    paused.unwrap();
    assert_eq!(engine.run("wait racing"), "137");
    assert_eq!(engine.run("inspect -f {{.State.Status}}:{{.State.Paused}} racing"), "exited:false");
    engine.fails("unpause racing", 1, "is not paused");
    engine.fails("pause racing", 1, "is not running");
    engine.run("start racing");
    assert_eq!(engine.run("exec racing echo thawed"), "thawed");
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn an_interrupted_shutdown_is_no_stop_by_the_user() {
    let engine = Engine::start();
    let script = "trap 'echo stopping' TERM; echo ready; while true; do sleep 1000 & wait; done";
    engine.script("run -d --name slow --restart unless-stopped --stop-timeout 3600 box", script);
    engine.wait_until("logs slow", "ready");
    let own = engine.own_pid();
    let log = engine.run("inspect -f {{.LogPath}} slow");
    let mut stop = engine.host.cox(&["docker-engine", "stop"]).spawn().unwrap();
    let has_signal = || Ok(std::fs::read_to_string(&log)?.contains("stopping").then_some(()));
    wait_for("the stop signal", TIMEOUT, has_signal).unwrap();
    // The command then kills the container.
    end(own);
    stop.wait().unwrap();
    Docker::of(&engine.host).unwrap();
    engine.wait_until("logs slow", "stopping\nready");
    engine.run("kill slow");
}
