//! YAML as a tree with line numbers. As in `config.yaml`, a scalar keeps its spelling: `1.10` is not a number.

use config::yaml::SyntaxError;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

const MAX_DEPTH: usize = 8;

pub struct Node {
    pub line: usize,
    pub content: Content,
}

pub enum Content {
    Null,
    Text(String),
    List(Vec<Node>),
    /// Keys alternate with their values.
    Map(Vec<Node>),
}

/// One entry of a mapping.
pub struct Field<'a> {
    pub name: &'a str,
    pub key: &'a Node,
    pub value: &'a Node,
}

impl Node {
    pub fn error(&self, reason: impl Into<String>) -> SyntaxError {
        SyntaxError { line: self.line, reason: reason.into() }
    }

    pub fn text(&self) -> Result<&str, SyntaxError> {
        match &self.content {
            Content::Text(text) => Ok(text),
            _ => Err(self.error("expected one value")),
        }
    }

    /// A single value counts as a list of one.
    pub fn items(&self) -> &[Self] {
        match &self.content {
            Content::Null => &[],
            Content::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Fails if this is not a mapping, or repeats a key.
    pub fn fields(&self) -> Result<Vec<Field<'_>>, SyntaxError> {
        let children = match &self.content {
            Content::Null => return Ok(Vec::new()),
            Content::Map(children) => children,
            _ => return Err(self.error("expected `key: value`, with a space after the colon")),
        };
        let mut lines = std::collections::BTreeMap::new();
        let mut fields = Vec::new();
        for [key, value] in children.as_chunks::<2>().0 {
            let name = key.text()?;
            if let Some(first) = lines.insert(name, key.line) {
                return Err(key.error(format!("this key is already set on line {first}")));
            }
            fields.push(Field { name, key, value });
        }
        Ok(fields)
    }
}

/// Parses one document.
pub fn parse(text: &str) -> Result<Node, SyntaxError> {
    let (mut open, mut root) = (Vec::<Node>::new(), None);
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| SyntaxError { line: error.marker().line(), reason: error.info() })?;
        let node = |content| Node { line: span.start.line(), content };
        let fail = |reason: &str| Err(node(Content::Null).error(reason));
        let mut complete = None;
        match event {
            _ if open.len() > MAX_DEPTH => return fail("the value is nested too deeply"),
            Event::Alias { .. } => return fail("aliases are not supported; quote a value that starts with *"),
            Event::MappingStart { .. } => open.push(node(Content::Map(Vec::new()))),
            Event::SequenceStart { .. } => open.push(node(Content::List(Vec::new()))),
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => complete = open.pop(),
            Event::Scalar { value: text, style, .. } => complete = Some(node(scalar(&text, style))),
            _ => {}
        }
        let Some(complete) = complete else { continue };
        match open.last_mut().map(|parent| &mut parent.content) {
            Some(Content::List(children) | Content::Map(children)) => children.push(complete),
            _ if matches!(complete.content, Content::Null) => {}
            _ if root.is_some() => return Err(complete.error("the file must have one YAML document")),
            _ => root = Some(complete),
        }
    }
    Ok(root.unwrap_or(Node { line: 1, content: Content::Null }))
}

fn scalar(text: &str, style: ScalarStyle) -> Content {
    config::yaml::value(text, style).map_or(Content::Null, Content::Text)
}
