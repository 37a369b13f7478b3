//! Apps that write all the time, and checks of their copies that look at the data and not only at its structure.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use testkit::databases::{POSTGRES_CHECK, POSTGRES_INIT, SQLITE_CHECK, SQLITE_SCHEMA, SQLITE_TRANSFERS};
use testkit::net::run;
use testkit::{Image, debian};

use crate::COX;

/// `$1` is the journal mode.
const SQLITE: &str = r#"
ACCOUNTS=8000
sqlite3 /data/db "pragma journal_mode = $1; @SCHEMA"
touch /tmp/ready
{ echo 'pragma synchronous = off; pragma wal_autocheckpoint = 50;'; @TRANSFERS; } | sqlite3 /data/db >/dev/null
"#;

const POSTGRES: &str = r#"
export PGDATA=/data/pg PGHOST=/tmp PGUSER=postgres
@INIT
postgres -c listen_addresses= -c unix_socket_directories=/tmp -c shared_buffers=1MB -c min_wal_size=2MB &
until pg_isready; do sleep 0.2; done
pgbench --initialize --quiet
psql -c checkpoint -c checkpoint
pgbench --no-vacuum --client=2 --rate=300 --time=86400 &
until [ "$(psql -Atc 'select count(*) > 0 from pgbench_history')" = t ]; do sleep 0.2; done
touch /tmp/ready
while sleep 1; do psql -qc checkpoint; done
"#;

const LEDGER: &str = r#"
ledger write /data &
until [ "$(cat /data/current)" -gt 30 ]; do sleep 0.1; done
touch /tmp/ready
wait
"#;

#[derive(Clone, Copy, Debug)]
pub enum App {
    SqliteWal,
    SqliteJournal,
    Postgres,
    Ledger,
}

pub const APPS: [App; 4] = [App::SqliteWal, App::SqliteJournal, App::Postgres, App::Ledger];

fn ledger() -> PathBuf {
    Path::new(COX).with_file_name("examples/ledger")
}

/// One image for all of them.
pub fn image() -> Image {
    let image = debian::with_programs(debian::postgres().unwrap(), &["/usr/bin/sqlite3".into()]).unwrap();
    debian::with_libraries(image, &[ledger()]).unwrap().program("/bin/ledger", &ledger()).unwrap()
}

pub fn claim(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

/// A Pod that is ready once its script has created `/tmp/ready`. It has the claim `NAME` and each `NAME-SUFFIX`, at
/// `/data` and `/data-SUFFIX`.
pub fn pod(name: &str, script: &str, suffixes: &[&str]) -> Value {
    let all = || [""].iter().chain(suffixes);
    let volume =
        |it| json!({"name": format!("data{it}"), "persistentVolumeClaim": {"claimName": format!("{name}{it}")}});
    let mount = |it| json!({"name": format!("data{it}"), "mountPath": format!("/data{it}")});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsUser": 999, "runAsGroup": 999},
        "volumes": all().map(volume).collect::<Vec<_>>(),
        "containers": [{"name": "app", "image": "postgres:dev", "command": ["sh", "-ec", script],
            "resources": {"limits": {"cpu": "300m"}, "requests": {"cpu": "10m"}},
            "startupProbe": {"exec": {"command": ["test", "-e", "/tmp/ready"]}, "periodSeconds": 1,
                "failureThreshold": 600, "timeoutSeconds": 60},
            "volumeMounts": all().map(mount).collect::<Vec<_>>()}]}})
}

impl App {
    pub fn name(self) -> &'static str {
        ["sqlite-wal", "sqlite-journal", "postgres", "ledger"][self as usize]
    }

    /// Its claims and its Pod.
    pub fn objects(self) -> Vec<Value> {
        let name = self.name();
        let sqlite =
            |mode| SQLITE.replace("$1", mode).replace("@SCHEMA", SQLITE_SCHEMA).replace("@TRANSFERS", SQLITE_TRANSFERS);
        match self {
            Self::SqliteWal => vec![claim(name), pod(name, &sqlite("wal"), &[])],
            Self::SqliteJournal => vec![claim(name), pod(name, &sqlite("delete"), &[])],
            Self::Postgres => vec![
                claim(name),
                claim("postgres-wal"),
                pod(name, &POSTGRES.replace("@INIT", POSTGRES_INIT), &["-wal"]),
            ],
            Self::Ledger => vec![claim(name), pod(name, LEDGER, &[])],
        }
    }

    /// Recovers a copy, and returns how many transactions it has. `dir_of` finds the copy of a claim.
    pub fn check(self, dir_of: &dyn Fn(&str) -> PathBuf) -> Result<u64> {
        let dir = dir_of(self.name());
        let printed = match self {
            Self::SqliteWal | Self::SqliteJournal => {
                let query = format!("{SQLITE_CHECK}; select count from transfers");
                let printed = run(Command::new("sqlite3").arg(dir.join("db")).arg(query))?;
                printed
                    .strip_prefix("ok\n800000\n")
                    .with_context(|| format!("SQLite reports {printed:.200}"))?
                    .to_owned()
            }
            Self::Postgres => check_postgres(&dir.join("pg"), &dir_of("postgres-wal").join("wal"))?,
            Self::Ledger => run(Command::new(ledger()).arg("check").arg(dir))?,
        };
        Ok(printed.trim().parse()?)
    }
}

/// In single-user mode, which opens no socket.
fn check_postgres(data: &Path, wal: &Path) -> Result<String> {
    // Its user must be able to reach it.
    let place = tempfile::tempdir()?;
    fs::set_permissions(place.path(), fs::Permissions::from_mode(0o755))?;
    run(Command::new("mv").args([data, wal, place.path()]))?;
    let data = place.path().join("pg");
    fs::remove_file(data.join("pg_wal"))?;
    symlink("../wal", data.join("pg_wal"))?;
    fs::remove_file(data.join("postmaster.pid"))?;
    fs::write(place.path().join("query"), POSTGRES_CHECK)?;
    let script = "chown -R nobody .; set -- /usr/lib/postgresql/*/bin/postgres; \
        setpriv --reuid=nobody \"$1\" --single -F -D pg -c dynamic_shared_memory_type=mmap postgres < query 2>&1";
    let output = Command::new("sh").args(["-ec", script]).current_dir(place.path()).output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "PostgreSQL does not start: {printed}");
    let count = printed.split_once("result = \"sound ").and_then(|(_, rest)| rest.split('"').next());
    Ok(count.with_context(|| format!("the balances are wrong: {printed}"))?.to_owned())
}
