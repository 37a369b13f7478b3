//! `cox store recover`: a member that outlived its cluster's quorum goes on alone, after it was said what that costs.

use std::fmt::Write as _;
use std::io::{BufRead as _, IsTerminal as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use host::logging::start_logging;
use host::progress::{print, say};
use jiff::Timestamp;
use store::core::cluster::Member;
use store::{Findings, Survivor};

use crate::args::store::RecoverArgs;

pub fn run(args: &RecoverArgs) -> Result<()> {
    start_logging()?;
    ctl_cluster::local::require_access(&args.data_dir, "store recover")?;
    if let Some(layout) = crate::commands::snapshot::cluster_of(&args.data_dir)? {
        layout.refuse_agent("store recover")?;
    }
    let dir = place(&args.data_dir)?;
    let survivor = open(&dir)?;
    let findings = survivor.findings();
    if findings.others.is_empty() {
        return print(&format!("{} has no other members; nothing to recover", dir.display()));
    }
    say(&describe(&dir, findings, args.bump_revision));
    if !args.yes {
        confirm()?;
    }
    survivor.go_on_alone(args.bump_revision).with_context(|| format!("recover {}", dir.display()))?;
    print(
        "done: start this member as before, then run `cox member rejoin` on each server that returns, which keeps its \
         volumes (for `cox store`: move that member's data aside, and run `etcdctl member add`)",
    )
}

/// What etcd's flag of that name does at a start, without a question. A directory without a store, or one that has no
/// other members, stays as it is.
pub fn at_start(dir: &Path, skipped: i64) -> Result<()> {
    if !store::is_there(dir)? {
        return Ok(());
    }
    let survivor = open(dir)?;
    if !survivor.findings().others.is_empty() {
        say(&describe(dir, survivor.findings(), skipped));
        survivor.go_on_alone(skipped).with_context(|| format!("--force-new-cluster in {}", dir.display()))?;
    }
    Ok(())
}

fn open(dir: &Path) -> Result<Survivor> {
    Survivor::open(dir).map_err(|error| match &error {
        store::Error::Io { source, .. } if source.kind() == std::io::ErrorKind::WouldBlock => {
            anyhow::anyhow!("the store in {} is in use\nhint: stop its process first", dir.display())
        }
        _ => error.into(),
    })
}

/// The store's directory, also where that of a whole cluster is named.
fn place(dir: &Path) -> Result<PathBuf> {
    let within = dir.join("store");
    Ok(if !store::is_there(dir)? && store::is_there(&within)? { within } else { dir.to_owned() })
}

fn confirm() -> Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!("nothing was changed\nhint: pass --yes to confirm");
    }
    say("Type yes to continue:");
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer).context("read the confirmation")?;
    if answer.trim() == "yes" { Ok(()) } else { bail!("nothing was changed") }
}

/// What is lost, what is kept, and what comes then.
fn describe(dir: &Path, findings: &Findings, skipped: i64) -> String {
    let Findings { ids, name: own, others, revision, keys, last_index, unconfirmed, written } = findings;
    let names: Vec<String> = others.iter().map(name).collect();
    let names = names.join(", ");
    let written = written.and_then(|time| Timestamp::try_from(time).ok());
    let written = written.map_or("at an unknown time".to_owned(), |time| format!("at {time:.0}"));
    let mut text = format!("{}: member {own} ({:x}) of cluster {:x}\n", dir.display(), ids.member, ids.cluster);
    let lines = [
        ("removes", names.clone()),
        (
            "has",
            format!("revision {revision} with {keys} keys; its log ends at entry {last_index}, last written {written}"),
        ),
        ("keeps", kept(*unconfirmed)),
        ("loses", format!("writes that {names} acknowledged without this member; their number is unknown")),
        ("then", after(*revision, skipped)),
    ];
    for (what, how) in lines {
        writeln!(text, "  {what:<9} {how}").unwrap_or_else(|_| unreachable!("writing to a String cannot fail"));
    }
    text + "A removed member is rejected if it returns, until it joins as a new member."
}

fn kept(unconfirmed: u64) -> String {
    match unconfirmed {
        0 => "all of this data".to_owned(),
        _ => format!(
            "all of this data, including the last {unconfirmed} entries, which may never have been acknowledged"
        ),
    }
}

fn after(revision: i64, skipped: i64) -> String {
    match skipped {
        0 => "a new single-member cluster; revisions that clients have seen may be reused for different data".into(),
        _ => format!(
            "a new single-member cluster; revisions continue after {}, and earlier history is compacted",
            revision.saturating_add(skipped)
        ),
    }
}

fn name(member: &Member) -> String {
    let urls = member.peer_urls.join(" ");
    match &*member.name {
        "" => format!("{:x} ({urls})", member.id),
        name => format!("{name} ({urls})"),
    }
}

#[cfg(test)]
mod tests {
    use store::Ids;

    use super::*;

    #[test]
    fn the_loss_is_named() {
        let member = |name: &str| Member {
            id: 10,
            name: name.into(),
            peer_urls: vec!["http://h:1".into()],
            ..Default::default()
        };
        let findings = Findings {
            ids: Ids { cluster: 255, member: 1 },
            name: "a".into(),
            others: vec![member("b"), member("")],
            revision: 5,
            keys: 3,
            last_index: 9,
            unconfirmed: 2,
            written: Some(std::time::UNIX_EPOCH),
        };
        let text = describe(Path::new("/x"), &findings, 100);
        for part in ["b (http://h:1), a (http://h:1)", "revision 5 with 3 keys", "1970-01-01T00:00:00Z", "after 105"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(describe(Path::new("/x"), &findings, 0).contains("may be reused"));
    }
}
