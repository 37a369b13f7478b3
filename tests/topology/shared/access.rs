//! Credentials and encrypted Secrets that one server creates and the others must accept.

use testkit::net::run;
use testkit::topology::{AGENT, SERVERS};

use super::support::{Lab, prints};

#[test]
#[ignore = "needs root, cluster, git, nginx"]
fn every_server_accepts_a_followers_certificates_tokens_and_secrets() {
    let lab = Lab::join();
    let kubeconfig = lab.file("kubeconfig");
    run(&mut lab.local(lab.follower, &format!("kubeconfig create --user jane -o {kubeconfig}"))).unwrap();
    run(&mut lab.cox(lab.follower, "create secret generic login --from-literal=password=hunter2")).unwrap();
    let token = run(&mut lab.cox(lab.follower, "create token default")).unwrap();
    for server in SERVERS {
        let url = format!("https://{}:6443", lab.machine(server).ip);
        prints(&mut lab.cox(AGENT, &format!("auth whoami --kubeconfig {kubeconfig} --server {url}")), &["jane"]);
        prints(&mut lab.cox(server, "get secret login -o yaml"), &["aHVudGVyMg=="]);
        let mut discovery = lab.curl(AGENT, &format!("{url}/api --oauth2-bearer {} --cacert", token.trim()));
        prints(discovery.arg(lab.machine(AGENT).data().join("pki/ca.crt")), &["APIVersions"]);
    }
}
