//! Databases that write all the time, and checks that look at their data and not only at its structure.
//!
//! The constants are parts of shell scripts and queries. An [`App`] runs them as a StatefulSet that outlives its node.

mod app;
mod log;

use std::path::PathBuf;

use anyhow::Result;

pub use self::app::{App, Engine, IMAGE};
pub use self::log::{Commit, History, Log, Run, now};
use crate::{Image, debian, images};

/// Creates `$ACCOUNTS` accounts of 1 kB, each with a balance of 100. It belongs inside double quotes.
pub const SQLITE_SCHEMA: &str = "create table accounts (id integer primary key, balance, filler);
  create table transfers (count); insert into transfers values (0);
  insert into accounts select value, 100, randomblob(1000) from generate_series(1, $ACCOUNTS)";

/// Prints transactions without end. Each moves money between accounts that are on different pages.
pub const SQLITE_TRANSFERS: &str = r#"awk -v accounts=$ACCOUNTS 'BEGIN { srand(); for (;;) {
  print "begin; update transfers set count = count + 1;"
  printf "update accounts set balance = balance - 7 where id = %d;\n", 1 + rand() * accounts
  printf "update accounts set balance = balance + 7 where id = %d; commit;\n", 1 + rand() * accounts
} }'"#;

/// For a sound database it prints `ok`, and then 100 times the number of accounts.
pub const SQLITE_CHECK: &str = "pragma integrity_check; select sum(balance) from accounts";

/// Creates a cluster in `$PGDATA`. Its WAL is on a second claim, so the two must share their instant.
pub const POSTGRES_INIT: &str =
    "initdb --username=postgres --auth=trust --no-sync --no-locale --wal-segsize=1 --waldir=/data-wal/wal";

/// For sound tables of pgbench at scale 1 it returns `sound N`, with the number of transactions. It needs at least one.
pub const POSTGRES_CHECK: &str = "select 'sound ' || count(*) as result from pgbench_history having sum(delta) = all \
    (values ((select sum(abalance) from pgbench_accounts)), ((select sum(bbalance) from pgbench_branches)), \
    ((select sum(tbalance) from pgbench_tellers))) and (select count(*) from pgbench_accounts) = 100000\n";

/// [`IMAGE`], with the programs that these engines need.
pub fn image(engines: &[Engine]) -> Result<Image> {
    let image = if engines.contains(&Engine::Postgres) { debian::postgres()? } else { images::shell()? };
    let image = image.tag(&format!("docker.io/library/{IMAGE}"));
    let programs = engines.iter().flat_map(|engine| match engine {
        Engine::Sqlite => &["/usr/bin/sqlite3"][..],
        Engine::MariaDb => &["/usr/sbin/mariadbd", "/usr/bin/mariadb"],
        Engine::Counter | Engine::Postgres => &[],
    });
    let programs: Vec<PathBuf> = programs.map(PathBuf::from).collect();
    if programs.is_empty() { Ok(image) } else { debian::with_programs(image, &programs) }
}
