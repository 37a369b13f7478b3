//! Isolated builds and sandboxed programs: users, limits, the cache, images and the network.

#[allow(dead_code, clippy::panic)]
#[path = "../docker/build_support.rs"]
mod build_support;

use std::fs;
use std::path::Path;
use std::process::Command;

use build_support::{Node, succeeded};
use nix::sched::{CloneFlags, setns};
use testkit::cluster::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Network, Service, wait_for};

const OFFLINE: &[&str] = &["--isolate", "--network=none"];

fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[test]
#[ignore = "needs root, busybox"]
fn isolated_steps_have_own_users_limits_and_caches() {
    let node = Node::new();
    node.write("file", "bound");
    let dockerfile = r#"FROM shell:dev
COPY --chown=7:8 file /out/copied
RUN --mount=target=/src --mount=type=tmpfs,target=/scratch --mount=type=secret,id=token,env=TOKEN <<END
set -e
cd /out; busybox xargs < /proc/self/uid_map > map; cat /src/file > /scratch/x; echo $TOKEN | cat /scratch/x - > mounts
stat -c %u:%g copied > seen; echo more >> copied; mkdir dir; touch dir/large
busybox chown 100000:42 dir/large
touch setuid; chmod 4755 setuid; mkdir home; busybox chown nobody home; rm /bin/vi
END
USER nobody
RUN touch /out/home/own
"#;
    let mut command = node.command(dockerfile, &[OFFLINE, &["--secret=id=token,env=TOKEN"]].concat());
    let built = succeeded(command.env("TOKEN", "+secret").output().unwrap());
    assert!(!built.log.contains("warning"), "a node without a cluster has no other nodes: {}", built.log);
    let expected = "copied=boundmore[7:8] dir/ dir/large=[100000:42] home/[65534:0] home/own=[65534:65534] \
        map=0 1879048192 134217728 mounts=bound+secret seen=7:8 setuid=[4755]";
    assert_eq!(node.tree(&built.id, "out"), expected);
    assert!(node.view(&built.id).path().join("bin/vi").symlink_metadata().is_err());

    let count = |word: &str, flags: &[&str]| {
        let dockerfile =
            format!("FROM shell:dev\nRUN --mount=type=cache,target=/c echo {word} >> /c/a; cat /c/a >/a\n");
        let built = node.build(&dockerfile, &[&["--network=none"], flags].concat());
        (built.cached().len(), node.read(&built.id, "a").replace('\n', ""))
    };
    let (one, two) = (["--isolate", "--cache-scope=one"], ["--isolate", "--cache-scope=two"]);
    let seen = [count("x", &[]), count("x", &one), count("x", &two), count("x", &one), count("y", &one)];
    assert_eq!(seen, [(0, "x"), (0, "x"), (0, "x"), (1, "x"), (0, "xy")].map(|(cached, text)| (cached, text.into())));

    let fill = "head -c 3m /dev/zero >";
    for (flag, steps, message) in [
        ("--memory=32m", "RUN head -c 200m /dev/zero | tail", "after it ran out of memory: the limit is 32"),
        ("--pids-limit=8", "RUN for i in $(seq 20); do sleep 1000 & done", "reached the limit of 8 processes"),
        ("--timeout=1s", "RUN sleep 1000", "the build timed out after 1s"),
        ("--disk-limit=2m", &format!("RUN {fill} /a; sleep 1000"), "the build wrote more than the limit of 2"),
        ("--disk-limit=2m", &format!("RUN --mount=type=cache,target=/big {fill} /big/a"), "wrote more than"),
        ("--disk-limit=5m", &format!("RUN {fill} /b\nRUN {fill} /c"), "the build wrote more than the limit of 5"),
        ("--no-cache", "RUN --network=host true", "an isolated build cannot use the host's network"),
    ] {
        assert_has(&node.fail(&format!("FROM shell:dev\n{steps}\n"), &[OFFLINE, &[flag]].concat()), message);
    }
    assert_has(&node.fail("FROM shell:dev\n", &["--isolate", "--network=host"]), "cannot use the host's network");
    let quota = "FROM shell:dev\nRUN cd /sys/fs/cgroup; cat cpu.max cpu/cpu.cfs_quota_us > /quota; true\n";
    assert!(node.read(&node.build(quota, &["--network=none", "--cpus=0.5"]).id, "quota").starts_with("50000"));
    let period = node.command("FROM shell:dev\n", &["--cpu-period=50000"]).output().unwrap();
    assert_has(&String::from_utf8_lossy(&period.stderr), "--cpu-quota");
    assert_eq!(node.state("builder/runs"), [""; 0]);
}

/// A mock's log has a line for each request.
pub fn mock(network: &Network, dns_address: &str, log: &Path) -> Service {
    let mut python = network.command("python3");
    let service = Service::start(python.args(["-c", include_str!("isolation_mock.py"), dns_address]), log).unwrap();
    let request = || run(network.command("curl").args(["-sf", "--noproxy", "*", "http://127.0.0.1:8080/"])).map(Some);
    wait_for("the mock", TIMEOUT, request).unwrap();
    service
}

/// Runs `command` with its own resolv.conf, and returns whether it succeeded and its standard error.
pub fn with_resolver(command: &Command, address: &str) -> (bool, String) {
    let directory = command.get_current_dir().unwrap();
    fs::write(directory.join("resolv.conf"), format!("nameserver {address}\n")).unwrap();
    let mut wrapped = Command::new("unshare");
    wrapped.args(["-m", "sh", "-c", "mount --bind resolv.conf /etc/resolv.conf && exec \"$@\"", "sh"]);
    wrapped.arg(command.get_program()).args(command.get_args()).current_dir(directory);
    wrapped.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = wrapped.output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// 172.31.98.2 and 172.31.98.4 are hosts outside that Services claim, 172.31.98.3 is another node, 172.31.98.5 is only
/// a Service's external address, and 169.254.7.7 is a link-local web and name server.
#[test]
#[ignore = "needs root, 1 node, python3"]
fn isolated_work_reaches_only_outside_hosts_and_public_images() {
    let (node, outside) = (Node::new(), Network::lonely().unwrap());
    let (inside, home) = (&node.cluster.network, node.cluster.home());
    let script = "ip address flush eth0; ip address add 172.31.98.2/24 dev out0; ip address add 172.31.98.3/24 dev out0
        ip address add 172.31.98.4/24 dev out0; ip address add 169.254.7.7/32 dev out0; ip link set out0 up";
    let link = format!("ip link add out0 type veth peer name out0 netns {}; ip link set out0 up", outside.name);
    let routes = "ip address add 172.31.98.1/24 dev out0; ip route add 169.254.7.7 dev out0";
    for (network, script) in [(inside, link.as_str()), (inside, routes), (&outside, script)] {
        run(network.command("sh").args(["-ec", script])).unwrap();
    }
    let log = home.join("node-mock.log");
    let _mocks = [mock(inside, "127.0.0.99", &log), mock(&outside, "169.254.7.7", &home.join("outside.log"))];
    let image = testkit::Image::named("docker.io/library/resolving:latest").busybox().unwrap().resolver().unwrap();
    node.cluster.load(&image).unwrap();
    node.cluster.start().unwrap();
    let other = r#"{"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "other"},
        "status": {"addresses": [{"type": "ExternalIP", "address": "172.31.98.3"}]}},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "external"},
        "spec": {"externalIPs": ["172.31.98.4"], "ports": [{"port": 81}]}}]}"#;
    fs::write(home.join("node.json"), other).unwrap();
    run(node.cluster.verb(&["create", "-f"]).arg(home.join("node.json"))).unwrap();
    let build = |text: &str, flags: &[&str]| with_resolver(&node.command(text, flags), "169.254.7.7");

    let targets = "10.96.0.1:443 169.254.7.7:8080 172-31-98-2.test:8080 172.31.98.3:8080 172.31.98.4:8080 \
        172.31.99.1:8080 host:8080";
    let probe = format!(
        "FROM resolving\nRUN for t in {targets}; do (nc -w 30 ${{t%:*}} ${{t#*:}} -e true && touch /tmp/$t) & done; \
         wait; echo reached $(ls /tmp).; grep CapEff /proc/self/status\n"
    );
    let reach = |flags: &[&str], resolver| {
        let command = node.command(&probe, &[&["--no-cache", "--add-host=host:host-gateway"], flags].concat());
        with_resolver(&command, resolver).1
    };
    let all = format!("reached {targets}.");
    wait_for("an ordinary step to reach all", TIMEOUT, || {
        let log = reach(&[], "169.254.7.7");
        anyhow::ensure!(log.contains(&all), "{log}");
        Ok(Some(()))
    })
    .unwrap();
    let isolated = reach(&["--isolate"], "169.254.7.7");
    assert_has(&isolated, "reached 172-31-98-2.test:8080 172.31.98.4:8080.");
    // The default capabilities without NET_RAW and MKNOD.
    assert_has(&isolated, "00000000a00405fb");
    let allowed = reach(&["--isolate", "--allow-range=10.96.0.0/24", "--allow-range=172.31.99.1"], "127.0.0.99");
    assert_has(&allowed, "reached 10.96.0.1:443 172-31-98-2.test:8080 172.31.98.4:8080 172.31.99.1:8080.");

    // From here on, the node's own requests to the outside host lead to the mock on the node.
    let claim = r#"{"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "claim"},
        "spec": {"externalIPs": ["172.31.98.2", "172.31.98.5"], "ports": [{"port": 8080}]}},
        {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "claim", "labels": {"kubernetes.io/service-name": "claim"}},
        "endpoints": [{"addresses": ["172.31.99.1"]}], "ports": [{"name": "", "port": 8080}]}]}"#;
    fs::write(home.join("claim.json"), claim).unwrap();
    run(node.cluster.verb(&["create", "-f"]).arg(home.join("claim.json"))).unwrap();
    let request = || run(inside.command("curl").args(["-sf", "--noproxy", "*", "http://172.31.98.5:8080/"])).map(Some);
    wait_for("the Service", TIMEOUT, request).unwrap();
    for step in ["RUN nc -w 30 172.31.98.5 8080 -e true", "ADD http://172.31.98.5:8080/file /file"] {
        let dockerfile = format!("FROM resolving\n{step}\n");
        assert!(!build(&dockerfile, &["--isolate"]).0, "{step}");
        assert!(build(&dockerfile, &["--isolate", "--allow-range=172.31.98.5"]).0, "{step}");
    }

    let requests = fs::read_to_string(&log).unwrap();
    for (url, refused) in [
        ("172.31.98.2:8080/to/172-31-98-2.test", None),
        ("rebind.test:8080/file", None),
        ("rebind.test:8080/file", Some("172.31.99.1")),
        ("172.31.98.2:8080/to/172.31.99.1", Some("172.31.99.1")),
        ("172.31.98.2:8080/to/127-0-0-1.test", Some("127.0.0.1")),
        ("[::ffff:172.31.98.3]:8080/file", Some("::ffff:172.31.98.3")),
        ("169.254.7.7:8080/file", Some("169.254.7.7")),
    ] {
        let (has_built, log) = build(&format!("FROM scratch\nADD http://{url} /file\n"), &["--isolate"]);
        assert_eq!(has_built, refused.is_none(), "{url}: {log}");
        if let Some(address) = refused {
            assert_has(&log, &format!("an isolated build cannot reach {address},"));
        }
    }
    assert_has(&build("FROM 127.0.0.1:8080/public\n", &["--isolate"]).1, "cannot reach 127.0.0.1,");
    assert_eq!(fs::read_to_string(&log).unwrap(), requests);
    let moved = build("FROM 127.0.0.2:8080/moved\n", &["--isolate", "--allow-range=127.0.0.2"]);
    assert_has(&moved.1, "cannot reach 127.0.0.1,");

    let registries = "mirrors:\n  mock.test:\n    endpoint: [\"http://127.0.0.1:8080\"]\n\
        configs:\n  \"127.0.0.1:8080\":\n    auth: {username: user, password: password}\n";
    fs::write(home.join("registries.yaml"), registries).unwrap();
    let file = format!("--private-registry={}", home.join("registries.yaml").display());
    assert!(build("FROM mock.test/private\n", &[&file]).0);
    let id = node.store().find("mock.test/private").unwrap().unwrap().0;
    let foreign = "apps.coxswain.internal/other/shop/web:1";
    let config = br#"{"os": "linux", "rootfs": {"type": "layers", "diff_ids": []}}"#;
    node.store().add_image(config, &[foreign.to_owned()], kubelet_runtime::images::Origin::Cox).unwrap();
    for (dockerfile, error) in [
        ("FROM mock.test/public", None),
        ("FROM mock.test/private", Some("pull access denied")),
        ("FROM scratch\nCOPY --from=mock.test/private / /", Some("pull access denied")),
        ("FROM mock.test/thief", Some("failed to fetch layer")),
        (&format!("FROM {id}"), Some("failed to pull")),
        (&format!("FROM {foreign}"), Some("is not an image that an App of this namespace has")),
    ] {
        let (has_built, log) = build(dockerfile, &["--isolate", &file]);
        assert_eq!(has_built, error.is_none(), "{dockerfile}: {log}");
        assert_has(&log, error.unwrap_or(""));
    }

    let script = "for host in outside 172.31.98.3 169.254.7.7 172.31.99.1; do curl -s $host:8080 || echo -n ,$?; done";
    let layout = datadir::layout::Layout::at(&node.cluster.dir).unwrap();
    let restriction = sandbox::Restriction::parse(&["172.31.98.3".to_owned()], &[]).unwrap();
    let command = sandbox::Command {
        program: "sh".into(),
        args: vec!["-c".into(), script.into()],
        hosts: vec![("outside".into(), [172, 31, 98, 2].into())],
        network: Some((docker_engine::settings::build_network(&layout), restriction)),
        ..sandbox::Command::default()
    };
    let (namespace, requests) = (inside.open().unwrap(), fs::read_to_string(&log).unwrap());
    let on_node = move || {
        setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(sandbox::run(command))
    };
    assert_eq!(String::from_utf8(std::thread::spawn(on_node).join().unwrap().unwrap().stdout).unwrap(), "hello,7,7,7");
    assert_eq!(fs::read_to_string(&log).unwrap(), requests, "the Service got a request for the outside host");
}
