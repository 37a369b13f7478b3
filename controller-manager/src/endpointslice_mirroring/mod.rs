//! EndpointSlices for Endpoints that were written by hand, for Services without a selector: what reads slices sees
//! them.

mod plan;

use std::sync::Arc;

use api::NamespacedName;
use client::informer::key_of;
use client::{Api, EventType, Recorder};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;

use crate::context::Context;
use crate::endpointslice::{FAILED, MAX_RETRY_DELAY, Slices, Warning, is_refusal};

const NAME: &str = "endpointslicemirroring-controller";
/// The source of the events.
const COMPONENT: &str = "endpoint-slice-mirroring-controller";
const WORKERS: usize = 2;

pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let slices = Arc::new(Slices::new(plan::MANAGER));
    let changed = queue.clone();
    context.endpoints.on_change(move |change| changed.add(key_of(&**change.object())));
    let changed = queue.clone();
    context.services.on_change(move |change| changed.add(key_of(&**change.object())));
    slices.watch(context, &queue);
    let (services, endpoints, shown) =
        (context.services.clone(), context.endpoints.clone(), context.endpoint_slices.clone());
    let ready = async move {
        services.synced().await;
        endpoints.synced().await;
        shown.synced().await;
    };
    let (client, context_) = (context.client(NAME), Arc::clone(context));
    let recorder = Recorder::new(context.client(NAME), COMPONENT, "");
    context.spawn(NAME, queue.clone(), WORKERS, ready, move |key| {
        let (client, context, slices) = (client.clone(), Arc::clone(&context_), Arc::clone(&slices));
        let (recorder, queue) = (recorder.clone(), queue.clone());
        async move {
            let synced = sync(&client, &context, &recorder, &slices, &key).await;
            synced.inspect_err(|_| queue.add_after(key, MAX_RETRY_DELAY))
        }
    });
}

async fn sync(
    client: &Client,
    context: &Context,
    recorder: &Recorder,
    slices: &Slices,
    key: &NamespacedName,
) -> anyhow::Result<()> {
    let api: Api<EndpointSlice> = Api::namespaced(client.clone(), &key.namespace);
    let existing = slices.of(context, key);
    let endpoints = context.endpoints.get(&key.namespace, &key.name).filter(|endpoints| plan::is_mirrored(endpoints));
    let service = context.services.get(&key.namespace, &key.name);
    // Of a Service with a selector the slices are made from Pods.
    let by_hand = service.filter(|service| service.spec.as_ref().is_some_and(|spec| spec.selector.is_none()));
    let (Some(endpoints), Some(_)) = (endpoints, by_hand) else { return slices.delete_all(&api, key, &existing).await };
    let mut plan = plan::plan(&endpoints, &existing);
    if !plan.create.is_empty() && crate::owner::is_deleted(client, &*endpoints).await? {
        return Ok(());
    }
    for Warning { reason, message } in plan.warnings.drain(..) {
        recorder.about(&*endpoints, EventType::Warning, reason, message);
    }
    let applied = slices.apply(&api, key, plan).await;
    if let Some(error) = applied.as_ref().err().filter(|error| is_refusal(&***error)) {
        recorder.about(&*endpoints, EventType::Warning, FAILED, client::error::message(&**error));
    }
    applied
}
