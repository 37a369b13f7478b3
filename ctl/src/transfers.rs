//! Requests the move, failover or restore of a `local-path` claim, and follows it. The servers perform it, so it goes
//! on if the client ends.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use client::error::{has_code, message};
use client::local_volumes::{hostname_of, is_local_path, node_named, node_of, uses};
use client::objects::Objects;
use futures::future::{FusedFuture as _, FutureExt as _, LocalBoxFuture};
use json::{Value, json};
use tokio::time::{Instant, sleep};
use views::PodPhase;
use views::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use volume_api::transfer::{ANNOTATION, CLIENT, Goal, Location, Note, Outcome, Transfer};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(100);
/// How often a write is tried again because the volume has changed.
const ATTEMPTS: usize = 10;
/// How long the servers have to take up a request, to undo a cancelled one, and to clean up.
const SERVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the API may fail, and how long a new Pod may take to start.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long a drain waits for a Pod that no controller has created, as when its app has gone to sleep.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
const CONTINUES: &str = "the cluster ends the transfer and starts the Pod by itself; see `cox volume list`";

/// What a command reports while it follows a transfer. The texts are safe to print.
pub enum Event<'a> {
    Info(&'a str),
    Warning(&'a str),
    /// The bytes that were copied, of a total that is 0 if it is unknown.
    Copied {
        bytes: u64,
        total: u64,
    },
}

/// Sends the data of a restore to its target, and returns what the user should know about that.
pub type Upload<'a> = Box<dyn FnOnce(Transfer) -> LocalBoxFuture<'a, Result<Vec<Note>>> + 'a>;

/// How far a request is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    Running(Box<Transfer>),
    Ended(Box<Outcome>),
    /// The volume has no record of it: it was never made, or a later transfer has ended since.
    Unknown,
}

/// How far the transfer with this ID is.
pub fn progress(volume: PersistentVolume<'_>, id: &str) -> Progress {
    match (Transfer::of(volume).ok().flatten(), Outcome::of(volume)) {
        (Some(transfer), _) if transfer.id == id => Progress::Running(Box::new(transfer)),
        (_, outcome) if outcome.id == id => Progress::Ended(Box::new(outcome)),
        _ => Progress::Unknown,
    }
}

/// An ID for a request.
pub fn new_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// The `local-path` volume of a claim. Both names must be safe in a path.
pub async fn volume_of(api: &Objects, namespace: &str, claim: &str) -> Result<Value> {
    let found = api.get_opt(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}")).await;
    let found = found.with_context(|| format!("read claim {claim}"))?;
    let found = found.with_context(|| format!("there is no claim {claim} in namespace {namespace}"))?;
    let found = PersistentVolumeClaim::of(&found);
    let name = found.spec().volume_name();
    ensure!(!name.is_empty(), "claim {claim} has no volume yet");
    let stored = read(api, name).await?;
    let volume = PersistentVolume::of(&stored);
    ensure!(is_local_path(volume), "claim {claim} does not have a local-path volume");
    ensure!(volume.spec().claim_ref().uid() == found.metadata().uid(), "volume {name} belongs to another claim");
    Ok(stored)
}

fn path_of(volume: &str) -> String {
    format!("/api/v1/persistentvolumes/{}", util::percent::encode(volume))
}

async fn read(api: &Objects, volume: &str) -> Result<Value> {
    api.get(&path_of(volume)).await.with_context(|| format!("read PersistentVolume {volume}"))
}

/// Lets `change` edit the volume's transfer, and writes the result if it differs. Returns whether it did.
async fn update(api: &Objects, name: &str, change: &(dyn Fn(&mut Option<Transfer>) + Sync)) -> Result<bool> {
    for _ in 0..ATTEMPTS {
        let stored = read(api, name).await?;
        let volume = PersistentVolume::of(&stored);
        let before = Transfer::of(volume)
            .map_err(|why| anyhow!("{why}\nhint: repair it, or remove it if no copy is under way"))?;
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(false);
        }
        let annotations = json!({ANNOTATION: after.map(|transfer| json!(transfer).to_string())});
        let metadata = json!({"resourceVersion": volume.metadata().resource_version(), "annotations": annotations});
        match api.merge_patch(&path_of(name), &json!({"metadata": metadata})).await {
            Err(error) if has_code(&error, 409) => {}
            written => return written.map(|_| true).with_context(|| format!("update PersistentVolume {name}")),
        }
    }
    bail!("PersistentVolume {name} keeps changing")
}

/// Asks for a transfer of the volume to the node `to`. Returns false, and changes nothing, while it has another one.
pub async fn request(api: &Objects, volume: &str, id: &str, goal: Goal, to: &str) -> Result<bool> {
    let transfer = Transfer { id: id.to_owned(), goal, to: to.to_owned(), ..Transfer::default() };
    update(api, volume, &|slot| _ = slot.get_or_insert_with(|| transfer.clone())).await
}

/// Asks the servers to undo the transfer with this ID, unless it has ended. One that none has taken up is withdrawn.
pub async fn cancel(api: &Objects, volume: &str, id: &str) -> Result<()> {
    let change = |slot: &mut Option<Transfer>| {
        slot.take_if(|it| it.id == id && it.location == Location::Requested && it.driver.is_empty());
        if let Some(transfer) = slot.as_mut().filter(|it| it.id == id) {
            transfer.is_cancelled = true;
            if transfer.driver == CLIENT {
                transfer.driver.clear();
            }
        }
    };
    update(api, volume, &change).await.map(drop)
}

/// A command that makes transfers in one namespace, and waits for them.
pub struct Follower<'a> {
    api: Objects,
    namespace: &'a str,
    observer: &'a dyn Fn(Event<'_>),
}

impl<'a> Follower<'a> {
    pub fn new(client: kube::Client, namespace: &'a str, observer: &'a dyn Fn(Event<'_>)) -> Self {
        Self { api: Objects::new(client).with_timeout(REQUEST_TIMEOUT), namespace, observer }
    }

    /// Transfers the claim, with the other claims of its Pods, and waits until those run. Returns the claim's node.
    ///
    /// It first waits for a transfer that is under way, unless it is a move to the claim's own node, which undoes that.
    /// If `abort` ends first, it has the transfer undone, and fails with that error, unless it is too late for
    /// that. Only a restore has an `upload`.
    pub async fn run(
        &self,
        claim: &str,
        goal: Goal,
        to: &str,
        upload: Option<Upload<'_>>,
        abort: LocalBoxFuture<'_, anyhow::Error>,
    ) -> Result<String> {
        let (mut abort, had_pods) = (abort.fuse(), !self.users(claim).await?.is_empty());
        let work = async |claim: &str, goal, upload, abort: &mut _| {
            let name =
                PersistentVolume::of(&volume_of(&self.api, self.namespace, claim).await?).metadata().name().to_owned();
            self.transfer(&name, goal, to, upload, abort).await.map(|outcome| (name, outcome))
        };
        let (name, Outcome { plan, .. }) = work(claim, goal, upload, &mut abort).await?;
        let node = self.node_of(&read(&self.api, &name).await?).await?;
        let is_move = matches!(goal, Goal::Move | Goal::Drain);
        for stray in &plan.strays {
            if is_move {
                ensure!(!abort.is_terminated(), "interrupted before claim {stray} of the same Pod has moved");
                // It need not be on the drained node, and its Pod has stopped already.
                work(stray, Goal::Move, None, &mut abort).await?;
            } else {
                self.show(&Note::Warning(format!("its Pod also needs claim {stray}: move or restore that to {node}")));
            }
        }
        let has_moved = !plan.members.is_empty() || !plan.strays.is_empty();
        if had_pods && has_moved && (is_move || plan.strays.is_empty()) && !abort.is_terminated() {
            tokio::select! {
                // The transfer is complete, so neither this nor a Pod that does not start is a failure.
                _ = abort => {}
                started = self.await_start(claim, goal, &node) => if let Err(error) = started {
                    self.show(&Note::Warning(message(&*error)));
                },
            }
        }
        Ok(node)
    }

    async fn transfer(
        &self,
        name: &str,
        goal: Goal,
        to: &str,
        upload: Option<Upload<'_>>,
        abort: &mut futures::future::Fuse<LocalBoxFuture<'_, anyhow::Error>>,
    ) -> Result<Outcome> {
        let id = new_id();
        let work = async {
            if !self.request(name, &id, goal, to).await? {
                return Ok(Outcome::default());
            }
            self.follow(name, &id, upload).await
        };
        let outcome = tokio::select! {
            biased;
            cause = abort => Err(cause),
            outcome = work => outcome,
        };
        let cause = match outcome {
            Ok(outcome) => return outcome.error.as_deref().map_or(Ok(outcome.clone()), |why| Err(refusal(why))),
            Err(cause) => cause,
        };
        let undo = async {
            cancel(&self.api, name, &id).await?;
            loop {
                match progress(PersistentVolume::of(&read(&self.api, name).await?), &id) {
                    Progress::Running(_) => sleep(POLL).await,
                    Progress::Ended(outcome) if outcome.error.is_none() => return Ok(Some(*outcome)),
                    // Its notes have been shown, or are of no use any more.
                    _ => return self.await_chores(name, &id, &mut { usize::MAX }).await.map(|()| None),
                }
            }
        };
        match tokio::time::timeout(SERVER_TIMEOUT, undo).await {
            Ok(Ok(committed)) => committed.ok_or(cause),
            _ => bail!("{}\nhint: {CONTINUES}", message(&*cause)),
        }
    }

    /// Returns false if the volume has left its lost or drained node meanwhile, so that nothing is left to ask for.
    async fn request(&self, name: &str, id: &str, goal: Goal, to: &str) -> Result<bool> {
        let (first, mut has_waited) = (read(&self.api, name).await?, false);
        loop {
            let stored = read(&self.api, name).await?;
            let volume = PersistentVolume::of(&stored);
            if matches!(goal, Goal::Failover | Goal::Drain)
                && hostname_of(volume) != hostname_of(PersistentVolume::of(&first))
            {
                let node = self.node_of(&stored).await?;
                self.show(&Note::Info(format!("it is now on {node}, after a failover or move that was under way")));
                return Ok(false);
            } else if request(&self.api, name, id, goal, to).await? {
                return Ok(true);
            }
            if let Ok(Some(other)) = Transfer::of(volume)
                && !std::mem::replace(&mut has_waited, true)
            {
                let is_undone = goal == Goal::Move && self.node_of(&stored).await? == to;
                if is_undone {
                    let lead = other.plan.members.first().map_or(name, |lead| &lead.volume);
                    cancel(&self.api, lead, &other.id).await?;
                }
                let verb = if is_undone { "undoing" } else { "waiting for" };
                self.show(&Note::Info(format!("{verb} a transfer that is under way")));
            }
            sleep(POLL).await;
        }
    }

    async fn follow(&self, name: &str, id: &str, mut upload: Option<Upload<'_>>) -> Result<Outcome> {
        let (started, mut last_read, mut shown) = (Instant::now(), Instant::now(), 0);
        loop {
            match read(&self.api, name).await.map(|stored| progress(PersistentVolume::of(&stored), id)) {
                Err(error) if last_read.elapsed() > TIMEOUT => return Err(error),
                Err(_) => {}
                Ok(Progress::Unknown) => bail!("its outcome is unknown\nhint: see `cox volume list`"),
                Ok(Progress::Ended(outcome)) => {
                    self.await_chores(name, id, &mut shown).await?;
                    for member in outcome.plan.members.iter().filter(|member| member.volume != name) {
                        self.await_chores(&member.volume, id, &mut 0).await?;
                    }
                    return Ok(*outcome);
                }
                Ok(Progress::Running(transfer)) => {
                    last_read = Instant::now();
                    let is_ignored = transfer.location == Location::Requested && transfer.driver.is_empty();
                    ensure!(
                        !is_ignored || started.elapsed() < SERVER_TIMEOUT,
                        "no server has taken up the request\nhint: upgrade cox on all servers, and see `cox status`"
                    );
                    self.show_new(&transfer.notes, &mut shown);
                    if transfer.received > 0 && transfer.location != Location::Copied {
                        (self.observer)(Event::Copied { bytes: transfer.received, total: transfer.plan.bytes });
                    }
                    if let Some(upload) = upload.take_if(|_| transfer.location == Location::Receiving) {
                        self.upload(name, id, upload(*transfer)).await?;
                    }
                }
            }
            sleep(POLL).await;
        }
    }

    /// The client drives the transfer while it sends the data. The servers undo it if the client goes silent.
    async fn upload(&self, name: &str, id: &str, sending: LocalBoxFuture<'_, Result<Vec<Note>>>) -> Result<()> {
        let change = async |edit: &(dyn Fn(&mut Transfer) + Sync)| {
            let own = |slot: &mut Option<Transfer>| {
                slot.iter_mut().filter(|it| it.id == id && it.driver == CLIENT).for_each(edit)
            };
            update(&self.api, name, &own).await
        };
        let beat = async {
            // An upload can outlast a short outage of the API.
            while change(&|transfer| transfer.beat += 1).await.unwrap_or(true) {
                sleep(Duration::from_secs(volume_api::transfer::BEAT_SECONDS)).await;
            }
        };
        let notes = tokio::select! {
            notes = sending => notes?,
            // The outcome says why it has ended.
            () = beat => return Ok(()),
        };
        let finish = |transfer: &mut Transfer| {
            notes.iter().cloned().for_each(|note| transfer.note(note));
            (transfer.location, transfer.driver) = (Location::Copied, String::new());
        };
        change(&finish).await.map(drop)
    }

    /// Waits until the transfer has left nothing behind of this volume, and warns of what waits for a node.
    async fn await_chores(&self, name: &str, id: &str, shown: &mut usize) -> Result<()> {
        let started = Instant::now();
        loop {
            let is_late = started.elapsed() > SERVER_TIMEOUT;
            // The outcome is known by now, so an outage of the API must not make it a failure.
            let stored = read(&self.api, name).await.unwrap_or_default();
            match progress(PersistentVolume::of(&stored), id) {
                Progress::Ended(outcome) => {
                    self.show_new(&outcome.notes, shown);
                    let Some(chore) = outcome.chores.iter().rfind(|chore| chore.id == id) else { return Ok(()) };
                    if is_late || self.is_down(&chore.node).await.unwrap_or(false) {
                        let node = &chore.node;
                        self.show(&Note::Warning(format!(
                            "node {node} has not cleaned up yet; the cluster will retry"
                        )));
                        return Ok(());
                    }
                }
                Progress::Unknown if !stored.is_null() => return Ok(()),
                _ if is_late => return Ok(()),
                _ => {}
            }
            sleep(POLL).await;
        }
    }

    async fn await_start(&self, claim: &str, goal: Goal, node: &str) -> Result<()> {
        let started = Instant::now();
        loop {
            let mut all = self.users(claim).await.context("cannot check whether the Pod has started")?;
            all.retain(|pod| !Pod::of(pod).metadata().is_terminating());
            let pending = all.iter().map(Pod::of).find(|pod| pod.status().phase() != Some(PodPhase::Running));
            if pending.is_none() && (!all.is_empty() || goal == Goal::Drain && started.elapsed() > CREATION_TIMEOUT) {
                let names = all.iter().map(|pod| Pod::of(pod).metadata().name());
                names.for_each(|name| self.show(&Note::Info(format!("Pod {name} runs on {node}"))));
                return Ok(());
            } else if started.elapsed() > TIMEOUT || self.is_down(node).await.unwrap_or(false) {
                let subject = pending.map_or(format!("pvc/{claim}"), |pod| format!("pod/{}", pod.metadata().name()));
                bail!("the Pod has not started yet; see `cox why {subject} -n {}`", self.namespace);
            }
            sleep(POLL.max(started.elapsed() / 20)).await;
        }
    }

    async fn users(&self, claim: &str) -> Result<Vec<Value>> {
        let path = format!("/api/v1/namespaces/{}/pods", self.namespace);
        let mut pods = self.api.list(&path).await.context("list the Pods")?;
        pods.retain(|pod| uses(Pod::of(pod), claim));
        Ok(pods)
    }

    /// It lists, because a user needs no right to get Nodes.
    async fn nodes(&self, query: &str) -> Result<Vec<Value>> {
        self.api.list(&format!("/api/v1/nodes{query}")).await.context("list the nodes")
    }

    async fn node_of(&self, volume: &Value) -> Result<String> {
        Ok(node_of(PersistentVolume::of(volume), &self.nodes("").await?).to_owned())
    }

    async fn is_down(&self, node: &str) -> Result<bool> {
        let found = self.nodes(&format!("?fieldSelector=metadata.name%3D{}", util::percent::encode(node))).await?;
        Ok(!node_named(&found, node).is_some_and(Node::is_ready))
    }

    fn show_new(&self, notes: &[Note], shown: &mut usize) {
        notes.iter().skip(*shown).for_each(|note| self.show(note));
        *shown = notes.len().max(*shown);
    }

    fn show(&self, note: &Note) {
        match note {
            Note::Info(text) => (self.observer)(Event::Info(&util::terminal::escape_line(text))),
            Note::Warning(text) => (self.observer)(Event::Warning(&util::terminal::escape_line(text))),
        }
    }
}

/// The error of an outcome may quote a node, and has a hint on a line of its own.
fn refusal(why: &str) -> anyhow::Error {
    anyhow!("{}", util::terminal::escape(why))
}
