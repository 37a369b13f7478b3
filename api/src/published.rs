//! The published documents of the version that we speak, for tests: present only where the shared folder is.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use json::Value;

use crate::builtin;
use crate::table::Table;

/// The folder of the published documents. Fails the test if it is absent.
pub(crate) fn folder() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let candidates = ["../../shared/kubernetes-1.36", "../../../shared/kubernetes-1.36"];
    let found = candidates.iter().map(|candidate| here.join(candidate)).find(|path| path.exists());
    found.unwrap_or_else(|| unreachable!("the published API is not in ../shared/kubernetes-1.36"))
}

/// A published document by its path below the folder.
pub(crate) fn document(path: &str) -> Value {
    let read = || std::io::Result::Ok(json::from_slice(&std::fs::read(folder().join(path))?)?);
    match read() {
        Ok(document) => document,
        Err(error) => unreachable!("the published document {path} can be read: {error}"),
    }
}

/// The table with everything on but what metrics-server would add, which is what the published documents show.
pub(crate) fn everything() -> Table {
    let on = |row: &std::sync::Arc<crate::Resource>| crate::Resource { enabled: true, ..row.as_ref().clone() };
    let is_published = |row: &&std::sync::Arc<crate::Resource>| !row.measured;
    builtin::table().rows().filter(is_published).map(on).fold(Table::default(), Table::with)
}

/// A served OpenAPI document as it is published: without a version, and without the values that fields may have.
pub(crate) fn as_published(mut document: Value) -> Value {
    document["info"]["version"] = "unversioned".into();
    without_enums(&mut document);
    document
}

fn without_enums(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if map.get("enum").is_some_and(Value::is_array) {
                map.remove("enum");
                if let Some(Value::String(description)) = map.get_mut("description") {
                    let end = description.find("\n\nPossible enum values:\n").unwrap_or(description.len());
                    description.truncate(end);
                }
            }
            map.values_mut().for_each(without_enums);
        }
        Value::Array(items) => items.iter_mut().for_each(without_enums),
        _ => {}
    }
}

/// A difference that is meant: where it begins, and why it is there.
pub(crate) type Meant = (&'static str, &'static str);

/// Fails with every place where a document of ours differs from the published one and nobody means it to,
/// and with every meant difference that is none.
pub(crate) fn assert_same(name: &str, ours: &Value, theirs: &Value, meant: &[Meant]) {
    let mut found = Vec::new();
    compare(name, Some(ours), Some(theirs), &mut found);
    let (allowed, wrong): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|difference| meant.iter().any(|(at, _)| difference.starts_with(at)));
    assert!(wrong.is_empty(), "{} differences:\n{}", wrong.len(), wrong.join("\n"));
    for (at, why) in meant {
        assert!(allowed.iter().any(|difference| difference.starts_with(at)), "{at} is as published, though {why}");
    }
}

/// Adds the paths at which two documents differ, with both values.
fn compare(at: &str, ours: Option<&Value>, theirs: Option<&Value>, found: &mut Vec<String>) {
    match (ours, theirs) {
        (Some(Value::Object(ours)), Some(Value::Object(theirs))) => {
            for key in ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key))) {
                compare(&format!("{at} / {key}"), ours.get(key), theirs.get(key), found);
            }
        }
        (Some(Value::Array(ours)), Some(Value::Array(theirs))) => {
            let (our_names, their_names) = (names(ours), names(theirs));
            let find = |names: &[String], items: &[Value], name: &String| {
                names.iter().position(|known| known == name).map(|index| items[index].clone())
            };
            for name in our_names.iter().chain(&their_names).collect::<BTreeSet<_>>() {
                let (ours, theirs) = (find(&our_names, ours, name), find(&their_names, theirs, name));
                compare(&format!("{at} [{name}]"), ours.as_ref(), theirs.as_ref(), found);
            }
            if our_names != their_names {
                found.push(format!("{at}: in the order {our_names:?} instead of {their_names:?}"));
            }
        }
        _ if ours != theirs => {
            let short = |value: Option<&Value>| {
                value.map_or_else(|| "nothing".to_owned(), |value| value.to_string().chars().take(200).collect())
            };
            found.push(format!("{at}: {} instead of {}", short(ours), short(theirs)));
        }
        _ => {}
    }
}

/// What tells the items of a list apart: their names where each has its own, else their places.
fn names(items: &[Value]) -> Vec<String> {
    let name = |item: &Value| {
        let keys = ["/metadata/name", "/version", "/resource", "/subresource", "/name"];
        keys.iter().find_map(|key| item.pointer(key)?.as_str().map(str::to_owned))
    };
    let named: Option<Vec<String>> = items.iter().map(name).collect();
    let is_clear = |names: &Vec<String>| names.iter().collect::<BTreeSet<_>>().len() == items.len();
    named.filter(is_clear).unwrap_or_else(|| (0..items.len()).map(|index| index.to_string()).collect())
}

#[test]
fn every_difference_is_told_but_the_meant_ones() {
    let ours = json::json!({"a": 1, "b": [{"name": "x"}, {"name": "y", "z": null}], "c": {}});
    let theirs = json::json!({"a": 2, "b": [{"name": "y"}], "d": 1});
    let mut found = Vec::new();
    compare("doc", Some(&ours), Some(&theirs), &mut found);
    let expected = [
        "doc / a: 1 instead of 2",
        r#"doc / b [x]: {"name":"x"} instead of nothing"#,
        "doc / b [y] / z: null instead of nothing",
        r#"doc / b: in the order ["x", "y"] instead of ["y"]"#,
        "doc / c: {} instead of nothing",
        "doc / d: nothing instead of 1",
    ];
    assert_eq!(found, expected);
    assert_same("doc", &ours, &theirs, &[("doc / ", "all of it is ours")]);
    let stale = || assert_same("doc", &ours, &ours, &[("doc / a", "it was another one")]);
    assert!(std::panic::catch_unwind(stale).is_err(), "a meant difference that is none is told");
}
