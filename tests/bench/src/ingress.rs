//! `cargo xtask bench ingress`: the Ingress beside nginx and Traefik, and how soon a new route is live.
//!
//! The proxies run in the cluster's network namespace, in front of the same two nginx Pods. They use the same
//! certificate and cipher, send forwarding headers, keep their backend connections open and write no access log.

mod loads;

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE;
use testkit::net::run as execute;
use testkit::{Cluster, wait_for};

use crate::http::{Access, Verb};
use crate::load::{CLIENTS, once_each};
use crate::side::on_new_cluster;
use crate::{process, table};

pub const DEFAULT_INGRESSES: u64 = 5000;
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
/// wrk connects to the name that it sends, so the name has to resolve without DNS.
const HOST: &str = "localhost";
const ROUTE_HOST: &str = "route.test";
const GATEWAY_CRDS: &str = include_str!("../../web/gateway-crds.yaml");
const NEW_ROUTES: u64 = 31;
const MAX_NEW_ROUTE_MS: f64 = 50.0;
const MAX_MEMORY_MB: f64 = 10.0;
/// The Pods' configuration. `/upload` reads the whole request body before it responds, which `return` does not.
const BACKEND: &str = "daemon off; user root; pid /var/lib/nginx/pid; worker_processes 1;
    events { worker_connections 4096; }
    http {
        access_log off; keepalive_requests 100000000; sendfile on; client_max_body_size 0; client_body_buffer_size 2m;
        upstream self { server 127.0.0.1:80; keepalive 64; }
        server {
            listen 80;
            location / { return 200 'hello'; }
            location = /large { root /srv; }
            location = /upload {
                proxy_pass http://self/; proxy_http_version 1.1; proxy_pass_request_body off;
                proxy_set_header Content-Length ''; proxy_set_header Connection '';
            }
        }
    }";

struct Proxy {
    name: &'static str,
    pid: i32,
    /// For HTTP and HTTPS.
    ports: [u16; 2],
    /// `None` for the cluster's own process.
    child: Option<Child>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // SIGKILL would leave nginx's workers running.
        if let Some(child) = &mut self.child
            && kill(Pid::from_raw(self.pid), Signal::SIGTERM).is_ok()
        {
            let _ = child.wait();
        }
    }
}

/// Prints the figures. Each load lasts `seconds`, and new routes are timed with `ingresses` Ingresses present.
/// If `names` has any, only the loads whose names start with one of them run.
pub fn run(cox: &Path, names: &[String], ingresses: u64, seconds: u64) -> Result<()> {
    let chosen = loads::chosen(names)?;
    let traefik = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/traefik");
    let traefik = if traefik.exists() { traefik } else { "traefik".into() };
    let has_traefik = execute(Command::new(&traefik).arg("version")).is_ok();
    if !has_traefik {
        eprintln!("Traefik is missing and is left out; `scripts/install bench` installs it");
    }
    on_new_cluster(cox, async |target| {
        let (cluster, access) = (target.own()?, target.access()?);
        let backends = start_backends(cluster)?;
        create_certificate(cluster)?;
        let (pid, mut api) = (cluster.pid()?, access.connect().await?);
        let without_ingress = if names.is_empty() { settled_pss(pid)? } else { 0.0 };
        let heap_without_ingress = process::anonymous_pss(pid)?;
        let mut main = ingress("main", HOST);
        main["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/ssl-redirect": "false"});
        main["spec"]["tls"] = json!([{"hosts": [HOST], "secretName": "bench"}]);
        api.json(Verb::Post, INGRESSES, main.to_string().as_bytes()).await?;
        let mut proxies = vec![
            Proxy { name: "Coxswain", pid, ports: [80, 443], child: None },
            start_nginx(cluster.home(), &backends)?,
        ];
        if has_traefik {
            proxies.push(start_traefik(&traefik, cluster.home(), &backends)?);
        }
        for proxy in &proxies {
            wait_for(proxy.name, PATIENCE, || Ok(is_served(proxy.ports[0], HOST).then_some(())))?;
        }
        let measure = |loads: &[&loads::Load]| loads::print(cluster, &proxies, loads, seconds);
        if !names.is_empty() {
            return measure(&chosen);
        }
        let (plain, others) = chosen.split_at(loads::PLAIN);
        measure(plain)?;
        let added = process::pss(pid)? - without_ingress;
        table::header(table::MEASURES);
        table::measure("Memory (PSS) that the first Ingress adds", added, "MB", Some(MAX_MEMORY_MB));
        let added = process::anonymous_pss(pid)? - heap_without_ingress;
        table::measure("Of that, heap and stacks", added, "MB", None);
        for proxy in &proxies[1..] {
            table::measure(&format!("Memory (PSS) of {}", proxy.name), pss_with_children(proxy.pid)?, "MB", None);
        }
        print_route_latency(&access, ingresses).await?;
        let added = settled_pss(pid)? - without_ingress;
        table::measure(&format!("Memory that {ingresses} Ingresses add, with the API server's"), added, "MB", None);
        // Last, because their buffers and the Gateway API would count as memory.
        measure(others)
    })
}

/// Returns the Pods' addresses.
fn start_backends(cluster: &Cluster) -> Result<Vec<String>> {
    let image = testkit::debian::nginx()?.file("/etc/nginx/bench.conf", BACKEND.as_bytes(), 0o644);
    let image = image.file("/srv/large", &vec![b'x'; loads::LARGE_BYTES], 0o644);
    cluster.load(&image.command(&["/usr/sbin/nginx", "-e", "stderr", "-c", "/etc/nginx/bench.conf"]))?;
    cluster.kubectl(&["create", "deployment", "web", "--image=nginx:dev", "--replicas=2"])?;
    cluster.kubectl(&["expose", "deployment", "web", "--port=80"])?;
    cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=120s"])?;
    let addresses = cluster.kubectl(&["get", "pods", "--output=jsonpath={.items[*].status.podIP}"])?;
    Ok(addresses.split_whitespace().map(str::to_owned).collect())
}

/// Writes `tls.crt` and `tls.key` to the cluster's home directory, and creates a Secret of them.
fn create_certificate(cluster: &Cluster) -> Result<()> {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN={HOST} \
         -addext subjectAltName=DNS:{HOST} -out tls.crt -keyout tls.key"
    );
    execute(Command::new("openssl").args(arguments.split(' ')).current_dir(cluster.home()))?;
    let home = cluster.home().display();
    let (certificate, key) = (format!("--cert={home}/tls.crt"), format!("--key={home}/tls.key"));
    cluster.kubectl(&["create", "secret", "tls", "bench", &certificate, &key]).map(drop)
}

fn ingress(name: &str, host: &str) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    json!({"metadata": {"name": name}, "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}})
}

/// Serves [`ROUTE_HOST`] on port 80 through a Gateway and an HTTPRoute.
fn create_route(cluster: &Cluster) -> Result<()> {
    cluster.apply(GATEWAY_CRDS)?;
    let listener = json!({"name": "http", "protocol": "HTTP", "port": 80, "hostname": ROUTE_HOST});
    let rule = json!({
        "matches": [{"path": {"type": "PathPrefix", "value": "/"}}],
        "backendRefs": [{"name": "web", "port": 80}],
    });
    for (kind, spec) in [
        ("Gateway", json!({"gatewayClassName": "cox", "listeners": [listener]})),
        ("HTTPRoute", json!({"parentRefs": [{"name": "bench"}], "hostnames": [ROUTE_HOST], "rules": [rule]})),
    ] {
        let (version, metadata) = ("gateway.networking.k8s.io/v1", json!({"name": "bench"}));
        let object = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}).to_string();
        wait_for(kind, PATIENCE, || cluster.apply(&object).map(Some))?;
    }
    wait_for("the HTTPRoute", PATIENCE, || Ok(is_served(80, ROUTE_HOST).then_some(())))
}

fn start(name: &'static str, ports: [u16; 2], home: &Path, command: &mut Command) -> Result<Proxy> {
    let log = File::create(home.join(format!("{name}.log"))).context("create a log file")?;
    let child = command.stdout(log).spawn().with_context(|| format!("start {name}"))?;
    Ok(Proxy { name, pid: child.id().try_into()?, ports, child: Some(child) })
}

fn start_nginx(home: &Path, backends: &[String]) -> Result<Proxy> {
    let servers: String = backends.iter().map(|address| format!("server {address}; ")).collect();
    let directories = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
    let directories = directories.join(" ");
    let config = format!(
        "daemon off; user root; pid nginx.pid; worker_processes auto;
        events {{ worker_connections 4096; }}
        http {{
            access_log off; keepalive_requests 100000000; {directories}
            proxy_buffering off; proxy_buffer_size 64k; proxy_buffers 4 64k; ssl_session_cache shared:tls:10m;
            proxy_request_buffering off; client_body_buffer_size 64k; client_max_body_size 0;
            upstream web {{ {servers} keepalive 256; keepalive_requests 100000000; }}
            server {{
                listen 127.0.0.1:8080 reuseport; listen 127.0.0.1:8443 ssl http2 reuseport;
                ssl_certificate tls.crt; ssl_certificate_key tls.key; ssl_protocols TLSv1.2 TLSv1.3;
                location / {{
                    proxy_pass http://web; proxy_http_version 1.1;
                    proxy_set_header Connection ''; proxy_set_header Host $http_host;
                    proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
                    proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Port $server_port;
                    proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Request-ID $request_id;
                }}
            }}
        }}"
    );
    fs::write(home.join("nginx.conf"), config).context("write nginx's configuration")?;
    let mut command = Command::new("/usr/sbin/nginx");
    start("nginx", [8080, 8443], home, command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(home))
}

fn start_traefik(program: &Path, home: &Path, backends: &[String]) -> Result<Proxy> {
    let servers: Vec<_> = backends.iter().map(|address| json!({"url": format!("http://{address}")})).collect();
    let rule = format!("Host(`{HOST}`) || Host(`{ROUTE_HOST}`)");
    let config = json!({
        "http": {
            "routers": {
                "http": {"rule": rule, "service": "web", "entryPoints": ["http"]},
                "https": {"rule": rule, "service": "web", "entryPoints": ["https"], "tls": {}},
            },
            "services": {"web": {"loadBalancer": {"servers": servers}}},
        },
        "tls": {"certificates": [{"certFile": "tls.crt", "keyFile": "tls.key"}]},
    });
    fs::write(home.join("routes.yaml"), config.to_string()).context("write Traefik's configuration")?;
    let mut command = Command::new(program);
    command.current_dir(home).args([
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        "--entryPoints.http.address=127.0.0.1:9080",
        "--entryPoints.https.address=127.0.0.1:9443",
        "--providers.file.filename=routes.yaml",
        "--providers.file.watch=false",
    ]);
    start("Traefik", [9080, 9443], home, &mut command)
}

/// Whether a request for this host gets status 200.
fn is_served(port: u16, host: &str) -> bool {
    let status_line = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;
        BufReader::new(stream).lines().next().unwrap_or_else(|| Ok(String::new()))
    };
    status_line().is_ok_and(|line| line.starts_with("HTTP/1.1 200"))
}

fn children(pid: i32) -> Result<Vec<i32>> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).context("list child processes")?;
    Ok(text.split_whitespace().filter_map(|child| child.parse().ok()).collect())
}

/// Waits until the process has returned the memory that earlier work, such as loading an image, left behind.
fn settled_pss(pid: i32) -> Result<f64> {
    let mut previous = process::pss(pid)?;
    for _ in 0..8 {
        std::thread::sleep(Duration::from_secs(15));
        let current = process::pss(pid)?;
        if previous - current < 0.5 {
            return Ok(current);
        }
        previous = current;
    }
    bail!("the memory of process {pid} did not settle")
}

fn pss_with_children(pid: i32) -> Result<f64> {
    children(pid)?.into_iter().chain([pid]).map(process::pss).sum()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Measures from before the request that creates an Ingress until its host responds with 200.
async fn print_route_latency(access: &Access, present: u64) -> Result<()> {
    let host = |number: u64| format!("app-{number}.test");
    let body = move |number: u64| ingress(&format!("app-{number}"), &host(number)).to_string();
    once_each(access, CLIENTS, present, Arc::new(move |_, number| (Verb::Post, INGRESSES.to_owned(), body(number))))
        .await?;
    let mut api = access.connect().await?;
    // The status updates of the existing Ingresses are not part of the measurement.
    let start = Instant::now();
    let has_address = |item: &Value| item["status"]["loadBalancer"]["ingress"][0].is_object();
    while !api.json(Verb::Get, INGRESSES, b"").await?["items"].as_array().is_some_and(|all| all.iter().all(has_address))
    {
        ensure!(start.elapsed() < 5 * PATIENCE, "not every Ingress got an address");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let mut times = Vec::new();
    for number in present..present + NEW_ROUTES {
        ensure!(!is_served(80, &host(number)), "{} was served before its Ingress existed", host(number));
        let start = Instant::now();
        api.json(Verb::Post, INGRESSES, body(number).as_bytes()).await?;
        while !is_served(80, &host(number)) {
            ensure!(start.elapsed() < PATIENCE, "{} was not served", host(number));
            std::thread::sleep(Duration::from_millis(1));
        }
        times.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    let (what, worst) =
        (format!("A new route among {present} Ingresses, p50"), times.iter().copied().fold(0.0, f64::max));
    table::measure(&what, median(times), "ms", Some(MAX_NEW_ROUTE_MS));
    table::measure("The same, at worst", worst, "ms", None);
    Ok(())
}
