//! What all steps of one poll or run share.

use std::collections::BTreeSet;

use app::{Log, Step};
use parking_lot::Mutex;
use sandbox_spec::{Limits, Restriction};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::error::{Error, Result};
use crate::lookup::Reader;
use crate::masks::Masks;
use crate::node::Node;
use crate::protocol::Delegated;
use crate::{Input, Source};

pub struct Job {
    pub input: Input,
    /// `None` in a poll.
    pub(crate) source: Option<Source>,
    /// `None` on a machine that is no node, where programs run as the user.
    pub node: Option<Box<dyn Node>>,
    /// Set by the caller, and by the timeout.
    pub cancel: CancellationToken,
    pub log: Box<dyn Log>,
    /// `None` if the cluster cannot be read.
    pub reader: Option<Box<dyn Reader>>,
    /// The parent's response to a request for a build. `None` if there is no parent.
    pub(crate) delegated: Mutex<Option<mpsc::Receiver<Delegated>>>,
    /// The digests of the objects that a chart has looked up.
    pub looked_up: Mutex<BTreeSet<[u8; 32]>>,
    /// Those that `log` applies.
    pub(crate) masks: Masks,
    /// The Compose to run instead of the machine's.
    #[cfg(test)]
    pub(crate) compose_program: Option<&'static str>,
    step: Mutex<Step>,
}

impl Job {
    pub fn new(input: Input, node: Option<Box<dyn Node>>, log: Box<dyn Log>, cancel: CancellationToken) -> Self {
        let (delegated, looked_up) = (Mutex::default(), Mutex::default());
        let step = Mutex::new(Step::Fetch);
        Self {
            input,
            source: None,
            node,
            cancel,
            log,
            reader: None,
            delegated,
            looked_up,
            masks: Masks::default(),
            #[cfg(test)]
            compose_program: None,
            step,
        }
    }

    pub fn start(&self, step: Step) {
        *self.step.lock() = step;
        self.log.step(step);
    }

    /// As [`Job::start`], for a step whose start another process logs.
    pub(crate) fn start_silently(&self, step: Step) {
        *self.step.lock() = step;
    }

    pub fn current_step(&self) -> Step {
        *self.step.lock()
    }

    /// Writes a line to the log.
    pub fn note(&self, line: &str) {
        self.log.write(&format!("{}\n", line.trim_end()));
    }

    /// Reports, on one line, what does not fail the run but the user should act on.
    pub fn warn(&self, text: &str) {
        self.log.warn(&text.split_whitespace().collect::<Vec<_>>().join(" "));
    }

    pub fn limits(&self) -> Limits {
        let app::Settings { memory_bytes, cpu_millis, processes, .. } = self.input.settings;
        Limits { memory_bytes, cpu_millis, processes, ..Limits::default() }
    }

    /// For fetching the source.
    pub fn restriction(&self) -> Result<Restriction> {
        Restriction::parse(&self.input.cluster.addresses, &self.input.settings.allow).map_err(Error::environment)
    }

    /// For the connections that a repository's files ask for, which must also pass the namespace's NetworkPolicies.
    pub fn pod_restriction(&self) -> Result<Restriction> {
        Ok(Restriction { egress: self.input.guards.egress.clone(), ..self.restriction()? })
    }

    /// Adds the NetworkPolicies, if any apply, to an error that they may have caused. Changing them may fix it, so it
    /// is retried.
    pub fn with_egress_hint(&self, error: Error) -> Error {
        let Some(egress) = &self.input.guards.egress else { return error };
        // The end of a long message is cut off.
        Error::environment(format!("a download failed, and {}: {}", egress.hint, error.message))
    }

    /// Explains why `host` cannot be reached, if the reason is that all its addresses are denied.
    pub async fn refusal(&self, host: &str) -> Option<Error> {
        let restriction = self.restriction().ok()?.on_node(&*self.node.as_ref()?.network()).ok()?;
        let addresses: Vec<std::net::IpAddr> = match self.input.hosts.iter().find(|(name, _)| name == host) {
            Some((_, address)) => vec![*address],
            None => tokio::net::lookup_host((host, 0)).await.ok()?.map(|address| address.ip()).collect(),
        };
        if addresses.iter().any(|address| restriction.permits(*address)) {
            return None;
        }
        let address = addresses.iter().min()?;
        let subject = if address.to_string() == host { host.to_owned() } else { format!("{host} ({address})") };
        Some(Error::environment(match address {
            std::net::IpAddr::V4(_) if !address.is_loopback() => format!(
                "{subject} is an address of a node, the cluster or the link, which Apps may not reach; an \
                 administrator can allow it with `cox app settings --allow {address}/32`"
            ),
            _ => format!("{subject} is a loopback or IPv6 address, which Apps cannot reach"),
        }))
    }
}

#[cfg(test)]
impl Job {
    /// A job without a node, whose log is discarded.
    pub fn for_test(spec: app::Spec) -> Self {
        struct Discard;
        impl Log for Discard {
            fn step(&self, _: Step) {}
            fn write(&self, _: &str) {}
        }
        let id = app::Id { namespace: "default".into(), name: "shop".into() };
        Self::new(Input { id, spec, ..Input::default() }, None, Box::new(Discard), CancellationToken::new())
    }
}
