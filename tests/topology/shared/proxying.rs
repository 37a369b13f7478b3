//! Requests that curl sends unescaped, to the API server, through it to a Pod, and to a kubelet.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use testkit::topology::AGENT;

use super::support::{Lab, eventually_prints, pod, prints};

/// Serves a page with a request's query and `X-Forwarded-For`, which it offers to every origin.
const ECHO: &str = r#"mkdir -p /www/cgi-bin; cat >/www/cgi-bin/echo <<'END'
#!/bin/sh
printf 'Access-Control-Allow-Origin: *\r\n\r\nquery %s for %s.' "$QUERY_STRING" "$HTTP_X_FORWARDED_FOR"
END
chmod +x /www/cgi-bin/echo; exec httpd -f -p 8080 -h /www"#;

#[test]
#[ignore = "needs root, cluster"]
fn unescaped_targets_are_served_and_a_proxied_pod_sees_the_clients_address() {
    let lab = Lab::join();
    lab.create(&[pod("echo", AGENT, ECHO)]);
    lab.wait_ready("echo");
    let config: Value = serde_saphyr::from_str(&fs::read_to_string(lab.kubectl(1).kubeconfig).unwrap()).unwrap();
    let decode = |field: &str| STANDARD.decode(config["users"][0]["user"][field].as_str().unwrap()).unwrap();
    let identity = lab.file("admin.pem");
    fs::write(&identity, ["client-certificate-data", "client-key-data"].map(decode).concat()).unwrap();
    let curl = |line: &str| lab.curl(AGENT, &format!("-gik --cert {identity} {line}"));

    let pods = format!("https://{}:6443/api/v1/namespaces/{}/pods", lab.machine(lab.follower).ip, lab.namespace());
    let expected = format!("query a=%22%3E for 192.0.2.1, {}.", lab.machine(AGENT).ip);
    for protocol in ["--http1.1", "--http2"] {
        let line = format!("{protocol} -H X-Forwarded-For:192.0.2.1 {pods}/echo:8080/proxy/cgi-bin/echo?a=\">");
        let response = eventually_prints(&mut curl(&line), &["query"]);
        assert!(response.ends_with(&expected), "{response}");
        assert!(!response.to_lowercase().contains("access-control"), "{response}");
    }
    prints(&mut curl(&format!("https://{}:10250/healthz?a=\"<>", lab.machine(AGENT).ip)), &["ok"]);
}
