//! The extra step of a watch whose resource has a conversion webhook: events are converted in batches before they are
//! filtered and rendered. Only this watcher waits for the webhook.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use api::Status;
use bytes::Bytes;

use super::state::{Place, State};
use crate::cache::{Cached, Change, FellOut, RingEvent, View};
use crate::conversion::{self, BATCH_OBJECTS};
use crate::rows::Row;
use crate::server::Shared;

/// A batch is rendered as one chunk, so it takes no more events once it has this size.
const BATCH_BYTES: usize = 1 << 20;

/// A batch of events that is being converted.
pub struct Converting {
    pub events: Pin<Box<dyn Future<Output = Result<Vec<RingEvent>, Status>> + Send>>,
    /// The watcher has seen everything up to this revision once the batch is sent.
    pub revision: i64,
    pub next: State,
}

/// Collects the events that a view may see.
struct Batch<'a> {
    view: &'a View,
    events: Vec<RingEvent>,
    bytes: usize,
    revision: i64,
}

impl Batch<'_> {
    fn is_full(&self) -> bool {
        self.events.len() >= BATCH_OBJECTS || self.bytes >= BATCH_BYTES
    }

    /// The events of one revision stay together, because a watch resumes between revisions.
    fn takes(&self, event: &RingEvent) -> bool {
        !self.is_full() || event.revision == self.revision
    }

    fn push(&mut self, event: &RingEvent) {
        self.revision = self.revision.max(event.revision);
        if self.view.matches_key(&event.object) {
            self.bytes += event.object.wire.len();
            self.events.push(event.clone());
        }
    }

    fn take_initial(&mut self, objects: &mut impl Iterator<Item = Arc<Cached>>) {
        while !self.is_full()
            && let Some(object) = objects.next()
        {
            let revision = self.revision;
            self.push(&RingEvent { revision, change: Change::Added, frame: Bytes::new(), object, previous: None });
        }
    }

    fn take_missed(&mut self, events: &mut VecDeque<RingEvent>) {
        while let Some(event) = events.pop_front_if(|event| self.takes(event)) {
            self.push(&event);
        }
    }

    /// Returns how many events of the ring it has passed.
    fn take_live(&mut self, row: &Row, position: u64) -> Result<u64, FellOut> {
        row.cache.with_ring(|ring| {
            let mut passed = 0;
            for event in ring.from(position)? {
                // The ring is locked, so events that the view does not see count towards the limit too.
                if !self.takes(event) || (passed >= 4 * BATCH_OBJECTS && event.revision != self.revision) {
                    break;
                }
                self.push(event);
                passed += 1;
            }
            Ok(passed as u64)
        })
    }
}

/// If the state has events to send, moves a batch of them into [`State::Converting`]. `revision` is the one that the
/// watcher has reached. Returns false if the watcher is at the end of the ring.
pub fn start(server: &Arc<Shared>, row: &Arc<Row>, view: &View, state: &mut State, revision: i64) -> bool {
    let mut batch = Batch { view, events: Vec::new(), bytes: 0, revision };
    match state {
        State::Initial { objects, .. } if objects.len() > 0 => batch.take_initial(objects),
        State::Missed { events, .. } if !events.is_empty() => batch.take_missed(events),
        State::Live { position } => match batch.take_live(row, *position) {
            Ok(0) => return false,
            Ok(passed) => *position += passed,
            Err(FellOut) => {
                *state = State::at(server, &row.cache, view, Place::History(revision));
                return true;
            }
        },
        _ => return true,
    }
    let events = Box::pin(convert(server.clone(), row.clone(), batch.events, view.selects_by_content()));
    let next = std::mem::replace(state, State::Done);
    *state = State::Converting(Box::new(Converting { events, revision: batch.revision, next }));
    true
}

/// An event's previous object matters only if an object can enter and leave the selection.
async fn convert(
    server: Arc<Shared>,
    row: Arc<Row>,
    mut events: Vec<RingEvent>,
    with_previous: bool,
) -> Result<Vec<RingEvent>, Status> {
    fn objects(events: &mut [RingEvent], with_previous: bool) -> impl Iterator<Item = &mut Arc<Cached>> {
        events.iter_mut().flat_map(move |event| {
            std::iter::once(&mut event.object).chain(event.previous.as_mut().filter(|_| with_previous))
        })
    }
    let mut converted: Vec<_> = objects(&mut events, with_previous).map(|object| object.clone()).collect();
    conversion::entries(&server, &row, &mut converted).await?;
    objects(&mut events, with_previous).zip(converted).for_each(|(object, converted)| *object = converted);
    Ok(events)
}
