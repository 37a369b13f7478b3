//! What a container may do and see: users, capabilities, mounts, limits; and what its user is told when it cannot run.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod common;

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use common::{Node, isolated, security, shell};
use kubelet_runtime::cgroup::{ANY_ACCESS, DeviceKind, DeviceRule, Layout, MKNOD};
use kubelet_runtime::cri::{
    ContainerConfig, ContainerState, Mount, NamespaceOptions, PodSandboxConfig, Propagation, Resources, Runtime,
    SecurityContext, UserNamespace,
};

#[test]
#[ignore = "needs root, busybox"]
fn programs_that_cannot_run_are_start_errors() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        for (command, text) in [
            ("nothing-there", "exec: \"nothing-there\": executable file not found in $PATH"),
            ("/nothing/there", "exec: \"/nothing/there\": stat /nothing/there: no such file or directory"),
            ("/etc/secret", "exec: \"/etc/secret\": permission denied"),
        ] {
            let config = ContainerConfig { command: vec![command.into()], ..shell("") };
            let id = node.core.create_container(&sandbox, config).await.unwrap();
            let error = node.core.start_container(&id).await.unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
            let status = node.core.container_status(&id).await.unwrap();
            assert_eq!((status.state, status.exit_code), (ContainerState::Exited, 128));
            assert_eq!((status.reason.as_str(), status.started_at), ("StartError", 0));
            assert!(status.message.contains(text), "{}", status.message);
            node.core.remove_container(&id).await.unwrap();
        }
        let config = ContainerConfig { image: "no-such-image".into(), ..shell("") };
        let error = node.core.create_container(&sandbox, config).await.unwrap_err().to_string();
        assert!(error.contains("image \"no-such-image\" not found"), "{error}");
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn parameters_of_the_machine_are_no_pods_to_set() {
    isolated(|| async {
        let node = Node::with_image().await;
        let with = |name: &str, value: &str| {
            let mut pod = node.pod("tuned");
            pod.sysctls.insert(name.into(), value.into());
            pod
        };
        let before = std::fs::read_to_string("/proc/sys/kernel/panic_on_oops").unwrap();
        let error =
            node.core.run_pod_sandbox(with("kernel.panic_on_oops", before.trim())).await.unwrap_err().to_string();
        assert!(error.contains("sysctl \"kernel.panic_on_oops\" is not in a separate kernel namespace"), "{error}");
        let sandbox = node.core.run_pod_sandbox(with("net.ipv4.ip_local_port_range", "2000 3000")).await.unwrap();
        let (_, log) = node.run(&sandbox, shell("cat /proc/sys/net/ipv4/ip_local_port_range")).await;
        assert_eq!(log, "2000\t3000\n");
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn signals_and_kills_have_their_exit_codes() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let (status, _) = node.run(&sandbox, shell("sh -c 'kill -9 $$'; exit $?")).await;
        assert_eq!(status.exit_code, 137);
        let id = node.start(&sandbox, "trap '' TERM; echo ready; while true; do sleep 0.1; done").await;
        node.logged(&id, "ready\n").await;
        node.core.stop_container(&id, 1).await.unwrap();
        let status = node.core.container_status(&id).await.unwrap();
        assert_eq!((status.exit_code, status.signal, status.reason.as_str()), (137, 9, "Error"));
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn memory_beyond_the_limit_is_an_oom_kill() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let resources =
            Resources { memory_limit_bytes: 16 << 20, cpu_shares: 512, pids_limit: 50, ..Resources::default() };
        let mut config = ContainerConfig { resources, ..shell("exec dd if=/dev/zero of=/dev/null bs=64M count=4") };
        // Otherwise a host with swap would swap the excess out.
        config.extras.limits.memory_swap = Some(16 << 20);
        let (status, _) = node.run(&sandbox, config).await;
        assert_eq!((status.exit_code, status.reason.as_str()), (137, "OOMKilled"));
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn users_capabilities_and_read_only_roots_hold() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let (_, log) = node
            .run(&sandbox, shell("grep CapEff /proc/self/status; id -u; ls /proc/1/root >/dev/null && echo one"))
            .await;
        assert!(log.starts_with("CapEff:\t00000000a80425fb\n0\n"), "{log}");

        let app =
            SecurityContext { run_as_username: "app".into(), drop_capabilities: vec!["ALL".into()], ..security() };
        let script = "id; touch /etc/x 2>/dev/null || echo refused; echo $HOME";
        let config = ContainerConfig { security: app, ..shell(script) };
        let (_, log) = node.run(&sandbox, config).await;
        assert!(log.contains("uid=1000") && log.contains("2000") && log.contains("refused\n/home/app\n"), "{log}");

        let readonly = SecurityContext { readonly_rootfs: true, ..security() };
        let script =
            "touch /x 2>/dev/null || echo root; touch /tmp/x 2>/dev/null || echo tmp; touch /dev/shm/x && echo shm";
        let (_, log) = node.run(&sandbox, ContainerConfig { security: readonly, ..shell(script) }).await;
        assert_eq!(log, "root\ntmp\nshm\n");

        let script = "ls /dev/sda /dev/vda /dev/kmsg 2>/dev/null; mknod /tmp/disk b 254 0; \
            head -c 1 /tmp/disk >/dev/null 2>&1 || echo no disk; \
            (echo x > /proc/sys/kernel/hostname) 2>/dev/null || echo ro; \
            mount -t tmpfs x /tmp 2>/dev/null || echo no mount; head -c1 /proc/kcore 2>/dev/null | wc -c";
        let (_, log) = node.run(&sandbox, shell(script)).await;
        assert_eq!(log, "no disk\nro\nno mount\n0\n");

        let privileged = SecurityContext { privileged: true, ..SecurityContext::default() };
        let config = ContainerConfig {
            security: privileged,
            ..shell("mount -t tmpfs x /tmp && echo mounted; ls /dev/null /dev/full")
        };
        let (_, log) = node.run(&sandbox, config).await;
        assert_eq!(log, "mounted\n/dev/full\n/dev/null\n");
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn volumes_are_mounted_as_told() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let volume = node.directory.path().join("volume");
        std::fs::create_dir_all(volume.join("inner")).unwrap();
        std::fs::write(volume.join("file"), "content\n").unwrap();
        std::fs::write(node.directory.path().join("hosts"), "1.2.3.4 host\n").unwrap();
        let mount = |container_path: &str, host: &str, readonly| Mount {
            container_path: container_path.into(),
            host_path: node.directory.path().join(host).to_string_lossy().into_owned(),
            readonly,
            ..Mount::default()
        };
        let config = ContainerConfig {
            mounts: vec![
                mount("/data/inner/deep", "made-by-runtime", false),
                mount("/data", "volume", false),
                mount("/ro", "volume", true),
                mount("/etc/hosts", "hosts", false),
            ],
            ..shell(
                "cat /data/file /etc/hosts; echo new > /data/new; touch /ro/x 2>/dev/null || echo ro; \
                ls /data/inner; touch /data/inner/deep/y; cat /etc/hostname; test -s /etc/resolv.conf && echo resolv",
            )
        };
        let (status, log) = node.run(&sandbox, config).await;
        assert_eq!(status.exit_code, 0, "{log}");
        assert_eq!(log, "content\n1.2.3.4 host\nro\ndeep\npod\nresolv\n");
        assert_eq!(std::fs::read_to_string(volume.join("new")).unwrap(), "new\n");
        assert!(node.directory.path().join("made-by-runtime/y").exists());
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn mounts_propagate_as_told() {
    isolated(|| async {
        let node = Node::with_image().await;
        let volume = node.directory.path().join("volume");
        std::fs::create_dir_all(volume.join("from-host")).unwrap();
        std::fs::create_dir_all(volume.join("from-container")).unwrap();
        let path = volume.to_string_lossy().into_owned();
        // The test's own mount namespace, where the volume is a shared mount as a node's are.
        common::run("mount", &["--bind", &path, &path]);
        // Where the root is shared, as systemd has it, the volume would be its peer, and each mount there be two.
        common::run("mount", &["--make-private", &path]);
        common::run("mount", &["--make-shared", &path]);
        let sandbox = node.sandbox().await;
        let config = |propagation| ContainerConfig {
            mounts: vec![Mount {
                container_path: "/v".into(),
                host_path: path.clone(),
                propagation,
                ..Mount::default()
            }],
            security: SecurityContext { privileged: true, ..SecurityContext::default() },
            ..shell(
                "while ! test -e /v/from-host/mark; do sleep 0.02; done; \
                mount -t tmpfs x /v/from-container && sleep 1000",
            )
        };
        let private = node.start_config(&sandbox, config(Propagation::Private)).await;
        let slave = node.start_config(&sandbox, config(Propagation::HostToContainer)).await;
        let shared = node.start_config(&sandbox, config(Propagation::Bidirectional)).await;
        common::run("mount", &["-t", "tmpfs", "x", &format!("{path}/from-host")]);
        std::fs::write(volume.join("from-host/mark"), "").unwrap();
        let ready =
            vec!["sh".to_owned(), "-c".into(), "while ! mount | grep -q /v/from-container; do sleep 0.02; done".into()];
        for id in [&slave, &shared] {
            let done = node.core.exec_sync(id, ready.clone(), 5).await;
            let table = node.core.exec_sync(id, vec!["cat".into(), "/proc/self/mountinfo".into()], 5).await.unwrap();
            let log = String::from_utf8(table.stdout).unwrap();
            assert!(done.is_ok(), "{done:?}: {log}");
        }
        let apart = node.core.exec_sync(&private, vec!["ls".into(), "/v/from-host".into()], 5).await.unwrap();
        let table = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        let count = table.lines().filter(|line| line.contains("volume/from-container")).count();
        node.remove(&sandbox).await;
        for _ in 0..count {
            common::run("umount", &[&format!("{path}/from-container")]);
        }
        common::run("umount", &[&format!("{path}/from-host")]);
        common::run("umount", &[&path]);
        assert_eq!((apart.exit_code, apart.stdout), (0, Vec::new()), "nothing comes into a private volume");
        assert_eq!(count, 1, "only the bidirectional volume's mount comes out: {table}");
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn pods_share_what_they_are_told_to_share() {
    isolated(|| async {
        let node = Node::with_image().await;
        let before = node.traces();
        let namespaces = NamespaceOptions { pod_pid: true, ..NamespaceOptions::default() };
        let pod = PodSandboxConfig { namespaces, ..node.pod("shared") };
        let sandbox = node.core.run_pod_sandbox(pod).await.unwrap();
        let first = node.start(&sandbox, "echo x > /dev/shm/mark; sleep 1234 & sleep 2345").await;
        let script = "until ps | grep -q 'sleep 234[5]' && test -s /dev/shm/mark; do sleep 0.02; done; \
            cat /dev/shm/mark; ls /proc/1/root/ 2>&1 | wc -l; ps | grep -c 'sleep 1234'";
        let (_, log) = node.run(&sandbox, shell(script)).await;
        assert!(log.starts_with("x\n"), "{log}");
        let (_, log) =
            node.run(&sandbox, shell("ls /proc/1/root/bin 2>&1; head -c 4 /proc/1/exe 2>&1 | grep -c ELF")).await;
        assert!(!log.contains("busybox") && log.ends_with("0\n"), "the first process gives nothing away: {log}");
        node.core.stop_container(&first, 0).await.unwrap();
        // They have been sent SIGKILL, but may not have run since.
        let script = "while ps | grep -q 'sleep 123[4]'; do sleep 0.02; done; echo gone";
        let (_, log) = node.run(&sandbox, shell(script)).await;
        assert_eq!(log, "gone\n", "a container's processes end with its first one");
        node.remove(&sandbox).await;
        assert_eq!(node.traces(), before);

        let host = NamespaceOptions { host_network: true, host_pid: true, host_ipc: true, ..Default::default() };
        let sandbox =
            node.core.run_pod_sandbox(PodSandboxConfig { namespaces: host, ..node.pod("host") }).await.unwrap();
        assert!(node.core.pod_sandbox_status(&sandbox).await.unwrap().ips.is_empty());
        let script = format!(
            "ip link | grep -c ' cox{}gw@'; test -d /proc/{} && echo pids",
            node.config.cluster_id,
            std::process::id()
        );
        let (_, log) = node.run(&sandbox, shell(&script)).await;
        assert_eq!(log, "1\npids\n");
        node.remove(&sandbox).await;
        assert_eq!(node.traces(), before);
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn a_pod_with_own_users_is_root_only_in_itself() {
    isolated(|| async {
        let node = Node::with_image().await;
        let before = node.traces();
        let volume = node.directory.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(volume.join("file"), "content\n").unwrap();
        std::fs::set_permissions(volume.join("file"), std::fs::Permissions::from_mode(0o600)).unwrap();
        let users = Some(UserNamespace { host_id: 9 << 16, length: 1 << 16 });
        let namespaces = NamespaceOptions { users, ..NamespaceOptions::default() };
        let pod = PodSandboxConfig { namespaces, ..node.pod("users") };
        let sandbox = node.core.run_pod_sandbox(pod).await.unwrap();
        let host_path = volume.to_string_lossy().into_owned();
        let mounts = vec![Mount { container_path: "/data".into(), host_path, ..Mount::default() }];
        let script = "tr -s ' ' < /proc/self/uid_map; id -u; stat -c %u /bin/sh; cat /data/file; \
            touch /own /data/new && stat -c %u /own; mount -t tmpfs x /tmp 2>/dev/null || echo no mount; \
            echo ready; sleep 1000";
        let id = node.start_config(&sandbox, ContainerConfig { mounts, ..shell(script) }).await;
        let log = node.logged(&id, "ready\n").await;
        assert_eq!(log, " 0 589824 65536\n0\n0\ncontent\n0\nno mount\nready\n");
        assert_eq!(std::fs::metadata(volume.join("new")).unwrap().uid(), 0, "on disk it is as without own users");
        let script = "cat /data/file; id -u".to_owned();
        let output = node.core.exec_sync(&id, vec!["sh".into(), "-c".into(), script], 5).await.unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "content\n0\n");
        let security = SecurityContext { privileged: true, ..SecurityContext::default() };
        let script = "mount -t tmpfs x /tmp && echo mounted; head -c 1 /dev/vda 2>/dev/null | wc -c";
        let (_, log) = node.run(&sandbox, ContainerConfig { security, ..shell(script) }).await;
        assert_eq!(log, "mounted\n0\n", "its root may all within its namespaces, and nothing of the node's");
        node.remove(&sandbox).await;
        assert_eq!(node.traces(), before);
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn a_container_looks_into_another() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let target = node.start(&sandbox, "sleep 2345").await;
        let look = "ps | grep -q 'sleep 234[5]' && echo seen || echo alone";
        assert_eq!(node.run(&sandbox, shell(look)).await.1, "alone\n");
        let (_, log) = node.run(&sandbox, ContainerConfig { pid_target: Some(target.clone()), ..shell(look) }).await;
        assert_eq!(log, "seen\n");
        node.core.stop_container(&target, 0).await.unwrap();
        let late = ContainerConfig { pid_target: Some(target), ..shell(look) };
        let id = node.core.create_container(&sandbox, late).await.unwrap();
        let error = node.core.start_container(&id).await.unwrap_err().to_string();
        assert!(error.contains("is not running"), "{error}");
        node.remove(&sandbox).await;
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn read_only_goes_as_deep_as_told() {
    isolated(|| async {
        let node = Node::with_image().await;
        let volume = node.directory.path().join("volume");
        std::fs::create_dir_all(volume.join("inner")).unwrap();
        let inner = volume.join("inner").to_string_lossy().into_owned();
        common::run("mount", &["-t", "tmpfs", "x", &inner]);
        let sandbox = node.sandbox().await;
        let mount = |path: &str, recursive_readonly| Mount {
            container_path: path.into(),
            host_path: volume.to_string_lossy().into_owned(),
            readonly: true,
            recursive_readonly,
            ..Mount::default()
        };
        let mounts = vec![mount("/ro", false), mount("/rro", true)];
        let script = "for dir in ro rro; do touch /$dir/x 2>/dev/null || echo $dir; \
            touch /$dir/inner/x 2>/dev/null || echo $dir/inner; done";
        let (_, log) = node.run(&sandbox, ContainerConfig { mounts, ..shell(script) }).await;
        node.remove(&sandbox).await;
        common::run("umount", &[&inner]);
        assert_eq!(log, "ro\nrro\nrro/inner\n");
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn sysctls_and_stats_and_updates() {
    isolated(|| async {
        let node = Node::with_image().await;
        let mut pod = node.pod("sysctl");
        pod.sysctls.insert("net.ipv4.ip_unprivileged_port_start".into(), "77".into());
        let sandbox = node.core.run_pod_sandbox(pod).await.unwrap();
        let id = node.start(&sandbox, "cat /proc/sys/net/ipv4/ip_unprivileged_port_start; sleep 1000").await;
        let limits =
            Resources { memory_limit_bytes: 64 << 20, cpu_quota: 20_000, cpu_period: 100_000, ..Resources::default() };
        node.core.update_container_resources(&id, limits).await.unwrap();
        let stats = node.core.container_stats(true).await.unwrap();
        let own = stats.iter().find(|stats| stats.id == id).unwrap();
        assert!(own.memory_usage_bytes > 0 && own.pids >= 1 && own.cpu_usage_nanos > 0, "{own:?}");
        node.core.reopen_container_log(&id).await.unwrap();
        let bad = node.pod("bad");
        let sysctls = [("net.no_such_thing".to_owned(), "1".to_owned())].into();
        let error = node.core.run_pod_sandbox(PodSandboxConfig { sysctls, ..bad }).await.unwrap_err().to_string();
        assert!(error.contains("net.no_such_thing"), "{error}");
        node.remove(&sandbox).await;
    });
}

/// A group of version 2 of the machine's own, removed when dropped. Hybrid machines have such groups, too.
struct Group(std::path::PathBuf, String);

impl Group {
    fn new(name: &str) -> Group {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        let line = mounts.lines().find(|line| line.contains(" - cgroup2 ")).expect("version 2 of control groups");
        let root = std::path::PathBuf::from(line.split(' ').nth(4).unwrap());
        let name = format!("cox-test-{name}-{}", std::process::id());
        std::fs::create_dir(root.join(&name)).unwrap();
        Group(root, name)
    }

    /// What a shell in the group says.
    fn shell(&self, script: &str) -> String {
        let procs = self.0.join(&self.1).join("cgroup.procs");
        let script = format!("echo 0 > {}; {script}", procs.display());
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        Layout::V2 { root: self.0.clone() }.remove(&self.1).unwrap();
    }
}

#[test]
#[ignore = "needs root, busybox"]
fn a_remount_waits_for_a_writer_that_is_about_to_close() {
    use nix::mount::{MsFlags, mount};
    let (directory, none) = (tempfile::tempdir().unwrap(), None::<&str>);
    let path = directory.path().to_str().unwrap().to_owned();
    let in_own_namespace = std::thread::spawn(move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        mount(Some("tmpfs"), &*path, Some("tmpfs"), MsFlags::empty(), none).unwrap();
        let file = std::fs::File::create(format!("{path}/file")).unwrap();
        let mut writer = std::process::Command::new("sleep").arg("0.2").stdout(file).spawn().unwrap();
        kubelet_runtime::syscall::mount::remount_read_only(&path).unwrap();
        assert!(std::fs::write(format!("{path}/file"), "").is_err());
        writer.wait().unwrap();
        nix::mount::umount(&*path).unwrap();
    });
    in_own_namespace.join().unwrap();
}

#[test]
#[ignore = "needs root, busybox"]
fn version_2_opens_only_the_devices_that_rules_name() {
    // /tmp is often mounted with nodev.
    let node = tempfile::tempdir_in("/var/tmp").unwrap();
    let make = |name: &str| format!("mknod {}/{name} c 1 11", node.path().display());
    let open = |name: &str| {
        format!("head -c 0 {0}/{name} 2>/dev/null && echo {name} || echo no {name}", node.path().display())
    };
    let null = "echo x > /dev/null && echo null || echo no null";
    let group = Group::new("devices");
    let script = format!("{}; {}; {null}", make("log"), open("log"));
    assert_eq!(group.shell(&script), "log\nnull\n", "a group without rules");

    let layout = Layout::V2 { root: group.0.clone() };
    let rules = [
        DeviceRule::everything(false),
        DeviceRule::allow(DeviceKind::Character, None, None, MKNOD),
        DeviceRule::allow(DeviceKind::Character, Some(1), Some(3), ANY_ACCESS),
    ];
    layout.set_devices(&group.1, &rules).unwrap();
    let script = format!("{}; {}; {}; {null}", make("made"), open("log"), open("made"));
    assert_eq!(group.shell(&script), "no log\nno made\nnull\n");
    assert!(node.path().join("made").exists(), "any node may be made");
}
