//! The order of all writes, taken from the watches, and the checks that need nothing but that order.

use std::collections::BTreeMap;

use super::model::{Change, Event, History, Key, Kind, Outcome, Request, Stored, Watch};

/// The objects that exist at one position of the log.
type State = BTreeMap<Key, Stored>;

/// All events by revision. A *position* is the number of events that have happened.
pub struct Log {
    pub events: Vec<Event>,
    /// By position.
    states: Vec<State>,
}

impl Log {
    /// Merges the first watch without a selector of each kind. Fails if they are no valid sequence of changes.
    pub fn of(history: &History) -> Result<Self, String> {
        let mut first: BTreeMap<Kind, &Watch> = BTreeMap::new();
        for watch in history.watches.iter().filter(|watch| watch.value.is_none()) {
            first.entry(watch.kind).or_insert(watch);
        }
        let mut events: Vec<Event> = first.values().flat_map(|watch| watch.events.iter().copied()).collect();
        events.sort_by_key(|event| event.stored.revision);
        if let Some(pair) = events.windows(2).find(|pair| pair[0].stored.revision == pair[1].stored.revision) {
            return Err(format!("two events have one revision: {pair:?}"));
        }
        let (mut state, mut states) = (State::new(), vec![State::new()]);
        for event in &events {
            let before = match event.after() {
                Some(stored) => state.insert(event.key, stored),
                None => state.remove(&event.key),
            };
            let follows = match (event.change, before) {
                (Change::Added, before) => before.is_none(),
                (Change::Modified, before) => before.is_some(),
                (Change::Deleted, before) => before.is_some_and(|before| before.object == event.stored.object),
            };
            if !follows {
                return Err(format!("{event:?} cannot follow {before:?}"));
            }
            states.push(state.clone());
        }
        Ok(Self { events, states })
    }

    /// An object at a position.
    pub fn get(&self, position: usize, key: Key) -> Option<Stored> {
        self.states[position].get(&key).copied()
    }

    /// What a list returns at a position.
    pub fn list(&self, position: usize, kind: Kind, value: Option<u8>) -> Vec<(u8, Stored)> {
        let selected = self.states[position].iter().filter(|(key, stored)| key.kind == kind && selects(value, stored));
        selected.map(|(key, stored)| (key.name, *stored)).collect()
    }

    /// Checks that every watch has exactly its events, and that every list shows the state at its revision.
    pub fn check_watches_and_lists(&self, history: &History) -> Result<(), String> {
        for Watch { kind, value, events } in &history.watches {
            let expected: Vec<Event> = (0..self.events.len()).filter_map(|at| self.seen(at, *kind, *value)).collect();
            if let Some(at) = (0..events.len().max(expected.len())).find(|at| events.get(*at) != expected.get(*at)) {
                let (found, expected) = (events.get(at), expected.get(at));
                return Err(format!("a watch of {kind:?} with selector {value:?} has {found:?}, not {expected:?}"));
            }
        }
        for operation in &history.operations {
            let outcome = operation.response.as_ref().map(|response| &response.outcome);
            if let (Request::List(value), Some(Outcome::Items { revision, items })) = (operation.request, outcome) {
                let position = self.events.partition_point(|event| event.stored.revision <= *revision);
                let expected = self.list(position, operation.key.kind, value);
                if *items != expected {
                    return Err(format!("{operation:?} differs from the state at its revision: {expected:?}"));
                }
            }
        }
        Ok(())
    }

    /// The event that follows a position, as a watch with a selector sees it.
    fn seen(&self, position: usize, kind: Kind, value: Option<u8>) -> Option<Event> {
        let event = Some(self.events[position]).filter(|event| event.key.kind == kind)?;
        let selected = |stored: Option<Stored>| stored.filter(|stored| selects(value, stored));
        let (change, object) = match (selected(self.get(position, event.key)), selected(event.after())) {
            (None, None) => return None,
            (None, Some(after)) => (Change::Added, after.object),
            (Some(_), Some(after)) => (Change::Modified, after.object),
            (Some(before), None) => (Change::Deleted, before.object),
        };
        Some(Event { change, key: event.key, stored: Stored { object, ..event.stored } })
    }
}

fn selects(value: Option<u8>, stored: &Stored) -> bool {
    value.is_none_or(|value| value == stored.object.value)
}
