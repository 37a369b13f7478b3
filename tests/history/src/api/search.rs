//! Searches depth-first for an order of the operations that explains every response and every event.
//!
//! An operation may start once all that ended before it was sent are done. Each event must be the write of one started
//! operation. Steps that write nothing need no choice: an operation keeps the set of all stages that it may be in.

use std::collections::HashSet;

use super::Violation;
use super::events::Log;
use super::model::{Event, History, Object, Operation, Outcome, Request, Stored};
use super::rules::{self, Effect, Stage, Step};

/// A valid history needs a few nodes for each operation. An invalid one can need exponentially many.
const MAX_NODES: usize = 50_000;

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Node {
    position: usize,
    /// How many operations have started, in the order in which they were sent.
    started: usize,
    running: Vec<Running>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Running {
    operation: usize,
    stages: Vec<Stage>,
}

struct Search<'a> {
    operations: Vec<&'a Operation>,
    /// For each operation, the last position at which it can end.
    limits: Vec<usize>,
    log: &'a Log,
}

/// Succeeds if some order explains the history.
pub fn run(history: &History, log: &Log) -> Result<(), Violation> {
    let mut operations: Vec<&Operation> = history.operations.iter().collect();
    operations.sort_by_key(|operation| operation.sent_at);
    let limits = operations.iter().map(|operation| last_position(operation, log).unwrap_or(usize::MAX)).collect();
    let search = Search { operations, limits, log };
    let (mut stack, mut visited, mut furthest) = (vec![Node::default()], HashSet::new(), Node::default());
    while let Some(mut node) = stack.pop() {
        search.settle(&mut node);
        if node.position == log.events.len() && search.first_to_end(&node).is_none() {
            return Ok(());
        }
        if !visited.insert(node.clone()) {
            continue;
        }
        if (node.started, node.position) >= (furthest.started, furthest.position) {
            furthest = node.clone();
        }
        if visited.len() > MAX_NODES {
            return Err(Violation::Undecided(search.report(&furthest)));
        }
        stack.extend(search.successors(&node).into_iter().rev());
    }
    Err(Violation::Unexplained(search.report(&furthest)))
}

/// The last position at which an object has the revision that the operation returned.
fn last_position(operation: &Operation, log: &Log) -> Option<usize> {
    let Outcome::Version { revision, object, .. } = operation.response.as_ref()?.outcome else { return None };
    if object.is_some_and(|object| rules::is_finalized(&object)) {
        return None;
    }
    (0..=log.events.len()).rfind(|at| log.get(*at, operation.key).is_some_and(|stored| stored.revision == revision))
}

impl Search<'_> {
    /// An unfinished operation that could not end after the next event. Without this bound, requests with an unknown
    /// outcome could explain event after event beyond a wrong choice.
    fn holding_back(&self, node: &Node) -> Option<usize> {
        let running = node.running.iter().map(|running| running.operation);
        running.chain(node.started..self.operations.len()).find(|at| self.limits[*at] <= node.position)
    }

    /// The running operation whose response came first, with that time. No operation sent later may start.
    fn first_to_end(&self, node: &Node) -> Option<(u64, usize)> {
        let end = |at: usize| Some((self.operations[at].response.as_ref()?.received_at, at));
        node.running.iter().filter_map(|running| end(running.operation)).min()
    }

    /// Takes every step that excludes no other: starts operations, adds stages, and ends those that cannot write.
    fn settle(&self, node: &mut Node) {
        loop {
            while let Some(next) = self.operations.get(node.started)
                && self.first_to_end(node).is_none_or(|(end, _)| next.sent_at <= end)
            {
                node.running.push(Running { operation: node.started, stages: vec![Stage::Start] });
                node.started += 1;
            }
            let (position, before) = (node.position, node.running.len());
            node.running.retain_mut(|running| {
                self.add_stages(running, position);
                let operation = self.operations[running.operation];
                // A deletion's response has no revision, so a later event may be its write.
                matches!(operation.request, Request::Delete(_)) || !self.can_end(operation, Stage::Start, position)
            });
            if node.running.len() == before {
                return;
            }
        }
    }

    fn steps(&self, operation: &Operation, stage: Stage, position: usize) -> Vec<Step> {
        let next_revision = self.log.events.get(position).map_or(0, |event| event.stored.revision);
        let current = self.log.get(position, operation.key);
        rules::steps(&operation.request, operation.key.kind, stage, current, next_revision)
    }

    /// The stages that follow `stage` without a write.
    fn without_write(&self, operation: &Operation, stage: Stage, position: usize) -> Vec<Stage> {
        let current = self.log.get(position, operation.key).map(|stored| stored.object);
        let changes_nothing = |step: &Step| match step.effect {
            Effect::None => true,
            Effect::Put(object) => current == Some(object),
            Effect::Remove => false,
        };
        self.steps(operation, stage, position).into_iter().filter(changes_nothing).map(|step| step.next).collect()
    }

    fn add_stages(&self, running: &mut Running, position: usize) {
        let mut at = 0;
        while let Some(stage) = running.stages.get(at) {
            for next in self.without_write(self.operations[running.operation], *stage, position) {
                if !matches!(next, Stage::Done(_)) && !running.stages.contains(&next) {
                    running.stages.push(next);
                }
            }
            at += 1;
        }
    }

    /// Whether the operation gets its response from `stage` without a write.
    fn can_end(&self, operation: &Operation, stage: Stage, position: usize) -> bool {
        match (operation.request, operation.response.as_ref().map(|response| &response.outcome)) {
            (_, None) => false,
            (Request::List(value), Some(Outcome::Items { items, .. })) => {
                *items == self.log.list(position, operation.key.kind, value)
            }
            _ => {
                let current = self.log.get(position, operation.key);
                self.without_write(operation, stage, position).iter().any(|next| fits(operation, stage, *next, current))
            }
        }
    }

    /// The nodes after one choice, the likeliest first.
    fn successors(&self, node: &Node) -> Vec<Node> {
        let (mut writes, mut ends, mut unknown_writes) = (Vec::new(), Vec::new(), Vec::new());
        let next_event = self.log.events.get(node.position).filter(|_| self.holding_back(node).is_none());
        for (at, running) in node.running.iter().enumerate() {
            let operation = self.operations[running.operation];
            let moved = |position: usize, next: Option<Stage>| {
                let mut node = Node { position, ..node.clone() };
                match next {
                    Some(Stage::Done(_)) | None => drop(node.running.remove(at)),
                    Some(stage) => node.running[at].stages = vec![stage],
                }
                node
            };
            if running.stages.iter().any(|stage| self.can_end(operation, *stage, node.position)) {
                ends.push(moved(node.position, None));
            }
            let Some(event) = next_event.filter(|event| event.key == operation.key) else { continue };
            let after = event.after();
            for stage in &running.stages {
                for Step { effect, next } in self.steps(operation, *stage, node.position) {
                    let is_event = match (effect, after) {
                        (Effect::Put(object), Some(after)) => {
                            let is_new = self.log.get(node.position, event.key).is_none();
                            after.object == Object { uid: if is_new { after.object.uid } else { object.uid }, ..object }
                        }
                        (Effect::Remove, None) => true,
                        _ => false,
                    };
                    if is_event && operation.response.is_none() {
                        unknown_writes.push(moved(node.position + 1, Some(next)));
                    } else if is_event && (!matches!(next, Stage::Done(_)) || fits(operation, *stage, next, after)) {
                        writes.push(moved(node.position + 1, Some(next)));
                    }
                }
            }
        }
        [writes, ends, unknown_writes].concat()
    }

    /// Describes the next event, and the operations that are still running with the events of their objects.
    fn report(&self, node: &Node) -> String {
        let (past, future) = self.log.events.split_at(node.position);
        let mut lines = vec![format!("the next event is {:?}", future.first())];
        lines.extend(self.holding_back(node).map(|at| format!("it must come after {:?}", self.operations[at])));
        let running = node.running.iter().map(|running| self.operations[running.operation]);
        for operation in running.filter(|operation| operation.response.is_some()) {
            lines.push(format!("running: {operation:?}"));
            let of_object = |event: &&Event| event.key == operation.key;
            lines.extend(past.iter().rfind(of_object).map(|event| format!("  its object's last event: {event:?}")));
            lines.extend(future.iter().find(of_object).map(|event| format!("  its object's next event: {event:?}")));
        }
        lines.join("\n")
    }
}

/// Whether a step from `stage` to `next`, which leaves the object as `after`, gives the operation's response.
fn fits(operation: &Operation, stage: Stage, next: Stage, after: Option<Stored>) -> bool {
    let (Stage::Done(expected), Some(response)) = (next, &operation.response) else { return false };
    match &response.outcome {
        Outcome::Finished => true,
        Outcome::Code(code) => *code == expected,
        // An update that removes the object returns a state that was never stored.
        Outcome::Version { code, .. } if matches!(stage, Stage::Removing { .. }) => *code == expected,
        Outcome::Version { code, revision, object } => {
            let is_after = |after: Stored| after.revision == *revision && object.is_none_or(|it| it == after.object);
            *code == expected && after.is_some_and(is_after)
        }
        Outcome::Items { .. } => false,
    }
}
