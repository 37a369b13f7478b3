//! The flags that limit concurrent API requests. The names are kube-apiserver's.

use clap::{ArgAction, Args};

#[derive(Args, Clone, Debug)]
pub struct FairnessArgs {
    /// Share the API server among clients by FlowSchemas and PriorityLevelConfigurations. If false, requests beyond
    /// the two in-flight limits are rejected at once
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = super::boolean::Boolean)]
    #[arg(default_value_t = true)]
    pub enable_priority_and_fairness: bool,
    /// Concurrent read requests. With priority and fairness, the priority levels divide the sum of this and
    /// --max-mutating-requests-inflight. Without it, 0 means no limit
    #[arg(long, value_name = "COUNT", default_value_t = 400)]
    pub max_requests_inflight: u32,
    /// Concurrent write requests; see --max-requests-inflight
    #[arg(long, value_name = "COUNT", default_value_t = 200)]
    pub max_mutating_requests_inflight: u32,
}
