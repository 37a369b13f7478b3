//! Containers through the real Docker CLI: `run` and its options, the life cycle, lists and storage.

mod options;
mod peers;
mod supervision;

use serde_json::json;
use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::{Cluster, Image, wait_for};

use crate::COX;

/// A shell script that runs until it gets SIGTERM.
const SERVE: &str = "trap 'exit 0' TERM; echo ready; while true; do sleep 1000 & wait; done";

/// An engine without a cluster, with the image `box`.
pub struct Engine {
    pub docker: Docker,
    pub host: Cluster,
}

impl Engine {
    pub fn start() -> Self {
        let host = Cluster::prepare(COX, &[]).unwrap();
        let image = Image::named("docker.io/library/box:latest").busybox().unwrap().command(&["sh", "-c", SERVE]);
        host.load(&image.file("/app/seed", b"from the image\n", 0o644)).unwrap();
        Self { docker: Docker::of(&host).unwrap(), host }
    }

    /// Runs `docker WORDS`, and returns its trimmed output.
    pub fn run(&self, words: &str) -> String {
        self.docker.run(&split(words)).unwrap().trim().to_owned()
    }

    /// Runs `docker WORDS sh -c SCRIPT`, and returns its trimmed output.
    pub fn script(&self, words: &str, script: &str) -> String {
        self.docker.run(&[&split(words)[..], &["sh", "-c", script]].concat()).unwrap().trim().to_owned()
    }

    /// Asserts that `docker WORDS` exits with `code` and prints `message` to standard error.
    #[track_caller]
    pub fn fails(&self, words: &str, code: i32, message: &str) {
        let output = self.docker.command(&split(words)).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && errors.contains(message), "{words}: {}: {errors}", output.status);
    }

    /// Waits until the output of `docker WORDS` contains `expected`.
    #[track_caller]
    pub fn wait_until(&self, words: &str, expected: &str) {
        let look = || {
            let output = self.docker.run(&split(words))?;
            anyhow::ensure!(output.contains(expected), "{output}");
            Ok(Some(()))
        };
        wait_for(&format!("{expected:?} from docker {words}"), TIMEOUT, look).unwrap();
    }

    /// The actions of a container's events so far, without those of attach and exec.
    fn actions(&self, container: &str) -> String {
        let until = jiff::Timestamp::now();
        let actions =
            self.run(&format!("events --since 1 --until {until} -f container={container} --format {{{{.Action}}}}"));
        let is_life_cycle = |action: &&str| !action.starts_with("exec_") && *action != "attach";
        actions.lines().filter(is_life_cycle).collect::<Vec<_>>().join(", ")
    }
}

fn split(words: &str) -> Vec<&str> {
    words.split_whitespace().collect()
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn run_applies_its_options() {
    let engine = Engine::start();
    std::fs::write(engine.host.home().join("variables"), "FROM_FILE=yes\n").unwrap();
    std::fs::write(
        engine.host.home().join("no-mkdir.json"),
        r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}"#,
    )
    .unwrap();
    let status = |field: &str| format!("awk '/^{field}:/ {{ print $2 }}' /proc/1/status");
    let pids = "cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max 2>/dev/null";
    for (options, script, expected) in [
        (
            "-e user=admin --env-file variables -w /new -h web -u nobody --group-add 7",
            "echo $user $FROM_FILE $PWD $(hostname) $(id -u) $(id -G)".to_owned(),
            "admin yes /new web 65534 65534 7",
        ),
        ("", format!("echo $({}) $({})", status("CapEff"), status("Seccomp")), "00000000a80425fb 2"),
        ("", "cd /proc/sys/net/ipv4; echo $(cat ip_unpriv* ping_group_range)".to_owned(), "0 0 2147483647"),
        (
            "",
            "echo $(wc -c < /proc/keys) $(ls /.dockerenv) $(grep -c '^proc /proc ' /etc/mtab)".to_owned(),
            "0 /.dockerenv 1",
        ),
        (
            "--cap-drop ALL --cap-add NET_ADMIN --security-opt no-new-privileges --security-opt seccomp=unconfined",
            format!("echo $({}) $({}) $({})", status("CapEff"), status("NoNewPrivs"), status("Seccomp")),
            "0000000000001000 1 0",
        ),
        ("--security-opt seccomp=no-mkdir.json", "mkdir /a 2>/dev/null || echo denied".to_owned(), "denied"),
        (
            "--read-only --tmpfs /scratch --shm-size 1m --device /dev/zero:/dev/nothing",
            "touch /scratch/a; touch /a || echo $(stat -f -c %b /dev/shm) $(head -c 3 /dev/nothing | wc -c)".to_owned(),
            "256 3",
        ),
        (
            "--ulimit nofile=100:200 --pids-limit 50 --sysctl net.ipv4.ip_default_ttl=9 --init --network none",
            format!("echo $(ulimit -n) $({pids}) $(cat /proc/sys/net/ipv4/ip_default_ttl) $PPID $(ls /sys/class/net)"),
            "100 50 9 1 lo",
        ),
        ("--network host -h own", "echo $(hostname) $(ip addr | grep -c 172.31.99.1/)".to_owned(), "own 1"),
    ] {
        assert_eq!(engine.script(&format!("run --rm {options} box"), &script), expected, "{options}");
    }

    engine.fails("run --rm box false", 1, "");
    engine.fails("run --rm --blkio-weight 300 box", 125, "--blkio-weight is not supported");
    engine.fails("run --rm --pull never absent", 125, "No such image: absent");
    engine.fails("run --rm --network absent box", 125, "network absent not found");
    engine.fails("run --rm box /etc/passwd", 126, "permission denied");
    engine.fails("run --rm box absent", 127, "executable file not found in $PATH");
    assert_eq!(engine.run("ps -aq"), "");

    engine.fails(
        "run --name hungry -m 16m --memory-swap 16m box dd if=/dev/zero of=/dev/null bs=200M count=1",
        137,
        "",
    );
    assert_eq!(engine.run("inspect -f {{.State.OOMKilled}} hungry"), "true");
    assert_eq!(engine.actions("hungry"), "create, start, oom, die");

    engine.run("run -d --name owner box");
    let identity = "hostname; ip addr; cat /etc/hosts";
    assert_eq!(
        engine.script("run --rm --network container:owner box", identity),
        engine.script("exec owner", identity)
    );
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn a_container_goes_through_its_life_cycle() {
    let engine = Engine::start();
    let state = || engine.run("inspect -f {{.State.Status}}:{{.State.ExitCode}} web");
    let id = engine.run("create --name first -p 8080:80 --label tier=front box");
    engine.fails("create --name first box", 1, "The container name \"/first\" is already in use");
    engine.run("rename first web");
    assert_eq!(state(), "created:0");
    engine.fails("kill web", 1, "is not running");
    engine.run(&format!("start {}", &id[..12]));
    engine.wait_until("logs web", "ready");
    engine.script("exec web", "echo kept > /file");
    engine.fails("rm web", 1, "container is running: stop the container before removing or force remove");

    engine.run("run --name done box true");
    let row = engine.run("ps --format {{.Names}}|{{.Image}}|{{.Ports}}|{{.Status}}");
    assert!(row.starts_with("web|box|0.0.0.0:8080->80/tcp") && row.contains("|Up "), "{row}");
    for (options, expected) in [
        ("-a", "done\nweb"),
        ("-l", "done"),
        ("-f status=exited", "done"),
        ("-a -f exited=0 -f ancestor=box -f since=web", "done"),
        ("-a -f label=tier=front -f name=^/we -f publish=8080 -f expose=79-81 -f network=bridge -f before=done", "web"),
        ("-a -f health=healthy", ""),
    ] {
        assert_eq!(engine.run(&format!("ps --format {{{{.Names}}}} {options}")), expected, "{options}");
    }
    engine.fails("ps -f status=asleep", 1, "invalid filter 'status=asleep'");

    engine.run("update --memory 64m --pids-limit 40 web");
    let limits = "cd /sys/fs/cgroup; echo $(cat memory.max pids.max memory/memory.limit_in_bytes pids/pids.max)";
    assert_eq!(engine.script("exec web", limits), "67108864 40");
    engine.run("pause web");
    assert_eq!(state(), "paused:0");
    engine.fails("start web", 1, "cannot start a paused container");
    engine.run("unpause web");
    engine.run("restart -t -1 web");
    assert_eq!(engine.script("exec web", &format!("cat /file; {limits}")), "kept\n67108864 40");
    engine.wait_until("logs web", "ready\nready");
    engine.run("pause web");
    engine.run("stop -t -1 web");
    assert_eq!(state(), "exited:0");
    engine.run("start web");
    engine.run("kill web");
    assert_eq!(engine.run("wait web"), "137");
    assert_eq!(
        engine.actions(&id),
        "create, rename, start, update, pause, unpause, kill, die, stop, start, restart, pause, kill, die, stop, \
         start, kill, die"
    );

    // As the first process, `sleep` does not receive SIGTERM.
    engine.run("run -d --name deaf box sleep 1000");
    engine.run("stop -t 1 deaf");
    assert_eq!(engine.run("wait deaf"), "137");
    assert_eq!(engine.actions("deaf"), "create, start, kill, kill, die, stop");

    engine.run("run -d --rm --name temporary box");
    engine.run("restart -t 0 temporary");
    assert!(engine.run("container prune -f --filter label=tier").contains(&id));
    engine.run("container prune -f");
    assert_eq!(engine.run("ps -a --format {{.Names}}"), "temporary");
    engine.run("rm -f temporary");
    assert_eq!(engine.run("ps -aq"), "");
    let leftovers = |path: &str| Ok::<_, anyhow::Error>(std::fs::read_dir(engine.host.dir.join(path))?.count());
    let is_clean = || Ok((leftovers("docker/containers")? + leftovers("docker/runtime/sandboxes")? == 0).then_some(()));
    wait_for("the containers' files to be deleted", TIMEOUT, is_clean).unwrap();
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn volumes_binds_and_tmpfs_hold_data() {
    let engine = Engine::start();
    let home = engine.host.home().display();
    engine.script("run --name writer --mount source=shared,target=/app -v /anonymous box", "echo one > /app/note");
    assert_eq!(engine.run("run --rm -v shared:/data box cat /data/seed /data/note"), "from the image\none");
    engine.fails("run --rm --volumes-from writer:ro box touch /app/note", 1, "Read-only file system");
    engine.fails("volume rm shared", 1, "volume is in use");
    assert_eq!(engine.run("ps -a -f volume=shared --format {{.Names}}"), "writer");
    let mounts = &engine.docker.inspect("writer").unwrap()["Mounts"];
    assert_eq!((&mounts[0]["Destination"], &mounts[1]["Name"]), (&json!("/anonymous"), &json!("shared")));
    assert_eq!(engine.run("run --rm -v /gone -v empty:/app:nocopy box ls /app"), "");
    engine.run("rm -v writer");
    assert_eq!(engine.run("volume ls -q"), "empty\nshared");

    engine.fails(&format!("run --mount type=bind,source={home}/new,target=/b box"), 125, "path does not exist");
    let options = format!("run --rm -v {home}/new:/b --mount type=tmpfs,target=/t,tmpfs-mode=700 box");
    assert_eq!(engine.script(&options, "echo two > /b/note; stat -f -c %T /t; stat -c %a /t"), "tmpfs\n700");
    assert_eq!(std::fs::read_to_string(engine.host.home().join("new/note")).unwrap(), "two\n");

    engine.fails(&format!("run --rm -v {home}/new:/app/seed box"), 125, "mount a directory onto a file");

    // A container keeps its image's layers.
    engine.run("create --name orphan box cat /app/seed");
    engine.run("rmi -f box");
    assert_eq!(engine.run("start -a orphan"), "from the image");
}
