//! Checks a setting's values, whatever their source.

use anyhow::{Result, bail};
use util::redact::continuation;

use crate::args::boolean;
use crate::schema::{self, Key, Schema};
use crate::setting::Source;

/// Checks values with the flag's parser. The error names their source.
pub fn check(schema: &Schema, key: &Key, values: &[String], source: &Source) -> Result<()> {
    let name = &key.name;
    for value in values {
        let Err(reason) = schema.check(key, value) else { continue };
        match source {
            Source::Remembered => {
                bail!("invalid remembered value {value:?} for {name}: {reason}\nhint: run `cox settings unset {name}`")
            }
            _ if schema::is_secret(name) => bail!("{source}: invalid value for {name}"),
            _ => bail!("{source}: {}", continuation(&format!("invalid value {value:?} for {name}: {reason}"), value)),
        }
    }
    Ok(())
}

/// The value of a switch as `true` or `false`.
pub fn switch(key: &Key, text: &str) -> Result<String> {
    match boolean::parse(text) {
        Ok(value) => Ok(value.to_string()),
        Err(reason) => bail!("invalid value {:?} for {}: {reason}", continuation(text, text), key.name),
    }
}
