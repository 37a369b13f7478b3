//! `cox member rejoin`: replaces this server's outdated store with the cluster's, and keeps everything else.
//!
//! Nothing changes until a server with the same CA and a quorum has responded.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use apiserver_auth::pki::machine_key::{ADDRESS_ANNOTATION, ID_ANNOTATION};
use backup::local_volumes::{self, LocalVolume};
use config::data_dir::place;
use config::external_etcd::ExternalEtcd;
use control_plane::admin_client::AdminClient;
use control_plane::members::Membership;
use control_plane::request::Request;
use datadir::layout::Layout;
use futures::future::join_all;
use host::identity::Identity;
use host::netns;
use host::privileges::require_root;
use host::progress::{note, say};
use install::supervisor::Supervisor;
use join::rejoin::Pending;
use views::core::v1::PersistentVolume;
use volume_transfer::objects;

use crate::args::MemberRejoinArgs;
use crate::session;

/// What this machine's store files still tell.
struct OldStore {
    member: Option<u64>,
    is_damaged: bool,
    /// The API URLs of the other servers.
    servers: Vec<String>,
}

pub fn run(args: &MemberRejoinArgs) -> Result<()> {
    require_root("member rejoin")?;
    let layout = Layout::at(&args.dir.data_dir)?;
    require_former_member(&layout)?;
    netns::enter(&layout)?;
    let old = OldStore::read(&layout)?;
    let candidates = match (&args.server, Pending::read(&layout)?) {
        (Some(server), _) => vec![server.clone()],
        (None, pending) => pending.map(|it| it.server).into_iter().chain(old.servers.clone()).collect(),
    };
    let (client, supervisor) = (AdminClient::new(&layout)?, Supervisor::of_server(&layout)?);
    let server = session::run(Box::pin(async {
        match find_server(&client, &candidates, &old).await {
            Err(error) => Err(match join::left_out::advice(&layout, &candidates).await {
                Some(advice) => anyhow!("{}\nnote: {advice}", client::error::message(&*error)),
                None => error,
            }),
            found => found,
        }
    }))?;
    let unused = session::run(Box::pin(check_node(&layout, &client, &server)))?;

    say(&format!("rejoining through {server}"));
    supervisor.stop(&layout)?;
    let lock = layout.lock()?;
    Pending { server }.write(&layout)?;
    if let Some(aside) = store::set_aside(&layout.store())? {
        say(&format!("moved the old store to {}", aside.display()));
    }
    drop(lock);
    for volume in unused {
        note(&format!("note: the cluster does not use this machine's data of {volume}; it stays on disk"));
    }
    supervisor.start(&layout)
}

fn require_former_member(layout: &Layout) -> Result<()> {
    session::require_node(layout, "member rejoin")?;
    backup::restore::require_none_pending(layout)?;
    ensure!(
        !layout.is_agent()?,
        "this machine is an agent, which has no store\nhint: start it as before; if its servers have changed, with \
         `cox agent --server URL{}`. It keeps its volumes",
        place(layout)
    );
    if let Some(etcd) = ExternalEtcd::saved(layout)? {
        bail!("this server uses {etcd}, and has no store of its own\nhint: start it as before");
    }
    ensure!(keys::server_keys::are_there(layout)?, "this machine has never been one of several servers");
    Ok(())
}

impl OldStore {
    fn read(layout: &Layout) -> Result<Self> {
        let remains = store::remains(&layout.store())?;
        let member = remains.ids.map(|ids| ids.member);
        let (members, is_damaged) = match backup::capture::read_store_files(layout) {
            Ok(read) => (read.state.cluster.members.values().cloned().collect(), false),
            Err(error) => (remains.members, matches!(error.downcast_ref(), Some(store::Error::Corrupt(_)))),
        };
        let others = members.into_iter().filter(|other| Some(other.id) != member);
        Ok(Self { member, is_damaged, servers: others.flat_map(|other| other.client_urls).collect() })
    }

    /// Whether the cluster counts on this store: it is intact, or the other voters are no quorum without it.
    fn is_needed_by(&self, cluster: &Membership) -> bool {
        let voters: Vec<u64> = cluster.members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
        self.member.is_some_and(|id| voters.contains(&id)) && (!self.is_damaged || voters.len() < 3)
    }
}

/// Returns the first candidate that has a quorum. Fails if one with a quorum still needs this server's store.
async fn find_server(client: &AdminClient, candidates: &[String], old: &OldStore) -> Result<String> {
    let request = Request::Members;
    let responses = join_all(candidates.iter().map(|url| client.call::<Membership>(url, &request))).await;
    let (mut found, mut failures) = (None, Vec::new());
    for (url, response) in candidates.iter().zip(responses) {
        match response {
            Ok(cluster) if cluster.leader.is_none() => failures.push(format!("{url}: it has no quorum")),
            Ok(cluster) if old.is_needed_by(&cluster) => bail!(
                "this server is still a member of the cluster at {url}\nhint: start it as before, or pass the \
                 --server that was recovered or restored"
            ),
            Ok(_) => found = found.or(Some(url)),
            Err(error) => failures.push(format!("{url}: {error}")),
        }
    }
    found.cloned().ok_or_else(|| {
        let why = if failures.is_empty() { "no other server is known".to_owned() } else { failures.join("; ") };
        anyhow!("{why}\nhint: pass --server https://IP:6443 with a running server of this cluster; nothing was changed")
    })
}

/// Fails if another machine has taken this node's name. Returns the volumes here that the cluster has elsewhere or does
/// not know, as after a restore.
async fn check_node(layout: &Layout, client: &AdminClient, server: &str) -> Result<Vec<LocalVolume>> {
    // The start recreates a missing identity, and checks the name.
    let Some(identity) = Identity::load(layout)? else { return Ok(Vec::new()) };
    let (api, name) = (client::Objects::new(client.api(server).await?), identity.node_name.as_str());
    let nodes = api.list("/api/v1/nodes").await.context("list the nodes")?;
    if let Some(annotations) = objects::node_named(&nodes, name).map(|node| node.metadata().annotations())
        && let (Some(id), Some(address)) = (annotations.get(ID_ANNOTATION), annotations.get(ADDRESS_ANNOTATION))
        && id != identity.key()?.id()
        && address.parse().ok() != identity.address
    {
        bail!(
            "node name {name:?} belongs to another machine ({address})\nhint: if that machine is gone, run `kubectl \
             delete node {name}` and try again"
        );
    }
    let known = api.list("/api/v1/persistentvolumes").await.context("list the volumes")?;
    let here = known.iter().map(PersistentVolume::of).filter(|volume| objects::node_of(*volume, &nodes) == name);
    let here: Vec<&str> = here.map(|volume| volume.metadata().name()).collect();
    let mut volumes = local_volumes::list(layout)?;
    volumes.retain(|volume| !here.contains(&volume.name.as_str()));
    Ok(volumes)
}
