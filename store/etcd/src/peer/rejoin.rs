//! A member that lost its data comes back as a new one. Who does not know any more how it voted and what it said to
//! have must not go on under its old id: the others remove that, and take in a learner in its place, which votes when
//! it has caught up.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use store::core::cluster::Member;
use store::core::membership::{Change, MemberError};
use store::disk::{Disk as _, RealDisk};
use store::{Beginning, Error, Ids, Question, Store};

use super::bootstrap::{BeginError, Membership};
use super::post::{Post, ask_as, members_of, roster_of};

/// A file in the data directory, there from before the old id is removed until the new one votes. It has the
/// addresses of the member, a line each.
const MARK: &str = "rejoining";
/// How long there may be no leader, or one that cannot change members now, for another one is learning; and how often
/// it is asked.
const PATIENCE: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(500);
/// A small store has caught up within milliseconds, so the pause starts here and doubles.
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(25);

/// Whether a member that lost its data has begun to come back, and does not vote yet.
pub fn is_under_way(dir: &Path) -> Result<bool, Error> {
    let mark = Mark::of(dir);
    mark.path.try_exists().map_err(|error| mark.error("inspect", error))
}

impl Membership {
    /// Whether the others removed this member before it had everything: who does not come for a minute holds up others.
    pub(super) async fn was_given_up(&self, post: &Post, dir: &Path) -> Result<bool, Error> {
        if !is_under_way(dir)? {
            return Ok(false);
        }
        let remains = store::remains(dir)?;
        let Some(me) = remains.ids else { return Ok(false) };
        let known = roster_of(post, &self.others(&remains)).await;
        Ok(known.is_ok_and(|known| known.cluster == me.cluster && known.removed.contains(&me.member)))
    }

    /// Lets the cluster forget what this member was and add it as a learner. Whatever fails, it can be done again.
    pub(super) async fn come_back(&self, post: &Post, dir: &Path) -> Result<Beginning, BeginError> {
        let remains = store::remains(dir)?;
        let known = members_of(post, &self.others(&remains)).await;
        let (cluster, mut members) = known.map_err(BeginError::NobodyAnswers)?;
        if let Some(ids) = remains.ids.filter(|ids| ids.cluster != cluster) {
            return Err(BeginError::AnotherCluster { ours: ids.cluster, theirs: cluster });
        }
        let named = |member: &Member| remains.ids.is_some_and(|ids| ids.member == member.id);
        let mine = members.iter().position(named).or_else(|| members.iter().position(|member| self.is_me(member)));
        let mine = mine.map(|at| members.swap_remove(at));
        let mark = Mark::of(dir);
        let peer_urls = match (&mine, mark.read()?) {
            (Some(mine), _) => mine.peer_urls.clone(),
            (None, Some(urls)) => urls,
            (None, None) => return Err(BeginError::Removed),
        };
        mark.write(&peer_urls)?;
        let me = Ids { cluster, member: store::random_id() | 1 };
        if let Some(mine) = mine {
            ask_leader(post, me, &members, Change::Remove { id: mine.id }).await.map_err(BeginError::NotTaken)?;
        }
        let new = Member { id: me.member, name: self.name.clone(), peer_urls, client_urls: Vec::new() };
        let add = Change::Add { member: new.clone(), learner: true };
        ask_leader(post, me, &members, add).await.map_err(BeginError::NotTaken)?;
        members.push(new);
        Ok(Beginning::Joined { cluster, member: me.member, members })
    }
}

/// Has a change made by whichever member leads. One that was made already, when the answer was lost, is fine.
pub(super) async fn ask_leader(post: &Post, me: Ids, members: &[Member], change: Change) -> Result<(), Error> {
    let since = Instant::now();
    let question = Question::Change(change.clone());
    loop {
        let mut refused = Error::NoLeader;
        for member in members {
            match ask_as(post, me, member, &question).await {
                Ok(_) => return Ok(()),
                Err(Error::NoLeader) => {}
                Err(error) => refused = error,
            }
        }
        match (&change, &refused) {
            (Change::Remove { .. }, Error::Member(MemberError::NotFound))
            | (Change::Add { .. }, Error::Member(MemberError::Exists)) => return Ok(()),
            _ if since.elapsed() >= PATIENCE => return Err(refused),
            _ => {}
        }
        tracing::info!(%refused, "store: the cluster has not accepted this member yet; retrying");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks for a vote until the member has one.
pub async fn finish(store: Arc<Store>) {
    let me = store.ids().member;
    let mut pause = FIRST_PAUSE;
    while let Ok(state) = store.newest() {
        if state.cluster.roles.voters.contains(&me) {
            match Mark::of(&store.config().dir).remove() {
                Ok(()) => tracing::warn!("store: this member has caught up and is a voter again"),
                Err(error) => tracing::warn!(%error, "store: this member is a voter again; its rejoin marker remains"),
            }
            return;
        }
        drop(state);
        if let Err(error) = store.at_leader(Question::Change(Change::Promote { id: me })).await {
            tracing::debug!(%error, "store: this member does not vote yet");
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE);
    }
}

pub(super) struct Mark {
    dir: PathBuf,
    path: PathBuf,
}

impl Mark {
    pub fn of(dir: &Path) -> Self {
        Mark { dir: dir.to_owned(), path: dir.join(MARK) }
    }

    fn read(&self) -> Result<Option<Vec<String>>, Error> {
        match std::fs::read_to_string(&self.path) {
            Ok(text) => Ok(Some(text.lines().map(str::to_owned).collect())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.error("read", error)),
        }
    }

    /// Durable when this returns.
    pub fn write(&self, urls: &[String]) -> Result<(), Error> {
        let disk = RealDisk::default();
        let written = disk.create_dir(&self.dir).and_then(|()| {
            let mut file = disk.create(&self.path)?;
            file.write_at(urls.join("\n").as_bytes(), 0)?;
            file.sync()?;
            disk.sync_dir(&self.dir)
        });
        written.map_err(|error| self.error("write", error))
    }

    fn remove(&self) -> Result<(), Error> {
        std::fs::remove_file(&self.path).map_err(|error| self.error("remove", error))
    }

    fn error(&self, what: &str, source: io::Error) -> Error {
        Error::Io { operation: format!("{what} {}", self.path.display()), source: Arc::new(source) }
    }
}
