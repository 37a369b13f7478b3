//! Runs the checks of `mistakes` on manifests, laid over a cluster if there is one, and finds the line of each mistake.
//!
//! The checks do no IO. What they ask for in vain is fetched with the caller's rights, and they run again. What cannot
//! be fetched in time stays unknown: it causes no finding, and a note says so.

mod creators;
mod fetch;
mod kinds;
mod lines;
mod manifests;
mod read;
mod report;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use mistakes::{Certainty, Mechanism, Mistake};
use tokio::time::Instant;

use crate::fetch::{Live, Query};
use crate::lines::Outline;
pub use crate::manifests::{File, Manifests, Origin};
pub use crate::report::{Finding, Report};
use crate::view::{Scope, View};

/// A response can lead a check to another object, as from a binding to its role.
const MAX_ROUNDS: usize = 4;

/// The cluster that the manifests are meant for.
pub struct Cluster<'a> {
    pub client: &'a kube::Client,
    /// For all requests together.
    pub timeout: Duration,
    /// The objects with all of these labels are about to be replaced by the manifests, so nothing conflicts with them.
    /// Empty if there are no such objects.
    pub replaced_labels: &'a [(&'a str, &'a str)],
}

/// A mistake in the object with this index.
struct Found {
    object: usize,
    mistake: Mistake,
    is_about_absence: bool,
}

/// Finds the mistakes that are certain. It only reads, and sends no request that no check needs.
pub async fn check(manifests: &Manifests, cluster: Option<Cluster<'_>>) -> Report {
    let mut live = Live::default();
    let replaced_labels = cluster.as_ref().map_or(&[][..], |cluster| cluster.replaced_labels);
    let (mut found, mut unknown) = check_all(manifests, &live, replaced_labels);
    let mut notes = manifests.notes.clone();
    if let Some(cluster) = &cluster {
        let deadline = Instant::now() + cluster.timeout;
        for _ in 0..MAX_ROUNDS {
            if !live.fetch(cluster.client, &unknown, deadline).await {
                break;
            }
            (found, unknown) = check_all(manifests, &live, replaced_labels);
        }
        notes.extend(live.notes(&unknown));
        notes.extend(unknown.iter().filter_map(|query| creators::note(manifests, query)));
    }
    let checked = manifests.objects.iter().filter(|object| !object.is_encrypted()).count();
    Report::new(locate(manifests, found), notes, checked)
}

/// The mistakes of all objects, and what the checks could not find out.
fn check_all(manifests: &Manifests, live: &Live, replaced_labels: &[(&str, &str)]) -> (Vec<Found>, BTreeSet<Query>) {
    let (mut found, mut unknown, no_cluster) = (Vec::new(), BTreeSet::new(), Live::default());
    let check = if manifests.is_about_writers { mistakes::second_writers } else { mistakes::check };
    for (index, object) in manifests.objects.iter().enumerate().filter(|(_, object)| !object.is_encrypted()) {
        let mut run = |live, scope| {
            let view = View::new(manifests, live, index, scope);
            let mut mistakes = check(&view, &object.kind, &object.namespace, &object.value);
            mistakes.retain(|mistake| mistake.certainty == Certainty::Certain);
            unknown.extend(view.into_unknown());
            mistakes
        };
        let has = |others: &[Mistake], it: &Mistake| others.iter().any(|o| o.check == it.check && o.path == it.path);
        let mut mistakes = run(live, Scope::LastCopy);
        // Files can be alternatives to each other, so a mistake counts only if it does not depend on the choice.
        if manifests.has_copies && !mistakes.is_empty() {
            let others = run(live, Scope::FirstCopy);
            mistakes.retain(|it| has(&others, it));
        }
        if mistakes.iter().any(|it| it.mechanism == Mechanism::Conflict) {
            let others = run(live, Scope::Directory { replaced_labels });
            mistakes.retain(|it| it.mechanism != Mechanism::Conflict || has(&others, it));
        }
        let is_reference = |it: &Mistake| it.mechanism == Mechanism::UnresolvedReference;
        let in_files = if mistakes.iter().any(is_reference) { run(&no_cluster, Scope::LastCopy) } else { Vec::new() };
        found.extend(mistakes.into_iter().map(|mistake| {
            let is_about_absence = is_reference(&mistake) && !has(&in_files, &mistake);
            Found { object: index, mistake, is_about_absence }
        }));
    }
    let mut autoscaled = BTreeSet::new();
    found.retain(|Found { object, mistake, .. }| {
        mistake.check != mistakes::AUTOSCALER_SHARES_CLAIM
            || autoscaled.insert((&manifests.objects[*object].namespace, mistake.text.clone()))
    });
    (found, unknown)
}

/// Adds what is wrong with the text of the files, and sorts by file and line.
fn locate(manifests: &Manifests, mut found: Vec<Found>) -> Vec<Finding> {
    if manifests.is_unvalidated {
        for (index, object) in manifests.objects.iter().enumerate().filter(|(_, object)| !object.is_encrypted()) {
            let invalid = mistakes::invalid(&object.value).into_iter().filter(|it| it.certainty == Certainty::Certain);
            found.extend(invalid.map(|mistake| Found { object: index, mistake, is_about_absence: false }));
        }
    }
    let mut outlines: HashMap<usize, Outline> = HashMap::new();
    let mut findings = manifests.findings.clone();
    for Found { object, mistake, is_about_absence } in found {
        let (copy, object) = (manifests.copy_in_file(object), &manifests.objects[object]);
        let line = object.file.filter(|file| manifests.files[*file].origin != Origin::Generated).and_then(|file| {
            let outline = outlines.entry(file).or_insert_with(|| Outline::of(&manifests.files[file].text()));
            outline.line(object, copy, &mistake.path)
        });
        let file = object.file.map(|file| manifests.files[file].name.as_str());
        findings.push(Finding { is_about_absence, ..Finding::of_mistake(file, line, object, &mistake) });
    }
    findings.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
    findings.dedup();
    findings
}
