//! `cargo xtask bench standby`: the downtime of a database that moves or fails over, and what its standby costs.
//!
//! Each part has a cluster of its own, with a server and two agents. The database starts on the first agent.

mod cost;
mod downtime;

use std::path::Path;

use anyhow::{Result, ensure};
use testkit::databases::{App, Engine};
use testkit::standby::{Site, Size};

use crate::table;

const DEFAULT_MIB: u64 = 1024;
const HOME: usize = 2;
const SPARE: usize = 3;
/// The product's default.
const INTERVAL_SECONDS: u64 = 30;

struct Part {
    name: &'static str,
    engine: Engine,
    /// The size of its database, as a multiple of the chosen one.
    factor: u64,
    /// Prints the part's rows.
    measure: fn(&mut Site, &App) -> Result<()>,
}

const PARTS: [Part; 8] = [
    Part { name: "move", engine: Engine::Sqlite, factor: 1, measure: downtime::of_move },
    Part { name: "large-move", engine: Engine::Sqlite, factor: 5, measure: downtime::of_move },
    Part { name: "drain", engine: Engine::Sqlite, factor: 1, measure: downtime::of_drain },
    Part { name: "failover-automatic", engine: Engine::Sqlite, factor: 1, measure: downtime::of_automatic_failover },
    Part { name: "failover-command", engine: Engine::Sqlite, factor: 1, measure: downtime::of_failover_command },
    Part { name: "rsync", engine: Engine::Sqlite, factor: 1, measure: cost::beside_rsync },
    Part { name: "cpu", engine: Engine::Sqlite, factor: 1, measure: cost::cpu_of_a_round },
    Part { name: "pgbench", engine: Engine::Postgres, factor: 1, measure: cost::pgbench },
];

/// A word is the size of the database in MiB, or the beginning of the names of parts. If one fails, the others run.
pub fn run(cox: &Path, words: &[String]) -> Result<()> {
    let (sizes, prefixes): (Vec<&String>, Vec<&String>) = words.iter().partition(|word| word.parse::<u64>().is_ok());
    let mib = sizes.first().map_or(Ok(DEFAULT_MIB), |size| size.parse())?;
    ensure!(sizes.len() <= 1 && mib > 0, "`standby` takes one size, of at least 1 MiB");
    let names = PARTS.map(|part| part.name);
    for prefix in &prefixes {
        ensure!(names.iter().any(|name| name.starts_with(*prefix)), "unknown part {prefix}; use {}", names.join(", "));
    }
    let is_chosen = |part: &&Part| prefixes.is_empty() || prefixes.iter().any(|it| part.name.starts_with(*it));
    let mut failed = Vec::new();
    table::header(table::MEASURES);
    for part in PARTS.iter().filter(is_chosen) {
        let mut site = Site::start(cox, Size { servers: 1, agents: 2 }, &[part.engine])?;
        let app = App { mib: mib * part.factor, ..App::new("db", part.engine) };
        if let Err(error) = site.create(&[app], HOME).and_then(|()| (part.measure)(&mut site, &app)) {
            eprintln!("{} failed: {error:#}", part.name);
            failed.push(part.name);
        }
    }
    ensure!(failed.is_empty(), "these parts failed: {}", failed.join(", "));
    Ok(())
}
