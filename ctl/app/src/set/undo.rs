//! Pure: the command that takes a spec back to an earlier one.

use json::{Value, json};

/// A longer command is of no use in an error.
const MAX_BYTES: usize = 1000;

/// `app` is the App's name, followed by the flag for its namespace if one is needed.
pub fn command(app: &str, before: &Value, after: &Value) -> String {
    let patch = difference(after, before);
    let is_only_variables =
        patch.as_object().is_some_and(|fields| fields.len() == 1 && fields.contains_key("variables"));
    let command = if is_only_variables {
        let variables = difference(&variables_of(after), &variables_of(before));
        let words = variables.as_object().into_iter().flatten().map(|(name, value)| match value.as_str() {
            Some(value) => quote(&format!("{name}={value}")),
            None => quote(&format!("{name}-")),
        });
        format!("cox app set {app} {}", words.collect::<Vec<String>>().join(" "))
    } else {
        format!("cox patch app {app} --type merge -p {}", quote(&json!({"spec": patch}).to_string()))
    };
    // A chart's values may have passwords, and nulls that a merge patch cannot set.
    let is_usable = before["values"] == after["values"] && command.len() <= MAX_BYTES;
    if is_usable && !command.contains(char::is_control) { command } else { format!("cox edit app {app}") }
}

fn variables_of(spec: &Value) -> Value {
    if spec["variables"].is_object() { spec["variables"].clone() } else { json!({}) }
}

/// The JSON merge patch that turns `from` into `to`.
fn difference(from: &Value, to: &Value) -> Value {
    let (Some(old), Some(new)) = (from.as_object(), to.as_object()) else { return to.clone() };
    let changed = old.keys().chain(new.keys()).filter(|key| from[*key] != to[*key]);
    let mut patch = json!({});
    changed.for_each(|key| patch[key] = difference(&from[key], &to[key]));
    patch
}

fn quote(word: &str) -> String {
    let is_plain = word.chars().all(|it| it.is_ascii_alphanumeric() || "-_=./:,@".contains(it));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_restores_what_changed() {
        let variables = |fields: Value| json!({"path": "a", "variables": fields});
        for (before, after, expected) in [
            (json!({"path": "a"}), variables(json!({"A": "1"})), "cox app set shop A-"),
            (variables(json!({"A": "it's"})), json!({"path": "a"}), r"cox app set shop 'A=it'\''s'"),
            (
                json!({"replicas": {"db": 1, "web": 1}}),
                json!({"replicas": {"db": 1, "web": 2}, "adopt": true}),
                r#"cox patch app shop --type merge -p '{"spec":{"adopt":null,"replicas":{"web":1}}}'"#,
            ),
            (json!({"values": {"password": "a"}}), json!({}), "cox edit app shop"),
        ] {
            assert_eq!(command("shop", &before, &after), expected);
        }
    }
}
