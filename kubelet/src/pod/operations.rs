//! Runs the state machine's operations. Each one logs and counts its own outcome, and returns it as an event.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use kubelet_runtime::faults;

use super::machine::protocol::{Event, Operation};
use super::machine::resize::Resized;
use super::machine::view::Scope;
use super::stop::{self, Stop};
use super::{end, listing, patch, resize, restart_all, sandbox, start};
use crate::agent::Agent;
use crate::counts::Count;
use crate::events::Type;
use crate::{hooks, images, inspect, spec, time, volumes};

/// The delay after a container could not be stopped, since the next plan tries again at once.
const STOP_RETRY: Duration = Duration::from_secs(1);
/// The delay before a panic is reported, for the same reason.
const PANIC_DELAY: Duration = Duration::from_secs(1);
const PANICKED: &str = "an operation of the kubelet panicked; see the node's log";

/// Runs an operation. One that panics is reported as failed, because the Pod would otherwise wait for ever.
pub fn run(agent: Arc<Agent>, pod: Arc<Pod>, pod_ip: String, operation: Operation) -> impl Future<Output = Event> {
    let failed = Box::new(failure(&operation));
    let work = AssertUnwindSafe(work(Arc::clone(&agent), Arc::clone(&pod), pod_ip, operation)).catch_unwind();
    async move {
        if let Ok(event) = work.await {
            return event;
        }
        agent.recorder.pod(&pod, Type::Warning, "Failed", format!("Error: {PANICKED}"));
        tokio::time::sleep(PANIC_DELAY).await;
        *failed
    }
}

/// The event for an operation that has panicked, and may have done any part of its work.
fn failure(operation: &Operation) -> Event {
    let message = || PANICKED.to_owned();
    match operation {
        Operation::ReadRuntime(_) => Event::RuntimeRead(None),
        Operation::MountVolumes => Event::VolumesMounted(Err(vec![volumes::Error::Cancelled])),
        Operation::CreateSandbox { .. } => Event::SandboxCreated(Err(sandbox::SandboxError::Failed(message()))),
        Operation::PullImage(container) => {
            let failure = images::Failure { reason: "ImageInspectError", message: message(), retry_at: time::now() };
            Event::ImagePulled { name: container.name.clone(), result: Err(failure) }
        }
        Operation::StartContainer(request) => {
            let result = Err(start::StartError::Run(message()));
            Event::ContainerStarted { name: request.container.name.clone(), result }
        }
        Operation::RunPostStart { container, .. } => {
            Event::PostStartRan { name: container.name.clone(), result: Err(message()) }
        }
        Operation::StopContainer { status, .. } => {
            Event::ContainerStopped { name: status.name.clone(), id: status.id.clone(), is_stopped: false }
        }
        Operation::RemoveAllContainers(_) => Event::AllContainersRemoved,
        Operation::RemoveGarbage { .. } => Event::GarbageRemoved { is_complete: false },
        Operation::Resize { .. } => Event::Resized(Resized { changed: 0, result: Err(message()) }),
        Operation::ShortenGrace { id, .. } => Event::RuntimeChanged(Scope::container(id.clone())),
        Operation::StopPod { .. }
        | Operation::CleanPod(_)
        | Operation::RemovePod { .. }
        | Operation::DeletePod { .. } => Event::StageEnded(Err(message())),
        Operation::WriteStatus(_) => Event::StatusWritten(Err(patch::WriteError::Failed(message()))),
    }
}

/// Each operation has a future of its own, so that a small one does not allocate the size of the largest.
fn work(agent: Arc<Agent>, pod: Arc<Pod>, pod_ip: String, operation: Operation) -> BoxFuture<'static, Event> {
    match operation {
        Operation::ReadRuntime(query) => Box::pin(async move {
            let read = listing::read(&agent, &pod, &query).await;
            if let Err(error) = &read {
                // Not a warning, because every Pod repeats it each second while the runtime is down.
                tracing::debug!(pod = %spec::format(&pod), %error, "reading the runtime's state failed");
            }
            Event::RuntimeRead(read.ok())
        }),
        Operation::MountVolumes => Box::pin(async move {
            let result = volumes::set_up(&agent, &pod).await;
            faults::here("volumes mounted");
            Event::VolumesMounted(result)
        }),
        Operation::CreateSandbox { attempt, old, survivors } => Box::pin(async move {
            // They get their hooks and grace period. If that fails, stopping the old sandbox kills them.
            let stopped = stop::stop_all(&agent, &pod, &survivors, None, &pod_ip).await;
            drop(logged(&pod, "stopping the containers of a lost sandbox", stopped));
            let result = sandbox::create(&agent, &pod, attempt, &old).await;
            agent.counts.add(if result.is_ok() { Count::StartedPods } else { Count::PodErrors }, "");
            count_with_users(&agent, &pod, result.is_ok());
            Event::SandboxCreated(result)
        }),
        Operation::PullImage(container) => Box::pin(async move {
            let result = images::ensure(&agent, &pod, &container).await;
            Event::ImagePulled { name: container.name, result }
        }),
        Operation::StartContainer(request) => Box::pin(async move {
            let (result, name) = (start::start(&agent, &request).await, request.container.name.clone());
            let kind = listing::kind_label(&pod, &name);
            if let Err(error) = &result {
                agent.recorder.container(&pod, &name, Type::Warning, "Failed", format!("Error: {error}"));
                agent.counts.add(Count::ContainerErrors, &format!("code=\"{}\",{kind}", error.reason()));
                count_with_users(&agent, &pod, false);
            } else {
                agent.counts.add(Count::StartedContainers, kind);
            }
            Event::ContainerStarted { name, result }
        }),
        Operation::RunPostStart { id, container, hook } => Box::pin(async move {
            let outcome = hooks::run(&*agent.runtime, &id, &container, &hook, &pod_ip).await;
            let result = logged(&pod, "postStart hook", outcome.map(|done| done.report(&agent.recorder, &pod)));
            faults::here("postStart hook run");
            Event::PostStartRan { name: container.name, result }
        }),
        Operation::StopContainer { status, grace, message, has_failed_probe } => Box::pin(async move {
            if has_failed_probe {
                inspect::announce_probe_kill(&agent, &pod, &status.name).await;
            }
            let request = Stop { status: &status, grace, message };
            let stopped = stop::stop(&agent, &pod, &request, &pod_ip, std::future::ready(())).await;
            let is_stopped = logged(&pod, "stopping a container", stopped).is_ok();
            if !is_stopped {
                tokio::time::sleep(STOP_RETRY).await;
            }
            Event::ContainerStopped { name: status.name, id: status.id, is_stopped }
        }),
        Operation::RemoveAllContainers(containers) => Box::pin(async move {
            drop(logged(
                &pod,
                "restarting all containers",
                restart_all::remove(&agent, &pod, &containers, &pod_ip).await,
            ));
            Event::AllContainersRemoved
        }),
        Operation::RemoveGarbage { containers, sandboxes } => Box::pin(async move {
            let removed = end::collect(&agent, &pod, &containers, &sandboxes).await;
            Event::GarbageRemoved {
                is_complete: logged(&pod, "removing dead containers and sandboxes", removed).is_ok(),
            }
        }),
        Operation::Resize { update, containers } => {
            Box::pin(async move { Event::Resized(resize::apply(&agent, &pod, &containers, update).await) })
        }
        Operation::StopPod { containers, sandboxes, grace, leaves_services } => {
            stage("killing", Arc::clone(&pod), async move {
                if leaves_services {
                    tokio::time::sleep(end::LEAVE_SERVICES).await;
                }
                end::kill(&agent, &pod, &containers, &sandboxes, &pod_ip, grace).await
            })
        }
        Operation::ShortenGrace { id, grace } => Box::pin(async move {
            drop(logged(&pod, "stopping a container", agent.runtime.stop_container(&id, grace).await));
            Event::RuntimeChanged(Scope::container(id))
        }),
        Operation::CleanPod(dead) => {
            stage("cleaning up", Arc::clone(&pod), async move { end::clean(&agent, &pod, &dead).await })
        }
        Operation::RemovePod { containers, sandboxes } => {
            stage("removing", Arc::clone(&pod), async move { end::remove(&agent, &pod, &containers, &sandboxes).await })
        }
        Operation::DeletePod { phase } => stage("deleting from the API", Arc::clone(&pod), async move {
            if let Some(phase) = phase {
                patch::send_phase(&agent, &pod, &phase).await?;
            }
            end::delete(&agent, &pod).await
        }),
        Operation::WriteStatus(body) => Box::pin(async move {
            Event::StatusWritten(logged(&pod, "writing a status", patch::send(&agent, &pod, &body).await))
        }),
    }
}

fn stage(
    what: &'static str,
    pod: Arc<Pod>,
    work: impl Future<Output = Result<(), String>> + Send + 'static,
) -> BoxFuture<'static, Event> {
    Box::pin(work.map(move |result| Event::StageEnded(logged(&pod, what, result))))
}

fn logged<E: Display>(pod: &Pod, what: &str, result: Result<(), E>) -> Result<(), E> {
    result.inspect_err(|error| tracing::warn!(pod = %spec::format(pod), %error, "{what} failed"))
}

fn count_with_users(agent: &Agent, pod: &Pod, is_started: bool) {
    if spec::spec(pod).host_users == Some(false) {
        agent.counts.add(if is_started { Count::StartedPodsWithUsers } else { Count::PodWithUsersErrors }, "");
    }
}
