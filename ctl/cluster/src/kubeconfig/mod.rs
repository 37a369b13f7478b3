//! `cox kubeconfig`: gives people access to the cluster.

mod create;
pub(crate) mod lab_context;
mod merge;
mod plan;
mod print;
mod sudo;
pub(crate) mod view;

use anyhow::Result;
use ctl::credential::shell_word as quoted;

use crate::args::KubeconfigAction;

pub fn run(action: &KubeconfigAction) -> Result<()> {
    match action {
        KubeconfigAction::Create(args) => create::run(args),
        KubeconfigAction::Merge(args) => merge::run(args),
        KubeconfigAction::Print(args) => print::run(args),
    }
}

/// Warns if the caller's kubeconfig expires soon or has expired. Under sudo, that of the user who ran it counts too.
pub(crate) fn warn_of_expiry() {
    let home = sudo::SudoUser::from_environment().and_then(|user| user.home());
    ctl::credential::warn_of_expiry(home.map(|home| home.join(".kube/config")).as_deref());
}
