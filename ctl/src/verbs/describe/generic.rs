//! Every kind that has no layout of its own: all fields, with titles made from their names.

use json::Value;

use super::parts::labels_and_annotations;
use super::text::{Text, go_value};
use crate::verbs::pods::text;

/// Fields that the head shows already, and the server's bookkeeping.
const SKIPPED: [&str; 5] =
    [".metadata.managedFields", ".metadata.name", ".metadata.namespace", ".metadata.labels", ".metadata.annotations"];

pub(super) fn object(out: &mut Text, object: &Value) {
    out.field(0, "Name", text(object, "/metadata/name"));
    out.field(0, "Namespace", text(object, "/metadata/namespace"));
    labels_and_annotations(out, object);
    members(out, 0, object, "");
}

fn members(out: &mut Text, depth: usize, object: &Value, path: &str) {
    for (key, value) in object.as_object().into_iter().flatten() {
        let here = format!("{path}.{key}");
        if SKIPPED.contains(&here.as_str()) {
            continue;
        }
        let title = title(key);
        match value {
            Value::Object(_) => {
                out.line(depth, format!("{title}:"));
                members(out, depth + 1, value, &here);
            }
            Value::Array(items) => {
                out.line(depth, format!("{title}:"));
                for item in items {
                    match item {
                        Value::Object(_) => members(out, depth + 1, item, &here),
                        other => out.line(depth + 1, go_value(other)),
                    }
                }
            }
            other => out.field(depth, &title, go_value(other)),
        }
    }
}

/// `apiVersion` is `API Version`.
fn title(field: &str) -> String {
    const ACRONYMS: [&str; 4] = ["API", "URL", "UID", "GUID"];
    if !field.chars().all(|c| c.is_alphabetic() || c == '-') {
        return field.to_owned();
    }
    let shown = words(field).into_iter().map(|word| {
        let upper = word.to_uppercase();
        if ACRONYMS.contains(&upper.as_str()) {
            return upper;
        }
        if word.chars().any(char::is_uppercase) {
            return word;
        }
        let mut letters = word.chars();
        letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
    });
    shown.collect::<Vec<String>>().join(" ")
}

/// Splits a name before each capital that follows a small letter, and around hyphens. An acronym stays with the next
/// word, as in `podCIDRs`, unless it is a single letter.
fn words(field: &str) -> Vec<String> {
    let letters: Vec<char> = field.chars().collect();
    let mut words: Vec<String> = Vec::new();
    for (at, letter) in letters.iter().enumerate() {
        let continues = words.last().is_some_and(|word| {
            let before = letters[at - 1];
            let starts_word = letters.get(at + 1).is_some_and(|next| next.is_lowercase());
            match (before, letter.is_uppercase()) {
                _ if (before == '-') != (*letter == '-') => false,
                (before, true) => before.is_uppercase() && !(starts_word && word.chars().count() == 1),
                (_, false) => true,
            }
        });
        match words.last_mut() {
            Some(word) if continues => word.push(*letter),
            _ => words.push(letter.to_string()),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_are_words() {
        for (field, expected) in [
            ("apiVersion", "API Version"),
            ("uid", "UID"),
            ("resourceVersion", "Resource Version"),
            ("spec", "Spec"),
            ("clusterIP", "Cluster IP"),
            ("podCIDRs", "Pod CIDRs"),
            ("x-list-type", "X - List - Type"),
            ("a.b/c", "a.b/c"),
        ] {
            assert_eq!(title(field), expected);
        }
    }
}
