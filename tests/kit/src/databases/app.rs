//! A database as a StatefulSet. It checks its data at each start, and records what it does in its [`super::Log`].

use std::path::Path;

use serde_json::{Value, json};

use super::{POSTGRES_CHECK, POSTGRES_INIT, SQLITE_CHECK, SQLITE_SCHEMA, SQLITE_TRANSFERS};

/// The name by which Pods refer to the [`super::image`].
pub const IMAGE: &str = "databases:dev";
const DEFAULT_MIB: u64 = 8;
/// The size of pgbench's tables at scale 1.
const PGBENCH_MIB: u64 = 15;

/// Whether the data exists is recorded outside the volume, so that an empty volume counts as damage.
const PRELUDE: &str = r#"
read -r RUN _ </proc/uptime
log() { read -r time _ </proc/uptime; echo "$time $RUN $NODE $*" >>$LOG; }
log_commits() { while read -r count; do log commit $count; done; }
damaged() { log damaged $*; exit 1; }
pace() { usleep 20000; while [ -e $LOG.idle ]; do usleep 200000; done; }
stop() { kill -9 -1; log stop; exit 0; }
trap stop TERM
log start
"#;

const COUNTER: &str = r#"
[ -e $LOG.created ] || touch /data/lines /data-wal/lines $LOG.created
first=$(wc -l </data-wal/lines) && count=$(wc -l </data/lines) || damaged a file is missing
case $((first - count)) in 0) ;; 1) echo >>/data/lines ;; *) damaged $first and $count lines ;; esac
count=$first
while pace; do echo >>/data-wal/lines && echo >>/data/lines && log commit $((++count)); done &
wait
"#;

const SQLITE: &str = r#"
ACCOUNTS=$((MIB * 1024))
if [ ! -e $LOG.created ]; then
  sqlite3 /data/db "@SCHEMA; pragma journal_mode = wal" && touch $LOG.created
elif $IS_CHECKED; then
  result=$(sqlite3 /data/db "@CHECK" 2>&1 | head -n 5)
  [ "$(echo $result)" = "ok ${ACCOUNTS}00" ] || damaged "$result"
fi
@TRANSFERS | while read -r line; do
  echo "$line"
  case $line in *commit\;) echo 'select count from transfers;'; pace ;; esac
done | sqlite3 -bail /data/db | log_commits &
wait
"#;

const POSTGRES: &str = r#"
export PGDATA=/data/pg PGHOST=/tmp PGUSER=postgres
[ -e $LOG.created ] || @INIT
# Another process of this container may have the number that is in it.
rm -f $PGDATA/postmaster.pid
postgres -c listen_addresses= -c unix_socket_directories=/tmp -c max_wal_size=1GB -c min_wal_size=2MB & server=$!
trap 'kill -INT $server; wait $server; stop' TERM
until pg_isready -q; do kill -0 $server || damaged PostgreSQL does not start; usleep 100000; done
if [ ! -e $LOG.created ]; then
  pgbench --initialize --quiet --scale=$SCALE && pgbench --no-vacuum --transactions=1 &&
    psql -c 'create table commits as select 0 as count' -c checkpoint && touch $LOG.created
elif $IS_CHECKED; then
  result=$(psql -Atc "@CHECK" 2>&1)
  case $result in sound*) ;; *) damaged "the balances are wrong $result" ;; esac
fi
while pace; do pgbench --no-vacuum --rate=50 --time=2 >/dev/null; psql -qc checkpoint; done &
while pace; do echo 'update commits set count = count + 1 returning count;'; done | psql -qAt | log_commits &
wait $server
"#;

/// Without grant tables it needs no installation step. InnoDB writes with `O_DIRECT`.
const MARIADB: &str = r#"
sql() { mariadb --no-defaults --socket=/tmp/socket --skip-column-names --unbuffered "$@"; }
mkdir -p /data/db
/usr/sbin/mariadbd --no-defaults --datadir=/data/db --socket=/tmp/socket --pid-file=/tmp/pid --skip-networking \
  --skip-grant-tables --innodb-buffer-pool-size=32M --innodb-log-file-size=8M --innodb-use-native-aio=0 & server=$!
trap 'kill $server; wait $server; stop' TERM
until sql -e 'do 0' 2>/dev/null; do kill -0 $server || damaged MariaDB does not start; usleep 100000; done
ACCOUNTS=$((MIB * 1024))
if [ ! -e $LOG.created ]; then
  sql -e "create or replace database app; use app; create table transfers (count int) select 0 as count;
    create table accounts (id int primary key, balance int, filler blob)
      select seq as id, 100 as balance, random_bytes(1000) as filler from seq_1_to_$ACCOUNTS" && touch $LOG.created
elif $IS_CHECKED; then
  result=$(sql -e 'check table accounts; select sum(balance) from accounts' app 2>&1)
  [ "$(echo $result)" = "app.accounts check status OK ${ACCOUNTS}00" ] || damaged $result
fi
@TRANSFERS | while read -r line; do
  echo "$line"
  case $line in *commit\;) echo 'select count from transfers;'; pace ;; esac
done | sql app | log_commits &
wait $server
"#;

/// What an [`App`] runs. Each commits up to 50 times a second, and numbers its commits from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Appends a line to each of two claims in turn. It needs only a shell.
    Counter,
    /// In WAL mode, on one claim.
    Sqlite,
    /// With its WAL on a second claim, and with pgbench beside the numbered commits.
    Postgres,
    /// With InnoDB on one claim, and the transactions of [`Self::Sqlite`].
    MariaDb,
}

/// Its Pod is `NAME-0`. It has the claim `NAME` at `/data`, and perhaps `NAME-wal` at `/data-wal`.
#[derive(Clone, Copy, Debug)]
pub struct App {
    pub name: &'static str,
    pub engine: Engine,
    /// The size of its database. A larger one than the default is not checked at a start, which would take long.
    pub mib: u64,
    /// The StorageClass of its claims.
    pub class: &'static str,
    /// The size that each claim requests.
    pub request: &'static str,
}

impl App {
    pub const fn new(name: &'static str, engine: Engine) -> Self {
        Self { name, engine, mib: DEFAULT_MIB, class: "local-path", request: "10Gi" }
    }

    pub fn pod(&self) -> String {
        format!("{}-0", self.name)
    }

    /// The names of its claims. The first is the app's name.
    pub fn claims(&self) -> Vec<String> {
        self.suffixes().iter().map(|suffix| format!("{}{suffix}", self.name)).collect()
    }

    fn suffixes(&self) -> &'static [&'static str] {
        if matches!(self.engine, Engine::Sqlite | Engine::MariaDb) { &[""] } else { &["", "-wal"] }
    }

    fn script(&self) -> String {
        let body = match self.engine {
            Engine::Counter => COUNTER.to_owned(),
            Engine::Sqlite => SQLITE
                .replace("@SCHEMA", SQLITE_SCHEMA)
                .replace("@CHECK", SQLITE_CHECK)
                .replace("@TRANSFERS", SQLITE_TRANSFERS),
            Engine::Postgres => POSTGRES.replace("@INIT", POSTGRES_INIT).replace("@CHECK", POSTGRES_CHECK),
            Engine::MariaDb => MARIADB.replace("@TRANSFERS", SQLITE_TRANSFERS),
        };
        let (name, mib, scale) = (self.name, self.mib, self.mib.div_ceil(PGBENCH_MIB));
        let script =
            format!("LOG=/log/{name} MIB={mib} SCALE={scale} IS_CHECKED={}{PRELUDE}{body}", mib <= DEFAULT_MIB);
        // The kubelet would otherwise expand `$(...)`.
        script.replace('$', "$$")
    }

    /// Its claims, which start on `node`, and its StatefulSet. All nodes must see the directory `logs`.
    pub fn objects(&self, node: &str, logs: &Path) -> Value {
        let mut items = Vec::new();
        let mut volumes = vec![json!({"name": "log", "hostPath": {"path": logs}})];
        let mut mounts = vec![json!({"name": "log", "mountPath": "/log"})];
        for (claim, suffix) in self.claims().iter().zip(self.suffixes()) {
            items.push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": claim, "annotations": {"volume.kubernetes.io/selected-node": node}},
                "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": self.class,
                    "resources": {"requests": {"storage": self.request}}}}));
            volumes.push(json!({"name": format!("data{suffix}"), "persistentVolumeClaim": {"claimName": claim}}));
            mounts.push(json!({"name": format!("data{suffix}"), "mountPath": format!("/data{suffix}")}));
        }
        let container = json!({"name": "app", "image": IMAGE, "command": ["sh", "-c", self.script()],
            "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
            "volumeMounts": mounts});
        let labels = json!({"app": self.name});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container], "volumes": volumes,
            "securityContext": {"runAsUser": 999, "runAsGroup": 999}}});
        items.push(json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": self.name},
            "spec": {"selector": {"matchLabels": labels}, "template": template}}));
        json!({"apiVersion": "v1", "kind": "List", "items": items})
    }
}
