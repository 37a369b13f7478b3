//! `cargo xtask …`: what developers run besides cargo itself.

#[cfg(test)]
mod areas;
mod bench;
mod cgroup2;
mod command;
mod dist;
mod feature_gates;
#[cfg(test)]
mod field_use;
mod fuzz;
mod generate;
mod layers;
#[cfg(test)]
mod links;
mod lint;
mod own_keys;
mod simulate;
mod soak;
mod suite;
mod tidy;
mod upgrade;
mod vms;

use std::process::ExitCode;

const USAGE: &str = "usage: cargo xtask <command>

  bench [ROW...] [--against KUBECONFIG] [--seconds N]
                          measure a dist build, beside the reference; needs root (`bench --help` lists the rows)
  bench scale [--nodes N] [--minimal-load] [--no-failover] [--etcd FILE]
                          measure CPU, memory and API latency with N simulated nodes (5000) and 30 Pods on each
  bench report [SECTION...] [--cox FILE] [--reference DIR]
                          measure one binary, and rewrite the figures of the manual and the README (see its --help)
  bench audit             measure what an audit log costs
  bench cluster           measure `cox cluster create` on five hosts, and the API address at a power cut
  bench flood             measure one user's latency while another floods the API server
  bench history [--pods N] [--days N]
                          measure usage history of 100 simulated Pods and 7 days, and --grep beside grep
  bench ingress           measure the Ingress beside nginx and Traefik
  bench network           measure Pod-to-Pod throughput across nodes, beside the bare link
  bench policy            measure how soon NetworkPolicies apply, and their cost in throughput
  bench scaling [EVENT...]
                          measure how soon an app is replaced, scaled up and woken
  bench store [ROW...] [--etcd FILE] [--small]
                          measure the store alone, beside etcd in turn (`bench store --help` lists rows and options)
  generate [--schemas FILE] [--source DIR]
                          update api/data from Kubernetes' published schemas (those of `scripts/install schemas`, or a
                          swagger.json); new fields need DIR, a checkout of Kubernetes
  feature-gates [FILE]    list the missing features of api/data/feature-gates.txt in the manual; with FILE, upstream's
                          versioned_feature_list.yaml, also print the gates to add and remove
  fuzz [--target T]... [--seconds N] [--jobs N] [--seed S]
                          run the fuzz targets with coverage guidance, N seconds each (180)
  fuzz --target T --replay FILE
                          run one input again, such as a finding
  simulate [--minutes N] [--seed A]
                          run the store's simulation on all processors, N minutes (5), seeds from A on
  soak [--seeds A-B] [--cox FILE]
                          run three servers and an agent through rounds of faults; needs root (see `soak --help`)
  upgrade [round-trip] [--from COMMIT] [--old FILE] [--new FILE]
                          upgrade three servers and an agent from COMMIT (f69a577) under load; needs root.
                          With round-trip, also go back
  upgrade cluster [--from COMMIT] [--old FILE] [--new FILE]
                          the same from 0.2.0 with `cox cluster apply`, with a rollback and the way back
  upgrade record|record-node|record-apps|record-access|record-sleeping [--from COMMIT] [--old FILE]
                          write the archives in tests/upgrade with COMMIT's cox; needs root
  vms [--deb FILE | --binary FILE] [--controller FILE] [--servers | --single] [--keep]
                          create, upgrade and reboot a cluster of three Debian machines under QEMU; needs root
  vms --arm64 [--deb FILE | --binary FILE] [--arm64-deb FILE] [--keep]
                          join an emulated arm64 agent to an amd64 server, and run unit tests on it; needs root
  vms --test NAME... [--keep]
                          run the end-to-end tests in tests/NAME on a machine with cgroup v2; needs root
  cgroup2 [FILTER...] [--rest] [--linuxkit] [--program FILE]... [--kernel FILE] [--jobs N]
                          run the tests of the node, the runtime and tests/laptop with cgroup v2 and swap, under
                          user-mode Linux; needs root. With --rest, run the other tests of scripts/test. With
                          --linuxkit, run those of the network on a kernel without numgen and fib
  dist [--arch amd64|arm64]
                          build a static cox, report its size, and pack it as a tarball and a .deb in target/dist
  dist --pgo              the same with profile-guided optimization, as target/pgo/cox; needs root
  image [--binary FILE] [--arch amd64|arm64] [--without PROGRAMS] [--out DIR]
                          write the container image to target/dist, for `docker load` (see `image --help`)
  release --key FILE [--url URL] [--out DIR] [--arch amd64|arm64] [--binary FILE]... [--client FILE]
                          write a signed release for both architectures, with install.sh (see `release --help`)
  lint [js|deps|shell|rust]...
                          run these checks, or all: tsc and ESLint on the dashboard (js), a search for unused
                          dependencies (deps), ShellCheck and actionlint on scripts and workflows (shell),
                          rustfmt and clippy on the files added after commit f69a577 (rust)
  lint --build-log FILE   run all checks, with clippy's findings from the JSON messages of a build by scripts/clippy
  hello-image FILE        build the hello app and write its image as a docker-archive
  tidy                    check what a program can check of the house rules";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if let Err(error) = dist::pgo::wrapper::exec_if_wrapper(&args).and_then(|()| fuzz::exec_if_wrapper(&args)) {
        eprintln!("{error:#}");
        return ExitCode::FAILURE;
    }
    let done = match args.as_slice() {
        ["bench", words @ ..] => bench::run(&root(), words),
        ["generate", words @ ..] => generate::run(&root(), words),
        ["feature-gates"] => feature_gates::run(&root(), None),
        ["feature-gates", file] => feature_gates::run(&root(), Some(file.as_ref())),
        ["hello-image", file] => testkit::hello::image().and_then(|image| image.write(file.as_ref())),
        ["fuzz", words @ ..] => fuzz::run(&root(), words),
        ["simulate", words @ ..] => simulate::run(&root(), words),
        ["soak", words @ ..] => soak::run(&root(), words),
        ["upgrade", words @ ..] => upgrade::run(&root(), words),
        ["vms", words @ ..] => vms::run(&root(), words),
        ["cgroup2", words @ ..] => cgroup2::run(&root(), words),
        ["dist"] => dist::run(&root(), dist::Arch::HOST),
        ["dist", "--pgo"] => dist::run_with_pgo(&root()),
        ["dist", "--arch", name] => dist::Arch::parse(name).and_then(|arch| dist::run(&root(), arch)),
        ["image", words @ ..] => dist::image::command::run(&root(), words),
        ["release", words @ ..] => dist::release::run(&root(), words),
        ["lint", "--build-log", file] => lint::run(&root(), &[], Some(file.as_ref())),
        ["lint", groups @ ..] => lint::run(&root(), groups, None),
        ["test", mode, arguments @ ..] => suite::run(&root(), mode, arguments),
        ["record-test", log, program, arguments @ ..] => suite::record::run(log.as_ref(), program, arguments),
        ["tidy"] => tidy::run(&root()),
        _ => Err(anyhow::anyhow!(USAGE)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The workspace's folder.
fn root() -> std::path::PathBuf {
    let here = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}
