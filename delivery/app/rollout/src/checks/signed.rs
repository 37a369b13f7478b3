//! `checks.signed`: every image of a release must be covered by an image policy, and pass it.

use app::{Failure, Fault, Release, Step};

use crate::Context;

pub(super) async fn run(cx: Context<'_>, release: &Release) -> Result<(), Failure> {
    cx.log.step(Step::Signatures);
    let failed = |fault, message| Failure::new(Step::Signatures, fault, message);
    let checked =
        signatures::release::check(cx.client, &cx.id.namespace, &release.objects, &|line| cx.log.write(line)).await;
    checked.map_err(|it| failed(if it.is_transient { Fault::Environment } else { Fault::Revision }, it.message))
}
