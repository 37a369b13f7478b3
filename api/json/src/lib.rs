//! JSON as the API server works with it: `serde_json`'s reading, writing and manners, with objects that lie flat.
//!
//! A Kubernetes object is many small maps with short keys and texts. `serde_json` keeps each map in a tree whose
//! smallest node takes 632 bytes, and each text in an allocation of its own; that was much of what creating and
//! changing an object cost. Here a map is one sorted piece of memory, with its keys and short texts in it.

mod compact;
mod convert;
mod map;
mod read;
mod take;
mod value;
mod write;

pub use compact::{Skip, parse_object, parse_object_skipping};
pub use convert::{from_value, to_value};
pub use map::{Entry, Map, compare_keys};
pub use serde_json::ser::PrettyFormatter;
pub use serde_json::value::RawValue;
pub use serde_json::{
    Deserializer, Error, Number, Result, Serializer, from_reader, from_slice, from_str, to_string, to_string_pretty,
    to_vec, to_writer,
};
pub use value::{Index, Value};
pub use write::{append, append_text};

/// A text; up to 24 bytes it takes no memory of its own.
pub type Text = compact_str::CompactString;

/// A field's name.
pub type Key = Text;

#[cfg(test)]
mod tests;

/// What the macro needs where it is used.
#[doc(hidden)]
pub use serde_json as plain;

/// A [`Value`] as JSON writes it, with expressions in it. On paths that every request takes `Value::from` is cheaper.
#[macro_export]
macro_rules! json {
    ($($json:tt)+) => { $crate::Value::from($crate::plain::json!($($json)+)) };
}
