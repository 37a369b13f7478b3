//! The grammar of JSONPath templates.

use anyhow::{Context as _, bail};
use api::jsonpath::Path;
use api::jsonpath::scan::{closing, unquote};

use super::Node;
use crate::error::Result;

/// Reads a template.
pub(super) fn template(text: &str) -> Result<Vec<Node>> {
    // One list of nodes for the template, and one for each range that is open.
    let mut open: Vec<(Option<Path>, Vec<Node>)> = vec![(None, Vec::new())];
    let mut rest = text;
    while !rest.is_empty() {
        let Some(start) = rest.find('{') else {
            push(&mut open, Node::Text(rest.to_owned()))?;
            break;
        };
        if start > 0 {
            push(&mut open, Node::Text(rest[..start].to_owned()))?;
        }
        rest = &rest[start + 1..];
        let end = closing(rest, '}').with_context(|| match rest.rfind('[') > rest.rfind(']') {
            true => "unterminated array",
            false => "unclosed action",
        })?;
        let inner = rest[..end].trim();
        rest = &rest[end + 1..];
        if let Some(quoted) = unquote(inner) {
            push(&mut open, Node::Text(quoted))?;
        } else if let Some(path) = inner.strip_prefix("range").filter(|p| !p.starts_with(|c: char| c.is_alphanumeric()))
        {
            open.push((Some(Path::parse(path)?), Vec::new()));
        } else if inner == "end" {
            let Some((Some(path), body)) = open.pop() else { bail!("not in range, nothing to end") };
            push(&mut open, Node::Range(path, body))?;
        } else {
            push(&mut open, Node::Path(Path::parse(inner)?))?;
        }
    }
    if open.len() > 1 {
        bail!("unterminated range: {{end}} is missing");
    }
    Ok(open.pop().map(|(_, nodes)| nodes).unwrap_or_default())
}

fn push(open: &mut [(Option<Path>, Vec<Node>)], node: Node) -> Result<()> {
    open.last_mut().context("not in range, nothing to end")?.1.push(node);
    Ok(())
}
