//! `cargo xtask bench load`: `cox load` beside wrk and k6, in a network namespace with no route out.
//!
//! Speed is requests per second of the generator's own CPU time, against nginx with 64 connections. Agreement is with
//! k6's arrival-rate executor, against a server that stalls for two seconds.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run as execute;
use testkit::{Network, Service, tools, wait_for};

use crate::table;

const NGINX: &str = "127.0.0.1:8080";
const NGINX_CONFIG: &str = "daemon off; master_process off; pid nginx.pid; events {}\n\
    http { access_log off; keepalive_requests 100000000; server { listen 127.0.0.1:8080; return 200 ok; } }";
const STALL: std::ops::Range<Duration> = Duration::from_secs(3)..Duration::from_secs(5);

/// Prints the figures. Each measurement of speed lasts `seconds`.
pub fn run(cox: &Path, seconds: u64) -> Result<()> {
    let (network, home) = (Network::lonely()?, tempfile::tempdir()?);
    // This thread's sockets and children are in the namespace from here on.
    testkit::load::enter(&network.open()?)?;
    speed(cox, home.path(), seconds)?;
    agreement(cox, home.path())
}

fn number(value: &Value, pointer: &str) -> Result<f64> {
    value.pointer(pointer).and_then(Value::as_f64).with_context(|| format!("no {pointer} in {value}"))
}

fn cox_load(cox: &Path, address: &str, flags: &str) -> Result<Value> {
    let mut command = Command::new(cox);
    command.args(["load", &format!("http://{address}/"), "--quiet", "--output=json"]).args(flags.split(' '));
    Ok(serde_json::from_str(&execute(&mut command)?)?)
}

/// Returns k6's metrics.
fn k6(home: &Path, address: &str, scenario: &str) -> Result<Value> {
    let script = format!(
        "import http from 'k6/http';\n\
         export const options = {{discardResponseBodies: true, scenarios: {{main: {{{scenario}}}}}}};\n\
         export default function () {{ http.get('http://{address}/'); }}\n"
    );
    fs::write(home.join("script.js"), script)?;
    let flags = "run --quiet --no-usage-report --summary-trend-stats=p(99) --summary-export=summary.json script.js";
    let mut command = Command::new(tools::program("k6"));
    let hint = "run k6, which `scripts/install bench` installs";
    execute(command.args(flags.split(' ')).current_dir(home).env("HOME", home)).context(hint)?;
    Ok(serde_json::from_slice::<Value>(&fs::read(home.join("summary.json"))?)?["metrics"].take())
}

/// The requests that `generate` reports, per second of its child process's CPU time.
fn per_core(generate: &dyn Fn() -> Result<f64>) -> Result<f64> {
    let cpu = || getrusage(UsageWho::RUSAGE_CHILDREN).map(|it| (it.user_time() + it.system_time()).num_microseconds());
    let before = cpu()?;
    let requests = generate()?;
    Ok(requests * 1e6 / (cpu()? - before) as f64)
}

fn speed(cox: &Path, home: &Path, seconds: u64) -> Result<()> {
    fs::write(home.join("nginx.conf"), NGINX_CONFIG)?;
    let mut command = Command::new("nginx");
    let _nginx = Service::start(command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(home), &home.join("log"))?;
    wait_for("nginx to listen", TIMEOUT, || Ok(TcpStream::connect(NGINX).ok()))?;
    let wrk = per_core(&|| {
        let output =
            execute(Command::new("wrk").args(["-t1", "-c64", &format!("-d{seconds}"), &format!("http://{NGINX}/")]))?;
        let count = output.split_once(" requests in").and_then(|(head, _)| head.rsplit(' ').next()?.parse().ok());
        count.with_context(|| format!("no count in wrk's output: {output}"))
    })?;
    // A rate that one core cannot reach keeps all connections busy, as wrk and k6 do here.
    let flags =
        format!("--rate={:.0} --duration={seconds}s --connections=64 --threads=1 --timeout=1s", (wrk * 2.0).min(1e6));
    let ours = per_core(&|| number(&cox_load(cox, NGINX, &flags)?, "/statuses/200"))?;
    let scenario = format!("executor: 'constant-vus', vus: 64, duration: '{seconds}s'");
    let k6 = per_core(&|| number(&k6(home, NGINX, &scenario)?, "/http_reqs/count"))?;
    table::header(&["Measure", "`cox load`", "The other", "Comparison", "Goal"]);
    for (name, theirs, goal) in [("wrk", wrk, 0.8), ("k6", k6, 3.0)] {
        let ratio = ours / theirs;
        let (what, goal) =
            (format!("Requests per core, beside {name}"), table::goal(&format!("{goal}×"), ratio >= goal));
        table::row(&[&what, &table::number(ours), &table::number(theirs), &table::quantity(ratio, "×"), &goal]);
    }
    Ok(())
}

/// Starts a server that holds all responses during [`STALL`], counted from its first request. Returns its address.
fn stalling_server() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (address, start) = (listener.local_addr()?.to_string(), Arc::new(OnceLock::<Instant>::new()));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let start = Arc::clone(&start);
            std::thread::spawn(move || -> std::io::Result<()> {
                while stream.read(&mut [0; 1024])? > 0 {
                    let elapsed = start.get_or_init(Instant::now).elapsed();
                    if STALL.contains(&elapsed) {
                        std::thread::sleep(STALL.end - elapsed);
                    }
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")?;
                }
                Ok(())
            });
        }
    });
    Ok(address)
}

fn agreement(cox: &Path, home: &Path) -> Result<()> {
    let ours = cox_load(cox, &stalling_server()?, "--rate=200 --duration=10s")?;
    let scenario =
        "executor: 'constant-arrival-rate', rate: 200, timeUnit: '1s', duration: '10s', preAllocatedVUs: 500";
    let theirs = k6(home, &stalling_server()?, scenario)?;
    for (what, own, other, goal) in [
        ("Requests", "/statuses/200", "/http_reqs/count", 1.0),
        ("p99 in ms", "/latency/p(99)", "/http_req_duration/p(99)", 10.0),
    ] {
        let (own, other) = (number(&ours, own)?, number(&theirs, other)?);
        let apart = (own / other - 1.0).abs() * 100.0;
        let (what, goal) = (format!("{what} with a 2 s stall, beside k6"), table::at_most(apart, goal, "%"));
        table::row(&[&what, &table::number(own), &table::number(other), &format!("{apart:.2}% apart"), &goal]);
    }
    Ok(())
}
