//! Imports a cluster of the last release, and runs `cox cluster` through a rollback, an upgrade and a downgrade.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use testkit::hosts::workload::Workload;
use testkit::hosts::{Build, FAILURE, Hosts, ip};
use testkit::net::run as execute;

use super::rolling::{AGENT, NODES};

/// Fails on a restarted container, a lost write or a failed request to a Service.
pub fn run(old: &Path, new: &Path) -> Result<()> {
    let hosts = Hosts::new(new, NODES.len())?;
    let package = hosts.shared().join("old").display().to_string();
    execute(Command::new("strip").args(["-o", &package]).arg(old))?;
    install_by_hand(&hosts, &package)?;
    let workload = Workload::deploy(&hosts, hosts.kubectl_on(1)?)?;
    execute(&mut hosts.cox(&["cluster", "import", &ip(1)])?)?;

    let apply = |flags: &[&str], error: Option<&str>, expected: &Path| {
        println!("\n$ cox cluster apply {}", flags.join(" "));
        let report = workload.under_load(|| {
            let output = hosts.cox(&["cluster", "apply"])?.args(flags).stdout(std::io::stdout()).output()?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            print!("{stderr}");
            ensure!(output.status.success() == error.is_none(), "apply ended with {}", output.status);
            ensure!(stderr.contains(error.unwrap_or_default()), "apply failed for another reason");
            Ok(())
        })?;
        println!(
            "{} requests and {} writes; no write is lost, and no container restarted",
            report.requests, report.writes
        );
        // A restart of 0.2.0 closes the ports of its Ingress and its DNS server.
        [&report.service, &report.ingress, &report.dns].into_iter().flatten().for_each(|lost| println!("{lost}"));
        ensure!(report.service.is_none(), "requests to the Service failed");
        let expected = execute(Command::new(expected).arg("--version"))?;
        NODES.into_iter().try_for_each(|number| {
            let running = hosts.sh(number, "/proc/$(systemctl show --property=MainPID --value cox)/exe --version")?;
            ensure!(running == expected, "m{number} runs {running}");
            Ok(())
        })
    };
    // The leader is the last server, so the other two have run the new version by then.
    apply(&["--package", &hosts.build(Build::FailsOn(hosts.leader()?))?.to_string_lossy()], Some(FAILURE), old)?;
    apply(&[], None, new)?;
    apply(&["--package", &package], Some("would be a downgrade"), new)?;
    apply(&["--package", &package, "--allow-downgrade"], None, old)
}

fn install_by_hand(hosts: &Hosts, program: &str) -> Result<()> {
    let install =
        |number, words: &str| hosts.sh(number, &format!("cp {program} /usr/local/bin/cox; cox install {words}"));
    install(1, "server")?;
    for number in NODES.into_iter().skip(1) {
        let (role, flag) = if number == AGENT { ("agent", "") } else { ("server", "--server") };
        let token = hosts.sh(1, &format!("cox token create {flag}"))?;
        install(number, &format!("{role} --server https://{}:6443 --token {token}", ip(1)))?;
    }
    Ok(())
}
