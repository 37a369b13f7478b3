//! Pure: which objects in helm's output come from a chart's `crds/` directories.

use json::Value;
use views::Object;

use super::documents;

/// Helm prints this, and a path, before each file of `crds/` and each rendered document.
const SOURCE: &str = "---\n# Source: ";

/// The output of `helm template --include-crds`.
#[derive(Clone, Default)]
pub struct Listing {
    pub crds: Vec<Value>,
    pub templated: Vec<Value>,
}

impl Listing {
    /// An error names `source`.
    pub fn parse(source: &str, output: &[u8]) -> Result<Self, String> {
        let text = String::from_utf8_lossy(output);
        let is_line_start = |index: &usize| *index == 0 || text[..*index].ends_with('\n');
        let starts: Vec<usize> = text.match_indices(SOURCE).map(|(index, _)| index).filter(is_line_start).collect();
        let path = |start: usize| text[start + SOURCE.len()..].lines().next().unwrap_or_default();
        let mut templated = documents::parse(source, output)?;
        // These files come first. One may be helm's output itself, and have such lines for another chart.
        let Some(last) = starts.iter().rposition(|start| is_in_crds(path(*start))) else {
            return Ok(Self { crds: Vec::new(), templated });
        };
        let chart = |start: usize| path(start).split('/').next();
        let is_template = |start: &&usize| chart(starts[0]) == Some("crds") || chart(**start) == chart(starts[0]);
        let end = starts[last + 1..].iter().find(is_template).copied().unwrap_or(text.len());
        let count = documents::parse(source, text[..end].as_bytes()).map_or(0, |crds| crds.len());
        let crds = templated.drain(..count.min(templated.len())).collect();
        Ok(Self { crds, templated })
    }

    /// Replaces the templates' objects with those of another render, which has no `crds/`.
    pub fn with_templated(mut self, templated: Vec<Value>) -> Self {
        // A CRD that only this output has is from `crds/`, whatever its comment says.
        let is_rendered = |crd: &Value| templated.iter().any(|it| documents::title(it) == documents::title(crd));
        if !self.crds.is_empty() {
            self.crds.extend(self.templated.into_iter().take_while(|it| is_crd(it) && !is_rendered(it)));
        }
        Self { crds: self.crds, templated }
    }

    /// All objects, with [`app::INSTALL_ONLY_ANNOTATION`] on the CRDs of `crds/`.
    pub fn into_objects(mut self) -> Vec<Value> {
        for crd in self.crds.iter_mut().filter(|object| is_crd(object)) {
            let annotations = &mut crd["metadata"]["annotations"];
            if annotations.is_null() || annotations.is_object() {
                annotations[app::INSTALL_ONLY_ANNOTATION] = "true".into();
            }
        }
        self.crds.extend(self.templated);
        self.crds
    }
}

pub fn is_crd(object: &Value) -> bool {
    let object = Object::of(object);
    object.kind() == "CustomResourceDefinition" && object.api_version().starts_with("apiextensions.k8s.io/")
}

/// Whether a path is `CHART/crds/FILE`, perhaps in a subchart. Older versions of helm print only `crds/FILE`.
fn is_in_crds(path: &str) -> bool {
    let segments: Vec<&str> = path.split('/').collect();
    let mut rest = &segments[..];
    while let [_, "charts", subchart @ ..] = rest {
        rest = subchart;
    }
    match rest {
        [_, "templates", ..] => false,
        [_, "crds", _, ..] | ["crds", _, ..] => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_files_of_crds_directories_are_install_only() {
        let crd = |path: &str, name: &str| {
            let header = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition";
            format!("{SOURCE}{path}\n{header}\nmetadata: {{name: {name}}}\n")
        };
        let output = [
            crd("web/crds/a.yaml", "a"),
            crd("web/charts/db/crds/more/b.yaml", "b"),
            crd("generator/templates/c.yaml", "c"),
            crd("web/templates/crds/d.yaml", "d"),
            crd("web/charts/crds/templates/e.yaml", "e"),
        ];
        let objects = Listing::parse("helm", output.concat().as_bytes()).unwrap().into_objects();
        let is_marked = |it: &Value| it["metadata"]["annotations"][app::INSTALL_ONLY_ANNOTATION] == "true";
        assert_eq!(objects.iter().map(is_marked).collect::<Vec<_>>(), [true, true, true, false, false]);
    }
}
