//! One server's files of changes and events. All of it blocks.

use std::collections::{BTreeSet, HashSet};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use monitor_api::Limits;
use monitor_api::changes::Change;
use monitor_archive::{Archive, Entry, Options, Pace, Position, Record};
use util::file::{Durability, Replace, Temporary};

use crate::SECOND;
use crate::author::Author;
use crate::coverage::{self, Cause, Coverage, Gap};
use crate::queue::Pending;
use crate::read::{Grant, Occurrence, Part, Read, Version, Wanted};
use crate::record::{self, ChangeHeader, EVENTS, Encoded, EventHeader, Scope};
use crate::timeline::order;

/// The events of one response are at most this large.
const MAX_EVENT_BYTES: usize = 8 << 20;
/// A batch of this many writes means that hundreds arrive each second.
const FLOOD: usize = 16;
const DIR: &str = "changes";
const OVERFLOW: &str = "history lacks changes or events that came faster than they could be recorded";

/// Notes below `history` that the server runs without recording, so that later reads warn of the gap.
pub fn note_disabled(history: &Path) {
    // Usually there is no such file.
    let _ = fs::remove_file(history.join(DIR).join(coverage::FILE));
}

pub(crate) struct Store {
    changes: Arc<Archive>,
    events: Arc<Archive>,
    /// The directory of `changes`, which also holds the coverage.
    dir: PathBuf,
    retention: i64,
}

/// Called with a record and its header.
type Visitor<'a> = dyn FnMut(&Grant, &Entry<'_>, &[u8]) + 'a;

impl Store {
    /// Opens the archives below the directory of all history.
    pub fn open(history: &Path, limits: Limits) -> Self {
        let open = |dir: &Path, limits: Limits| {
            Archive::open(dir, Options { compress: true, ..Options::new(limits.retention, limits.max_bytes) })
        };
        let dir = history.join(DIR);
        Self {
            changes: open(&dir, limits.changes()),
            events: open(&history.join(EVENTS), limits.events()),
            dir,
            retention: i64::try_from(limits.retention.as_nanos()).unwrap_or(i64::MAX),
        }
    }

    /// The earliest time that the retention covers.
    pub fn horizon(&self, now: i64) -> i64 {
        now.saturating_sub(self.retention)
    }

    /// `None` if the file is missing or damaged.
    pub fn load_coverage(&self) -> Option<Coverage> {
        json::from_slice(&fs::read(self.dir.join(coverage::FILE)).ok()?).ok()
    }

    /// A coverage that begins `now`, or with the oldest record if an earlier one was lost.
    pub fn new_coverage(&self, now: i64) -> Coverage {
        match self.changes.partitions("").iter().map(|partition| partition.first).min() {
            Some(began) => Coverage { began, gaps: vec![Gap::everywhere(Cause::Unknown, began, now)] },
            None => Coverage { began: now, gaps: Vec::new() },
        }
    }

    pub fn save_coverage(&self, coverage: &Coverage) -> io::Result<()> {
        util::fs::create_dir_all_with_mode(&self.dir, 0o700)?;
        let replace = Replace::private(Temporary::Reused(self.dir.join("coverage.tmp")), Durability::File);
        replace.write(&self.dir.join(coverage::FILE), &json::to_vec(coverage)?)
    }

    /// Records writes, and returns those that may not have been stored.
    pub fn append<'a>(&self, batch: &'a [Pending]) -> Vec<&'a Pending> {
        let (mut lost, mut records) = (Vec::new(), Vec::with_capacity(batch.len()));
        for pending in batch {
            let is_event = record::is_event(&pending.write);
            match if is_event { record::event(pending).map(Some) } else { record::change(pending) } {
                Ok(encoded) => records.extend(encoded.map(|encoded| (pending, encoded))),
                Err(_) => lost.push(pending),
            }
        }
        // The sort is stable. A partition's name has its resource, so events and changes never share one.
        records.sort_by(|(_, a), (_, b)| a.partition.cmp(&b.partition));
        let pace = if batch.len() >= FLOOD { Pace::Flood } else { Pace::Normal };
        for run in records.chunk_by(|(_, a), (_, b)| a.partition == b.partition) {
            let (pending, Encoded { partition, .. }) = &run[0];
            let archive = if record::is_event(&pending.write) { &self.events } else { &self.changes };
            let stored = run.iter().map(|(pending, Encoded { meta, body, .. })| Record {
                first: pending.time,
                last: pending.time,
                meta,
                body,
            });
            if archive.append_all(partition, &stored.collect::<Vec<_>>(), pace).is_err() {
                lost.extend(run.iter().map(|(pending, _)| *pending));
            }
        }
        lost
    }

    /// Shows in `cox status` that the queue dropped a write. It does no IO.
    pub fn report_overflow(&self) {
        self.changes.report_loss(OVERFLOW.to_owned());
    }

    /// What the size cap has removed since the last call.
    pub fn take_evicted(&self) -> Vec<Gap> {
        let gap = |(partition, to): (String, i64)| {
            let (scope, is_derived) = Scope::of_partition(&partition).unwrap_or_default();
            Gap { scope, is_derived, ..Gap::everywhere(Cause::SizeCap, 0, to) }
        };
        self.changes.take_evicted().into_iter().chain(self.events.take_evicted()).map(gap).collect()
    }

    pub fn expire(&self, now: i64) {
        self.changes.expire(now);
        self.events.expire(now);
    }

    pub fn read(&self, mut read: Read, coverage: &Coverage, now: i64) -> Part {
        let horizon = self.horizon(now);
        // Expired records stay for a while, but not in all partitions equally.
        read.from = read.from.max(horizon);
        let archive = if read.filter.resource == EVENTS { &self.events } else { &self.changes };
        let mut part = Part { begins: coverage.began.max(horizon), ..Part::default() };
        let to = if read.wanted == Wanted::Neighbors { i64::MAX } else { read.to };
        let gaps = coverage.gaps.iter().filter(|gap| gap.overlaps(read.from, to) && (read.derived || !gap.is_derived));
        match read.wanted {
            Wanted::Scopes => {
                return Part { scopes: scopes(archive, &read, gaps.collect()), ..part };
            }
            Wanted::Changes => changes(archive, &read, &mut part),
            Wanted::Events => events(archive, &read, &mut part),
            Wanted::Neighbors => {
                neighbors(archive, &read, &mut part);
                if horizon > coverage.began {
                    part.gaps.push(Gap::everywhere(Cause::Expired, coverage.began, horizon));
                }
            }
        }
        part.gaps.extend(gaps.filter(|gap| read.grants.iter().any(|grant| gap.affects(&grant.scope))).cloned());
        // A gap reports an overflow to the reads that it affects.
        part.warnings.extend(archive.problems().into_iter().filter(|problem| problem != OVERFLOW));
        part
    }
}

/// The classes of authors whose records are read.
fn classes(read: &Read) -> impl Iterator<Item = Author> {
    let has_derived = read.derived;
    Author::ALL.into_iter().filter(move |class| has_derived || *class != Author::Component)
}

/// What the names of a class's partitions start with, in one namespace or in all.
fn prefix(class: Author, namespace: Option<&str>) -> String {
    match namespace {
        Some(namespace) => format!("{}/{namespace}/", class.level()),
        None => format!("{}/", class.level()),
    }
}

fn scopes(archive: &Archive, read: &Read, gaps: Vec<&Gap>) -> Vec<Scope> {
    let namespace = Some(read.filter.namespace.as_str()).filter(|namespace| !namespace.is_empty());
    let view = |class: Author| archive.view(&prefix(class, namespace), read.from..=read.to);
    let partitions = classes(read).flat_map(|class| view(class).partitions(""));
    let recorded = partitions.filter_map(|partition| Scope::of_partition(&partition.name)).map(|(scope, _)| scope);
    let lost = gaps.into_iter().map(|gap| gap.scope.clone()).filter(|scope| !scope.resource.is_empty());
    let is_wanted =
        |scope: &Scope| scope.matches(&read.filter) && (scope.resource == EVENTS) == (read.filter.resource == EVENTS);
    recorded.chain(lost).filter(is_wanted).collect::<BTreeSet<Scope>>().into_iter().collect()
}

/// Visits the granted records of `read.name` from `read.from` up to `to`, and returns warnings about damage.
fn scan(archive: &Archive, read: &Read, to: i64, visit: &mut Visitor<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some(first) = read.grants.first().map(|grant| grant.scope.namespace.as_str()) else { return warnings };
    let namespace = read.grants.iter().all(|grant| grant.scope.namespace == first).then_some(first);
    for class in classes(read) {
        let view = archive.view(&prefix(class, namespace), read.from..=to);
        warnings.extend_from_slice(&view.warnings);
        for grant in &read.grants {
            for partition in view.partitions(&grant.scope.prefix(class)) {
                warnings.extend(view.scan(&partition.name, read.from..=to, &mut |entry| {
                    if let Some(header) = record::header_of(entry.meta(), &read.name) {
                        visit(grant, entry, header);
                    }
                    ControlFlow::Continue(())
                }));
            }
        }
    }
    warnings
}

fn changes(archive: &Archive, read: &Read, part: &mut Part) {
    part.warnings = scan(archive, read, read.to, &mut |grant, _, header| {
        let Ok(ChangeHeader { change, is_unlisted: false, .. }) = json::from_slice(header) else {
            return;
        };
        if grant.visible.contains(change.time, change.revision) {
            part.changes.push(change);
        }
        if part.changes.len() > read.limit.saturating_mul(2) {
            part.is_cut |= keep_newest(&mut part.changes, read.limit);
        }
    });
    part.is_cut |= keep_newest(&mut part.changes, read.limit);
}

/// Sorts changes, oldest first, and keeps the last `limit`. Returns whether there were more.
pub(crate) fn keep_newest(changes: &mut Vec<Change>, limit: usize) -> bool {
    changes.sort_unstable_by_key(|change| (change.time, change.revision));
    changes.drain(..changes.len().saturating_sub(limit)).len() > 0
}

fn neighbors(archive: &Archive, read: &Read, part: &mut Part) {
    let mut previous: Option<(Version, Position)> = None;
    let mut next: Option<(Version, Position)> = None;
    part.warnings = scan(archive, read, i64::MAX, &mut |grant, entry, header| {
        let Ok(ChangeHeader { change, age, volume, .. }) = json::from_slice(header) else {
            return;
        };
        if !grant.visible.contains(change.time, change.revision) {
            return;
        }
        let version = Version { time: entry.first, revision: change.revision, content: None, age, volume };
        if version.time <= read.to {
            if previous.as_ref().is_none_or(|(known, _)| order(&version, known).is_gt()) {
                previous = Some((version, entry.position));
            }
        } else if next.as_ref().is_none_or(|(known, _)| order(&version, known).is_lt()) {
            next = Some((version, entry.position));
        }
    });
    let mut load = |position: Position| {
        let mut body = Vec::new();
        let loaded = archive.load(position, &mut body).map_err(|error| error.to_string());
        let versions = loaded.and_then(|()| record::versions(&body).map_err(|_| "a record is invalid".to_owned()));
        versions.map_err(|error| part.warnings.push(error)).ok()
    };
    part.previous = previous.and_then(|(version, at)| load(at).map(|[_, content]| Version { content, ..version }));
    part.next = next.and_then(|(version, at)| load(at).map(|[content, _]| Version { content, ..version }));
}

/// Where one state of an event is stored.
struct Found {
    time: i64,
    header: EventHeader,
    position: Position,
}

fn events(archive: &Archive, read: &Read, part: &mut Part) {
    let mut found: Vec<Found> = Vec::new();
    let mut compact = |found: &mut Vec<Found>| {
        found.sort_unstable_by_key(|it| std::cmp::Reverse((it.time / SECOND, it.header.revision)));
        let mut seen: HashSet<String> = HashSet::new();
        found.retain(|it| seen.insert(it.header.uid.clone()));
        part.is_cut |= found.len() > read.limit;
        found.truncate(read.limit);
    };
    let warnings = scan(archive, read, read.to, &mut |grant, entry, header| {
        let Ok(header) = json::from_slice::<EventHeader>(header) else {
            return;
        };
        let selects = |wanted: &str, actual: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(actual);
        if selects(&read.kind, &header.kind)
            && selects(&read.event_type, &header.event_type)
            && grant.visible.contains(entry.first / SECOND, header.revision)
        {
            found.push(Found { time: entry.first, header, position: entry.position });
        }
        if found.len() > read.limit.saturating_mul(2) {
            compact(&mut found);
        }
    });
    compact(&mut found);
    part.warnings = warnings;
    let (mut body, mut bytes): (Vec<u8>, usize) = (Vec::new(), 0);
    for Found { time, header, position } in found {
        if bytes > MAX_EVENT_BYTES {
            part.is_cut = true;
            break;
        }
        // Damage shows in the archive's problems.
        if archive.load(position, &mut body).is_ok()
            && let Ok(event) = json::from_slice(&body)
        {
            bytes += body.len();
            part.events.push(Occurrence { time, revision: header.revision, event });
        }
    }
}
