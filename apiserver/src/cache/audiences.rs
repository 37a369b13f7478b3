//! Lets watchers with the same selection and encoding share the events that one of them has rendered.
//!
//! The ring holds whole objects as JSON. The informers of client-go ask for protobuf, and every kubelet watches
//! Services with the same selector.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::ring::Joined;

/// The last events that a member rendered.
struct Rendered {
    /// The ring position of the first, and the ring's end at that time.
    span: (u64, u64),
    events: Joined,
}

type Slot = Arc<Mutex<Option<Rendered>>>;
type ByKey = HashMap<Arc<str>, (usize, Slot)>;

/// The audiences of one resource, each with its number of members.
#[derive(Default)]
pub struct Audiences(Arc<Mutex<ByKey>>);

/// One watcher's membership. An audience ends with its last member.
pub struct Audience {
    all: Audiences,
    key: Arc<str>,
    slot: Slot,
}

impl Audiences {
    /// Watchers with equal keys must render equal bytes for every event.
    pub fn join(&self, key: Arc<str>) -> Audience {
        let mut all = self.0.lock();
        let (members, slot) = all.entry(key.clone()).or_default();
        *members += 1;
        Audience { all: Self(self.0.clone()), key, slot: slot.clone() }
    }
}

impl Audience {
    /// The events from `position` on, if a member rendered them while the ring ended at `end`. Otherwise it calls
    /// `render`, without a lock.
    pub fn events<E>(&self, position: u64, end: u64, render: impl FnOnce() -> Result<Joined, E>) -> Result<Joined, E> {
        // The map has one reference, and each member another.
        let is_alone = Arc::strong_count(&self.slot) <= 2;
        if is_alone || position >= end {
            return render();
        }
        if let Some(rendered) = self.slot.lock().as_ref().filter(|rendered| rendered.span == (position, end)) {
            return Ok(rendered.events.clone());
        }
        let events = render()?;
        *self.slot.lock() = Some(Rendered { span: (position, end), events: events.clone() });
        Ok(events)
    }
}

impl Drop for Audience {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        let Some((members, _)) = all.get_mut(&self.key) else { return };
        *members -= 1;
        if *members == 0 {
            all.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_span_of_the_same_audience_is_shared() {
        let audiences = Audiences::default();
        let [first, second, other, _] = ["a", "a", "b", "b"].map(|key| audiences.join(key.into()));
        let chunk = |audience: &Audience, position, end, own: &'static str| {
            let render = || Ok::<_, ()>(Joined { chunk: own.into(), ..Joined::default() });
            audience.events(position, end, render).map(|events| events.chunk)
        };
        assert_eq!(chunk(&first, 1, 3, "first"), Ok("first".into()));
        assert_eq!(chunk(&second, 1, 3, "second"), Ok("first".into()));
        assert_eq!(chunk(&other, 1, 3, "other"), Ok("other".into()));
        assert_eq!(chunk(&second, 1, 4, "longer"), Ok("longer".into()));
        assert_eq!(chunk(&first, 2, 4, "later"), Ok("later".into()));
        drop((first, second, other));
        assert!(audiences.0.lock().is_empty());
    }
}
