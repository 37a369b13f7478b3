//! Busy databases on an agent are saved into a repository and restored from it, while they have standby copies.

use std::fs;

use anyhow::Result;
use testkit::databases::{App, Engine, now};
use testkit::standby::{Site, Size};

use super::{check_failed_over, set_mode};
use crate::COX;

const APPS: [App; 2] = [App::new("sqlite", Engine::Sqlite), App::new("postgres", Engine::Postgres)];

#[test]
#[ignore = "long; needs root, 3 nodes, postgres, sqlite, restic"]
fn a_standby_follows_a_restore_from_a_repository() -> Result<()> {
    let mut site = Site::start(COX, Size { servers: 1, agents: 2 }, &APPS.map(|app| app.engine))?;
    site.create(&APPS, 2)?;
    APPS.iter().try_for_each(|app| set_mode(&site, app, "true"))?;
    let home = site.machines.home().display().to_string();
    fs::write(format!("{home}/key"), "a key that is long enough for the tests\n")?;
    let (key, repository) = (format!("--key-file {home}/key"), format!("{home}/repository"));
    site.cox(&format!("backup save {home}/first --all-volumes --repository {repository} {key}"))?;
    let saved = now()?;
    site.shell(1, &format!("restic --no-cache --repo {repository} --password-file {home}/key check --read-data"))?;
    let [sqlite, postgres] = APPS;
    fs::write(site.directory(sqlite.name)?.join("later"), "")?;
    site.wait_copied(&sqlite)?;

    site.cox(&format!("volume restore {} {repository} {key}", sqlite.name))?;
    // Each app checks its data when it starts.
    site.wait_writing(&sqlite, 2)?;
    let history = site.log(&sqlite).history()?;
    let (old, new) = history.last_change()?;
    assert!(old.lost_in(new).first().is_some_and(|commit| commit.time <= saved + 1.0), "nothing was rolled back");
    // Its two claims are sound only together.
    site.cox("scale statefulset postgres --replicas=0")?;
    for claim in postgres.claims() {
        site.cox(&format!("volume restore {claim} {repository} {key}"))?;
    }
    site.cox("scale statefulset postgres --replicas=1")?;
    site.wait_writing(&postgres, 2)?;

    let standbys = [site.wait_copied(&sqlite)?, site.wait_copied(&postgres)?];
    site.cut_power(2)?;
    for (app, standby) in APPS.iter().zip(standbys) {
        site.cox(&format!("volume failover {}", app.name))?;
        check_failed_over(&site, app, standby)?;
    }
    assert!(!site.directory(sqlite.name)?.join("later").exists());
    Ok(())
}
