//! Warns of fields that the API accepts and that have no effect, when a write sets or changes them.

mod table;

use std::collections::HashMap;
use std::sync::LazyLock;

use api::{Object, Path};
use json::Value;
use smallvec::SmallVec;

use table::EMBEDDED;
pub use table::{FIELDS, Unsupported};

/// Occurs in each of these warnings, and in none of kube-apiserver's.
pub const MARKER: &str = "is not supported by Coxswain";

/// One part of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Field(&'static str),
    /// Each item of the list in this field.
    Items(&'static str),
    /// A key of a map, such as an annotation.
    Key(&'static str),
}

/// Where an unsupported field occurs in a kind.
pub struct Location {
    /// From the object's root. The last step is never [`Step::Items`].
    pub steps: Vec<Step>,
    field: &'static Unsupported,
}

/// The locations of all [`FIELDS`], by kind. It also has entries for the embedded types, such as `Pod spec`.
pub static LOCATIONS: LazyLock<HashMap<&'static str, Vec<Location>>> = LazyLock::new(|| {
    let types = FIELDS.iter().flat_map(|field| field.types.iter().copied());
    types.chain(EMBEDDED.iter().map(|embedded| embedded.parent)).map(|name| (name, locations(name))).collect()
});

fn locations(type_name: &str) -> Vec<Location> {
    let mut found = Vec::new();
    for field in FIELDS.iter().filter(|field| field.types.contains(&type_name)) {
        found.extend(field.paths.iter().map(|path| Location { steps: parse(path), field }));
    }
    for embedded in EMBEDDED.iter().filter(|embedded| embedded.parent == type_name) {
        for Location { steps, field } in locations(embedded.child) {
            found.push(Location { steps: [parse(embedded.path), steps].concat(), field });
        }
    }
    found
}

fn parse(path: &'static str) -> Vec<Step> {
    let keyed = path.strip_suffix(']').and_then(|path| path.rsplit_once('[')).filter(|(_, key)| !key.is_empty());
    let fields = keyed.map_or(path, |(fields, _)| fields).split('.');
    let fields = fields.map(|name| name.strip_suffix("[]").map_or(Step::Field(name), Step::Items));
    fields.chain(keyed.map(|(_, key)| Step::Key(key))).collect()
}

/// The warnings for a write of a built-in kind, at most one for each location. Call it before the kind's `prepare`
/// hook, which drops some of the fields.
pub(crate) fn warnings(kind: &str, subresource: &str, new: &Object, old: Option<&Object>) -> Vec<String> {
    let written: &[Step] = match subresource {
        "" => &[],
        "status" => &[Step::Field("status")],
        "ephemeralcontainers" => &[Step::Field("spec"), Step::Items("ephemeralContainers")],
        _ => return Vec::new(),
    };
    let warning = |location: &Location| {
        let uses = location.uses(new);
        if uses.is_empty() {
            return None;
        }
        let stored = old.map(|old| location.uses(old)).unwrap_or_default();
        let is_changed = |(n, found): &(usize, &Use<'_>)| stored.get(*n).is_none_or(|old| old.value != found.value);
        let (_, changed) = uses.iter().enumerate().find(is_changed)?;
        Some(format!("{kind} {} {MARKER}: {}", location.path(&changed.indexes), location.field.consequence))
    };
    let locations = LOCATIONS.get(kind).into_iter().flatten();
    locations.filter(|location| location.steps.starts_with(written)).filter_map(warning).collect()
}

/// The position in each list on the way to a field.
type Indexes = SmallVec<usize, 2>;

/// A value that asks for something unsupported.
struct Use<'a> {
    indexes: Indexes,
    value: &'a Value,
}

impl Location {
    fn uses<'a>(&self, object: &'a Object) -> Vec<Use<'a>> {
        let mut found = Vec::new();
        self.search(object, &self.steps, &mut Indexes::new(), &mut found);
        found
    }

    fn search<'a>(&self, parent: &'a Object, steps: &[Step], indexes: &mut Indexes, found: &mut Vec<Use<'a>>) {
        let Some((step, rest)) = steps.split_first() else { return };
        let (Step::Field(name) | Step::Items(name) | Step::Key(name)) = step;
        let Some(value) = parent.get(name) else { return };
        if rest.is_empty() {
            if (self.field.applies)(parent, value) {
                found.push(Use { indexes: indexes.clone(), value });
            }
        } else if let Some(child) = value.as_object() {
            self.search(child, rest, indexes, found);
        } else {
            for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                let Some(item) = item.as_object() else { continue };
                indexes.push(index);
                self.search(item, rest, indexes, found);
                indexes.pop();
            }
        }
    }

    fn path(&self, indexes: &[usize]) -> Path {
        let mut indexes = indexes.iter().copied();
        self.steps.iter().fold(Path::root(), |path, step| match step {
            Step::Field(name) => path.child(name),
            Step::Items(name) => path.child(name).index(indexes.next().unwrap_or(0)),
            Step::Key(key) => path.key(key),
        })
    }
}
