//! A store as one of several members: what it needs to reach the others, and what only their leader can answer.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use raft::eraftpb::{ConfState, Message};
use tokio_util::sync::CancellationToken;

use crate::command::Command;
use crate::core::Letter;
use crate::core::auth::Caller;
use crate::core::cluster::Member;
use crate::core::membership::Change;
use crate::core::state::State;
use crate::driver::Submission;
use crate::engine::{Input, Outbox, Output};
use crate::kv::Error;
use crate::store::Store;
use crate::transfer::Receiver;
use crate::wal::Identity;

/// How long a request may look for a leader, and how often it does.
const PATIENCE: Duration = Duration::from_secs(7);
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// How long a leader that stops waits for another to take over.
const HAND_OVER: Duration = Duration::from_secs(2);

/// What a new data directory begins as. One that is there stays what it is.
#[derive(Clone, Debug, Default)]
pub enum Beginning {
    /// A cluster of its own.
    #[default]
    Alone,
    /// One of those who make a new cluster: each says the same of it.
    Founder { cluster: u64, member: u64, members: Vec<Member> },
    /// Added to a cluster that runs: it gets everything from the leader. `members` are those who can be reached by
    /// then.
    Joined { cluster: u64, member: u64, members: Vec<Member> },
}

impl Beginning {
    /// `random` names what nobody else knows yet.
    pub(crate) fn identity(&self, random: impl Fn() -> u64) -> Identity {
        match self {
            Beginning::Alone => {
                let member = random() | 1;
                let members = ConfState::from(([member], []));
                Identity { cluster: random(), member, members, founders: Vec::new() }
            }
            Beginning::Founder { cluster, member, members } => {
                let voters: Vec<u64> = members.iter().map(|member| member.id).collect();
                let roles = ConfState::from((voters, vec![]));
                Identity { cluster: *cluster, member: *member, members: roles, founders: members.clone() }
            }
            Beginning::Joined { cluster, member, members } => {
                let (cluster, member, founders) = (*cluster, *member, members.clone());
                Identity { cluster, member, members: ConfState::default(), founders }
            }
        }
    }
}

/// What only the leader can answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Renews a lease; the answer is its time to live in seconds.
    KeepAlive(i64),
    /// Seconds left of a lease, -1 when it is gone.
    LeaseLeft(i64),
    Change(Change),
    /// Lets this voter lead; 0 leaves the choice to the leader.
    TransferLeader(u64),
}

/// The way to the other members.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Must not block. Letters may be lost, but never arrive twice.
    fn send(&self, letters: Vec<Letter>);
    /// Asks another member, which it takes for the leader. [`Error::NoLeader`] when it was not asked or does not lead.
    async fn ask(&self, member: u64, question: Question) -> Result<i64, Error>;
}

/// Of a store that has no others.
pub(crate) struct NoPeers;

#[async_trait]
impl Peers for NoPeers {
    fn send(&self, _: Vec<Letter>) {}

    async fn ask(&self, _: u64, _: Question) -> Result<i64, Error> {
        Err(Error::NoLeader)
    }
}

pub(crate) struct ToPeers(pub Arc<dyn Peers>);

impl Outbox for ToPeers {
    fn send(&mut self, letters: Vec<Letter>) {
        self.0.send(letters);
    }
}

/// Why a member ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It was removed from the cluster, which never takes its data directory again.
    Removed,
    /// The store's thread ended; the log says why.
    Stopped,
}

/// Who leads, as this member knows it, and whether it is one.
#[derive(Default)]
pub struct Standing {
    leader: AtomicU64,
    term: AtomicU64,
    /// How often another one led.
    changes: AtomicU64,
    removed: CancellationToken,
}

impl Standing {
    pub(crate) fn set(&self, (leader, term): (u64, u64)) {
        if leader != raft::INVALID_ID && self.leader() != leader {
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        self.leader.store(leader, Ordering::Relaxed);
        self.term.store(term, Ordering::Relaxed);
    }

    /// The leader's id; 0 while there is none.
    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// How often a leader was seen that was not there before.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }
}

impl Store {
    pub fn standing(&self) -> &Standing {
        &self.standing
    }

    /// Whether this member only learns: it has no vote, as far as it knows.
    pub fn is_learner(&self) -> bool {
        let me = self.ids().member;
        // Who leads votes, and need not look.
        self.standing.leader() != me && !self.states().borrow().cluster.votes(me)
    }

    /// Another member says that this one was removed: it will not hear so from the log.
    pub fn was_removed(&self) {
        self.standing.removed.cancel();
    }

    /// Returns when this member can do nothing any more.
    pub async fn ended(&self) -> Ending {
        let (me, mut clusters) = (self.ids().member, self.clusters());
        tokio::select! {
            () = self.standing.removed.cancelled() => Ending::Removed,
            removed = clusters.wait_for(|cluster| cluster.removed.contains(&me)) => match removed {
                Ok(_) => Ending::Removed,
                Err(_) => Ending::Stopped,
            },
        }
    }

    /// Says in the cluster's list what this member is called and where clients reach it.
    pub async fn publish(&self, name: &str, client_urls: &[String]) -> Result<(), Error> {
        let id = self.ids().member;
        let state = self.newest()?;
        let known = state.cluster.members.get(&id);
        if known.is_some_and(|member| member.name == name && member.client_urls == client_urls) {
            return Ok(());
        }
        let publish = Command::Publish { id, name: name.to_owned(), client_urls: client_urls.to_vec() };
        self.propose(&Caller::Own, &publish).await.map(|_| ())
    }

    /// A state that misses nothing that was acknowledged before this was called, by whichever member.
    pub async fn latest(&self) -> Result<Arc<State>, Error> {
        let state = self.newest()?;
        if state.cluster.is_alone(self.ids().member) {
            return Ok(state);
        }
        self.confirm().await?;
        self.newest()
    }

    /// Returns when this member has applied all that was committed at the call.
    async fn confirm(&self) -> Result<(), Error> {
        let since = Instant::now();
        let answer = self.ask(self.next_id(), Input::Read).await;
        self.members.confirmed(since, &answer);
        answer.map(|_| ())
    }

    /// Asks the leader, whichever member that is, and waits for one while there is none.
    pub async fn at_leader(&self, question: Question) -> Result<i64, Error> {
        let since = Instant::now();
        loop {
            let leader = self.standing.leader();
            let answer = if leader == self.ids().member {
                self.answer(question.clone()).await
            } else if leader != 0 {
                // A lost leader never responds, so what is safe to repeat goes to its successor without a timeout.
                let is_repeatable = matches!(question, Question::KeepAlive(_) | Question::LeaseLeft(_));
                tokio::select! {
                    answer = self.peers.ask(leader, question.clone()) => answer,
                    () = self.replaced(leader), if is_repeatable => Err(Error::NoLeader),
                }
            } else {
                Err(Error::NoLeader)
            };
            match answer {
                // Nobody has taken it.
                Err(Error::NoLeader) if since.elapsed() < PATIENCE => tokio::time::sleep(LOOK_AGAIN).await,
                answer => return answer,
            }
        }
    }

    async fn replaced(&self, leader: u64) {
        while self.standing.leader() == leader {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Answers as the leader, to a client of ours or to another member.
    pub async fn answer(&self, question: Question) -> Result<i64, Error> {
        let renewed = if let Question::KeepAlive(lease) = question { Some(lease) } else { None };
        let (me, term) = (self.ids().member, self.standing.term());
        let input = match question {
            Question::KeepAlive(lease) => Input::KeepAlive(lease),
            Question::LeaseLeft(lease) => Input::LeaseLeft(lease),
            Question::Change(change) => Input::ChangeMembers(change),
            Question::TransferLeader(to) => Input::TransferLeader(to),
        };
        let promotes = matches!(input, Input::ChangeMembers(Change::Promote { .. } | Change::Replace { .. }));
        let output = self.ask(self.next_id(), input).await;
        if promotes {
            self.members.promoted(&output);
        }
        let state = self.newest()?;
        if renewed.is_some() && matches!(output, Err(Error::LeaseNotFound)) && !state.cluster.is_alone(me) {
            // Another one may lead since, and have given it more time.
            self.confirm().await?;
            if (self.standing.leader(), self.standing.term()) != (me, term) {
                return Err(Error::NoLeader);
            }
        }
        let output = output?;
        if let Some(lease) = renewed
            && state.leases.get(&lease).is_some_and(|lease| lease.remaining > 0)
        {
            // To the next leader only what was left at the checkpoint counts, until the log says otherwise.
            self.propose(&Caller::Own, &Command::LeaseCheckpoint { remaining: vec![(lease, 0)] }).await?;
        }
        if renewed.is_some() && !state.cluster.is_alone(me) {
            // Another one may have led since before the renewal, and knows nothing of it.
            self.confirm().await?;
            if (self.standing.leader(), self.standing.term()) != (me, term) {
                return Err(Error::NoLeader);
            }
        }
        Ok(if let Output::Ttl(seconds) = output { seconds } else { 0 })
    }

    /// A message from another member.
    pub fn receive(&self, message: Message) -> Result<(), Error> {
        self.tell(Input::Receive(Box::new(message)))
    }

    /// Letters to this member may be lost.
    pub fn unreachable(&self, member: u64) -> Result<(), Error> {
        self.tell(Input::Unreachable(member))
    }

    /// How the sending of a snapshot ended.
    pub fn sent_snapshot(&self, member: u64, arrived: bool) -> Result<(), Error> {
        self.tell(Input::SentSnapshot { member, arrived })
    }

    /// A receiver for the leader's snapshots. There must be one at a time.
    pub fn receiver(&self) -> Receiver {
        Receiver::new(self.disk.clone(), self.config.dir.join("snapshots"))
    }

    /// Lets a received state take the place of ours, unless ours is as new.
    pub async fn install(&self, message: Message, (state, file): (Arc<State>, PathBuf)) -> Result<(), Error> {
        let input = Input::Install { message: Box::new(message), state, file };
        self.ask(self.next_id(), input).await.map(|_| ())
    }

    fn tell(&self, input: Input) -> Result<(), Error> {
        self.inbox.submit(Submission { id: 0, input, waiter: None }).map(drop)
    }

    /// Before a member stops: another one leads, so that nobody waits for an election.
    pub async fn hand_over(&self) {
        let me = self.ids().member;
        let others = self.states().borrow().cluster.roles.voters.iter().any(|voter| *voter != me);
        if others && self.standing.leader() == me {
            // Without another one that is ready, there will be an election.
            drop(self.move_leader(0).await);
        }
    }

    /// Lets another voter lead, this one or any for 0, and waits until it does.
    pub async fn move_leader(&self, to: u64) -> Result<(), Error> {
        self.answer(Question::TransferLeader(to)).await?;
        let since = Instant::now();
        let me = self.ids().member;
        while matches!(self.standing.leader(), leader if leader == 0 || leader == me) && to != me {
            if since.elapsed() >= HAND_OVER {
                return Err(Error::TimedOut);
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Ok(())
    }
}
