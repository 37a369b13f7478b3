//! `cox access`: lists and revokes client certificates.

mod downgrade;
mod machines;
mod plan;
mod revoke;

use std::collections::HashSet;

use ::access::service::Action;
use ::access::{Listed, Record, Source};
use anyhow::Result;
use apiserver_auth::pki::Pki;
use config::args::common::ReportFormat;
use control_plane::request::Request;
use datadir::layout::Layout;
use host::progress::{note, print};
use jiff::Timestamp;
use serde_json::json;
use util::terminal::escape_line;

use self::machines::Servers;
pub(crate) use self::machines::problems;
use crate::args::access::{AccessAction, Kind, RevokeArgs};
use crate::session::{self, Session};

/// How many digits of an ID are printed.
const SHORT_ID: usize = 12;

pub fn run(action: AccessAction) -> Result<()> {
    match action {
        AccessAction::List(args) => {
            let session = Session::open(Layout::at(&args.dir.data_dir)?, "access list")?;
            session::run(Box::pin(list(&session, args.output)))
        }
        AccessAction::Revoke(args) => {
            let session = Session::open(Layout::at(&args.dir.data_dir)?, "access revoke")?;
            session::run(Box::pin(revoke::run(&session, &args)))
        }
        AccessAction::Downgrade(dir) => {
            install::down::note_revocations(&Layout::at(&dir.data_dir)?);
            Ok(())
        }
        AccessAction::CheckDowngrade(dir) => {
            let session = Session::open(Layout::at(&dir.data_dir)?, "cluster apply --allow-downgrade")?;
            session::run(Box::pin(downgrade::check(&session)))
        }
        AccessAction::ReplaceAdmin(dir) => {
            let session = Session::open(Layout::at(&dir.data_dir)?, "access replace-admin")?;
            let args = RevokeArgs { kind: Kind::User, names: vec![Pki::admin().common_name], force: true, dir };
            session::run(Box::pin(revoke::run(&session, &args)))
        }
    }
}

fn request(action: Action) -> Request {
    Request::Access { action }
}

/// The unexpired certificates, by user. Prints a warning for each server whose part is missing.
pub(crate) async fn certificates(session: &Session) -> Result<Vec<Listed>> {
    let servers = Servers::sync(session).await?;
    for (name, why) in &servers.failed {
        note(&format!("warning: the list lacks the last uses and newest certificates of server {name}: {why}"));
    }
    let mut all: Vec<Listed> = session.call(&request(Action::Certificates)).await?;
    for listed in &mut all {
        let last = servers.synced.iter().filter_map(|server| server.uses.get(&listed.record.id)).max();
        listed.last_used = last.and_then(|second| Timestamp::from_second(*second).ok());
    }
    all.sort_by(|a, b| (&a.record.user, a.record.issued).cmp(&(&b.record.user, b.record.issued)));
    Ok(all)
}

/// Records a certificate of `cox kubeconfig create`. A failure is only a warning, because that command is the way back
/// into a cluster with a full disk or without quorum.
pub(crate) fn record_kubeconfig(layout: &Layout, pem: &str) {
    let record = match ::access::pending::add(layout, pem, Source::Kubeconfig) {
        Ok(record) => record,
        Err(error) => return note(&format!("warning: `cox access list` will not show this certificate: {error:#}")),
    };
    let stored = Session::open(layout.clone(), "kubeconfig create")
        .and_then(|session| session::run(Box::pin(machines::sync(&session, &session.url))));
    if record.generation > 0 && !stored.is_ok_and(|synced| synced.problem.is_none()) {
        note("warning: this name was revoked, so the certificate works only once this server runs and has recorded it");
    }
}

async fn list(session: &Session, format: ReportFormat) -> Result<()> {
    let all = certificates(session).await?;
    let list = machines::current(session).await?.list;
    let recorded: HashSet<&String> = all.iter().map(|it| &it.record.id).collect();
    let now = Timestamp::now().as_second();
    let unrecorded = list.certificates.iter().filter(|(id, it)| it.expires >= now && !recorded.contains(id));
    let (names, ids): (Vec<_>, Vec<_>) = (list.names.keys().collect(), unrecorded.map(|(id, _)| id).collect());
    if format == ReportFormat::Json {
        return print(&format!("{:#}", json!({"certificates": all, "revokedNames": names, "otherRevokedIds": ids})));
    }
    print(&table(&all))?;
    for (title, items) in
        [("Revoked names, whose unlisted certificates are refused too", names), ("Other revoked IDs", ids)]
    {
        if !items.is_empty() {
            print(&format!("\n{title}:"))?;
            items.iter().try_for_each(|item| print(&format!("  {}", escape_line(item))))?;
        }
    }
    Ok(())
}

fn table(all: &[Listed]) -> String {
    let time = |time: Timestamp| time.strftime("%Y-%m-%dT%H:%MZ").to_string();
    let mut text = "ID\tUSER\tGROUPS\tSTATUS\tEXPIRES\tLAST USED\tSOURCE\n".to_owned();
    for Listed { record, revoked, last_used } in all {
        let Record { id, user, groups, requested_by, .. } = record;
        let cells = [
            id.chars().take(SHORT_ID).collect(),
            user.clone(),
            if groups.is_empty() { "<none>".to_owned() } else { groups.join(",") },
            if *revoked { "Revoked" } else { "Valid" }.to_owned(),
            time(record.expires),
            last_used.map_or_else(|| "<none>".to_owned(), time),
            match record.source {
                Source::Kubeconfig => format!("kubeconfig create on {requested_by}"),
                Source::Request => format!("CSR by {requested_by}"),
                Source::Server => format!("server {requested_by}"),
                Source::File => "<unknown>".to_owned(),
            },
        ];
        text.push_str(&cells.map(|cell| escape_line(&cell).replace('\t', " ")).join("\t"));
        text.push('\n');
    }
    ctl::align_table(&text).trim_end().to_owned()
}
