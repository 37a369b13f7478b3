//! Tests that every relative link and anchor in the manual resolves.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// What a Markdown file links to, and what can be linked to in it.
#[derive(Default)]
struct Page {
    /// Each destination, with its line.
    links: Vec<(usize, String)>,
    anchors: BTreeSet<String>,
}

impl Page {
    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap();
        let (mut page, mut heading) = (Self::default(), String::new());
        for (event, range) in Parser::new_ext(&text, Options::ENABLE_TABLES).into_offset_iter() {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push((text[..range.start].matches('\n').count() + 1, dest_url.to_string()));
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(part) | Event::Code(part) => heading.push_str(&part),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&heading),
                _ => {}
            }
        }
        page
    }

    /// Follows GitHub, which drops punctuation and numbers repeated headings.
    fn add_anchor(&mut self, heading: &str) {
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let numbered = (1..=self.anchors.len()).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.clone()).chain(numbered).find(|anchor| !self.anchors.contains(anchor));
        self.anchors.extend(free);
    }
}

fn markdown_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { markdown_below(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}

/// The links of `files` that lead nowhere, each as `FILE:LINE: DESTINATION` with the file relative to `root`.
fn broken_links(root: &Path, files: &[PathBuf]) -> Vec<String> {
    let pages: BTreeMap<PathBuf, Page> =
        files.iter().map(|file| (file.canonicalize().unwrap(), Page::read(file))).collect();
    let root = root.canonicalize().unwrap();
    let mut broken = Vec::new();
    for (path, page) in &pages {
        for (line, link) in page.links.iter().filter(|(_, link)| !link.contains("://") && !link.contains('@')) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { Ok(path.clone()) } else { path.with_file_name(file).canonicalize() };
            let has_anchor = |target: &PathBuf| pages.get(target).is_some_and(|page| page.anchors.contains(anchor));
            if !target.is_ok_and(|target| target.starts_with(&root) && (anchor.is_empty() || has_anchor(&target))) {
                broken.push(format!("{}:{line}: {link}", path.strip_prefix(&root).unwrap().display()));
            }
        }
    }
    broken
}

#[test]
fn every_link_in_the_manual_resolves() {
    let root = crate::root();
    let mut files = markdown_below(&root.join("docs"));
    assert!(!files.is_empty());
    files.extend(["README.md", "CHANGELOG.md", "SECURITY.md"].map(|name| root.join(name)));
    let broken = broken_links(&root, &files);
    assert!(broken.is_empty(), "{} links do not resolve:\n{}", broken.len(), broken.join("\n"));
}

#[test]
fn missing_files_and_anchors_are_found() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("sub")).unwrap();
    fs::write(dir.path().join("sub/b.md"), "# The `--node-ip` flag\n## Twice\n## Twice\n```sh\n# Comment\n```\n")
        .unwrap();
    let text = "# Top\n[ok](#top) [ok](sub/b.md#the---node-ip-flag) [ok](sub/b.md#twice-1) [ok](sub) `[code](no)`\n\
        [ok](https://example.com/#a) [bad](#bottom) ![bad](a.png)\n\n| a |\n|---|\n| [bad](sub/b.md#comment) |\n";
    fs::write(dir.path().join("a.md"), text).unwrap();
    let broken = broken_links(dir.path(), &markdown_below(dir.path()));
    assert_eq!(broken, ["a.md:3: #bottom", "a.md:3: a.png", "a.md:7: sub/b.md#comment"]);
}
