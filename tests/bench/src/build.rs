//! `cargo xtask bench build`: builds beside buildah, `docker run` beside podman, and the time from an edit to its
//! response.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use testkit::docker::Docker;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run as execute;
use testkit::{Image, Machines, toolchains};

use crate::table;

/// Each figure is the median of this many runs, after one that is not counted.
const ROUNDS: usize = 9;
/// The number and size of the data files in the build context.
const FILES: usize = 200;
const FILE_BYTES: usize = 10_000;

/// The goals: a share of buildah's time, and milliseconds.
const MAX_COLD_SHARE: f64 = 0.5;
const MAX_REBUILD_MS: f64 = 100.0;
const MAX_RUN_MS: f64 = 50.0;
const MAX_EDIT_MS: f64 = 2000.0;

const SOURCE: &str = "#include <stdio.h>\nint main(void) { return puts(\"hello\") < 0; }\n";

/// Two stages and three RUN steps, of which only the compiler does real work.
const DOCKERFILE: &str = r#"FROM docker.io/library/debian:latest AS compile
WORKDIR /src
COPY hello.c .
RUN gcc -static hello.c -o hello

FROM docker.io/library/busybox:latest
RUN mkdir -p /app/cache && echo 'app:x:1000:1000::/app:/bin/sh' >> /etc/passwd
WORKDIR /app
COPY data data
COPY --from=compile /src/hello .
RUN ./hello > data/index.html
COPY version data/
ENV MODE=production
EXPOSE 8080
CMD ["httpd", "-f", "-p", "8080", "-h", "/app/data"]
"#;

const APP: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec: {containers: [{name: app, image: app, imagePullPolicy: Never}]}
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec: {selector: {app: app}, ports: [{port: 80, targetPort: 8080}]}
";

/// Prints each median in milliseconds. Everything runs on one machine of [`Machines`], with the base images present.
pub fn run(cox: &Path) -> Result<()> {
    let mut versions = Vec::new();
    for program in ["buildah", "podman"] {
        let version = execute(Command::new(program).arg("--version"))
            .with_context(|| format!("{program} is missing; install Debian's package {program}"))?;
        versions.push(format!("{program} {}", version.split_whitespace().nth(2).unwrap_or_default()));
    }
    let machines = Machines::new(cox, 1)?;
    let context = machines.home().join("context");
    write_context(&context)?;
    load_bases(&machines, &context)?;
    let directory = context.to_str().context("the context's path is not UTF-8")?;
    let build = |flags: &[&str]| machines.cox(1, &[&["build", "-t", "app", directory], flags].concat());
    let buildah = |flags: &[&str]| {
        reference(&machines, "buildah", &[&["build", "--layers", "-t", "app"], flags, &[directory]].concat())
    };

    table::header(&["Measure", "Coxswain", &versions.join(", "), "Ratio", "Goal"]);
    let cold_goal =
        |ours, theirs| table::goal(&format!("{MAX_COLD_SHARE} of the reference"), ours <= MAX_COLD_SHARE * theirs);
    compare("Cold build", cold_goal, || build(&["--no-cache"]), || buildah(&["--no-cache"]))?;
    compare("Unchanged rebuild", |ours, _| table::at_most(ours, MAX_REBUILD_MS, "ms"), || build(&[]), || buildah(&[]))?;

    let exports = execute(machines.cox(1, &["docker-env"])?.env("SHELL", "/bin/sh"))?;
    let docker = Docker::new(machines.kubectl()?.entry, &exports, machines.home())?;
    let words = ["run", "--rm", "docker.io/library/busybox:latest", "true"];
    let run_goal = |ours, _| table::at_most(ours, MAX_RUN_MS, "ms");
    compare(
        "`docker run --rm IMAGE true`",
        run_goal,
        || Ok(docker.command(&words)),
        || reference(&machines, "podman", &words),
    )?;
    let floor = median(|_| time(docker.command(&["--version"])))?;
    table::row(&["Of that, starting the CLI", &table::quantity(floor, "ms"), "", "", ""]);

    let edit = edit_to_response(&machines, &context, || build(&[]))?;
    let goal = table::at_most(edit, MAX_EDIT_MS, "ms");
    table::row(&["Edit, build, restart, new response", &table::quantity(edit, "ms"), "", "", &goal]);
    Ok(())
}

fn write_context(context: &Path) -> Result<()> {
    fs::create_dir_all(context.join("data")).context("create the build context")?;
    let data = (0..FILES).map(|number| (format!("data/{number}"), format!("{number:>9}\n").repeat(FILE_BYTES / 10)));
    let others = [("Dockerfile", DOCKERFILE), ("hello.c", SOURCE), ("version", "initial")];
    for (name, content) in data.chain(others.map(|(name, content)| (name.to_owned(), content.to_owned()))) {
        fs::write(context.join(&name), content).with_context(|| format!("write {name}"))?;
    }
    Ok(())
}

fn load_bases(machines: &Machines, context: &Path) -> Result<()> {
    let file = machines.home().join("base.tar");
    let path = file.to_string_lossy();
    let busybox = Image::named("docker.io/library/busybox:latest").busybox()?;
    for image in [toolchains::gcc(&context.join("hello.c"))?, busybox] {
        image.write(&file)?;
        execute(&mut machines.cox(1, &["image", "load", &path])?)?;
        execute(&mut reference(machines, "podman", &["load", "--input", &path])?)?;
    }
    Ok(())
}

/// buildah or podman on the machine, with overlay storage beside our data directory.
fn reference(machines: &Machines, program: &str, words: &[&str]) -> Result<Command> {
    let mut command = machines.machine(1).command(program)?;
    // Debian's crun refuses machines that have both cgroup versions.
    command.env("BUILDAH_RUNTIME", "runc").args((program == "podman").then_some("--runtime=runc"));
    command.arg("--root").arg(machines.home().join("containers"));
    command.args(["--runroot=/run/containers", "--storage-driver=overlay", "--cgroup-manager=cgroupfs"]).args(words);
    Ok(command)
}

/// `goal` gets our milliseconds and theirs, and returns its cell.
fn compare(
    name: &str,
    goal: impl Fn(f64, f64) -> String,
    ours: impl Fn() -> Result<Command>,
    theirs: impl Fn() -> Result<Command>,
) -> Result<()> {
    let (ours, theirs) = (median(|_| time(ours()?))?, median(|_| time(theirs()?))?);
    let [own, other] = [ours, theirs].map(|time| table::quantity(time, "ms"));
    table::row(&[name, &own, &other, &table::number(theirs / ours), &goal(ours, theirs)]);
    Ok(())
}

fn time(mut command: Command) -> Result<Duration> {
    let start = Instant::now();
    execute(&mut command)?;
    Ok(start.elapsed())
}

/// In milliseconds. `measure` gets the number of the round.
fn median(measure: impl FnMut(usize) -> Result<Duration>) -> Result<f64> {
    let mut times = (0..=ROUNDS).map(measure).collect::<Result<Vec<_>>>()?.split_off(1);
    times.sort();
    Ok(times[ROUNDS / 2].as_secs_f64() * 1e3)
}

/// Changes a file, builds, runs `kubectl rollout restart`, and waits until the Service responds with the change.
fn edit_to_response(machines: &Machines, context: &Path, build: impl Fn() -> Result<Command>) -> Result<f64> {
    execute(&mut machines.cox(1, &["server", "--detach"])?)?;
    let kubectl = machines.kubectl()?;
    kubectl.apply(APP)?;
    let service = kubectl.get(&["service", "app"])?;
    let ip = service["spec"]["clusterIP"].as_str().context("the Service has no address")?;
    let address: SocketAddr = format!("{ip}:80").parse().context("parse the Service's address")?;
    let network = machines.machine(1).network()?;
    let wait = |version: &str| {
        let poll = || testkit::load::enter(&network).and_then(|()| wait_for_version(address, version));
        std::thread::scope(|scope| scope.spawn(poll).join()).map_err(|_| anyhow!("the client panicked"))?
    };
    wait("initial")?;
    median(|round| {
        // kubectl refuses a second restart within the same second.
        std::thread::sleep(Duration::from_secs(1));
        let (version, start) = (format!("version-{round}"), Instant::now());
        fs::write(context.join("version"), &version).context("edit the file")?;
        execute(&mut build()?)?;
        kubectl.kubectl(&["rollout", "restart", "deployment/app"])?;
        wait(&version)?;
        Ok(start.elapsed())
    })
}

/// Waits until `/version` responds with `version`.
pub fn wait_for_version(address: SocketAddr, version: &str) -> Result<()> {
    let get = || -> std::io::Result<String> {
        let mut connection = TcpStream::connect_timeout(&address, Duration::from_millis(200))?;
        connection.set_read_timeout(Some(Duration::from_secs(1)))?;
        connection.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        connection.read_to_string(&mut response).map(|_| response)
    };
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        if get().is_ok_and(|response| response.ends_with(version)) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    bail!("the Service did not respond with {version} within {} s", TIMEOUT.as_secs())
}
