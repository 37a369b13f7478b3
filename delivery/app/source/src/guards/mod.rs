//! Applies a namespace's guards to the work that a node does for it: admission to builds, and egress NetworkPolicies to
//! the connections that a repository's files ask for.
//!
//! Fetching the source and pulling base images are exempt, as a node's image pulls for a Pod are. Otherwise a release
//! with a default-deny policy would keep its App from ever seeing the next commit.

mod admission;
mod egress;
#[cfg(test)]
mod tests;

use anyhow::Result;
use client::Objects;
use sandbox_spec::Egress;
use serde::{Deserialize, Serialize};

pub use self::admission::{Admission, Admitted};
use crate::Input;

/// The label by which policies select a build. Its value is the App's name.
pub const BUILD_LABEL: &str = "delivery.coxswain.io/build";
/// The user as whom a server asks admission. It also creates the Pods of the namespace's Deployments, so a build gets
/// neither more nor less than those.
pub const POD_CREATOR: &str = "system:serviceaccount:kube-system:replicaset-controller";

/// What a namespace allows one run. It is read once, before the run starts.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Guards {
    /// `None` if the spec rules out a build, and in the request of an earlier release's leader.
    pub admission: Option<Admission>,
    /// `None` if no NetworkPolicy isolates the build.
    pub egress: Option<Egress>,
}

impl Guards {
    /// Reads with `reader`, and makes dry runs of a Pod as `creator`. `input` must have the settings and the addresses.
    ///
    /// # Errors
    /// The policies cannot be read. A failed admission is no error, because the run may have nothing to build.
    pub async fn read(reader: &Objects, creator: &Objects, input: &Input) -> Result<Self> {
        let egress = egress::read(reader, input).await?;
        let may_build = input.spec.chart.is_none() && input.spec.build != Some(false);
        let admission = if may_build { Some(admission::ask(reader, creator, input).await) } else { None };
        Ok(Self { admission, egress })
    }

    /// Why nothing may be built, if that is so.
    pub fn refusal(&self) -> Option<&str> {
        match &self.admission {
            Some(Admission::Refused(message)) => Some(message),
            Some(Admission::Admitted(_)) | None => None,
        }
    }

    /// The terms of the admission, if they are stricter than the settings.
    pub fn terms(&self, settings: &app::Settings) -> Option<Admitted> {
        match self.admission {
            Some(Admission::Admitted(terms)) if terms != Admitted::in_full(settings) => Some(terms),
            _ => None,
        }
    }
}
