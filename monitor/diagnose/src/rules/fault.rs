//! The faults that `cox chaos` has injected and that have not ended, from their Events.

use views::core::v1::Event;

use crate::cause::{Cause, Health, Reason, worst};
use crate::engine::Engine;
use crate::text::{shell_word, span};
use crate::time::Timestamp as _;
use crate::world::Object;

/// No fault lasts this many seconds, so an Event that says otherwise is not believed.
const LONGEST: i64 = 3600;

/// The active faults of a Pod or a Node.
pub(super) fn of<'w>(engine: &Engine<'w>, object: &'w Object) -> Vec<Cause> {
    active(engine, object, object, &|_| true)
}

/// Puts the active faults of a Pod and its node in place of `symptoms`, which become their details.
pub(super) fn explain<'w>(engine: &Engine<'w>, pod: &'w Object, symptoms: Vec<Cause>) -> Vec<Cause> {
    // A node that is not ready names its own faults.
    if super::pod::has_ended(pod) || symptoms.iter().any(|symptom| symptom.reason == Reason::NodeNotReady) {
        return symptoms;
    }
    let mut faults = of(engine, pod);
    if let Some(node) = engine.world.find("Node", "", pod.as_pod().spec().node_name()) {
        faults.extend(active(engine, pod, node, &|fault| fault != "drain"));
    }
    let Some(first) = faults.first_mut() else { return symptoms };
    first.health = first.health.max(worst(&symptoms));
    first.details.extend(symptoms.into_iter().map(|symptom| symptom.text));
    faults
}

/// The faults on `subject`, as causes of `object`.
fn active<'w>(
    engine: &Engine<'w>,
    object: &Object,
    subject: &'w Object,
    is_relevant: &dyn Fn(&str) -> bool,
) -> Vec<Cause> {
    let cause = |event: Event<'_>| {
        let annotations = event.metadata().annotations();
        let field = |name: &str| annotations.get(&format!("chaos.coxswain.io/{name}"));
        let left = field("until")?.seconds()?.saturating_sub(engine.now);
        let fault = field("fault").filter(|fault| (1..LONGEST).contains(&left) && is_relevant(fault))?;
        let place = match (subject.kind(), object.kind()) {
            ("Pod", _) => "the Pod",
            (_, "Pod") => "the Pod's node",
            _ => "the node",
        };
        let text = format!("`cox chaos` has injected a {fault} into {place}");
        let stop = engine.command(event.metadata().namespace(), format!("chaos stop {}", shell_word(field("id")?)));
        let cause = Cause::new(object, Health::Degraded, Reason::FaultInjected, text).suggest(stop);
        Some(cause.aside(format!("by {}", field("user")?)).aside(format!("ends in {}", span(left))))
    };
    engine.events(subject).filter(|event| event.reason() == "FaultInjected").filter_map(cause).collect()
}
