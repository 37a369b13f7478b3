//! Which ClusterTrustBundles a container sees, for each way of selecting them.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};
use testkit::cluster::Cluster;

use super::{FOREVER, pod};

const SIGNER: &str = "example.com/many";
const COUNT: usize = 150;

fn new_ca() -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem()
}

/// The names sort as the numbers do, which is the order of a combined file.
fn name(number: usize) -> String {
    format!("example.com:many:{number:03}")
}

fn bundle(name: &str, signer: &str, tier: &str, pem: &str) -> Value {
    json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": name, "labels": {"tier": tier}}, "spec": {"signerName": signer, "trustBundle": pem}})
}

fn projection(mut source: Value, path: &str) -> Value {
    source["path"] = json!(path);
    json!({"clusterTrustBundle": source})
}

fn of_tier(tier: &str, optional: bool) -> Value {
    json!({"signerName": SIGNER, "labelSelector": {"matchLabels": {"tier": tier}}, "optional": optional})
}

/// Creates a Pod with one volume for each list of projections, at `/0`, `/1` and so on.
fn create(cluster: &Cluster, name: &str, script: &str, volumes: &[Vec<Value>]) {
    let volume =
        |(i, sources): (usize, &Vec<Value>)| json!({"name": format!("v{i}"), "projected": {"sources": sources}});
    let mount = |i: usize| json!({"name": format!("v{i}"), "mountPath": format!("/{i}")});
    let mounts = format!("volumeMounts: {}", (0..volumes.len()).map(mount).collect::<Value>());
    let spec =
        format!("restartPolicy: Never\n  volumes: {}", volumes.iter().enumerate().map(volume).collect::<Value>());
    cluster.apply(&pod(name, script, &mounts, &spec)).unwrap();
}

/// Each source is mounted twice: in a volume of its own, and in one volume with all the others.
pub fn sources_select_their_bundles(cluster: &Cluster) {
    let (pems, unsigned): (Vec<String>, String) = ((0..COUNT).map(|_| new_ca()).collect(), new_ca());
    let numbered = |(i, pem): (usize, &String)| bundle(&name(i), SIGNER, if i < 3 { "first" } else { "rest" }, pem);
    let mut items: Vec<Value> = pems.iter().enumerate().map(numbered).collect();
    items.push(bundle("unsigned", "", "first", &unsigned));
    items.push(bundle("example.com:other:a", "example.com/other", "first", &new_ca()));
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    cluster.feed(&["create", "--validate=false", "-f", "-"], &list.to_string()).unwrap();

    let mut cases = vec![
        (json!({"name": "unsigned"}), unsigned),
        (json!({"name": "absent", "optional": true}), String::new()),
        (of_tier("first", false), pems[..3].concat()),
        (of_tier("absent", true), String::new()),
        (json!({"signerName": SIGNER, "optional": true}), String::new()),
        (json!({"signerName": SIGNER, "labelSelector": {}}), pems.concat()),
    ];
    cases.extend(pems.iter().enumerate().map(|(i, pem)| (json!({"name": name(i)}), pem.clone())));
    let all: Vec<Value> =
        cases.iter().enumerate().map(|(i, case)| projection(case.0.clone(), &i.to_string())).collect();
    let mut volumes: Vec<Vec<Value>> = all.iter().map(|source| vec![source.clone()]).collect();
    volumes.push(all);
    let (last, shared) = (cases.len() - 1, cases.len());
    let script =
        format!("for i in $(seq 0 {last}); do f=\"/$i/$i /{shared}/$i\"; stat -Lc %a $f; cat $f; echo =; done");
    create(cluster, "bundles", &script, &volumes);
    cluster.wait(&["pod", "bundles"], "Succeeded", |pod| pod["status"]["phase"] == "Succeeded").unwrap();
    let logs = cluster.kubectl(&["logs", "bundles"]).unwrap();
    let mut rest = logs.as_str();
    for (source, pem) in &cases {
        let remainder = rest.strip_prefix(&format!("644\n644\n{pem}{pem}=\n"));
        rest = remainder.unwrap_or_else(|| panic!("{source} should give {pem:?}, but the log has {rest:.2000}"));
    }
    cluster.kubectl(&["delete", "pod", "bundles"]).unwrap();
}

/// The Pod stays `Pending`, and its condition and an event say why.
pub fn a_missing_bundle_blocks_its_pod(cluster: &Cluster) {
    for (name, source, cause) in [
        ("no-name", json!({"name": "absent", "optional": false}), "\"absent\" not found"),
        ("no-match", of_tier("absent", false), "matched zero ClusterTrustBundles"),
    ] {
        create(cluster, name, FOREVER, &[vec![projection(source, "ca.pem")]]);
        let is_cause = |event: &Value| event["message"].as_str().is_some_and(|message| message.contains(cause));
        cluster.wait(&["events"], cause, |list| list["items"].as_array().unwrap().iter().any(is_cause)).unwrap();
        let is_unready = |condition: &Value| {
            condition["type"] == "Ready"
                && condition["reason"] == "ContainersNotReady"
                && condition["message"] == "containers with unready status: [main]"
        };
        let is_reported = |pod: &Value| pod["status"]["conditions"].as_array().into_iter().flatten().any(is_unready);
        assert_eq!(cluster.wait(&["pod", name], "not Ready", is_reported).unwrap()["status"]["phase"], "Pending");
    }
    cluster.kubectl(&["delete", "pod", "no-name", "no-match"]).unwrap();
}
