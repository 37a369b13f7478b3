//! Puts a report's results into the text of performance.md and the README.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::markdown::{cell, replace_section};
use super::results::Outcome;
use super::tables::{self, Column, Row, Table};

/// By the name of the section. One that is absent has not run.
pub type Outcomes = BTreeMap<&'static str, Outcome>;

/// Fills in a page's marked sections from the setup's description and the outcomes. It keeps none of the page's earlier
/// figures, which may be of another binary. Fails if a marker is missing, or if a complete section lacks a row.
pub type Fill = fn(&str, &str, &Outcomes) -> Result<String>;

/// The generated pages, by their paths in the workspace.
pub const PAGES: [(&str, Fill); 2] = [("docs/reference/performance.md", performance), ("README.md", readme)];

const NOT_MEASURED: &str = "Not measured.";

fn performance(page: &str, description: &str, outcomes: &Outcomes) -> Result<String> {
    fill(&replace_section(page, "setup", description)?, tables::PERFORMANCE, outcomes)
}

fn readme(page: &str, _description: &str, outcomes: &Outcomes) -> Result<String> {
    fill(page, tables::README, outcomes)
}

fn fill(page: &str, tables: &[Table], outcomes: &Outcomes) -> Result<String> {
    let mut page = page.to_owned();
    for table in tables {
        page = replace_section(&page, table.name, &render(table, outcomes)?)?;
    }
    Ok(page)
}

fn render(table: &Table, outcomes: &Outcomes) -> Result<String> {
    let labels: Vec<&str> = table.columns.iter().map(|column| column.label).collect();
    let mut lines = vec![line("", &labels), format!("|{}", "---|".repeat(labels.len() + 1))];
    let mut has_figures = false;
    for row in table.rows {
        let outcome = outcomes.get(row.section);
        let output = match outcome {
            Some(Outcome::Complete(output) | Outcome::Partial(output)) => output.as_str(),
            Some(Outcome::NotRun) | None => "",
        };
        let mut cells: Vec<&str> = table.columns.iter().map(|column| figure(output, row, column)).collect();
        if cells[0].is_empty() {
            let is_complete = matches!(outcome, Some(Outcome::Complete(_)));
            ensure!(!is_complete, "section {} printed no figure for {:?}", row.section, row.source);
            cells[0] = "not measured";
        } else {
            has_figures = true;
        }
        lines.push(line(row.label, &cells));
    }
    Ok(if has_figures { lines.join("\n") } else { NOT_MEASURED.to_owned() })
}

/// Empty if the output has none.
fn figure<'a>(output: &'a str, row: &Row, column: &Column) -> &'a str {
    column.sources.iter().find_map(|heading| cell(output, row.source, heading)).unwrap_or_default()
}

fn line(label: &str, cells: &[&str]) -> String {
    format!("| {label} | {} |", cells.join(" | "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::bench::sections::SECTIONS;

    const API: &str = "| Row | Measure | Coxswain | Reference | Ratio | Goal |\n|---|---|---|---|---|---|\n\
        | `get/pod` | GET Pod | 30/s | 3/s | 10.0 | **11** |\n";

    fn filled(outcomes: &Outcomes) -> [Result<String>; 2] {
        PAGES.map(|(file, fill)| fill(&std::fs::read_to_string(crate::root().join(file))?, "The setup.", outcomes))
    }

    fn partial_api() -> Outcomes {
        Outcomes::from([("api", Outcome::Partial(API.to_owned()))])
    }

    #[test]
    fn the_markers_in_the_manual_match_the_tables() {
        let [performance, readme] = filled(&Outcomes::new()).map(Result::unwrap);
        assert_eq!(performance.matches("<!-- bench: ").count(), tables::PERFORMANCE.len() + 1);
        assert_eq!(readme.matches("<!-- bench: ").count(), tables::README.len());
    }

    #[test]
    fn every_section_is_shown_and_every_row_has_a_section() {
        let rows = tables::PERFORMANCE.iter().chain(tables::README).flat_map(|table| table.rows);
        let shown: std::collections::BTreeSet<&str> = rows.map(|row| row.section).collect();
        let measured: std::collections::BTreeSet<&str> = SECTIONS.iter().map(|section| section.name).collect();
        assert_eq!(shown, measured);
    }

    #[test]
    fn both_pages_show_the_same_figures_without_goals() {
        let [performance, readme] = filled(&partial_api()).map(Result::unwrap);
        assert!(performance.contains("| Get a Pod | 30/s | 3/s | 10.0 |\n| Patch a Pod | not measured |  |  |\n"));
        assert!(performance.contains("<!-- bench: node -->\n\nNot measured.\n") && performance.contains("The setup."));
        assert!(readme.contains("| Get a Pod, 32 clients | 30/s | 3/s | 10.0 |\n") && !readme.contains("The setup."));
    }

    #[test]
    fn no_figure_of_another_binary_remains() {
        for ((_, fill), page) in PAGES.into_iter().zip(filled(&partial_api())) {
            let page = page.unwrap();
            assert!(page.contains("| 30/s |"));
            assert!(!fill(&page, "Another setup.", &Outcomes::new()).unwrap().contains("| 30/s |"));
        }
    }

    #[test]
    fn a_row_that_a_complete_section_lacks_is_an_error() {
        for page in filled(&Outcomes::from([("api", Outcome::Complete(API.to_owned()))])) {
            assert_eq!(page.unwrap_err().to_string(), "section api printed no figure for \"create/pod\"");
        }
    }
}
