//! Checks that the reference lists every annotation and label of ours, so that none is added without a limit and a
//! guard.

use std::path::Path;

/// The page that lists them.
pub const PAGE: &str = "docs/reference/annotations.md";

/// The keys that start a string literal: `coxswain/NAME`, or `NAME` below `coxswain.io` or one of its subdomains.
fn keys(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').skip(1).filter_map(|literal| {
        let is_part = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let (prefix, rest) = literal.split_once('/')?;
        let name = rest.split(|c| !is_part(c)).next()?;
        let is_own = prefix == "coxswain" || (prefix.ends_with("coxswain.io") && prefix.chars().all(is_part));
        (is_own && !name.is_empty()).then(|| &literal[..prefix.len() + 1 + name.len()])
    })
}

/// Adds a complaint for each key in a file of the product that `page` lacks.
pub fn check(file: &Path, source: &str, page: &str, complaints: &mut Vec<String>) {
    let is_test = |part: &std::ffi::OsStr| ["tests", "tests.rs", "xtask"].iter().any(|name| part == *name);
    if !source.contains("coxswain") || file.iter().any(is_test) {
        return;
    }
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source);
    for key in keys(product).filter(|key| !page.contains(&format!("`{key}`"))) {
        complaints.push(format!("{}: list `{key}` in {PAGE}, with its limit and what guards it", file.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_the_page_lacks_is_found() {
        let source = r#"f("coxswain/move", "coxswain/mov", "a.coxswain.io/b={c}", "coxswain/{}", "example.com/d")"#;
        let mut complaints = Vec::new();
        check(Path::new("a/tests/b.rs"), source, "", &mut complaints);
        check(Path::new("a.rs"), source, "| `coxswain/move` |", &mut complaints);
        let named: Vec<_> = complaints.iter().filter_map(|it| it.split('`').nth(1)).collect();
        assert_eq!(named, ["coxswain/mov", "a.coxswain.io/b"]);
    }
}
