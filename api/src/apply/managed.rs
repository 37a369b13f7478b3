//! The entries of `metadata.managedFields`: reading, sorting, bounding and writing them.

use std::sync::LazyLock;

use json::{Value, json};

use super::set;
use super::versions::Effects;
use crate::Object;
use crate::kinds::seen::Seen;

/// How many managers that do not apply are told apart; the oldest are merged beyond that.
const MAX_UPDATE_MANAGERS: usize = 10;
const ANCIENT_CHANGES: &str = "ancient-changes";

/// Fields that nobody owns.
static UNOWNED: LazyLock<Object> = LazyLock::new(|| {
    let metadata = json!({".": {}, "f:name": {}, "f:namespace": {}, "f:creationTimestamp": {}, "f:selfLink": {},
        "f:uid": {}, "f:clusterName": {}, "f:generation": {}, "f:managedFields": {}, "f:resourceVersion": {}});
    match json!({"f:apiVersion": {}, "f:kind": {}, "f:metadata": metadata}) {
        Value::Object(set) => set,
        _ => Object::new(),
    }
});

/// Takes out of a set what nobody owns.
pub fn strip(fields: &mut Object) {
    set::subtract(fields, &UNOWNED);
}

/// Who owns fields, and through what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manager {
    pub name: String,
    pub applies: bool,
    pub api_version: String,
    pub subresource: String,
}

impl Manager {
    /// Whether both are the same manager; whoever applies is so in every version.
    pub fn is(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> (&str, bool, &str, &str) {
        (&self.name, self.applies, &self.subresource, if self.applies { "" } else { &self.api_version })
    }

    /// The order in which upstream's identifiers of managers stand.
    pub fn order(&self) -> (&str, bool, &str, &str) {
        (&self.name, !self.applies, &self.api_version, &self.subresource)
    }

    fn operation(&self) -> &'static str {
        if self.applies { "Apply" } else { "Update" }
    }
}

/// One manager's fields.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub manager: Manager,
    pub time: String,
    pub fields: Object,
}

/// All managers of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Managed(pub Vec<Entry>);

impl Managed {
    /// Reads `managedFields`; the error says what is wrong with an entry.
    pub fn decode(entries: Option<Value>) -> Result<Self, String> {
        let Some(Value::Array(entries)) = entries else { return Ok(Self::default()) };
        let mut entries: Vec<Entry> = entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?;
        // Of several entries of one manager the last counts.
        let (mut seen, mut last) = (Seen::new(), Vec::with_capacity(entries.len()));
        for entry in entries.iter().rev() {
            let identity = entry.manager.identity();
            last.push(!seen.contains(&identity));
            seen.push(identity);
        }
        entries.retain(|_| last.pop().unwrap_or_default());
        Ok(Self(entries))
    }

    pub fn position(&self, manager: &Manager) -> Option<usize> {
        self.0.iter().position(|entry| entry.manager.is(manager))
    }

    /// Takes fields that a write changed or removed from all managers.
    pub fn lose(&mut self, effects: &Effects) {
        for entry in &mut self.0 {
            let effect = effects.on(entry);
            set::subtract(&mut entry.fields, &effect.changed);
            set::subtract(&mut entry.fields, &effect.removed);
        }
        self.drop_empty();
    }

    /// Forgets the managers that own nothing.
    pub fn drop_empty(&mut self) {
        self.0.retain(|entry| !set::is_empty(&entry.fields));
    }

    /// Merges the oldest of too many managers that do not apply, per version.
    pub fn bound(&mut self) {
        let updaters = self.0.iter().filter(|entry| !entry.manager.applies).count();
        if updaters <= MAX_UPDATE_MANAGERS {
            return;
        }
        let (mut updaters, rest): (Vec<Entry>, Vec<Entry>) = self.0.drain(..).partition(|entry| !entry.manager.applies);
        self.0 = rest;
        updaters.sort_by(|a, b| (&a.time, a.manager.order()).cmp(&(&b.time, b.manager.order())));
        let mut buckets: Vec<(Entry, usize)> = Vec::new();
        let mut count = updaters.len();
        let mut updaters = updaters.into_iter();
        while count > MAX_UPDATE_MANAGERS {
            let Some(oldest) = updaters.next() else { break };
            let bucket = buckets.iter_mut().find(|(known, _)| known.manager.api_version == oldest.manager.api_version);
            match bucket {
                Some((bucket, merged)) => {
                    *merged += 1;
                    count -= 1;
                    bucket.manager.name = ANCIENT_CHANGES.to_owned();
                    bucket.manager.subresource.clear();
                    set::union(&mut bucket.fields, oldest.fields);
                    bucket.time = oldest.time;
                }
                None => buckets.push((oldest, 1)),
            }
        }
        self.0.extend(buckets.into_iter().map(|(bucket, _)| bucket));
        for updater in updaters {
            // An existing `ancient-changes` can sort after the managers that have just become one.
            match self.0.iter_mut().find(|entry| entry.manager.is(&updater.manager)) {
                Some(bucket) => set::union(&mut bucket.fields, updater.fields),
                None => self.0.push(updater),
            }
        }
    }

    /// The entries as they are stored; none when nobody owns anything.
    pub fn encode(mut self) -> Option<Value> {
        if self.0.is_empty() {
            return None;
        }
        self.0.sort_by(|a, b| {
            let (m, n) = (&a.manager, &b.manager);
            let earlier = m.operation().cmp(n.operation()).then_with(|| a.time.cmp(&b.time));
            let name = || m.name.cmp(&n.name).then_with(|| m.api_version.cmp(&n.api_version));
            earlier.then_with(name).then_with(|| m.subresource.cmp(&n.subresource))
        });
        Some(Value::Array(self.0.into_iter().map(encode_entry).collect()))
    }
}

fn decode_entry(mut entry: Value) -> Result<Entry, String> {
    let fields = entry.get_mut("fieldsV1").map(Value::take).unwrap_or_default();
    let mut text = |key: &str| match entry.get_mut(key).map(Value::take) {
        Some(Value::String(text)) => String::from(text),
        _ => String::new(),
    };
    let applies = match text("operation").as_str() {
        "Apply" => true,
        "Update" => false,
        other => return Err(format!("operation must be `Apply` or `Update`: {other}")),
    };
    let manager =
        Manager { name: text("manager"), applies, api_version: text("apiVersion"), subresource: text("subresource") };
    if manager.api_version.is_empty() {
        return Err("apiVersion must not be empty".to_owned());
    }
    match text("fieldsType").as_str() {
        "FieldsV1" => {}
        "" => return Err("missing fieldsType in managed fields entry".to_owned()),
        other => return Err(format!("invalid fieldsType in managed fields entry: {other}")),
    }
    let fields = match fields {
        Value::Null => Object::new(),
        Value::Object(fields) if set::is_valid(&fields) => fields,
        _ => return Err("error decoding set: not a FieldsV1 object".to_owned()),
    };
    Ok(Entry { manager, time: text("time"), fields })
}

fn encode_entry(entry: Entry) -> Value {
    let Entry { manager, time, fields } = entry;
    let operation = manager.operation();
    let mut out = Object::new();
    let mut text = |key: &str, value: String| {
        if !value.is_empty() {
            out.insert(key.to_owned(), Value::from(value));
        }
    };
    text("manager", manager.name);
    text("operation", operation.to_owned());
    text("apiVersion", manager.api_version);
    text("time", time);
    text("fieldsType", "FieldsV1".to_owned());
    text("subresource", manager.subresource);
    out.insert("fieldsV1", Value::Object(fields));
    Value::Object(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_managers_join_an_existing_bucket_that_sorts_after_them() {
        let entry = |name: String| {
            let fields = [(format!("f:{name}"), json!({}))].into_iter().collect();
            let manager = Manager { name, applies: false, api_version: "v1".to_owned(), subresource: String::new() };
            Entry { manager, time: String::new(), fields }
        };
        let names = (0..MAX_UPDATE_MANAGERS).map(|index| format!("a{index}")).chain([ANCIENT_CHANGES.to_owned()]);
        let mut managed = Managed(names.map(entry).collect());
        managed.bound();
        let buckets = managed.0.iter().filter(|entry| entry.manager.name == ANCIENT_CHANGES);
        assert_eq!(buckets.map(|bucket| bucket.fields.len()).collect::<Vec<_>>(), [3]);
    }
}
