//! `cox secrets`: the keys that encrypt Secrets at rest.

pub(crate) mod rotate;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use config::args::common::ReportFormat;
use control_plane::encryption::plan;
use control_plane::encryption::rotator::{Report, Rotator};
use control_plane::request::Request;
use datadir::layout::Layout;
use host::progress::{print, say};
use keys::rotation::{Phase, Rotation};
use serde_json::json;

use crate::args::SecretsAction;
use crate::session::{self, Session};

pub fn run(action: SecretsAction) -> Result<()> {
    match action {
        SecretsAction::RotateKey(dir) => {
            let session = Session::open(Layout::at(&dir.data_dir)?, "secrets rotate-key")?;
            session::run(Box::pin(rotate::run(&session)))
        }
        SecretsAction::Status(args) => {
            let session = Session::open(Layout::at(&args.dir.data_dir)?, "secrets status")?;
            session::run(Box::pin(status(&session, args.output)))
        }
    }
}

/// What `cox status` reports: a rotation that has not finished, or that this server has missed.
pub async fn problem(session: &Session) -> Result<Option<String>> {
    let Some(rotation) = session.record::<Rotation>(&Request::Rotation).await? else { return Ok(None) };
    if rotation.phase != Phase::Complete {
        return Ok(Some(unfinished(&rotation)));
    }
    if plan::can_decrypt(&session.call(&Request::KeyStatus).await?, &rotation.key) {
        return Ok(None);
    }
    let counts: BTreeMap<String, usize> = session.call(&Request::CountSecrets).await?;
    Ok(counts.get_key_value(&rotation.key).map(|(key, count)| {
        format!("this server lacks encryption key {key} and cannot read {count} Secrets; see `cox secrets status`")
    }))
}

fn unfinished(rotation: &Rotation) -> String {
    format!(
        "the rotation to encryption key {} has not finished; run `cox secrets rotate-key` if the servers do not \
         finish it within a minute",
        rotation.key
    )
}

pub(crate) fn rotator(session: &Session) -> Rotator<'_> {
    Rotator { client: &session.client, url: &session.url, explain: Box::new(|error| session.explain(error)), log: say }
}

async fn status(session: &Session, format: ReportFormat) -> Result<()> {
    let rotation: Option<Rotation> = session.call(&Request::Rotation).await?;
    let reports = rotator(session).ask_all(&Request::KeyStatus).await?;
    let counts: BTreeMap<String, usize> = session.call(&Request::CountSecrets).await?;
    if format == ReportFormat::Json {
        let servers = reports.iter().map(|report| match &report.keys {
            Ok(keys) => json!(keys),
            Err(error) => json!({"name": report.server.name, "error": error.to_string()}),
        });
        let report = json!({"servers": servers.collect::<Vec<_>>(), "secretsByKey": counts, "rotation": rotation});
        return print(&format!("{report:#}"));
    }
    let mut notes = Vec::new();
    let mut table = "SERVER\tENCRYPTS WITH\tALSO DECRYPTS WITH\n".to_owned();
    for Report { server, keys } in &reports {
        match keys {
            Ok(keys) => {
                let others = [&keys.staged[..], &keys.retired].concat().join(", ");
                let others = if others.is_empty() { "<none>" } else { &others };
                table.push_str(&format!("{}\t{}\t{others}\n", server.name, keys.active));
                let missing = counts.keys().filter(|id| !plan::can_decrypt(keys, id));
                notes.extend(missing.map(|id| format!("server {} lacks key {id}", server.name)));
            }
            Err(error) => {
                table.push_str(&format!("{}\t<unknown>\t<unknown>\n", server.name));
                notes.push(format!("cannot ask server {}: {error}", server.name));
            }
        }
    }
    table.push_str("\nKEY\tSECRETS\n");
    let active: BTreeSet<&String> =
        reports.iter().filter_map(|report| Some(&report.keys.as_ref().ok()?.active)).collect();
    for id in counts.keys().chain(active.iter().copied()).collect::<BTreeSet<_>>() {
        table.push_str(&format!("{id}\t{}\n", counts.get(id).unwrap_or(&0)));
    }
    match rotation.filter(|rotation| rotation.phase != Phase::Complete) {
        Some(rotation) => notes.push(unfinished(&rotation)),
        None if active.len() > 1 => {
            notes.push("the servers encrypt with different keys; run `cox secrets rotate-key`".to_owned());
        }
        None => {}
    }
    print(ctl::align_table(&table).trim_end())?;
    notes.iter().try_for_each(|line| print(&format!("warning: {line}")))
}
