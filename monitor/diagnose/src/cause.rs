//! The result of a diagnosis: a tree of causes, from the symptom down to what can be fixed.

use std::collections::HashMap;

use serde::Serialize;
use util::sort::Sort;

use crate::evidence::Followup;
use crate::rules::openings::Opening;
use crate::text::{clean, clean_step, count};
use crate::world::{Key, Object};

/// How an object is doing. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    /// Worth knowing, but often intended: scaled to zero, cordoned, restricted by a policy.
    Notice,
    /// Starting, stopping or rolling out, with no sign of failure.
    Progressing,
    /// Works only in part.
    Degraded,
    Broken,
}

impl Health {
    /// Whether someone has to act.
    pub fn is_problem(self) -> bool {
        self >= Self::Degraded
    }
}

/// The kind of a cause. The names appear in JSON output, so they must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub enum Reason {
    /// The state of an object. Its causes explain it.
    State,
    /// A normal step, such as a container that is starting.
    InProgress,
    NotReadable,

    ImageNotFound,
    ImageNotOnNode,
    InvalidImageName,
    PullUnauthorized,
    PullSecretMissing,
    RegistryUnreachable,
    PullFailed,
    ImageRefused,

    ContainerCrashed,
    ContainerCompleted,
    ContainerRestarted,
    OutOfMemory,
    ProcessLimit,
    CommandNotFound,
    StartFailed,
    ExecFailed,
    ReadOnlyFilesystem,
    PermissionDenied,
    PortInUse,
    ConnectsToLocalhost,
    ServiceLink,
    CpuThrottled,
    RunsAsRoot,
    HookFailed,
    InitContainerStuck,
    ReadinessProbeFailed,
    LivenessProbeFailed,
    StartupProbeFailed,
    ReadinessGate,
    WrongProbePort,
    NotListening,
    ListensOnLoopback,

    SecretMissing,
    ConfigMapMissing,
    KeyMissing,
    MountFailed,
    SandboxFailed,
    Evicted,
    PodFailed,

    InsufficientResources,
    UntoleratedTaint,
    NodeSelectorMismatch,
    NodeCordoned,
    HostPortInUse,
    PodAffinity,
    TopologySpread,
    SchedulingGated,
    NoScheduler,
    Unschedulable,

    ClaimMissing,
    StorageClassMissing,
    NoMatchingVolume,
    ProvisioningFailed,
    DriverMissing,
    DriverFailed,
    AttachmentStuck,
    VolumeLost,
    VolumeFilling,
    DataOutsideVolume,
    StandbyBehind,
    StandbyMissing,
    FailoverBlocked,
    FormerDataKept,
    VolumeFenced,

    ServiceAccountMissing,
    QuotaExceeded,
    QuotaNeedsResources,
    LimitRangeViolated,
    PodSecurity,
    WebhookFailed,
    AdmissionDenied,
    CreateFailed,
    CreationBackOff,
    /// A Pod's move to another node, which is under way or has failed.
    Move,
    RolloutStalled,
    NoController,
    JobFailed,
    JobDeadlineExceeded,

    SelectorMismatch,
    WrongTargetPort,
    NoEndpoints,
    NoLocalEndpoints,
    NoLoadBalancer,
    NetworkPolicyBlocks,
    CloudMetadataBlocked,
    ServiceMissing,
    ServicePortMissing,
    IngressClassMissing,
    IngressRejected,
    IngressNotServed,
    IngressPortTaken,
    RouteErrors,
    NameNotResolved,
    Dependency,

    AppSourceFailed,
    AppRunFailed,
    AppRunStalled,

    FaultInjected,
    NodeNotReady,
    NodePressure,
    DiskFilling,
    CertificateExpiring,
    CertificateNotIssued,
    BackupFailed,
    NewVulnerability,
    ScanFailed,
    DisruptionBudgetBlocks,
    RequestsMissing,
    ScaleTargetMissing,
    AutoscalerFailed,
    FinalizerBlocks,
    DeletionStuck,
    Condition,
    WarningEvent,

    FileMissing,
    WrongMount,
    VariableMissing,
    WrongCredentials,
    TlsMismatch,
    WrongProbe,
    JobHeld,
    RunsSkipped,
    RunsPileUp,
    ObjectsPileUp,
    PathNotServed,
    LoggedErrors,
    OutdatedData,

    // The mechanisms of the static checks.
    UnresolvedReference,
    WrongValue,
    Conflict,
    MissingRight,
    Contradiction,
}

/// What a cause is about, where a rule has to recognize the cause of another rule and its [`Reason`] is not enough.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// The Gateway's listener of this name.
    Listener(String),
    /// The scheduler found no node for the Pod.
    NoNodeFits,
    /// A policy blocks the Pod's DNS queries.
    BlockedDns,
    /// An egress policy blocks the connections to these ports of a Service's Pods.
    BlockedEgress { service: Key, ports: Vec<i64> },
    /// A Service has no port of this number or name.
    MissingPort { service: Key, port: String },
    /// An image was refused because its signatures could not be fetched.
    UnreadableSignatures,
    /// Two Pods can write to one claim.
    SecondWriter,
}

/// One statement about an object, with the causes behind it.
#[derive(Clone, Debug, Serialize)]
pub struct Cause {
    pub object: Key,
    pub health: Health,
    pub reason: Reason,
    /// The static check that found it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<&'static str>,
    /// One line. It never quotes a container's output, but may name a file or variable from it that is no secret.
    pub text: String,
    /// Supporting facts, one line each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// Commands or advice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub next: Vec<String>,
    /// The other objects with the same cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alike: Vec<Key>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    /// The container that is the subject of `text`, unless it is an init container.
    #[serde(skip)]
    pub container: Option<String>,
    /// Tells this failure from others that the object can have for the same reason, such as a commit or a disk. It
    /// stays the same while the failure lasts, and quotes no output.
    #[serde(skip)]
    pub variant: Option<String>,
    /// Replaces the text in comparisons, if that has parts that differ between alike Pods.
    #[serde(skip)]
    signature: Option<String>,
    /// Remarks that [`Cause::finish`] appends in parentheses.
    #[serde(skip)]
    asides: Vec<String>,
    #[serde(skip)]
    pub(crate) followups: Vec<Followup>,
    #[serde(skip)]
    pub(crate) topic: Option<Topic>,
    /// The missing objects and the policies that the text names.
    #[serde(skip)]
    pub(crate) culprits: Vec<Key>,
    /// The rules that an entry of `next` adds to policies, if the app is known to need them.
    #[serde(skip)]
    pub(crate) openings: Vec<Opening>,
    /// The entry of `next` that shows a log.
    #[serde(skip)]
    log_command: Option<String>,
    /// The entry of `next` that undoes a change.
    #[serde(skip)]
    undo_command: Option<String>,
    /// The length of `text` without its asides, once they have been appended.
    #[serde(skip)]
    statement_len: Option<usize>,
    /// The output in `details` that best explains the failure, without its label.
    #[serde(skip)]
    pub(crate) output: Option<String>,
    /// Whether `details` start with the changes of a revision.
    #[serde(skip)]
    pub(crate) starts_with_changes: bool,
}

/// More suggestions than this are noise.
const MAX_STEPS: usize = 3;

impl Cause {
    pub(crate) fn new(object: &Object, health: Health, reason: Reason, text: impl Into<String>) -> Self {
        Self {
            object: object.key.clone(),
            health,
            reason,
            check: None,
            text: text.into(),
            details: Vec::new(),
            next: Vec::new(),
            alike: Vec::new(),
            causes: Vec::new(),
            container: None,
            variant: None,
            signature: None,
            asides: Vec::new(),
            followups: Vec::new(),
            topic: None,
            culprits: Vec::new(),
            openings: Vec::new(),
            log_command: None,
            undo_command: None,
            statement_len: None,
            output: None,
            starts_with_changes: false,
        }
    }

    pub(crate) fn broken(object: &Object, reason: Reason, text: impl Into<String>) -> Self {
        Self::new(object, Health::Broken, reason, text)
    }

    pub(crate) fn notice(object: &Object, reason: Reason, text: impl Into<String>) -> Self {
        Self::new(object, Health::Notice, reason, text)
    }

    pub(crate) fn progressing(object: &Object, text: impl Into<String>) -> Self {
        Self::new(object, Health::Progressing, Reason::InProgress, text)
    }

    /// The state of an object, which is as bad as the worst of `causes`.
    pub(crate) fn state(object: &Object, text: impl Into<String>, causes: Vec<Self>) -> Self {
        Self::new(object, worst(&causes), Reason::State, text).because(causes)
    }

    pub(crate) fn because(mut self, causes: impl IntoIterator<Item = Self>) -> Self {
        self.causes.extend(causes.into_iter().filter(|cause| cause.health != Health::Healthy));
        self
    }

    /// Adds what evidence has found, which is no worse than this symptom. A mere notice gives no advice.
    pub(crate) fn add(&mut self, found: impl IntoIterator<Item = Self>) {
        for mut inner in found {
            if !inner.health.is_problem() {
                inner.next.clear();
                inner = inner.aside("may be unrelated");
            }
            self.causes.push(inner.at_most(self.health.max(Health::Notice)));
        }
    }

    /// Whether a cause below it is more than a notice.
    pub(crate) fn is_explained(&self) -> bool {
        self.causes.iter().any(|cause| cause.health > Health::Notice)
    }

    /// Adds a detail unless it is empty.
    pub(crate) fn detail(mut self, line: impl Into<String>) -> Self {
        self.details.extend(Some(line.into()).filter(|line| !line.is_empty()));
        self
    }

    pub(crate) fn suggest(mut self, step: impl Into<String>) -> Self {
        self.next.push(step.into());
        self
    }

    /// Suggests a command that shows a log, which [`Cause::suggest_fix`] may replace.
    pub(crate) fn suggest_logs(mut self, command: String) -> Self {
        self.log_command = Some(command.clone());
        self.suggest(command)
    }

    /// Removes the suggestions that a deeper cause replaces. Undoing the change that brought the failure still helps.
    pub(crate) fn drop_advice(&mut self) {
        self.next.retain(|step| Some(step) == self.undo_command.as_ref());
    }

    /// Makes `step`, which undoes a change, the first suggestion, in place of reading a log.
    pub(crate) fn suggest_fix(&mut self, step: String) {
        self.next.retain(|other| Some(other) != self.log_command.as_ref());
        self.undo_command = Some(step.clone());
        self.next.insert(0, step);
    }

    pub(crate) fn with_variant(mut self, variant: impl Into<String>) -> Self {
        self.variant = Some(variant.into());
        self
    }

    pub(crate) fn about(mut self, topic: Topic) -> Self {
        self.topic = Some(topic);
        self
    }

    /// Records that an object in the namespace of the cause's own is missing.
    pub(crate) fn missing(mut self, kind: &str, name: &str) -> Self {
        self.culprits.push(Key::new(kind, &self.object.namespace, name));
        self
    }

    pub(crate) fn aside(mut self, remark: impl Into<String>) -> Self {
        self.asides.push(remark.into());
        self
    }

    pub(crate) fn grouped_by(mut self, signature: impl Into<String>) -> Self {
        self.signature = Some(signature.into());
        self
    }

    pub(crate) fn follow(mut self, followup: Followup) -> Self {
        self.followups.push(followup);
        self
    }

    pub(crate) fn at_most(mut self, health: Health) -> Self {
        self.health = self.health.min(health);
        self.causes = self.causes.into_iter().map(|cause| cause.at_most(health)).collect();
        self
    }

    pub(crate) fn at_least(mut self, health: Health) -> Self {
        self.health = self.health.max(health);
        self
    }

    /// A state that normal operation passes through is a problem only once it has lasted.
    pub(crate) fn only_if(self, has_lasted: bool) -> Self {
        if has_lasted { self } else { self.at_most(Health::Progressing) }
    }

    /// Equal for the causes of alike Pods.
    pub(crate) fn signature(&self) -> String {
        let own = self.signature.as_deref().unwrap_or(&self.text);
        self.causes.iter().fold(own.to_owned(), |all, cause| all + "\n" + &cause.signature())
    }

    /// Makes the tree fit to show: the worst causes first, no routine steps beside failures, no control characters.
    pub(crate) fn finish(mut self) -> Self {
        if self.causes.iter().any(|cause| cause.health.is_problem()) {
            self.causes.retain(|cause| cause.reason != Reason::InProgress);
        }
        self.causes.order_by_key(|cause| std::cmp::Reverse(cause.health));
        self.causes = self.causes.into_iter().map(Self::finish).collect();
        if !self.alike.is_empty() {
            self.asides.push(format!("{} alike", count(self.alike.len() + 1, "Pod")));
        }
        self.text = clean(&self.text);
        if !self.asides.is_empty() {
            self.statement_len.get_or_insert(self.text.len());
            self.text = format!("{} ({})", self.text, clean(&std::mem::take(&mut self.asides).join(", ")));
        }
        self.details.iter_mut().chain(&mut self.output).for_each(|line| *line = clean(line));
        self.next.iter_mut().for_each(|step| *step = clean_step(step));
        self
    }

    /// The text without its closing remarks in parentheses, such as counts of restarts and of alike Pods.
    pub fn statement(&self) -> &str {
        self.statement_len.and_then(|len| self.text.get(..len)).unwrap_or(&self.text)
    }

    /// The quoted output of the container or its runtime, or else the first detail. Never a revision's changes.
    pub fn main_detail(&self) -> Option<&str> {
        self.output.as_ref().or(self.details.first().filter(|_| !self.starts_with_changes)).map(String::as_str)
    }

    /// Whether an image was refused only because its signatures could not be fetched, so that a retry may succeed.
    pub fn has_unreadable_signatures(&self) -> bool {
        self.topic == Some(Topic::UnreadableSignatures)
    }

    /// This cause and all below it, parents first.
    pub fn walk(&self) -> Vec<&Self> {
        std::iter::once(self).chain(self.causes.iter().flat_map(Self::walk)).collect()
    }

    /// The end of the worst branch.
    pub fn root_cause(&self) -> &Self {
        let explains = |cause: &&Self| cause.health.is_problem() || !self.health.is_problem();
        self.causes.first().filter(explains).map_or(self, Self::root_cause)
    }

    /// The symptom and its root cause in one line.
    pub fn summary(&self) -> String {
        match self.root_cause() {
            root if std::ptr::eq(root, self) => self.text.clone(),
            root => format!("{}: {}", self.text, root.text),
        }
    }

    /// What to try, starting with the steps for the deepest causes.
    pub fn next_steps(&self) -> Vec<&str> {
        let mut steps: Vec<&str> = Vec::new();
        for step in self.causes.iter().flat_map(Self::next_steps).chain(self.next.iter().map(String::as_str)) {
            if steps.len() < MAX_STEPS && !steps.contains(&step) {
                steps.push(step);
            }
        }
        steps
    }
}

pub(crate) fn worst(causes: &[Cause]) -> Health {
    causes.iter().map(|cause| cause.health).max().unwrap_or(Health::Healthy)
}

/// Merges the causes that several Pods share. The worst one, and among those the first, represents the group.
pub(crate) fn group(causes: impl IntoIterator<Item = Cause>) -> Vec<Cause> {
    let mut groups: Vec<Cause> = Vec::new();
    let mut positions: HashMap<(String, String), usize> = HashMap::new();
    for mut cause in causes {
        let signature = (cause.object.namespace.clone(), cause.signature());
        let position = *positions.entry(signature).or_insert(groups.len());
        let Some(first) = groups.get_mut(position) else {
            groups.push(cause);
            continue;
        };
        if cause.health > first.health {
            std::mem::swap(first, &mut cause);
        }
        first.alike.append(&mut cause.alike);
        if cause.object != first.object {
            first.alike.push(cause.object);
        }
    }
    groups
}
