//! Tests of the image that download nothing. The release's tests read the archive with skopeo.

#![allow(clippy::unwrap_used)]

use std::process::Command;

use super::*;
use crate::command::output;
use crate::dist::read;

/// `tool` links `liba`, which links `libb`. `liba` has no copyright file of its own, like Debian's libgcc-s1.
const MAKE_PACKAGES: &str = r#"
umask 022
lib=usr/lib/$(uname -m)-linux-gnu
for name in tool liba libb unused; do
  mkdir -p $name/DEBIAN $name/$lib $name/usr/bin $name/usr/share/doc/$name
  printf 'Package: %s\nSource: %s-src (1.0)\nVersion: 1.0+b1\nArchitecture: all\n' $name $name >$name/DEBIAN/control
  echo $name >$name/usr/share/doc/$name/copyright
done
rm -r liba/usr/share/doc/liba; ln -s libb liba/usr/share/doc/liba
as -o empty.o /dev/null
ld -shared empty.o -soname libb.so.1 -o libb/$lib/libb.so.1
ld -shared empty.o -soname liba.so.1 -o liba/$lib/liba.so.1.2 libb/$lib/libb.so.1
ln -s liba.so.1.2 liba/$lib/liba.so.1
ld -shared empty.o -o tool/usr/bin/tool liba/$lib/liba.so.1
chmod u+s tool/usr/bin/tool
ln -s /bin/sh tool/usr/bin/absolute
for name in tool liba libb unused; do dpkg-deb -Znone --build $name; done
"#;

#[test]
fn a_program_brings_only_its_libraries_and_their_licences() {
    let dir = tempfile::tempdir().unwrap();
    output(Command::new("sh").args(["-ec", MAKE_PACKAGES]).current_dir(&dir)).unwrap();
    let debs = ["tool", "liba", "libb", "unused"].map(|name| dir.path().join(format!("{name}.deb")));
    let tree = debian::Tree::unpack(&debs, &dir.path().join("all")).unwrap();
    let mut selection = Selection::new(&tree, Arch::HOST);
    selection.add("/usr/bin/tool").unwrap();

    let sources = Vec::from_iter(selection.sources().iter().map(|it| format!("{} {}", it.name, it.version)));
    assert_eq!(sources, ["liba-src 1.0", "libb-src 1.0", "tool-src 1.0"]);
    let layer = selection.files.pack().unwrap();
    let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(&layer.gzip[..]));
    let headers = tar.entries().unwrap().map(|entry| entry.unwrap().header().clone());
    let listing = (headers.filter(|header| !header.entry_type().is_dir()))
        .map(|header| format!("{:o} {}", header.mode().unwrap(), header.path().unwrap().display()));
    let expected = [
        "755 usr/bin/tool",
        "777 usr/lib/ARCH-linux-gnu/liba.so.1",
        "755 usr/lib/ARCH-linux-gnu/liba.so.1.2",
        "755 usr/lib/ARCH-linux-gnu/libb.so.1",
        "644 usr/share/doc/liba/copyright",
        "644 usr/share/doc/libb/copyright",
        "644 usr/share/doc/tool/copyright",
        "644 var/lib/dpkg/status.d/liba",
        "644 var/lib/dpkg/status.d/libb",
        "644 var/lib/dpkg/status.d/tool",
    ];
    assert_eq!(Vec::from_iter(listing), expected.map(|line| line.replace("ARCH", Arch::HOST.machine())));

    let incomplete = debian::Tree::unpack(&debs[..1], &dir.path().join("incomplete")).unwrap();
    for (path, expected) in [("/usr/bin/tool", "/liba.so.1"), ("/usr/bin/absolute", "links out of the packages")] {
        let error = format!("{:#}", Selection::new(&incomplete, Arch::HOST).add(path).unwrap_err());
        assert!(error.ends_with(expected), "{error}");
    }
}

#[test]
fn the_image_has_the_programs_that_the_manual_requires() {
    let page = read(&crate::root().join("docs/reference/requirements.md")).unwrap();
    let table = page.split_once("| Feature | Program |").unwrap().1.split_once("\n\n").unwrap().0;
    let cells = table.lines().filter_map(|row| row.split('|').nth(2));
    let mut present = Vec::from_iter(contents::FILES.iter().filter_map(|path| path.rsplit('/').next()));
    present.extend(tools_without(None).unwrap().iter().map(|tool| tool.program));
    present.extend(contents::PACKAGES);
    let absent = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).filter(|name| !present.contains(name));
    // Other file systems than ext, NVIDIA's runtime with what it calls, and services of the host.
    let expected = ["mkfs", "nvidia-container-runtime", "runc", "crun", "apparmor_parser", "busctl", "journalctl"];
    assert_eq!(Vec::from_iter(absent), expected);
}

#[test]
fn bad_input_is_refused_before_any_download() {
    let other = if Arch::HOST == Arch::Amd64 { "arm64" } else { "amd64" };
    for (line, expected) in [
        ("--binary", "usage:"),
        ("--without helm,git", "but not \"git\""),
        ("--binary /etc/os-release", "is not a Linux program"),
        ("--binary /bin/echo", "but this release is cox"),
        (&format!("--binary /bin/echo --arch {other}"), "contradicts --arch"),
    ] {
        let error = command::run(&crate::root(), &Vec::from_iter(line.split(' '))).unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
}
