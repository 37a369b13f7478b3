//! Images and containers behave as they do on containerd 2 with runc.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods)]

mod common;
mod image_config;

use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use common::{File, IMAGE, Node, archive, busybox_layer, file, isolated, layer, link, shell};
use kubelet_runtime::Core;
use kubelet_runtime::cri::{ContainerConfig, Device, Mount, Runtime, Streams};
use kubelet_runtime::images::{Store, pack_tree};
use serde_json::{Value, json};
use tar::EntryType;

fn directory(path: &str, mode: u32) -> File<'_> {
    File { path, kind: EntryType::Directory, content: &[], mode }
}

/// Loads an image and returns the directory of its top layer.
fn unpack(home: &tempfile::TempDir, bytes: &[u8]) -> Result<PathBuf, String> {
    let store = Store::open(&home.path().join("runtime"), Vec::new()).unwrap();
    std::fs::write(home.path().join("a.tar"), bytes).unwrap();
    store.load(&home.path().join("a.tar")).map_err(|error| error.to_string())?;
    Ok(store.layer_directories(&store.find("t:1").unwrap().unwrap().1).pop().unwrap())
}

fn image(layers: &[Vec<u8>]) -> Vec<u8> {
    archive(layers, json!({}), &["t:1"])
}

/// A layer with one file that has PAX records.
fn pax_layer(records: &[(&str, &[u8])], file: File<'_>) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_pax_extensions(records.iter().copied()).unwrap();
    [builder.get_ref().clone(), layer(&[file])].concat()
}

async fn node_with(layers: &[Vec<u8>], config: Value) -> Node {
    let node = Node::new().await;
    let path = node.directory.path().join("image.tar");
    std::fs::write(&path, archive(&[&[busybox_layer()], layers].concat(), config, &[IMAGE])).unwrap();
    node.core.images().load(&path).unwrap();
    node
}

#[test]
#[ignore = "needs root, busybox"]
fn an_xattr_may_contain_newlines() {
    let home = tempfile::tempdir().unwrap();
    // cap_dac_override and cap_fowner, which are 0x0a.
    let capability = b"\x01\0\0\x02\n\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let records = [("SCHILY.xattr.security.capability", &capability[..]), ("path", b"long"), ("uid", b"3000000")];
    let root = unpack(&home, &image(&[pax_layer(&records, file("f", b"x", 0o755))])).unwrap();
    assert_eq!(std::fs::metadata(root.join("long")).unwrap().uid(), 3_000_000);
    let path = std::ffi::CString::new(root.join("long").to_str().unwrap()).unwrap();
    let mut value = [0u8; 20];
    // SAFETY: the strings and the buffer outlive the call, and the buffer's length is passed.
    unsafe { libc::getxattr(path.as_ptr(), c"security.capability".as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    assert_eq!(&value, capability);
}

#[test]
#[ignore = "needs root, busybox"]
fn a_hard_link_keeps_its_files_capabilities() {
    let home = tempfile::tempdir().unwrap();
    let capability = b"\x01\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let mut tar = pax_layer(&[("SCHILY.xattr.security.capability", capability)], file("a", b"x", 0o755));
    tar.truncate(tar.len() - 1024);
    tar.extend(layer(&[File { path: "b", kind: EntryType::Link, content: b"a", mode: 0o755 }]));
    let mut packed = Vec::new();
    pack_tree(&unpack(&home, &image(&[tar])).unwrap(), "".as_ref(), &mut packed).unwrap();
    // containerd loses them unless the link's entry repeats them.
    let mut reader = tar_stream::Reader::new(packed.as_slice());
    for kind in [EntryType::Regular, EntryType::Link] {
        let entry = reader.next_entry().unwrap().unwrap();
        assert_eq!(entry.kind, kind);
        assert_eq!(
            entry.pax.xattrs().collect::<Vec<_>>(),
            [(std::borrow::Cow::from("security.capability"), &capability[..])]
        );
    }
}

#[test]
#[ignore = "needs root, busybox"]
fn devices_are_left_out_where_they_cannot_be_created() {
    const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
    const CAP_MKNOD: u32 = 27;
    let (mut header, mut sets) = ([CAPABILITY_VERSION_3, 0], [0u32; 6]);
    // SAFETY: the arrays have the kernel's layouts and outlive the calls. Only this thread and its children change.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_capget, header.as_mut_ptr(), sets.as_mut_ptr()), 0);
        sets[0] &= !(1 << CAP_MKNOD);
        assert_eq!(libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()), 0);
    }
    let home = tempfile::tempdir().unwrap();
    let disk = File { path: "disk", kind: EntryType::Block, content: b"", mode: 0o600 };
    let root = unpack(&home, &image(&[layer(&[disk, file("f", b"x", 0o644)])])).unwrap();
    assert_eq!(common::names(&root), ["f"]);
}

#[test]
#[ignore = "needs root, busybox"]
fn sparse_files_from_gnu_tar_are_unpacked_whole() {
    let source = tempfile::tempdir().unwrap();
    let sparse = std::fs::File::create(source.path().join("sparse")).unwrap();
    for number in 1..=8 {
        std::os::unix::fs::FileExt::write_all_at(&sparse, b"data", number << 16).unwrap();
    }
    sparse.set_len(1 << 20).unwrap();
    for format in ["--sparse-version=0.0", "--sparse-version=0.1", "--sparse-version=1.0", "--format=gnu"] {
        let args = ["--format=posix", format, "-Scf", "-", "sparse"];
        let tar = std::process::Command::new("tar").args(args).current_dir(&source).output().unwrap();
        assert!(tar.status.success() && tar.stdout.len() < 1 << 19, "{format}");
        let home = tempfile::tempdir().unwrap();
        let unpacked = std::fs::read(unpack(&home, &image(&[tar.stdout])).unwrap().join("sparse")).unwrap();
        assert!(unpacked == std::fs::read(source.path().join("sparse")).unwrap(), "{format}");
    }
    for map in ["0,2", "9,4", "2,2,0,2", "0", "18446744073709551615,4"] {
        let records = [("GNU.sparse.size", &b"10"[..]), ("GNU.sparse.map", map.as_bytes())];
        let bytes = image(&[pax_layer(&records, file("f", b"data", 0o644))]);
        assert!(unpack(&tempfile::tempdir().unwrap(), &bytes).unwrap_err().contains("sparse map"), "{map}");
    }
}

#[test]
#[ignore = "needs root, busybox"]
fn a_layer_may_lack_padding_but_not_content() {
    let home = tempfile::tempdir().unwrap();
    let whole = layer(&[file("f", b"content", 0o644)]);
    assert!(unpack(&home, &image(&[whole[..515].to_vec()])).unwrap_err().contains("ends inside an entry"));
    let root = unpack(&home, &image(&[whole[..519].to_vec()])).unwrap();
    assert_eq!(std::fs::read(root.join("f")).unwrap(), b"content");
}

#[test]
#[ignore = "needs root, busybox"]
fn zstd_long_is_accepted() {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.window_log(27).unwrap();
    encoder.write_all(&image(&[layer(&[file("f", b"x", 0o644)])])).unwrap();
    let home = tempfile::tempdir().unwrap();
    assert!(unpack(&home, &encoder.finish().unwrap()).unwrap().join("f").exists());
}

#[test]
#[ignore = "needs root, busybox"]
fn implicit_directories_inherit_from_lower_layers() {
    let home = tempfile::tempdir().unwrap();
    let layers = [
        layer(&[directory("tmp", 0o1777), directory("listed", 0o700), link("outside", "/tmp")]),
        pax_layer(&[("uid", b"7")], directory("tmp/own", 0o750)),
        layer(&[
            file("tmp/own/new/f", b"", 0o644),
            file("outside/f", b"", 0o644),
            file("listed/f", b"", 0o644),
            directory("listed", 0o711),
        ]),
    ];
    let root = unpack(&home, &image(&layers)).unwrap();
    let expected = [
        ("tmp", 0o1777, 0),
        ("tmp/own", 0o750, 7),
        ("tmp/own/new", 0o755, 0),
        ("outside", 0o755, 0),
        ("listed", 0o711, 0),
    ];
    for (path, mode, uid) in expected {
        let metadata = std::fs::metadata(root.join(path)).unwrap();
        assert_eq!((metadata.mode() & 0o7777, metadata.uid()), (mode, uid), "{path}");
    }
}

#[test]
#[ignore = "needs root, busybox"]
fn pods_get_containerds_network_defaults() {
    isolated(|| async {
        let node = Node::with_image().await;
        let script = "cd /proc/sys/net/ipv4; echo $(cat ip_unprivileged_port_start ping_group_range)";
        assert_eq!(node.run(&node.sandbox().await, shell(script)).await.1, "0 0 2147483647\n");

        let mut pod = node.pod("host");
        pod.namespaces.host_network = true;
        pod.hostname.clear();
        let sandbox = node.core.run_pod_sandbox(pod).await.unwrap();
        let (_, log) = node.run(&sandbox, shell(&format!("{script}; echo $HOSTNAME; cat /etc/hostname"))).await;
        let name = nix::unistd::gethostname().unwrap().into_string().unwrap();
        assert_eq!(log, format!("1024 1 0\n{name}\n{name}\n"));
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn an_image_without_layers_runs_a_program_from_a_volume() {
    isolated(|| async {
        let node = Node::new().await;
        let path = node.directory.path().join("image.tar");
        std::fs::write(&path, archive(&[], json!({}), &[IMAGE])).unwrap();
        node.core.images().load(&path).unwrap();
        let mut config = shell("echo started");
        let (container_path, host_path) = ("/bin/sh".into(), "/bin/busybox".into());
        config.mounts.push(Mount { container_path, host_path, readonly: true, ..Mount::default() });
        assert_eq!(node.run(&node.sandbox().await, config).await.1, "started\n");
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn links_and_volume_paths_resolve_inside_the_root() {
    isolated(|| async {
        let outside = tempfile::tempdir().unwrap();
        let escape = format!("../../../..{}/resolv.conf", outside.path().display());
        let layers = [
            layer(&[file("usr/passwd", b"linked:x:77:77::/:/bin/sh\n", 0o644), directory("data", 0o777)]),
            layer(&[
                file("data/seed", b"seed\n", 0o644),
                link("etc/passwd", "../usr/passwd"),
                link("etc/resolv.conf", &escape),
                link("var/run", "/run"),
                link("everything", "/"),
            ]),
        ];
        let volumes = json!({ "/data": {}, "/new": {}, "/everything": {}, "/etc/group": {} });
        let node = node_with(&layers, json!({ "User": "linked", "Volumes": volumes })).await;
        let source = node.directory.path().join("token");
        std::fs::write(&source, "token\n").unwrap();
        let mut config = shell(
            "id -u; cat /var/run/secrets/token /data/seed; test -f /etc/resolv.conf -a -d /new && echo found
            touch /data/f && echo written; touch /tmp/f 2>&1",
        );
        config.security.readonly_rootfs = true;
        let host_path = source.to_str().unwrap().to_owned();
        config.mounts.push(Mount { container_path: "/var/run/secrets/token".into(), host_path, ..Mount::default() });
        let sandbox = node.sandbox().await;
        let (_, log) = node.run(&sandbox, config).await;
        assert_eq!(log, "77\ntoken\nseed\nfound\nwritten\ntouch: /tmp/f: Read-only file system\n");
        assert_eq!(common::names(outside.path()), Vec::<String>::new());

        // The /etc of a node that has systemd-resolved and no file `hostname`.
        let etc = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("../run/systemd/resolve/stub-resolv.conf", etc.path().join("resolv.conf")).unwrap();
        let mut config = shell("ls /etc; test -f /etc/resolv.conf && echo found");
        let host_path = etc.path().to_str().unwrap().to_owned();
        config.mounts.push(Mount { container_path: "/etc".into(), host_path, readonly: true, ..Mount::default() });
        assert_eq!(node.run(&sandbox, config).await.1, "resolv.conf\nfound\n");
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn nothing_leaks_in_from_the_shell() {
    isolated(|| async {
        let node = Node::with_image().await;
        // SAFETY: the name outlives the call. Only this thread and its children join the keyring.
        assert!(unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, c"login".as_ptr()) } > 0);
        let mut config = node.config.clone();
        config.root = node.directory.path().join("second");
        let script = "umask 027; trap '' HUP INT; ulimit -S -n 200; ulimit -S -t 999; exec \"$@\"";
        config.shim.splice(0..0, ["/bin/bash", "-c", script, "bash"].map(Into::into));
        let core = Core::open(config.clone()).await.unwrap();
        core.images().load(&node.directory.path().join("image.tar")).unwrap();
        let node = Node { directory: tempfile::tempdir().unwrap(), config, core };
        let mut pod = node.pod("pod");
        pod.namespaces.host_network = true;
        let sandbox = node.core.run_pod_sandbox(pod).await.unwrap();
        let script = "umask; ulimit -t; test $(ulimit -n) -ge 1024 && echo files; grep SigIgn /proc/self/status";
        let (_, log) = node.run(&sandbox, shell(script)).await;
        let (limits, ignored) = log.split_once("SigIgn:\t").unwrap();
        assert_eq!(limits, "0022\nunlimited\nfiles\n");
        // The container's shell ignores SIGQUIT by itself.
        assert_eq!(u64::from_str_radix(ignored.trim(), 16).unwrap() & !(1 << (libc::SIGQUIT - 1)), 0);

        // Another user sees root's keyring only if it is that process's session keyring.
        let mut config = shell("cat /proc/keys");
        config.security.run_as_user = Some(4242);
        config.security.masked_paths.clear();
        let (_, keys) = node.run(&sandbox, config).await;
        assert!(keys.contains(" _ses: ") && !keys.contains(" login: "), "{keys}");
    });
}

#[test]
#[ignore = "needs root, busybox"]
fn devices_and_volumes_combine_as_in_runc() {
    isolated(|| async {
        let node = Node::with_image().await;
        let sandbox = node.sandbox().await;
        let dev = node.directory.path().join("dev").to_str().unwrap().to_owned();
        common::run(
            "sh",
            &["-ec", &format!("mkdir -p {dev}/inner; mknod {dev}/null c 1 3; mknod {dev}/inner/a c 1 5")],
        );
        let device = |host: &str, path: &str| Device {
            host_path: host.into(),
            container_path: path.into(),
            ..Device::default()
        };

        let mut config = shell("busybox stat -c '%n %t:%T' /dev/card/null /dev/card/inner/a /dev/full");
        config.security.privileged = true;
        config.devices = vec![device(&dev, "/dev/card"), device("/dev/full", "/dev/full")];
        assert_eq!(node.run(&sandbox, config).await.1, "/dev/card/null 1:3\n/dev/card/inner/a 1:5\n/dev/full 1:7\n");

        std::fs::create_dir(format!("{dev}/shm")).unwrap();
        let mut config = shell("touch /dev/new 2>&1; touch /dev/shm/new && /image/bin/busybox echo executed");
        config.mounts = vec![
            Mount { container_path: "/dev".into(), host_path: dev, readonly: true, ..Mount::default() },
            Mount { container_path: "/image".into(), image: IMAGE.into(), readonly: true, ..Mount::default() },
        ];
        assert_eq!(node.run(&sandbox, config).await.1, "touch: /dev/new: Read-only file system\nexecuted\n");

        let config = ContainerConfig { envs: vec![("KEY".into(), "a\0b".into())], ..shell("true") };
        let error = node.core.create_container(&sandbox, config).await.unwrap_err().to_string();
        assert!(error.contains("\"KEY\": it contains a NUL byte"), "{error}");
    });
}

/// Streams with the input `go`, and a thread that counts the output, starting late and reading slowly.
fn slow_client(tty: bool) -> (Streams, std::thread::JoinHandle<usize>) {
    let (stdin, mut input) = std::io::pipe().unwrap();
    input.write_all(b"go\n").unwrap();
    let (mut output, stdout) = std::io::pipe().unwrap();
    let reader = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(1));
        let (mut zeros, mut chunk) = (0, vec![0; 64 << 10]);
        while let length @ 1.. = output.read(&mut chunk).unwrap() {
            zeros += chunk[..length].iter().filter(|byte| **byte == 0).count();
            std::thread::sleep(Duration::from_millis(10));
        }
        zeros
    });
    (Streams { stdin: Some(stdin.into()), stdout: Some(stdout.into()), tty, ..Streams::default() }, reader)
}

#[test]
#[ignore = "needs root, busybox"]
fn slow_clients_get_every_byte() {
    isolated(|| async {
        let node = Node::with_image().await;
        let config = ContainerConfig { stdin: true, stdin_once: true, ..shell("read line; head -c 4000000 /dev/zero") };
        let id = node.start_config(&node.sandbox().await, config).await;

        // A little more than the client's pipe holds, so the command exits with output left in its terminal.
        let (streams, reader) = slow_client(true);
        let command = ["head", "-c", "68000", "/dev/zero"].map(String::from).to_vec();
        assert_eq!(node.core.exec(&id, command, streams).await.unwrap(), 0);
        assert_eq!(reader.join().unwrap(), 68_000);

        let (streams, reader) = slow_client(false);
        node.core.attach(&id, streams).await.unwrap();
        assert_eq!(reader.join().unwrap(), 4_000_000);
    });
}
