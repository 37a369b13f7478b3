//! Turns a client's request into a `cox build --isolate`, with the limits of Apps as its defaults.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use app::Settings;
use upload::build::{Flag, Request};

use super::child::Child;
use super::{FILES, private_directory};

/// In the operation's directory.
const DOCKERFILE_DIR: &str = "dockerfile";
const ID_FILE: &str = "image-id";
/// Secrets stay off the disk.
const SECRETS_PARENT: &str = "/run";
/// As for an App.
const DISK_LIMIT: &str = "10GiB";

/// Writes the Dockerfile into `root`, and returns the command. `data_dir` is the flag that selects this node.
pub fn prepare(request: Request, settings: &Settings, user: &str, data_dir: &str, root: &Path) -> Result<Child> {
    request.check()?;
    let (directory, name) = (root.join(DOCKERFILE_DIR), &request.dockerfile_name);
    fs::create_dir(&directory)
        .and_then(|()| fs::write(directory.join(name), &request.dockerfile))
        // It takes the place of the context's, which the client may not have chosen.
        .and_then(|()| fs::write(directory.join(format!("{name}.dockerignore")), ""))
        .context("write the Dockerfile")?;
    let mut words = ["build", "--isolate", data_dir].map(str::to_owned).to_vec();
    words.extend([format!("--file={name}"), format!("--iidfile=../{ID_FILE}")]);
    let mut secrets = None;
    if !request.secrets.is_empty() {
        let directory = secrets.insert(private_directory(Path::new(SECRETS_PARENT))?);
        for (index, (id, value)) in request.secrets.iter().enumerate() {
            let path = directory.path().join(index.to_string());
            fs::write(&path, value).context("write a secret")?;
            words.push(format!("--secret=id={id},src={}", path.display()));
        }
    }
    words.extend(flags(&request.flags, settings, user));
    words.extend(["--".to_owned(), format!("../{FILES}")]);
    Ok(Child::new(words, &directory).with_files(secrets))
}

/// The client's flags, after the defaults that they do not replace.
fn flags(given: &[Flag], settings: &Settings, user: &str) -> Vec<String> {
    let has = |name: &str| given.iter().any(|flag| flag.name == name);
    let defaults = [
        ("memory", settings.memory_bytes.to_string()),
        ("cpus", format!("{}.{:03}", settings.cpu_millis / 1000, settings.cpu_millis % 1000)),
        ("pids-limit", settings.processes.to_string()),
        ("timeout", format!("{}s", settings.timeout_seconds)),
        ("disk-limit", DISK_LIMIT.to_owned()),
        ("cache-scope", user.to_owned()),
    ];
    let is_replaced = |name: &str| has(name) || (name == "cpus" && has("cpu-quota"));
    let defaults = defaults.into_iter().filter(|(name, _)| !is_replaced(name));
    let mut words: Vec<String> = defaults.map(|(name, value)| format!("--{name}={value}")).collect();
    words.extend(settings.allow.iter().map(|range| format!("--allow-range={range}")));
    words.extend(given.iter().map(|Flag { name, value }| match value {
        Some(value) => format!("--{name}={value}"),
        None => format!("--{name}"),
    }));
    words
}

/// The ID of the image that was built in `root`, if one was.
pub fn image_id(root: &Path) -> std::io::Result<Option<String>> {
    util::fs::read_to_string(root.join(ID_FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_apps_apply_unless_a_flag_replaces_them() {
        let flag = |name: &str, value: Option<&str>| Flag { name: name.to_owned(), value: value.map(str::to_owned) };
        let given = [flag("memory", Some("1g")), flag("cpu-quota", Some("5000")), flag("no-cache", None)];
        let settings = Settings { allow: vec!["10.0.0.5/32".to_owned()], ..Settings::default() };
        assert_eq!(
            flags(&given, &settings, "jane").join(" "),
            "--pids-limit=1024 --timeout=1800s --disk-limit=10GiB --cache-scope=jane --allow-range=10.0.0.5/32 \
             --memory=1g --cpu-quota=5000 --no-cache"
        );
        assert!(flags(&[], &settings, "jane").contains(&"--cpus=2.000".to_owned()));
    }
}
