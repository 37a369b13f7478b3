//! What commands report about a kubeconfig that expires, has expired or belongs to another CA.

use std::process::Output;

use apiserver_auth::pki::{Authority, Credentials, LIFETIME, Pki, Profile, kubeconfig};
use jiff::{SignedDuration, Timestamp};
use testkit::Machines;

use crate::support::{COX, SERVER, cox};

#[track_caller]
fn assert_reports(output: &Output, code: i32, expected: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(expected.iter().all(|part| text.matches(part).count() == 1), "expected {expected:?} once in:\n{text}");
    assert_eq!(output.status.code(), Some(code), "{text}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn commands_explain_a_kubeconfig_that_stops_working() {
    let machines = Machines::new(COX, 1).unwrap();
    cox(&machines, 1, &["up", "--detach"]).unwrap();
    let (data, file) = (machines.machine(1).data(), machines.home().join("copy"));
    let read = |name: &str| std::fs::read_to_string(data.join("pki").join(name)).unwrap();
    let ca = Authority::from_pem(&read("ca.crt"), &read("ca.key")).unwrap();
    let other = Authority::generate("other", LIFETIME, Timestamp::now()).unwrap();
    let other = Authority::from_pem(&other.certificate, &other.key).unwrap();
    let save = |issuer: &Authority, trusted: &Authority, profile: &Profile, days_left: i64| {
        let issued = Timestamp::now() + SignedDuration::from_hours(days_left * 24 + 1) - LIFETIME;
        let pair = issuer.issue(profile, LIFETIME, issued).unwrap();
        std::fs::write(&file, kubeconfig(SERVER, &trusted.pem(), "user", Credentials::Certificate(&pair))).unwrap();
        pair
    };
    let run = |line: &str| {
        let mut command = machines.machine(1).command(COX).unwrap();
        command.args(line.split(' ')).env("KUBECONFIG", &file).output().unwrap()
    };
    let (admin, jane) = (Pki::admin(), Profile::client("jane", &["dev"]));
    let status = format!("status --data-dir {}", data.display());

    let pair = save(&ca, &ca, &admin, 29);
    for line in ["get nodes --warnings-as-errors", &status] {
        assert_reports(&run(line), 0, &["expires in 29 days", "`sudo cox kubeconfig merge`"]);
    }
    let completion = run("__complete get nodes m");
    assert!(completion.stdout.starts_with(b"m1"), "{completion:?}");
    assert!(!String::from_utf8_lossy(&completion.stderr).contains("expires"), "{completion:?}");

    save(&ca, &ca, &admin, 30);
    assert_eq!(run("get nodes").stderr, b"");
    let pem = machines.home().join("pair.pem");
    std::fs::write(&pem, pair.key + &pair.certificate).unwrap();
    let with_files = format!("get nodes --client-certificate {0} --client-key {0}", pem.display());
    assert_reports(&run(&with_files), 0, &["expires in 29 days"]);

    for line in ["get nodes", "app list"] {
        save(&ca, &ca, &jane, -1);
        assert_reports(&run(line), 1, &["jane expired on", "kubeconfig create --user jane --group dev`"]);
        assert_reports(&run(&status), 0, &["jane expired on"]);
        save(&ca, &ca, &jane, 400);
        assert_reports(&run(line), 1, &["is not valid before"]);
        save(&other, &ca, &jane, 100);
        assert_reports(&run(line), 1, &["Unauthorized", "may have been revoked"]);
        save(&other, &other, &jane, 100);
        assert_reports(&run(line), 1, &["unknown authority", "CA may have been rotated"]);
    }
}
