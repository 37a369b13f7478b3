//! Writes text that may come from a repository, without its control characters.

use std::io::{ErrorKind, Write as _};

use anyhow::{Context as _, Result};
use json::Value;
use util::terminal::escape;

use crate::args::Format;

/// Writes to standard output. If its reader has gone, the process exits as by SIGPIPE.
pub fn print(text: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    match out.write_all(escape(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(141),
        result => result.context("write to standard output"),
    }
}

/// Writes a line to standard error, if that is possible.
pub fn note(line: &str) {
    drop(writeln!(std::io::stderr(), "{}", escape(line)));
}

/// Prints objects, without their managed fields.
pub fn show(format: Format, mut objects: Vec<Value>) -> Result<()> {
    for metadata in objects.iter_mut().filter_map(|object| object["metadata"].as_object_mut()) {
        metadata.remove("managedFields");
    }
    let texts: Vec<String> = match format {
        Format::Yaml => objects.iter().map(api::yaml::to_string).collect(),
        Format::Json => {
            // JSON does not escape DEL, and `print` would change it.
            let text = |object| Ok(json::to_string_pretty(object)?.replace('\x7f', "\\u007f") + "\n");
            objects.iter().map(text).collect::<Result<_>>()?
        }
    };
    print(&texts.join(if format == Format::Yaml { "---\n" } else { "" }))
}
