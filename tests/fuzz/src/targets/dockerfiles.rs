//! Dockerfiles, from parsing to a plan, and `.dockerignore` files.

use std::collections::BTreeMap;

use builder::plan::{self, Options, Outcome};
use dockerfile::Ignore;
use kubelet_runtime::images::document::Document;

use super::{Target, seen, text};

pub const TARGETS: &[Target] = &[
    Target { name: "dockerfile", words: WORDS, inputs: 1000, corpus: dockerfiles, run: plan_build },
    Target { name: "dockerignore", words: WILDCARDS, inputs: 500, corpus: ignore_files, run: match_paths },
];

#[rustfmt::skip]
const WORDS: &[&str] = &[
    "\n", "\r\n", " \\\n", "\\", "`", "\"", "'", "#", "=", ",", "[", "]", "é", "\u{feff}", "*", "?", "/", "..", "$A",
    "${A", "${A:-", "${A##", "${A%", "${A//", "}", "$((", "<<E", "<<-'E'", "\nE\n", "--", " --from=0 ", " --from=a ",
    " --mount=", " --chmod=", "\nFROM a\n", "\nFROM b AS a\n", "\nONBUILD ", "\nENV A=$A$A", "\nARG ", "0-65535",
];

const WILDCARDS: &[&str] =
    &["*", "**", "**/", "?", "[", "]", "^", "-", "\\", "!", "/", "..", "\n", "\n!", "é", "a", "b"];

fn dockerfiles() -> Vec<Vec<u8>> {
    let files = [
        "# syntax=docker/dockerfile:1\n# escape=\\\n# check=skip=all\nARG A=x\n\
         FROM --platform=$BUILDPLATFORM b:$A AS a",
        "FROM b\nARG A=é.tar.gz\nENV B=${A%%.*} C=\"${A//?/$A}\" \\\n# c\n D='${A#x}'\nLABEL l ${B:+1}\nUSER $B",
        "FROM b AS a\nONBUILD COPY --from=c x y\nFROM a\nCOPY --from=0 --chmod=u=rwX,g+s --exclude=* [\"a*\", \".\"]",
        "FROM b\nRUN --mount=type=cache,target=c,mode=700 --mount=type=secret,id=s,env=S <<E\n#!/bin/sh\nE\n",
        "FROM b\nWORKDIR w\nRUN --mount=type=tmpfs,dst=t,size=1k --mount=from=c,rw cat <<-E\n\ta\n\tE\nVOLUME /v",
        "FROM scratch\nCOPY <<E <<'F' d/\n$A\nE\n$A\nF\nADD --unpack https://h/a%20b?c /\nEXPOSE 1-9/udp 8:8",
        "FROM b\nSHELL [\"a\"]\nCMD a\nENTRYPOINT [\"b\"]\nSTOPSIGNAL 9\nHEALTHCHECK --timeout=1s CMD a\nMAINTAINER a",
    ];
    files.map(Vec::from).into()
}

/// A plan's stages must come after those that they read, or the build would deadlock.
fn plan_build(input: &[u8]) {
    seen(plan::apply_changes(
        &mut Document::scratch(),
        &text(input).lines().skip(1).map(Into::into).collect::<Vec<_>>(),
    ));
    let Ok(file) = dockerfile::parse(input) else { return };
    let options = Options { architecture: Document::scratch().architecture, ..Options::default() };
    let mut images = BTreeMap::new();
    loop {
        match plan::plan(&file, &options, &images) {
            Ok(Outcome::NeedsImages(requests)) => {
                let known = images.len();
                images.extend(requests.into_iter().map(|request| (request.name, Document::scratch())));
                assert!(images.len() > known, "planning makes no progress");
            }
            Ok(Outcome::Ready(plan)) => {
                for (position, stage) in plan.stages.iter().enumerate() {
                    assert!(stage.dependencies.iter().all(|other| *other < position));
                }
                return;
            }
            Err(_) => return,
        }
    }
}

fn ignore_files() -> Vec<Vec<u8>> {
    ["# c\n*\n!a/**/b\n", "**/[a-c]?\n!**.md\n/a/\\*\n", "a\n!a/b\na/b/*\n!*/*/é"].map(Vec::from).into()
}

/// A directory that is skipped must have nothing in it that is included.
fn match_paths(input: &[u8]) {
    let Ok(ignore) = Ignore::parse(input) else { return };
    for directory in ["a", "b", "a/b", "é/ab"] {
        if ignore.excludes(directory) && !ignore.may_contain_included(directory) {
            assert!(["a", "b", "é", "a/b", "x.md"].iter().all(|name| ignore.excludes(&format!("{directory}/{name}"))));
        }
    }
}
