//! Pure: which files SOPS has encrypted, which values were secret in them, and whether those stay in Secrets.

use api::yaml;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use json::Value;
use views::core::v1::Secret;
use views::{Object, ObjectList};

use super::documents::{Header, title};

const CIPHERTEXT: &str = "ENC[AES256_GCM,";
/// Stands for a secret string. It is valid base64, and a valid name.
pub const PLACEHOLDER: &str = "masked00";
/// A shorter value counts only as a whole word, because hashes and random names contain it by chance.
const MIN_SUBSTRING: usize = 8;
const SECRET_FIELDS: [&str; 2] = ["data", "stringData"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Yaml,
    Json,
    Dotenv,
    Ini,
    Binary,
}

impl Format {
    /// The name that sops has for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Yaml => "yaml",
            Self::Json => "json",
            Self::Dotenv => "dotenv",
            Self::Ini => "ini",
            Self::Binary => "binary",
        }
    }
}

views::view! {
    /// An encrypted file in JSON.
    struct SopsFile<'a> { data: Option<&'a str>, sops: &'a Value }
}

/// The format of an encrypted file, or `None` for any other.
pub fn format(path: &str, content: &[u8]) -> Option<Format> {
    let text = std::str::from_utf8(content).ok().filter(|text| text.contains(CIPHERTEXT))?;
    let has_line = |start: &str| text.lines().any(|line| line.starts_with(start));
    if let Ok(Value::Object(map)) = text.parse::<Value>() {
        let file = SopsFile::of_map(&map);
        // Sops wraps a file of an unknown type in JSON.
        let is_wrapped = map.len() == 2 && file.data().is_some() && !path.ends_with(".json");
        return (!file.sops().is_null()).then_some(if is_wrapped { Format::Binary } else { Format::Json });
    }
    let signs = [("sops:", Format::Yaml), ("sops_mac=", Format::Dotenv), ("[sops]", Format::Ini)];
    signs.into_iter().find(|(sign, _)| has_line(sign)).map(|(_, format)| format)
}

pub struct Decrypted {
    pub plain: Vec<u8>,
    /// The same file with placeholders for `values`.
    pub masked: Vec<u8>,
    /// What was secret, also decoded from a Secret's base64.
    pub values: Vec<String>,
}

impl Decrypted {
    /// # Errors
    /// The file has an object with encrypted values that is no Secret. The message quotes no value.
    pub fn new(format: Format, encrypted: &[u8], plain: Vec<u8>) -> Result<Self, String> {
        let (mut values, mut masked) = (Vec::new(), String::new());
        match format {
            Format::Binary => {
                values.push(String::from_utf8_lossy(&plain).trim().to_owned());
                values.push(BASE64_STANDARD.encode(&plain));
                masked += PLACEHOLDER;
            }
            Format::Dotenv | Format::Ini => {
                let encrypted = String::from_utf8_lossy(encrypted);
                let fields = encrypted.lines().filter_map(|line| line.split_once('='));
                let secret: Vec<&str> = fields.filter(|it| it.1.contains(CIPHERTEXT)).map(|it| it.0.trim()).collect();
                for line in String::from_utf8_lossy(&plain).lines() {
                    match line.split_once('=').filter(|(key, _)| secret.contains(&key.trim())) {
                        Some((key, value)) => {
                            values.push(value.trim().to_owned());
                            masked += &format!("{key}={PLACEHOLDER}\n");
                        }
                        None => masked += &format!("{line}\n"),
                    }
                }
            }
            Format::Yaml | Format::Json => {
                let parse = |text: &[u8]| yaml::parse_all(text).map_err(|error| error.to_string());
                let (mut before, after) = (parse(encrypted)?, parse(&plain)?);
                // An empty document gets the metadata of sops too.
                before.retain(|it| it.value.as_object().is_none_or(|map| map.keys().any(|key| key.as_str() != "sops")));
                let after: Vec<_> = after.into_iter().filter(|it| it.value != json::json!({})).collect();
                if before.len() != after.len() {
                    return Err("decrypting it changed the number of its documents".to_owned());
                }
                for (before, mut after) in before.into_iter().zip(after) {
                    mask_document(&before.value, &mut after.value, &mut values)?;
                    let separator = if masked.is_empty() { "" } else { "---\n" };
                    masked += &format!("{separator}{}", yaml::to_string(&after.value));
                }
            }
        }
        values.retain(|value| !value.trim().is_empty());
        Ok(Self { plain, masked: masked.into_bytes(), values })
    }
}

pub fn is_secret(object: &Value) -> bool {
    let object = Object::of(object);
    object.api_version() == "v1" && object.kind() == "Secret"
}

/// The title of each Secret whose data differs between two renders, and the keys that differ.
pub fn differences<'a>(first: &'a [Value], second: &[Value]) -> Vec<(String, Vec<&'a str>)> {
    let mut all = Vec::new();
    let value = |secret: Secret<'_>, key: &str| {
        let text = secret.string_data().get(key).map(|text| BASE64_STANDARD.encode(text));
        text.or_else(|| secret.data().get(key).map(str::to_owned))
    };
    for secret in first.iter().filter(|it| is_secret(it)) {
        let ours = Secret::of(secret);
        let (name, namespace) = (ours.metadata().name(), ours.metadata().namespace());
        let is_same = |it: &Secret<'_>| it.metadata().name() == name && it.metadata().namespace() == namespace;
        let Some(theirs) = second.iter().filter(|it| is_secret(it)).map(Secret::of).find(is_same) else { continue };
        // Only an install applies such a hook.
        if ours.metadata().annotations().get("helm.sh/hook").is_some_and(|events| !events.contains("-upgrade")) {
            continue;
        }
        let keys = ours.data().keys().chain(ours.string_data().keys());
        let keys: Vec<&str> = keys.filter(|key| value(ours, key) != value(theirs, key)).collect();
        all.extend((!keys.is_empty()).then(|| (title(secret), keys)));
    }
    all
}

fn mask_document(encrypted: &Value, plain: &mut Value, values: &mut Vec<String>) -> Result<(), String> {
    if is_secret(plain) {
        // By default sops also encrypts the kind and the name, which cannot stay secret.
        for field in SECRET_FIELDS {
            let start = values.len();
            if let Some(part) = plain.get_mut(field) {
                mask(&encrypted[field], part, values);
            }
            let decoded = values[start..].iter().filter(|_| field == "data").flat_map(|it| BASE64_STANDARD.decode(it));
            let decoded: Vec<String> = decoded.flat_map(String::from_utf8).collect();
            values.extend(decoded);
        }
        return Ok(());
    }
    let header = Header::of(plain);
    let kind = header.api_version().and(header.kind());
    if kind.is_some_and(|kind| kind.ends_with("List")) {
        let encrypted = ObjectList::of(encrypted).items().json();
        let mut items = plain.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().enumerate();
        return items.try_for_each(|(index, item)| mask_document(&encrypted[index], item, values));
    }
    let mut fields = encrypted.as_object().into_iter().flatten();
    if let Some(kind) = kind
        && fields.any(|(key, value)| key.as_str() != "sops" && has_ciphertext(value))
    {
        return Err(format!("a {kind} has encrypted values, but decrypted values may appear only in Secrets"));
    }
    mask(encrypted, plain, values);
    Ok(())
}

/// Moves what was encrypted from `plain` to `values`. Booleans stay, because they decide what a chart renders.
fn mask(encrypted: &Value, plain: &mut Value, values: &mut Vec<String>) {
    let was_encrypted = encrypted.as_str().is_some_and(|text| text.starts_with(CIPHERTEXT));
    match plain {
        Value::Object(map) => {
            map.iter_mut().for_each(|(key, value)| mask(&encrypted[key.as_str()], value, values));
        }
        Value::Array(items) => {
            // Encrypted comments are items of a list too.
            let is_item = |item: &&Value| !item.as_str().is_some_and(|text| text.ends_with(",type:comment]"));
            let before = encrypted.as_array().into_iter().flatten().filter(is_item);
            before.zip(items).for_each(|(before, item)| mask(before, item, values));
        }
        Value::String(text) if was_encrypted => {
            values.push(text.trim().to_owned());
            *plain = PLACEHOLDER.into();
        }
        Value::Number(number) if was_encrypted => {
            values.push(number.to_string());
            *plain = if number.as_u64() == Some(1) { 2 } else { 1 }.into();
        }
        _ => {}
    }
}

/// Calls `visit` with every key, string and number.
pub fn strings(value: &Value, visit: &mut dyn FnMut(&str)) {
    match value {
        Value::Object(map) => map.iter().for_each(|(key, value)| {
            visit(key);
            strings(value, visit);
        }),
        Value::Array(items) => items.iter().for_each(|item| strings(item, visit)),
        Value::String(text) => visit(text),
        Value::Number(number) => visit(&number.to_string()),
        Value::Bool(_) | Value::Null => {}
    }
}

pub fn has_ciphertext(value: &Value) -> bool {
    let mut found = false;
    strings(value, &mut |text| found |= text.starts_with(CIPHERTEXT) && text.ends_with(']'));
    found
}

/// All text of an object that is not a Secret's data.
fn public_text(object: &Value) -> String {
    let mut all = String::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        if !is_secret(object) || !SECRET_FIELDS.contains(&key.as_str()) {
            strings(value, &mut |text| all.extend([text, "\0"]));
        }
    }
    all
}

/// How often `text` has `value`.
fn count(text: &str, value: &str) -> usize {
    let is_word = |start: usize| {
        let mut neighbors =
            text[..start].chars().next_back().into_iter().chain(text[start + value.len()..].chars().next());
        !neighbors.any(char::is_alphanumeric)
    };
    text.match_indices(value).filter(|(start, _)| value.len() >= MIN_SUBSTRING || is_word(*start)).count()
}

/// The forms in which a template puts a value into an object: as it is, in base64, quoted, and indented line by line.
fn forms(value: &str) -> Vec<String> {
    let quoted = Value::from(value).to_string();
    let lines = value.lines().map(str::trim).filter(|line| line.len() >= MIN_SUBSTRING).map(str::to_owned);
    let whole = [value.to_owned(), BASE64_STANDARD.encode(value), quoted[1..quoted.len() - 1].to_owned()];
    let mut forms: Vec<String> = whole.into_iter().chain(lines).collect();
    forms.sort();
    forms.dedup();
    forms
}

/// Describes a decrypted value that is outside of a Secret's data. `values` are pairs of a file and a value.
///
/// A user name such as `postgres` is also in objects that have nothing to do with the Secret. So a value has leaked
/// only if `objects` have it more often than `baseline`, the same render with placeholders.
pub fn find_leak(values: &[(&str, &str)], objects: &[Value], baseline: &[Value]) -> Option<String> {
    let texts: Vec<String> = objects.iter().map(public_text).collect();
    let before: Vec<String> = baseline.iter().map(public_text).collect();
    let total = |texts: &[String], form: &str| texts.iter().map(|text| count(text, form)).sum::<usize>();
    let mut all = values.iter().flat_map(|(file, value)| forms(value).into_iter().map(move |form| (file, form)));
    let (file, form) = all.find(|(_, form)| total(&texts, form) > total(&before, form))?;
    let has_more = |index: &usize| count(&texts[*index], &form) > before.get(*index).map_or(0, |it| count(it, &form));
    // The name may be what has leaked, so it is taken from the baseline.
    let subject = (0..texts.len()).find(has_more).map(|index| match baseline.get(index) {
        Some(object) if Object::of(object).kind() == Object::of(&objects[index]).kind() => title(object),
        _ => format!("a {}", Object::of(&objects[index]).kind()),
    });
    Some(format!(
        "a decrypted value of {file} would be in {}, but decrypted values may appear only in the data of Secrets",
        subject.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use json::json;

    use super::*;

    /// `@` stands for an encrypted value.
    fn encrypted(text: &str) -> Vec<u8> {
        text.replace('@', "ENC[AES256_GCM,data:x,type:str]").into_bytes()
    }

    fn decrypted(path: &str, before: &str, after: &str) -> Result<(Vec<String>, String), String> {
        let before = encrypted(before);
        let file = Decrypted::new(format(path, &before).unwrap(), &before, after.into())?;
        Ok((file.values, String::from_utf8(file.masked).unwrap()))
    }

    #[test]
    fn formats_are_told_by_content() {
        for (path, text, expected) in [
            ("a.yaml", "a: @\nsops:\n", Some(Format::Yaml)),
            ("a.json", r#"{"data": "@", "sops": {}}"#, Some(Format::Json)),
            ("a.pem", r#"{"data": "@", "sops": {}}"#, Some(Format::Binary)),
            ("a", "A=@\nsops_mac=@\n", Some(Format::Dotenv)),
            ("a.ini", "[a]\nb = @\n[sops]\n", Some(Format::Ini)),
            ("README.md", "Values look like @.", None),
            ("a.yaml", "sops:\n  enabled: true\n", None),
        ] {
            assert_eq!(format(path, &encrypted(text)), expected, "{text}");
        }
    }

    #[test]
    fn encrypted_values_are_collected_and_masked() {
        let (values, masked) =
            decrypted("v.yaml", "a: @\nb: open\nc:\n- @\nd: @\nsops:\n", "a: one\nb: open\nc: [7]\nd: true").unwrap();
        assert_eq!(
            (values, masked.as_str()),
            (vec!["one".into(), "7".into()], "a: masked00\nb: open\nc:\n- 1\nd: true\n")
        );
        let (values, masked) = decrypted(".env", "A=@\nB=b\nsops_mac=@", "A=x=y\nB=b\n").unwrap();
        assert_eq!((values, masked.as_str()), (vec!["x=y".into()], "A=masked00\nB=b\n"));

        let before = "apiVersion: @\nkind: @\nmetadata:\n  name: @\ndata:\n  a: @\nsops:\n";
        let after = "apiVersion: v1\nkind: Secret\nmetadata: {name: db}\ndata: {a: b25l}";
        assert_eq!(decrypted("s.yaml", before, after).unwrap().0, ["b25l", "one"]);
        let error = decrypted("s.yaml", before, &after.replace("Secret", "ConfigMap")).unwrap_err();
        assert!(error.starts_with("a ConfigMap has encrypted values"), "{error}");
    }

    #[test]
    fn a_value_leaks_only_if_the_placeholders_remove_it() {
        let objects = |text: &str, name: &str| {
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
                "stringData": {"a": "hunter2!x"}});
            [secret, json!({"kind": "Pod", "metadata": {"name": "web"}, "spec": {"image": "admin:1", "env": text}})]
        };
        let values = [("f", "admin"), ("f", "hunter2!x"), ("f", "12"), ("f", "first line\nsecond line")];
        let leak = |text: &str, name: &str| find_leak(&values, &objects(text, name), &objects("", "db"));
        assert_eq!(leak("checksum ab12cd", "db"), None);
        for text in ["db://admin@host", "xhunter2!xx", "aHVudGVyMiF4", "pin=12", "  first line\n  second line"] {
            assert!(leak(text, "db").unwrap().contains("of f would be in Pod web"), "{text}");
        }
        assert!(leak("", "admin").unwrap().contains("in Secret db"));
    }
}
