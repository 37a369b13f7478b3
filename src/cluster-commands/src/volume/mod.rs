//! `cox volume`: lists, moves, fails over, restores and erases local-path volumes. It needs only the API.

pub mod args;
pub mod drain;
mod list;
pub(crate) mod progress;
mod unused;

use std::io;
use std::sync::{Arc, Mutex, mpsc};

use anyhow::{Context as _, Result, bail};
use backup::encryption::Key;
use backup::restore::origin::Origin;
use ctl::connection::{Connection, block_on};
use host::progress::{note, print, say};
use views::core::v1::PersistentVolumeClaim;
use volume_transfer::archive::{Attributes, Entry, Kind};
use volume_transfer::relocate::{Content, Event, Session};

use self::args::{RestoreArgs, VolumeAction, VolumeArgs};
use self::progress::Meter;

/// A backup that waits for the thread that reads its rest. It is shared so that it is never dropped in the async
/// runtime: a download has a runtime of its own.
type Waiting = Arc<Mutex<Option<Origin>>>;

pub fn run(args: &VolumeArgs) -> Result<()> {
    let backup: Waiting = Arc::new(Mutex::new(match &args.action {
        VolumeAction::Restore(restore) => Some(open(restore).with_context(|| cannot_read(restore))?),
        _ => None,
    }));
    block_on(Box::pin(async { execute(&args.cluster.connect().await?, &args.action, &backup).await }))
}

fn cannot_read(args: &RestoreArgs) -> String {
    format!("cannot restore from {}", args.backup.file.as_source())
}

fn open(args: &RestoreArgs) -> Result<Origin> {
    let s3 = args.backup.s3.options();
    let key = args.backup.key_file.as_deref().map(Key::read).transpose()?;
    Origin::open(&crate::backup::source_of(&args.backup, key.as_ref(), &s3), args.at)
}

async fn execute(connection: &Connection, action: &VolumeAction, backup: &Waiting) -> Result<()> {
    let (namespace, meter) = (&connection.namespace, Meter::start());
    let observer = |event: Event<'_>| match event {
        Event::Said(text) => {
            meter.clear();
            say(text);
        }
        Event::Warning(text) => {
            meter.clear();
            note(&format!("warning: {text}"));
        }
        Event::Copied { bytes, total } => meter.show(bytes, total),
        Event::Reached(point) => backup::faults::hold(point),
    };
    let command = match action {
        VolumeAction::List { all_namespaces, format } => {
            return list::run(connection, *all_namespaces, *format).await;
        }
        VolumeAction::Erase { claim, all_namespaces, .. } => {
            let namespace = if *all_namespaces { "" } else { namespace };
            return unused::erase(&client::Objects::new(connection.client.clone()), namespace, claim.as_deref()).await;
        }
        VolumeAction::Move { claim, node } => {
            format!("cox volume move {claim} {node} -n {namespace}")
        }
        VolumeAction::Failover { claim } => format!("cox volume failover {claim} -n {namespace}"),
        VolumeAction::Restore(args) => {
            format!("cox volume restore {} BACKUP -n {namespace}", args.claim)
        }
        VolumeAction::Abandon { claim, .. } => {
            format!("cox volume abandon {claim} --yes -n {namespace}")
        }
    };
    let session = Session::new(connection.client.clone(), namespace, &command, &observer);
    match action {
        VolumeAction::List { .. } | VolumeAction::Erase { .. } => Ok(()),
        VolumeAction::Move { claim, node } => {
            session.move_claim(claim, node).await.with_context(|| format!("cannot move claim {claim} to {node}"))
        }
        VolumeAction::Failover { claim } => {
            session.fail_over(claim).await.with_context(|| format!("cannot fail over claim {claim}"))
        }
        VolumeAction::Restore(args) => restore(&session, namespace, args, Arc::clone(backup)).await,
        VolumeAction::Abandon { claim, node, yes } => {
            let abandoned = abandon(&session, claim, node.as_deref(), *yes).await;
            abandoned.with_context(|| format!("cannot abandon the volume of claim {claim}"))
        }
    }
}

async fn restore(session: &Session<'_>, namespace: &str, args: &RestoreArgs, backup: Waiting) -> Result<()> {
    let (claim, from) = (&args.claim, args.from.clone().unwrap_or_else(|| format!("{namespace}/{}", args.claim)));
    let find = |origin: &Origin| origin.find(&from);
    let found = backup.lock().ok().and_then(|opened| opened.as_ref().map(find)).context("the backup is not open")?;
    let found = found.with_context(|| cannot_read(args))?;
    let (template, created, (sender, notes)) = (found.claim.clone(), found.time, mpsc::channel());
    let content: Content = Box::new(move |volume, sink| {
        let opened = backup.lock().ok().and_then(|mut opened| opened.take()).context("the backup is not open")?;
        Ok(sender.send(opened.extract(&found, volume, sink).context("read the backup")?)?)
    });
    let replaced =
        session.replace(claim, args.node.as_deref(), Some(PersistentVolumeClaim::of(&template)), content).await;
    let node = replaced.with_context(|| format!("cannot restore claim {claim}"))?;
    notes.try_iter().flatten().for_each(|text| note(&format!("note: {text}")));
    print(&format!("restored claim {claim} on {node}, as it was {} ago", crate::backup::age(created)))
}

async fn abandon(session: &Session<'_>, claim: &str, node: Option<&str>, is_confirmed: bool) -> Result<()> {
    if let Some(home) = session.node_with_data(claim).await? {
        bail!("its node {home} is Ready\nhint: `cox volume move` keeps the data; deleting the claim deletes it");
    } else if !is_confirmed {
        bail!("its Pod would start without its data\nhint: pass --yes, or use `cox volume restore`");
    }
    let empty: Content = Box::new(|volume, sink| {
        let now = jiff::Timestamp::now().as_nanosecond();
        let attributes = Attributes { mode: 0o777, modified: now, accessed: now, ..Attributes::default() };
        Ok(sink.add(&Entry { path: volume.into(), kind: Kind::Directory, attributes }, &mut io::empty())?)
    });
    let node = session.replace(claim, node, None, empty).await?;
    print(&format!("claim {claim} has an empty volume on {node}"))
}
