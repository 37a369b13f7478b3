//! Makes the calls of a machine to the nodes.

use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context as _, Result, ensure};
use extension::Query;
use json::{Value, json};
use views::core::v1::Node;
use volume_api::operation::{DISCARD, HAND_OVER, INSPECT, Inspected, KEEP, MARK, PROMOTE, RECEIVE, REVOKE};
use volume_api::standby::Former;
use volume_api::transfer::{ANNOTATION, Chore, Method, Note, Task, Transfer};
use volume_machine::{Call, Reply};
use volume_transfer::between::{Route, addresses};
use volume_transfer::messages::{Changed, Promoted};
use volume_transfer::standby::{ask, naming};

use super::Worker;
use super::view::Seen;

/// The parameters that name all members, in the order that a standby has them in.
fn naming_all(transfer: &Transfer) -> Query {
    let mut names: Vec<&str> = transfer.plan.members.iter().map(|member| &*member.volume).collect();
    names.sort_unstable();
    naming(&names).with("id", &transfer.id).with("set", &transfer.set().unwrap_or_default())
}

fn naming_one(volume: &str, id: &str) -> Query {
    Query::default().with("volume", &volume).with("id", &id)
}

fn reply_of(node: &str, all: &[Changed]) -> Reply {
    let notes = all.iter().flat_map(|changed| changed.notes(node)).collect();
    Reply { notes, is_lossy: all.iter().any(|changed| changed.packed.is_lossy()), ..Reply::default() }
}

impl Worker {
    pub(super) async fn call(&self, seen: &Seen, call: &Call) -> Result<Reply> {
        let api = &self.shared.api;
        match call {
            Call::Check { goal, to, set } => return Box::pin(self.check(seen, *goal, to, set)).await,
            Call::Install => return Box::pin(self.install(seen, seen.transfer()?)).await,
            Call::Chore(chore) => return self.chore(seen, chore).await,
            Call::SetAside { volume, former } => return self.set_aside(seen, volume, former).await,
            Call::Fit => Box::pin(self.require_fit(seen, seen.transfer()?)).await?,
            Call::Budgets => self.require_budgets(seen).await?,
            Call::Stop(manner) => self.stop(seen, *manner).await?,
            Call::Feed => {
                let (transfer, home) = (seen.transfer()?, &seen.view.volume.node);
                let (query, peer) = (naming_all(transfer), addresses(Node::of(&self.node(home)?))?);
                ask(api, home, HAND_OVER, &query.clone().with("reader", &transfer.to)).await?;
                ask(api, &transfer.to, RECEIVE, &query.with("holder", home).with("peer", &peer)).await?;
            }
            Call::Mark { node } => {
                let (transfer, kubelets) = (seen.transfer()?, self.kubelets().await?);
                for member in &transfer.plan.members {
                    kubelets.call::<Changed>(node, MARK, &naming_one(&member.volume, &transfer.id)).await?;
                }
                self.reach("volume marked").await;
            }
            Call::Revoke { place, lease } => {
                let revoked =
                    ask(api, &place.node, REVOKE, &Query::default().with("set", &place.set).with("lease", lease)).await;
                revoked.context("revoke the lease of the volume's node")?;
            }
        }
        Ok(Reply::default())
    }

    fn node(&self, name: &str) -> Result<Value> {
        crate::standby::to_json(&*self.shared.nodes.get("", name).with_context(|| format!("there is no node {name}"))?)
    }

    pub(super) async fn inspect(&self, volume: &str, node: &str, measures: bool) -> Result<Inspected> {
        let query = Query::default().with("volume", &volume).with("measure", &measures);
        let found: Inspected = self.kubelets().await?.call(node, INSPECT, &query).await?;
        // The path goes into the PersistentVolume, from which other nodes could mount it.
        ensure!(found.path.ends_with(&format!("/{volume}")), "node {node} reports an invalid path");
        Ok(found)
    }

    async fn install(&self, seen: &Seen, transfer: &Transfer) -> Result<Reply> {
        let (kubelets, target) = (&self.kubelets().await?, &transfer.to);
        if transfer.set().is_some() {
            let query = naming_all(transfer).with("exact", &matches!(transfer.plan.method, Method::Mirror { .. }));
            return Ok(reply_of(target, &kubelets.call::<Promoted>(target, PROMOTE, &query).await?.volumes));
        }
        let (home, mut all) = (self.node(&seen.view.volume.node)?, Vec::new());
        let progress = &|bytes: u64| self.received.store(bytes, Relaxed);
        for member in &transfer.plan.members {
            let query = &naming_one(&member.volume, &transfer.id);
            let route = Route { kubelets, source: Node::of(&home), read: query, target, write: query, progress };
            all.push(route.copy().await.with_context(|| format!("copy claim {} to {target}", member.claim))?);
        }
        Ok(reply_of(target, &all))
    }

    async fn chore(&self, seen: &Seen, Chore { id, node, task }: &Chore) -> Result<Reply> {
        let (volume, query) = (&seen.view.volume, naming_one(&self.name, id));
        let (operation, query) = match task {
            Task::Claim => {
                let annotations = json!({ANNOTATION: null, client::volumes::SELECTED_NODE: volume.node.as_str()});
                return self.annotate_claim(&seen.stored[0], annotations).await.map(|()| Reply::default());
            }
            Task::Keep => (KEEP, query.with("alone", &true)),
            Task::Discard { sets_aside, .. } => (DISCARD, query.with("aside", sets_aside).with("earlier", sets_aside)),
        };
        let mut changed: Changed = self.kubelets().await?.call(node, operation, &query).await?;
        // Another server may have set it aside, but not in another transfer.
        changed.aside.take_if(|path| !path.contains(&format!("Z-{id:.4}/")));
        Ok(Reply { notes: changed.notes(node).collect::<Vec<Note>>(), ..Reply::default() })
    }

    async fn set_aside(&self, seen: &Seen, volume: &str, Former { id, node, .. }: &Former) -> Result<Reply> {
        let (kubelets, id) = (self.kubelets().await?, if id.is_empty() { &uuid::Uuid::nil().to_string() } else { id });
        let (found, query) = (self.inspect(volume, node, false).await?, naming_one(volume, id));
        ensure!(found.pods.is_empty(), "a Pod on node {node} still has the former data mounted");
        found.failure.map_or(Ok(()), |why| Err(anyhow::anyhow!("node {node}: {why}")))?;
        let marked = if found.exists { kubelets.call::<Changed>(node, MARK, &query).await.map(drop) } else { Ok(()) };
        // The node refuses a mark after a `discard`, also one that has failed. So none may precede the mark.
        let marked = match marked {
            Err(error) if !format!("{error:#}").contains(volume_transfer::ENDED) => return Err(error),
            marked => marked,
        };
        // An earlier attempt may have set the data aside without recording where.
        let discarded: Changed =
            kubelets.call(node, DISCARD, &query.with("aside", &true).with("earlier", &true)).await?;
        if marked.is_err() && self.inspect(volume, node, false).await?.exists {
            marked?;
        }
        let mut known = seen.view.members().flat_map(|member| &member.standby.former);
        Ok(Reply { aside: discarded.aside.filter(|path| known.all(|it| it.path != *path)), ..Reply::default() })
    }
}
