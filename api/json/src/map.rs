//! The fields of a JSON object, sorted by their names.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::{fmt, mem, ops, slice, vec};

use either::Either::{self, Left, Right};

use crate::{Key, Value};

/// Up to so many fields, comparing all for equality beats halving by order.
const FEW: usize = 32;

/// Up to so many fields a map is one piece of memory. Beyond that each new field would move too many others: what a
/// stranger sends may have a hundred thousand.
const MOST_FLAT: usize = 128;

/// A JSON object. Its fields are in the order of their names, byte by byte.
#[derive(Clone)]
pub struct Map(Fields);

#[derive(Clone)]
enum Fields {
    Flat(Vec<(Key, Value)>),
    Tree(Box<BTreeMap<Key, Value>>),
}

use Fields::{Flat, Tree};

impl Map {
    pub const fn new() -> Self {
        Self(Flat(Vec::new()))
    }

    /// With room for so many fields.
    pub fn with_capacity(fields: usize) -> Self {
        Self(Flat(Vec::with_capacity(fields.min(MOST_FLAT))))
    }

    /// Takes fields in any order; of those with one name the last counts.
    pub fn of(mut fields: Vec<(Key, Value)>) -> Self {
        if fields.len() > MOST_FLAT {
            return Self(Tree(Box::new(fields.into_iter().collect())));
        }
        if !fields.is_sorted_by(|a, b| compare_keys(&a.0, &b.0).is_lt()) {
            fields.sort_by(|a, b| compare_keys(&a.0, &b.0));
            // The last of equals is moved to the place of the first, which stays.
            fields.dedup_by(|later, kept| {
                let same = later.0 == kept.0;
                if same {
                    mem::swap(later, kept);
                }
                same
            });
        }
        Self(Flat(fields))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Flat(fields) => fields.len(),
            Tree(fields) => fields.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub fn get(&self, key: &str) -> Option<&Value> {
        match &self.0 {
            Flat(fields) => find(fields, key).map(|at| &fields[at].1),
            Tree(fields) => fields.get(key),
        }
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        match &mut self.0 {
            Flat(fields) => find(fields, key).map(|at| &mut fields[at].1),
            Tree(fields) => fields.get_mut(key),
        }
    }

    /// Sets a field; returns what it was.
    pub fn insert(&mut self, key: impl Into<Key> + AsRef<str>, value: Value) -> Option<Value> {
        self.make_room();
        let fields = match &mut self.0 {
            Flat(fields) => fields,
            Tree(fields) => return fields.insert(key.into(), value),
        };
        match place(fields, key.as_ref()) {
            Ok(at) => Some(mem::replace(&mut fields[at].1, value)),
            Err(at) => {
                fields.insert(at, (key.into(), value));
                None
            }
        }
    }

    /// Makes a tree of a map that is about to become too large for a flat one.
    fn make_room(&mut self) {
        if let Flat(fields) = &mut self.0
            && fields.len() >= MOST_FLAT
        {
            self.0 = Tree(Box::new(mem::take(fields).into_iter().collect()));
        }
    }

    pub fn remove(&mut self, key: &str) -> Option<Value> {
        self.remove_entry(key).map(|(_, value)| value)
    }

    pub fn remove_entry(&mut self, key: &str) -> Option<(Key, Value)> {
        match &mut self.0 {
            Flat(fields) => find(fields, key).map(|at| fields.remove(at)),
            Tree(fields) => fields.remove_entry(key),
        }
    }

    pub fn entry(&mut self, key: impl Into<Key> + AsRef<str>) -> Entry<'_> {
        let at = match &self.0 {
            Flat(fields) => place(fields, key.as_ref()),
            Tree(fields) => {
                if fields.contains_key(key.as_ref()) {
                    Ok(0)
                } else {
                    Err(0)
                }
            }
        };
        let (is_there, at) = (at.is_ok(), at.unwrap_or_else(|at| at));
        let place = Place { map: self, at, key: key.into() };
        if is_there { Entry::Occupied(Occupied(place)) } else { Entry::Vacant(Vacant(place)) }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&Key, &mut Value) -> bool) {
        match &mut self.0 {
            Flat(fields) => fields.retain_mut(|(name, value)| keep(name, value)),
            Tree(fields) => fields.retain(keep),
        }
    }

    /// Moves all fields of another object here; they win over those of the same name.
    pub fn append(&mut self, other: &mut Self) {
        self.extend(mem::take(other));
    }

    pub fn iter(&self) -> Iter<'_> {
        match &self.0 {
            Flat(fields) => Left(fields.iter().map(pair)),
            Tree(fields) => Right(fields.iter()),
        }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_> {
        match &mut self.0 {
            Flat(fields) => Left(fields.iter_mut().map(pair_mut)),
            Tree(fields) => Right(fields.iter_mut()),
        }
    }

    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Key> + DoubleEndedIterator + Clone {
        self.iter().map(|(name, _)| name)
    }

    pub fn values(&self) -> impl ExactSizeIterator<Item = &Value> + DoubleEndedIterator + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl ExactSizeIterator<Item = &mut Value> + DoubleEndedIterator {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn into_values(self) -> impl ExactSizeIterator<Item = Value> + DoubleEndedIterator {
        self.into_iter().map(|(_, value)| value)
    }
}

fn find(fields: &[(Key, Value)], key: &str) -> Option<usize> {
    if fields.len() > FEW {
        return place(fields, key).ok();
    }
    // Names of one length mostly differ in their last letter, which spares a call.
    let (key, last) = (key.as_bytes(), key.as_bytes().last());
    fields.iter().position(|(name, _)| {
        let name = name.as_bytes();
        name.len() == key.len() && name.last() == last && name == key
    })
}

/// The order of `str`. Most keys differ in their first byte, which spares a call of `memcmp`.
#[inline]
pub fn compare_keys(a: &str, b: &str) -> Ordering {
    a.as_bytes().first().cmp(&b.as_bytes().first()).then_with(|| a.cmp(b))
}

/// Where a field is, or belongs.
fn place(fields: &[(Key, Value)], key: &str) -> Result<usize, usize> {
    match fields.last() {
        Some((last, _)) if compare_keys(last, key).is_ge() => {
            fields.binary_search_by(|(name, _)| compare_keys(name, key))
        }
        _ => Err(fields.len()),
    }
}

fn pair(field: &(Key, Value)) -> (&Key, &Value) {
    (&field.0, &field.1)
}

fn pair_mut(field: &mut (Key, Value)) -> (&Key, &mut Value) {
    (&field.0, &mut field.1)
}

type Mapped<I, T, U> = std::iter::Map<I, fn(T) -> U>;

pub type Iter<'a> = Either<
    Mapped<slice::Iter<'a, (Key, Value)>, &'a (Key, Value), (&'a Key, &'a Value)>,
    std::collections::btree_map::Iter<'a, Key, Value>,
>;

pub type IterMut<'a> = Either<
    Mapped<slice::IterMut<'a, (Key, Value)>, &'a mut (Key, Value), (&'a Key, &'a mut Value)>,
    std::collections::btree_map::IterMut<'a, Key, Value>,
>;

pub type IntoIter = Either<vec::IntoIter<(Key, Value)>, std::collections::btree_map::IntoIter<Key, Value>>;

impl Default for Map {
    fn default() -> Self {
        Self::new()
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|field| field.hash(state));
    }
}

impl fmt::Debug for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Into<Key>> FromIterator<(K, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (K, Value)>>(fields: I) -> Self {
        Self::of(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }
}

impl<K: Into<Key>> Extend<(K, Value)> for Map {
    fn extend<I: IntoIterator<Item = (K, Value)>>(&mut self, fields: I) {
        let fields = fields.into_iter().map(|(name, value)| (name.into(), value));
        match &mut self.0 {
            Flat(known) => {
                let mut all = mem::take(known);
                all.extend(fields);
                *self = Self::of(all);
            }
            Tree(known) => known.extend(fields),
        }
    }
}

impl IntoIterator for Map {
    type Item = (Key, Value);
    type IntoIter = IntoIter;

    fn into_iter(self) -> IntoIter {
        match self.0 {
            Flat(fields) => Left(fields.into_iter()),
            Tree(fields) => Right(fields.into_iter()),
        }
    }
}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a Key, &'a Value);
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Map {
    type Item = (&'a Key, &'a mut Value);
    type IntoIter = IterMut<'a>;

    fn into_iter(self) -> IterMut<'a> {
        self.iter_mut()
    }
}

impl<Q: Borrow<str> + ?Sized> ops::Index<&Q> for Map {
    type Output = Value;

    /// Null for what is not there.
    fn index(&self, key: &Q) -> &Value {
        self.get(key.borrow()).unwrap_or(&Value::Null)
    }
}

impl<Q: Borrow<str> + ?Sized> ops::IndexMut<&Q> for Map {
    fn index_mut(&mut self, key: &Q) -> &mut Value {
        self.entry(key.borrow()).or_insert(Value::Null)
    }
}

/// A field that is there or not.
pub enum Entry<'a> {
    Vacant(Vacant<'a>),
    Occupied(Occupied<'a>),
}

pub struct Vacant<'a>(Place<'a>);

pub struct Occupied<'a>(Place<'a>);

struct Place<'a> {
    map: &'a mut Map,
    /// Where it is in a flat map.
    at: usize,
    key: Key,
}

impl<'a> Entry<'a> {
    pub fn or_insert(self, value: Value) -> &'a mut Value {
        self.or_insert_with(|| value)
    }

    pub fn or_insert_with(self, value: impl FnOnce() -> Value) -> &'a mut Value {
        match self {
            Self::Vacant(vacant) => vacant.insert(value()),
            Self::Occupied(occupied) => occupied.into_mut(),
        }
    }
}

impl<'a> Vacant<'a> {
    pub fn insert(self, value: Value) -> &'a mut Value {
        let Place { map, at, key } = self.0;
        map.make_room();
        match &mut map.0 {
            Flat(fields) => {
                fields.insert(at, (key, value));
                &mut fields[at].1
            }
            Tree(fields) => fields.entry(key).or_insert(value),
        }
    }
}

impl<'a> Occupied<'a> {
    pub fn get(&self) -> &Value {
        match &self.0.map.0 {
            Flat(fields) => &fields[self.0.at].1,
            Tree(fields) => &fields[self.0.key.as_str()],
        }
    }

    pub fn get_mut(&mut self) -> &mut Value {
        match &mut self.0.map.0 {
            Flat(fields) => &mut fields[self.0.at].1,
            Tree(fields) => fields.entry(self.0.key.clone()).or_default(),
        }
    }

    pub fn into_mut(self) -> &'a mut Value {
        match &mut self.0.map.0 {
            Flat(fields) => &mut fields[self.0.at].1,
            Tree(fields) => fields.entry(self.0.key).or_default(),
        }
    }

    pub fn insert(&mut self, value: Value) -> Value {
        mem::replace(self.get_mut(), value)
    }

    pub fn remove(self) -> Value {
        self.0.map.remove(&self.0.key).unwrap_or_default()
    }
}
