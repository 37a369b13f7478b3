//! Puts a report's results into the text of performance.md and the README.

use std::collections::BTreeMap;

use anyhow::Result;

use super::markdown::{comparison, replace_section};
use super::results::Outcome;
use super::sections::{HEADLINES, SECTIONS};

/// By the name of the section. One that is absent has not run.
pub type Outcomes = BTreeMap<&'static str, Outcome>;

/// Fills in a page's marked sections from the setup's description and the outcomes. Fails if a marker is missing.
pub type Fill = fn(&str, &str, &Outcomes) -> Result<String>;

/// The generated pages, by their paths in the workspace.
pub const PAGES: [(&str, Fill); 2] = [("docs/reference/performance.md", performance), ("README.md", readme)];

/// No earlier figure survives, because the description would not be true of it.
fn performance(page: &str, description: &str, outcomes: &Outcomes) -> Result<String> {
    let mut page = replace_section(page, "setup", description)?;
    for section in SECTIONS {
        let content = match outcomes.get(section.name) {
            Some(Outcome::Complete(output)) => output.trim().to_owned(),
            Some(Outcome::Partial(output)) => format!("{}\n\n**This benchmark did not complete.**", output.trim()),
            Some(Outcome::NotRun) | None => "Not measured with this binary.".to_owned(),
        };
        page = replace_section(&page, section.name, &content)?;
    }
    Ok(page)
}

fn readme(page: &str, description: &str, outcomes: &Outcomes) -> Result<String> {
    let mut lines =
        vec![format!("{description}\n\n| | Coxswain | Kubernetes and etcd | Times better |\n|---|---|---|---|")];
    for headline in HEADLINES {
        let cells = match outcomes.get(headline.section) {
            Some(Outcome::Complete(output) | Outcome::Partial(output)) => comparison(output, headline.row),
            Some(Outcome::NotRun) | None => None,
        };
        lines.push(format!("| {} | {} |", headline.label, cells.unwrap_or(["not measured", "", ""]).join(" | ")));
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
        assert_eq!(performance.matches("Not measured with this binary.").count(), SECTIONS.len());
        assert!(HEADLINES.iter().all(|headline| SECTIONS.iter().any(|section| section.name == headline.section)));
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
