//! Upgrades and their rollbacks. Each cluster then serves the tests of `reboot.rs`.

use std::process::Command;

use testkit::hosts::workload::Workload;
use testkit::hosts::{API_ADDRESS, Build, FAILURE, Hosts, ip};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::wait_for;

use crate::reboot;
use crate::support::{COX, fails, interrupt, succeeds};

fn apply(hosts: &Hosts, build: Build) -> String {
    format!("apply --min-ready 0 --package {}", hosts.build(build).unwrap().display())
}

/// `None` stands for the build that the cluster was created with.
#[track_caller]
fn assert_builds(hosts: &Hosts, builds: &[Option<Build>]) {
    for (number, build) in (1..).zip(builds) {
        let program = build.map_or(hosts.shared().join("cox"), |build| hosts.build(build).unwrap());
        let running = "/proc/$(systemctl show --property=MainPID --value cox)/exe";
        let script = format!("cmp {running} {}; test {running} -ef $(command -v cox)", program.display());
        hosts.sh(number, &script).unwrap();
        assert!(!hosts.file(number, "/var/lib/cox-packages").exists(), "m{number} has leftovers");
    }
}

#[test]
#[ignore = "long; needs root, 4 nodes, openssl, ssh, sshd, sudo"]
fn three_servers_and_an_agent_roll_back_upgrade_unnoticed_and_reboot() {
    let hosts = &Hosts::new(COX, 4).unwrap();
    let servers = [1, 2, 3].map(ip).join(",");
    succeeds(hosts, &format!("create --server {servers} --agent {} --api-address {API_ADDRESS}", ip(4)));
    let kubectl = hosts.kubectl().unwrap();
    let workload = Workload::deploy(hosts, hosts.kubectl().unwrap()).unwrap();

    // Only a server that is already upgraded shows that the rollback reaches back across the interruption.
    let leader = hosts.leader().unwrap();
    let failing = apply(hosts, Build::FailsOn(leader));
    interrupt(hosts, &failing, &format!("{}: restarting", ip(leader)), || hosts.journal(leader).contains(FAILURE));
    assert!((1..=3).all(|number| hosts.file(number, "/var/lib/cox-packages/previous/cox").exists()));
    let marker = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "after-the-backup"}}"#;
    wait_for("the API without its leader", TIMEOUT, || kubectl.apply(marker).map(Some)).unwrap();
    assert!(!fails(hosts, &failing, &[FAILURE, "all hosts were rolled back"]).contains("copying"));
    assert_builds(hosts, &[None; 4]);
    kubectl.get(&["configmap", "after-the-backup"]).unwrap();
    hosts.sh(1, "cox backup verify /var/lib/cox/backups/before-upgrade-*").unwrap();

    let build = Build::FailsOn(4);
    fails(hosts, &apply(hosts, build), &[FAILURE, &format!("{} was rolled back", ip(4))]);
    assert_builds(hosts, &[Some(build), Some(build), Some(build), None]);

    let line = apply(hosts, Build::Another);
    let report = workload.under_load(|| {
        interrupt(hosts, &line, "healthy with", || true);
        assert!(succeeds(hosts, &line).contains("finish the interrupted upgrade"));
        Ok(())
    });
    let report = report.unwrap();
    eprintln!("{report:?}");
    assert_eq!([report.service, report.ingress, report.dns], [None, None, None]);
    assert_builds(hosts, &[Some(Build::Another); 4]);

    drop(workload);
    reboot::in_turn(hosts);
}

#[test]
#[ignore = "needs root, 2 nodes, openssl, ssh, sshd, sudo"]
fn one_or_two_servers_from_a_deb_roll_back_upgrade_and_reboot() {
    let hosts = &Hosts::new(COX, 2).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let pack = r"umask 022; mkdir -p deb/DEBIAN deb/usr/bin deb/usr/share/doc/coxswain; cp cox deb/usr/bin/
        echo text >deb/usr/share/doc/coxswain/README.md; install $1/xtask/packaging/deb/p* deb/DEBIAN/
        sed s/@VERSION@/$0/\;s/@ARCH@/all/\;s/@SIZE@/1/ $1/xtask/packaging/deb/control >deb/DEBIAN/control
        dpkg-deb -Znone --build deb cox.deb";
    run(Command::new("sh").args(["-ec", pack, version, env!("CARGO_MANIFEST_DIR")]).current_dir(hosts.shared()))
        .unwrap();
    succeeds(hosts, &format!("create --server {} --package {}/cox.deb", ip(1), hosts.shared().display()));
    reboot::alone(hosts);

    let dpkg = || {
        let script = "dpkg --verify coxswain; test -e /usr/share/doc/coxswain/README.md
            dpkg-query --show --showformat='${Status} ${Version}' coxswain";
        hosts.sh(1, script).unwrap()
    };
    hosts.sh(1, "echo coxswain hold | dpkg --set-selections").unwrap();
    let file = format!("servers: [{}, {}]\nsettings: {{node-label: [tier=new]}}\n", ip(1), ip(2));
    std::fs::write(hosts.home().join("cluster.yaml"), file).unwrap();
    let hanging = apply(hosts, Build::HangsOn(1)) + " --timeout 10s";
    // The second run starts while the cluster has no API.
    let hangs = || hosts.sh(1, "test $(systemctl is-active cox) = activating").is_ok();
    interrupt(hosts, &hanging, "restarting with", hangs);
    fails(hosts, &hanging, &["not healthy after 10s: its service is activating", "all hosts were rolled back"]);
    assert_builds(hosts, &[None]);
    assert_eq!(dpkg(), format!("hold ok installed {version}"));
    assert!(hosts.systemctl_calls(2).is_empty(), "a host has joined before the upgrade");
    hosts.sh(1, "! grep -r tier /etc/cox").unwrap();

    succeeds(hosts, &apply(hosts, Build::Another));
    assert_eq!(dpkg(), format!("hold ok installed {version}~binary"));

    // The failure of one of two servers takes the quorum from the other.
    let failing = apply(hosts, Build::FailsOn(hosts.leader().unwrap()));
    fails(hosts, &failing, &["its API pauses", FAILURE, "all hosts were rolled back"]);
    assert_builds(hosts, &[Some(Build::Another); 2]);
    fails(hosts, "reboot", &["no quorum", "--allow-downtime"]);
    std::fs::write(hosts.home().join("part.yaml"), format!("servers: [{}]\n", ip(1))).unwrap();
    fails(hosts, "apply --min-ready 0 -f part.yaml", &["cannot upgrade while server m2 is not in the file"]);

    // Without --yes, the rotation stops before its last phase.
    hosts.sh(1, "cox certificates rotate-ca || true").unwrap();
    fails(hosts, "apply", &["cannot start the upgrade", "a CA rotation is in progress"]);
}
