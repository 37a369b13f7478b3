//! `cox certificates rotate-ca`: takes all machines through the phases that [`authorities`] describes.
//!
//! Each step observes the cluster and can be repeated, also by two commands at once. Failed steps are retried, because
//! the rotation restarts the server that the command talks to.

mod begin;
mod credentials;
mod lagging;
mod machines;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use apiserver_auth::pki::Pair;
use authorities::record::{Action, Record};
use authorities::{Directory, Phase, Staged};
use client::Objects;
use config::data_dir::place;
use control_plane::admin_client::{AdminClient, CallError};
use control_plane::request::Request;
use datadir::layout::Layout;
use host::progress::{note, say};
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use self::lagging::Lagging;
use self::machines::Machines;
use crate::args::certificates::RotateArgs;
use crate::session::{self, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `cox status` waits for a server.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// A wait is reported when it has lasted longer than a restart takes.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// How long the command waits while no machine makes progress.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long steps may fail in a row.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The outcome of a step that did not fail.
enum Step {
    Continue,
    /// Continues "waiting for".
    Wait(String),
    /// The user must act. Holds the error message.
    Stop(String),
    Done,
}

/// One run of the command.
struct Run<'a> {
    args: &'a RotateArgs,
    session: Session,
    directory: Directory,
    supplied: Option<Pair>,
    /// The rotation that this run has generated.
    generated: Option<Staged>,
    /// The ID of the rotation that was complete when this run started. Any other is the one to finish.
    previous: Option<String>,
    /// Whether this run has taken a complete rotation back to an earlier phase.
    has_reopened: bool,
    /// The lines that were printed in this phase.
    printed: BTreeSet<String>,
    last_progress: Instant,
}

pub fn run(args: &RotateArgs) -> Result<()> {
    let session = Session::open(Layout::at(&args.dir.data_dir)?, "certificates rotate-ca")?;
    let directory = Directory::new(session.layout.pki());
    let supplied = begin::read_supplied(args, &directory)?;
    let (printed, last_progress) = (BTreeSet::new(), Instant::now());
    let run = Run {
        args,
        session,
        directory,
        supplied,
        generated: None,
        previous: None,
        has_reopened: false,
        printed,
        last_progress,
    };
    session::run(Box::pin(run.finish()))
}

/// What `cox status` reports: a rotation that has not finished.
pub(crate) async fn problem(session: &Session) -> Result<Option<String>> {
    let request = Request::CaRotation { action: Action::Read };
    let Some(record) = session.record::<Record>(&request).await? else { return Ok(None) };
    let state = match record.phase {
        Phase::Complete => match lagging::find(session, &record, &[], STATUS_TIMEOUT, |_| ()).await? {
            Some(lagging) => format!("the old CA is still trusted on {}", lagging.names),
            None => return Ok(None),
        },
        phase => phase.to_string(),
    };
    Ok(Some(format!("the CA rotation has not finished ({state}); run `cox certificates rotate-ca --resume`")))
}

async fn send(session: &Session, action: Action) -> Result<Option<Record>> {
    session.call(&Request::CaRotation { action }).await
}

impl Run<'_> {
    async fn finish(mut self) -> Result<()> {
        let record = self.first_record().await?;
        let is_unfinished = match &record {
            Some(record) => record.phase != Phase::Complete || self.lagging(record).await?.is_some(),
            None => false,
        };
        if self.args.resume && !is_unfinished {
            say("No CA rotation is in progress.");
            return Ok(());
        }
        self.previous = record.filter(|_| !is_unfinished).map(|record| record.id);
        let mut last_success = Instant::now();
        loop {
            let step = self.step().await;
            if step.is_ok() {
                last_success = Instant::now();
            }
            let line = match step {
                Ok(Step::Done) => return Ok(()),
                Ok(Step::Stop(why)) => bail!(why),
                Ok(Step::Continue) => continue,
                Ok(Step::Wait(what)) => format!("waiting for {what}"),
                Err(error) => {
                    format!("retrying: {}", client::error::message(&*error).lines().next().unwrap_or_default())
                }
            };
            if last_success.elapsed() > RETRY_TIMEOUT || self.last_progress.elapsed() > WAIT_TIMEOUT {
                bail!("the CA rotation did not finish; gave up {line}\nhint: run the command again, on any server");
            }
            if self.last_progress.elapsed() > QUIET_PERIOD && self.printed.insert(line.clone()) {
                say(&format!("  {line}"));
            }
            sleep(POLL_INTERVAL.max(self.last_progress.elapsed() / 30).min(QUIET_PERIOD)).await;
        }
    }

    /// Retries only while the server is unreachable, as it is when an earlier command has restarted it.
    async fn first_record(&mut self) -> Result<Option<Record>> {
        loop {
            match self.session.client.call(&self.session.url, &Request::CaRotation { action: Action::Read }).await {
                Err(CallError::Unreachable(_)) if self.last_progress.elapsed() < REQUEST_TIMEOUT => {}
                response => return response.map_err(|error| self.session.explain(error)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn step(&mut self) -> Result<Step> {
        // This server's CA changes while the command runs.
        self.session.client = AdminClient::new(&self.session.layout)?;
        let api = Objects::new(self.session.client.api(&self.session.url).await?).with_timeout(REQUEST_TIMEOUT);
        // Read before the record, so that an order for an outdated phase conflicts with the newer order.
        let machines = Machines::observe(&self.session, &api, &self.args.leave_out).await?;
        if let Some(why) = machines.invalid_leave_out(&self.session.layout)? {
            return Ok(Step::Stop(why));
        }
        let record = match send(&self.session, Action::Read).await? {
            Some(record) if self.previous.as_ref() != Some(&record.id) => record,
            previous => return self.begin(&api, &machines, previous).await,
        };
        let staged = match self.directory.staged(&record.id)? {
            Some(staged) => staged,
            // A snapshot was restored without the keys of its rotation.
            None if !self.args.resume && !self.is_any_server_rotating().await? => {
                return self.begin(&api, &machines, Some(record)).await;
            }
            None => {
                let hint = "hint: run the command on another server; if none has them, run it without --resume";
                return Ok(Step::Stop(format!("this server lacks the keys of the rotation in progress\n{hint}")));
            }
        };
        if !self.is_requested(&staged) {
            let hint = "hint: finish it with --resume, and then run this command again";
            return Ok(Step::Stop(format!("a rotation to a different CA is in progress\n{hint}")));
        }
        if record.phase == Phase::Complete {
            return self.conclude(record, &staged, &machines).await;
        }
        if !self.printed.contains(&record.phase.to_string()) {
            self.printed.clear();
            self.report_progress(record.phase.to_string());
        }
        let progress = machines.progress(&staged, record.phase);
        for machine in progress.iter().filter(|machine| machine.is_done) {
            self.report_progress(format!("  {} is done", machine.name));
        }
        match machines.advance(&api, &staged, record.phase, &progress).await? {
            Some(awaited) => Ok(Step::Wait(awaited)),
            None => self.end_phase(&api, record, &staged).await,
        }
    }

    async fn lagging(&self, record: &Record) -> Result<Option<Lagging>> {
        let warn = |name: &str| note(&format!("warning: server {name} does not respond, so its CAs were not checked"));
        lagging::find(&self.session, record, &self.args.leave_out, REQUEST_TIMEOUT, warn).await
    }

    async fn is_any_server_rotating(&self) -> Result<bool> {
        let servers = lagging::trusted_cas(&self.session, REQUEST_TIMEOUT).await?;
        Ok(servers.iter().flat_map(|(_, cas)| cas).any(|cas| cas.len() > 1))
    }

    /// Reports a rotation that is recorded as complete, or reopens it if the old keys still work somewhere.
    async fn conclude(&mut self, record: Record, staged: &Staged, machines: &Machines<'_>) -> Result<Step> {
        if let Some(Lagging { names, phase }) = self.lagging(&record).await? {
            if self.has_reopened {
                return Ok(Step::Stop(format!(
                    "the rotation is recorded as complete, but the old CA is still trusted on {names}\nhint: somebody \
                     may be using the old keys; block untrusted addresses, and run the command again"
                )));
            }
            self.report_progress(format!("the old CA is still trusted on {names}"));
            let new = Box::new(Record::new(&staged.rotation, phase));
            send(&self.session, Action::Replace { old: Some(record), new }).await?;
            self.has_reopened = true;
            return Ok(Step::Continue);
        }
        credentials::conclude(&self.session, &staged.rotation, machines).await?;
        if !self.args.resume && self.generated.as_ref().is_none_or(|own| own.rotation != staged.rotation) {
            note(
                "warning: this finished a rotation that another command began; if that was not yours, or keys have \
                 leaked since, rotate again",
            );
        }
        Ok(Step::Done)
    }

    /// Does what follows a phase that all machines have finished, and records the next one.
    async fn end_phase(&mut self, api: &Objects, record: Record, staged: &Staged) -> Result<Step> {
        let mut new = record.clone();
        match (record.phase, record.reissued) {
            (Phase::Trust, _) => {
                // A node that joined with one of them would know only the old CA.
                credentials::delete_join_tokens(api).await?;
                new.phase = Phase::Issue;
            }
            (Phase::Issue, None) => new.reissued = Some(Timestamp::now()),
            (Phase::Issue, Some(reissued)) => {
                credentials::list_dependents(&self.session, api, &staged.rotation, reissued).await?;
                if !self.args.yes {
                    let left_out: String = self.args.leave_out.iter().map(|it| format!(" --leave-out {it}")).collect();
                    return Ok(Step::Stop(format!(
                        "stopped before the last phase, so the old keys are still valid\nhint: to drop them, run `cox \
                         certificates rotate-ca --resume --yes{left_out}{}`",
                        place(&self.session.layout)
                    )));
                }
                new.phase = Phase::Drop;
            }
            (Phase::Drop | Phase::Complete, _) => {
                credentials::replace_shared_secrets(&self.session, api).await?;
                new.phase = Phase::Complete;
            }
        }
        send(&self.session, Action::Replace { old: Some(record), new: Box::new(new) }).await?;
        Ok(Step::Continue)
    }

    fn report_progress(&mut self, line: String) {
        if !self.printed.contains(&line) {
            say(&line);
            self.printed.insert(line);
            self.last_progress = Instant::now();
        }
    }
}
