//! `cox kubeconfig`: gives people access to the cluster.

mod create;
mod merge;
mod plan;
mod sudo;
pub(crate) mod view;

use anyhow::Result;

use crate::args::KubeconfigAction;

pub fn run(action: &KubeconfigAction) -> Result<()> {
    match action {
        KubeconfigAction::Create(args) => create::run(args),
        KubeconfigAction::Merge(args) => merge::run(args),
    }
}

/// Quotes a word of a suggested command for the shell, if it needs that.
fn quoted(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "@:._-/+".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
