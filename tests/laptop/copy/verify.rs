//! `cox backup verify --start` on the backups beside this file, which commit e2baf68f saved.
//!
//! Never save them again with a later version. Their keys belong to no real cluster. Both are of one server, with the
//! mirror `http://world.test`. All their Pods have the image `pulled:1`, and were ready.
//!
//! | File | Server | Workloads |
//! |---|---|---|
//! | `format-1.backup` | On an external etcd | Deployment `web`; StatefulSet `db`, without its volume |
//! | `format-2.backup` | Dual-stack, on port 7443 | The same with the volume; the privileged DaemonSet `tools/agent` |

use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::wait_for;

use super::world::{SAMPLES, World};
use crate::host::Host;

/// The labs' files, links and processes.
const LEFTOVERS: &str =
    "ls -A $COX_DATA_DIR/labs || true; ls /proc/sys/net/ipv4/conf; grep -lsx cox /proc/*/comm || true";

/// Returns the output, with single spaces.
#[track_caller]
fn verify(host: &Host, arguments: &str, code: i32, expected: &[&str]) -> String {
    let output =
        host.sh(&format!("cox backup verify --start {arguments} 2>&1 && echo code 0 || echo code $?")).unwrap();
    let text = output.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.ends_with(&format!("code {code}")) && expected.iter().all(|part| text.contains(part)), "{output}");
    assert!(host.labs().is_empty());
    text
}

#[test]
#[ignore = "needs root, 1 node, registry, skopeo"]
fn the_report_and_the_exit_code_tell_which_workloads_start() {
    let host = Host::new(2);
    let _world = World::start(&host);
    let lost = ["deployment/web 2/2 ready", "statefulset/db 0/1 not ready", "is missing on node m1", "--etcd-servers"];
    host.sh("printf '[default]\naws_access_key_id=id\naws_secret_access_key=key\n' > credentials").unwrap();
    let object = "s3://samples/format-1.backup --s3-endpoint http://world.test --s3-credentials-file credentials";
    let report = verify(&host, object, 1, &lost);
    assert!(!report.contains("cox volume"), "a suggested command would change the original: {report}");

    let complete = format!("{SAMPLES}/format-2.backup");
    verify(&host, &complete, 3, &["statefulset/db 1/1 ready", "daemonset/agent 0/1 not started", "is privileged"]);
    verify(&host, &format!("{complete} --allow-host-access tools"), 0, &["3 of 3 workloads became ready"]);
}

#[test]
#[ignore = "long; needs root, 1 node"]
fn a_timeout_a_damaged_backup_and_an_interrupt_leave_nothing() {
    let host = Host::new(1);
    let before = host.sh(LEFTOVERS).unwrap();
    // Nothing listens there, so no Pod can start.
    let mirror = "--node-arg registry-mirror=docker.io=http://127.0.0.1:5000";
    let arguments = format!("{SAMPLES}/format-2.backup {mirror} --node-arg disable-default-registry-endpoint");
    verify(&host, &format!("{arguments} --timeout 10s"), 1, &["deployment/web 0/2 not ready", "0 of 3 workloads"]);

    host.sh(&format!("head -c -2 {SAMPLES}/format-2.backup > damaged")).unwrap();
    verify(&host, "damaged", 1, &["damaged or truncated"]);

    host.sh("mkdir full; mount -t tmpfs -o size=20m full full; head -c 19m /dev/zero > full/file").unwrap();
    verify(&host, &format!("{arguments} --data-dir full --timeout 10s"), 1, &["would stay free in full"]);

    let flag = format!("{SAMPLES}/format-2.backup --server-arg no-such-flag");
    verify(&host, &flag, 1, &["cannot start m1", "--no-such-flag"]);

    // The backup has not ended when its lab is removed, so a command that went on would write the keys afterwards.
    let removed = format!(
        "mkfifo slow; cox lab up --from - < slow > /dev/null 2>&1 & exec 3> slow; cat {SAMPLES}/format-2.backup >&3\n\
         timeout 120 sh -c 'until test -e $COX_DATA_DIR/labs/default/1/init.json; do sleep 0.1; done'\n\
         cox lab down; exec 3>&-; ! wait $!"
    );
    host.sh(&removed).unwrap();
    assert_eq!(host.sh(LEFTOVERS).unwrap(), before);

    // A shell makes its background commands ignore SIGINT.
    let interrupt = format!(
        "env --default-signal=INT cox backup verify --start {arguments} > output 2>&1 &\n\
         until grep -qs 'waiting up to' output; do kill -0 $!; sleep 0.1; done; kill -INT $!; wait $! || echo $?"
    );
    assert_eq!(host.sh(&interrupt).unwrap(), "130\n");
    wait_for("the lab to be removed", TIMEOUT, || Ok((host.sh(LEFTOVERS)? == before).then_some(()))).unwrap();
}
