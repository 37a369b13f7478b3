//! Begins a rotation: checks that every machine can take part, and sends the new keys to the servers.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use apiserver_auth::pki::Pair;
use authorities::record::{Action, Record};
use authorities::{Directory, Phase, Staged, bundle, names, supplied};
use client::Objects;
use control_plane::request::Request;
use host::progress::note;
use jiff::Timestamp;
use keys::inspect::Certificate;

use super::machines::Machines;
use super::{QUIET_PERIOD, RotateArgs, Run, Step, credentials, send};

/// The largest `--ca-cert` and `--ca-key`. The certificates must fit into a Node's annotations.
const MAX_FILE_BYTES: usize = 32 << 10;

/// Reads and checks the CA that the flags name.
pub fn read_supplied(args: &RotateArgs, directory: &Directory) -> Result<Option<Pair>> {
    let (Some(certificate), Some(key)) = (&args.ca_cert, &args.ca_key) else { return Ok(None) };
    let pair = Pair { certificate: read(certificate, "--ca-cert")?, key: read(key, "--ca-key")? };
    let serving = Certificate::from_pem(directory.read("apiserver.crt")?.as_bytes()).context("read apiserver.crt")?;
    supplied::check(&pair, &serving.names, Timestamp::now())
        .with_context(|| format!("cannot use the CA in {}", certificate.display()))?;
    Ok(Some(pair))
}

fn read(path: &Path, flag: &str) -> Result<String> {
    let text = std::fs::File::open(path).and_then(|file| util::text::read_from(file, MAX_FILE_BYTES as u64));
    text.with_context(|| format!("read {flag} {} as PEM", util::redact::path(path)))
}

impl Run<'_> {
    /// Records a new rotation, unless another command has replaced `previous` first.
    pub(super) async fn begin(
        &mut self,
        api: &Objects,
        machines: &Machines<'_>,
        previous: Option<Record>,
    ) -> Result<Step> {
        let unable = machines.unable().join(", ");
        if !unable.is_empty() {
            // A node that has just started writes its report a moment after it is Ready.
            if self.last_progress.elapsed() < QUIET_PERIOD {
                return Ok(Step::Wait(format!("the status of {unable}")));
            }
            return Ok(Step::Stop(format!(
                "cannot rotate the CA: these nodes run an older version of cox, run a kubelet alone, or have never been \
                 Ready: {unable}\nhint: upgrade them first, or pass --leave-out"
            )));
        }
        if let Some(awaited) = machines.missing_server() {
            return Ok(Step::Wait(awaited));
        }
        // A server that was removed since the last attempt may have that attempt's keys.
        let recipients = machines.server_names();
        let reusable = self.generated.take().filter(|it| it.rotation.recipients == recipients);
        let mut staged = match reusable.map_or_else(|| self.generate(), Ok) {
            Ok(staged) => staged,
            Err(error) => return Ok(Step::Stop(format!("cannot rotate the CA: {}", client::error::message(&*error)))),
        };
        staged.rotation.recipients = recipients;
        self.generated = Some(staged.clone());
        // A server that joined from now on would lack the new keys.
        credentials::delete_join_tokens(api).await?;
        let new = Box::new(Record::new(&staged.rotation, Phase::Trust));
        let request = Request::CaRotation { action: Action::Stage(Box::new(staged)) };
        for server in machines.servers.iter().map(|report| &report.server) {
            let sent = self.session.client.call_server::<Option<Record>>(server, &request).await;
            sent.with_context(|| format!("send the new keys to server {}", server.name))?;
            // With the URL, because a server chooses its own name, and equal lines are printed only once.
            let url = server.url.as_deref().unwrap_or_default();
            self.report_progress(format!("sent the new keys to server {} at {url}", server.name));
        }
        send(&self.session, Action::Replace { old: previous, new }).await?;
        Ok(Step::Continue)
    }

    fn generate(&self) -> Result<Staged> {
        ensure!(
            self.supplied.is_some()
                || self.args.self_signed
                || !bundle::is_intermediate(&self.directory.read(names::CA)?),
            "the cluster runs under an intermediate CA\nhint: pass its successor with --ca-cert and --ca-key, or pass \
             --self-signed"
        );
        let staged = self.directory.generate(self.supplied.as_ref(), Timestamp::now())?;
        if let Err(error) = staged.check_bridge(Timestamp::now()) {
            let problem = format!(
                "the old CA cannot certify the new one ({error}), so existing kubeconfigs and Pods lose the API in \
                 phase 2 already"
            );
            ensure!(self.args.yes, "{problem}\nhint: use a CA under the same root, or pass --yes");
            note(&format!("warning: {problem}"));
        }
        Ok(staged)
    }

    /// Whether a rotation leads to the CA that the flags ask for.
    pub(super) fn is_requested(&self, staged: &Staged) -> bool {
        match &self.supplied {
            Some(pair) => bundle::hashes(&pair.certificate).first() == Some(&staged.rotation.ca),
            None => !self.args.self_signed || !bundle::is_intermediate(staged.rotation.new.get(names::CA)),
        }
    }
}
