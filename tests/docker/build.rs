//! `cox build`: RUN steps, the cache, parallel stages, interruptions and the command line.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use kubelet_runtime::cgroup::Layout;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::cluster::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};
use testkit::wait_for;

use crate::build_support::{Node, succeeded};

const OFFLINE: &[&str] = &["--network", "none"];

#[test]
#[ignore = "needs root, busybox"]
fn steps_are_isolated_and_leave_no_trace_of_their_mounts() {
    let node = Node::new();
    node.write("src/file", "bound");
    node.write("src/ignored", "ignored");
    node.write(".dockerignore", "src/ignored");
    let secret = node.cluster.home().join("secret");
    fs::write(&secret, "hunter2-file").unwrap();
    let dockerfile = r#"FROM shell:dev
ARG WORD
WORKDIR /out
RUN echo $$ $WORD > pid; grep -E '^(CapEff|Seccomp):' /proc/self/status | tr -d '\t\n' > status; \
    cat /proc/keys /proc/timer_list > masked; grep extra /etc/hosts | tr '\t' ' ' > hosts; \
    ip -4 -o address | wc -l > addresses; ! mount -t tmpfs none /tmp
RUN --network=none ip -4 -o address | wc -l > addresses-none
RUN --mount=type=secret,id=file,uid=9 --mount=type=secret,id=variable,env=TOKEN --mount=type=secret,id=absent \
    --mount=type=cache,target=/cache/deep --mount=type=tmpfs,target=/scratch \
    --mount=source=src,target=/src,rw --mount=from=shell:dev,source=/etc/group,target=/etc/other <<END
set -e
echo $TOKEN | cat /run/secrets/file - | tr -d '\n' | wc -c > secret-bytes
stat -c '%a %u' /run/secrets/* > secret-mode
stat -f -c %T /run/secrets/file > secret-fs
ls /src > bound; echo changed > /src/file; touch /scratch/x /cache/deep/x
! touch /etc/other
END
RUN <<END
#!/bin/sh
echo script > script
END
RUN rm /bin/vi; chmod 777 .; sleep 1000 &
USER nobody
RUN id -u > user
"#;
    let file_secret = format!("id=file,src={}", secret.display());
    let mut command = node.command(dockerfile, &["--secret", &file_secret, "--secret", "id=variable,env=VALUE"]);
    command.args(["--build-arg", "WORD", "--add-host", "extra:192.0.2.1"]).env("VALUE", "hunter2-env").env("WORD", "w");
    let built = succeeded(command.output().unwrap());
    let expected = "addresses=2 addresses-none=1 bound=file hosts=192.0.2.1 extra masked= pid=1 w script=script \
                    secret-bytes=23 secret-fs=tmpfs secret-mode=400 9 status=CapEff:00000000a80425fbSeccomp:2 \
                    user=65534[65534:65534]";
    assert_eq!(node.tree(&built.id, "out"), expected);
    assert_eq!(fs::read_to_string(node.context.join("src/file")).unwrap(), "bound");
    let view = node.view(&built.id);
    for path in ["run", "cache", "scratch", "src", "etc/other", "etc/hosts", "etc/resolv.conf", "dev/pipes", "bin/vi"] {
        assert!(view.path().join(path).symlink_metadata().is_err(), "{path} is in the image");
    }

    // A changed secret keeps the cache.
    fs::write(&secret, "hunter2-other").unwrap();
    assert_eq!(succeeded(command.output().unwrap()).id, built.id);
    let error = node.fail("FROM shell:dev\nRUN --mount=type=secret,id=absent,required true\n", OFFLINE);
    assert!(error.contains("secret absent: not found"), "{error}");
    assert!(node.fail("FROM shell:dev\nRUN --network=host true\n", &[]).contains("--network host"));
    let host = node.build("FROM shell:dev\nRUN --network=host ip -o address > /addresses\n", &["--network", "host"]);
    assert!(node.read(&host.id, "addresses").contains(&node.cluster.network.ip));
    let error = node.fail("FROM shell:dev\nRUN [\"missing\"]\n", OFFLINE);
    assert!(error.contains("Dockerfile:2: RUN [\"missing\"]: cannot start the command: exec: "), "{error}");
}

#[test]
#[ignore = "needs root, busybox"]
fn mounts_can_be_inside_a_read_only_bind_mount() {
    let node = Node::new();
    node.write("file", "bound");
    let dockerfile = "FROM shell:dev\nWORKDIR /src\n\
        RUN --mount=type=cache,target=target/debug,sharing=private --mount=target=. --mount=type=tmpfs,target=tmp \
            --mount=type=secret,id=token,target=config/token \
            touch target/debug/x tmp/x && ! touch x && cat file config/token > /seen && df -k /dev/shm > /shm\n";
    let arguments = ["--network=none", "--shm-size=200m", "--secret=id=token,env=TOKEN"];
    let built = succeeded(node.command(dockerfile, &arguments).env("TOKEN", "+secret").output().unwrap());
    assert_eq!((node.read(&built.id, "seen"), node.tree(&built.id, "src")), ("bound+secret".to_owned(), String::new()));
    assert!(node.read(&built.id, "shm").contains(" 204800 "));
    assert_eq!(fs::read_dir(&node.context).unwrap().count(), 1);
}

#[test]
#[ignore = "needs root, busybox"]
fn the_cache_depends_on_content_and_is_bounded() {
    let node = Node::new();
    node.write("input", "1a");
    node.write("other", "1");
    let dockerfile = "FROM shell:dev AS first\nCOPY input /\nRUN head -c 1 input > digit\n\
                      FROM shell:dev\nCOPY --from=first digit /\n\
                      RUN --mount=type=cache,target=/c cat digit >> /c/all; cat /c/all > all\nCMD true\n";
    let build = |arguments: &[&str]| node.build(dockerfile, &[OFFLINE, arguments].concat());
    let first = build(&[]);
    assert_eq!(first.cached(), [0; 0]);
    node.shell("touch -d 2001-01-01 input; echo 2 > other");
    let again = build(&[]);
    assert_eq!((again.cached(), &again.id), (vec![2, 3, 5, 6], &first.id));

    // The size and the modification time stay the same. Only the first stage's output decides about the second.
    node.shell("printf 1b > input; touch -d 2001-01-01 input");
    let edited = build(&[]);
    assert_eq!((edited.cached(), &edited.id), (vec![5, 6], &first.id));
    node.shell("printf 2b > input; touch -d 2001-01-01 input");
    assert_eq!(node.read(&build(&[]).id, "all"), "12");
    node.shell("chmod +x input");
    assert_eq!(build(&[]).cached(), [5, 6]);
    let fresh = build(&["--no-cache"]);
    assert_eq!((fresh.cached(), node.read(&fresh.id, "all")), (vec![], "2".to_owned()));

    // What a power cut leaves: empty files, and a cache mount that was not synced.
    for directory in ["builder/steps", "builder/memo"] {
        for name in node.state(directory) {
            fs::write(node.cluster.dir.join(directory).join(name), "").unwrap();
        }
    }
    let mount = node.cluster.dir.join("builder/mounts").join(&node.state("builder/mounts")[0]);
    fs::write(mount.join("unsynced-earlier-boot"), "").unwrap();
    let recovered = build(&["-t", "kept"]);
    assert_eq!((recovered.cached(), node.read(&recovered.id, "all")), (vec![], "2".to_owned()));

    let cox = |words: &[&str]| run(&mut node.cluster.cox(&[&["builder"], words].concat())).unwrap();
    let usage = cox(&["usage"]);
    assert!(
        usage.contains("cache mount /c") && usage.contains("COPY input /") && usage.contains("of 9.3 GiB"),
        "{usage}"
    );
    assert!(cox(&["prune", "--unused-for", "24h"]).starts_with("removed 0 records"));

    // Each stage has a layer of 100 kB that no image uses.
    let large = |name: &str| {
        node.write("large", &name.repeat(100_000));
        node.build("FROM scratch AS large\nCOPY large other /\nFROM scratch\nCOPY --from=large other /\n", &[]).cached()
    };
    cox(&["limit", "250kB"]);
    assert_eq!([large("a"), large("b"), large("a"), large("c")], [vec![], vec![4], vec![2, 4], vec![4]]);
    assert_eq!(node.state("builder/mounts"), [""; 0]);
    assert_eq!([large("a"), large("b")], [vec![2, 4], vec![4]]);
    let pruned = cox(&["prune"]);
    assert!(pruned.contains("freed 195.3 KiB"), "{pruned}");
    assert_eq!(large("b"), [0; 0]);
    assert_eq!(node.read("kept", "all"), "2");
}

#[test]
#[ignore = "needs root, busybox"]
fn stages_run_in_parallel_and_the_first_failure_ends_the_others() {
    let node = Node::new();
    // Each stage waits for a file of the other, so neither can finish alone.
    let meet = |own: &str, other: &str, then: &str| {
        format!(
            "FROM shell:dev AS {own}\nRUN --mount=type=cache,target=/c touch /c/{own}; \
             for i in $(seq 2400); do test -e /c/{other} && break; sleep 0.05; done; test -e /c/{other} && {then}\n"
        )
    };
    let join = |a: &str, b: &str| format!("FROM scratch\nCOPY --from={a} /out /{a}\nCOPY --from={b} /out /{b}\n");
    let unused = "FROM missing AS unused\nRUN false\n".to_owned();
    let dockerfile = [meet("a", "b", "echo a > out"), meet("b", "a", "echo b > out"), unused, join("a", "b")];
    assert_eq!(node.tree(&node.build(&dockerfile.concat(), OFFLINE).id, ""), "a=a b=b");

    let dockerfile = [meet("c", "d", "sleep 100000"), meet("d", "c", "seq 100 && exit 3"), join("c", "d")];
    let error = node.fail(&dockerfile.concat(), &["-q", "--network", "none"]);
    assert!(error.starts_with("error: Dockerfile:4: RUN ") && error.contains("exit code 3"), "{error}");
    assert!(error.ends_with("  | 99\n  | 100\n") && !error.contains("| 50\n"), "{error}");
    assert_eq!(node.state("builder/runs"), [""; 0]);

    // Concurrent builds take turns with a locked cache: mkdir fails while another step is inside.
    let locked = "FROM shell:dev\nARG N\n\
                  RUN --mount=type=cache,target=/c,sharing=locked mkdir /c/inside && sleep 0.2 && rm -r /c/inside\n";
    let builds = ["N=1", "N=2", "N=3"].map(|argument| {
        let mut command = node.command(locked, &["--network", "none", "--build-arg", argument]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    });
    for build in builds {
        succeeded(build.wait_with_output().unwrap());
    }
}

/// Starts a build whose second step never ends. Returns when that runs, with the build's cgroup.
fn start_endless(node: &Node) -> (Child, String) {
    let dockerfile = "FROM shell:dev\nRUN touch done\n\
                      RUN --mount=type=secret,id=A --mount=type=secret,id=A,env=B echo running; sleep 100000\n";
    let mut command = node.command(dockerfile, &["--network", "none", "--secret", "id=A"]);
    let mut child = command.env("A", "hunter2").stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("| running")));
    let runs = node.state("builder/runs");
    assert_eq!(runs.len(), 1);
    // The first step's sandbox is removed in the background.
    let sandboxes = format!("builder/runs/{}/sandboxes", runs[0]);
    wait_for("one sandbox to remain", TIMEOUT, || Ok((node.state(&sandboxes).len() == 1).then_some(()))).unwrap();
    (child, format!("cox-build-{}", runs[0]))
}

/// The shims and containers below a process.
fn descendants(pid: &str) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists: String = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists.split_whitespace().flat_map(|child| [vec![child.to_owned()], descendants(child)].concat()).collect()
}

fn wait_until_ended(pids: &[String]) {
    // A zombie has no command line.
    let has_ended = |pid: &String| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
    wait_for("the build's processes to end", TIMEOUT, || Ok(pids.iter().all(has_ended).then_some(()))).unwrap();
}

#[test]
#[ignore = "needs root, busybox"]
fn an_interrupted_build_leaves_nothing_behind() {
    let node = Node::new();
    let (layout, directory) = (Layout::detect().unwrap(), node.cluster.dir.to_str().unwrap());
    let has_cgroup = |cgroup: &str| layout.all_directories(cgroup).iter().any(|path| path.exists());
    for (signal, code) in [(Signal::SIGINT, Some(130)), (Signal::SIGTERM, Some(143)), (Signal::SIGKILL, None)] {
        let (mut child, cgroup) = start_endless(&node);
        let processes = descendants(&child.id().to_string());
        assert!(processes.len() >= 3 && has_cgroup(&cgroup), "{processes:?}");
        assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(directory));
        let found = Command::new("grep").args(["-rl", "-D", "skip", "hunter2", directory]).output().unwrap();
        assert_eq!((found.status.code(), String::from_utf8(found.stdout).unwrap()), (Some(1), String::new()));

        kill(Pid::from_raw(child.id().try_into().unwrap()), signal).unwrap();
        assert_eq!(child.wait().unwrap().code(), code);
        wait_until_ended(&processes);
        if signal == Signal::SIGKILL {
            assert_eq!(node.build("FROM shell:dev\nRUN touch done\n", OFFLINE).cached(), [2]);
        }
        assert!(!has_cgroup(&cgroup), "{signal}");
        assert_eq!([node.state("builder/runs"), node.state("runtime/tmp")].concat(), [""; 0], "{signal}");
    }
    let (mut child, cgroup) = start_endless(&node);
    let processes = descendants(&child.id().to_string());
    run(&mut node.cluster.cox(&["reset", "--yes"])).unwrap();
    wait_until_ended(&processes);
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(!has_cgroup(&cgroup) && !node.cluster.dir.exists());
}

#[test]
#[ignore = "needs root, busybox, registry"]
fn the_command_line_works_like_that_of_docker() {
    let node = Node::new();
    let cox = |words: &[&str]| {
        let mut command = node.cluster.cox(&[&["build"], words].concat());
        command.current_dir(&node.context);
        command
    };
    let fails = |words: &[&str], expected: &str| {
        let error = format!("{:#}", run(&mut cox(words)).unwrap_err());
        assert!(error.contains(expected), "{words:?}: {error}");
    };
    fails(&["."], "has no Dockerfile or Containerfile");
    node.write("Containerfile", "FROM scratch AS one\nCOPY *.txt /\nFROM one\nCOPY .dockerignore /\n");
    node.write(".dockerignore", "a.txt");
    node.shell("printf a > a.txt; printf b > b.txt; cp Containerfile other; echo b.txt > other.dockerignore");

    let words = ["-q", "-t", "app", "-t", "team/app:2", "--target", "one", "--label", "a=b", "--iidfile", "id", "."];
    let output = cox(&words).output().unwrap();
    let id = fs::read_to_string(node.context.join("id")).unwrap();
    assert_eq!((String::from_utf8(output.stdout).unwrap(), output.stderr), (format!("{id}\n"), Vec::new()));
    assert_eq!([node.tree("app", ""), node.tree("team/app:2", "")], ["b.txt=b"; 2]);
    assert_eq!(node.store().document(&id).unwrap().config.labels["a"], "b");
    let other = succeeded(cox(&["-f", "other", "--target", "one", "."]).output().unwrap());
    assert_eq!(node.tree(&other.id, ""), "a.txt=a");

    let mut piped = cox(&["-q", "-f", "-", "."]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    piped.stdin.take().unwrap().write_all(b"FROM app\nCOPY b.txt /c.txt\n").unwrap();
    assert_eq!(node.tree(&succeeded(piped.wait_with_output().unwrap()).id, ""), "b.txt=b c.txt=b");

    fails(&["-t", "UPPER", "--iidfile", "id", "."], "invalid tag \"UPPER\"");
    assert!(!node.context.join("id").exists());
    fails(&["--platform", "linux/s390x", "."], "cannot build for linux/s390x");
    fails(&["--secret", "id=a,src=missing", "."], "secret a: read missing");
    fails(&["Containerfile"], "is not a directory");
    fails(&["https://git.invalid/repository.git"], "must be a local directory");
    node.shell("mkdir linked; ln -s ../Containerfile linked/Dockerfile");
    fails(&["linked"], "missing or outside linked");

    let _registry = Registry::start(&node.cluster.network, node.cluster.home()).unwrap();
    let mirror = format!("--registry-mirror=docker.io=http://{ADDRESS}");
    let (push, from) = (["--push", "-t", &format!("{ADDRESS}/library/base")], "FROM base\nLABEL a=b\n");
    node.build("FROM scratch\nCOPY b.txt /old\n", &push);
    assert_eq!(node.tree(&node.build(from, &[&mirror]).id, ""), "old=b");
    node.build("FROM scratch\nCOPY b.txt /new\n", &push);
    assert_eq!(node.tree(&node.build(from, &[&mirror]).id, ""), "old=b");
    assert_eq!(node.tree(&node.build(from, &[&mirror, "--pull"]).id, ""), "new=b");
}
