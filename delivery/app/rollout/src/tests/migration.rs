//! States that earlier versions stored. Each sample has two lines: the state, and the objects of its live release.

use std::collections::BTreeMap;

use app::Surroundings;
use app_releases::secret;

use super::*;
use crate::storage::Storage;

/// The App `site` of version 0.2, which has the ConfigMap `site`.
const MANIFESTS_OF_0_2: &str = include_str!("../../testdata/e2baf68f.jsonl");
/// The Compose App `notes` of version 0.3.
const COMPOSE_OF_0_3: &str = include_str!("../../testdata/da463a33.jsonl");
/// The Compose App `shop`, in the format of version 0.5.
const COMPOSE_OF_0_5: &str = include_str!("../../testdata/5124238e.jsonl");
/// What makes version 0.5 use its newest defaults.
const NEWEST: &str = r#""v0.3" true"#;

async fn stored(name: &str, sample: &str) -> Lab {
    let mut lab = Lab::start().await;
    lab.id.name = name.to_owned();
    let (state, objects) = sample.trim_end().split_once('\n').unwrap();
    let mut state: Value = json::from_str(state).unwrap();
    for entry in state["inventory"].as_array_mut().unwrap() {
        entry["key"]["namespace"] = lab.id.namespace.as_str().into();
    }
    let release = state["good"][0]["secret"].as_str().unwrap().to_owned();
    for (name, content) in [(secret::state_name(&lab.id), state.to_string()), (release, objects.to_owned())] {
        lab.call("POST", "secrets", secret::new(&name, secret::pack(content.as_bytes()).unwrap())).await;
    }
    lab
}

async fn surroundings(lab: &Lab) -> Surroundings {
    crate::baseline(&lab.client, &lab.id, &lab.spec).await.unwrap().surroundings
}

/// The fields from which version 0.5 reads the App's defaults.
async fn defaults(lab: &Lab) -> String {
    let state = json::to_value(&Storage::load(&lab.client, &lab.id).await.unwrap().state).unwrap();
    format!("{} {}", state["defaults"], state["has_defaults_of_0_4"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_app_is_migrated_by_its_next_good_release() {
    let claims = [("/data", "notes-data"), ("/programs", "programs")];
    let mounts = BTreeMap::from(claims.map(|(path, claim)| (path.to_owned(), Some(claim.to_owned()))));
    for (name, sample, objects, workloads, before) in [
        ("site", MANIFESTS_OF_0_2, "ConfigMap site", vec![], "null false"),
        ("notes", COMPOSE_OF_0_3, "", vec![Some(mounts)], r#""v0.3" false"#),
        ("shop", COMPOSE_OF_0_5, "", vec![None], NEWEST),
    ] {
        let lab = stored(name, sample).await;
        failed(lab.deploy("invalid", &[&config_map("Invalid_Name", "1")]).await);
        let found = surroundings(&lab).await;
        assert_eq!(found.unmigrated_objects.join(", "), objects);
        assert_eq!(Vec::from_iter(found.workloads.into_iter().map(|it| it.unmigrated_mounts)), workloads);
        assert_eq!(defaults(&lab).await, before);

        lab.live("next", &[&config_map("site", "1")]).await;
        assert!(surroundings(&lab).await.unmigrated_objects.is_empty());
        assert_eq!(defaults(&lab).await, NEWEST);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_an_earlier_version_began_migrates_nothing_but_an_unchanged_render_does() {
    let lab = stored("site", &MANIFESTS_OF_0_2.replace(r#"{"Done":"Live"}"#, r#""Running""#)).await;
    let storage = Storage::load(&lab.client, &lab.id).await.unwrap();
    let attempt = storage.state.attempt.as_ref().unwrap();
    assert_eq!(crate::resume(lab.cx(), &attempt.run).await, Some(Outcome::Live), "{}", lab.log());
    assert_eq!(defaults(&lab).await, "null false");

    let same = storage.require(&attempt.release).await.unwrap();
    assert_eq!(crate::repeat(lab.cx(), &same).await, Ok(Some(crate::Repeat::Live)));
    assert_eq!(defaults(&lab).await, NEWEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_app_needs_no_migration_even_if_its_first_release_fails() {
    let (lab, work) = (Lab::start().await, job("name: work", "i"));
    let documents = [work.as_str()];
    failed(tokio::join!(lab.deploy("first", &documents), lab.finish_job("work", false)).0);
    assert_eq!(defaults(&lab).await, NEWEST);
}
