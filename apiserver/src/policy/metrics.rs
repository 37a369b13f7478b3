//! Upstream's `check_total` and `check_duration_seconds` metrics of both kinds of policy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apiserver_admission::expression::ErrorKind;
use metrics::{Buckets, Histogram};
use parking_lot::Mutex;

use super::index::NamedBinding;
use crate::metrics::text::{Kind, Level, Text};

/// In seconds.
const BOUNDS: Buckets = Buckets::new(&[5e-7, 0.001, 0.01, 0.1, 1.0]);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Labels {
    /// Empty for mutating policies, which have no such label.
    action: &'static str,
    error_type: &'static str,
}

/// The series of one binding. They go away with it, which bounds their number.
#[derive(Default)]
pub struct Checks(Mutex<BTreeMap<Labels, Histogram>>);

impl Checks {
    /// Counts one check with the kind of its failure, if it failed.
    pub fn count(&self, failure: Option<ErrorKind>, action: &'static str, took: Duration) {
        let error_type = match failure {
            None => "no_error",
            Some(ErrorKind::Compile) => "compile_error",
            Some(ErrorKind::OutOfBudget) => "out_of_budget",
            Some(ErrorKind::Invalid) => "invalid_error",
        };
        let mut series = self.0.lock();
        series.entry(Labels { action, error_type }).or_insert_with(|| Histogram::new(BOUNDS)).observe_duration(took);
    }
}

pub fn render(mutating: &[Arc<NamedBinding>], validating: &[Arc<NamedBinding>]) -> String {
    let mut text = Text::default();
    put(&mut text, "apiserver_mutating_admission_policy", Level::Alpha, mutating);
    put(&mut text, "apiserver_validating_admission_policy", Level::Beta, validating);
    text.finish()
}

fn put(text: &mut Text, prefix: &str, level: Level, bindings: &[Arc<NamedBinding>]) {
    let mut series = Vec::new();
    for binding in bindings {
        let names = format!("policy=\"{}\",policy_binding=\"{}\"", binding.spec.policy, binding.name);
        for (Labels { action, error_type }, counts) in &*binding.checks.0.lock() {
            let action = if action.is_empty() { String::new() } else { format!("enforcement_action=\"{action}\",") };
            series.push((format!("{action}error_type=\"{error_type}\",{names}"), counts.snapshot()));
        }
    }
    if series.is_empty() {
        return;
    }
    let name = format!("{prefix}_check_duration_seconds");
    text.family(&name, Kind::Histogram, level, "Duration of policy checks, by policy, binding and result.");
    for (labels, counts) in &series {
        text.histogram(&name, labels, counts);
    }
    let name = format!("{prefix}_check_total");
    text.family(&name, Kind::Counter, level, "Policy checks, by policy, binding and result.");
    for (labels, counts) in &series {
        text.sample(&name, labels, counts.count());
    }
}
