//! Three API servers on machines of their own, and the faults that they meet. The clients are on a fourth machine.

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use kube::Client;
use recorder::api::{ensure, store_proxy};
use reference::Programs;
use serde_json::Value;
use testkit::cluster::PATIENCE;
use testkit::net::run;
use testkit::{Machines, Service, tools, wait_for};

use crate::COX;

pub const SERVERS: [usize; 3] = [1, 2, 3];
pub const CLIENTS: usize = 4;

/// etcd on the clients' machine, and each server's proxy of it on its own.
const ETCD: &str = "127.0.0.1:2379";
/// Longer than an election of the store.
const OUTAGE: Duration = Duration::from_millis(1500);
/// A lagging cache stands still this long, several times. Each time a few requests meet its old state, and then wait.
const LAG: Duration = Duration::from_millis(120);
const LAGS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Embedded,
    OnEtcd,
    Upstream,
}

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Lagging,
    CutOff,
    Frozen,
    Killed,
}

pub struct Servers {
    subject: Subject,
    /// The command lines and processes, in the order of [`SERVERS`].
    commands: Vec<Vec<OsString>>,
    processes: Vec<Service>,
    etcd: Option<Service>,
    pub clients: Vec<Client>,
    machines: Machines,
}

impl Servers {
    /// Returns when all are ready. The calling thread must be in the network of [`CLIENTS`].
    pub async fn start(subject: Subject, machines: Machines) -> Self {
        let (commands, processes, clients) = (Vec::new(), Vec::new(), Vec::new());
        let mut servers = Self { subject, commands, processes, etcd: None, clients, machines };
        if subject != Subject::Embedded {
            servers.start_etcd();
        }
        if subject == Subject::Upstream {
            reference::pki::write(servers.machines.home(), "https://127.0.0.1:6443").unwrap();
        }
        for number in SERVERS {
            let command = tokio::task::block_in_place(|| servers.command(number));
            servers.commands.push(command);
            servers.processes.push(servers.spawn(number));
            let client = servers.client(number).await;
            ensure(&client, "/readyz", &Value::Null).await;
            servers.clients.push(client);
        }
        servers
    }

    fn file(&self, name: &str, number: usize) -> PathBuf {
        self.machines.home().join(format!("{name}-{number}"))
    }

    fn start_etcd(&mut self) {
        let mut command = self.machines.machine(CLIENTS).command(tools::program("etcd")).unwrap();
        let url = format!("http://{ETCD}");
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"]);
        command.arg(self.file("etcd", CLIENTS));
        self.etcd = Some(Service::start(&mut command, &self.file("log", CLIENTS)).unwrap());
        wait_for("etcd to listen", PATIENCE, || Ok(std::net::TcpStream::connect(ETCD).ok())).unwrap();
        for number in SERVERS {
            let network = self.machines.machine(number).network().unwrap();
            let listen = move || testkit::load::enter(&network).map(|()| TcpListener::bind(ETCD).unwrap());
            let listener = std::thread::spawn(listen).join().unwrap().unwrap();
            listener.set_nonblocking(true).unwrap();
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            tokio::spawn(store_proxy::serve(listener, ETCD.parse().unwrap(), self.file("lag", number)));
        }
    }

    fn command(&self, number: usize) -> Vec<OsString> {
        let machine = self.machines.machine(number);
        if self.subject == Subject::Upstream {
            let programs = Programs::find(&tools::folder().join("reference")).unwrap();
            let flags = reference::api_server_flags(&programs, self.machines.home(), &machine.ip, &machine.ip);
            return [programs.api_server.into()].into_iter().chain(flags.into_iter().map(OsString::from)).collect();
        }
        // These controllers would write to the clients' objects.
        let controllers = "--controllers=*,-deployment,-podgc,-root-ca-cert-publisher";
        let mut words = format!("server {controllers} --data-dir={}", machine.data().display());
        if self.subject == Subject::OnEtcd {
            words += &format!(" --etcd-servers=http://{ETCD}");
        }
        if number != 1 {
            let create = || run(&mut self.machines.cox(1, &["token", "create", "--server"])?).map(Some);
            let token = wait_for("a join token", PATIENCE, create).unwrap();
            words += &format!(" --join=https://{}:6443 --token={token}", self.machines.machine(1).ip);
        }
        [COX].into_iter().chain(words.split_whitespace()).map(OsString::from).collect()
    }

    fn spawn(&self, number: usize) -> Service {
        let mut command = self.machines.machine(number).command("sh").unwrap();
        command.args(["-c", "echo $$ > \"$0\"; exec \"$@\""]).arg(self.file("pid", number));
        command.args(&self.commands[number - 1]).env("HOME", self.machines.home());
        if self.subject == Subject::Embedded {
            command.env("COX_CACHE_LAGS_WHILE", self.file("lag", number));
        }
        Service::start(&mut command, &self.file("log", number)).unwrap()
    }

    async fn client(&self, number: usize) -> Client {
        let machine = self.machines.machine(number);
        let folder = if self.subject == Subject::Upstream { self.machines.home().to_owned() } else { machine.data() };
        let kubeconfig = folder.join("kubeconfig");
        let exists = || Ok(kubeconfig.try_exists()?.then_some(()));
        tokio::task::block_in_place(|| wait_for("a kubeconfig", PATIENCE, exists)).unwrap();
        let mut config = reference::access::config(&kubeconfig).await.unwrap();
        config.cluster_url = format!("https://{}:6443", machine.ip).parse().unwrap();
        config.tls_server_name = Some("127.0.0.1".to_owned());
        config.default_retry = false;
        Client::try_from(config).unwrap()
    }

    fn shell(&self, number: usize, script: &str) {
        let mut command = self.machines.machine(number).command("sh").unwrap();
        tokio::task::block_in_place(|| run(command.args(["-ec", script]))).unwrap();
    }

    fn signal(&self, number: usize, signal: &str) {
        self.shell(number, &format!("kill -{signal} $(cat '{}')", self.file("pid", number).display()));
    }

    /// Injects a fault into one server, and returns when it has ended. The server may need longer to recover.
    pub async fn inject(&mut self, fault: Fault, number: usize) {
        match fault {
            Fault::Lagging => {
                for _ in 0..LAGS {
                    std::fs::write(self.file("lag", number), "").unwrap();
                    tokio::time::sleep(LAG).await;
                    std::fs::remove_file(self.file("lag", number)).unwrap();
                    tokio::time::sleep(LAG / 3).await;
                }
            }
            Fault::CutOff => {
                let others = SERVERS.iter().filter(|other| **other != number);
                let others =
                    others.map(|other| self.machines.machine(*other).ip.as_str()).collect::<Vec<_>>().join(",");
                let rules = format!("ip saddr {{ {others} }} drop; tcp dport 2379 drop; tcp sport 2379 drop;");
                let chains = format!(
                    "chain input {{ type filter hook input priority 0; {rules} }}; \
                     chain output {{ type filter hook output priority 0; ip daddr {{ {others} }} drop; }};"
                );
                self.shell(number, &format!("nft 'table inet cut {{ {chains} }}'"));
                tokio::time::sleep(OUTAGE).await;
                self.shell(number, "nft delete table inet cut");
            }
            Fault::Frozen => {
                self.signal(number, "STOP");
                tokio::time::sleep(OUTAGE).await;
                self.signal(number, "CONT");
                // `nsenter` stops when its child does.
                self.processes[number - 1].thaw().unwrap();
            }
            Fault::Killed => {
                self.signal(number, "KILL");
                tokio::time::sleep(OUTAGE).await;
                self.processes[number - 1] = self.spawn(number);
            }
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for number in SERVERS.into_iter().filter(|_| std::thread::panicking()) {
            let log = std::fs::read_to_string(self.file("log", number)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("the log of server {number} ends:\n{}", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}
