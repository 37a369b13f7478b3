//! `cox image` with real tools: Debian's registry, skopeo and containerd.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use anyhow::Result;
use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::machines::Machines;
use testkit::net::run;
use testkit::{Cluster, Image, Service, containerd, wait_for};

use crate::COX;

/// The password of `user` is `secret`.
const USERS: &str = "user:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

fn start_registry(cluster: &Cluster, port: u16, with_password: bool) -> Result<Service> {
    let home = cluster.home().display();
    let mut config = format!("version: 0.1\nstorage: {{filesystem: {{rootdirectory: {home}/{port}}}}}\n");
    config += &format!("http: {{addr: '127.0.0.1:{port}'}}\n");
    if with_password {
        fs::write(cluster.home().join("users"), USERS)?;
        config += &format!("auth: {{htpasswd: {{realm: test, path: {home}/users}}}}\n");
    }
    let path = cluster.home().join(format!("{port}.yml"));
    fs::write(&path, config)?;
    let mut command = cluster.network.command("docker-registry");
    let service = Service::start(command.arg("serve").arg(&path), &path.with_extension("log"))?;
    let url = format!("http://127.0.0.1:{port}/v2/");
    wait_for("the registry", TIMEOUT, || run(cluster.network.command("curl").args(["--silent", &url])).map(Some))?;
    Ok(service)
}

/// `cox image WORDS` in the test's home directory.
fn image(cluster: &Cluster, words: &str) -> Command {
    let mut command = cluster.cox(&["image"].into_iter().chain(words.split(' ')).collect::<Vec<_>>());
    command.current_dir(cluster.home()).env_remove("DOCKER_CONFIG");
    command
}

#[track_caller]
fn assert_fails(mut command: Command, expected: &str) {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(expected), "{command:?}: {error}");
}

#[test]
#[ignore = "needs root, busybox, registry, skopeo"]
fn images_keep_their_id_through_archives_and_registries() -> Result<()> {
    let cluster = Cluster::prepare(COX, &[])?;
    let cox = |words: &str| run(&mut image(&cluster, words));
    let inspect = |name: &str| anyhow::Ok(serde_json::from_str::<Value>(&cox(&format!("inspect {name}"))?)?[0].take());
    let path = |name: &str| cluster.home().join(name);
    let _registries = (start_registry(&cluster, 5000, false)?, start_registry(&cluster, 5001, true)?);
    cluster.load(&Image::named("docker.io/library/app:1").bulk(2, 300_000, 1).command(&["serve"]))?;
    let original = inspect("app:1")?;
    let id = original["Id"].as_str().unwrap();
    assert_eq!((&original["RepoTags"][0], &original["Config"]["Cmd"][0]), (&"app:1".into(), &"serve".into()));
    let history = cox("history app:1")?;
    assert!(history.starts_with("IMAGE ") && history.contains(&id[7..19]), "{history}");
    assert!(history.contains("293.0 KiB"), "{history}");

    cox("save -o app.tar app:1")?;
    for transport in ["docker-archive", "oci-archive"] {
        let source = format!("{transport}:{}", path("app.tar").display());
        let target = format!("dir:{}", path(transport).display());
        run(cluster.network.command("skopeo").args(["copy", "--insecure-policy", &source, &target]))?;
    }
    let saved = fs::read(path("app.tar"))?;
    assert_fails(image(&cluster, "save -o app.tar app:1 missing"), "image missing not found");
    assert!(fs::read(path("app.tar"))? == saved && image(&cluster, "save app:1").output()?.stdout == saved);
    cox("rm app:1")?;
    assert_fails(image(&cluster, "inspect app:1"), "image app:1 not found");
    run(image(&cluster, "load -").stdin(fs::File::open(path("app.tar"))?))?;
    assert!(cox("ls")?.contains(&id[7..19]));

    for name in ["localhost:5000/a:1", "localhost:5000/b:1", "localhost:5001/a:1"] {
        cox(&format!("tag app:1 {name}"))?;
    }
    for (name, outcome) in [("a:1", ": pushed"), ("a:1", ": already exists"), ("b:1", ": mounted from a")] {
        let output = image(&cluster, &format!("push localhost:5000/{name}")).output()?;
        let progress = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && progress.lines().all(|line| line.ends_with(outcome)), "{progress}");
        assert!(progress.lines().count() >= 2, "{progress}");
    }
    assert_fails(image(&cluster, "push localhost:5001/a:1"), "cox image login localhost:5001");
    assert_fails(image(&cluster, "login localhost:5001"), "without a terminal");
    assert_fails(image(&cluster, "login -u user -p wrong localhost:5001"), "401 Unauthorized");
    let config = path(".docker/config.json");
    assert!(!config.exists());
    fs::create_dir(path(".docker"))?;
    fs::write(&config, r#"{"auths": {"other.lan": {"auth": "YTpi"}}, "psFormat": "x"}"#)?;
    let before: Value = serde_json::from_slice(&fs::read(&config)?)?;
    fs::write(path("password"), "secret\n")?;
    run(image(&cluster, "login -u user --password-stdin localhost:5001").stdin(fs::File::open(path("password"))?))?;
    assert_eq!(fs::metadata(&config)?.mode() & 0o777, 0o600);
    cox("push localhost:5001/a:1")?;
    for name in ["localhost:5000/b:1", "localhost:5001/a:1"] {
        cox(&format!("rm {id}"))?;
        assert!(cox(&format!("pull {name}"))?.contains(id));
    }
    cox("logout localhost:5001")?;
    assert_eq!(serde_json::from_slice::<Value>(&fs::read(&config)?)?, before);
    Ok(())
}

#[test]
#[ignore = "needs root, busybox, containerd, runc"]
fn containerd_runs_a_built_image() -> Result<()> {
    let machines = Machines::new(COX, 1)?;
    let machine = machines.machine(1);
    let (context, archive) = (machine.dir.join("context"), machine.dir.join("built.tar"));
    fs::create_dir(&context)?;
    fs::copy("/bin/busybox", context.join("busybox"))?;
    let dockerfile = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "sh", "-c", "busybox --install -s /bin && mkdir -p /d/dir && touch /d/gone /d/dir/old"]
RUN rm -r /d/gone /d/dir && mkdir /d/dir && echo built > /d/dir/new && ln /d/dir/new /d/link && chown 7 /d/link
CMD find /d | sort && stat -c '%h %u' /d/dir/new && cat /d/link
"#;
    fs::write(context.join("Dockerfile"), dockerfile)?;
    run(&mut machines.cox(1, &["build", "-t", "built:1", "--network=none", &context.to_string_lossy()])?)?;
    run(&mut machines.cox(1, &["image", "save", "-o", &archive.to_string_lossy(), "built:1"])?)?;
    let _containerd = containerd::start(machine)?;
    containerd::load(machine, &archive)?;
    let output = containerd::ctr(machine, &["run", "--rm", "docker.io/library/built:1", "built"])?;
    assert_eq!(output, "/d\n/d/dir\n/d/dir/new\n/d/link\n2 7\nbuilt\n");
    Ok(())
}
