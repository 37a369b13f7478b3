//! What builds and the Docker API add to the runtime: caller-owned roots, attachments, pause, exec options and views.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kubelet_runtime::cgroup::Layout;
use kubelet_runtime::cri::{
    ContainerConfig, ContainerExtras, ExecOptions, Mount, PodSandboxConfig, Rlimit, RootFs, Runtime, SandboxExtras,
    SandboxState, Tmpfs,
};
use kubelet_runtime::rootfs::{Bind, View};
use kubelet_runtime::{Config, Core, Output};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::common::{IMAGE, Node, isolated, names, shell};

/// A second core beside a node's, with one sandbox and a writable layer.
struct Second {
    config: Config,
    core: Arc<Core>,
    sandbox: String,
    root: RootFs,
    node: Node,
}

impl Second {
    async fn open() -> Self {
        let node = Node::with_image().await;
        let id: String = node.config.cluster_id.chars().rev().collect();
        let mut config = Config::new(&node.directory.path().join("second"), &id);
        (config.image_root, config.transient) = (Some(node.config.root.clone()), true);
        config.shim.clone_from(&node.config.shim);
        let core = Core::open_with_images(config.clone(), Arc::clone(node.core.images())).await.unwrap();
        let extras = SandboxExtras { unconnected: true, shm_bytes: Some(1 << 20), ..SandboxExtras::default() };
        let sandbox = PodSandboxConfig { hostname: "second".into(), extras, ..PodSandboxConfig::default() };
        let sandbox = core.run_pod_sandbox(sandbox).await.unwrap();
        let layers = core.images().find(IMAGE).unwrap().unwrap().1.layers;
        let root = RootFs { layers, directory: node.directory.path().join("layer") };
        root.create_directories().unwrap();
        Self { config, core, sandbox, root, node }
    }

    fn shell(&self, script: &str, extras: ContainerExtras) -> ContainerConfig {
        let extras = ContainerExtras { root: Some(self.root.clone()), ..extras };
        ContainerConfig { image: String::new(), log_path: String::new(), extras, ..shell(script) }
    }

    async fn start(&self, config: ContainerConfig) -> (String, Output) {
        let id = self.core.create_container(&self.sandbox, config).await.unwrap();
        let output = self.core.attach_output(&id).await.unwrap();
        self.core.start_container(&id).await.unwrap();
        (id, output)
    }

    /// Runs a container to its end and removes it. Returns its output.
    async fn run(&self, config: ContainerConfig) -> String {
        let (id, output) = self.start(config).await;
        let text = read_all(output).await;
        assert_eq!(self.core.wait_container(&id).await.unwrap().exit_code, 0, "{text}");
        self.core.remove_container(&id).await.unwrap();
        text
    }
}

impl Drop for Second {
    fn drop(&mut self) {
        if let Err(error) = kubelet_runtime::reset(&self.config) {
            eprintln!("reset: {error}");
        }
    }
}

async fn read_all(mut output: Output) -> String {
    let mut bytes = Vec::new();
    while let Some((_, chunk)) = output.recv().await {
        bytes.extend(chunk);
    }
    String::from_utf8(bytes).unwrap()
}

#[test]
#[ignore = "needs root, busybox"]
fn the_writable_layer_outlives_containers_and_holds_only_their_changes() {
    isolated(|| async {
        let second = Second::open().await;
        let (upper, host) = (second.root.directory.join("upper"), second.node.directory.path().join("host"));
        let extras = ContainerExtras {
            tmpfs: vec![Tmpfs { path: "/new/tmpfs".into(), options: vec!["size=1m".into()] }],
            rlimits: vec![Rlimit { name: "nofile".into(), soft: 77, hard: 88 }],
            secret_env: vec![("TOKEN".into(), "hunter2".into())],
            ..ContainerExtras::default()
        };
        let script = "echo 1 > /first; echo 2 > /new/tmpfs/a; echo 3 > /new/bind/a; ulimit -n; echo $TOKEN; \
            ls /sys/class/net | grep -c eth; grep -c 'shm.*size=1024k' /proc/mounts";
        let mount =
            Mount { container_path: "/new/bind".into(), host_path: host.display().to_string(), ..Mount::default() };
        let (id, output) = second.start(ContainerConfig { mounts: vec![mount], ..second.shell(script, extras) }).await;
        assert_eq!(read_all(output).await, "77\nhunter2\n0\n1\n");
        for file in ["config.json", "state.json"] {
            let text = fs::read_to_string(second.config.root.join("containers").join(&id).join(file)).unwrap();
            assert!(!text.contains("hunter2"), "{file}");
        }
        second.core.remove_container(&id).await.unwrap();
        assert_eq!(names(&upper), ["first"]);

        let lower = second.core.images().directories(&second.root.layers);
        let view = View::open(&lower, Some(&second.root.directory)).unwrap();
        fs::write(view.path().join("etc/passwd"), "late:x:4321:0::/:/bin/sh\n").unwrap();
        drop(view);
        let extras = ContainerExtras { user: Some("late".into()), durable_root: true, ..ContainerExtras::default() };
        assert_eq!(second.run(second.shell("cat /first; id -u", extras)).await, "1\n4321\n");
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn output_is_complete_even_if_it_is_read_after_the_sandbox_is_removed() {
    isolated(|| async {
        let second = Second::open().await;
        // More than the pipes and the channel hold, and less than makes the container wait.
        let (id, output) = second.start(second.shell("head -c 250000 /dev/zero", ContainerExtras::default())).await;
        second.core.wait_container(&id).await.unwrap();
        second.core.remove_pod_sandbox(&second.sandbox).await.unwrap();
        assert_eq!(read_all(output).await.len(), 250_000);
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn init_forwards_signals_and_a_paused_container_can_be_killed() {
    isolated(|| async {
        let second = Second::open().await;
        let (core, init) = (&second.core, ContainerExtras { init: true, ..ContainerExtras::default() });
        let (id, mut output) = second.start(second.shell("echo $$; exec sleep 1000", init.clone())).await;
        assert_eq!(output.recv().await.unwrap().1, "2\n");
        core.signal_container(&id, libc::SIGTERM).await.unwrap();
        assert_eq!(core.wait_container(&id).await.unwrap().exit_code, 143);

        let missing = ContainerConfig { command: vec!["missing".into()], ..second.shell("", init) };
        let id = core.create_container(&second.sandbox, missing).await.unwrap();
        assert!(core.start_container(&id).await.unwrap_err().to_string().contains("executable file not found"));

        let (id, _output) = second.start(second.shell("exec sleep 1000", ContainerExtras::default())).await;
        for paused in [true, false, true] {
            core.set_paused(&id, paused).await.unwrap();
            assert_eq!(core.is_paused(&id), paused);
        }
        core.stop_container(&id, 0).await.unwrap();
        assert_eq!(core.wait_container(&id).await.unwrap().exit_code, 137);

        let (id, _output) = second.start(second.shell("exec sleep 1000", ContainerExtras::default())).await;
        core.set_paused(&id, true).await.unwrap();
        kubelet_runtime::reset(&second.config).unwrap();
    });
}

/// A process that exits slowly is hard to make. A mount on the group causes the same error, until it is removed.
#[test]
#[ignore = "needs root, busybox"]
fn reset_waits_for_a_cgroup_that_is_busy() {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    isolated(|| async {
        let (node, layout) = (Node::new().await, Layout::detect().unwrap());
        let group = format!("{}/busy", node.config.cgroup_root);
        layout.create(&group).unwrap();
        let directory = layout.directories(&group).remove(0);
        mount(Some("busy"), &directory, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_secs(1));
                umount2(&directory, MntFlags::MNT_DETACH).unwrap();
            });
            kubelet_runtime::reset(&node.config).unwrap();
        });
        assert!(!layout.exists(&group));
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn exec_options_and_live_views() {
    isolated(|| async {
        let second = Second::open().await;
        let script = "ln -s / /escape; echo up; exec sleep 1000";
        let (id, mut output) = second.start(second.shell(script, ContainerExtras::default())).await;
        output.recv().await.unwrap();
        let options = ExecOptions {
            env: vec!["A=b".into()],
            user: Some("7:8".into()),
            working_dir: Some("/bin".into()),
            stdin: true,
            output: true,
            ..ExecOptions::default()
        };
        let command = ["sh", "-c", "echo $A $PWD $(id -u) $(id -g); cat; exit 4"].map(str::to_owned).to_vec();
        let mut process = second.core.spawn(&id, command, options).await.unwrap();
        process.input.take().unwrap().write(b"typed\n").await.unwrap();
        assert_eq!(read_all(process.output).await, "b /bin 7 8\ntyped\n");
        assert_eq!(process.handle.wait().await, 4);

        let source = second.node.directory.path().join("host");
        fs::create_dir(&source).unwrap();
        let bind = Bind { source: source.clone(), subpath: None, target: "/volume".into(), read_only: false };
        let view = View::of_process(second.core.container_pid(&id).unwrap()).unwrap();
        let view = view.with_binds(&[bind], false).unwrap();
        assert_eq!(names(&view.path().join("proc")), Vec::<String>::new());
        view.enter(|| fs::write("/escape/../volume/file", "x")).unwrap();
        assert_eq!(names(&source), ["file"]);
        let mounts = second.core.exec_sync(&id, vec!["cat".into(), "/proc/mounts".into()], 0).await.unwrap().stdout;
        assert!(!String::from_utf8(mounts).unwrap().contains("/volume"));
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn views_of_few_layers_are_read_only_unless_they_have_a_writable_one() {
    let directory = tempfile::tempdir().unwrap();
    let layers: Vec<PathBuf> = ["a", "b"].map(|name| directory.path().join(name)).into();
    for (layer, content) in layers.iter().zip(["a", "b"]) {
        fs::create_dir(layer).unwrap();
        fs::write(layer.join("file"), content).unwrap();
    }
    for (count, expected) in [(0, None), (1, Some("a")), (2, Some("b"))] {
        let root = RootFs { layers: Vec::new(), directory: directory.path().join(count.to_string()) };
        root.create_directories().unwrap();
        for writable in [None, Some::<&Path>(&root.directory)] {
            let view = View::open(&layers[..count], writable).unwrap();
            assert_eq!(fs::read_to_string(view.path().join("file")).ok().as_deref(), expected);
            assert_eq!(fs::write(view.path().join("new"), "").is_ok(), writable.is_some());
        }
    }
}

#[test]
#[ignore = "needs root, busybox"]
fn cores_leave_each_other_alone_and_can_share_a_network() {
    isolated(|| async {
        let second = Second::open().await;
        let (node, pod) = (&second.node, second.node.sandbox().await);
        let pid = node.core.sandbox_pid(&pod).await.unwrap();
        let extras = SandboxExtras { join_network_of: Some(pid), ..SandboxExtras::default() };
        let joined = PodSandboxConfig { hostname: "joined".into(), extras, ..PodSandboxConfig::default() };
        let joined = second.core.run_pod_sandbox(joined).await.unwrap();
        let config = second.shell("hostname; ls /sys/class/net | grep eth", ContainerExtras::default());
        let id = second.core.create_container(&joined, config).await.unwrap();
        let output = second.core.attach_output(&id).await.unwrap();
        second.core.start_container(&id).await.unwrap();
        assert_eq!(read_all(output).await, "joined\neth0\n");

        kubelet_runtime::reset(&second.config).unwrap();
        assert_eq!(node.core.pod_sandbox_status(&pod).await.unwrap().state, SandboxState::Ready);
        assert_eq!(node.run(&pod, shell("ls /sys/class/net | grep eth")).await.1, "eth0\n");
    });
}
