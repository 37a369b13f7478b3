//! Forward authentication and client certificates, seen with curl. nginx is the backend and the authentication server.

use std::process::Command;

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Cluster, wait_for};

use crate::COX;

const NGINX: &str = r#"daemon off; user root; pid /var/lib/nginx/pid;
events {}
http {
    access_log off;
    server { listen 80; return 200 "user=$http_x_user subject=$http_ssl_client_subject_dn "; }
    server {
        listen 81;
        if ($cookie_session != valid) { return 401; }
        add_header X-User "ann@$http_x_original_url$http_x_realm";
        return 204;
    }
}"#;

fn apply_ingress(cluster: &Cluster, host: &str, annotations: &[(&str, &str)]) {
    let annotations = annotations.iter().map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value));
    let metadata = json!({"name": host, "annotations": annotations.collect::<Value>()});
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"rules": [{"host": host}], "defaultBackend": backend});
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec});
    cluster.apply(&ingress.to_string()).unwrap();
}

/// Waits until curl's output, which ends with the status and the `Location`, has this text.
fn wait_response(cluster: &Cluster, arguments: &str, expected: &str) {
    let mut curl = cluster.network.command("curl");
    curl.args("--silent --insecure --noproxy * --max-time 120 --connect-to ::127.0.0.1:".split(' '));
    curl.args(["--write-out", "%{http_code} %header{location}"]).args(arguments.split(' ')).current_dir(cluster.home());
    let has_text = || Ok(run(&mut curl).ok().filter(|output| output.contains(expected)));
    wait_for(&format!("{expected:?} from {arguments}"), PATIENCE, has_text).unwrap();
}

fn wait_refusal(cluster: &Cluster, text: &str) {
    let events = ["events", "--field-selector=reason=RequestsRefused"];
    cluster.wait(&events, text, |events| events.to_string().contains(text)).unwrap();
}

#[test]
#[ignore = "needs root, 1 node, nginx, openssl"]
fn a_site_admits_only_sessions_and_certificates_that_are_valid() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let kubectl = |words: &str| cluster.kubectl(&words.split(' ').collect::<Vec<_>>()).unwrap();
    let image = testkit::debian::nginx().unwrap().file("/site.conf", NGINX.as_bytes(), 0o644);
    cluster.load(&image.command(&["/usr/sbin/nginx", "-e", "stderr", "-c", "/site.conf"])).unwrap();
    kubectl("run web --image=nginx:dev --labels=app=web");
    kubectl("create service clusterip web --tcp=80,81");
    let url = ("auth-url", "http://web.default.svc.cluster.local:81/");
    let signin = ("auth-signin", "https://sso.test/start");
    let headers = ("auth-proxy-set-headers", "default/headers");
    apply_ingress(&cluster, "app", &[url, signin, ("auth-response-headers", "X-User"), headers]);
    apply_ingress(&cluster, "node", &[("auth-url", "http://127.0.0.1:9/")]);
    apply_ingress(&cluster, "named", &[("auth-url", "http://localhost:9/")]);
    apply_ingress(&cluster, "api", &[("auth-tls-secret", "default/ca")]);

    wait_refusal(&cluster, "cannot use ConfigMap headers");
    kubectl("create configmap headers --from-literal=X-Realm=+1");
    wait_response(&cluster, "https://app/a -b session=valid -H X-User:root", "user=ann@https://app/a+1 subject= 200");
    wait_response(&cluster, "https://app/a -H X-User:root", "302 https://sso.test/start?rd=https://app%2Fa");
    wait_refusal(&cluster, "--ingress-allow-backends loopback");
    wait_refusal(&cluster, "--ingress-allow-backends external-name");
    wait_refusal(&cluster, "cannot use Secret ca");

    let openssl =
        |words: &str| run(Command::new("openssl").args(words.split(' ')).current_dir(cluster.home())).unwrap();
    let request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for name in ["ca", "forged"] {
        openssl(&format!("{request} -x509 -subj /CN=ca -keyout {name}.key -out {name}.crt"));
    }
    openssl(&format!("{request} -subj /O=staff/CN=ann -keyout ann.key -out ann.csr"));
    // OpenSSL makes version 1 by default until its release 3.2, which adds this option.
    let sign = if openssl("list -options req").contains("x509v1") { "req -x509v1" } else { "x509 -req" };
    for name in ["ca", "forged"] {
        openssl(&format!("{sign} -in ann.csr -CA {name}.crt -CAkey {name}.key -out ann-{name}.crt"));
    }
    kubectl(&format!("create secret generic ca --from-file={}", cluster.home().join("ca.crt").display()));
    for version in ["--tlsv1.3", "--tls-max 1.2"] {
        let request = format!("https://api/ {version} --key ann.key --cert");
        wait_response(&cluster, &format!("{request} ann-ca.crt"), "subject=CN=ann,O=staff 200");
        wait_response(&cluster, &format!("{request} ann-forged.crt"), "unknown issuer\n400");
    }
    wait_response(&cluster, "https://api/", "a client certificate is required\n400");
    wait_response(&cluster, "https://app/ -H Host:api", "421");
    kubectl("delete secret ca");
    wait_response(&cluster, "https://api/ --key ann.key --cert ann-ca.crt", "503");
}
