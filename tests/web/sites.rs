//! What public sites need of the Ingress, seen with curl and beside Debian's nginx.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use serde_json::json;
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Cluster, wait_for};

use crate::COX;

/// The backend, on plain HTTP and with each version of TLS, and on port 8443 the proxy to compare with.
const NGINX: &str = r#"daemon off; user root; pid /var/lib/nginx/pid;
events {}
http {
    access_log off; client_max_body_size 0; ssl_certificate /tls.crt; ssl_certificate_key /tls.key;
    server {
        listen 80; listen 412 ssl; ssl_protocols TLSv1.2;
        location / {
            add_header X-Target $request_uri;
            return 200 "$http_x_real_ip $http_x_forwarded_proto";
        }
        location = /login { lingering_close off; keepalive_timeout 0; return 401; }
        location = /login-page { error_page 401 /text; return 401; }
        location = /text { root /srv; default_type text/plain; }
    }
    server { listen 413 ssl; ssl_protocols TLSv1.3; return 200 "TLS 1.3"; }
    server { listen 8443 ssl http2; ssl_protocols TLSv1.3; location / { proxy_pass http://127.0.0.1:80; } }
}"#;

/// Starts the backend behind one Ingress for each of its uses, and returns the Pod's address.
fn deploy(cluster: &Cluster, text: &str) -> String {
    let home = cluster.home();
    let openssl = |arguments: &str| run(Command::new("openssl").args(arguments.split(' ')).current_dir(home)).unwrap();
    openssl("req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=old -keyout tls.key -out tls.csr");
    // OpenSSL makes version 1 by default until its release 3.2, which adds this option.
    // Its default configuration has extensions, which force version 3.
    let has_option = openssl("list -options req").contains("x509v1");
    let option = if has_option { "req -x509v1 -config /dev/null" } else { "x509 -req" };
    let certificate = openssl(&format!("{option} -in tls.csr -key tls.key -text"));
    assert!(certificate.contains("Version: 1 "), "{certificate}");
    let image = testkit::debian::nginx().unwrap().file("/site.conf", NGINX.as_bytes(), 0o644);
    let image = image.file("/tls.crt", certificate.as_bytes(), 0o644);
    let image = image.file("/tls.key", &std::fs::read(home.join("tls.key")).unwrap(), 0o644);
    let image = image.file("/srv/text", text.as_bytes(), 0o644);
    cluster.load(&image.command(&["/usr/sbin/nginx", "-e", "stderr", "-c", "/site.conf"])).unwrap();
    cluster.kubectl(&["run", "web", "--image=nginx:dev", "--labels=app=web"]).unwrap();
    cluster.kubectl(&["create", "service", "clusterip", "web", "--tcp=80,412,413"]).unwrap();
    let https = json!({"nginx.ingress.kubernetes.io/backend-protocol": "HTTPS"});
    for (name, port, annotations) in [
        ("tls12", 412, https.clone()),
        ("tls13", 413, https),
        ("small", 80, json!({"nginx.ingress.kubernetes.io/proxy-body-size": "1k"})),
        ("app", 80, json!({})),
    ] {
        let backend = json!({"service": {"name": "web", "port": {"number": port}}});
        let spec = json!({"tls": [{"hosts": [name]}], "rules": [{"host": name}], "defaultBackend": backend});
        let metadata = json!({"name": name, "annotations": annotations});
        let ingress =
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec});
        cluster.apply(&ingress.to_string()).unwrap();
    }
    for url in ["https://app/", "https://small/", "https://tls12/", "https://tls13/"] {
        wait_for(url, PATIENCE, || Ok(run(curl(cluster, "--fail").arg(url)).ok())).unwrap();
    }
    cluster.kubectl(&["get", "pod", "web", "--output=jsonpath={.status.podIP}"]).unwrap()
}

/// Options for each URL.
const COMMON: &str = "--silent --show-error --insecure --noproxy * --max-time 120 --connect-to ::127.0.0.1:";

fn curl(cluster: &Cluster, arguments: &str) -> Command {
    let mut command = cluster.network.command("curl");
    command.current_dir(cluster.home()).args(COMMON.split(' ')).args(arguments.split_whitespace());
    command
}

/// The status of each target, and what the backend got.
fn targets_seen(cluster: &Cluster, address: &str, version: &str, targets: &[Vec<u8>]) -> Vec<String> {
    let mut command = cluster.network.command("curl");
    for (number, target) in targets.iter().enumerate() {
        command.args((number > 0).then_some("--next")).args(["--connect-to", &format!("::{address}")]);
        command.args(COMMON.split(' ')).args([version, "--output", "/dev/null", "https://app/"]);
        command.args(["--write-out", "%{http_code} %header{x-target}\n"]);
        command.arg("--request-target").arg(OsStr::from_bytes(target));
    }
    let output = command.output().unwrap().stdout;
    let lines = output.split(|byte| *byte == b'\n').map(|line| line.escape_ascii().to_string());
    // An invalid HTTP/2 request may get a reset instead.
    lines.map(|line| line.replace("000 ", "400 ")).collect()
}

#[test]
#[ignore = "needs root, 1 node, nginx, openssl"]
fn a_site_behaves_as_behind_nginx() {
    let flags = ["--trusted-proxies=127.0.0.2", "--proxy-protocol", "--ingress-compression", "--ingress-hsts=1m"];
    let cluster = Cluster::up(COX, &flags).unwrap();
    let text: String = (0..150_000).map(|number| format!("{number}\n")).collect();
    let pod = deploy(&cluster, &text);
    let get = |arguments: &str| run(&mut curl(&cluster, arguments)).unwrap();

    let mut targets = Vec::from(["/?query=up{job=\"node\"}", "//a//%2F%e9;b", "/%00", "/é?é"].map(|it| it.into()));
    for byte in (b'!'..=0x80).chain([0xE9, 0xFF]) {
        targets.push(vec![b'/', b'?', byte, b'z']);
        targets.extend((byte != b'#').then(|| vec![b'/', b'a', byte, b'z']));
    }
    for version in ["--http1.1", "--http2"] {
        let ours = targets_seen(&cluster, "127.0.0.1:443", version, &targets);
        let theirs = targets_seen(&cluster, &format!("{pod}:8443"), version, &targets);
        assert_eq!((ours.len(), ours[0].as_str()), (targets.len() + 1, r#"200 /?query=up{job=\"node\"}"#));
        let differences: Vec<_> = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs).collect();
        assert!(differences.is_empty() && ours.len() == theirs.len(), "{version}: {differences:?}");

        std::fs::write(cluster.home().join("upload"), vec![0; 20 << 20]).unwrap();
        for (url, status) in [("small/", "413"), ("app/login", "401"), ("app/login-page", "401")] {
            for expect in ["Expect:", "Expect:100-continue"] {
                let upload = format!("{version} --data-binary @upload -H {expect} -o /dev/null -w %{{http_code}}");
                assert_eq!(get(&format!("{upload} https://{url}")), status, "{version} {expect} {url}");
            }
        }

        assert!(get(&format!("{version} https://app/text")) == text);
        let written = "%header{content-encoding},%header{strict-transport-security}";
        assert!(
            get(&format!("{version} --compressed -w {written} https://app/text")) == format!("{text}gzip,max-age=60")
        );
    }

    let forwarded = "-H X-Forwarded-For:192.0.2.1 -H X-Forwarded-Proto:https http://app/";
    assert_eq!(get(&format!("--interface 127.0.0.2 {forwarded}")), "192.0.2.1 https");
    assert!(get(forwarded).starts_with("308 "));
    assert_eq!(get("--interface 127.0.0.2 --haproxy-protocol https://app/"), "127.0.0.2 https");
    assert!(run(&mut curl(&cluster, "--haproxy-protocol https://app/")).is_err());
}
