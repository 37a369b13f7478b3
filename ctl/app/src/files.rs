//! Reads the local files that flags name. No error names the file, because a user may have given the credential in
//! its place.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

const MAX_BYTES: u64 = 256 << 10;

pub fn read_bytes(flag: &str, path: &Path) -> Result<Vec<u8>> {
    let read = || {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= MAX_BYTES, "it is larger than {}", util::size::display(MAX_BYTES));
        Ok(bytes)
    };
    read().with_context(|| format!("read the file of --{flag}"))
}

pub fn read_text(flag: &str, path: &Path) -> Result<String> {
    let text = String::from_utf8(read_bytes(flag, path)?).ok();
    text.with_context(|| format!("read the file of --{flag}: it is not UTF-8 text"))
}

/// Reads the file of an optional flag. It must not be empty.
pub fn read(flag: &str, path: Option<&Path>) -> Result<Option<String>> {
    let text = path.map(|path| read_text(flag, path)).transpose()?;
    ensure!(text.as_ref().is_none_or(|text| !text.trim().is_empty()), "read the file of --{flag}: it is empty");
    Ok(text)
}
