//! A leader's tasks and writes end with its term: after a pause, a partition, a takeover or a drop.

#![allow(clippy::disallowed_methods)]

use tokio::task::JoinHandle;
use tokio::time::{advance, sleep};

use super::*;
use crate::{Driver, Informer, WorkQueue};

const SECOND: Duration = Duration::from_secs(1);

/// A candidate that always stands again. Its controllers ignore their token, and write every second.
struct Careless {
    leases: Server,
    objects: Server,
    /// Each task and handler of a term holds a clone.
    alive: Arc<()>,
    task: JoinHandle<()>,
}

async fn write(client: &Client) {
    let leases = Api::<Lease>::namespaced(client.clone(), "default");
    drop(leases.create(&PostParams::default(), &Lease::default()).await);
}

async fn write_forever(client: Client, _alive: Option<Arc<()>>) -> anyhow::Result<()> {
    loop {
        write(&client).await;
        sleep(SECOND).await;
    }
}

fn start_controllers(client: Client, alive: Option<Arc<()>>) {
    let informer = Informer::<Lease>::idle();
    let cycle = (informer.clone(), alive.clone());
    informer.on_change(move |_| drop(cycle.clone()));
    let driver = Driver::new("careless", WorkQueue::new());
    driver.queue().add("key");
    let work: crate::driver::Work<&str> = Arc::new(move |_| {
        crate::spawn(write_forever(client.clone(), alive.clone()));
        Box::pin(write_forever(client.clone(), alive.clone()))
    });
    crate::spawn(driver.run(1, work));
}

impl Careless {
    async fn start() -> Self {
        let (leases, objects, alive) = (Server::default(), Server::default(), Arc::new(()));
        let (candidate, client, weak) = (leases.client(), objects.client(), Arc::downgrade(&alive));
        let task = tokio::spawn(async move {
            loop {
                let work = |_| {
                    start_controllers(client.clone(), weak.upgrade());
                    std::future::pending()
                };
                run(candidate.clone(), election("me"), CancellationToken::new(), work).await;
            }
        });
        let leader = Self { leases, objects, alive, task };
        leader.assert_works().await;
        leader
    }

    fn take_writes(&self) -> usize {
        std::mem::take(&mut *self.objects.requests.lock()).len()
    }

    fn give_lease_away(&self) {
        let spec = json!({"holderIdentity": "other", "leaseDurationSeconds": 15});
        *self.leases.lease.lock() = Some(json!({"metadata": {"name": "x", "resourceVersion": "100"}, "spec": spec}));
    }

    /// Exactly one term's two writers are running.
    async fn assert_works(&self) {
        sleep(SECOND * 20 + SECOND / 3).await;
        self.take_writes();
        sleep(SECOND * 30).await;
        assert_eq!(self.take_writes(), 60);
    }

    async fn assert_stopped(&self) {
        sleep(SECOND * 5).await;
        assert_eq!(self.take_writes(), 0);
        assert_eq!(Arc::strong_count(&self.alive), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_leader_writes_nothing_when_it_resumes_and_works_in_a_later_term() {
    let leader = Careless::start().await;
    leader.give_lease_away();
    // All timers are due at once, as after SIGCONT.
    advance(SECOND * 28).await;
    leader.assert_stopped().await;
    leader.assert_works().await;
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_leader_stops_by_the_deadline_and_works_in_a_later_term() {
    let leader = Careless::start().await;
    leader.leases.hangs.store(true, Ordering::SeqCst);
    sleep(RENEW_DEADLINE).await;
    leader.take_writes();
    leader.assert_stopped().await;
    leader.leases.hangs.store(false, Ordering::SeqCst);
    leader.assert_works().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_finds_another_holder_stops_without_retrying() {
    let leader = Careless::start().await;
    leader.give_lease_away();
    sleep(RENEW_PERIOD).await;
    leader.take_writes();
    leader.assert_stopped().await;
}

#[tokio::test(start_paused = true)]
async fn dropping_the_election_ends_the_term() {
    let leader = Careless::start().await;
    leader.task.abort();
    leader.assert_stopped().await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_just_before_a_request_is_sent_stops_that_request() {
    let (objects, term) = (Server::default(), Group::until(Deadline::after(RENEW_DEADLINE)));
    let client = objects.client();
    let work = async {
        let mut request = std::pin::pin!(write(&client));
        assert!(futures::FutureExt::now_or_never(&mut request).is_none());
        // The client's buffer hands the request back, so the next poll would send it.
        sleep(SECOND).await;
        term.extend(Deadline::after(Duration::ZERO));
        request.await;
    };
    assert_eq!(term.run(work).await, None);
    assert!(objects.requests.lock().is_empty());
}

/// A task that is spawned with tokio directly would be outside its leader's term.
#[test]
fn leaders_spawn_only_through_the_task_crate() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let leaders = "controller-manager scheduler ingress/acme ingress/src/controller monitor/alerts monitor/diagnose \
                   delivery/app delivery/scan";
    let mut paths: Vec<_> = leaders.split(' ').map(|folder| root.join(folder)).collect();
    while let Some(path) = paths.pop() {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.contains("tests") {
            continue;
        }
        if path.metadata().unwrap().is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if name.ends_with(".rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let code = text.split("mod tests {").next().unwrap();
            let escapes = code.contains("tokio::spawn(")
                || code.contains("tokio::task::spawn(")
                || (code.contains("JoinSet") && code.contains(".spawn(async"));
            assert!(!escapes, "{} must use task::spawn, or task::boxed for a JoinSet", path.display());
        }
    }
}
