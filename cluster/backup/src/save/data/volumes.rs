//! Copies volumes into a backup. Those of one Pod share an instant.

use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use extension::Query;
use views::core::v1::Pod;
use volume_copy::{Attempt, Failure, Pause, Report, Spare};
use volume_transfer::archive::{Entry, Sink, Writer, pack, read_volumes};
use volume_transfer::messages::{self, Trailer};
use volume_transfer::objects;

use super::{Data, Resilient, Tee};
use crate::archive::{DamagedVolume, Outcome};
use crate::save::survey::{Volume, one_line};
use crate::save::{MAX_DATA_RESERVE_BYTES, listing};

/// How many zeros beyond a volume's measured size may complete a file whose copy broke off. A node states its size.
const MAX_EXTRA_PADDING: u64 = 1 << 30;
/// After this many volumes have spoilt an attempt, no volume in use is read in place.
const MAX_CHANGED: usize = 2;
const OLD_NODE: &str = "it is in use, and its node runs an older version of cox; upgrade that";
const NO_SERVER: &str =
    "only a running server with a quorum can pause its Pods; start it, or stop the Pods with `cox down`";

/// Why a backup is discarded and saved again.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Restart {
    #[error("{title} changed after it had looked idle")]
    Changed { volume: String, title: String },
    /// It would replace an older backup, so it needs another name.
    #[error("{title} cannot be copied at one instant")]
    Inconsistent { volume: String, title: String, why: String },
}

/// Volumes that are connected through Pods, in the order of their first members.
fn groups(volumes: &[Volume]) -> Vec<Vec<&Volume>> {
    let mut groups: Vec<Vec<&Volume>> = Vec::new();
    for volume in volumes {
        let shares_pod =
            |other: &&Volume| other.node == volume.node && other.pods.iter().any(|it| volume.pods.contains(it));
        let position = groups.iter().position(|group| group.iter().any(shares_pod)).unwrap_or(groups.len());
        let connected = groups.extract_if(.., |group| group.iter().any(shares_pod));
        let merged = connected.flatten().chain([volume]).collect();
        groups.insert(position, merged);
    }
    groups
}

impl Data<'_> {
    /// Fails with a [`Restart`] if the backup must be saved again.
    pub(super) fn write_volumes(&self, out: &mut dyn Write, outcome: &mut Outcome) -> Result<()> {
        for group in groups(&self.survey.volumes) {
            let title = listing(&group.iter().map(|volume| volume.title.clone()).collect::<Vec<_>>());
            let (what, bytes) =
                (format!("copying {title}"), group.iter().fold(0, |sum, it| it.bytes.saturating_add(sum)));
            let copied = self.write_group(&group, out, &what, bytes).with_context(|| title.clone())?;
            let is_gone = |it: &&Volume| {
                it.chosen_claim.is_none() && matches!(util::fs::exists(self.storage.join(&it.name)), Ok(false))
            };
            let (lines, why) = match copied {
                Ok(report) => {
                    self.record(&group, title, report, outcome)?;
                    continue;
                }
                Err(_) if group.iter().all(is_gone) => {
                    (&mut outcome.warnings, "left out, because it was moved or deleted meanwhile".to_owned())
                }
                Err(error) if (self.may_fail)() => (&mut outcome.left_out, one_line(&error)),
                Err(error) => return Err(error.context(title)),
            };
            lines.extend(group.iter().map(|volume| format!("{}: {why}", volume.title)));
            outcome.failed_volumes.extend(group.iter().map(|volume| volume.name.clone()));
        }
        Ok(())
    }

    /// After the outer error, the backup cannot go on.
    fn write_group(&self, group: &[&Volume], out: &mut dyn Write, what: &str, bytes: u64) -> Result<Result<Report>> {
        if let Some((repository, _)) = self.repository {
            let mut nowhere = io::sink();
            let mut out = self.counting(&mut nowhere, what, bytes);
            return repository.receive(|sink| {
                self.copy(group, &mut |entry: &Entry, input: &mut dyn Read| {
                    sink.add(entry, &mut Tee { input, out: &mut out })
                })
            });
        }
        let mut out = self.counting(out, what, bytes);
        let max_padding = bytes.saturating_add(MAX_EXTRA_PADDING);
        let mut sink = Resilient { writer: Writer::new(&mut out), max_padding, is_broken: false };
        match self.copy(group, &mut sink) {
            Err(error) if sink.is_broken => Err(error),
            copied => Ok(copied),
        }
    }

    fn record(&self, group: &[&Volume], title: String, report: Report, outcome: &mut Outcome) -> Result<()> {
        let volume = group[0].name.clone();
        if let Some(milliseconds) = report.pause_ms {
            (self.report)(&format!("paused the Pods of {title} for {milliseconds} ms"), None);
        }
        if report.should_retry && self.attempt(&volume) == Attempt::First {
            bail!(Restart::Changed { volume, title });
        } else if let Some(why) = report.inconsistent.clone().filter(|_| !(self.may_fail)()) {
            bail!(Restart::Inconsistent { volume, title, why });
        }
        for Volume { name, title, .. } in group {
            let packed = report.packed.get(name).copied().unwrap_or_default();
            outcome.warnings.extend(packed.warnings().iter().map(|it| format!("{title}: {it}")));
            if let Some(why) = &report.inconsistent {
                let message = format!("{title}: its copy is not of one instant and may be damaged: {why}");
                // Older versions read only the warnings.
                outcome.warnings.push(message.clone());
                outcome.damaged_volumes.push(DamagedVolume { name: name.clone(), message });
            }
        }
        Ok(())
    }

    fn attempt(&self, volume: &str) -> Attempt {
        let changed = self.restarts.iter().filter_map(|restart| match restart {
            Restart::Changed { volume, .. } => Some(volume),
            Restart::Inconsistent { .. } => None,
        });
        let changed: Vec<&String> = changed.collect();
        match changed.len() >= MAX_CHANGED || changed.iter().any(|it| *it == volume) {
            true => Attempt::Last,
            false if self.can_restart => Attempt::First,
            false => Attempt::Only,
        }
    }

    fn copy(&self, group: &[&Volume], sink: &mut dyn Sink) -> Result<Report> {
        let names: Vec<String> = group.iter().map(|volume| volume.name.clone()).collect();
        for restart in self.restarts {
            if let Restart::Inconsistent { volume, why, .. } = restart
                && names.contains(volume)
            {
                return self.copy_without_instant(group, why, sink);
            }
        }
        let attempt = self.attempt(&names[0]);
        if let Some(node) = &group[0].node {
            return self.copy_from(node, &names, attempt, sink);
        }
        self.copy_own(&names, attempt, sink)
    }

    /// Reading this machine's disk is faster than asking its kubelet, but only that can pause Pods.
    fn copy_own(&self, names: &[String], attempt: Attempt, sink: &mut dyn Sink) -> Result<Report> {
        let survey = || volume_copy::Survey::take(self.storage, self.pods, names);
        let prepare =
            |survey, why: &str| volume_copy::prepare(survey, attempt, &Unpaused { storage: self.storage, why });
        let first = survey()?;
        if self.live.is_none() || objects::node_named(self.nodes, self.node).is_none() {
            return prepare(first, NO_SERVER)?.send(sink);
        } else if first.looks_idle(attempt)
            && let prepared = prepare(first, NO_SERVER)?
            && prepared.failure().is_none()
        {
            return prepared.send(sink);
        }
        let mut has_started = false;
        let copied = self.copy_from(self.node, names, attempt, &mut |entry: &Entry, content: &mut dyn Read| {
            has_started = true;
            sink.add(entry, content)
        });
        match copied {
            Err(error) if !has_started => {
                prepare(survey()?, &format!("the kubelet cannot pause its Pods: {}", one_line(&error)))?.send(sink)
            }
            other => other,
        }
    }

    fn copy_from(&self, node: &str, names: &[String], attempt: Attempt, sink: &mut dyn Sink) -> Result<Report> {
        let instant = match attempt {
            Attempt::First => "first",
            Attempt::Only => "only",
            Attempt::Last => "last",
        };
        let query = Query::default().with("instant", &instant).with("with", &names[1..].join(","));
        let Trailer { packed, instant, .. } = self.read(node, names, query, sink)?;
        if let Some(report) = instant {
            return Ok(report);
        }
        // An older node notices only a change to the file that it is reading.
        let volume = self.survey.volumes.iter().find(|volume| volume.name == names[0]);
        let inconsistent =
            (packed.changed > 0 || volume.is_none_or(|it| self.may_be_in_use(it))).then(|| OLD_NODE.to_owned());
        Ok(Report { packed: [(names[0].clone(), packed)].into(), inconsistent, ..Report::default() })
    }

    /// False only if the API shows no running Pod with the volume's claim.
    fn may_be_in_use(&self, volume: &Volume) -> bool {
        let claim = volume.chosen_claim.as_ref().and_then(|claim| claim.split_once('/'));
        let (Some(live), Some((namespace, claim))) = (self.live, claim) else { return true };
        let is_own = |pod: Pod<'_>| {
            let mut ephemeral = pod.spec().volumes().iter().filter(|volume| volume.ephemeral().is_set());
            !pod.is_finished()
                && ephemeral.any(|volume| format!("{}-{}", pod.metadata().name(), volume.name()) == claim)
        };
        let pods = live.list(&format!("/api/v1/namespaces/{namespace}/pods"));
        pods.map_or(true, |pods| pods.iter().map(Pod::of).any(|pod| objects::uses(pod, claim) || is_own(pod)))
    }

    /// For volumes that an earlier attempt has given up on, so that their Pods are not paused again.
    fn copy_without_instant(&self, group: &[&Volume], why: &str, sink: &mut dyn Sink) -> Result<Report> {
        let mut report = Report { inconsistent: Some(why.to_owned()), ..Report::default() };
        for Volume { name, node, .. } in group {
            let packed = match node {
                Some(node) => self.read(node, std::slice::from_ref(name), Query::default(), sink)?.packed,
                None => pack(self.storage, name, sink)?,
            };
            report.packed.insert(name.clone(), packed);
        }
        Ok(report)
    }

    /// Each entry is validated and written again, so that a node can add nothing but these volumes to the backup.
    fn read(&self, node: &str, names: &[String], query: Query, sink: &mut dyn Sink) -> Result<Trailer> {
        let trailer =
            self.download(node, volume_api::operation::READ, &query.with("volume", &names[0]), &mut |input| {
                ensure!(read_volumes(input, names, sink)? == names.len(), "the node sent only some of the volumes");
                Ok(())
            });
        messages::parse(trailer?).with_context(|| format!("node {node}"))
    }
}

/// This process, which cannot pause Pods.
struct Unpaused<'a> {
    storage: &'a Path,
    why: &'a str,
}

impl volume_copy::Host for Unpaused<'_> {
    fn pause(&self) -> Result<Box<dyn Pause + '_>> {
        bail!(Failure::NoPause(self.why.to_owned()))
    }

    fn spare(&self) -> io::Result<Spare> {
        let disk = nix::sys::statvfs::statvfs(self.storage)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        let reserve = (bytes(disk.blocks()) / 10).min(MAX_DATA_RESERVE_BYTES);
        let free = bytes(disk.blocks_available()).saturating_sub(reserve);
        Ok(Spare { free, at_most: free })
    }

    fn check(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_that_are_connected_through_pods_share_an_instant() {
        let volume = |(name, pods): (&str, &str)| Volume {
            name: name.to_owned(),
            title: String::new(),
            chosen_claim: None,
            node: None,
            bytes: 0,
            pods: pods.chars().map(String::from).collect(),
        };
        let volumes = [("a", "1"), ("b", ""), ("c", "2"), ("d", "3"), ("e", "12"), ("f", "")].map(volume);
        let names = |group: Vec<&Volume>| group.iter().map(|it| it.name.as_str()).collect::<String>();
        assert_eq!(groups(&volumes).into_iter().map(names).collect::<Vec<_>>(), ["ace", "b", "d", "f"]);
    }
}
