//! Gives /var/log/pods and /var/log/containers to this node if they are free, and reports it otherwise.

use client::parts::Clients;
use config::schema::SKIP_VAR_LOG_VARIABLE;
use datadir::layout::Layout;
use host::progress::say;
use kubelet::VarLog;
use startup::machine::Machine;

use crate::problems::problems;
use crate::transient::retry;

/// This node's use of /var/log.
pub fn var_log(layout: &Layout) -> VarLog {
    VarLog::new(&layout.pod_logs())
}

/// Publishes the node's logs, unless the operator has chosen their place. The node starts even if this fails.
pub fn publish(layout: &Layout, machine: &Machine, clients: &Clients, config: &mut kubelet::Config) {
    let var_log = var_log(layout);
    let is_skipped = std::env::var_os(SKIP_VAR_LOG_VARIABLE).is_some_and(|value| !value.is_empty());
    let problem = if is_skipped || config.pod_log_dir != layout.pod_logs() {
        // An earlier start's mount is read-only, and `podLogsDir` may be /var/log/pods itself.
        retry(|| var_log.remove()).err().map(|error| format!("cannot release /var/log/pods: {error:#}"))
    } else {
        // The directories and links must be readable by collectors that are not root.
        kubelet_runtime::set_default_umask();
        let result = retry(|| var_log.publish(&layout.cluster_id()));
        config.var_log = result.is_ok().then_some(var_log);
        result.err().map(|error| {
            format!(
                "log collectors will not find this node's logs in /var/log: {error:#}; the logs are in {}. Remove the \
                 cause and restart cox, or set {SKIP_VAR_LOG_VARIABLE}=1",
                layout.pod_logs().display()
            )
        })
    };
    if let Some(problem) = &problem {
        say(&format!("warning: {problem}"));
    }
    problems(layout, machine, clients).with_reason("PodLogsNotPublished").set("pod-logs", problem);
}
