//! `cox kubelet` as kubeadm starts a kubelet: with a token at first, and its own certificates from then on.

use serde_json::json;
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Machines, Service, wait_for};

use crate::node::COX;

#[test]
#[ignore = "needs root, 2 nodes, openssl, faketime"]
fn a_kubelet_gets_its_certificates_and_renews_them() {
    let machines = Machines::new(COX, 2).unwrap();
    run(&mut machines.cox(1, &["server", "--detach"]).unwrap()).unwrap();
    run(&mut machines.cox(1, &["token", "create"]).unwrap()).unwrap();
    let api = machines.kubectl().unwrap();
    let part = |name: &str| format!(r#"{{{{index (index .items 0).data "token-{name}" | base64decode}}}}"#);
    let form = format!("-ogo-template={}.{}", part("id"), part("secret"));
    let of_tokens = "--field-selector=type=bootstrap.kubernetes.io/token";
    let token = api.kubectl(&["get", "secrets", "-nkube-system", of_tokens, &form]).unwrap();
    let (server, dir) = (machines.machine(1), &machines.machine(2).dir);
    let pki = server.data().join("pki");
    let cluster = json!({"server": format!("https://{}:6443", server.ip), "certificate-authority": pki.join("ca.crt")});
    let bootstrap = json!({
        "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": {"token": token}}],
    });
    std::fs::write(dir.join("bootstrap.conf"), bootstrap.to_string()).unwrap();
    let start = || {
        let mut command = machines.cox(2, &["kubelet", "--hostname-override=worker", "--v=2"]).unwrap();
        command.arg("--bootstrap-kubeconfig").arg(dir.join("bootstrap.conf")).arg("--cert-dir").arg(dir);
        Service::start(command.arg("--kubeconfig").arg(dir.join("kubelet.conf")), &dir.join("log")).unwrap()
    };
    let sh = |script: &str| {
        run(machines.machine(2).command("sh")?.args(["-ec", &format!("cd {}; {script}", dir.display())]))
    };
    let answers = || {
        let ask = || api.kubectl(&["get", "--raw", "/api/v1/nodes/worker/proxy/healthz"]).map(Some);
        wait_for("the kubelet's server", PATIENCE, ask)
            .unwrap_or_else(|error| panic!("{error:#}: {:?}", sh("cat log")));
    };
    let _first = start();
    answers();

    // What Kubernetes' own kubelet leaves: a key in SEC1's form, a certificate that is due, and no token.
    let short = format!(
        "pkill -x cox; while pgrep -x cox; do sleep 0.1; done; rm bootstrap.conf
         openssl ecparam -name prime256v1 -genkey -noout -out key
         LD_PRELOAD={1} FAKETIME=-20h openssl req -x509 -key key -days 1 \
             -subj /O=system:nodes/CN=system:node:worker -CA {0}/ca.crt -CAkey {0}/ca.key \
             -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth -out crt
         cat crt key > kubelet-client-current.pem",
        pki.display(),
        testkit::tools::faketime()
    );
    sh(&short).unwrap();
    let _second = start();
    let renewed = || sh("openssl x509 -in kubelet-client-current.pem -checkend 1000000").map(Some);
    wait_for("a new certificate", PATIENCE, renewed).unwrap();
    answers();
}
