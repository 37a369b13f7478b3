//! A right that an App's account needs, in RBAC's terms.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

/// Verbs on one resource, or on one URL path that is no resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Right {
    /// Empty for the whole cluster.
    pub namespace: String,
    pub group: String,
    /// Such as `pods` or `pods/log`. A value that starts with `/` is a URL path, such as `/metrics`.
    pub resource: String,
    /// Empty for all objects.
    pub name: String,
    pub verbs: Vec<String>,
}

impl Right {
    /// The most that a failure lists.
    pub const MAX_LISTED: usize = 200;
}

impl Display for Right {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.verbs.join(","), self.resource)?;
        for (prefix, part) in [(".", &self.group), (" named ", &self.name), (" in ", &self.namespace)] {
            if !part.is_empty() {
                write!(f, "{prefix}{part}")?;
            }
        }
        Ok(())
    }
}
