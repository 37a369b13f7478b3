//! Images of real servers, made from the Debian packages that `scripts/install test` installs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::image::Image;
use crate::net::run;

const NGINX_CONFIG: &str = "
daemon off;
user root;
pid /tmp/nginx.pid;
error_log stderr notice;
events {}
http {
    access_log off;
    server {
        listen 80;
        listen 8080;
        location / { return 200 'hello'; }
        location /status { stub_status; }
    }
}
";

/// Like the official image's entrypoint. It also notes in `starts` whether another server still had the data.
const POSTGRES_SCRIPT: &str = r#"#!/bin/sh
set -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  printf %s "$POSTGRES_PASSWORD" > /tmp/password
  initdb --username=postgres --pwfile=/tmp/password --auth-local=trust --auth-host=password --no-sync --no-locale
  echo 'host all all all password' >> "$PGDATA/pg_hba.conf"
fi
# fsGroup has made it writable for the group, which PostgreSQL refuses.
chmod 700 "$PGDATA"
if [ -e "$PGDATA/postmaster.pid" ]; then echo overlap; else echo alone; fi >> "$PGDATA/starts"
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c shared_buffers=16MB
"#;

/// `etcd:dev`, with etcd and etcdctl.
pub fn etcd() -> Result<Image> {
    let programs = ["/usr/bin/etcd", "/usr/bin/etcdctl"].map(PathBuf::from);
    with_programs(Image::named("docker.io/library/etcd:dev"), &programs)
}

/// `nginx:dev`, which serves ports 80 and 8080, with its counters at `/status`. It also has wrk and busybox.
pub fn nginx() -> Result<Image> {
    let image = Image::named("docker.io/library/nginx:dev").busybox()?.command(&["/usr/sbin/nginx", "-e", "stderr"]);
    let image = image.file("/etc/nginx/nginx.conf", NGINX_CONFIG.as_bytes(), 0o644);
    let programs = ["/usr/sbin/nginx", "/usr/bin/wrk"].map(PathBuf::from);
    with_programs(image.file("/var/lib/nginx/.keep", b"", 0o644), &programs)
}

/// `postgres:dev`, for user 999. It reads `PGDATA` and `POSTGRES_PASSWORD`, and has psql, pg_isready and pgbench.
pub fn postgres() -> Result<Image> {
    let versions = entries(Path::new("/usr/lib/postgresql"))?;
    let root = versions.iter().find(|dir| dir.join("bin/postgres").exists()).context("PostgreSQL is not installed")?;
    let share = Path::new("/usr/share/postgresql").join(root.file_name().unwrap_or_default());
    let mut image = Image::named("docker.io/library/postgres:dev").busybox()?.command(&["/bin/start"]);
    image = image.file("/bin/start", POSTGRES_SCRIPT.as_bytes(), 0o755);
    image = image.file("/etc/passwd", b"root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n", 0o644);
    let mut programs = Vec::from(["plpgsql.so", "dict_snowball.so"].map(|name| root.join("lib").join(name)));
    for name in ["postgres", "initdb", "psql", "pg_isready", "pgbench"] {
        // They find their other files relative to their own path.
        let path = root.join("bin").join(name);
        let wrapper = format!("#!/bin/sh\nexec {} \"$@\"\n", path.display());
        image = image.file(&format!("/bin/{name}"), wrapper.as_bytes(), 0o755);
        programs.push(path);
    }
    for dir in ["", "extension", "timezonesets", "tsearch_data"] {
        for path in entries(&share.join(dir))?.iter().filter(|path| path.is_file()) {
            image = image.program(&path.to_string_lossy(), path)?;
        }
    }
    with_programs(image, &programs)
}

fn entries(dir: &Path) -> Result<BTreeSet<PathBuf>> {
    let list = std::fs::read_dir(dir).with_context(|| format!("list {}; run `scripts/install test`", dir.display()))?;
    list.map(|entry| Ok(entry?.path())).collect()
}

/// Adds programs at their own paths, with the libraries that they link.
pub fn with_programs(image: Image, programs: &[PathBuf]) -> Result<Image> {
    let image = with_libraries(image, programs)?;
    programs.iter().try_fold(image, |image, path| image.program(&path.to_string_lossy(), path))
}

/// Adds the libraries that the programs link.
pub fn with_libraries(image: Image, programs: &[PathBuf]) -> Result<Image> {
    let listing =
        run(Command::new("ldd").args(programs)).context("a program is missing; run `scripts/install test`")?;
    let libraries = listing.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':'));
    let files: BTreeSet<&Path> = libraries.map(Path::new).collect();
    files.into_iter().try_fold(image.resolver()?, |image, path| image.program(&path.to_string_lossy(), path))
}
