//! What a new revision restarts, and what it leaves alone.

use super::workloads::workload;
use super::*;
use crate::{Repeat, config_hash, history, repeat, rollback};

const HASH: &str = "/spec/template/metadata/annotations/delivery.coxswain.io~1config-hash";

#[test]
fn the_hash_follows_the_entries_that_a_pod_reads() {
    let hash = |pod: &str, metadata: &str, data: &str, salt: &str| {
        let web = workload("Deployment", "i").replace("containers: [{name: web, image: i}]", pod);
        let map = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: c, {metadata}}}, data: {{{data}}}}}");
        let secret = map.replace("ConfigMap", "Secret").replace(" data:", " stringData:");
        let mut objects = release("", &[&web, &map, &secret]).objects;
        config_hash::add(&Id { namespace: "team".into(), name: "shop".into() }, &mut objects, salt);
        objects[0].pointer(HASH).cloned()
    };
    for (pod, reads_all) in [
        ("containers: [{envFrom: [{configMapRef: {name: c}}]}]", true),
        ("initContainers: [{envFrom: [{secretRef: {name: c}}]}]", true),
        ("containers: [{env: [{valueFrom: {secretKeyRef: {name: c, key: a}}}]}]", false),
        ("containers: [{env: [{valueFrom: {configMapKeyRef: {name: c, key: a}}}]}]", false),
        ("volumes: [{configMap: {name: c}}]", true),
        ("volumes: [{secret: {secretName: c, items: [{key: a}]}}]", false),
        ("volumes: [{projected: {sources: [{secret: {name: c}}]}}]", true),
    ] {
        let first = hash(pod, "", "a: x, b: x", "salt");
        assert_ne!(first, hash(pod, "", "a: z, b: x", "salt"), "{pod}");
        assert_ne!(first, hash(pod, "", "a: x, b: x", "pepper"), "{pod}");
        assert_eq!(first != hash(pod, "", "a: x, b: z", "salt"), reads_all, "{pod}");
        for metadata in [
            "namespace: other",
            "annotations: {helm.sh/hook: pre-install}",
            "annotations: {delivery.coxswain.io/restart: 'false'}",
        ] {
            assert_eq!(hash(pod, metadata, "a: x", "salt"), None, "{pod}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_configuration_restarts_pods_and_a_rollback_restores_its_hash() {
    let lab = Lab::start().await;
    let version = async |lab: &Lab, value: &str| {
        let web = workload("Deployment", "i, envFrom: [{configMapRef: {name: c}}]");
        let cluster = async {
            lab.until("deployments/web", Value::is_object).await;
            let status = json!({"observedGeneration": 9, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1});
            lab.call("PATCH", "deployments/web/status", json!({"status": status})).await;
        };
        tokio::join!(async { lab.live(value, &[&web, &config_map("c", value)]).await }, cluster);
        lab.get("deployments/web").await.pointer(HASH).cloned()
    };
    let first = version(&lab, "1").await.unwrap();
    assert_ne!(version(&lab, "2").await.unwrap(), first);
    assert_eq!(rollback(lab.cx(), "back", None).await, Outcome::Live);
    assert_eq!(lab.get("deployments/web").await.pointer(HASH), Some(&first));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_result_runs_nothing_and_undoes_no_rollback() {
    let lab = Lab::start().await;
    let again =
        async |revision: &str, documents: &[&str]| repeat(lab.cx(), &release(revision, documents)).await.unwrap();
    let (one, two, work) = (config_map("a", "1"), config_map("a", "2"), job("name: work", "i"));
    assert_eq!(again("one", &[&one]).await, None);
    lab.live("one", &[&one]).await;
    assert_eq!(again("two", &[&two]).await, None);
    lab.live("two", &[&two]).await;
    assert_eq!(again("readme", &[&two]).await, Some(Repeat::Live));
    let revisions = history(&lab.client, &lab.id).await.unwrap().into_iter().map(|stored| stored.revision.id);
    assert_eq!(Vec::from_iter(revisions), ["readme", "one"]);

    assert_eq!(rollback(lab.cx(), "back", None).await, Outcome::Live);
    assert_eq!(again("docs", &[&two]).await, Some(Repeat::Held));
    assert_eq!(again("more-docs", &[&two]).await, Some(Repeat::Held));
    assert_eq!(again("revert", &[&one]).await, Some(Repeat::Live));
    assert_eq!(again("reapply", &[&two]).await, None);
    assert_eq!(rollback(lab.cx(), "forward", Some("two")).await, Outcome::Live);

    let bad = [&*one, &work];
    rolled_back(tokio::join!(lab.deploy("bad", &bad), lab.finish_job("work", false)).0);
    let Some(Repeat::Failed(failure)) = again("typo", &bad).await else { panic!("{}", lab.log()) };
    assert_has(&failure.message, "since bad, so only `cox app retry` tries it again: Job work failed");

    let slow = [&*two, &job("name: slow", "i")];
    tokio::select! {
        outcome = lab.deploy("slow", &slow) => panic!("{outcome:?}"),
        _ = lab.until("jobs/slow", Value::is_object) => {}
    }
    assert_eq!(rollback(lab.cx(), "interrupt", None).await, Outcome::Live);
    assert_eq!(again("readme", &slow).await, Some(Repeat::Held));

    let chart = |inputs: &str, document: &str| Release { inputs: Some(inputs.into()), ..release("c", &[document]) };
    assert_eq!(crate::deploy(lab.cx(), "chart", chart("a", &one)).await, Outcome::Live);
    assert_eq!(repeat(lab.cx(), &chart("a", &two)).await, Ok(Some(Repeat::Live)), "only random values differ");
    assert_eq!(repeat(lab.cx(), &chart("b", &two)).await, Ok(None));
}
