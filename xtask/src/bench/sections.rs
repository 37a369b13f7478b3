//! The benchmarks of a report, each with the name of its marked section in the manual.

/// One run of a program, which prints Markdown.
pub struct Section {
    pub name: &'static str,
    /// The name of a binary target.
    pub program: &'static str,
    /// Separated by spaces. `{cox}`, `{reference}` and `{etcd}` stand for those paths.
    pub arguments: &'static str,
}

const fn cluster(name: &'static str, arguments: &'static str) -> Section {
    Section { name, program: "bench", arguments }
}

/// In the order in which they run: first those that the README quotes.
pub const SECTIONS: &[Section] = &[
    cluster("startup", "start idle --cox {cox} --reference {reference}"),
    cluster("api", "create get list patch apply delete table watch --cox {cox} --reference {reference}"),
    cluster("controllers", "schedule workload --cox {cox} --reference {reference}"),
    cluster("node", "node --cox {cox}"),
    Section { program: "bench-store", ..cluster("store", "--kills 20 --idle 30 --cox {cox} --etcd {etcd}") },
    cluster("scale", "scale --cox {cox}"),
    cluster("clients", "client --cox {cox} --reference {reference}"),
    cluster("api-other", "custom memory documents service --cox {cox} --reference {reference}"),
    cluster("scale-minimal", "scale --minimal-load --no-failover --cox {cox}"),
    cluster("scale-etcd", "scale --minimal-load --etcd {etcd} --cox {cox}"),
    cluster("build", "build --cox {cox}"),
    cluster("audit", "audit --seconds 2 --cox {cox}"),
    cluster("revocation", "revocation --seconds 10 --cox {cox}"),
    cluster("flood", "flood --seconds 3 --cox {cox}"),
    cluster("cluster", "cluster --cox {cox}"),
    cluster("container", "container --cox {cox}"),
    cluster("lab", "lab --cox {cox}"),
    cluster("copy", "copy --cox {cox}"),
    cluster("volumes", "volumes --cox {cox}"),
    Section { program: "bench-history", ..cluster("history", "") },
    Section { program: "bench-grep", ..cluster("grep", "") },
    cluster("diagnosis", "why dashboard --cox {cox}"),
    cluster("apps", "apps --cox {cox}"),
    cluster("idle-apps", "idle-apps --cox {cox}"),
    cluster("load", "load --cox {cox}"),
    cluster("ingress", "ingress --seconds 2 --cox {cox}"),
    cluster("policy", "policy --seconds 2 --cox {cox}"),
    cluster("network", "network --seconds 2 --cox {cox}"),
];

/// A row of the README's table.
pub struct Headline {
    pub label: &'static str,
    pub section: &'static str,
    /// The name of a row in that section's output.
    pub row: &'static str,
}

const fn headline(label: &'static str, section: &'static str, row: &'static str) -> Headline {
    Headline { label, section, row }
}

/// The README's table.
pub const HEADLINES: &[Headline] = &[
    headline("Start to API ready", "startup", "start/api"),
    headline("Idle memory; Coxswain's includes a node", "startup", "idle/memory"),
    headline("Create a Pod, 32 clients", "api", "create/pod"),
    headline("Get a Pod", "api", "get/pod"),
    headline("Patch a Pod", "api", "patch/pod"),
    headline("Delete a Pod", "api", "delete/pod"),
    headline("List 3,000 Pods", "api", "list/pod"),
    headline("Watch Pods, 500 watchers", "api", "watch/pod"),
    headline("Create and bind 2,000 Pods on 1,000 nodes", "controllers", "schedule/deployment"),
    headline("Store writes, 1,000 clients", "store", "put-1000"),
    headline("Pod create to Running, p50", "node", "node/start-p50"),
];
