//! Pure: which of `diagnose`'s causes count against a release, and how they read in one line.

use std::collections::BTreeSet;

use diagnose::{Cause, Health, Key, Reason};

/// The causes in a chain that are about `own` objects, parents first. Mere states are left out.
fn own_causes<'c>(chain: &'c Cause, own: &BTreeSet<Key>) -> Vec<&'c Cause> {
    let mut causes = chain.walk();
    causes.retain(|it| it.reason != Reason::State && it.alike.iter().chain([&it.object]).any(|key| own.contains(key)));
    causes
}

/// The first problem of an `own` object that `counts`.
pub fn first<'c>(chain: &'c Cause, own: &BTreeSet<Key>, counts: &dyn Fn(&Cause) -> bool) -> Option<&'c Cause> {
    own_causes(chain, own).into_iter().find(|cause| cause.health.is_problem() && counts(cause))
}

/// Whether `cause` is a crash in `chain` or explains one. The crash may be over, and then so is its cause.
pub fn belongs_to_crash(chain: &Cause, cause: &Cause) -> bool {
    belongs_to(chain, cause, is_crash)
}

/// Whether `cause` is one of the causes in `chain` that `is_outer` selects, or explains one.
pub fn belongs_to(chain: &Cause, cause: &Cause, is_outer: impl Fn(&Cause) -> bool) -> bool {
    let outer = chain.walk().into_iter().filter(|it| is_outer(it));
    outer.flat_map(Cause::walk).any(|inner| std::ptr::eq(inner, cause))
}

/// What explains best why a workload is not ready, even if `diagnose` would still give it time.
pub fn obstacle<'c>(chain: &'c Cause, own: &BTreeSet<Key>) -> Option<&'c Cause> {
    let causes = own_causes(chain, own).into_iter().filter(|cause| cause.health >= Health::Progressing);
    causes.rev().max_by_key(|cause| (cause.health.is_problem(), cause.reason != Reason::InProgress))
}

/// Whether waiting cannot help. A missing Secret or a full node can still be fixed by another controller.
pub fn is_certain(cause: &Cause) -> bool {
    if cause.reason == Reason::ImageRefused {
        return !cause.has_unreadable_signatures();
    }
    matches!(
        cause.reason,
        Reason::ImageNotFound
            | Reason::ImageNotOnNode
            | Reason::InvalidImageName
            | Reason::PullUnauthorized
            | Reason::CommandNotFound
            | Reason::ExecFailed
            | Reason::RunsAsRoot
            | Reason::KeyMissing
            | Reason::PodSecurity
            | Reason::LimitRangeViolated
            | Reason::QuotaNeedsResources
    )
}

/// Whether it is about a container that has ended. `diagnose` remembers those for a while after they have recovered,
/// so a rollout counts them itself.
pub fn is_crash(cause: &Cause) -> bool {
    is_plain_exit(cause)
        || matches!(
            cause.reason,
            Reason::OutOfMemory
                | Reason::LivenessProbeFailed
                | Reason::StartupProbeFailed
                | Reason::HookFailed
                | Reason::StartFailed
                | Reason::CommandNotFound
                | Reason::ExecFailed
        )
}

pub fn is_plain_exit(cause: &Cause) -> bool {
    matches!(cause.reason, Reason::ContainerCrashed | Reason::ContainerCompleted)
}

/// Whether the cause lies in the cluster, so that no other release would do better.
pub fn is_external(cause: &Cause) -> bool {
    // A certificate is often issued only after its Ingress exists.
    (cause.reason == Reason::SecretMissing && cause.object.kind == "Ingress")
        || matches!(
            cause.reason,
            Reason::NodeNotReady
                | Reason::FaultInjected
                | Reason::NoLoadBalancer
                | Reason::IngressNotServed
                | Reason::IngressPortTaken
                | Reason::CertificateExpiring
                | Reason::CertificateNotIssued
                | Reason::VolumeFilling
                | Reason::DriverFailed
                | Reason::DisruptionBudgetBlocks
                | Reason::AutoscalerFailed
                | Reason::CpuThrottled
                | Reason::RunsSkipped
                | Reason::RunsPileUp
                | Reason::ObjectsPileUp
        )
}

/// The cause with its most telling detail. `mask` is applied to what may quote a value.
pub fn line(cause: &Cause, mask: &dyn Fn(&str) -> String) -> String {
    let text = cause.statement();
    let quotes = matches!(cause.reason, Reason::Condition | Reason::WarningEvent | Reason::AdmissionDenied);
    let text = if quotes { mask(text) } else { text.to_owned() };
    let inner = cause.causes.first().filter(|inner| inner.health.is_problem()).map(|inner| &*inner.root_cause().text);
    match inner.or(cause.main_detail()).filter(|_| cause.reason != Reason::CommandNotFound) {
        Some(detail) => format!("{text}: {}", mask(detail)),
        None => text,
    }
}
