//! What an App's repository and its server send: addresses, refs, trees, manifests and encrypted files.

use super::Target;
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target { name: "app-source", words: WORDS, inputs: 1000, corpus, run }];

const WORDS: &[&str] =
    &["\n", "\n---\n", "\t", "\0", "@", ":", "/", "..", "[", "é", "^{}", " - ", "||", "ENC[AES256_GCM,", "\nsops:\n"];

fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        "ssh://git@[fd00::1]:22/team/shop.git",
        ">=1.2 <2 || 3.x",
        "ref: refs/heads/main\tHEAD\n0123456789012345678901234567890123456789\trefs/tags/v1.0-rc.1\n",
        "160000 commit 01  -\tlib\0submodule.a.path\nlib\0submodule.a.url\n../b\0",
        "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{image: 'web:1'}]}\n---\nkind: List\n",
        "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\ndata:\n  a: ENC[AES256_GCM,data:x]\nsops:\n  mac: x\n",
        "A=ENC[AES256_GCM,data:x]\nsops_mac=x\n",
    ])
}

fn run(input: &[u8]) {
    app_source::untrusted::parse(input);
}
