//! Members on machines of their own that do not hear each other any more, both ways and one way, while clients reach
//! all of them.

use std::os::fd::AsFd as _;
use std::time::Duration;

use history::Leases;
use recorder::{Load, Recorder, prove};
use testkit::Machines;
use testkit::net::run;

use crate::members::{Members, cluster_member};
use crate::service::{Authority, COX};

const LIFE: Duration = Duration::from_millis(500);
/// Longer than it takes to elect another leader.
const PARTED: Duration = Duration::from_secs(2);
const ANSWERS: u64 = 100;

/// Who does not hear whom, with the leader as 0 and the others as 1 and 2.
const CUTS: [(&str, &[(usize, usize)]); 5] = [
    ("the leader alone", &[(0, 1), (0, 2), (1, 0), (2, 0)]),
    ("the leader is deaf", &[(0, 1), (0, 2)]),
    ("the leader is mute", &[(1, 0), (2, 0)]),
    ("the leader and one other", &[(0, 1), (1, 0)]),
    ("nobody hears anybody", &[(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]),
];

/// The first three machines are the members', the fourth is the clients'.
struct Network(Machines);

impl Network {
    fn new() -> Network {
        let network = Network(Machines::new(COX, 4).unwrap());
        let deaf_to = "add table inet faults; add chain inet faults input { type filter hook input priority 0; }";
        (0..3).for_each(|at| network.rules(at, deaf_to));
        network
    }

    fn rules(&self, at: usize, rules: &str) {
        run(self.0.machine(at + 1).command("nft").unwrap().arg(rules)).unwrap();
    }

    fn cut(&self, at: usize, from: usize) {
        let address = &self.0.machine(from + 1).ip;
        self.rules(at, &format!("add rule inet faults input ip saddr {address} drop"));
    }

    fn heal(&self) {
        (0..3).for_each(|at| self.rules(at, "flush chain inet faults input"));
    }

    /// Members with certificates: what is not on loopback is not served without.
    fn members(&self) -> Members {
        let authority = Authority::new(self.0.home(), "members");
        let addresses: Vec<String> = (1..=3).map(|number| self.0.machine(number).ip.clone()).collect();
        let pair = authority.pair_for("member", &addresses.iter().map(String::as_str).collect::<Vec<_>>());
        let urls = |port| addresses.iter().map(|address| format!("https://{address}:{port}")).collect::<Vec<_>>();
        let (clients, peers) = (urls(2379), urls(2380));
        let entry = |number| {
            let command = self.0.machine(number).command(COX).unwrap();
            let words = command.get_args().map(ToOwned::to_owned).collect::<Vec<_>>();
            (command.get_program().to_owned(), words)
        };
        let entries: Vec<_> = (1..=3).map(entry).collect();
        let (dir, asked, file) = (self.0.home().join("members"), clients.clone(), authority.file.clone());
        Members::start(clients, Some(file.clone()), move |at| {
            let plain = cluster_member(&dir, at, &asked[at], &peers);
            let (program, words) = &entries[at];
            let mut command = std::process::Command::new(program);
            command.args(words).args(plain.get_args()).env("COX_LOG", "info");
            command.arg("--cert-file").arg(&pair.certificate).arg("--key-file").arg(&pair.key);
            command.arg("--peer-cert-file").arg(&pair.certificate).arg("--peer-key-file").arg(&pair.key);
            command.arg("--peer-trusted-ca-file").arg(&file);
            command
        })
    }
}

async fn part_and_prove(network: &Network) {
    let members = network.members();
    let recorder = Recorder::start(11, &members.config(), Load::heavy(Leases::Early)).await;
    for (name, cuts) in CUTS {
        recorder.work(LIFE, ANSWERS).await;
        let leader = members.leader();
        println!("{name}: member {leader} leads");
        cuts.iter().for_each(|(deaf, mute)| network.cut((leader + deaf) % 3, (leader + mute) % 3));
        // Where nobody has a quorum, only old reads are answered.
        recorder.work(PARTED, 0).await;
        network.heal();
        for at in 0..3 {
            recorder.ready(at).await;
        }
    }
    recorder.work(LIFE, ANSWERS).await;
    prove(&recorder.end().await);
}

#[test]
#[ignore = "long; needs root, nft"]
fn members_that_do_not_hear_each_other_never_contradict() {
    let network = Network::new();
    // A thread of its own enters the clients' network, and those that it starts are there from the beginning.
    let clients = || {
        let place = network.0.machine(4).network().unwrap();
        nix::sched::setns(place.as_fd(), nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(part_and_prove(&network));
    };
    std::thread::scope(|scope| scope.spawn(clients).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
