//! `cox cluster copy`: gives hosts a small private file. Its content is part of a script, and so in no command line.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result};
use base64::Engine as _;

use crate::apply::unchanged;
use crate::args::CopyArgs;
use crate::hosts::{Host, each, refuse};
use crate::progress;
use crate::ssh::{EXISTS, quote};

const MAX_BYTES: u64 = 1 << 20;

/// A file's bytes, in base64.
#[derive(Clone)]
pub struct Content(String);

pub fn read(path: &Path) -> Result<Content> {
    let bytes = File::open(path).and_then(|file| util::text::read_raw(file, MAX_BYTES));
    let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(Content(base64::engine::general_purpose::STANDARD.encode(bytes)))
}

impl Content {
    /// A line of a script that writes it to `path`, with mode 0600 if that is new.
    pub fn write_to(&self, path: &str) -> String {
        format!("(umask 077; printf %s '{}' | base64 -d >{})\n", self.0, quote(path))
    }
}

/// Changes no host unless all can take the file. Replacing a key by mistake would make backups unreadable.
pub fn run(hosts: &[&Host], content: &Content, args: &CopyArgs) -> Result<()> {
    let (name, path) = (&args.path, quote(&args.path));
    let compare = format!(
        "{EXISTS}\nif ! exists {path}; then echo absent; exit; fi; old=$(base64 -w0 <{path})\n\
         if [ \"$old\" = '{}' ]; then echo same; else echo other; fi",
        content.0
    );
    let states = each(hosts, |host| host.ssh.run(&compare)).map_err(unchanged)?;
    let differing = hosts.iter().zip(&states).filter(|(_, state)| state.trim() == "other" && !args.yes);
    refuse(differing.map(|(host, _)| format!("{host}: {name} has other content\nhint: --yes replaces it")))
        .map_err(unchanged)?;
    let staged = format!("{name}.new");
    let (write, staged) = (content.write_to(&staged), quote(&staged));
    let script = format!("mkdir -p \"$(dirname {path})\"; rm -f {staged}\n{write}sync {staged}; mv {staged} {path}");
    for (host, state) in hosts.iter().zip(&states) {
        if state.trim() == "same" {
            progress::step(host, &format!("{name} is up to date"));
        } else {
            host.run(&script)?;
            progress::step(host, &format!("wrote {name}"));
        }
    }
    Ok(())
}
