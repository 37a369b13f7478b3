//! The registry settings of a node, for its runtime and for `cox image pull`.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use distribution::{Mirror, RegistrySettings};

const DEFAULT_FILE: &str = "/etc/cox/registries.yaml";
/// As the value of `--private-registry`, this turns the default file off.
const NO_FILE: &str = "/dev/null";

/// The values of the registry flags.
#[derive(Clone, Debug, Default)]
pub struct Registries {
    /// `--registry-mirror`, as registry and URL.
    pub mirrors: Vec<(String, String)>,
    /// `--private-registry`
    pub file: Option<PathBuf>,
    /// `--disable-default-registry-endpoint`
    pub mirrors_only: bool,
}

impl Registries {
    pub fn mirrors(&self) -> Vec<Mirror> {
        self.mirrors.iter().cloned().map(|(registry, url)| Mirror { registry, url }).collect()
    }

    pub fn settings(&self) -> RegistrySettings {
        let file = self.file.clone().unwrap_or_else(|| DEFAULT_FILE.into());
        RegistrySettings {
            file: Some(file).filter(|file| file != Path::new(NO_FILE)),
            file_is_required: self.file.is_some(),
            mirrors_only: self.mirrors_only,
        }
    }

    /// Checks the registries file and the certificates that it names.
    pub fn check(&self) -> Result<()> {
        let hint = "hint: correct the file, or name another with --private-registry";
        self.settings().check().map_err(|error| anyhow!("{error}\n{hint}"))
    }

    /// Refuses the settings that an external runtime would ignore.
    pub fn check_for_external_runtime(&self) -> Result<()> {
        let settings = self.settings();
        let subject = match settings.file_in_use().map_err(anyhow::Error::msg)? {
            Some(file) => format!("the registries file {} (--private-registry)", file.display()),
            None if self.mirrors_only => "--disable-default-registry-endpoint".to_owned(),
            None => return Ok(()),
        };
        Err(anyhow!(
            "{subject} applies only to the built-in runtime\nhint: remove it, and configure registries in the \
             external runtime"
        ))
    }
}
