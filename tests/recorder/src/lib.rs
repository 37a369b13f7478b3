//! Clients of real processes that speak etcd's API, and the record of what they were told, for the checker of
//! histories. Whoever uses it starts the members and brings the faults.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

pub mod api;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt;
use history::{
    Answer, Content, History, Keys, Leases, Mix, Operation, Proof, Range, Refusal, Reply, Request, Watch, Workload,
};
use parking_lot::Mutex;
use store::{Error, Kv, WatchRequest, kv};
use store_etcd::{Remote, RemoteConfig};
use tokio::task::JoinHandle;

#[path = "../../../store/src/simulation/translate.rs"]
mod translate;

/// How long anything may take before the test gives up: it measures nothing.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Between two looks at what others do.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
const KEYS: u64 = 12;
/// The number of the watch of all keys.
const WITNESS: usize = 0;

/// What clients ask, and how fast.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub clients: usize,
    pub mix: Mix,
    pub leases: Leases,
    /// Between two requests of a client: a busy machine is to have room for the members.
    pub pace: Duration,
    /// After a request without an answer: each of them may have happened or not.
    pub pause: Duration,
}

impl Load {
    /// All that clients do, as fast as the faults of some seconds need it.
    pub fn heavy(leases: Leases) -> Load {
        let mix = Mix { reads: 40, writes: 50, leases: 9, compactions: 1 };
        Load { clients: 12, mix, leases, pace: Duration::from_millis(2), pause: Duration::from_millis(50) }
    }

    /// Reads and writes for minutes, whose record is still checked soon.
    pub fn light() -> Load {
        let mix = Mix { reads: 50, writes: 50, leases: 0, compactions: 0 };
        let (pace, pause) = (Duration::from_millis(10), Duration::from_millis(250));
        Load { clients: 4, mix, leases: Leases::Early, pace, pause }
    }
}

/// One member as its own clients see it.
struct Member {
    kv: Remote,
    /// How often it was started anew.
    life: AtomicU32,
}

pub struct Recorder {
    load: Load,
    members: Vec<Member>,
    /// Asks whoever answers.
    any: Remote,
    began: Instant,
    workload: Mutex<Workload>,
    history: Mutex<History>,
    answered: AtomicU64,
    stop: AtomicBool,
    clients: Mutex<Vec<JoinHandle<()>>>,
    /// In the history's order.
    watches: Mutex<Vec<JoinHandle<()>>>,
}

impl Recorder {
    /// Clients of the members that `config` names, each of its own member, and a watch of all keys. Some member must
    /// answer soon.
    pub async fn start(seed: u64, config: &RemoteConfig, load: Load) -> Arc<Recorder> {
        let member = |endpoint: &String| {
            let config = RemoteConfig { endpoints: vec![endpoint.clone()], ..config.clone() };
            Member { kv: Remote::new(&config).unwrap(), life: AtomicU32::new(0) }
        };
        let recorder = Arc::new(Recorder {
            load,
            members: config.endpoints.iter().map(member).collect(),
            any: Remote::new(config).unwrap(),
            began: Instant::now(),
            workload: Mutex::new(Workload::new(seed, KEYS, load.mix).naming(load.leases)),
            history: Mutex::new(History::default()),
            answered: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            clients: Mutex::new(Vec::new()),
            watches: Mutex::new(Vec::new()),
        });
        recorder.any.ready(PATIENCE).await.unwrap();
        recorder.watch(Keys::all(), 1).await;
        recorder.watch(Keys::span("k03", "k07"), 0).await;
        let clients = (0..load.clients).map(|number| tokio::spawn(recorder.clone().client(number))).collect();
        *recorder.clients.lock() = clients;
        recorder
    }

    /// Microseconds.
    fn now(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// To be called before a member is started anew: it may have forgotten what it told.
    pub fn restarts(&self, member: usize) {
        self.members[member].life.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits until this member takes requests that need a quorum.
    pub async fn ready(&self, member: usize) {
        self.members[member].kv.ready(PATIENCE).await.unwrap();
    }

    /// Lets the clients work for this long at least, and until so many further requests were answered.
    pub async fn work(&self, time: Duration, answers: u64) {
        let (start, goal) = (Instant::now(), self.answered.load(Ordering::Relaxed) + answers);
        tokio::time::sleep(time).await;
        while self.answered.load(Ordering::Relaxed) < goal {
            assert!(start.elapsed() < PATIENCE, "the clients' requests are not answered");
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Which life of which member this is, as histories number them.
    fn number(&self, member: usize) -> u32 {
        self.members[member].life.load(Ordering::SeqCst) * self.members.len() as u32 + member as u32 + 1
    }

    async fn client(self: Arc<Self>, number: usize) {
        let member = number % self.members.len();
        while !self.stop.load(Ordering::Relaxed) {
            let request = self.workload.lock().request();
            let request = match request {
                Request::Compact { revision } => Request::Compact { revision: revision.min(self.witnessed()) },
                other => other,
            };
            let granted = if let Request::Grant { lease, .. } = request { Some(lease) } else { None };
            match self.ask_as(number, member, request).await {
                Some(Ok(answer)) => {
                    let mut workload = self.workload.lock();
                    workload.learn(&answer);
                    granted.into_iter().for_each(|lease| workload.granted(lease));
                }
                Some(Err(_)) => {}
                None => tokio::time::sleep(self.load.pause).await,
            }
            tokio::time::sleep(self.load.pace).await;
        }
    }

    /// The last revision that the watch of all keys has delivered, beyond which no client compacts. Only that watch
    /// shows what unanswered writes did. Without it the checker has to try their combinations, and may give up.
    fn witnessed(&self) -> i64 {
        self.history.lock().watches[WITNESS].batches.last().map_or(1, |batch| batch.progress.max(1))
    }

    /// Asks this member beside the clients, for the record too. `None` when no answer came, or one that leaves open
    /// what happened.
    pub async fn ask(&self, member: usize, request: Request) -> Option<Result<Answer, Refusal>> {
        self.ask_as(self.load.clients, member, request).await
    }

    /// The same through `kv`, which may lead to a member that the clients know nothing of.
    pub async fn ask_through(&self, kv: &Remote, request: Request) -> Option<Result<Answer, Refusal>> {
        self.tell(self.load.clients, kv, request, || 0).await
    }

    async fn ask_as(&self, client: usize, member: usize, request: Request) -> Option<Result<Answer, Refusal>> {
        self.tell(client, &self.members[member].kv, request, || self.number(member)).await
    }

    /// `life` says which life of which member answers.
    async fn tell(
        &self,
        client: usize,
        kv: &Remote,
        request: Request,
        life: impl Fn() -> u32,
    ) -> Option<Result<Answer, Refusal>> {
        let (member, call) = (life(), self.now());
        let result = ask(kv, &request).await;
        let reply = result.clone().map(|result| Reply { at: self.now(), result });
        // An answer may come from the next life of the member that was asked.
        let member = if life() == member { member } else { 0 };
        self.answered.fetch_add(u64::from(reply.is_some()), Ordering::Relaxed);
        let operation = Operation { client: client as u32, member, call, request, reply };
        self.history.lock().operations.push(operation);
        result
    }

    /// Opens a watch and records it for as long as it goes on.
    pub async fn watch(self: &Arc<Self>, keys: Keys, start_revision: i64) {
        let call = self.now();
        let request = WatchRequest {
            start: keys.start.clone(),
            end: keys.end.clone(),
            start_revision,
            prev_kv: true,
            progress_notify: true,
        };
        let mut batches = self.any.watch(request).await.unwrap();
        let mut history = self.history.lock();
        let number = history.watches.len();
        history.watches.push(Watch {
            client: 100 + number as u32,
            call,
            opened: self.now(),
            keys,
            start_revision,
            prev_kv: true,
            no_put: false,
            no_delete: false,
            batches: Vec::new(),
            compacted: None,
        });
        let recorder = self.clone();
        let task = tokio::spawn(async move {
            while let Some(batch) = batches.next().await {
                let at = recorder.now();
                let mut history = recorder.history.lock();
                let watch = &mut history.watches[number];
                match batch {
                    Ok(batch) => watch.batches.push(translate::batch(at, batch)),
                    Err(Error::Compacted { compact_revision }) => watch.compacted = Some((at, compact_revision)),
                    Err(other) => panic!("{other}"),
                }
            }
        });
        self.watches.lock().push(task);
    }

    /// Whether this watch has everything up to `revision`, or lost it to a compaction.
    fn has_all(&self, watch: usize, revision: i64) -> bool {
        let watch = &self.history.lock().watches[watch];
        watch.compacted.is_some() || watch.batches.last().is_some_and(|batch| batch.progress >= revision)
    }

    /// Ends the clients, reads everything once more, and returns the record when all watches have caught up.
    pub async fn end(&self) -> History {
        self.stop.store(true, Ordering::Relaxed);
        let clients = std::mem::take(&mut *self.clients.lock());
        futures::future::join_all(clients).await.into_iter().for_each(|client| client.unwrap());
        let all = Request::Range(Range { keys: Keys::all(), ..Range::default() });
        self.insist(all).await;
        // Each watch sees some of the keys, and so this write.
        let last = self.workload.lock().every_key();
        let revision = self.insist(Request::Txn(last)).await.revision;
        let watches = std::mem::take(&mut *self.watches.lock());
        for (number, watch) in watches.into_iter().enumerate() {
            let start = Instant::now();
            while !self.has_all(number, revision) && !watch.is_finished() {
                assert!(start.elapsed() < PATIENCE, "watch {number} does not reach revision {revision}");
                tokio::time::sleep(LOOK_AGAIN).await;
            }
            watch.abort();
            if let Err(error) = watch.await
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
            assert!(self.has_all(number, revision), "watch {number} ended before revision {revision}");
        }
        let history = self.history.lock().clone();
        assert_eq!(history.watches[WITNESS].compacted, None, "a compaction ended the watch of all keys");
        history
    }

    /// Asks whoever answers until there is an answer, which must be no refusal.
    async fn insist(&self, request: Request) -> Answer {
        let start = Instant::now();
        loop {
            if let Some(result) = self.ask_through(&self.any, request.clone()).await {
                return result.unwrap_or_else(|refusal| panic!("{request:?}: {refusal:?}"));
            }
            assert!(start.elapsed() < PATIENCE, "not answered: {request:?}");
            tokio::time::sleep(self.load.pause).await;
        }
    }
}

/// Asks a member. `None` when no answer came, or one that leaves open what happened.
pub async fn ask(kv: &Remote, request: &Request) -> Option<Result<Answer, Refusal>> {
    // The client's interface names no revision where it is 0.
    let told = |content| Answer { revision: 0, content };
    let answer = match request {
        Request::Range(range) => kv.range(translate::range(range)).await.map(translate::range_answer),
        Request::Txn(txn) => kv.txn(translate::txn(txn)).await.map(translate::txn_answer),
        Request::Compact { revision } => kv.compact(*revision).await.map(|()| told(Content::Done)),
        Request::Grant { lease, ttl } => kv.lease_grant(*lease, *ttl).await.map(|_| told(Content::Done)),
        Request::Revoke { lease } => kv.lease_revoke(*lease).await.map(|()| told(Content::Done)),
        Request::KeepAlive { lease } => kv.lease_keep_alive(*lease).await.map(|ttl| told(Content::Ttl(ttl))),
    };
    match answer {
        Ok(answer) => Some(Ok(answer)),
        Err(error) => translate::refusal(&error).map(Err),
    }
}

/// Panics unless a store that keeps its promises can have answered so. The whole history is in a file then, which the
/// message names.
pub fn prove(history: &History) -> Proof {
    let proof = history::check(history).unwrap_or_else(|failure| {
        let file =
            std::env::temp_dir().join(format!("history-{}-{}.txt", std::process::id(), history.operations.len()));
        std::fs::write(&file, history.to_string()).unwrap();
        panic!("{failure}\nthe whole history is in {}", file.display())
    });
    let (revision, unanswered) = (proof.state.revision(), proof.unanswered);
    println!("revision {revision}, {} operations, {unanswered} unanswered writes", history.operations.len());
    proof
}
