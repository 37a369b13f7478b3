//! Replaces the marked sections of a page, and reads rows from the benchmarks' tables.

use anyhow::{Context, Result, ensure};

const END: &str = "<!-- /bench -->";

/// Replaces what lies between `<!-- bench: NAME -->` and the next `<!-- /bench -->`.
/// Fails unless the page has exactly one such section.
pub fn replace_section(page: &str, name: &str, content: &str) -> Result<String> {
    let [before, _, after] = split(page, name)?;
    Ok(format!("{before}{}\n\n{}\n\n{END}{after}", marker(name), content.trim()))
}

/// The content of a marked section. Fails as [`replace_section`] does.
pub fn read_section<'a>(page: &'a str, name: &str) -> Result<&'a str> {
    split(page, name).map(|[_, content, _]| content.trim())
}

fn marker(name: &str) -> String {
    format!("<!-- bench: {name} -->")
}

/// The text before, between and after a section's markers.
fn split<'a>(page: &'a str, name: &str) -> Result<[&'a str; 3]> {
    let marker = marker(name);
    let (before, rest) = page.split_once(&marker).with_context(|| format!("{marker} is missing"))?;
    ensure!(!rest.contains(&marker), "{marker} occurs twice");
    let section = rest.split_once(END).filter(|(old, _)| !old.contains("<!-- bench:"));
    let (content, after) = section.with_context(|| format!("{marker} has no {END}"))?;
    Ok([before, content, after])
}

/// Coxswain's figure, the reference's, and their ratio, from a table row that starts with `name` and a description.
pub fn comparison<'a>(output: &'a str, name: &str) -> Option<[&'a str; 3]> {
    let start = format!("| `{name}` |");
    let row = output.lines().find_map(|line| line.strip_prefix(&start))?;
    let mut cells = row.split('|').skip(1).map(str::trim);
    Some([cells.next()?, cells.next()?, cells.next()?])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_named_section_is_replaced() {
        let page = "a\n<!-- bench: scale-etcd -->\nb\n<!-- /bench -->\n<!-- bench: scale -->\nc\n<!-- /bench -->\nd\n";
        let replaced = replace_section(page, "scale", "\nnew\n").unwrap();
        assert_eq!(replaced, page.replace("\nc\n", "\n\nnew\n\n"));
        assert_eq!(replace_section(&replaced, "scale", "new").unwrap(), replaced);
    }

    #[test]
    fn broken_markers_are_refused() {
        for (page, expected) in [
            ("text", "is missing"),
            ("<!-- bench: a -->", "has no"),
            ("<!-- bench: a --> text <!-- bench: b --> <!-- /bench -->", "has no"),
            ("<!-- bench: a --> <!-- /bench --> <!-- bench: a --> <!-- /bench -->", "occurs twice"),
        ] {
            let error = replace_section(page, "a", "new").unwrap_err().to_string();
            assert!(error.contains(expected), "{page}: {error}");
        }
    }

    #[test]
    fn a_row_is_found_by_its_whole_name() {
        let output = "| `create/pod-webhook` | Hook | 1/s | 2/s | 0.5 | 4 |\n| `create/pod` | Pod | 9/s |  |  | 10 |\n";
        assert_eq!(comparison(output, "create/pod"), Some(["9/s", "", ""]));
        assert_eq!(comparison(output, "create"), None);
    }
}
