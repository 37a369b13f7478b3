//! The loads that `bench ingress` puts on each proxy, and the table of their results.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use testkit::Cluster;
use testkit::net::run as execute;

use super::{HOST, Proxy, ROUTE_HOST, children, create_route, median};
use crate::{process, table};

pub const LARGE_BYTES: usize = 1 << 20;
/// The first loads, after which the proxies' memory is measured.
pub const PLAIN: usize = 2;
/// The load that needs the Gateway API.
const ROUTE: &str = "httproute";
/// The proxies are measured in turn this often, and the medians are reported.
const ROUNDS: usize = 5;
/// The clients' OpenSSL settings. Offered a choice, Traefik takes AES-128 and the others take AES-256.
const CLIENT_TLS: &str = "openssl_conf = init\n[init]\nssl_conf = ssl\n[ssl]\nsystem_default = tls\n\
    [tls]\nMinProtocol = TLSv1.3\nCiphersuites = TLS_AES_128_GCM_SHA256\n";

pub struct Load {
    name: &'static str,
    scheme: &'static str,
    path: &'static str,
    client: Client,
    /// The ratio to nginx's rate that Coxswain should reach.
    goal: f64,
}

/// A load generator and its arguments.
#[derive(Clone, Copy)]
enum Client {
    Wrk(&'static str),
    H2load(&'static str),
    /// h2load, started again and again. Unlike wrk, it never resumes a TLS session.
    NewSessions,
}

const fn load(name: &'static str, scheme: &'static str, path: &'static str, client: Client) -> Load {
    Load { name, scheme, path, client, goal: 1.0 }
}

static LOADS: &[Load] = &[
    Load { goal: 1.3, ..load("plain-http", "http", "/", Client::Wrk("-c 64")) },
    Load { goal: 1.3, ..load("plain-https", "https", "/", Client::Wrk("-c 64")) },
    load("handshake-full", "https", "/", Client::NewSessions),
    load("handshake-resumed", "https", "/", Client::Wrk("-c 64 --script close.lua")),
    load("http2", "https", "/", Client::H2load("-c 8 -m 8")),
    load("download-http", "http", "/large", Client::Wrk("-c 16")),
    load("download-https", "https", "/large", Client::Wrk("-c 16")),
    load("download-http2", "https", "/large", Client::H2load("-c 4 -m 4")),
    load("upload-http", "http", "/upload", Client::Wrk("-c 16 --script upload.lua")),
    load("upload-https", "https", "/upload", Client::Wrk("-c 16 --script upload.lua")),
    load("upload-http2", "https", "/upload", Client::H2load("-c 4 -m 4 --data large")),
    load(ROUTE, "http", "/", Client::Wrk("-c 64 --script route.lua")),
];

/// The loads whose names start with one of `names`, or all if there are none.
pub fn chosen(names: &[String]) -> Result<Vec<&'static Load>> {
    for name in names {
        let known = || LOADS.iter().map(|load| load.name).collect::<Vec<_>>().join(", ");
        ensure!(LOADS.iter().any(|load| load.name.starts_with(name)), "unknown load {name}; the loads are {}", known());
    }
    Ok(LOADS.iter().filter(|load| names.is_empty() || names.iter().any(|name| load.name.starts_with(name))).collect())
}

struct Sample {
    requests_per_second: f64,
    cpu_micros_per_request: f64,
}

/// Runs each load against each proxy. The first proxy is Coxswain, and the second nginx.
pub fn print(cluster: &Cluster, proxies: &[Proxy], loads: &[&Load], seconds: u64) -> Result<()> {
    let home = cluster.home();
    for (name, content) in [
        ("openssl.cnf", CLIENT_TLS.to_owned()),
        ("close.lua", "wrk.headers['Connection'] = 'close'".to_owned()),
        ("upload.lua", format!("wrk.method = 'POST'; wrk.body = string.rep('x', {LARGE_BYTES})")),
        ("route.lua", format!("wrk.headers['Host'] = '{ROUTE_HOST}'")),
        ("large", "x".repeat(LARGE_BYTES)),
    ] {
        fs::write(home.join(name), content).with_context(|| format!("write {name}"))?;
    }
    let names: Vec<&str> = proxies.iter().map(|proxy| proxy.name).collect();
    table::header(&[&["Load"], &names[..], &["CPU µs of each", "Ratio to nginx", "Goal"]].concat());
    for load in loads {
        if load.name == ROUTE {
            create_route(cluster)?;
        }
        let mut samples: Vec<Vec<Sample>> = proxies.iter().map(|_| Vec::new()).collect();
        for _ in 0..ROUNDS {
            for (proxy, samples) in proxies.iter().zip(&mut samples) {
                let sample = measure(load, proxy, home, seconds);
                samples.push(sample.with_context(|| format!("{}, {}", load.name, proxy.name))?);
            }
        }
        let rate = |samples: &[Sample]| median(samples.iter().map(|sample| sample.requests_per_second).collect());
        let cpu = |samples: &[Sample]| median(samples.iter().map(|sample| sample.cpu_micros_per_request).collect());
        let ratio = rate(&samples[0]) / rate(&samples[1]);
        let mut cells = vec![format!("`{}`", load.name)];
        cells.extend(samples.iter().map(|own| table::quantity(rate(own), "/s")));
        cells.push(samples.iter().map(|own| table::number(cpu(own))).collect::<Vec<_>>().join("; "));
        cells.extend([format!("{ratio:.2}"), table::goal(&load.goal.to_string(), ratio >= load.goal)]);
        table::row(&cells.iter().map(String::as_str).collect::<Vec<_>>());
    }
    Ok(())
}

fn measure(load: &Load, proxy: &Proxy, home: &Path, seconds: u64) -> Result<Sample> {
    let workers = if proxy.child.is_some() { children(proxy.pid)? } else { Vec::new() };
    let cpu = || workers.iter().copied().chain([proxy.pid]).map(process::cpu).sum::<Result<f64>>();
    let url = format!("{}://{HOST}:{}{}", load.scheme, proxy.ports[usize::from(load.scheme == "https")], load.path);
    let run = |program: &str, arguments: &str| {
        let mut command = Command::new(program);
        command.current_dir(home).env("OPENSSL_CONF", home.join("openssl.cnf"));
        execute(command.args(arguments.split(' ')).arg(&url))
    };
    let h2load = |arguments: &str| {
        let report = run("h2load", &format!("--tls13-ciphers TLS_AES_128_GCM_SHA256 {arguments}"))?;
        let is_clean = report.contains(" 0 failed, 0 errored") && report.contains(" 0 3xx, 0 4xx, 0 5xx");
        ensure!(is_clean, "requests failed:\n{report}");
        let requests = number_before(&report, "succeeded,")?;
        Ok((requests, requests / number_before(&report, "req/s,")?))
    };
    let before = cpu()?;
    let (requests, elapsed) = match load.client {
        Client::Wrk(arguments) => {
            let report = run("wrk", &format!("--threads 1 --duration {seconds} --timeout 30 {arguments}"))?;
            ensure!(!report.contains("Non-2xx") && !report.contains("Socket errors"), "requests failed:\n{report}");
            let requests = number_before(&report, "requests")?;
            (requests, requests / number_before(&report, "Transfer/sec:")?)
        }
        Client::H2load(arguments) => h2load(&format!("--duration {seconds} {arguments}"))?,
        Client::NewSessions => {
            let (start, mut total) = (Instant::now(), (0.0, 0.0));
            while start.elapsed() < Duration::from_secs(seconds) {
                let (requests, elapsed) = h2load("--h1 -c 128 -n 128")?;
                total = (total.0 + requests, total.1 + elapsed);
            }
            total
        }
    };
    Ok(Sample { requests_per_second: requests / elapsed, cpu_micros_per_request: (cpu()? - before) * 1e6 / requests })
}

/// The number that precedes the word `label` in a load generator's report.
fn number_before(report: &str, label: &str) -> Result<f64> {
    let words: Vec<&str> = report.split_whitespace().collect();
    let number = words.windows(2).find_map(|pair| pair[0].parse().ok().filter(|_| pair[1] == label));
    number.with_context(|| format!("no number precedes \"{label}\" in:\n{report}"))
}
