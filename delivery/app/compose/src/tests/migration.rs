//! The first release of a project that version 0.3 has deployed keeps its claims and names, or is refused.

use app::ComposeWorkload;

use super::*;

/// The output of `docker compose config`.
const PROJECT: &str = include_str!("../../testdata/project-of-0.3.json");
/// What the conversion of version 0.3 made of it, as `cox deploy --dry-run` printed it.
const OBJECTS: &str = include_str!("../../testdata/objects-of-0.3.jsonl");
/// Version 0.3 left this mount of `web` out.
const SOURCE_MOUNT: &str = r#"{"bind":{},"source":"/run/files/web","target":"/app","type":"bind"},"#;
const SERVICES: [&str; 3] = ["backup", "db", "web"];

fn stored() -> Converted {
    let objects = OBJECTS.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    Converted { objects, findings: Findings::default() }
}

/// With the stored objects as the live release. PostgreSQL's image lacks the `VOLUME` that version 0.3 assumed.
fn existing() -> Setup {
    let stored = stored();
    let workload = |name: &str| {
        let pod = at(&stored, &format!("Deployment/{name}/POD"));
        let mount = |mount: &Value| {
            let volume = pod["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == mount["name"]);
            let claim = volume.and_then(crate::storage::claim_of).map(str::to_owned);
            (mount["mountPath"].as_str().unwrap().to_owned(), claim)
        };
        let mounts = pod["containers"][0]["volumeMounts"].as_array().unwrap().iter().map(mount).collect();
        ComposeWorkload { name: name.to_owned(), unmigrated_mounts: Some(mounts), ..ComposeWorkload::default() }
    };
    let surroundings = Surroundings { workloads: SERVICES.map(workload).into(), ..Surroundings::default() };
    Setup { claims: claims(&stored), surroundings, ..Setup::default() }.with_image("postgres:17", Image::default())
}

/// The project without the one mount that needs the user's decision.
fn project() -> String {
    PROJECT.replace(SOURCE_MOUNT, "")
}

#[track_caller]
fn assert_refused(setup: &Setup, project: &str, expected: &str) {
    let refusals = setup.convert_json(project).findings.refusals;
    assert!(matches!(&refusals[..], [only] if only.contains(expected)), "{refusals:?}");
}

#[test]
fn claims_stay_mounted_and_objects_keep_their_names() {
    let (stored, converted) = (stored(), existing().convert_json(&project()));
    assert_eq!(converted.findings.refusals, [""; 0]);
    for service in SERVICES {
        let (before, after) = (mounts(&stored, service), mounts(&converted, service));
        assert!(!before.is_empty() && before.iter().all(|mount| after.contains(mount)), "{before:?} {after:?}");
    }
    assert!(mounts(&converted, "backup").contains(&"/all/app shop-dir-data-app".to_owned()));
    // The ConfigMaps of mounted files are named after their content.
    for object in stored.objects.iter().filter(|object| object["kind"] != "ConfigMap") {
        let path = [&object["kind"], &object["metadata"]["name"]].map(|it| it.as_str().unwrap()).join("/");
        let kept = at(&converted, &path);
        assert!(kept.is_object(), "{path} is gone");
        for field in ["selector", "ports", "type", "clusterIP"] {
            assert_eq!(kept["spec"][field], object["spec"][field], "{field} of {path}");
        }
    }
    assert!(converted.findings.warnings.iter().any(|it| it.contains("only on the Pod's node")));
}

#[test]
fn a_mount_that_was_left_out_does_not_hide_the_built_files() {
    assert_refused(&existing(), PROJECT, "web: it runs without the mount at /app,");
    let dependencies = PROJECT.replace(SOURCE_MOUNT, r#"{"target":"/app/node_modules","type":"volume"},"#);
    assert_refused(&existing(), &dependencies, "the mount at /app/node_modules,");
}

#[test]
fn files_outside_of_claims_are_deleted_only_once_the_volume_is_declared() {
    let setup = existing().with_image("backup", Image { volumes: vec!["/index".into()], ..Image::default() });
    assert_refused(&setup, &project(), "backup: its files in the VOLUME /index are in no claim");
    let declared =
        project().replace(r#"{"target":"/work""#, r#"{"target":"/index","type":"volume"},{"target":"/work""#);
    let converted = setup.convert_json(&declared);
    assert_eq!(converted.findings.refusals, [""; 0]);
    assert!(mounts(&converted, "backup").contains(&"/index shop-backup-index".to_owned()));
}

#[test]
fn the_volume_of_a_job_does_not_stop_the_release() {
    let setup = existing().with_image("backup", Image { volumes: vec!["/index".into()], ..Image::default() });
    let converted = setup.convert_json(&project().replace(r#""image":"backup""#, r#""image":"backup","restart":"no""#));
    assert_eq!(converted.findings.refusals, [""; 0]);
    assert_eq!(at(&converted, "Job/backup/kind"), "Job");
}

#[test]
fn replicas_that_shared_an_anonymous_volume_are_told_the_name_that_keeps_it() {
    let setup = Setup { spec: "replicas: {backup: 2}".to_owned(), ..existing() };
    assert_refused(&setup, &project(), "mount a volume named backup-work there");
    let named = project()
        .replace(r#"{"target":"/work""#, r#"{"source":"backup-work","target":"/work""#)
        .replace(r#""volumes":{"cache""#, r#""volumes":{"backup-work":{"name":"shop_backup-work"},"cache""#);
    let converted = setup.convert_json(&named);
    assert_eq!(converted.findings.refusals, [""; 0]);
    assert!(mounts(&converted, "backup").contains(&"/work shop-backup-work".to_owned()));
}

#[test]
fn no_claim_is_replaced_by_an_empty_one() {
    let changed = project().replace("/run/files/uploads", "/run/files/other");
    assert_refused(&existing(), &changed, "its data at /uploads is in the claim shop-dir-uploads");
    assert_refused(&existing(), &project().replace("shop_cache", "other"), "the claim shop-cache");
}

#[test]
fn a_published_port_does_not_vanish() {
    let internal = project().replace(r#"{"back":null,"default":null}"#, r#"{"back":null}"#);
    assert_refused(&existing(), &internal, "web: as under Docker, `ports` no longer works");
}

#[test]
fn services_whose_claims_are_on_different_nodes_are_not_tied_together() {
    let mut setup = existing();
    let nodes = [("shop-db-var-lib-postgresql-data", "m1"), ("shop-backup-work", "m2")];
    setup.surroundings.claim_nodes = nodes.map(|(claim, node)| (claim.to_owned(), node.to_owned())).into();
    assert_refused(&setup, &project(), "shop-backup-work is on m2 and shop-db-var-lib-postgresql-data is on m1");
    let read_only =
        project().replace(r#""source":"/run/files/init""#, r#""read_only":true,"source":"/run/files/init""#);
    assert_eq!(setup.convert_json(&read_only).findings.refusals, [""; 0]);
}
