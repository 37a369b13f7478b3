//! CustomResourceDefinitions of strangers, and resources of one that states all there is.

use std::sync::LazyLock;

use api::codec::{self, FieldValidation};
use api::{Gvk, Object, Resource, custom, defaults, printer, regexp};

use super::{JSON, Target, seen, text};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[
    Target { name: "definition", words: JSON, inputs: 1500, corpus: definitions, run: definition },
    Target { name: "custom-resource", words: JSON, inputs: 2000, corpus: resources, run: resource },
    Target { name: "regexp", words: REGEXP, inputs: 4000, corpus: expressions, run: expression },
];

const REGEXP: &[&str] = &[
    "(",
    ")",
    "(?:",
    "(?i)",
    "(?P<a>",
    "[",
    "]",
    "[^",
    "-",
    "[:alpha:]",
    "*",
    "+",
    "?",
    "{2}",
    "{2,}",
    "{1000}",
    "|",
    "^",
    "$",
    ".",
    "\\",
    "\\d",
    "\\W",
    "\\pL",
    "\\p{Greek}",
    "\\Q",
    "\\E",
    "\\x{10FFFF}",
    "\\b",
    "\\B",
    "&&",
    "~~",
    "ä",
];

/// A definition with every kind of schema.
const RICH: &str = r#"{"apiVersion":"apiextensions.k8s.io/v1","kind":"CustomResourceDefinition","metadata":{"name":"things.x.io"},
"spec":{"group":"x.io","scope":"Namespaced","names":{"plural":"things","kind":"Thing","shortNames":["th"]},"versions":[
{"name":"v1","served":true,"storage":true,"subresources":{"status":{},"scale":{"specReplicasPath":".spec.n","statusReplicasPath":".status.n"}},
"additionalPrinterColumns":[{"name":"N","type":"integer","jsonPath":".spec.n"}],"selectableFields":[{"jsonPath":".spec.s"}],
"schema":{"openAPIV3Schema":{"type":"object","required":["spec"],"properties":{"spec":{"type":"object","required":["n"],"properties":{
"n":{"type":"integer","format":"int32","minimum":0,"maximum":9,"exclusiveMaximum":true,"multipleOf":2,"default":2},
"s":{"type":"string","pattern":"^[a-z]+$","minLength":1,"maxLength":5,"enum":["a","b"],"nullable":true},
"f":{"type":"number","format":"double","minimum":0.5},"t":{"type":"string","format":"date-time"},
"u":{"x-kubernetes-int-or-string":true,"anyOf":[{"type":"integer"},{"type":"string"}]},
"m":{"type":"object","additionalProperties":{"type":"string"},"maxProperties":2,"minProperties":1},
"l":{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["k"],"maxItems":3,"minItems":1,
"items":{"type":"object","required":["k"],"properties":{"k":{"type":"string"},"v":{"type":"boolean","default":true}}}},
"e":{"type":"array","x-kubernetes-list-type":"set","items":{"type":"string"}},
"free":{"type":"object","x-kubernetes-preserve-unknown-fields":true,"properties":{"known":{"type":"object"}}},
"o":{"type":"object","x-kubernetes-embedded-resource":true,"x-kubernetes-preserve-unknown-fields":true},
"c":{"type":"object","properties":{"a":{"type":"string"},"b":{"type":"integer"}},"oneOf":[{"required":["a"]},{"required":["b"]}],
"not":{"properties":{"b":{"enum":[7]}}},"allOf":[{"properties":{"b":{"minimum":1}}}]}}},
"status":{"type":"object","properties":{"n":{"type":"integer"}}}}}}}]}}"#;

const THING: &str = r#"{"apiVersion":"x.io/v1","kind":"Thing","metadata":{"name":"a","namespace":"b","finalizers":["c"]},"spec":{"n":4,"s":"a",
"f":1.5,"t":"2020-01-01T00:00:00Z","u":"5%","m":{"a":"b"},"l":[{"k":"a"},{"k":"b","v":false}],"e":["x","y"],
"free":{"x":[{"y":1}],"known":{"z":1}},"o":{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{}},"c":{"a":"1"}},
"status":{"n":1}}"#;

fn definitions() -> Vec<Vec<u8>> {
    texts(&[RICH])
}

fn resources() -> Vec<Vec<u8>> {
    texts(&[THING, r#"{"spec":{"n":null,"l":[null,{}],"o":{"metadata":{"labels":5}}},"x":{"x":1,"x":2}}"#])
}

fn expressions() -> Vec<Vec<u8>> {
    let mut all = texts(&[
        r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$",
        r"^(?i)(\d{1,3}\.){3}[[:alnum:]_]+|\pL\.$",
        r"(a{10}){10}[^\W\d-]",
    ]);
    // Found: each of sixteen thousand tables was looked up.
    all.push(r"\p{Greek}".repeat(2000).into_bytes());
    all
}

/// A definition as the server has it before it is validated.
fn read(input: &[u8]) -> Option<Object> {
    let gvk = Gvk::new("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let schema = api::builtin::schema_of_kind(&gvk)?;
    let mut object = codec::decode(input, &gvk, &schema, FieldValidation::Strict).ok()?.object;
    defaults::apply(&mut object, &schema);
    let hooks = api::kinds::hooks(&gvk.group, &gvk.version, &gvk.kind);
    hooks.default.into_iter().for_each(|default| default(&mut object));
    Some(object)
}

fn definition(input: &[u8]) {
    let Some(definition) = read(input) else { return };
    let mut errors = Vec::new();
    for old in [None, Some(&definition)] {
        custom::validate_definition(&definition, old, "", &mut errors);
    }
    seen(custom::non_structural(&definition));
    seen(custom::warn_of_definition(&definition, None));
    // A server may have definitions that were written before a rule was.
    for row in custom::rows(&definition) {
        lives(&row, THING.as_bytes());
    }
}

fn resource(input: &[u8]) {
    static ROW: LazyLock<Vec<Resource>> =
        LazyLock::new(|| read(RICH.as_bytes()).map(|definition| custom::rows(&definition)).unwrap_or_default());
    assert_eq!(ROW.len(), 1, "the definition states one version");
    ROW.iter().for_each(|row| lives(row, input));
}

/// What happens to a custom resource: it is read, defaulted, validated, shown, and read again from the store.
fn lives(row: &Resource, input: &[u8]) {
    let Ok(decoded) = codec::decode(input, &row.gvk(), &row.schema, FieldValidation::Warn) else { return };
    let mut object = decoded.object;
    defaults::apply(&mut object, &row.schema);
    let mut errors = Vec::new();
    for old in [None, Some(Object::new()), Some(object.clone())] {
        for subresource in ["", "status"] {
            drop(custom::validate(row, &object, old.as_ref(), subresource, false, &mut errors));
        }
    }
    seen(api::Status::invalid(&row.gvk(), "x", &errors).to_json());
    seen(custom::warnings(&object, None));
    seen(row.selectable_values(&object));
    seen(printer::row(row, &object));
    custom::read(&mut object, &row.schema);
    let read = object.clone();
    custom::read(&mut object, &row.schema);
    assert_eq!(object, read, "what was read is read otherwise again");
}

fn expression(input: &[u8]) {
    if let Ok(regex) = regexp::compile(&text(input)) {
        seen(regex.is_match("aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", &cel::Work::default()));
    }
}
