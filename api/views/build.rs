//! Generates a view of each published type from the schemas in `api/data`, so that no field's name is typed by hand.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

const SCHEMAS: [&str; 2] = ["../data/schemas.txt", "../data/metrics-schemas.txt"];

/// The fields that are read as an enum of `src/states.rs`.
const ENUMS: [(&str, &str); 6] = [
    ("NamespaceStatus.phase", "NamespacePhase"),
    ("PersistentVolumeClaimStatus.phase", "ClaimPhase"),
    ("PersistentVolumeStatus.phase", "VolumePhase"),
    ("PodSpec.restartPolicy", "RestartPolicy"),
    ("PodStatus.phase", "PodPhase"),
    ("ServiceSpec.type", "ServiceType"),
];

struct Definition<'a> {
    /// `object`, or a scalar type.
    shape: &'a str,
    /// The type of each field, by its name in JSON.
    fields: BTreeMap<&'a str, &'a str>,
}

/// By name without `io.k8s.`, as references spell it.
type Definitions<'a> = BTreeMap<&'a str, Definition<'a>>;

/// Where a type's view is.
struct Location<'a> {
    group: &'a str,
    version: &'a str,
    name: &'a str,
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut text = String::new();
    for path in SCHEMAS {
        println!("cargo::rerun-if-changed={path}");
        text += &std::fs::read_to_string(path)?;
    }
    let source = render(&parse(&text).ok_or("a line of the schemas has no type, or a field has no definition")?)?;
    Ok(std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("published.rs"), source)?)
}

fn parse(text: &str) -> Option<Definitions<'_>> {
    let mut definitions = Definitions::new();
    let mut current = "";
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let (name, shape) = (words.next()?, words.next()?);
        if line.starts_with(' ') {
            definitions.get_mut(current)?.fields.insert(name, shape);
        } else {
            current = name.trim_start_matches("io.k8s.");
            definitions.insert(current, Definition { shape, fields: BTreeMap::new() });
        }
    }
    Some(definitions)
}

/// `None` for a type without a view: lists, and alpha and beta versions other than that of the metrics API.
fn locate(definition: &str) -> Option<Location<'_>> {
    let mut parts = definition.rsplit('.');
    let (name, version, group) = (parts.next()?, parts.next()?, parts.next()?);
    let is_stable = matches!(version, "v1" | "v2") || group == "metrics";
    (is_stable && (group == "meta" || !name.ends_with("List"))).then_some(Location { group, version, name })
}

fn render(definitions: &Definitions<'_>) -> Result<String, std::fmt::Error> {
    let mut groups: BTreeMap<&str, BTreeMap<&str, String>> = BTreeMap::new();
    for (full_name, definition) in definitions.iter().filter(|(_, definition)| definition.shape == "object") {
        let Some(Location { group, version, name }) = locate(full_name) else { continue };
        let out = groups.entry(group).or_default().entry(version).or_default();
        writeln!(out, "pub struct {name}<'a> {{")?;
        for (field, shape) in &definition.fields {
            let rust = match ENUMS.iter().find(|(path, _)| *path == format!("{name}.{field}")) {
                Some((_, state)) => format!("Option<crate::{state}>"),
                None if *field == "conditions" && shape.starts_with('[') => "crate::Conditions<'a>".to_owned(),
                None => rust_type(shape, definitions),
            };
            writeln!(out, "    {}: {rust} = {field:?},", method_name(field))?;
        }
        writeln!(out, "}}")?;
    }
    let mut out = String::new();
    for (group, versions) in groups {
        writeln!(out, "pub mod {group} {{")?;
        for (version, views) in versions {
            writeln!(out, "pub mod {version} {{ crate::view! {{\n{views}}} }}")?;
        }
        writeln!(out, "}}")?;
    }
    Ok(out)
}

fn rust_type(shape: &str, definitions: &Definitions<'_>) -> String {
    if let Some(item) = shape.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return format!("crate::List<'a, {}>", rust_type(item, definitions));
    }
    if let Some(item) = shape.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
        return format!("crate::Map<'a, {}>", rust_type(item, definitions));
    }
    if let Some((reference, target)) = shape.strip_prefix('@').and_then(|name| definitions.get_key_value(name)) {
        return match locate(reference).filter(|_| target.shape == "object") {
            Some(Location { group, version, name }) => format!("crate::{group}::{version}::{name}<'a>"),
            None => rust_type(target.shape, definitions),
        };
    }
    let scalar = match shape.split(':').next() {
        Some("string" | "quantity") => "&'a str",
        Some("boolean") => "Option<bool>",
        Some("integer") => "Option<i64>",
        Some("number") => "Option<f64>",
        Some("intorstring") => "Option<crate::IntOrString<'a>>",
        _ => "&'a crate::Value",
    };
    scalar.to_owned()
}

/// `podIPs` becomes `pod_ips`, `insecureSkipTLSVerify` becomes `insecure_skip_tls_verify`, and `type` becomes `type_`.
fn method_name(field: &str) -> String {
    let letters: Vec<char> = field.trim_start_matches('$').replace('-', "_").chars().collect();
    let mut name = String::new();
    for (index, letter) in letters.iter().enumerate() {
        let rest = &letters[index + 1..];
        let starts_word = rest != ['s'] && rest.first().is_some_and(char::is_ascii_lowercase);
        if index > 0 && letter.is_ascii_uppercase() && (starts_word || !letters[index - 1].is_ascii_uppercase()) {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    if matches!(name.as_str(), "continue" | "enum" | "not" | "ref" | "type") { name + "_" } else { name }
}
