//! Which failures of one object differ, so that each is sent and silenced on its own.

use diagnose::{Cause, Reason, World};
use views::core::v1::Pod;

use crate::state::short_digest;

/// Of one cause. All are part of the stored state.
const MAX_LENGTH: usize = 40;
/// The labels that identify the template of a Deployment's Pod, and of a StatefulSet's or DaemonSet's.
const TEMPLATE_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

/// Names the failure that these causes of one object describe, outermost first. The name stays the same while the
/// failure lasts. What the deeper causes say depends on evidence that comes and goes, so they count last.
pub(super) fn of_object(causes: &[&Cause], world: &World) -> Option<String> {
    let is_telling = |cause: &&&Cause| !matches!(cause.reason, Reason::State | Reason::InProgress);
    let cause = causes.iter().find(is_telling).or(causes.last())?;
    if let Some(variant) = variant(cause) {
        return Some(variant);
    }
    let pod = world.get(&cause.object).filter(|object| object.key.kind == "Pod");
    let labels = pod.map(|pod| Pod::of(pod).metadata().labels());
    let template = labels.and_then(|labels| TEMPLATE_LABELS.into_iter().find_map(|name| labels.get(name)));
    let stage = stage(cause.reason).map_or_else(|| name(cause.reason), str::to_owned);
    // A StatefulSet's hash starts with its name.
    Some(match template.and_then(|hash| hash.rsplit('-').next()) {
        Some(hash) => label(&format!("{stage}/{hash}")),
        None => stage,
    })
}

/// What tells the cause from others with its reason, if its rule knows of several.
pub(super) fn variant(cause: &Cause) -> Option<String> {
    cause.variant.as_deref().filter(|variant| !variant.is_empty()).map(label)
}

/// The reason as JSON has it.
pub(super) fn name(reason: Reason) -> String {
    json::to_value(reason).unwrap_or_default().as_str().unwrap_or_default().to_owned()
}

/// The stage of a Pod's life at which it fails. The reasons of one stage take turns, as a crash and a failed probe do.
fn stage(reason: Reason) -> Option<&'static str> {
    use Reason as R;
    Some(match reason {
        R::ServiceAccountMissing | R::QuotaExceeded | R::QuotaNeedsResources | R::LimitRangeViolated => "Admission",
        R::PodSecurity | R::WebhookFailed | R::AdmissionDenied | R::CreateFailed => "Admission",
        R::InsufficientResources | R::UntoleratedTaint | R::NodeSelectorMismatch | R::NodeCordoned => "Scheduling",
        R::HostPortInUse | R::PodAffinity | R::TopologySpread | R::SchedulingGated => "Scheduling",
        R::NoScheduler | R::Unschedulable => "Scheduling",
        R::SecretMissing | R::ConfigMapMissing | R::KeyMissing | R::MountFailed | R::SandboxFailed => "PodSetup",
        R::ImageNotFound | R::ImageNotOnNode | R::InvalidImageName | R::PullUnauthorized => "Image",
        R::PullSecretMissing | R::RegistryUnreachable | R::PullFailed | R::ImageRefused => "Image",
        R::ContainerCrashed | R::ContainerCompleted | R::ContainerRestarted | R::OutOfMemory => "Container",
        R::ProcessLimit | R::CommandNotFound | R::StartFailed | R::ExecFailed | R::RunsAsRoot => "Container",
        R::ReadOnlyFilesystem | R::PermissionDenied | R::PortInUse | R::HookFailed => "Container",
        R::InitContainerStuck | R::ReadinessProbeFailed | R::LivenessProbeFailed | R::StartupProbeFailed => "Container",
        R::WrongProbePort | R::NotListening | R::ListensOnLoopback | R::CpuThrottled => "Container",
        R::Evicted | R::PodFailed | R::CreationBackOff | R::JobFailed | R::JobDeadlineExceeded => "Container",
        _ => return None,
    })
}

/// Users choose some of the text, such as a Pod's labels and a chart's version.
fn label(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:_/+".contains(&byte));
    if is_plain && text.len() <= MAX_LENGTH { text.to_owned() } else { short_digest(text, 8) }
}
