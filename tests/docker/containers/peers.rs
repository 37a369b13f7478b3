//! What containers share: namespaces, links, and parts of a volume.

use super::Engine;

#[test]
#[ignore = "needs root, busybox, docker"]
fn namespaces_are_joined_or_private() {
    let engine = Engine::start();
    let namespace = |command: &str, kind: &str| engine.run(&format!("{command} busybox readlink /proc/self/ns/{kind}"));
    engine.run("run -d --name owner --ipc shareable box");
    engine.script("exec owner", "echo shared > /dev/shm/note");
    engine.run("run -d --name guest --pid container:owner --ipc container:owner box");
    for kind in ["pid", "ipc"] {
        assert_eq!(namespace("exec guest", kind), namespace("exec owner", kind), "{kind}");
    }
    assert_eq!(engine.run("exec guest cat /dev/shm/note"), "shared");
    // A guest takes its own processes with it, and no others.
    engine.script("run --rm --pid container:owner box", "sleep 4321 &");
    engine.run("restart -t 0 guest");
    assert_eq!(engine.script("exec owner", "busybox ps | grep -c 'sleep 432[1]' || true"), "0");
    engine.run("kill owner");
    assert_eq!(engine.run("wait guest"), "137");
    engine.fails("start guest", 1, "cannot join PID namespace of container");
    engine.fails("create --ipc container:absent box", 1, "No such container: absent");
    engine.run("run -d --name private box");
    engine.fails("run --rm --ipc container:private box true", 125, "non-shareable IPC");

    for (option, kind, is_shared) in
        [("--uts host", "uts", true), ("--cgroupns host", "cgroup", true), ("--cgroupns private", "cgroup", false)]
    {
        let hosts = testkit::net::run(engine.docker.program("readlink").arg(format!("/proc/self/ns/{kind}"))).unwrap();
        assert_eq!(namespace(&format!("run --rm {option} box"), kind) == hosts.trim(), is_shared, "{option}");
    }

    // No driver has this number, so an open that the cgroup allows finds no device.
    let open = ["box", "sh", "-c", "busybox mknod /dev/none c 4000 1; cat /dev/none"];
    for (rule, expected) in [("c 4000:* r", "No such device"), ("c 4000:2 r", "not permitted")] {
        let error = engine.docker.fail(&[&["run", "--rm", "--device-cgroup-rule", rule][..], &open].concat()).unwrap();
        assert!(error.contains(expected), "{rule}: {error}");
    }
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn links_and_subpaths_show_only_what_they_name() {
    let engine = Engine::start();
    engine.run("run -d --name db -e WORD=secret --expose 5432 -v data:/data box");
    engine.script("create --name web --link db:sql box", "echo $SQL_NAME $SQL_ENV_WORD $SQL_PORT_5432_TCP_PORT .");
    assert_eq!(engine.run("start -a web"), "/web/sql secret 5432 .");
    engine.run("rm --link web/sql");
    engine.fails("rm --link web/sql", 1, "No such container: web/sql");
    assert_eq!(engine.run("start -a web"), ".");

    engine.script("exec db", "cd /data; mkdir part; echo inner > part/file; busybox ln -s /etc outside");
    let mount = |path: &str| format!("--mount source=data,target=/mnt,volume-subpath={path}");
    assert_eq!(engine.run(&format!("run --name part {} box ls /mnt", mount("part"))), "file");
    engine.run("cp part:/mnt/file copy");
    assert_eq!(std::fs::read_to_string(engine.host.home().join("copy")).unwrap(), "inner\n");
    assert_eq!(engine.run(&format!("run --rm {} box cat /mnt", mount("part/file"))), "inner");
    let error = engine.docker.fail(&super::split(&format!("run --rm {} box true", mount("outside")))).unwrap();
    assert!(error.contains("cannot access path outside in volume data"), "{error}");
}
