//! An app whose responses a test chooses, and visitors who come at a steady rate however it responds.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Shell commands that run before each response. `fail` responds with 500.
pub const GOOD: &str = "true";
pub const FAILING: &str = "fail";
/// No test may send more requests than this.
const MAX_REQUESTS: u32 = 100_000;

/// The Deployment `site` behind an Ingress. It passes its probe whatever `script` does, and responds with `version`.
pub fn manifests(replicas: u32, version: &str, script: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: site}}
spec: {{selector: {{app: site}}, ports: [{{port: 80, targetPort: 8080}}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: site}}
spec:
  rules:
  - host: site.test
    http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: site, port: {{number: 80}}}}}}}}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: site}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: site}}}}
  template:
    metadata: {{labels: {{app: site}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: site
        image: shell:dev
        readinessProbe: {{httpGet: {{port: 8080, path: /ready}}, periodSeconds: 1, timeoutSeconds: 30}}
        command: [sh, -c, 'mkdir -p /tmp/cgi-bin && cd /tmp && touch ready && echo "$PAGE" > cgi-bin/page &&
          chmod +x cgi-bin/page && exec httpd -f -p 8080']
        env:
        - name: PAGE
          value: |
            #!/bin/sh
            fail() {{ echo "no such column" >&2; printf 'Status: 500 Failed\r\n\r\n{version}'; exit; }}
            {script}
            printf 'Content-Type: text/plain\r\n\r\n{version}'
"#
    )
}

/// One request and its outcome.
#[derive(Debug)]
pub struct Visit {
    pub method: &'static str,
    /// The status line and the body, or the error.
    pub response: String,
    pub took: Duration,
}

impl Visit {
    pub fn is_failure(&self) -> bool {
        !self.response.starts_with("HTTP/1.1 200")
    }
}

pub struct Visitors {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Visit>>>,
}

impl Visitors {
    /// Sends 50 requests a second from a network namespace, to the Ingresses and with the methods in turn.
    pub fn start(network: File, ingresses: Vec<SocketAddr>, methods: &'static [&'static str]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, start) = (Arc::clone(&stop), Instant::now());
        let thread = std::thread::spawn(move || {
            testkit::load::enter(&network).unwrap();
            let (mut open, mut visits) = (Vec::new(), Vec::new());
            for number in (0..MAX_REQUESTS).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                std::thread::sleep((Duration::from_millis(20) * number).saturating_sub(start.elapsed()));
                let (address, method) =
                    (ingresses[number as usize % ingresses.len()], methods[number as usize % methods.len()]);
                open.push(std::thread::spawn(move || visit(address, method)));
                visits.extend(open.extract_if(.., |it| it.is_finished()).map(|it| it.join().unwrap()));
            }
            visits.extend(open.into_iter().map(|it| it.join().unwrap()));
            visits
        });
        Self { stop, thread: Some(thread) }
    }

    pub fn end(mut self) -> Vec<Visit> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Visitors {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

pub fn visit(address: SocketAddr, method: &'static str) -> Visit {
    let start = Instant::now();
    let send = || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let headers = "Host: site.test\r\nConnection: close\r\nContent-Length: 0";
        stream.write_all(format!("{method} /cgi-bin/page HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        let body = text.split_once("\r\n\r\n").unwrap_or_default().1;
        std::io::Result::Ok(format!("{} {body}", text.lines().next().unwrap_or_default()))
    };
    Visit { method, response: send().unwrap_or_else(|error| error.to_string()), took: start.elapsed() }
}

/// The visits with this method that failed.
pub fn failed<'a>(visits: &'a [Visit], method: &str) -> Vec<&'a Visit> {
    visits.iter().filter(|visit| visit.method == method && visit.is_failure()).collect()
}
