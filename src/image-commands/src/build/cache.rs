//! `cox builder`: lists, prunes and limits the build cache.

use anyhow::{Context, Result, ensure};
use builder::{Builder, CacheRecord, Prune};
use config::args::common::DirArgs;
use config::registries::Registries;
use datadir::layout::Layout;
use docker_engine::settings::open_builder;
use host::privileges::require_root;
use host::progress::print;
use jiff::Timestamp;
use serde_json::json;
use util::size;

use super::args::BuilderAction;

pub fn run(action: &BuilderAction) -> Result<()> {
    require_root("builder")?;
    match action {
        BuilderAction::Usage { dir, format } if format.is_json() => print_json(&existing(dir)?),
        BuilderAction::Usage { dir, .. } => usage(&existing(dir)?),
        BuilderAction::Prune { keep_storage, unused_for, dir, .. } => {
            let prune = Prune { keep_bytes: keep_storage.unwrap_or(0), unused_for: *unused_for };
            let pruned = existing(dir)?.prune(prune).context("prune the build cache")?;
            print(&format!("removed {} records, freed {}", pruned.ids.len(), size::display(pruned.bytes)))
        }
        BuilderAction::Limit { size: bytes, dir } => {
            let (builder, _) = open_builder(&Layout::create(&dir.data_dir)?, &Registries::default())?;
            builder.set_cache_limit(*bytes).context("set the limit of the build cache")?;
            print(&format!("the build cache is limited to {}", size::display(*bytes)))
        }
    }
}

/// The builder of a data directory that exists, so that a mistyped path does not look like an empty cache.
fn existing(dir: &DirArgs) -> Result<Builder> {
    let layout = Layout::at(&dir.data_dir)?;
    ensure!(layout.is_ours()?, "there is no cluster or build cache in {}", layout.dir().display());
    Ok(open_builder(&layout, &Registries::default())?.0)
}

fn print_json(builder: &Builder) -> Result<()> {
    let entry = |record: &CacheRecord| {
        json!({"id": record.id, "description": record.description, "bytes": record.bytes, "shared": record.shared,
            "lastUsed": Timestamp::try_from(record.last_used).ok()})
    };
    let records: Vec<_> = builder.usage().context("read the build cache")?.iter().map(entry).collect();
    print(&format!("{:#}", json!({"records": records, "limitBytes": builder.cache_limit()?})))
}

fn usage(builder: &Builder) -> Result<()> {
    let records = builder.usage().context("read the build cache")?;
    print(&format!("{:<14} {:<10} {:<10} STEP", "ID", "SIZE", "LAST USED"))?;
    for record in &records {
        let seconds = record.last_used.elapsed().unwrap_or_default().as_secs();
        let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
        let (length, unit) = units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((1, 's'));
        let (age, bytes) = (format!("{}{unit} ago", seconds / length), size::display(record.bytes));
        print(&format!("{:<14.12} {bytes:<10} {age:<10} {:.80}", record.id, record.description))?;
    }
    let total = records.iter().map(|record| record.bytes).sum();
    let shared = records.iter().filter(|record| record.shared).map(|record| record.bytes).sum();
    print(&format!(
        "\ntotal {} of {}; images also use {} of it",
        size::display(total),
        size::display(builder.cache_limit()?),
        size::display(shared)
    ))
}
