//! Checks that the areas of `scripts/test` together cover every end-to-end test program, and are documented.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;

#[test]
fn every_test_program_belongs_to_a_documented_area() {
    let root = crate::root();
    let areas = fs::read_to_string(root.join("tests/areas.txt")).unwrap();
    let contributing = fs::read_to_string(root.join("docs/CONTRIBUTING.md")).unwrap();
    let mut listed = BTreeSet::new();
    for line in areas.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let area = words.next().unwrap();
        assert!(root.join(area).is_dir(), "area {area} is no folder");
        assert!(contributing.contains(&format!("`{area}`")), "CONTRIBUTING.md does not list area {area}");
        listed.extend(words.map(str::to_owned));
    }
    let paths = fs::read_dir(root.join("tests")).unwrap().map(|entry| entry.unwrap().path());
    let programs =
        paths.filter(|path| path.extension().is_some_and(|end| end == "rs") || path.join("main.rs").exists());
    let programs = programs.map(|path| path.file_stem().unwrap().to_string_lossy().into_owned());
    assert_eq!(listed, programs.collect(), "update tests/areas.txt");
}
