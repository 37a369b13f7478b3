//! The types that a view's field can have.

use std::fmt;
use std::marker::PhantomData;

use json::Value;

/// What a view can return. Reading never fails: an absent value, or one of another type, is empty.
pub trait Field<'a> {
    fn read(value: &'a Value) -> Self;
}

/// What a view can read its fields from.
pub trait Fields<'a>: Copy {
    /// Null if the field is absent.
    fn field(self, name: &str) -> &'a Value;
}

impl<'a> Fields<'a> for &'a Value {
    fn field(self, name: &str) -> &'a Value {
        &self[name]
    }
}

impl<'a> Fields<'a> for &'a json::Map {
    fn field(self, name: &str) -> &'a Value {
        self.get(name).unwrap_or(&Value::Null)
    }
}

/// A value that a view returns as an `Option`.
pub trait Scalar<'a>: Sized {
    /// `None` if the value is absent or has another type.
    fn from_json(value: &'a Value) -> Option<Self>;
}

impl<'a> Field<'a> for &'a Value {
    fn read(value: &'a Value) -> Self {
        value
    }
}

impl<'a> Field<'a> for &'a str {
    fn read(value: &'a Value) -> Self {
        value.as_str().unwrap_or_default()
    }
}

impl Field<'_> for bool {
    fn read(value: &Value) -> Self {
        value.as_bool().unwrap_or_default()
    }
}

impl<'a, T: Scalar<'a>> Field<'a> for Option<T> {
    fn read(value: &'a Value) -> Self {
        T::from_json(value)
    }
}

macro_rules! scalars {
    ($($type:ty => $method:ident),*) => {$(
        impl<'a> Scalar<'a> for $type {
            fn from_json(value: &'a Value) -> Option<Self> {
                value.$method()
            }
        }
    )*};
}

scalars!(&'a str => as_str, bool => as_bool, i64 => as_i64, u64 => as_u64, f64 => as_f64);

/// A port's number or name, or a count or percentage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntOrString<'a> {
    Int(i64),
    String(&'a str),
}

impl<'a> Scalar<'a> for IntOrString<'a> {
    fn from_json(value: &'a Value) -> Option<Self> {
        value.as_i64().map(Self::Int).or(value.as_str().map(Self::String))
    }
}

impl fmt::Display for IntOrString<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => number.fmt(f),
            Self::String(text) => text.fmt(f),
        }
    }
}

/// A JSON array of `T`.
#[derive(Clone, Copy)]
pub struct List<'a, T>(&'a Value, PhantomData<T>);

impl<'a, T> Field<'a> for List<'a, T> {
    fn read(value: &'a Value) -> Self {
        Self(value, PhantomData)
    }
}

impl<'a, T: Field<'a>> List<'a, T> {
    /// The JSON behind the list. Null if the list is absent.
    pub fn json(self) -> &'a Value {
        self.0
    }

    /// The items as JSON.
    pub fn as_slice(&self) -> &'a [Value] {
        self.0.as_array().map_or(&[], Vec::as_slice)
    }

    pub fn iter(self) -> <Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    pub fn get(self, index: usize) -> Option<T> {
        self.as_slice().get(index).map(T::read)
    }

    pub fn first(self) -> Option<T> {
        self.get(0)
    }

    pub fn len(&self) -> usize {
        self.as_slice().len()
    }

    pub fn is_empty(&self) -> bool {
        self.as_slice().is_empty()
    }
}

impl<'a> List<'a, &'a str> {
    pub fn contains(self, text: &str) -> bool {
        self.iter().any(|item| item == text)
    }
}

impl<'a, T: Field<'a>> IntoIterator for List<'a, T> {
    type Item = T;
    type IntoIter = std::iter::Map<std::slice::Iter<'a, Value>, fn(&'a Value) -> T>;

    fn into_iter(self) -> Self::IntoIter {
        self.as_slice().iter().map(T::read)
    }
}

/// A JSON object whose keys are data, such as labels, with values of `T`.
#[derive(Clone, Copy)]
pub struct Map<'a, T>(&'a Value, PhantomData<T>);

impl<'a, T> Field<'a> for Map<'a, T> {
    fn read(value: &'a Value) -> Self {
        Self(value, PhantomData)
    }
}

impl<'a, T: Field<'a>> Map<'a, T> {
    /// The JSON behind the map. Null if the map is absent.
    pub fn json(self) -> &'a Value {
        self.0
    }

    /// `None` if the key is absent or its value is null.
    pub fn get(self, key: &str) -> Option<T> {
        self.0.get(key).filter(|value| !value.is_null()).map(T::read)
    }

    pub fn contains_key(self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The entries, ordered by key.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, T)> + Clone {
        self.0.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), T::read(value)))
    }

    pub fn keys(self) -> impl Iterator<Item = &'a str> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn len(&self) -> usize {
        self.0.as_object().map_or(0, json::Map::len)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
