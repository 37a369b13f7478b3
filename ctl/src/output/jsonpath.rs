//! kubectl's JSONPath templates: text, `{.path}`, `{range …}{end}` and quoted text.
//! The expressions in braces are those of [`api::jsonpath`].

mod parse;

use api::jsonpath::{Limit, Missing, Path, Search};
use json::Value;

use crate::error::Result;

/// A parsed template.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Template(Vec<Node>);

#[derive(Clone, Debug, PartialEq)]
enum Node {
    Text(String),
    /// What one pair of braces holds.
    Path(Path),
    Range(Path, Vec<Node>),
}

impl Template {
    /// # Errors
    /// A brace or bracket is not closed, or what stands in it is no path.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        parse::template(text).map(Self)
    }

    /// The text for an object.
    ///
    /// # Errors
    /// A member is missing, unless that is allowed.
    pub(crate) fn expand(&self, object: &Value, missing_ok: bool) -> Result<String> {
        let mut out = String::new();
        let missing = if missing_ok { Missing::Skip } else { Missing::Fail };
        write(&self.0, object, &mut Search::new(object, LIMIT), missing, &mut out)?;
        Ok(out)
    }

    /// All values that the paths of the template lead to.
    pub(crate) fn values<'a>(&self, object: &'a Value) -> Vec<&'a Value> {
        let mut found = Vec::new();
        for node in &self.0 {
            if let Node::Path(path) = node {
                found.extend(Search::new(object, LIMIT).find(path, object, Missing::Skip).unwrap_or_default());
            }
        }
        found
    }
}

const LIMIT: Limit = Limit { base: 1_000_000, per_value: 1000 };
/// This many bytes of output count as one visited value.
const BYTES_PER_VISIT: usize = 64;

fn write<'a>(
    nodes: &[Node],
    here: &'a Value,
    search: &mut Search<'a>,
    missing: Missing,
    out: &mut String,
) -> Result<()> {
    for node in nodes {
        search.charge(1)?;
        match node {
            Node::Text(text) => out.push_str(text),
            Node::Path(path) => {
                for (at, value) in search.find(path, here, missing)?.into_iter().enumerate() {
                    let text = plain(value);
                    search.charge(text.len() / BYTES_PER_VISIT)?;
                    out.push_str(if at == 0 { "" } else { " " });
                    out.push_str(&text);
                }
            }
            Node::Range(path, body) => {
                for item in search.find(path, here, missing)? {
                    write(body, item, search, missing, out)?;
                }
            }
        }
    }
    Ok(())
}

/// A value as it stands in text: texts without quotes, objects and lists as JSON.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.to_string(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use json::json;

    #[test]
    fn what_would_never_end_is_refused() {
        let object = json!({"a": [[1, 2, 3], [4, 5, 6], {"b": {"c": [7, 8, 9]}}]});
        let wide = format!("{{{}}}", "..".repeat(60));
        let deep = format!("{}{{@}}{}", "{range ..}".repeat(60), "{end}".repeat(60));
        for text in [wide, deep] {
            let error = Template::parse(&text).unwrap().expand(&object, true).unwrap_err().to_string();
            assert!(error.contains("finds too much"), "{error}");
        }
        // A large object is no reason.
        let large = json!({"items": (0..200_000).map(|n| json!({"a": n})).collect::<Vec<_>>()});
        let text = Template::parse("{range .items[*]}{.a}{\"\\n\"}{end}{..a}").unwrap().expand(&large, true).unwrap();
        assert!(text.starts_with("0\n1\n") && text.ends_with(" 199999"));
    }

    use super::*;

    /// Each expected text is kubectl's for the same template and object.
    #[test]
    fn templates() {
        let object = json!({
            "kind": "List",
            "items": [
                {
                    "metadata": {"name": "a", "labels": {"x.y/z": "l"}}, "n": 1,
                    "c": [{"t": "R", "s": "True"}, {"t": "Q", "s": "No"}],
                },
                {"metadata": {"name": "b"}, "n": 22, "on": true},
            ],
        });
        for (template, expected) in [
            ("{.kind}", "List"),
            ("kind is {.kind}\\n", "kind is List\\n"),
            ("{.kind}{\"\\n\"}", "List\n"),
            ("{.items[*].metadata.name}", "a b"),
            ("{range .items[*]}{.metadata.name}={.n}{'\\t'}{end}", "a=1\tb=22\t"),
            ("{.items[0].n}{.items[-1].n}", "122"),
            ("{.items[0:1].n}", "1"),
            ("{.items[?(@.n>5)].metadata.name}", "b"),
            ("{.items[?(@.metadata.name==\"a\")].n}", "1"),
            ("{.items[?(@.metadata.name!='a')].n}", "22"),
            ("{.items[?(@.on)].n}", "22"),
            ("{.items[0].c[?(@.t==\"R\")].s}", "True"),
            ("{..name}", "a b"),
            ("{.items[0].metadata.labels.x\\.y/z}", "l"),
            ("{.items[0].metadata.labels['x.y/z']}", "l"),
            ("{.items[*]['n', 'on']}", "1 22 true"),
            ("{$.kind}", "List"),
            ("{@.kind}", "List"),
            (".kind", ".kind"),
            ("{.nothing}", ""),
            ("{.items[0].c[0]}", "{\"s\":\"True\",\"t\":\"R\"}"),
        ] {
            let parsed = Template::parse(template).unwrap();
            assert_eq!(parsed.expand(&object, true).unwrap(), expected, "{template}");
        }
        assert!(Template::parse("{.a").is_err());
        assert!(Template::parse("{.a[}").is_err());
        assert!(Template::parse("{range .a}x").is_err());
        assert!(Template::parse("{.nope}").unwrap().expand(&object, false).is_err());
    }
}
