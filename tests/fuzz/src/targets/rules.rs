//! Rules of CustomResourceDefinitions in CEL: read, checked, estimated, and asked about a value of every type.

use std::sync::LazyLock;

use api::field::Path;
use api::rules::{self, Budget, Rules};
use api::{Object, Resource, custom};
use json::{Value, json};

use super::{Target, seen, text};

pub const TARGETS: &[Target] = &[Target { name: "rule", words: CEL, inputs: 1000, corpus: expressions, run: rule }];

const CEL: &[&str] = &[
    "self",
    "oldSelf",
    ".n",
    ".s",
    ".l",
    ".m",
    ".t",
    ".d",
    ".b",
    ".u",
    ".f",
    ".o",
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    "[?",
    ".?",
    ",",
    "?",
    ":",
    "+",
    "-",
    "*",
    "/",
    "%",
    "!",
    "==",
    "!=",
    "<",
    ">=",
    "&&",
    "||",
    " in ",
    "1",
    "2u",
    "0.5",
    "'a'",
    "b'a'",
    "r'\\d'",
    "true",
    "null",
    "has(self.n)",
    ".all(x, ",
    ".map(x, ",
    ".filter(x, ",
    ".exists_one(i, x, ",
    ".transformMap(k, v, ",
    "x",
    ".orValue(",
    ".optMap(x, ",
    "optional.of(",
    ".size()",
    "dyn(",
    "int(",
    "string(",
    "type(",
    "duration('1h')",
    "timestamp('2020-01-01T00:00:00Z')",
    ".matches('a+')",
    ".replace('a', 'aa')",
    ".format([",
    ".join()",
    ".sort()",
    ".sortBy(x, ",
    ".flatten()",
    "lists.range(",
    "sets.contains(",
    "quantity('1k')",
    "9223372036854775807",
    "\n",
    "ä",
];

/// What upstream said of is known; here it only matters that there are expressions of all kinds.
const FACTS: [&str; 8] = [
    include_str!("../../../../api/src/rules/facts/errors.txt"),
    include_str!("../../../../api/src/rules/facts/kubernetes.txt"),
    include_str!("../../../../api/src/rules/facts/lists.txt"),
    include_str!("../../../../api/src/rules/facts/nets.txt"),
    include_str!("../../../../api/src/rules/facts/numbers.txt"),
    include_str!("../../../../api/src/rules/facts/optionals.txt"),
    include_str!("../../../../api/src/rules/facts/texts.txt"),
    include_str!("../../../../api/src/rules/facts/times.txt"),
];

fn expressions() -> Vec<Vec<u8>> {
    let facts = FACTS.iter().flat_map(|facts| facts.lines()).filter(|line| !line.starts_with([' ', '#']));
    let own = [
        "self.l.all(x, x.v > 0 && x.k in self.m) || self.n == oldSelf.n",
        "self.t - oldSelf.t < self.d && self.b == b'a' && self.u != 5 && self.f < 0.5",
        "self.o.metadata.name == self.s && self.l == oldSelf.l && (self.l + oldSelf.l).size() == 2",
    ];
    facts.chain(own).map(|text| text.as_bytes().to_vec()).collect()
}

fn schema() -> Object {
    let schema = json!({"type": "object", "properties": {
        "n": {"type": "integer"},
        "f": {"type": "number"},
        "s": {"type": "string", "maxLength": 10},
        "t": {"type": "string", "format": "date-time"},
        "d": {"type": "string", "format": "duration"},
        "b": {"type": "string", "format": "byte"},
        "u": {"x-kubernetes-int-or-string": true},
        "m": {"type": "object", "additionalProperties": {"type": "string"}},
        "l": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}}},
        "o": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
    }});
    object(schema)
}

fn object(value: Value) -> Object {
    if let Value::Object(object) = value { object } else { Object::new() }
}

fn rule(input: &[u8]) {
    static ROW: LazyLock<Vec<Resource>> = LazyLock::new(|| {
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema()}});
        custom::rows(&object(json!({"spec": {"names": {"plural": "things", "kind": "Thing"}, "versions": [version]}})))
    });
    static VALUES: LazyLock<[Object; 2]> = LazyLock::new(|| {
        let value = |n: i64, s: &str| {
            object(json!({
                "n": n, "f": 0.5, "s": s, "t": "2020-01-01T00:00:00Z", "d": "1h", "b": "YQ==", "u": s, "m": {"a": "b"},
                "l": [{"k": s, "v": n}, {"k": "z"}], "o": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}},
            }))
        };
        [value(1, "a"), value(2, "b")]
    });
    let text = text(input);
    let mut schema = schema();
    schema.insert("x-kubernetes-validations", json!([{"rule": text, "messageExpression": text}]));
    let mut errors = Vec::new();
    rules::check(&schema, &Path::root(), false, &mut errors);
    seen(errors);
    let Some(rules) = Rules::of(&schema) else { return };
    let [new, old] = &*VALUES;
    for old in [None, Some(old)] {
        ROW.iter().for_each(|row| seen(rules.validate(&row.schema, new, old, Budget::default())));
    }
}
