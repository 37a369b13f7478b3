//! Refuses the `sysctls` and `ulimits` with which a node would not start a service.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::context::Findings;
use crate::model::Service;

/// What a node grants a Pod, as its kubelet reports it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct NodeLimits {
    /// Its name, which the kubelet's report leaves out.
    pub node: String,
    /// A pattern that ends in `*` allows all names that start with the rest.
    pub sysctls: Vec<String>,
    /// The highest hard limits. One that is missing can be unlimited.
    pub ulimits: BTreeMap<String, u64>,
}

impl NodeLimits {
    fn allows(&self, sysctl: &str) -> bool {
        let name = sysctl.replace('/', ".");
        let mut patterns = self.sysctls.iter().map(|pattern| pattern.replace('/', "."));
        patterns.any(|pattern| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start)))
    }
}

/// The scheduler knows nothing of these limits, so each of `nodes` must grant them.
pub(crate) fn check(name: &str, service: &Service, nodes: &[NodeLimits], findings: &mut Findings) {
    let is_refused = |sysctl: &&str| nodes.iter().any(|node| !node.allows(sysctl));
    let refused: Vec<&str> = service.sysctls.keys().map(String::as_str).filter(is_refused).collect();
    if let Some(first) = nodes.iter().find(|node| refused.iter().any(|sysctl| !node.allows(sysctl))) {
        let (node, list) = (&first.node, refused.join(","));
        let advice = format!("remove that, or start the nodes with --kubelet-arg allowed-unsafe-sysctls={list}");
        findings.refuse(name, format!("node {node} does not allow {list} in `sysctls`; {advice}"));
    }
    for (limit, value) in &service.ulimits {
        let (soft, hard) = value.soft_and_hard();
        // A negative value is unlimited.
        let [soft, hard] = [soft, hard].map(|it| u64::try_from(it).unwrap_or(u64::MAX));
        let lowest = nodes.iter().filter_map(|it| Some((*it.ulimits.get(limit)?, it.node.as_str()))).min();
        if let Some((most, node)) = lowest.filter(|(most, _)| *most < hard) {
            let problem = format!("node {node} grants at most {most} for `{limit}` in `ulimits`");
            findings.refuse(name, format!("{problem}; lower it, or remove it"));
        }
        if soft > hard {
            findings.refuse(name, format!("the soft `{limit}` in `ulimits` is above its hard limit; lower it"));
        }
    }
}
