//! Replaces the marked sections of a page, and reads cells from the benchmarks' tables.

use anyhow::{Context, Result, ensure};

const END: &str = "<!-- /bench -->";

/// Replaces what lies between `<!-- bench: NAME -->` and the next `<!-- /bench -->`.
/// Fails unless the page has exactly one such section.
pub fn replace_section(page: &str, name: &str, content: &str) -> Result<String> {
    let marker = format!("<!-- bench: {name} -->");
    let (before, rest) = page.split_once(&marker).with_context(|| format!("{marker} is missing"))?;
    ensure!(!rest.contains(&marker), "{marker} occurs twice");
    let section = rest.split_once(END).filter(|(old, _)| !old.contains("<!-- bench:"));
    let (_, after) = section.with_context(|| format!("{marker} has no {END}"))?;
    Ok(format!("{before}{marker}\n\n{}\n\n{END}{after}", content.trim()))
}

/// The cell under `heading` in the row whose first cell is `row`, from the first table that has both.
/// Backticks around the first cell do not count. Empty lines separate the tables.
pub fn cell<'a>(output: &'a str, row: &str, heading: &str) -> Option<&'a str> {
    output.split("\n\n").find_map(|table| {
        let mut lines = table.lines().filter_map(|line| line.strip_prefix('|'));
        let index = cells(lines.next()?).position(|text| text == heading)?;
        let line = lines.find(|line| cells(line).next().is_some_and(|first| first.trim_matches('`') == row))?;
        cells(line).nth(index)
    })
}

fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.split('|').map(str::trim)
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
    fn a_cell_is_found_by_the_whole_names_of_its_row_and_column() {
        let output = "A note.\n\n| Step | Time at 1000 | Time at 100 |\n|---|---|---|\n| a/bc | 1 | 2 |\n\
            | a/b | 3 |  |\n\n| Step | Other |\n|---|---|\n| `a/b` | 5 |\n";
        assert_eq!(cell(output, "a/b", "Time at 1000"), Some("3"));
        assert_eq!(cell(output, "a/b", "Time at 100"), Some(""));
        assert_eq!(cell(output, "a/b", "Other"), Some("5"));
        assert_eq!(cell(output, "a/bc", "Other"), None);
        assert_eq!(cell(output, "a", "Time at 100"), None);
    }
}
