//! Which source a checkout has, and projects that the real Compose reads.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::*;
use crate::checkout::{Mode, Plan};
use crate::directory;
use crate::tree::fixture;

const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}";
/// The current Compose, and Debian 13's.
const PROGRAMS: [&str; 2] = ["docker-compose", "docker-compose2"];

fn job_with(program: &'static str, spec: serde_json::Value) -> Job {
    let mut job = job(spec);
    job.compose_program = Some(program);
    job
}

fn job(spec: serde_json::Value) -> Job {
    Job::for_test(serde_json::from_value(spec).unwrap())
}

/// The objects as text, or the error.
async fn preview(job: &Job, tree: &Tree) -> std::result::Result<String, String> {
    let release = async { Plan::of(job, tree).await?.release(job, tree, "shop", &tree.root, Mode::Preview).await };
    Ok(release.await.map_err(|error| error.message)?.objects.iter().map(Value::to_string).collect())
}

#[test]
fn manifests_and_a_live_dockerfile_win_unless_the_file_is_named() {
    for (other, path, expected) in [
        ("Dockerfile", None, true),
        ("Dockerfile", Some("compose.yml"), true),
        ("k8s/a.yaml", None, false),
        ("chart/Chart.yaml", None, false),
        ("k8s/a.yaml", Some("./compose.yml"), true),
    ] {
        let (_directory, tree) = fixture(&[("compose.yml", ""), (other, POD)]);
        let mut job = job(serde_json::json!({"path": path}));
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
#[ignore = "needs docker-compose, docker-compose2"]
async fn variables_arrive_unchanged_and_win_over_the_repositorys() {
    const VALUE: &str = "a$b ${c} \"d\" 'e' \\n \\\\ #f\r\n/run/secrets $$ $(g) \\";
    for program in PROGRAMS {
        let mut job =
            job_with(program, serde_json::json!({"variables": {"HOST": "ours", "LD_PRELOAD": "/missing.so"}}));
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
        for (name, expected) in
            [("COMPOSE_PROFILES", "tool: `pid` is not supported"), ("COMPOSE_FILE", "how Compose runs")]
        {
            job.input.spec.variables.insert(name.into(), "x".into());
            let message = preview(&job, &tree).await.unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }
}

/// Previews a working directory as `cox deploy` does, and checks that no ignored file is left in the checkout.
async fn preview_directory(job: &mut Job, files: &[(&str, &str)]) -> std::result::Result<String, String> {
    let ((source, _), checkout) = (fixture(files), tempfile::tempdir().unwrap());
    job.source = Some(Source::DirectoryPreview(source.path().to_owned()));
    directory::copy(job, source.path(), checkout.path()).await.unwrap();
    let tree = Tree::scan(checkout.path()).unwrap();
    let result = preview(job, &tree).await;
    assert_eq!(Tree::scan(checkout.path()).unwrap().entries, tree.entries);
    assert!(!checkout.path().join("private").exists());
    result
}

#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2, git"]
async fn a_working_directorys_ignored_settings_are_read() {
    for program in PROGRAMS {
        let project = "services: {web: {image: a, command: ['--key=${COX_KEY}'], secrets: [file, variable], \
                   env_file: [{path: private/a.env, required: false}, 'private/${COX_STAGE}.env']}}\n\
                   secrets: {file: {file: private/file}, variable: {environment: COX_KEY}}";
        let files = [
            ("compose.yaml", project),
            (".gitignore", ".env\ncompose.override.yaml\nprivate/"),
            (".env", "COX_KEY=swordfish\nCOX_STAGE=b"),
            ("compose.override.yaml", "services: {web: {environment: {C: three}}}"),
            ("private/a.env", "A=one"),
            ("private/b.env", "B=two"),
            ("private/file", "four"),
        ];
        let text = preview_directory(&mut job_with(program, serde_json::json!({})), &files).await.unwrap();
        for (name, value) in [("A", "one"), ("B", "two"), ("C", "three"), ("file", "four"), ("variable", "swordfish")] {
            assert!(text.contains(&format!("\"{name}\":\"{}\"", BASE64_STANDARD.encode(value))), "{name}: {text}");
        }
        assert!(!text.contains("swordfish"), "{text}");
    }
}

#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2, git"]
async fn all_that_is_missing_is_reported_at_once() {
    for program in PROGRAMS {
        let project = "services: {web: {image: 'a:${COX_TAG:?}', pid: host, env_file: [a.env, b.env], \
                   environment: {A: '${COX_GIVEN:?}', B: '${COX_KEY:?}'}}}";
        let mut given = job_with(program, serde_json::json!({"variables": {"COX_GIVEN": "1"}}));
        let message = preview_directory(&mut given, &[("compose.yaml", project)]).await.unwrap_err();
        for part in ["no value for COX_KEY, COX_TAG;", "no a.env; create it", "no b.env; create it", "`pid`"] {
            assert!(message.contains(part), "{part}: {message}");
        }
        let files =
            [("compose.yaml", "services: {a: {image: a, volumes: ['${COX_D}:/d']}}"), ("example.env", "COX_D=./d")];
        let message = preview_directory(&mut job_with(program, serde_json::json!({})), &files).await.unwrap_err();
        assert_eq!(message, "compose.yaml: there is no .env; create it from example.env");
    }
}

#[tokio::test]
#[ignore = "needs docker-compose, git"]
async fn a_project_has_the_name_that_compose_gives_it() {
    let named = ("compose.yaml", "name: ${COX_NAME:-My_Blog}\nservices: {web: {image: '${COX_IMAGE:?}'}}");
    let unnamed = ("compose.yaml", "services: {web: {image: a}}");
    for (files, expected) in [
        (vec![named], Some("my_blog")),
        (vec![named, (".gitignore", ".env"), (".env", "COMPOSE_PROJECT_NAME=wiki")], Some("wiki")),
        (vec![unnamed, (".env", "# COMPOSE_PROJECT_NAME=wiki")], None),
        (vec![("a.yml", "name: shop\nservices: {web: {}}"), (".env", "COMPOSE_FILE=a.yml")], Some("shop")),
    ] {
        let (source, _) = fixture(&files);
        let found = compose_project(source.path(), &app::Spec::default(), &crate::Secrets::default()).await;
        let project = found.unwrap().unwrap();
        assert_eq!((project.name.as_deref(), project.services.contains_key("web")), (expected, true), "{files:?}");
    }
}

#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2, git"]
async fn an_env_file_outside_the_directory_is_reported_with_the_other_problems() {
    for program in PROGRAMS {
        for env_file in ["../a.env", "{path: ../a.env, required: false}"] {
            let project = format!("services:\n  web:\n    image: a\n    pid: host\n    env_file:\n    - {env_file}\n");
            let (source, _) = fixture(&[("a.env", "A=1"), ("site/compose.yaml", project.as_str())]);
            let (site, run) = (source.path().join("site"), tempfile::tempdir().unwrap());
            let (mut job, checkout) = (job_with(program, serde_json::json!({})), run.path().join("files"));
            std::fs::create_dir(&checkout).unwrap();
            job.source = Some(Source::DirectoryPreview(site.clone()));
            directory::copy(&job, &site, &checkout).await.unwrap();
            let message = preview(&job, &Tree::scan(&checkout).unwrap()).await.unwrap_err();
            // Compose 2 cannot go on without a required env file.
            let goes_on = program == PROGRAMS[0] || env_file.contains("required: false");
            for part in
                ["../a.env is outside", "with --path site --name "].into_iter().chain(goes_on.then_some("`pid`"))
            {
                assert!(message.contains(part), "{part}: {message}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2"]
async fn a_missing_bind_source_stops_the_run_if_docker_would_not_create_it() {
    for program in PROGRAMS {
        for (mount, expected) in [
            ("./data:/data", "shop-bind-mounts"),
            ("{type: bind, source: ./data, target: /data, bind: {create_host_path: true}}", "shop-bind-mounts"),
            ("{type: bind, source: ./data, target: /data, bind: {create_host_path: false}}", "data does not exist"),
            ("{type: bind, source: /srv/a, target: /data, bind: {create_host_path: false}}", "a path of the host"),
        ] {
            let project = format!("services:\n  web:\n    image: a\n    volumes:\n    - {mount}\n");
            let (_directory, tree) = fixture(&[("compose.yaml", project.as_str())]);
            let (Ok(text) | Err(text)) = preview(&job_with(program, serde_json::json!({})), &tree).await;
            assert!(text.contains(expected), "{program} {mount}: {text}");
        }
    }
}

#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2"]
async fn variables_without_a_value_are_found() {
    let project = "services: {web: {build: {context: ., args: [A]}, environment: [B]}}";
    for program in PROGRAMS {
        let ((_directory, tree), job) =
            (fixture(&[("compose.yaml", project)]), job_with(program, serde_json::json!({})));
        let (choice, environment) = (choose(&job, &tree).unwrap().unwrap(), Environment::default());
        let unset = normalize::unset_variables(&job, &tree, &choice, &environment, &Settings::default()).await;
        assert_eq!(Vec::from_iter(unset.unwrap()), ["A", "B"], "{program}");
    }
}

#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2, git"]
async fn a_build_argument_that_the_shell_exports_does_not_stop_the_run() {
    let is_plain = |name: &String| name.bytes().all(|byte| byte.is_ascii_uppercase());
    let mut names = std::env::vars().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name).filter(is_plain);
    let name = names.find(|name| !normalize::OWN_VARIABLES.contains(&name.as_str())).unwrap();
    let project = format!("services:\n  web:\n    build:\n      context: .\n      args:\n      - {name}\n");
    for program in PROGRAMS {
        let files = [("compose.yaml", project.as_str()), ("Dockerfile", "FROM a")];
        let result = preview_directory(&mut job_with(program, serde_json::json!({})), &files).await;
        assert!(result.is_ok(), "{program}: {result:?}");
    }
}

/// These are the projects that the end-to-end tests compare with Docker, with the current Compose.
#[tokio::test]
#[ignore = "needs docker-compose, docker-compose2, git"]
async fn both_versions_of_compose_give_the_same_objects() {
    let cases = api::yaml::parse(include_bytes!("../../../../../tests/compose/cases.yaml")).unwrap().value.to_string();
    let cases: BTreeMap<String, serde_json::Value> = serde_json::from_str(&cases).unwrap();
    let mut converted = 0;
    for (name, case) in &cases {
        let files = case["files"].as_object().into_iter().flatten();
        let files: Vec<(&str, &str)> = files.map(|(path, text)| (path.as_str(), text.as_str().unwrap())).collect();
        let mut results = Vec::new();
        for program in PROGRAMS {
            results.push(preview_directory(&mut job_with(program, serde_json::json!({})), &files).await.ok());
        }
        assert_eq!(results[0], results[1], "{name}");
        converted += usize::from(results[0].is_some());
    }
    assert!(converted >= 5, "only {converted} projects were converted");
}
