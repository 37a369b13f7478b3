//! Pure: the one rule for which cluster a command means, and how each command reaches a context's.

/// How a command works for a cluster that is not this machine's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Through the API, with the user's rights.
    Api,
    /// As root on a server, over the SSH of the cluster file.
    Ssh,
    /// It acts on one node's images, so it reaches only a lab's.
    Node,
    /// It uses a node's registry logins. It has no flags to choose a cluster, but follows a lab as the others do.
    Registry,
}

/// The commands that have a `--data-dir` and can mean another cluster. The others act on this machine, or are
/// kubectl-style commands, which always use the kubeconfig.
const WAYS: [(Way, &str); 4] = [
    (Way::Api, "status, build, image list, image load"),
    (
        Way::Ssh,
        "access list, access replace-admin, access revoke, backup list, backup restore, backup save, backup verify, \
         certificates, certificates rotate-ca, kubeconfig create, kubeconfig merge, kubeconfig print, member list, \
         member rejoin, member remove, secrets rotate-key, secrets status, token create, token delete, token list",
    ),
    (
        Way::Node,
        "builder limit, builder prune, builder usage, image history, image inspect, image login, image logout, \
         image prune, image pull, image push, image remove, image save, image tag",
    ),
    (Way::Registry, "image scan, image sign, image verify"),
];

/// The way of the command with this path, such as `backup save`.
pub fn way(path: &str) -> Option<Way> {
    WAYS.iter().find(|(_, paths)| paths.split(", ").any(|other| other == path)).map(|(way, _)| *way)
}

/// Whether the command removes or replaces what cannot be built or pulled again. `backup save` replaces a file.
pub fn is_destructive(path: &str) -> bool {
    const PATHS: &str = "access replace-admin, access revoke, backup restore, backup save, certificates rotate-ca, \
        member rejoin, member remove, secrets rotate-key, token delete";
    PATHS.split(", ").any(|other| other == path)
}

/// The selected context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    None,
    /// A lab that this process can enter.
    Lab,
    /// This machine's own server, without a cluster file.
    OwnServer,
    Other,
}

/// What root's full `cox` finds on a machine without a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Clusterless {
    /// The data directory has had images or logins, or a variable or the configuration names it.
    pub has_store: bool,
    pub has_docker: bool,
    /// As after `cox reset`, which keeps them.
    pub has_backups: bool,
    /// A server would refuse one of the flags.
    pub needs_node: bool,
    /// The current context looks like that of a Coxswain cluster.
    pub is_coxswain: bool,
}

impl Clusterless {
    /// Whether the command means this machine although a context is current. The other image commands always do, so
    /// `image list` must show what `image pull` has stored.
    pub fn keeps(self, path: &str) -> bool {
        match path {
            "build" | "image list" | "image load" => self.has_store || self.needs_node || !self.is_coxswain,
            "status" => self.has_docker && !self.is_coxswain,
            "backup list" => self.has_backups,
            _ => false,
        }
    }
}

/// What is known when `--data-dir` is absent. That flag always selects this machine.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub way: Way,
    /// `--context`, `--kubeconfig` or a flag for SSH is given.
    pub has_flag: bool,
    /// This machine has a cluster that the user can read, or the command needs none.
    pub can_run_here: bool,
    /// This machine's cluster runs, so scripts that monitor it or back it up must not follow a lab. Commands for images
    /// do not count, because an image must go where the next `kubectl run` goes.
    pub is_running_here: bool,
    /// It only reads a backup's files, so no cluster is meant.
    pub uses_no_cluster: bool,
    /// See [`is_destructive`].
    pub is_destructive: bool,
    pub context: Context,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Machine,
    Lab,
    Api,
    Ssh,
    /// The flags name a cluster that the command cannot reach.
    Unreachable,
    /// A destructive command could mean the lab or this machine's stopped cluster, so a flag must decide.
    Ambiguous,
}

/// A flag decides. Then come this machine's running cluster, a lab that is the current context, this machine's stopped
/// cluster, and any other current context.
pub fn choose(facts: Facts) -> Target {
    let Facts { way, has_flag, can_run_here, is_running_here, uses_no_cluster, is_destructive, context } = facts;
    match (way, context) {
        _ if !has_flag && (uses_no_cluster || is_running_here) => Target::Machine,
        (_, Context::Lab) if !has_flag && can_run_here && is_destructive => Target::Ambiguous,
        (_, Context::Lab) => Target::Lab,
        _ if !has_flag && (can_run_here || context == Context::None) => Target::Machine,
        (Way::Api, _) => Target::Api,
        (Way::Ssh | Way::Node, Context::OwnServer) | (Way::Registry, _) => Target::Machine,
        (Way::Ssh, _) => Target::Ssh,
        (Way::Node, _) if has_flag => Target::Unreachable,
        (Way::Node, _) => Target::Machine,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn root_keeps_what_works_without_a_cluster() {
        for (path, situation, expected) in [
            ("build", "", true),
            ("build", "coxswain", false),
            ("build", "coxswain push", true),
            ("image list", "coxswain store", true),
            ("image load", "", true),
            ("status", "store", false),
            ("status", "docker", true),
            ("status", "coxswain docker", false),
            ("backup list", "store", false),
            ("backup list", "coxswain backups", true),
            ("token create", "store docker backups", false),
        ] {
            let [has_store, has_docker, has_backups, needs_node, is_coxswain] =
                ["store", "docker", "backups", "push", "coxswain"].map(|word| situation.contains(word));
            let machine = Clusterless { has_store, has_docker, has_backups, needs_node, is_coxswain };
            assert_eq!(machine.keeps(path), expected, "{path}: {situation}");
        }
    }

    #[test]
    fn a_lab_comes_after_a_flag_and_a_running_cluster_and_before_a_stopped_one() {
        for (path, situation, context, expected) in [
            ("status", "", Context::None, Target::Machine),
            ("status", "", Context::Other, Target::Api),
            ("status", "own", Context::Other, Target::Machine),
            ("status", "own flag", Context::Other, Target::Api),
            ("status", "own flag", Context::OwnServer, Target::Api),
            ("status", "", Context::Lab, Target::Lab),
            ("status", "own", Context::Lab, Target::Lab),
            ("status", "own running", Context::Lab, Target::Machine),
            ("status", "own running flag", Context::Lab, Target::Lab),
            ("backup save", "own running", Context::Lab, Target::Machine),
            ("member list", "own", Context::Lab, Target::Lab),
            ("member remove", "", Context::Lab, Target::Lab),
            ("member remove", "own", Context::Lab, Target::Ambiguous),
            ("member remove", "own flag", Context::Lab, Target::Lab),
            ("member remove", "own", Context::Other, Target::Machine),
            ("backup restore", "own", Context::Lab, Target::Ambiguous),
            ("backup save", "own", Context::Lab, Target::Ambiguous),
            ("backup verify", "own", Context::Lab, Target::Machine),
            ("backup verify", "own flag", Context::Lab, Target::Lab),
            ("status", "own flag", Context::Lab, Target::Lab),
            ("build", "", Context::Other, Target::Api),
            ("build", "own", Context::Other, Target::Machine),
            ("build", "own", Context::Lab, Target::Lab),
            ("backup list", "", Context::Other, Target::Ssh),
            ("backup list", "flag", Context::None, Target::Ssh),
            ("backup list", "own", Context::Other, Target::Machine),
            ("backup list", "own flag", Context::Other, Target::Ssh),
            ("backup list", "own flag", Context::OwnServer, Target::Machine),
            ("image pull", "", Context::Other, Target::Machine),
            ("image pull", "own flag", Context::Other, Target::Unreachable),
            ("image sign", "", Context::Other, Target::Machine),
            ("image sign", "own", Context::Lab, Target::Lab),
        ] {
            let (has_flag, can_run_here) = (situation.contains("flag"), situation.contains("own"));
            let (uses_no_cluster, is_destructive) = (path == "backup verify", is_destructive(path));
            let (way, is_running_here) = (way(path).unwrap(), situation.contains("running"));
            let facts =
                Facts { way, has_flag, can_run_here, is_running_here, uses_no_cluster, is_destructive, context };
            assert_eq!(choose(facts), expected, "{path}: {situation} {context:?}");
        }
    }
}
