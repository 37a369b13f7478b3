//! Conversions between types: `int('3')`, `string(true)`, `type(x)`.

use std::sync::Arc;

use super::{Context, Row};
use crate::time::{Time, show_duration};
use crate::value::{Fault, Outcome, Value};

pub const ROWS: &[Row] = &[
    Row::open("type", "type", "(A) -> type<A>", |_, args| Ok(Value::Type(args[0].type_name().to_owned().into()))),
    Row::open("dyn", "to_dyn", "(A) -> dyn", |_, args| Ok(same(args))),
    Row::new("bool", "bool_to_bool", "(bool) -> bool", |_, args| Ok(same(args))),
    Row::new("bool", "string_to_bool", "(string) -> bool", convert),
    Row::new("bytes", "bytes_to_bytes", "(bytes) -> bytes", |_, args| Ok(same(args))),
    Row::new("bytes", "string_to_bytes", "(string) -> bytes", to_bytes),
    Row::new("double", "double_to_double", "(double) -> double", |_, args| Ok(same(args))),
    Row::new("double", "int64_to_double", "(int) -> double", to_double),
    Row::new("double", "string_to_double", "(string) -> double", to_double),
    Row::new("double", "uint64_to_double", "(uint) -> double", to_double),
    Row::new("duration", "duration_to_duration", "(duration) -> duration", |_, args| Ok(same(args))),
    Row::new("duration", "int64_to_duration", "(int) -> duration", to_duration),
    Row::new("duration", "string_to_duration", "(string) -> duration", to_duration),
    Row::new("int", "int64_to_int64", "(int) -> int", |_, args| Ok(same(args))),
    Row::new("int", "double_to_int64", "(double) -> int", to_int),
    Row::new("int", "duration_to_int64", "(duration) -> int", to_int),
    Row::new("int", "string_to_int64", "(string) -> int", to_int),
    Row::new("int", "timestamp_to_int64", "(timestamp) -> int", to_int),
    Row::new("int", "uint64_to_int64", "(uint) -> int", to_int),
    Row::new("string", "string_to_string", "(string) -> string", |_, args| Ok(same(args))),
    Row::new("string", "bool_to_string", "(bool) -> string", to_string),
    Row::new("string", "bytes_to_string", "(bytes) -> string", to_string),
    Row::new("string", "double_to_string", "(double) -> string", to_string),
    Row::new("string", "duration_to_string", "(duration) -> string", to_string),
    Row::new("string", "int64_to_string", "(int) -> string", to_string),
    Row::new("string", "timestamp_to_string", "(timestamp) -> string", to_string),
    Row::new("string", "uint64_to_string", "(uint) -> string", to_string),
    Row::new("timestamp", "timestamp_to_timestamp", "(timestamp) -> timestamp", |_, args| Ok(same(args))),
    Row::new("timestamp", "int64_to_timestamp", "(int) -> timestamp", to_timestamp),
    Row::new("timestamp", "string_to_timestamp", "(string) -> timestamp", to_timestamp),
    Row::new("uint", "uint64_to_uint64", "(uint) -> uint", |_, args| Ok(same(args))),
    Row::new("uint", "double_to_uint64", "(double) -> uint", to_uint),
    Row::new("uint", "int64_to_uint64", "(int) -> uint", to_uint),
    Row::new("uint", "string_to_uint64", "(string) -> uint", to_uint),
];

/// Whether calls of this function with a constant are constants too.
pub fn is_conversion(function: &str) -> bool {
    ROWS.iter().any(|row| row.function == function)
}

fn same<'a>(args: &mut [Value<'a>]) -> Value<'a> {
    args.first_mut().map_or(Value::Null, |arg| std::mem::replace(arg, Value::Null))
}

fn wrong<'a>(from: &Value<'_>, to: &str) -> Outcome<'a> {
    Err(Fault::new(format!("type conversion error from '{}' to '{to}'", from.type_name())))
}

fn convert<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    match &args[0] {
        Value::String(text) => match &**text {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(Value::Bool(false)),
            _ => wrong(&args[0], "bool"),
        },
        other => wrong(other, "bool"),
    }
}

fn to_bytes<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    match &args[0] {
        Value::String(text) => Ok(Value::Bytes(Arc::from(text.as_bytes()))),
        other => wrong(other, "bytes"),
    }
}

fn to_double<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    let value = match &args[0] {
        Value::Int(value) => Some(*value as f64),
        Value::Uint(value) => Some(*value as f64),
        // Go knows these by other names too, but not what is too large.
        Value::String(text) => {
            text.parse::<f64>().ok().filter(|value| value.is_finite() || !text.contains(char::is_numeric))
        }
        _ => None,
    };
    value.map_or_else(|| wrong(&args[0], "double"), |value| Ok(Value::Double(value)))
}

fn to_duration<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    let value = match &args[0] {
        Value::String(text) => util::duration::parse(text).ok(),
        _ => None,
    };
    value.map_or_else(|| wrong(&args[0], "google.protobuf.Duration"), |value| Ok(Value::Duration(value)))
}

fn to_int<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    const OVERFLOW: &str = "integer overflow";
    Ok(Value::Int(match &args[0] {
        // The ends of the range are left out, as cel-go does.
        Value::Double(value) if *value > i64::MIN as f64 && *value < i64::MAX as f64 => *value as i64,
        Value::Double(_) => return Err(OVERFLOW.into()),
        Value::Uint(value) => i64::try_from(*value).map_err(|_| Fault::from(OVERFLOW))?,
        Value::Duration(value) => *value,
        Value::Timestamp(time) => time.seconds,
        Value::String(text) => match text.parse() {
            Ok(value) => value,
            Err(_) => return wrong(&args[0], "int"),
        },
        other => return wrong(other, "int"),
    }))
}

fn to_uint<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    const OVERFLOW: &str = "unsigned integer overflow";
    Ok(Value::Uint(match &args[0] {
        Value::Double(value) if *value >= 0.0 && *value < u64::MAX as f64 => *value as u64,
        Value::Double(_) => return Err(OVERFLOW.into()),
        Value::Int(value) => u64::try_from(*value).map_err(|_| Fault::from(OVERFLOW))?,
        Value::String(text) if !text.starts_with('+') => match text.parse() {
            Ok(value) => value,
            Err(_) => return wrong(&args[0], "uint"),
        },
        other => return wrong(other, "uint"),
    }))
}

fn to_string<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    as_text(&args[0]).map(Value::from)
}

/// A value as `string()` has it.
///
/// # Errors
/// It has no text.
pub fn as_text(value: &Value<'_>) -> Result<String, Fault> {
    Ok(match value {
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(_) => return Err("invalid UTF-8 in bytes, cannot convert to string".into()),
        },
        Value::Duration(nanos) => show_duration(*nanos),
        Value::Null => "null".to_owned(),
        other => other.to_string(),
    })
}

fn to_timestamp<'a>(_: &Context<'_>, args: &mut [Value<'a>]) -> Outcome<'a> {
    match &args[0] {
        Value::Int(seconds) => Ok(Value::Timestamp(Time::new(*seconds, 0, 0)?)),
        Value::String(text) => match Time::parse(text) {
            Some(time) => Ok(Value::Timestamp(Time::new(time.seconds, time.nanos, time.offset)?)),
            None => wrong(&args[0], "google.protobuf.Timestamp"),
        },
        other => wrong(other, "google.protobuf.Timestamp"),
    }
}
