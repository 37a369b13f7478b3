//! How a member begins: as one of those who make a new cluster, or as one that was added to a cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use store::core::cluster::Member;
use store::core::membership::Change;
use store::{Beginning, Config, Error, Question, Remains, Store};
use tokio::time::timeout;

use super::post::{Post, Postman, members_of};
use super::rejoin;
use super::relocate::Addresses;
use crate::server::tls::TlsError;

/// How long after a failure a started member tries again to say what it is called.
const AGAIN: Duration = Duration::from_secs(1);

/// How long a founder looks whether its cluster is there already. Others that begin now do not answer.
const GLANCE: Duration = Duration::from_secs(1);

/// What etcd's flags say of a member and its cluster.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    pub name: String,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: Vec<String>,
    /// Other URLs that lead to this member's own listener. A former URL among them is not that of a copy of it.
    pub aliases: Vec<String>,
    /// `--initial-cluster`: names and peer addresses; a name may come several times.
    pub initial_cluster: Vec<(String, String)>,
    /// `--initial-cluster-token`: tells clusters of equal members apart.
    pub token: String,
    pub start: Start,
    /// Who signs the members' certificates.
    pub ca_file: Option<PathBuf>,
    /// This member's certificate, which it shows others, and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Set if members may change their own peer URLs, with [`Membership::relocate`]. Otherwise an administrator does.
    pub addresses: Option<Arc<Addresses>>,
    /// Whether a joining member replaces one of the same name at another address, provided that one does not respond.
    pub replaces_namesake: bool,
}

/// What a new data directory begins as; one that is there goes on as what it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// One of those that `--initial-cluster` names.
    #[default]
    Founder,
    /// Somebody has added it to the cluster that `--initial-cluster` names (`--initial-cluster-state existing`).
    Added,
    /// A cluster of its own, which others may join.
    Alone,
    /// Adds itself to the cluster of those that `initial_cluster` names, and votes once it has everything.
    Joins,
}

/// A member cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum BeginError {
    #[error("--initial-cluster has no member {name:?} with the --initial-advertise-peer-urls {}", .urls.join(","))]
    NotNamed { name: String, urls: Vec<String> },
    #[error("contact the members of the cluster to join: {0}")]
    NobodyAnswers(#[source] Error),
    #[error(
        "member {0:?} has already been bootstrapped, but its data is missing; start it with --initial-cluster-state \
         existing to copy the data from the other members"
    )]
    AlreadyBegun(String),
    #[error("{damage}; the other members have the data, but it cannot be copied from them now: {source}")]
    NotMended { damage: Error, source: Box<BeginError> },
    #[error(
        "this member was removed from its cluster; to rejoin, move its data aside, run `etcdctl member add` and \
         restart it"
    )]
    Removed,
    #[error("the other members belong to cluster {theirs:x}, but this member's data belongs to cluster {ours:x}")]
    AnotherCluster { ours: u64, theirs: u64 },
    #[error("ask the leader to add this member again: {0}")]
    NotTaken(#[source] Error),
    #[error("the cluster has no member at {}; add it first with `etcdctl member add`", .0.join(","))]
    NotAdded(Vec<String>),
    #[error(
        "the cluster already has a member named {name:?}, at {}; use another name, or remove that member first if it \
         is permanently gone",
        .urls.join(",")
    )]
    NameTaken { name: String, urls: Vec<String> },
    #[error("member {name:?} is already running at {url}")]
    Duplicate { name: String, url: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Store(#[from] Error),
}

impl Membership {
    /// Opens the store of this member, which reaches the others from then on.
    pub async fn open(self: Arc<Self>, mut config: Config) -> Result<Arc<Store>, BeginError> {
        let post = Post::new(self.ca_file.as_deref(), self.identity.as_ref())?;
        if let Some(addresses) = &self.addresses {
            post.follow(addresses);
        }
        if !store::is_there(&config.dir)? {
            config.beginning = match self.start {
                _ if rejoin::is_under_way(&config.dir)? => self.come_back(&post, &config.dir).await?,
                Start::Founder => self.found(&post).await?,
                Start::Added => self.join(&post, &config.dir).await?,
                Start::Alone => Beginning::Alone,
                Start::Joins => self.enroll(&post, &config.dir).await?,
            };
        } else if self.was_given_up(&post, &config.dir).await? {
            tracing::warn!("store: this member was removed before it had caught up; joining as a new member");
            config.beginning = self.begin_anew(&post, &config.dir).await?;
        }
        let store = match open(&post, config.clone()).await {
            Err(damage @ Error::Corrupt(_)) => {
                config.beginning = self.mend(&post, &config.dir, damage).await?;
                open(&post, config.clone()).await?
            }
            opened => opened?,
        };
        post.of(&store);
        if rejoin::is_under_way(&config.dir)? {
            task::spawn(rejoin::finish(store.clone()));
        }
        task::spawn(self.introduce(store.clone()));
        Ok(store)
    }

    /// A member of several is given everything anew; a lone one's data are all there is.
    async fn mend(&self, post: &Post, dir: &Path, damage: Error) -> Result<Beginning, BeginError> {
        if self.others(&store::remains(dir)?).is_empty() {
            return Err(damage.into());
        }
        tracing::error!(%damage, "store: rejoining as a new member and copying the data from the other members");
        let beginning = self.begin_anew(post, dir).await;
        beginning.map_err(|source| BeginError::NotMended { damage, source: Box::new(source) })
    }

    /// Comes back as a new member. What is there makes room.
    async fn begin_anew(&self, post: &Post, dir: &Path) -> Result<Beginning, BeginError> {
        let beginning = self.come_back(post, dir).await?;
        if let Some(aside) = store::set_aside(dir)? {
            tracing::warn!(aside = %aside.display(), "store: old files moved aside; delete them if not needed");
        }
        Ok(beginning)
    }

    /// Begins a cluster, unless that was done before: who has lost what it promised must not promise again.
    async fn found(&self, post: &Post) -> Result<Beginning, BeginError> {
        let beginning = self.founder()?;
        let others = self.others(&Remains::default());
        if !others.is_empty()
            && let Ok(Ok((_, members))) = timeout(GLANCE, members_of(post, &others)).await
            && members.iter().any(|member| self.is_me(member) && was_started(member))
        {
            return Err(BeginError::AlreadyBegun(self.name.clone()));
        }
        Ok(beginning)
    }

    /// Where others are said to be, in the flags or in what is left of this member's data.
    pub(super) fn others(&self, remains: &Remains) -> Vec<String> {
        let me = remains.ids.map(|ids| ids.member);
        let known = remains.members.iter().filter(|member| Some(member.id) != me).flat_map(|member| &member.peer_urls);
        let others = self.initial_cluster.iter().map(|(_, url)| url).chain(known);
        let others: BTreeSet<&String> = others.filter(|url| !self.peer_urls.contains(url)).collect();
        others.into_iter().cloned().collect()
    }

    pub(super) fn is_me(&self, member: &Member) -> bool {
        same(&member.peer_urls, &self.peer_urls)
    }

    /// Every founder comes to the same ids by itself.
    fn founder(&self) -> Result<Beginning, BeginError> {
        let names: BTreeSet<&String> = self.initial_cluster.iter().map(|(name, _)| name).collect();
        let member = |name: &String| {
            let of_name = self.initial_cluster.iter().filter(|(other, _)| other == name);
            let mut peer_urls: Vec<String> = of_name.map(|(_, url)| url.clone()).collect();
            peer_urls.sort_unstable();
            let id = id_of(peer_urls.iter().chain([&self.token]));
            Member { id, name: name.clone(), peer_urls, client_urls: Vec::new() }
        };
        let mut members: Vec<Member> = names.into_iter().map(member).collect();
        members.sort_unstable_by_key(|member| member.id);
        let mine = members.iter().find(|member| member.name == self.name && same(&member.peer_urls, &self.peer_urls));
        let member = mine.map(|member| member.id).ok_or_else(|| self.not_named())?;
        let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
        Ok(Beginning::Founder { cluster: id_of(ids.iter().chain([&self.token])), member, members })
    }

    fn not_named(&self) -> BeginError {
        BeginError::NotNamed { name: self.name.clone(), urls: self.peer_urls.clone() }
    }

    async fn join(&self, post: &Post, dir: &Path) -> Result<Beginning, BeginError> {
        let others = self.others(&Remains::default());
        let (cluster, members) = members_of(post, &others).await.map_err(BeginError::NobodyAnswers)?;
        let mine = members.iter().find(|member| self.is_me(member));
        let mine = mine.ok_or_else(|| BeginError::NotAdded(self.peer_urls.clone()))?;
        if was_started(mine) {
            tracing::error!(
                "store: this member's data is missing; rejoining as a new member and copying it from the other members"
            );
            return self.come_back(post, dir).await;
        }
        let member = mine.id;
        Ok(Beginning::Joined { cluster, member, members })
    }

    /// Tells the cluster this member's name and addresses, once there is a leader to take them.
    async fn introduce(self: Arc<Self>, store: Arc<Store>) {
        let mut pause = rejoin::FIRST_PAUSE;
        loop {
            match self.say(&store).await {
                Ok(()) | Err(Error::Stopped) => return,
                Err(error) => tracing::debug!(%error, "store: this member's name is not in the list yet"),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(AGAIN);
        }
    }

    async fn say(&self, store: &Store) -> Result<(), Error> {
        store.publish(&self.name, &self.client_urls).await?;
        let (id, state) = (store.ids().member, store.newest()?);
        // A store that was alone so far may have others from now on, and nobody else knows where it was before.
        let known = state.cluster.members.get(&id).map_or(&[][..], |member| &member.peer_urls[..]);
        let moved = self.start == Start::Alone && state.cluster.is_alone(id) && !same(known, &self.peer_urls);
        // `relocate` first checks that the old address is vacant.
        let moved = moved && self.addresses.is_none();
        if (known.is_empty() || moved) && !self.peer_urls.is_empty() {
            let change = Change::Update { id, peer_urls: self.peer_urls.clone() };
            store.at_leader(Question::Change(change)).await?;
        }
        Ok(())
    }
}

async fn open(post: &Arc<Post>, config: Config) -> Result<Arc<Store>, Error> {
    let peers = Arc::new(Postman(post.clone()));
    task::spawn_blocking(move || Store::open_member(config, peers)).await.map_err(|_| Error::Stopped)?
}

/// Whether a member said once where clients reach it: it has votes and data since.
fn was_started(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

pub(super) fn same(left: &[String], right: &[String]) -> bool {
    left.iter().collect::<BTreeSet<_>>() == right.iter().collect::<BTreeSet<_>>()
}

fn id_of<'a>(words: impl Iterator<Item = &'a String>) -> u64 {
    let mut hash = Sha256::new();
    for word in words {
        hash.update(word.as_bytes());
        hash.update([0]);
    }
    let digest = hash.finalize();
    let first = digest[..8].iter().fold(0u64, |id, byte| id << 8 | u64::from(*byte));
    // Raft has no member 0.
    first.max(1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    fn founder(name: &str, url: &str, token: &str) -> Result<Beginning, BeginError> {
        let pair = |name: &str, url: &str| (name.to_owned(), url.to_owned());
        let initial_cluster = vec![pair("a", "http://h:1"), pair("b", "http://h:2"), pair("a", "http://h:3")];
        let peer_urls = url.split(',').map(str::to_owned).collect();
        Membership { name: name.into(), peer_urls, initial_cluster, token: token.into(), ..Default::default() }
            .founder()
    }

    #[test]
    fn founders_agree_without_speaking() {
        let founder = |name, url, token| match founder(name, url, token).unwrap() {
            Beginning::Founder { cluster, member, members } => (cluster, member, members),
            other => panic!("{other:?}"),
        };
        let (first, second) = (founder("a", "http://h:3,http://h:1", "t"), founder("b", "http://h:2", "t"));
        assert_eq!((first.0, &first.2), (second.0, &second.2));
        assert_ne!(first.1, second.1);
        assert_ne!(first.0, founder("b", "http://h:2", "another").0);
    }

    #[test]
    fn who_is_not_named_is_told() {
        for (name, url) in [("c", "http://h:1"), ("a", "http://h:1"), ("b", "http://h:3")] {
            assert!(matches!(founder(name, url, "t"), Err(BeginError::NotNamed { .. })), "{name} {url}");
        }
    }
}
