//! Pure: what Compose's error output says is missing, and the advice for it.
//!
//! Compose stops at the first missing file. Its messages only choose hints and stand-ins for the next try, so one that
//! is not recognized is passed on as it is.

use std::collections::BTreeSet;

use crate::tree::{Tree, join, split};

/// What projects call the template of their `.env`.
const TEMPLATES: [&str; 7] =
    [".env.example", "example.env", ".env.sample", "sample.env", "env.example", ".env.template", ".env.dist"];
/// How far above the checkout its location is random. Higher up, a path is one of the host.
const MAX_PARENTS: usize = 2;

/// The standard error of one run, with paths relative to the checkout's root.
#[derive(Default)]
pub struct Stderr {
    pub warnings: BTreeSet<String>,
    pub error: String,
    /// The variables that Compose has taken as empty.
    pub unset: BTreeSet<String>,
    /// Those of `${NAME:?}` that have no value.
    pub required: BTreeSet<String>,
    /// A file of the checkout that does not exist.
    pub missing_file: Option<String>,
    /// One beside the checkout. It starts with `../`.
    pub outside_file: Option<String>,
}

impl Stderr {
    /// `root` is the checkout's absolute path.
    pub fn parse(text: &str, root: &str) -> Self {
        let (mut stderr, mut errors, prefix) = (Self::default(), Vec::new(), format!("{root}/"));
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let Some((_, quoted)) = line.split_once(" level=warning msg=") else {
                errors.push(line.trim());
                continue;
            };
            let warning: String = serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned());
            let name = warning.strip_prefix("The \"").and_then(|rest| rest.split_once("\" variable is not set"));
            stderr.unset.extend(name.map(|(name, _)| name.to_owned()));
            // `version` is obsolete, which changes nothing here.
            if !warning.contains("`version` is obsolete") {
                stderr.warnings.insert(warning.replace(&prefix, ""));
            }
        }
        let error = errors.join(" ");
        let required = error.split("required variable ").skip(1).filter_map(|rest| rest.split_once(" is missing"));
        stderr.required = required.map(|(name, _)| name.to_owned()).collect();
        let before = error.split_once(": no such file").map_or("", |(before, _)| before);
        stderr.missing_file = before.rsplit_once(prefix.as_str()).map(|(_, path)| path.to_owned());
        if stderr.missing_file.is_none() {
            let parents = root.rmatch_indices('/').map(|(end, _)| &root[..=end]).filter(|parent| *parent != "/");
            stderr.outside_file = parents
                .zip(1..=MAX_PARENTS)
                .find_map(|(parent, up)| Some(format!("{}{}", "../".repeat(up), before.rsplit_once(parent)?.1)));
        }
        stderr.error = error.replace(&prefix, "");
        stderr
    }

    pub fn lacks_env_file(&self) -> bool {
        (self.missing_file.is_some() || self.outside_file.is_some()) && self.error.contains("env file")
    }
}

/// The committed template of an env file.
pub fn template(tree: &Tree, env_file: &str) -> Option<String> {
    let (directory, name) = split(env_file);
    if name == ".env" {
        return tree.first_of(directory, &TEMPLATES);
    }
    let mut paths = ["example", "sample", "template"].into_iter().map(|end| join(directory, &format!("{name}.{end}")));
    paths.find(|path| tree.entries.contains_key(path))
}

/// A value that lets Compose go on to the next problem.
pub fn stand_in(variable: &str) -> &'static str {
    let is_path = ["DIR", "PATH", "LOCATION", "FOLDER", "VOLUME"].into_iter().any(|word| variable.contains(word));
    if is_path { "./unset" } else { "1" }
}

/// Advice that fits where the project comes from.
#[derive(Clone, Copy)]
pub struct Advice {
    pub has_workdir: bool,
}

impl Advice {
    pub fn variables(self, names: &BTreeSet<String>) -> String {
        let names = names.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let place = if self.has_workdir { "in .env, or " } else { "" };
        format!("no value for {names}; set each {place}with --secret-env NAME=VALUE")
    }

    pub fn env_file(self, path: &str, is_dot_env: bool, template: Option<&str>) -> String {
        let from = template.map(|template| format!(" from {template}")).unwrap_or_default();
        let advice = match (self.has_workdir, is_dot_env) {
            (true, _) => format!("create it{from}"),
            (false, true) => format!("write one{from}, and pass it with --secret-env-file"),
            (false, false) => format!(
                "commit one{from}, or name .env in its place in `env_file`, for which the App's variables stand in"
            ),
        };
        format!("there is no {path}; {advice}")
    }

    /// For any other failure.
    pub fn failure(self, stderr: &Stderr) -> String {
        let advice = if stderr.missing_file.is_none() && stderr.error.contains("no such file") {
            "; files outside of the deployed directory or repository are not read, so deploy a parent with --path"
                .into()
        } else if stderr.unset.is_empty() {
            String::new()
        } else {
            format!("; there is {}", self.variables(&stderr.unset))
        };
        format!("Compose cannot read it: {}{advice}", stderr.error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn composes_messages_name_what_is_missing() {
        let text = r#"time="1" level=warning msg="The \"U\" variable is not set. Defaulting to a blank string."
error while interpolating services.a.environment.[]: required variable W is missing a value
error while interpolating services.a.image: required variable V is missing a value: give a version"#;
        let stderr = Stderr::parse(text, "/r");
        assert_eq!(Vec::from_iter(stderr.unset), ["U"]);
        assert_eq!(Vec::from_iter(stderr.required), ["V", "W"]);
        let stderr = Stderr::parse("env file /r/a b.env not found: stat /r/a b.env: no such file or directory", "/r");
        assert!(stderr.lacks_env_file() && stderr.missing_file.as_deref() == Some("a b.env"));
        assert_eq!(Stderr::parse("open /x/a.yml: no such file or directory", "/r").missing_file, None);
        let stderr = Stderr::parse("open /t/a.yml: no such file or directory", "/t/run/files");
        assert_eq!(stderr.outside_file.as_deref(), Some("../../a.yml"));
    }
}
