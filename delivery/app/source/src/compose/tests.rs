//! Which source a checkout has, and projects that the real Compose reads.

#![allow(clippy::unwrap_used)]

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::*;
use crate::checkout::{Mode, Plan};
use crate::tree::fixture;

const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}";

fn job(spec: serde_json::Value) -> Job {
    let mut job = Job::for_test(serde_json::from_value(spec).unwrap());
    job.input.defaults = Defaults::CURRENT;
    job
}

/// The objects as text, or the error.
async fn preview(job: &Job, tree: &Tree) -> std::result::Result<String, String> {
    let release = async { Plan::of(job, tree).await?.release(job, tree, "shop", &tree.root, Mode::Preview).await };
    Ok(release.await.map_err(|error| error.message)?.objects.iter().map(Value::to_string).collect())
}

#[test]
fn manifests_and_older_defaults_win_unless_the_file_is_named() {
    for (other, path, defaults, expected) in [
        ("Dockerfile", None, Defaults::V0_3, true),
        ("Dockerfile", None, Defaults::V0_2, false),
        ("Dockerfile", Some("compose.yml"), Defaults::V0_2, true),
        ("k8s/a.yaml", None, Defaults::V0_3, false),
        ("chart/Chart.yaml", None, Defaults::V0_3, false),
        ("k8s/a.yaml", Some("./compose.yml"), Defaults::V0_3, true),
    ] {
        let (_directory, tree) = fixture(&[("compose.yml", ""), (other, POD)]);
        let mut job = job(serde_json::json!({"path": path}));
        job.input.defaults = defaults;
        assert_eq!(choose(&job, &tree).unwrap().is_some(), expected, "{other} {path:?}");
        job.input.had_only_dockerfile = true;
        assert_eq!(choose(&job, &tree).unwrap().is_some(), path.is_some(), "{other} {path:?}");
    }
}

#[tokio::test]
async fn what_cannot_be_deployed_gets_advice() {
    for (files, expected) in [
        (("Procfile", "web: node ."), "found Procfile but no Dockerfile"),
        (("a.yaml", POD), "variables apply only to an App without manifests"),
    ] {
        let (_directory, tree) = fixture(&[files]);
        let message = preview(&job(serde_json::json!({"variables": {"A": "1"}})), &tree).await.unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
#[ignore = "needs docker-compose"]
async fn variables_arrive_unchanged_and_win_over_the_repositorys() {
    const VALUE: &str = "a$b ${c} \"d\" 'e' \\n \\\\ #f\r\n/run/secrets $$ $(g) \\";
    let mut job = job(serde_json::json!({"variables": {"HOST": "ours", "LD_PRELOAD": "/missing.so"}}));
    job.input.secrets.variables.insert("VALUE".into(), VALUE.into());
    let entry = |name: &str, value: &str| format!("\"{name}\":\"{}\"", BASE64_STANDARD.encode(value));
    let mut files = vec![
        ("compose.yaml", "services: {web: {build: ., env_file: .env}, tool: {image: a, profiles: [x], pid: host}}"),
        ("compose.override.yaml", "services: {web: {environment: {A: '${VALUE}', B: '${URL}'}}}"),
        ("Dockerfile", "FROM a\nVOLUME /data"),
    ];
    let (_directory, tree) = fixture(&files);
    let text = preview(&job, &tree).await.unwrap();
    for part in [entry("A", VALUE), entry("VALUE", VALUE), "\"image\":\"web\"".into(), "shop-web-data".into()] {
        assert!(text.contains(&part), "{part}: {text}");
    }
    assert!(!tree.root.join(".env").exists());

    files.push((".env", "HOST=theirs\nURL=http://${HOST}"));
    let (_directory, tree) = fixture(&files);
    let text = preview(&job, &tree).await.unwrap();
    assert!(text.contains(&entry("B", "http://ours")) && text.contains(&entry("HOST", "ours")), "{text}");
    for (name, expected) in [("COMPOSE_PROFILES", "tool: `pid` is not supported"), ("COMPOSE_FILE", "how Compose runs")]
    {
        job.input.spec.variables.insert(name.into(), "x".into());
        let message = preview(&job, &tree).await.unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}
