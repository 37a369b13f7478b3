//! Checks a request before anything changes: which claims go with it, whether their Pods can follow, and how the target
//! gets the data.

use anyhow::{Context as _, Result, bail, ensure};
use json::Value;
use util::size;
use views::VolumePhase;
use views::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use volume_api::standby::Phase;
use volume_api::transfer::{Goal, Member, Method, Note, Plan, Transfer};
use volume_machine::{Data, Health, Reply};
use volume_transfer::{objects, standby};

use super::fit::Fit;
use super::view::{Seen, are_neighbours};
use super::{VOLUMES, Worker, pods};

/// A node follows about a million files.
const MAX_MIRRORED_ENTRIES: u64 = 800_000;

/// The objects around a claim.
struct Scene<'a> {
    seen: &'a Seen,
    nodes: &'a [Value],
    /// The bound `local-path` volumes of its namespace.
    local: Vec<PersistentVolume<'a>>,
    /// Its own volume, and then the others of its Pods.
    related: Vec<PersistentVolume<'a>>,
    pods: &'a [Value],
}

fn claim_of(volume: PersistentVolume<'_>) -> String {
    volume.spec().claim_ref().name().to_owned()
}

fn set_of(volume: PersistentVolume<'_>) -> Option<String> {
    Some(standby::state_of(volume)?.place?.set)
}

impl<'a> Scene<'a> {
    /// Its own volume, and the others of its node that `selects`.
    fn members(&self, selects: impl Fn(PersistentVolume<'a>) -> bool) -> Vec<PersistentVolume<'a>> {
        let own = self.related[0];
        let others = self.local.iter().copied().filter(|it| claim_of(*it) != claim_of(own) && are_neighbours(own, *it));
        [own].into_iter().chain(others.filter(|it| selects(*it))).collect()
    }

    fn is_related(&self, volume: PersistentVolume<'_>) -> bool {
        self.related.iter().any(|it| claim_of(*it) == claim_of(volume))
    }

    fn users(&self, volumes: &[PersistentVolume<'_>]) -> Vec<Pod<'a>> {
        pods::users(self.pods, &volumes.iter().copied().map(claim_of).collect::<Vec<_>>())
    }
}

impl Worker {
    pub(super) async fn check(&self, seen: &Seen, goal: Goal, to: &str, set: &str) -> Result<Reply> {
        let (api, claim, view) = (&self.shared.api, seen.claim(), &seen.view);
        let stored = api.get(&format!("{}/{claim}", seen.path_of("persistentvolumeclaims"))).await;
        let stored = stored.with_context(|| format!("read claim {claim}"))?;
        let metadata = PersistentVolumeClaim::of(&stored).metadata();
        ensure!(!metadata.is_terminating(), "claim {claim} is being deleted");
        let is_ephemeral = metadata.controller().is_some_and(|owner| owner.kind() == "Pod");
        ensure!(!is_ephemeral, "claim {claim} is ephemeral, and would be deleted with its Pod");
        let nodes = &api.list("/api/v1/nodes").await.context("list the nodes")?;
        let volumes = api.list(VOLUMES).await.context("list the PersistentVolumes")?;
        let (pods, future) = self.related_pods(seen).await?;
        let mut local: Vec<_> =
            volumes.iter().map(PersistentVolume::of).filter(|it| objects::is_local_path(*it)).collect();
        local.retain(|it| {
            it.status().phase() == Some(VolumePhase::Bound) && it.spec().claim_ref().namespace() == seen.namespace
        });
        let find = |claim: &str| local.iter().copied().find(|it| it.spec().claim_ref().name() == claim);
        ensure!(find(claim).is_some_and(|it| it.metadata().name() == self.name), "claim {claim} has another volume");
        let related =
            pods::companions(claim, if future.is_empty() { &pods } else { &future }, &|it| find(it).is_some());
        let related = related.iter().filter_map(|claim| find(claim)).collect();
        let scene = Scene { seen, nodes, local, related, pods: &pods };

        // A restore of the cluster can point the volume at a node that it has left since.
        if goal == Goal::AutomaticFailover
            && view.data == Data::Lost
            && self.inspect(&self.name, &view.volume.node, false).await?.failure.is_none()
            && self.holder(&scene).await.is_some()
        {
            bail!(self.explain_loss(&scene).await);
        }
        let (members, method) = match goal {
            Goal::Restore { .. } => (scene.members(|_| false), Method::Upload),
            Goal::Failover | Goal::AutomaticFailover => {
                let copy =
                    view.reports.get(to).and_then(|report| report.copy(set)).context("it has no standby copy")?;
                (scene.members(|it| copy.has(it.metadata().name())), Method::Standby { set: set.to_owned(), copied: 0 })
            }
            Goal::Handover => (scene.members(|it| set_of(it).as_deref() == Some(set)), Method::Stopped),
            Goal::Move | Goal::Drain if to == view.volume.node => (Vec::new(), Method::Stopped),
            Goal::Move | Goal::Drain => (scene.members(|it| scene.is_related(it)), Method::Stopped),
        };
        let mut reply = Reply {
            plan: Plan { method, is_home_lost: view.data != Data::Present, ..Plan::default() },
            ..Reply::default()
        };
        let target = self.target(&scene, &members, goal, to, &mut reply.notes).await?;
        (reply.to, reply.plan.hostname) = (target.metadata().name().to_owned(), objects::hostname(target).to_owned());
        for &volume in &members {
            let (volume, claim) = (volume.metadata().name().to_owned(), claim_of(volume));
            reply.plan.members.push(Member { volume, claim, path: String::new() });
        }
        self.plan_copy(&scene, &members, &mut reply).await?;
        let is_member =
            |it: &&PersistentVolume<'_>| reply.plan.members.iter().any(|member| member.claim == claim_of(**it));
        let strays = scene.related.iter().filter(|it| !is_member(it) && objects::node_of(**it, nodes) != reply.to);
        reply.plan.strays = strays.copied().map(claim_of).collect();
        // Only a user can decide to start without them.
        if let Some(stray) = reply.plan.strays.first().filter(|_| view.volume.transfer.is_none()) {
            bail!("its Pod also needs claim {stray}, which has no standby copy on node {to}");
        }
        Ok(reply)
    }

    /// The node that is asked for, or for a restore the first that fits. Fails unless the Pods can run there.
    async fn target<'a>(
        &self,
        scene: &Scene<'a>,
        members: &[PersistentVolume<'_>],
        goal: Goal,
        to: &str,
        notes: &mut Vec<Note>,
    ) -> Result<Node<'a>> {
        let (view, users) = (&scene.seen.view, scene.users(members));
        let named = |name: &str| objects::node_named(scene.nodes, name);
        let candidates: Vec<Node<'a>> = match goal {
            Goal::Restore { is_new, .. } if to.is_empty() => {
                let homes = scene
                    .related
                    .iter()
                    .skip(usize::from(is_new))
                    .filter_map(|it| named(objects::node_of(*it, scene.nodes)));
                homes.chain(scene.nodes.iter().map(Node::of)).collect()
            }
            _ => vec![named(to).with_context(|| format!("there is no node {to}"))?],
        };
        let is_local = |claim: &str| scene.related.iter().any(|it| claim_of(*it) == claim);
        let (mut fit, mut problem) = (Fit::start(self.shared.api.client(), &users, &is_local).await?, String::new());
        for node in candidates {
            let name = node.metadata().name();
            let stays = name == view.volume.node && !matches!(goal, Goal::Restore { is_new: true, .. });
            let obstacle = match node.spec().unschedulable() {
                _ if members.is_empty() => None,
                _ if !node.is_ready() => Some("it is not Ready".to_owned()),
                _ if stays => None,
                Some(true) => Some("it is cordoned".to_owned()),
                _ => fit.obstacle(name, &|_| ()).await?,
            };
            match obstacle {
                // Its own node will not run the Pod either, and the copy is all that is left.
                Some(why)
                    if goal == Goal::Failover && (view.home().health == Health::Gone || view.data == Data::Lost) =>
                {
                    notes.push(Note::Warning(format!("node {name} cannot run the Pod: {why}")));
                }
                Some(why) if goal == Goal::Failover => bail!(
                    "node {name} cannot run the Pod: {why}\nhint: the Pod starts when {0} returns; if it never will, run \
                     `kubectl delete node {0}` first",
                    view.volume.node
                ),
                Some(why) => {
                    problem = format!("node {name} cannot take it: {why}");
                    continue;
                }
                None => {}
            }
            if !goal.is_failover() || view.volume.transfer.is_some() {
                self.require_controllers(&users, name).await?;
            }
            return Ok(node);
        }
        ensure!(!to.is_empty(), "no node is Ready and fits its Pods\nhint: name one with --node to see why");
        bail!(problem)
    }

    pub(super) async fn require_fit(&self, seen: &Seen, Transfer { plan, to, .. }: &Transfer) -> Result<()> {
        let moves = |claim: &str| plan.members.iter().map(|it| &it.claim).chain(&plan.strays).any(|it| it == claim);
        let users: Vec<Pod<'_>> = seen.pods.iter().map(Pod::of).collect();
        match Fit::start(self.shared.api.client(), &users, &moves).await?.obstacle(to, &|_| ()).await? {
            Some(why) => bail!("node {to} can no longer take it: {why}"),
            None => Ok(()),
        }
    }

    /// Completes the plan with what the nodes report.
    async fn plan_copy(&self, scene: &Scene<'_>, members: &[PersistentVolume<'_>], reply: &mut Reply) -> Result<()> {
        let (Reply { to, plan, notes, .. }, view) = (reply, &scene.seen.view);
        let (home, mut free, mut entries, mut can_mirror) = (&view.volume.node, 0, 0, true);
        // The first copy of a standby counts too, because the move continues it.
        let place = view.volume.standby.place.as_ref().filter(|it| it.node == *to);
        let set = place.map(|it| &it.set).filter(|set| members.iter().all(|it| set_of(*it).as_ref() == Some(set)));
        let is_copied = set.is_some() && view.volume.standby.phase != Phase::Pending;
        let (is_move, mut found) = (plan.method == Method::Stopped, Vec::new());
        for mut member in std::mem::take(&mut plan.members) {
            let there = self.inspect(&member.volume, to, false).await?;
            there.failure.as_ref().map_or(Ok(()), |why| Err(anyhow::anyhow!("node {to}: {why}")))?;
            (member.path, free) = (there.path, there.free);
            let here = if is_move && !plan.is_home_lost {
                Some(self.inspect(&member.volume, home, !is_copied).await?)
            } else {
                None
            };
            // A node that is down may have the newer copy, and may come back.
            let is_only_there = there.exists && (view.home().health == Health::Gone || view.data == Data::Lost);
            match here.filter(|here| here.exists) {
                Some(here) => {
                    (plan.bytes, entries) =
                        (plan.bytes.saturating_add(here.bytes), here.entries.saturating_add(entries));
                    can_mirror &= here.hands_over && there.hands_over;
                }
                None if !is_move || is_only_there => {}
                None if found.is_empty() => bail!(self.explain_loss(scene).await),
                // The client asks for it next, and learns why it cannot move.
                None => continue,
            }
            found.push(member);
        }
        plan.members = found;
        if plan.members.is_empty() {
            notes.push(Note::Info(format!("claim {} is on {to}", scene.seen.claim())));
        } else if is_move && plan.is_home_lost {
            plan.method = Method::Adopt;
        } else if is_move {
            let [needed, free_text] = [plan.bytes, free].map(size::display);
            ensure!(
                plan.bytes <= free,
                "it needs {needed}, and node {to} has {free_text} free above its eviction threshold"
            );
            let what = if is_copied { "what the standby copy lacks".to_owned() } else { needed };
            let claims: Vec<&str> = plan.members.iter().map(|member| &*member.claim).collect();
            notes.push(Note::Info(format!("copying {what} of claim {} from {home} to {to}", claims.join(" and "))));
            let id = view.volume.transfer.as_ref().map(|transfer| &transfer.id);
            match set.or(id).filter(|_| can_mirror && entries <= MAX_MIRRORED_ENTRIES) {
                Some(set) => plan.method = Method::Mirror { set: set.clone() },
                None => {
                    let why = if can_mirror { "it has too many files" } else { "a node runs an older version of cox" };
                    notes.push(Note::Info(format!("the app is stopped for the whole copy, because {why}")));
                }
            }
        }
        Ok(())
    }

    /// Another Ready node that has the volume's directory.
    async fn holder<'a>(&self, scene: &Scene<'a>) -> Option<&'a str> {
        for node in scene.nodes.iter().map(Node::of).filter(|node| node.is_ready()).map(|node| node.metadata().name()) {
            if node != scene.seen.view.volume.node
                && self.inspect(&self.name, node, false).await.is_ok_and(|it| it.exists)
            {
                return Some(node);
            }
        }
        None
    }

    /// Why the volume cannot be copied from its node, and what can be done instead.
    async fn explain_loss(&self, scene: &Scene<'_>) -> String {
        let (view, claim, namespace) = (&scene.seen.view, scene.seen.claim(), &scene.seen.namespace);
        let (home, holder) = (&view.volume.node, self.holder(scene).await);
        let (problem, first) = match (view.home().health, view.data) {
            (Health::Gone, _) => ("was deleted\nhint:", String::new()),
            (_, Data::Unknown) => {
                ("does not respond\nhint: start the node;", format!("`kubectl delete node {home}` and "))
            }
            _ => ("has lost its disk or its directory\nhint:", String::new()),
        };
        let hint = match holder {
            Some(holder) => {
                format!("{holder} has a copy; to use it, run {first}`cox volume move {claim} {holder} -n {namespace}`")
            }
            None if view.volume.standby.phase != Phase::Pending => {
                format!("`cox volume failover {claim} -n {namespace}` switches to its standby copy")
            }
            None => format!("if the data is lost, run `cox volume restore {claim} BACKUP -n {namespace}`"),
        };
        format!("claim {claim} is on node {home}, which {problem} {hint}")
    }
}
