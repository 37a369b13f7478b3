//! Finds the line of a field in a YAML or JSON file.
//!
//! The objects come from the parser that `apply` uses, which keeps no positions. This module reads the text again, from
//! parser events, and finds an object by its kind and name.

use std::collections::HashMap;

use json::Value;
use mistakes::Step;
use serde_saphyr::granit_parser::{Event, Parser};

use crate::manifests::Object;

/// How deep lists of objects are followed.
const MAX_DEPTH: usize = 32;
/// How many mappings a lookup visits through `<<`.
const MAX_MERGES: usize = 64;

/// The text of one document.
#[derive(Clone, Copy)]
pub struct Document<'t> {
    pub text: &'t str,
    pub lines_before: usize,
}

impl Document<'_> {
    pub fn first_content_line(&self) -> usize {
        let is_content = |line: &str| !(line.is_empty() || line.starts_with('#') || line.starts_with("---"));
        self.lines_before + self.text.lines().position(|line| is_content(line.trim())).unwrap_or_default() + 1
    }
}

/// Splits a text at `---` and between JSON objects, so that a bad document does not hide the next.
pub fn documents(text: &str) -> Vec<Document<'_>> {
    let mut ends = Vec::new();
    if text.trim_start().starts_with('{') {
        let mut stream = json::Deserializer::from_str(text).into_iter::<Value>();
        while let Some(Ok(_)) = stream.next() {
            ends.push(stream.byte_offset());
        }
    }
    let mut offset = ends.last().copied().unwrap_or_default();
    for line in text[offset..].split_inclusive('\n') {
        if line
            .strip_prefix("---")
            .is_some_and(|rest| rest.chars().next().is_none_or(|c| c.is_whitespace() || c == '#'))
        {
            ends.push(offset);
        }
        offset += line.len();
    }
    let (mut start, mut lines_before) = (0, 0);
    let document = |end: usize| {
        let document = Document { text: &text[start..end], lines_before };
        (start, lines_before) = (end, lines_before + document.text.matches('\n').count());
        document
    };
    ends.into_iter().chain([text.len()]).map(document).collect()
}

enum Content {
    Scalar(String),
    /// The indexes of keys and values, alternating.
    Mapping(Vec<usize>),
    Sequence(Vec<usize>),
}

struct Node {
    line: usize,
    content: Content,
}

/// A key that a mapping has twice, with different values.
pub struct Duplicate {
    pub key: String,
    pub first_line: usize,
    pub line: usize,
}

/// The nodes of a file with their lines. An alias is the node of its anchor, where a mistake has to be fixed.
#[derive(Default)]
pub struct Outline {
    nodes: Vec<Node>,
    /// The documents and the items of lists, by their names.
    objects: HashMap<String, Vec<usize>>,
}

impl Outline {
    /// Keeps what precedes a syntax error.
    pub fn of(text: &str) -> Self {
        let mut outline = Self::default();
        for document in documents(text) {
            let root = outline.nodes.len();
            outline.parse(document);
            if root < outline.nodes.len() {
                outline.add_objects(root, 0);
            }
        }
        outline
    }

    fn parse(&mut self, document: Document<'_>) {
        let (mut open, mut anchors) = (Vec::<usize>::new(), HashMap::new());
        let text = document.text.trim_start_matches('\u{feff}');
        for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
            let (line, mut index) = (document.lines_before + span.start.line(), self.nodes.len());
            let parent = open.last().copied();
            let (content, anchor) = match event {
                Event::Scalar { value: text, anchor_id: anchor, .. } => {
                    (Some(Content::Scalar(text.into_owned())), anchor)
                }
                Event::MappingStart { anchor_id: anchor, .. } => (Some(Content::Mapping(Vec::new())), anchor),
                Event::SequenceStart { anchor_id: anchor, .. } => (Some(Content::Sequence(Vec::new())), anchor),
                Event::Alias { anchor_id: anchor, .. } => (None, anchor),
                Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                    open.pop();
                    continue;
                }
                _ => continue,
            };
            match content {
                Some(content) => {
                    open.extend((!matches!(content, Content::Scalar(_))).then_some(index));
                    anchors.insert(anchor, index);
                    self.nodes.push(Node { line, content });
                }
                None => match anchors.get(&anchor) {
                    Some(target) => index = *target,
                    None => return,
                },
            }
            if let Some(Content::Mapping(children) | Content::Sequence(children)) =
                parent.map(|parent| &mut self.nodes[parent].content)
            {
                children.push(index);
            }
        }
    }

    fn add_objects(&mut self, node: usize, depth: usize) {
        let name = self.text(node, &["metadata", "name"]).or_else(|| self.text(node, &["metadata", "generateName"]));
        self.objects.entry(name.unwrap_or_default().to_owned()).or_default().push(node);
        let items = self.field(node, "items").filter(|(key, items)| depth < MAX_DEPTH && items > key && *key > node);
        if let Some((list, Content::Sequence(items))) = items.map(|(_, list)| (list, &self.nodes[list].content)) {
            // An alias points backwards. Without them, each node is visited once.
            let mut last = list;
            for item in items.clone() {
                if item > last {
                    last = item;
                    self.add_objects(item, depth + 1);
                }
            }
        }
    }

    fn scalar(&self, node: usize) -> Option<&str> {
        match &self.nodes[node].content {
            Content::Scalar(text) => Some(text),
            _ => None,
        }
    }

    fn entries(&self, node: usize) -> &[[usize; 2]] {
        match &self.nodes[node].content {
            Content::Mapping(children) => children.as_chunks().0,
            _ => &[],
        }
    }

    /// The key and the value of a field, also of one that is merged in.
    fn field(&self, node: usize, name: &str) -> Option<(usize, usize)> {
        let mut pending = vec![node];
        for _ in 0..MAX_MERGES {
            let entries = self.entries(pending.pop()?);
            if let Some([key, value]) = entries.iter().rfind(|[key, _]| self.scalar(*key) == Some(name)) {
                return Some((*key, *value));
            }
            for [_, merged] in entries.iter().filter(|[key, _]| self.scalar(*key) == Some("<<")) {
                match &self.nodes[*merged].content {
                    Content::Sequence(items) => pending.extend(items.iter().take(MAX_MERGES).rev()),
                    _ => pending.push(*merged),
                }
            }
        }
        None
    }

    fn text(&self, node: usize, path: &[&str]) -> Option<&str> {
        self.scalar(path.iter().try_fold(node, |node, name| Some(self.field(node, name)?.1))?)
    }

    /// The line of a field, or of the nearest one around it. `copy` counts the earlier definitions of the object.
    pub fn line(&self, object: &Object, copy: usize, path: &[Step]) -> Option<usize> {
        let namespace = |node: &usize| self.text(*node, &["metadata", "namespace"]).filter(|it| !it.is_empty());
        // The items of a list such as PodList need no kind.
        let has_kind = |node: &usize| self.text(*node, &["kind"]).is_none_or(|kind| kind == object.plain_kind());
        let is_near =
            |node: &usize| object.namespace.is_empty() || namespace(node).is_none_or(|it| it == object.namespace);
        let mut nodes: Vec<usize> =
            self.objects.get(&object.name)?.iter().copied().filter(has_kind).filter(is_near).collect();
        // One without a namespace is in the default one, which need not be this object's.
        if nodes.iter().filter(|node| namespace(node).is_some()).count() > copy
            && object.value.pointer("/metadata/namespace").is_some()
        {
            nodes.retain(|node| namespace(node).is_some());
        }
        let mut node = *nodes.get(copy).or(nodes.last())?;
        let mut line = self.nodes[node].line;
        for step in path {
            let next = match (step, &self.nodes[node].content) {
                (Step::Field(name), _) => self.field(node, name),
                (Step::Index(index), Content::Sequence(items)) => items.get(*index).map(|item| (*item, *item)),
                (Step::Index(_), _) => None,
            };
            let Some((key, value)) = next else { break };
            (line, node) = (self.nodes[key].line, value);
        }
        Some(line)
    }

    /// At most one for each mapping, because a missing `---` repeats every key. It is `kind` if that is repeated.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        let of_mapping = |node: usize| {
            let mut seen: HashMap<&str, [usize; 2]> = HashMap::new();
            let mut found: Option<Duplicate> = None;
            for &[key, value] in self.entries(node) {
                let Some(name) = self.scalar(key).filter(|name| *name != "<<") else { continue };
                let Some([first, old]) = seen.insert(name, [key, value]) else { continue };
                let is_second_object = name == "kind" && seen.contains_key("metadata");
                if is_second_object || found.is_none() && self.is_lost(old, value) {
                    let (first_line, line) = (self.nodes[first].line, self.nodes[key].line);
                    found = Some(Duplicate { key: name.to_owned(), first_line, line });
                }
            }
            found
        };
        (0..self.nodes.len()).filter_map(of_mapping).collect()
    }

    /// Templates often repeat a label or override a single value on purpose, so only a collection counts as lost.
    fn is_lost(&self, old: usize, new: usize) -> bool {
        let children = |node: usize| match &self.nodes[node].content {
            Content::Mapping(children) | Content::Sequence(children) => children.as_slice(),
            Content::Scalar(_) => &[],
        };
        let (mut pending, mut budget) = (vec![(old, new)], self.nodes.len());
        while let Some((a, b)) = pending.pop().filter(|_| !children(old).is_empty()) {
            if self.scalar(a) != self.scalar(b) || children(a).len() != children(b).len() {
                return true;
            }
            let Some(rest) = budget.checked_sub(children(a).len()) else { break };
            budget = rest;
            pending.extend(children(a).iter().copied().zip(children(b).iter().copied()));
        }
        false
    }
}
