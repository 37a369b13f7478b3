//! Joins the static checks of the `mistakes` crate to observed failures.
//!
//! A mistake explains a failure, but never makes one. The one exception is in `data_risks`.

use std::sync::Arc;

use json::Value;
use mistakes::{Certainty, Context, Data, Effect, Mechanism, Mistake, Step};

use crate::cause::{Cause, Health, Reason, Topic};
use crate::engine::Engine;
use crate::evidence::{ListRequest, Need};
use crate::sources::ON_DEMAND;
use crate::text::mentions;
use crate::world::{Key, Object};

/// The mistakes that are shown below one symptom, and for one healthy object.
const MAX_CAUSES: usize = 2;
const MAX_NOTICES: usize = 4;
const SIZE_CHECKS: [&str; 3] = ["memory-in-millibytes", "size-without-unit", "heap-above-limit"];
/// These say the same as [`Reason::NameNotResolved`].
const HOST_CHECKS: [&str; 2] = ["host-in-other-namespace", "host-names-no-service"];
const ADDRESS_CHECKS: [&str; 4] = [HOST_CHECKS[0], HOST_CHECKS[1], "port-not-on-service", "localhost-for-other-pod"];
/// Possible mistakes that few working apps have, and that can do harm while all Pods stay ready.
const RARELY_MEANT: [&str; 17] = [
    "rewrite-drops-path",
    "exact-path-only",
    "root-path-not-routed",
    "web-root-without-index",
    "claim-ignores-volume",
    "data-outside-volume",
    "volume-not-mounted",
    "init-container-lacks-volume",
    "localhost-for-other-pod",
    "no-cluster-dns",
    "value-ends-in-newline",
    "value-in-quotes",
    "value-encoded-twice",
    "placeholder-not-replaced",
    "env-file-as-one-key",
    "dollar-signs-collapsed",
    "url-password-not-escaped",
];
const NETWORK_WORDS: [&str; 12] = [
    "conn",
    "dial",
    "host",
    "address",
    "resol",
    "lookup",
    "notfound",
    "reach",
    "timeout",
    "timed out",
    "refused",
    "wait",
];

/// What a failing container or its runtime reported. It is matched and never shown.
#[derive(Default)]
pub(crate) struct Report {
    pub container: Option<String>,
    pub text: String,
    /// Whether the app logged an error of its own.
    pub has_error: bool,
    /// Whether what was observed points at a setting, which is better than a guess from the spec alone.
    pub has_likely_cause: bool,
}

impl<'w> Engine<'w> {
    /// The objects of a kind of [`ON_DEMAND`], once they have been listed.
    pub(crate) fn on_demand(&self, kind: &str, namespace: &str) -> Option<&'w [Arc<Object>]> {
        let source = ON_DEMAND.iter().find(|it| it.kind == kind && it.is_namespaced != namespace.is_empty())?;
        let request = ListRequest { source, namespace: namespace.to_owned() };
        let known = self.evidence?.lists.get(&request);
        if known.is_none() {
            self.need(Need::List(request));
        }
        known?.as_deref()
    }

    fn mistakes(&self, object: &'w Object) -> Arc<Vec<Mistake>> {
        if let Some(known) = self.checked.borrow().get(&object.key) {
            return Arc::clone(known);
        }
        let found = Arc::new(mistakes::check(&Surroundings(self), object.kind(), object.namespace(), object));
        self.checked.borrow_mut().insert(&object.key, Arc::clone(&found));
        found
    }
}

struct Surroundings<'e, 'w>(&'e Engine<'w>);

impl<'w> Surroundings<'_, 'w> {
    /// Alerts are evaluated every few seconds, which is too often to list kinds for a mere check.
    fn on_demand(&self, kind: &str, namespace: &str) -> Option<&'w [Arc<Object>]> {
        self.0.evidence.filter(|evidence| !evidence.withholds_output).and_then(|_| self.0.on_demand(kind, namespace))
    }
}

impl Context for Surroundings<'_, '_> {
    fn list(&self, kind: &str, namespace: &str) -> Vec<&Value> {
        match self.on_demand(kind, namespace) {
            Some(objects) => objects.iter().map(|object| &***object).collect(),
            None => self.0.world.list(kind, Some(namespace)).map(|object| &**object).collect(),
        }
    }

    fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        let listed = self.on_demand(kind, namespace).into_iter().flatten().find(|object| object.name() == name);
        listed.map(Arc::as_ref).or(self.0.world.find(kind, namespace, name)).map(|object| &**object)
    }

    fn is_complete(&self, kind: &str, namespace: &str) -> bool {
        self.on_demand(kind, namespace).is_some() || self.0.world.covers(kind, namespace)
    }

    fn elsewhere(&self, kind: &str, namespace: &str, name: &str) -> Vec<&str> {
        let namesakes = self.0.world.list(kind, None).filter(|it| it.name() == name && it.namespace() != namespace);
        namesakes.map(Object::namespace).collect()
    }

    fn data(&self, kind: &str, namespace: &str, name: &str) -> Data<'_> {
        self.0.data(&Key::new(kind, namespace, name)).map_or(Data::Unknown, Data::Known)
    }
}

/// Only the objects of the world, so that a result is the same with and without evidence.
pub(crate) struct SpecsOnly<'e, 'w>(pub &'e Engine<'w>);

impl Context for SpecsOnly<'_, '_> {
    fn list(&self, kind: &str, namespace: &str) -> Vec<&Value> {
        self.0.world.list(kind, Some(namespace)).map(|object| &**object).collect()
    }

    fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.0.world.find(kind, namespace, name).map(|object| &**object)
    }

    fn is_complete(&self, kind: &str, namespace: &str) -> bool {
        self.0.world.covers(kind, namespace)
    }

    fn elsewhere(&self, _: &str, _: &str, _: &str) -> Vec<&str> {
        Vec::new()
    }

    fn data(&self, _: &str, _: &str, _: &str) -> Data<'_> {
        Data::Unknown
    }
}

/// The effects that can lead to a symptom. A cause that is specific already has none, so nothing repeats it.
fn effects(symptom: Reason) -> &'static [Effect] {
    use Effect::{
        Forbidden, NotScheduled, NotStarted, ProbeFails, Refused, SecondWriter, Stuck, Unreachable, WrongInput,
    };
    match symptom {
        Reason::ContainerCrashed | Reason::ContainerCompleted => &[WrongInput, NotStarted, Forbidden, SecondWriter],
        Reason::InitContainerStuck => &[WrongInput, Stuck, Forbidden, SecondWriter],
        Reason::LoggedErrors => &[WrongInput, Forbidden, SecondWriter],
        Reason::ReadinessProbeFailed | Reason::LivenessProbeFailed | Reason::StartupProbeFailed => {
            &[ProbeFails, WrongInput, Forbidden, SecondWriter]
        }
        Reason::OutOfMemory
        | Reason::StartFailed
        | Reason::SandboxFailed
        | Reason::MountFailed
        | Reason::CommandNotFound
        | Reason::HookFailed
        | Reason::PullUnauthorized
        | Reason::Evicted => &[NotStarted],
        Reason::Unschedulable | Reason::PodAffinity | Reason::HostPortInUse => &[NotScheduled, Stuck],
        Reason::InsufficientResources
        | Reason::NoMatchingVolume
        | Reason::StorageClassMissing
        | Reason::ProvisioningFailed => &[NotScheduled],
        Reason::CreateFailed => &[Refused],
        Reason::RouteErrors => &[Unreachable, WrongInput],
        Reason::RolloutStalled => &[Stuck],
        _ => &[],
    }
}

/// Whether a mistake can lead to a symptom. Some effects are too wide to decide that alone.
fn can_cause(mistake: &Mistake, symptom: Reason) -> bool {
    let is_about_pulls = mistake.check.starts_with("pull-secret");
    effects(symptom).contains(&mistake.effect)
        && match (symptom, mistake.effect) {
            (Reason::PullUnauthorized, _) => is_about_pulls,
            (Reason::StorageClassMissing, _) => mistake.check == "claim-does-not-fit-volume",
            (Reason::OutOfMemory | Reason::Evicted, _) => SIZE_CHECKS.contains(&mistake.check),
            // A route's other mistakes lead to 404, not to errors.
            (Reason::RouteErrors, Effect::Unreachable) => mistake.check == "backend-protocol",
            // The kubelet reports a missing object by name, which is a cause of its own.
            (_, Effect::NotStarted) => !is_about_pulls && mistake.mechanism != Mechanism::UnresolvedReference,
            _ => true,
        }
}

/// How well a mistake accounts for a failure. Later variants do so better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    None,
    /// It may be meant, and nothing links it to the failure but its effect.
    Conceivable,
    /// It is certainly a mistake, but maybe not this failure's.
    Unrelated,
    ByEffect,
    ByClue,
}

/// Whether a word of the text starts with the clue. A short clue must be the whole word.
fn has_word(text: &str, clue: &str) -> bool {
    const MIN_PREFIX: usize = 6;
    let is_letter = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut matches = text.match_indices(clue).filter(|_| !clue.is_empty());
    matches.any(|(at, _)| {
        let continues = clue.starts_with(is_letter) && text[..at].ends_with(is_letter);
        let is_continued = clue.ends_with(is_letter) && text[at + clue.len()..].starts_with(is_letter);
        !continues && (!is_continued || clue.len() >= MIN_PREFIX)
    })
}

fn fit(mistake: &Mistake, symptom: &Cause, report: &Report) -> Fit {
    let container = report.container.as_ref().or(symptom.container.as_ref());
    if mistake.container.as_ref().zip(container).is_some_and(|(own, failing)| own != failing) {
        return Fit::None;
    }
    // The texts of other symptoms have only names, which would be taken for clues.
    let text = if symptom.reason == Reason::OutOfMemory { "oomkilled".to_owned() } else { report.text.to_lowercase() };
    // A host is often named like the thing that an unrelated error is about.
    let is_off_topic = ADDRESS_CHECKS.contains(&mistake.check) && report.has_error && !mentions(&text, &NETWORK_WORDS);
    let has_clue = !is_off_topic && mistake.clues.iter().any(|clue| has_word(&text, &clue.to_lowercase()));
    let is_certain = mistake.certainty == Certainty::Certain;
    // A wrong input can cause any failure, so it counts by itself only if the app does not name another.
    let is_vague =
        matches!(mistake.effect, Effect::WrongInput | Effect::Forbidden) || symptom.reason == Reason::ContainerCrashed;
    let is_enough = match is_vague {
        // Most apps that have it fail for another reason, and only their error tells.
        _ if mistake.effect == Effect::SecondWriter => false,
        true => is_certain && (!report.has_error || mistake.clues.is_empty()),
        false => is_certain || (mistake.clues.is_empty() && !report.has_likely_cause),
    };
    match can_cause(mistake, symptom.reason) {
        true if has_clue => Fit::ByClue,
        true if is_enough => Fit::ByEffect,
        _ if mistake.effect == Effect::SecondWriter => Fit::None,
        _ if is_certain && symptom.reason != Reason::StorageClassMissing => Fit::Unrelated,
        true if RARELY_MEANT.contains(&mistake.check) && !report.has_likely_cause => Fit::Conceivable,
        _ => Fit::None,
    }
}

fn is_service_name(step: &Step) -> bool {
    matches!(step, Step::Field(name) if name == "serviceName")
}

pub(crate) fn cause(subject: &Object, mistake: &Mistake) -> Cause {
    let reason = match mistake.mechanism {
        Mechanism::UnresolvedReference => Reason::UnresolvedReference,
        Mechanism::WrongValue => Reason::WrongValue,
        Mechanism::Conflict => Reason::Conflict,
        Mechanism::MissingRight => Reason::MissingRight,
        Mechanism::Contradiction => Reason::Contradiction,
    };
    let mut cause = Cause::broken(subject, reason, mistake.text.clone()).suggest(mistake.fix.clone());
    cause.check = Some(mistake.check);
    cause.topic = (mistake.effect == Effect::SecondWriter).then_some(Topic::SecondWriter);
    cause
}

/// Adds the mistakes of `object`, or of its workload if it is a Pod, below a symptom that nothing explains fully.
pub(crate) fn explain<'w>(engine: &Engine<'w>, object: &'w Object, symptom: &mut Cause, report: &Report) {
    if symptom.health <= Health::Notice || effects(symptom.reason).is_empty() {
        return;
    }
    let found = engine.mistakes(if object.kind() == "Pod" { engine.workload_of(object) } else { object });
    let fits: Vec<(Fit, &Mistake)> = found.iter().map(|mistake| (fit(mistake, symptom, report), mistake)).collect();
    if symptom.is_explained() {
        // A name that does not resolve or a port that stays closed can itself be the result of a mistake.
        let repeats = |it: &Mistake| HOST_CHECKS.contains(&it.check) || it.path.last().is_some_and(is_service_name);
        let deeper = fits.iter().find(|(fit, mistake)| *fit == Fit::ByClue && !repeats(mistake));
        let is_partial = |it: &&mut Cause| matches!(it.reason, Reason::NameNotResolved | Reason::NotListening);
        let partial = symptom.causes.iter_mut().filter(|it| it.health > Health::Notice).find(is_partial);
        if let (Some((_, mistake)), Some(partial)) = (deeper, partial) {
            partial.next.clear();
            partial.add([cause(object, mistake)]);
        }
        return;
    }
    let Some(best) = fits.iter().map(|(fit, _)| *fit).max().filter(|best| *best > Fit::None) else { return };
    let chosen = fits.iter().filter(|(fit, _)| *fit == best).take(MAX_CAUSES);
    let limit = if best <= Fit::Unrelated { Health::Notice } else { Health::Broken };
    if best > Fit::Unrelated {
        // Advice for the symptom, such as doubling a limit that is in the wrong unit, would mislead.
        symptom.drop_advice();
    }
    symptom.add(chosen.map(|(_, mistake)| cause(object, mistake).at_most(limit)));
}

/// The mistakes that are worth knowing of an object that looks healthy.
pub(crate) fn notices<'w>(engine: &Engine<'w>, object: &'w Object) -> Vec<Cause> {
    let found = engine.mistakes(if object.kind() == "Pod" { engine.workload_of(object) } else { object });
    let certain = found.iter().filter(|mistake| mistake.certainty == Certainty::Certain);
    certain.take(MAX_NOTICES).map(|mistake| cause(object, mistake).at_most(Health::Notice)).collect()
}

/// The possible mistakes of an object about which nothing else is known.
pub(crate) fn possibilities<'w>(engine: &Engine<'w>, object: &'w Object) -> Vec<Cause> {
    let found = engine.mistakes(if object.kind() == "Pod" { engine.workload_of(object) } else { object });
    let possible = found.iter().filter(|it| it.certainty == Certainty::Possible && RARELY_MEANT.contains(&it.check));
    possible.take(MAX_CAUSES).map(|it| cause(object, it).at_most(Health::Notice).aside("may be intended")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_the_cause_only_of_a_failure_that_it_fits() {
        let symptom = Cause::broken(&Object::new("Pod", Value::Null), Reason::ContainerCrashed, "it exits");
        let check = |effect, certainty, error: &str| {
            let mistake = Mistake {
                check: "test",
                mechanism: Mechanism::WrongValue,
                effect,
                certainty,
                path: Vec::new(),
                container: None,
                text: String::new(),
                fix: String::new(),
                clues: vec!["Password".to_owned()],
            };
            let report = Report { text: error.to_owned(), has_error: !error.is_empty(), ..Report::default() };
            fit(&mistake, &symptom, &report)
        };
        assert_eq!(check(Effect::WrongInput, Certainty::Possible, "wrong PASSWORD"), Fit::ByClue);
        assert_eq!(check(Effect::WrongInput, Certainty::Possible, ""), Fit::None);
        assert_eq!(check(Effect::WrongInput, Certainty::Possible, "no admin_password"), Fit::None);
        assert_eq!(check(Effect::WrongInput, Certainty::Certain, ""), Fit::ByEffect);
        assert_eq!(check(Effect::WrongInput, Certainty::Certain, "license expired"), Fit::Unrelated);
        assert_eq!(check(Effect::Ignored, Certainty::Certain, "wrong password"), Fit::Unrelated);
    }
}
