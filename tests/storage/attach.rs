//! The attach/detach controller and the scheduler's attach limit. The test plays the kubelets and the attacher.

use anyhow::Result;
use serde_json::{Value, json};
use testkit::Cluster;

use crate::COX;

const DRIVER: &str = "ebs.csi.aws.com";
const VOLUME: &str = "kubernetes.io/csi/ebs.csi.aws.com^vol-1";

/// A Pod with an inline cloud disk, which the scheduler can only put on `node`.
fn pod(name: &str, node: &str, disk: &str) -> String {
    let volume = json!({"name": "disk", "awsElasticBlockStore": {"volumeID": format!("aws://zone/{disk}")}});
    let spec = json!({"nodeSelector": {"test": node}, "tolerations": [{"operator": "Exists"}], "volumes": [volume],
        "containers": [{"name": "c", "image": "unused"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

fn patch(cluster: &Cluster, object: &str, subresource: &str, patch: &Value) -> Result<String> {
    let subresource = format!("--subresource={subresource}");
    cluster.kubectl(&["patch", object, &subresource, "--type=merge", "-p", &patch.to_string()])
}

/// Waits until the only VolumeAttachment is on this node, and returns it as an argument for kubectl.
fn attachment_on(cluster: &Cluster, node: &str) -> Result<String> {
    let list = cluster.wait(&["volumeattachments"], node, |list| {
        list["items"].as_array().is_some_and(|items| items.len() == 1 && items[0]["spec"]["nodeName"] == node)
    })?;
    let attachment = &list["items"][0];
    assert_eq!(attachment["spec"]["source"]["inlineVolumeSpec"]["csi"]["volumeHandle"], "vol-1");
    Ok(format!("volumeattachment/{}", attachment["metadata"]["name"].as_str().unwrap()))
}

fn wait_for_event(cluster: &Cluster, text: &str) -> Result<Value> {
    cluster.wait(&["events"], text, |events| events.to_string().contains(text))
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_disk_is_on_one_node_and_leaves_a_dead_one_only_when_it_is_out_of_service() -> Result<()> {
    let cluster = Cluster::up(COX, &[])?;
    for name in ["n1", "n2"] {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"test": name}},
            "status": {"capacity": {"pods": "10"}, "volumesInUse": [VOLUME]}});
        cluster.feed(&["create", "-f", "-"], &node.to_string())?;
        let drivers = json!([{"name": DRIVER, "nodeID": name, "allocatable": {"count": 1}}]);
        let csi_node = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": name},
            "spec": {"drivers": drivers}});
        cluster.apply(&csi_node.to_string())?;
    }
    cluster.apply(&pod("first", "n1", "vol-1"))?;
    let attachment = attachment_on(&cluster, "n1")?;
    patch(&cluster, &attachment, "", &json!({"metadata": {"finalizers": ["example.com/attacher"]}}))?;
    patch(&cluster, &attachment, "status", &json!({"status": {"attached": true}}))?;
    cluster.wait(&["node/n1"], "the volume", |node| node["status"]["volumesAttached"][0]["name"] == VOLUME)?;

    cluster.apply(&pod("surplus", "n1", "vol-2"))?;
    wait_for_event(&cluster, "1 node(s) exceed max volume count")?;
    cluster.kubectl(&["delete", "pod/surplus"])?;
    cluster.apply(&pod("second", "n2", "vol-1"))?;
    wait_for_event(&cluster, "Volume is already used by pod(s) first; it is attached to node n1")?;

    // A new controller, which has never seen the first Pod, must not detach the mounted volume either. The second
    // Pod goes too, since the scheduler puts no two Pods with one inline disk on a node.
    cluster.kubectl(&["delete", "pod/first", "pod/second", "--force", "--grace-period=0"])?;
    cluster.kill()?;
    cluster.start()?;
    cluster.apply(&pod("third", "n2", "vol-1"))?;
    cluster.wait(&["events", "--field-selector=involvedObject.name=third"], "the refusal", |events| {
        events.to_string().contains("Volume is already exclusively attached to one node")
    })?;
    assert!(cluster.get(&[&attachment])?["metadata"]["deletionTimestamp"].is_null());

    cluster.kubectl(&["taint", "node", "n1", "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"])?;
    cluster.wait(&[&attachment], "its deletion", |found| found["metadata"]["deletionTimestamp"].is_string())?;
    cluster.wait(&["node/n1"], "no volume", |node| node["status"]["volumesAttached"].is_null())?;
    wait_for_event(&cluster, "CSI driver ebs.csi.aws.com has not yet detached it from node n1")?;
    attachment_on(&cluster, "n1")?;
    patch(&cluster, &attachment, "", &json!({"metadata": {"finalizers": null}}))?;
    attachment_on(&cluster, "n2").map(drop)
}
