//! The rendered objects of an App's release, with their hook annotations.

use super::Target;
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target { name: "app-release", words: WORDS, inputs: 1000, corpus, run }];

const WORDS: &[&str] = &["\n---\n", "{}", "[]", "null", "3", ",", "é", "PreSync", "strategy: 3, ", "generateName: a, "];

fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {a: b}, ports: [{port: 80}]}}\n---\n\
         {apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {strategy: {}, template: \
         {metadata: {labels: {a: b}}, spec: {containers: [{name: c, ports: [{containerPort: 80}]}]}}}}",
        "{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {a: YQ==}, stringData: {b: c}}\n---\n\
         {apiVersion: batch/v1, kind: Job, metadata: {generateName: j, annotations: {helm.sh/hook: 'pre-install,test', \
         helm.sh/hook-weight: '-1', helm.sh/hook-delete-policy: hook-failed}}}",
    ])
}

fn run(input: &[u8]) {
    let documents = api::yaml::parse_all(input).unwrap_or_default();
    app_rollout::is_applicable(&documents.into_iter().map(|document| document.value).collect::<Vec<_>>());
}
