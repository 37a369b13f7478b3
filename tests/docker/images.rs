//! Docker's image, build and volume commands.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, Result};
use testkit::cluster::PATIENCE as TIMEOUT;
use testkit::docker::Docker;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};
use testkit::{Cluster, Image, debian, images, wait_for};

use crate::COX;

/// Runs a shell command line, in the test's folder.
fn shell(docker: &Docker, line: &str) -> Result<String> {
    run(docker.program("sh").args(["-ec", line]))
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

#[test]
#[ignore = "needs root, busybox, docker, registry, skopeo"]
fn images_are_pulled_tagged_committed_saved_and_removed() -> Result<()> {
    let cluster = Cluster::prepare(COX, &[])?;
    let registry = Registry::start(&cluster.network, cluster.home())?;
    registry.push(&cluster.network, &images::shell()?, "library/nginx:latest", cluster.home())?;
    run(&mut cluster.cox(&["docker-env", &format!("--registry-mirror=docker.io=http://{ADDRESS}")]))?;
    let docker = Docker::of(&cluster)?;

    assert_has(
        &docker.run(&["pull", "nginx"])?,
        &["Pulling from library/nginx", "Digest: sha256:", "Downloaded newer"],
    );
    assert_has(&docker.run(&["pull", "nginx"])?, &["Image is up to date for nginx:latest"]);
    assert_has(&docker.fail(&["pull", "nginx:custom"])?, &["No such image: nginx:custom", "not found"]);
    let remote = "curl -sS --unix-socket ${DOCKER_HOST#unix://} http://engine/distribution/library/nginx:latest/json";
    assert_has(&shell(&docker, remote)?, &["\"digest\":\"sha256:", "\"os\":\"linux\""]);
    let id = docker.run(&["images", "-q"])?.trim().to_owned();
    assert_has(&docker.run(&["image", "history", "nginx"])?, &[&id]);
    docker.run(&["tag", "nginx", "copy:1"])?;
    assert_eq!(docker.run(&["images", "--format={{.Repository}}:{{.Tag}}", "cop*"])?, "copy:1\n");
    assert_has(&docker.fail(&["rmi", &id])?, &["must be forced", "multiple repositories"]);
    assert_eq!(docker.run(&["rmi", "copy:1"])?, "Untagged: copy:1\n");

    docker.run(&["run", "-d", "--name=web", "-eA=1", "nginx", "sleep", "3600"])?;
    assert_has(&docker.fail(&["rmi", "nginx"])?, &["must force"]);
    assert_has(&docker.fail(&["rmi", "-f", &id])?, &["cannot be forced", "running container"]);
    docker.run(&["exec", "web", "sh", "-c", "echo changed > /new; rm /etc/group"])?;
    docker.run(&[
        "commit",
        "-c",
        r#"CMD ["sh", "-c", "cat /new; echo $A; ls /etc/g* || true"]"#,
        "web",
        "nginx:mine",
    ])?;
    assert_eq!(docker.inspect("web")?["State"]["Status"], "running");
    assert_eq!(docker.inspect("nginx:mine")?["Parent"], docker.inspect("nginx")?["Id"]);
    shell(&docker, "docker export web | docker import -c 'CMD cat /new' - flat; docker rm -f web")?;
    assert_eq!(docker.run(&["run", "--rm", "flat"])?, "changed\n");

    shell(&docker, "docker save nginx -o saved.tar")?;
    assert_has(&docker.run(&["system", "df"])?, &["Images", "Build Cache"]);
    assert_has(&docker.run(&["image", "prune", "-af"])?, &["untagged: nginx:mine", &format!("deleted: sha256:{id}")]);
    assert_eq!(docker.run(&["images", "-aq"])?, "");
    assert_has(&docker.run(&["load", "-i", "saved.tar"])?, &["Loaded image: nginx:latest", "Loaded image: nginx:mine"]);
    assert_eq!(docker.run(&["run", "--rm", "nginx:mine"])?, "changed\n1\n");
    assert_has(&docker.fail(&["load", "-i", "registry.yml"])?, &["load images"]);

    let until = format!("--until={}", jiff::Timestamp::now());
    let events = docker.run(&["events", "--since=1h", &until, "-ftype=image", "--format={{.Action}}"])?;
    assert!(events.starts_with("pull\npull\ntag\nuntag\n") && events.ends_with("load\n"), "{events}");
    Ok(())
}

#[test]
#[ignore = "needs root, busybox, docker, registry"]
fn a_private_registry_runs_as_a_container() -> Result<()> {
    let cluster = Cluster::prepare(COX, &[])?;
    let docker = Docker::of(&cluster)?;
    // The password of `user` is `secret`.
    let users = b"user:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";
    let config = "version: 0.1\nstorage: {filesystem: {rootdirectory: /data}}\nhttp: {addr: ':5000'}\n\
                  auth: {htpasswd: {realm: test, path: /users}}\n";
    let image = Image::named("docker.io/library/registry:latest").file("/config.yml", config.as_bytes(), 0o644);
    let image = image.file("/users", users, 0o644).command(&["/usr/bin/docker-registry", "serve", "/config.yml"]);
    cluster.load(&debian::with_programs(image, &["/usr/bin/docker-registry".into()])?)?;
    cluster.load(&Image::named("docker.io/library/nginx:latest").busybox()?)?;
    let id = docker.inspect("nginx")?["Id"].clone();

    docker.run(&["run", "-d", "-p", "5000:5000", "registry"])?;
    wait_for("the registry", TIMEOUT, || shell(&docker, "curl --silent http://localhost:5000/v2/").map(Some))?;
    docker.run(&["tag", "nginx", "localhost:5000/nginx:custom"])?;
    assert_has(&docker.fail(&["push", "localhost:5000/nginx:custom"])?, &["401"]);
    assert_has(&docker.fail(&["login", "-uuser", "-pwrong", "localhost:5000"])?, &["401"]);
    assert_has(&docker.run(&["login", "-uuser", "-psecret", "localhost:5000"])?, &["Login Succeeded"]);
    assert_has(&docker.run(&["push", "localhost:5000/nginx:custom"])?, &["Pushed", "custom: digest: sha256:"]);
    assert_has(&docker.fail(&["push", "localhost:5000/nginx:other"])?, &["tag does not exist"]);
    docker.run(&["rmi", "-f", id.as_str().context("no ID")?])?;

    docker.fail(&["pull", "nginx:custom"])?;
    fs::write(cluster.home().join("Dockerfile"), "FROM localhost:5000/nginx:custom\nUSER 1\n")?;
    shell(&docker, "docker build - < Dockerfile")?;
    docker.run(&["pull", "localhost:5000/nginx:custom"])?;
    assert_eq!(docker.inspect("localhost:5000/nginx:custom")?["Id"], id);
    Ok(())
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn builds_use_the_classic_endpoint() -> Result<()> {
    let cluster = Cluster::prepare(COX, &[])?;
    let docker = Docker::of(&cluster)?;
    cluster.load(&images::shell()?)?;
    let app = cluster.home().join("app");
    fs::create_dir(&app)?;
    let dockerfile = "FROM shell:dev AS good\nARG WORD\nCOPY . /app\nRUN echo said $WORD | tee /app/word\n\
                      FROM good AS bad\nRUN exit 7\nFROM good\nRUN echo waiting; sleep 3600\n";
    for (name, content) in [("Dockerfile", dockerfile), (".dockerignore", "*\n!file\n"), ("file", ""), ("log", "")] {
        fs::write(app.join(name), content)?;
    }
    let build = ["build", "-t", "app", "--target=good", "--build-arg=WORD=hi", "--label=a=b", "--compress", "app"];
    assert_has(&docker.run(&build)?, &["Step 1/", "said hi\n", "Successfully built", "Successfully tagged app:latest"]);
    assert_eq!(docker.run(&["run", "--rm", "app", "ls", "-A", "/app"])?, "file\nword\n");
    assert_has(&docker.run(&build)?, &["Using cache"]);
    let id = docker.run(&[&build[..], &["-q"]].concat())?;
    assert_eq!(docker.run(&["images", "-q", "--no-trunc", "--filter=label=a=b"])?, id);

    assert_eq!(docker.command(&["build", "--target=bad", "app"]).output()?.status.code(), Some(7));
    assert_has(
        &docker.fail(&["build", "--cpuset-cpus=0", "--target=good", "app"])?,
        &["--cpuset-cpus is not supported"],
    );

    let log = cluster.home().join("build.log");
    let mut client = docker.command(&["build", "app"]).stdout(fs::File::create(&log)?).stderr(Stdio::null()).spawn()?;
    wait_for("the last step", TIMEOUT, || Ok(fs::read_to_string(&log)?.contains("\nwaiting\n").then_some(())))?;
    let runs = || Ok::<_, std::io::Error>(fs::read_dir(cluster.dir.join("builder/runs"))?.count());
    assert_ne!(runs()?, 0);
    client.kill()?;
    client.wait()?;
    wait_for("the abandoned build to end", TIMEOUT, || Ok((runs()? == 0).then_some(())))?;

    docker.run(&["builder", "prune", "-af"])?;
    assert_has(&docker.run(&build)?, &["said hi\n"]);
    Ok(())
}

#[test]
#[ignore = "needs root, busybox, docker"]
fn volumes_are_populated_shared_and_pruned() -> Result<()> {
    let mut cluster = Cluster::prepare(COX, &[])?;
    let docker = Docker::of(&cluster)?;
    cluster.load(&images::shell()?.file("/app/deep/seed", b"from the image\n", 0o640))?;

    docker.run(&["volume", "create", "--label=team=a", "data"])?;
    let mount = "--mount=source=data,target=/app";
    docker.run(&["run", "--name=writer", mount, "shell:dev", "sh", "-c", "echo written >> /app/new"])?;
    let read = docker.run(&["run", "--rm", "-vdata:/other", "shell:dev", "cat", "/other/deep/seed", "/other/new"])?;
    assert_eq!(read, "from the image\nwritten\n");
    let path = docker.run(&["volume", "inspect", "--format={{.Mountpoint}}", "data"])?;
    assert_eq!(fs::read_to_string(format!("{}/new", path.trim()))?, "written\n");

    // Containers find their volumes again when the engine starts, also in a data directory that was moved.
    run(&mut cluster.cox(&["docker-engine", "stop"]))?;
    let moved = cluster.home().join("moved");
    fs::rename(&cluster.dir, &moved)?;
    cluster.dir = moved;
    let docker = Docker::of(&cluster)?;
    let list = |filter: &str| docker.run(&["volume", "ls", "-q", "--filter", filter]);
    docker.run(&["start", "--attach", "writer"])?;
    assert_eq!(fs::read_to_string(cluster.dir.join("docker/volumes/data/_data/new"))?, "written\nwritten\n");
    assert_has(&docker.fail(&["volume", "rm", "-f", "data"])?, &["volume is in use"]);
    assert_eq!((list("label=team=a")?.as_str(), list("dangling=true")?.as_str()), ("data\n", ""));
    docker.run(&["rm", "-v", "writer"])?;

    let anonymous = docker.run(&["volume", "create"])?;
    // A container that mounts it by name does not take it along.
    docker.run(&["run", "--rm", &format!("-v{}:/data", anonymous.trim()), "shell:dev", "true"])?;
    assert_has(&docker.run(&["volume", "prune", "-f"])?, &[&anonymous]);
    assert_eq!(list("dangling=true")?, "data\n");
    assert_has(&docker.run(&["volume", "prune", "-af"])?, &["data\n"]);
    assert_has(&docker.fail(&["volume", "inspect", "data"])?, &["no such volume"]);

    let folder = cluster.home().join("folder");
    fs::create_dir(&folder)?;
    docker.run(&["volume", "create", "-otype=none", "-oo=bind", &format!("-odevice={}", folder.display()), "data"])?;
    docker.run(&["run", "--rm", mount, "shell:dev", "true"])?;
    docker.run(&["volume", "rm", "data"])?;
    assert!(folder.join("deep/seed").exists());
    assert_has(&docker.fail(&["volume", "create", "-osize=1g"])?, &["not supported"]);
    assert_has(&docker.fail(&["volume", "create", "../a"])?, &["invalid characters"]);
    Ok(())
}
