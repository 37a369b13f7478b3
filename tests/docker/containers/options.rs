//! Options that are common in Compose files, and what a container can learn about itself.

use super::Engine;

/// The files in which docker-gen and Watchtower look for their container's ID, with their patterns.
const OWN_ID: &str = r"cat /etc/hostname; echo $HOSTNAME
    grep -oE 'containers/[0-9a-f]{64}' /proc/self/mountinfo | sort -u
    grep -cE '/docker/containers/[0-9a-f]{64}/(hostname|hosts|resolv.conf) ' /proc/self/mountinfo
    cat /proc/1/cpuset; grep -E -m1 -o ':/docker/.*' /proc/self/cgroup";

fn check_identity(engine: &Engine) {
    let seen = engine.script("run --name self -h proxy --cgroupns host box", OWN_ID);
    let id = engine.run("inspect -f {{.Id}} self");
    // Some kernels are built without that file.
    let cpuset =
        if std::path::Path::new("/proc/1/cpuset").exists() { format!("/docker/{id}\n") } else { String::new() };
    assert_eq!(seen, format!("proxy\nproxy\ncontainers/{id}\n3\n{cpuset}:/docker/{id}"));
    assert_eq!(engine.run("start -a self"), seen);
}

fn check_logs(engine: &Engine) {
    let rotation = "--log-opt max-size=10k --log-opt max-file=30 --log-opt compress=true";
    let attributes = "--log-opt tag={{.ImageName}}/{{.Name}} --log-opt labels=team -l team=blue";
    engine.run(&format!("run --name logs {rotation} {attributes} box seq 3000"));
    let numbers = |first: u32| (first..=3000).map(|number| number.to_string()).collect::<Vec<_>>().join("\n");
    assert_eq!(engine.run("logs logs"), numbers(1));
    assert_eq!(engine.run("logs --tail 700 logs"), numbers(2301));
    assert_eq!(engine.run("logs --details --tail 1 logs"), "tag=box%2Flogs,team=blue 3000");
    let rotated = format!("{}.1.gz", engine.run("inspect -f {{.LogPath}} logs"));
    assert!(testkit::net::run(std::process::Command::new("zcat").arg(rotated)).unwrap().contains(" stdout F 2"));
}

fn check_tmpfs_volume(engine: &Engine) {
    engine.run("volume create -o type=tmpfs -o device=tmpfs -o o=size=1m,uid=7,noexec scratch");
    engine.run("run -d --name first -v scratch:/app box");
    engine.run("cp self:/etc/passwd passwd");
    engine.run("cp passwd first:/app/");
    let look =
        || engine.script("run --rm -v scratch:/v box", "echo $(stat -f -c '%T %b' /v) $(stat -c %u /v) $(ls /v)");
    assert_eq!(look(), "tmpfs 256 7 passwd");
    // The next engine knows that the first container still uses the mount.
    testkit::net::run(&mut engine.host.cox(&["docker-engine", "stop", "--keep-containers"])).unwrap();
    testkit::net::run(&mut engine.host.cox(&["docker-env"])).unwrap();
    assert_eq!([look(), look()], ["tmpfs 256 7 passwd"; 2]);
    engine.run("rm -f first");
    assert_eq!(look(), "tmpfs 256 7");
    let path = engine.run("volume inspect -f {{.Mountpoint}} scratch");
    assert!(!std::fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&path));

    let folder = engine.host.home().join("folder");
    std::fs::create_dir_all(folder.join("kept")).unwrap();
    engine.run(&format!("volume create -o type=none -o o=bind,ro -o device={} bound", folder.display()));
    assert_eq!(engine.script("run --rm -v bound:/v box", "touch /v/new || ls /v"), "kept");
    engine.run("volume rm bound scratch");
    assert!(folder.join("kept").exists());
    engine.run("volume create -o type=tmpfs -o device=tmpfs -o o=size=much bad");
    engine.fails("run --rm -v bad:/v box true", 125, "mount tmpfs (tmpfs) for volume bad");
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn a_container_finds_its_id_and_has_log_options_and_tmpfs_volumes() {
    let engine = Engine::start();
    check_identity(&engine);
    check_logs(&engine);
    check_tmpfs_volume(&engine);
}
