//! `cargo xtask bench revocation`: request rates with 10,000 revoked certificates, beside those with none.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::audit::{ROUNDS, print_rows, rates};
use crate::http::Verb;
use crate::side::{self, Target};
use crate::table;

const REVOKED: usize = 10_000;
/// The most that one command takes.
const BATCH: usize = 1000;
const MAX_SLOWDOWN_PERCENT: f64 = 2.0;

/// Prints the rates of each load, which lasts `time`.
pub fn run(cox: &Path, time: Duration) -> Result<()> {
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        without.push(side::on_new_cluster(cox, async |target| rates(target, time).await)?);
        with.push(side::on_new_cluster(cox, async |target| {
            revoke(target).await?;
            rates(target, time).await
        })?);
    }
    table::header(&["Load", "None revoked", "10,000 revoked", "Slower by", "Goal"]);
    print_rows(&without, &with, MAX_SLOWDOWN_PERCENT);
    Ok(())
}

async fn revoke(target: &Target) -> Result<()> {
    let ids: Vec<String> = (0..REVOKED).map(|number| format!("{number:032x}")).collect();
    for batch in ids.chunks(BATCH) {
        testkit::net::run(target.own()?.cox(&["access", "revoke", "certificate", "--force"]).args(batch))?;
    }
    let list = target.access()?.connect().await?.json(Verb::Get, "/cox/revocations", b"").await?;
    ensure!(list["certificates"].as_object().is_some_and(|all| all.len() == REVOKED), "the server lacks revocations");
    Ok(())
}
