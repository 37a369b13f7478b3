//! `docker run --device vendor/class=name`, on a machine with its own /run/cdi.

use testkit::docker::Docker;
use testkit::net::run;
use testkit::{Machines, images};

use crate::COX;

const SPEC: &str = include_str!("../storage/cdi/gpu.yaml");
const PROBE: &str = include_str!("../storage/cdi/probe.sh");
const PROBED: &str = "7 linked 0 44 1 3 read not-write\n";

#[test]
#[ignore = "needs root, busybox, docker"]
fn a_container_gets_the_cdi_devices_that_it_names() {
    let machines = Machines::new(COX, 1).unwrap();
    let install = r#"mkdir -p /run/cdi && printf %s "$0" > /run/cdi/gpu.yaml"#;
    run(machines.machine(1).command("sh").unwrap().args(["-c", install, SPEC])).unwrap();
    let exports = run(machines.cox(1, &["docker-env"]).unwrap().env("SHELL", "/bin/sh")).unwrap();
    let docker = Docker::new(machines.kubectl().unwrap().entry, &exports, machines.home()).unwrap();
    let archive = machines.home().join("shell.tar");
    images::shell().unwrap().write(&archive).unwrap();
    docker.run(&["load", "-i", archive.to_str().unwrap()]).unwrap();
    let words = |device| {
        let devices = ["--device", "example.test/gpu=node", "--device", device];
        [&["run", "--rm", "--network=none"], &devices[..], &["shell:dev", "sh", "-c", PROBE]].concat()
    };
    assert_eq!(docker.run(&words("example.test/gpu=files")).unwrap(), PROBED);
    for (device, expected) in [
        ("example.test/gpu=other", "unresolvable CDI devices example.test/gpu=other"),
        ("example.test/gpu=broken", "prestart hook /bin/sh: exit status: 1: no driver"),
    ] {
        let error = docker.fail(&words(device)).unwrap();
        assert!(error.contains(expected), "{error}");
    }
}
