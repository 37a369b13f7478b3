//! `cargo xtask vms`: creates, upgrades and reboots a cluster of three Debian machines under QEMU, and tests it.

mod encryption;
mod image;
mod machine;
mod mixed;
mod requests;
mod scenario;
pub mod suites;
mod workload;
mod workstation;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::command::output;
use crate::dist::{self, Arch};
use image::BaseImage;
use machine::{Accelerator, Lan};
use workstation::Workstation;

/// The programs that the run needs, with their Debian packages.
const PROGRAMS: [(&str, &str); 6] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("mmdebstrap", "mmdebstrap"),
    ("mke2fs", "e2fsprogs"),
    ("ssh", "openssh-client"),
    ("busybox", "busybox-static"),
    ("ip", "iproute2"),
];

/// What `--arm64` needs besides. mmdebstrap runs the new system's programs through binfmt_misc.
const ARM64_PROGRAMS: [(&str, &str); 5] = [
    ("qemu-system-aarch64", "qemu-system-arm"),
    ("arch-test", "arch-test qemu-user-static"),
    ("tcpdump", "tcpdump"),
    ("git", "git"),
    ("docker-registry", "docker-registry"),
];

/// What a run does, with the inputs that were built for it.
enum Plan {
    Cluster(scenario::Input),
    Mixed(mixed::Input, BaseImage),
    Tests(suites::Suites),
}

/// Where the .deb comes from.
enum Package {
    /// Built as by `cargo xtask dist`.
    Release,
    Deb(PathBuf),
    /// Made from this `cox`.
    Binary(PathBuf),
}

/// The machines of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    ServerAndAgents,
    Servers,
    Single,
}

struct Options {
    package: Package,
    shape: Shape,
    /// The `cox` that runs `cox cluster`, if it is not the package's.
    controller: Option<PathBuf>,
    /// Whether the machines stay up after the run, until standard input has a line.
    keep: bool,
    arm64: bool,
    arm64_deb: Option<PathBuf>,
    /// The end-to-end test programs to run.
    tests: Vec<String>,
}

impl Options {
    fn parse(mut words: &[&str]) -> Result<Self> {
        let file = |path: &str| fs::canonicalize(path).with_context(|| format!("find {path}"));
        let mut options = Self {
            package: Package::Release,
            shape: Shape::ServerAndAgents,
            controller: None,
            keep: false,
            arm64: false,
            arm64_deb: None,
            tests: Vec::new(),
        };
        loop {
            let has_package = !matches!(options.package, Package::Release);
            let has_deb = matches!(options.package, Package::Deb(_));
            let has_shape = options.shape != Shape::ServerAndAgents;
            let is_for_cluster = has_shape || options.controller.is_some();
            match words {
                [] if options.arm64 && is_for_cluster => {
                    bail!("--servers, --single and --controller do not apply to --arm64")
                }
                [] if options.arm64_deb.is_some() && !options.arm64 => bail!("--arm64-deb needs --arm64"),
                [] if !options.tests.is_empty() && (has_deb || options.arm64 || is_for_cluster) => {
                    bail!("--test can be combined only with --binary and --keep")
                }
                [] => return Ok(options),
                ["--arm64", rest @ ..] => (options.arm64, words) = (true, rest),
                ["--arm64-deb", path, rest @ ..] => (options.arm64_deb, words) = (Some(file(path)?), rest),
                ["--test", name, rest @ ..] => {
                    options.tests.push((*name).to_owned());
                    words = rest;
                }
                ["--deb" | "--binary", ..] if has_package => bail!("pass either --deb or --binary, once"),
                ["--deb", path, rest @ ..] => (options.package, words) = (Package::Deb(file(path)?), rest),
                ["--binary", path, rest @ ..] => (options.package, words) = (Package::Binary(file(path)?), rest),
                ["--controller", path, rest @ ..] => (options.controller, words) = (Some(file(path)?), rest),
                ["--servers" | "--single", ..] if has_shape => bail!("pass either --servers or --single, once"),
                ["--servers", rest @ ..] => (options.shape, words) = (Shape::Servers, rest),
                ["--single", rest @ ..] => (options.shape, words) = (Shape::Single, rest),
                ["--keep", rest @ ..] => (options.keep, words) = (true, rest),
                [word, ..] => bail!("{word}: unknown, or without its value"),
            }
        }
    }
}

/// Runs the command. `words` are the arguments after `vms`.
pub fn run(root: &Path, words: &[&str]) -> Result<()> {
    let options = Options::parse(words)?;
    check_host(options.arm64)?;
    let cache = root.join("target/vms");
    let work = cache.join("run");
    if work.exists() {
        fs::remove_dir_all(&work).with_context(|| format!("remove {}", work.display()))?;
    }
    fs::create_dir_all(&work).with_context(|| format!("create {}", work.display()))?;
    let deb = || match &options.package {
        Package::Release => dist::release_deb(root, Arch::Amd64),
        Package::Deb(file) => Ok(file.clone()),
        Package::Binary(file) => dist::deb_of(root, file, &work),
    };
    let image = BaseImage::cached(&cache, Arch::Amd64)?;
    let plan = if !options.tests.is_empty() {
        let binary = if let Package::Binary(file) = &options.package { Some(file.as_path()) } else { None };
        Plan::Tests(suites::end_to_end(root, &options.tests, binary)?)
    } else if options.arm64 {
        let agent_deb = options.arm64_deb.clone().map_or_else(|| dist::release_deb(root, Arch::Arm64), Ok)?;
        let input = mixed::Input { server_deb: deb()?, agent_deb, suites: suites::unit(root, Arch::Arm64)? };
        Plan::Mixed(input, BaseImage::cached(&cache, Arch::Arm64)?)
    } else {
        let workstation = Workstation::new(&work, &image, &deb()?, options.controller.as_deref())?;
        Plan::Cluster(scenario::Input { workstation, work: work.clone(), all_servers: options.shape == Shape::Servers })
    };
    let accelerator = Accelerator::detect(&image);
    println!("booting with {accelerator}; consoles and journals are in {}", work.display());

    let started = Instant::now();
    let lan = Lan::new()?;
    let boot = |number, image| lan.boot_one(number, image, accelerator, &work);
    let (result, machines) = match &plan {
        Plan::Cluster(input) => {
            let count = if options.shape == Shape::Single { 1 } else { 3 };
            let machines = (1..=count).map(|number| boot(number, &image)).collect::<Result<Vec<_>>>()?;
            (scenario::run(&lan, &machines, input), machines)
        }
        Plan::Mixed(input, arm64) => {
            let machines = [boot(1, &image)?, boot(2, arm64)?];
            (mixed::run(&lan, &machines, input, &work), Vec::from(machines))
        }
        Plan::Tests(suites) => {
            let machine = lan.boot_one(1, &image, accelerator.with_two_cpus(), &work)?;
            let mut report = scenario::Report::default();
            let booted = report.require("boot", || machine::retry(|| machine.run("findmnt -t cgroup2 /sys/fs/cgroup")));
            let ran = booted.and_then(|_| suites.run(&machine, &mut report));
            (ran.and_then(|()| report.finish()), vec![machine])
        }
    };
    machines.iter().for_each(machine::Machine::save_journal);
    println!("{} after {} s", if result.is_ok() { "passed" } else { "FAILED" }, started.elapsed().as_secs());
    if options.keep {
        if let Err(error) = &result {
            println!("{error:#}");
        }
        machines.iter().for_each(|machine| println!("{}: {}", machine.name, machine.login()));
        println!("Press Enter to switch the machines off.");
        std::io::stdin().read_line(&mut String::new()).context("read standard input")?;
    }
    result
}

/// Fails before the long steps if this host cannot run them.
fn check_host(arm64: bool) -> Result<()> {
    ensure!(cfg!(target_arch = "x86_64"), "`cargo xtask vms` needs an x86-64 host");
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "`cargo xtask vms` needs root, for namespaces");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |program: &str| !std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
    let needed = PROGRAMS.iter().chain(ARM64_PROGRAMS.iter().filter(|_| arm64));
    let missing: Vec<&str> = needed.filter(|row| is_missing(row.0)).map(|row| row.1).collect();
    ensure!(missing.is_empty(), "programs are missing\nhint: apt-get install {}", missing.join(" "));
    Ok(())
}
