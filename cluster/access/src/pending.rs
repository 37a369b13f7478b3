//! Records that wait in the data directory until the server stores them, so that commands can issue certificates while
//! it is stopped.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use datadir::layout::Layout;
use datadir::state_file;
use revocation::List;
use store::Kv;

use crate::{Record, Source, ledger};

fn dir(layout: &Layout) -> PathBuf {
    layout.dir().join(crate::DIR).join("pending")
}

/// Saves the record of a certificate that was just issued. It is exempt only from the revocations that this machine
/// knows now, however late the record reaches the store.
pub fn add(layout: &Layout, pem: &str, source: Source) -> Result<Record> {
    let mut record = Record::new(layout, pem.as_bytes(), source)?;
    let (path, dir) = (layout.dir().join(revocation::FILE), dir(layout));
    record.generation = List::read(&path).with_context(|| format!("read {}", path.display()))?.generation(&record.user);
    util::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    state_file::write(&dir.join(format!("{}.json", record.id)), &record)?;
    Ok(record)
}

/// Moves the waiting records to the store.
pub(crate) async fn import(layout: &Layout, kv: &dyn Kv, list: &List, server: &str) -> Result<()> {
    for util::fs::Entry { path, .. } in util::fs::list(dir(layout))? {
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        match state_file::read::<Record>(&path) {
            Ok(Some(record)) => {
                // After a restore, the machine may have known a later generation than the store does.
                let generation = record.generation.min(list.generation(&record.user));
                ledger::add(kv, &Record { generation, requested_by: server.to_owned(), ..record }).await?;
                std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
            }
            Ok(None) => {}
            Err(error) if error.is::<std::io::Error>() => return Err(error),
            Err(error) => tracing::error!(error = util::error::chain(&*error), "skipped a certificate record"),
        }
    }
    Ok(())
}
