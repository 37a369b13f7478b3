//! ResourceQuotas: says in `status` what is allowed and what is used. The API server charges what is written; here is
//! counted anew what is there, when a quota is new or changed and when something that it counts has gone.
//!
//! A count is exact: it is made of lists or watches no older than the quota that it is written to, and every write
//! that takes more changes the quota too, so that a count that misses one is refused.

mod totals;
mod usage;
mod watches;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::amounts::Amounts;
use api::quota::Counted;
use api::{NamespacedName, Object};
use client::informer::key_of;
use client::volumes::class_of_claim;
use client::{Api, Change, Informer, WorkQueue};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota, ResourceQuotaStatus, Service};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Client;
use kube::api::{ListParams, PostParams};

use self::watches::{Changed, Watches};
use crate::context::{Context, is_code};
use crate::kinds::{Event, Kinds};
use crate::pods::Pod;

const NAME: &str = "resourcequota-controller";
const WORKERS: usize = 2;
/// What goes together is counted together.
const GATHER: Duration = Duration::from_millis(30);
/// What was written is counted once more: writes may have been under way that did not know a new limit yet, and
/// kube-apiserver charges a quota some time before the object is there.
pub const SETTLE: Duration = Duration::from_secs(1);
/// All are counted anew so often: some Pods stop counting only because time passes (upstream's default).
const RESYNC: Duration = Duration::from_secs(300);

type Queue = WorkQueue<NamespacedName>;

pub fn start(context: &Arc<Context>) {
    let queue: Queue = context.queue();
    let to = queue.clone();
    context.quotas.on_change(move |change| {
        // Objects may have been deleted while there was no leader.
        let is_due = match change {
            Change::Added(_) => true,
            Change::Updated { new, .. } => is_unsettled(new),
            Change::Deleted(_) => false,
        };
        if is_due {
            to.add(key_of(&**change.object()));
        }
    });
    let (to, quotas) = (queue.clone(), context.quotas.clone());
    context.kinds.on_event(move |event| match event {
        Event::Discovered => quotas.list().iter().for_each(|quota| to.add(key_of(&**quota))),
        Event::Listed(_) | Event::Written(_) => {}
        Event::Interrupted(resource) => {
            let namespaces: HashSet<_> = quotas.list().iter().map(|quota| key_of(&**quota).namespace).collect();
            for namespace in &namespaces {
                give_back(&to, &quotas, (&resource.api.group, &resource.api.plural), namespace);
            }
        }
        Event::Deleted { resource, namespace } => {
            give_back(&to, &quotas, (&resource.api.group, &resource.api.plural), namespace);
        }
    });
    watch_changes(context, &queue);
    let (to, quotas) = (queue.clone(), context.quotas.clone());
    let changed: Changed = Arc::new(move |plural, namespace| give_back(&to, &quotas, ("", plural), namespace));
    let watches = Arc::new(Watches::new(context.client(NAME), context.stop.clone(), changed));
    client::spawn(resync(Arc::clone(context), queue.clone(), Arc::clone(&watches)));
    let quotas = context.quotas.clone();
    let ready = async move { quotas.synced().await };
    let (client, context_, to) = (context.client(NAME), Arc::clone(context), queue.clone());
    context.spawn(NAME, queue, WORKERS, ready, move |key| {
        let (client, context, to) = (client.clone(), Arc::clone(&context_), to.clone());
        let watches = Arc::clone(&watches);
        async move { sync(&client, &context.quotas, &context.kinds, &to, &watches, key).await }
    });
}

/// Objects that stay and take less than before.
fn watch_changes(context: &Arc<Context>, queue: &Queue) {
    let (to, quotas) = (queue.clone(), context.quotas.clone());
    context.pods.on_change(move |change| {
        if let Change::Updated { old, new } = change
            && pod_takes_less(old, new)
        {
            give_back(&to, &quotas, ("", "pods"), &new.namespace);
        }
    });
    let (to, quotas) = (queue.clone(), context.quotas.clone());
    context.services.on_change(move |change| {
        let shape = |service: &Service| {
            service.spec.as_ref().map(|spec| (spec.type_.clone(), spec.ports.as_ref().map_or(0, Vec::len)))
        };
        if let Change::Updated { old, new } = change
            && shape(old) != shape(new)
        {
            give_back(&to, &quotas, ("", "services"), new.metadata.namespace.as_deref().unwrap_or_default());
        }
    });
    let (to, quotas) = (queue.clone(), context.quotas.clone());
    context.claims.on_change(move |change| {
        let given = |claim: &PersistentVolumeClaim| {
            let (spec, status) = (claim.spec.as_ref()?, claim.status.as_ref()?);
            let requested = spec.volume_attributes_class_name.clone();
            let modification = status.modify_volume_status.as_ref();
            let target = modification.and_then(|status| status.target_volume_attributes_class_name.clone());
            let classes = [requested, target, status.current_volume_attributes_class_name.clone()];
            Some((spec.resources.clone(), class_of_claim(claim), status.allocated_resources.clone(), classes))
        };
        if let Change::Updated { old, new } = change
            && given(old) != given(new)
        {
            let namespace = new.metadata.namespace.as_deref().unwrap_or_default();
            give_back(&to, &quotas, ("", "persistentvolumeclaims"), namespace);
        }
    });
}

/// A Pod ended, its specification or its grace period changed, or its node gave it other resources.
fn pod_takes_less(old: &Pod, new: &Pod) -> bool {
    new.is_terminal() != old.is_terminal()
        || new.generation != old.generation
        || new.deletion != old.deletion
        || new.given != old.given
}

/// Has the quotas counted anew that count a resource in a namespace.
fn give_back(queue: &Queue, quotas: &Informer<ResourceQuota>, (group, plural): (&str, &str), namespace: &str) {
    let Some(counted) = Counted::of(group, plural).filter(|_| !quotas.is_empty() && !namespace.is_empty()) else {
        return;
    };
    for quota in quotas.in_namespace(namespace) {
        let hard = quota.spec.iter().filter_map(|spec| spec.hard.as_ref()).flatten();
        if hard.map(|(name, _)| name).any(|name| counted.takes(name)) {
            queue.add_after(key_of(&*quota), GATHER);
        }
    }
}

/// Whether the status does not say yet what the specification asks for.
fn is_unsettled(quota: &ResourceQuota) -> bool {
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
    let status = quota.status.as_ref();
    let used = status.and_then(|status| status.used.as_ref());
    hard != status.and_then(|status| status.hard.as_ref())
        || hard.into_iter().flatten().any(|(name, _)| !used.is_some_and(|used| used.contains_key(name)))
}

async fn resync(context: Arc<Context>, queue: Queue, watches: Arc<Watches>) {
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(RESYNC) => {}
        }
        // The counts restart those that are still needed.
        watches.end(|_| true);
        context.quotas.list().iter().for_each(|quota| queue.add(key_of(&**quota)));
    }
}

async fn sync(
    client: &Client,
    quotas: &Informer<ResourceQuota>,
    kinds: &Kinds,
    queue: &Queue,
    watches: &Watches,
    key: NamespacedName,
) -> anyhow::Result<()> {
    let Some(quota) = quotas.get(&key.namespace, &key.name) else { return Ok(()) };
    let object: Object = serde_json::to_value(&*quota)
        .and_then(serde_json::from_value)
        .with_context(|| format!("read ResourceQuota {key}"))?;
    let amounts_at = |part, name| api::quota::amounts(&object, part, name);
    let (hard, before) = (amounts_at("spec", "hard"), amounts_at("status", "used"));
    // Writes are not charged to a new limit, so its first count and the one after it must list.
    let is_new = hard != amounts_at("status", "hard");
    if is_new {
        watches.end(|namespace| namespace == key.namespace);
    }
    let (used, failure) = usage::count(client, kinds, (!is_new).then_some(watches), &object, &hard, &before).await;
    let api: Api<ResourceQuota> = Api::namespaced(client.clone(), &key.namespace);
    if is_new || used != before {
        let status = ResourceQuotaStatus { hard: Some(written(&hard)), used: Some(written(&used)) };
        let counted = ResourceQuota { status: Some(status), ..(*quota).clone() };
        match api.replace_status(&key.name, &PostParams::default(), &counted).await {
            Ok(_) => queue.add_after(key.clone(), SETTLE),
            Err(error) if is_code(&error, 404) => return Ok(()),
            // Something was written meanwhile that takes of it.
            Err(error) if is_code(&error, 409) => queue.add_after(key.clone(), GATHER),
            Err(error) => return Err(error).with_context(|| format!("write the status of ResourceQuota {key}")),
        }
    } else if is_outdated(&api, &quota).await.with_context(|| format!("read ResourceQuota {key}"))? {
        // The cache may lack the charge for an object that is gone again, and that charge's event queues nothing.
        queue.add_after(key, SETTLE);
    }
    failure.map_or(Ok(()), Err)
}

/// Whether the API server has a later version of a cached quota. The controller's role allows a list, but not a get.
async fn is_outdated(api: &Api<ResourceQuota>, cached: &ResourceQuota) -> client::Result<bool> {
    let by_name = format!("metadata.name={}", cached.metadata.name.as_deref().unwrap_or_default());
    let live = api.list(&ListParams::default().fields(&by_name)).await?;
    Ok(live.iter().any(|live| live.metadata.resource_version != cached.metadata.resource_version))
}

fn written(amounts: &Amounts) -> std::collections::BTreeMap<String, Quantity> {
    amounts.iter().map(|(name, amount)| (name.clone(), Quantity(amount.to_string()))).collect()
}
