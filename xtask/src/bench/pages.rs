//! Puts a report's results into the text of performance.md and the README.

use std::collections::BTreeMap;

use anyhow::Result;

use super::markdown::{comparison, read_section, replace_section};
use super::results::Outcome;
use super::sections::{HEADLINES, Headline, SECTIONS};

/// By the name of the section. One that is absent has not run.
pub type Outcomes = BTreeMap<&'static str, Outcome>;

/// Fills in a page's marked sections from the setup's description and the outcomes. Fails if a marker is missing.
pub type Fill = fn(&str, &str, &Outcomes) -> Result<String>;

/// The generated pages, by their paths in the workspace.
pub const PAGES: [(&str, Fill); 2] = [("docs/reference/performance.md", performance), ("README.md", readme)];

/// Starts a section whose figures are not from the setup that the page describes.
const OTHER_SETUP: &str = "From ";
const NOT_MEASURED: &str = "Not measured.";

/// A section that has not run keeps its figures, below a note on their build.
fn performance(page: &str, description: &str, outcomes: &Outcomes) -> Result<String> {
    let previous = read_section(page, "setup")?;
    let build = previous.split('`').find(|code| code.starts_with("cox ")).unwrap_or("cox");
    let mut page = replace_section(page, "setup", description)?;
    for section in SECTIONS {
        let content = match outcomes.get(section.name) {
            Some(Outcome::Complete(output)) => output.trim().to_owned(),
            Some(Outcome::Partial(output)) => format!("{}\n\n**This benchmark did not complete.**", output.trim()),
            Some(Outcome::NotRun) | None => match read_section(&page, section.name)? {
                "" | NOT_MEASURED => NOT_MEASURED.to_owned(),
                old if old.starts_with(OTHER_SETUP) || previous == description => old.to_owned(),
                old => format!("{OTHER_SETUP}an earlier run of `{build}`:\n\n{old}"),
            },
        };
        page = replace_section(&page, section.name, &content)?;
    }
    Ok(page)
}

fn readme(page: &str, description: &str, outcomes: &Outcomes) -> Result<String> {
    let mut lines =
        vec![format!("{description}\n\n| | Coxswain | Kubernetes and etcd | Times better |\n|---|---|---|---|")];
    let previous = read_section(page, "summary")?;
    for Headline { label, section, row } in HEADLINES {
        let start = format!("| {label}");
        let line = match outcomes.get(section) {
            Some(Outcome::Complete(output) | Outcome::Partial(output)) => {
                comparison(output, row).map(|cells| format!("{start} | {} |", cells.join(" | ")))
            }
            Some(Outcome::NotRun) | None => previous.lines().find_map(|line| line.strip_prefix(&start)).map(|rest| {
                let needs_mark = rest.starts_with(" |") && !previous.starts_with(description);
                format!("{start}{}{rest}", if needs_mark { " (earlier run)" } else { "" })
            }),
        };
        lines.push(line.unwrap_or_else(|| format!("{start} | not measured |  |  |")));
    }
    replace_section(page, "summary", &lines.join("\n"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn filled(outcomes: &Outcomes) -> [String; 2] {
        PAGES.map(|(file, fill)| {
            fill(&std::fs::read_to_string(crate::root().join(file)).unwrap(), "The setup.", outcomes).unwrap()
        })
    }

    #[test]
    fn the_markers_in_the_manual_match_the_sections() {
        let [performance, _] = filled(&Outcomes::new());
        assert_eq!(performance.matches("<!-- bench: ").count(), SECTIONS.len() + 1);
        assert!(HEADLINES.iter().all(|headline| SECTIONS.iter().any(|section| section.name == headline.section)));
    }

    #[test]
    fn a_section_that_has_not_run_keeps_its_figures_and_names_their_build() {
        let row = "| `get/pod` | GET Pod | 30/s | 3/s | 10.0 | 10 |";
        let expected = [
            format!("<!-- bench: api -->\n\nFrom an earlier run of `cox 1`:\n\n{row}\n"),
            "\n| Get a Pod (earlier run) | 30/s | 3/s | 10.0 |\n".to_owned(),
        ];
        let none = Outcomes::new();
        for (((_, fill), page), expected) in PAGES.into_iter().zip(filled(&none)).zip(expected) {
            let mut page = fill(&page, "`cox 1`", &[("api", Outcome::Complete(row.to_owned()))].into()).unwrap();
            assert_eq!(fill(&page, "`cox 1`", &none).unwrap(), page);
            for description in ["`cox 2`", "`cox 3`"] {
                page = fill(&page, description, &none).unwrap();
                assert!(page.contains(&expected), "{page}");
            }
        }
    }

    #[test]
    fn both_pages_show_the_same_results_and_what_is_missing() {
        let row = "| `get/pod` | GET Pod | 30/s | 3/s | 10.0 | **11** |";
        let outcomes = [("api", Outcome::Partial(row.to_owned())), ("grep", Outcome::Complete("a  b\n".to_owned()))];
        let [performance, readme] = filled(&outcomes.into());
        assert!(performance.contains(&format!("{row}\n\n**This benchmark did not complete.**")));
        assert!(performance.contains("\n\na  b\n\n") && performance.contains("The setup."));
        assert!(readme.contains("| Get a Pod | 30/s | 3/s | 10.0 |\n| Patch a Pod | not measured |  |  |\n"));
    }
}
