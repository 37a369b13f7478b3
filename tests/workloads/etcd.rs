//! Three etcd members as a StatefulSet, one on each machine.

use anyhow::Result;
use testkit::kubectl::PATIENCE;
use testkit::net::run;
use testkit::{Kubectl, Machines, debian, wait_for};

use crate::COX;

const MEMBERS: [&str; 3] = ["etcd-0", "etcd-1", "etcd-2"];

const ETCD: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: etcd}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  serviceName: etcd
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: etcd}}}
      containers:
        - name: etcd
          image: etcd:dev
          imagePullPolicy: Never
          env: [{name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          command:
            - etcd
            - --name=$(NAME)
            - --data-dir=/data/etcd
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(NAME).etcd:2379
            - --initial-advertise-peer-urls=http://$(NAME).etcd:2380
            - --initial-cluster
            - etcd-0=http://etcd-0.etcd:2380,etcd-1=http://etcd-1.etcd:2380,etcd-2=http://etcd-2.etcd:2380
          readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 1, timeoutSeconds: 5}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"#;

/// Runs etcdctl in a member's Pod, waiting out a restart or a leader election.
fn etcdctl(kubectl: &Kubectl, pod: &str, words: &[&str]) -> Result<String> {
    let command = [&["exec", pod, "--", "etcdctl"], words].concat();
    wait_for("etcd to have a leader", PATIENCE, || kubectl.kubectl(&command).map(Some))
}

fn pods(kubectl: &Kubectl, template: &str) -> Result<String> {
    kubectl.kubectl(&["get", "pods", "-o", &format!("jsonpath={template}")])
}

#[test]
#[ignore = "long; needs root, 3 nodes, etcd"]
fn members_keep_their_data_through_a_rolling_update_and_a_power_cut() -> Result<()> {
    let mut machines = Machines::new(COX, 3)?;
    let archive = machines.home().join("etcd.tar");
    debian::etcd()?.write(&archive)?;
    for number in 1..=3 {
        let images = machines.machine(number).data().join("images");
        std::fs::create_dir_all(&images)?;
        std::fs::hard_link(&archive, images.join("etcd.tar"))?;
    }
    run(&mut machines.cox(1, &["server", "--detach"])?)?;
    let token = run(&mut machines.cox(1, &["token", "create"])?)?;
    let agent = ["agent", "--server", "https://172.31.99.1:6443", "--token", token.trim(), "--detach"];
    for number in [2, 3] {
        run(&mut machines.cox(number, &agent)?)?;
    }
    let kubectl = machines.kubectl()?;
    let rollout = ["rollout", "status", "statefulset/etcd", "--timeout=120s"];
    kubectl.apply(ETCD)?;
    kubectl.kubectl(&rollout)?;
    etcdctl(&kubectl, "etcd-0", &["put", "key/1", "before the update"])?;

    let before = pods(&kubectl, "{.items[*].metadata.uid}")?;
    kubectl.kubectl(&["rollout", "restart", "statefulset/etcd"])?;
    kubectl.kubectl(&rollout)?;
    let after = pods(&kubectl, "{.items[*].metadata.uid}")?;
    assert_eq!(after.split(' ').filter(|uid| !before.contains(uid)).count(), 3, "{before} / {after}");

    let on = |node: &str| pods(&kubectl, &format!("{{.items[?(@.spec.nodeName=='{node}')].metadata.name}}"));
    let (survivor, victim) = (on("m1")?, on("m3")?);
    etcdctl(&kubectl, &victim, &["put", "key/2", "before the cut"])?;
    machines.cut_power(3);
    etcdctl(&kubectl, &survivor, &["put", "key/3", "during the cut"])?;
    machines.boot(3)?;
    run(&mut machines.cox(3, &agent)?)?;

    for member in MEMBERS {
        let values = etcdctl(&kubectl, member, &["get", "--prefix", "key/", "--print-value-only"])?;
        assert_eq!(values, "before the update\nbefore the cut\nduring the cut\n", "{member}");
    }
    assert_eq!(pods(&kubectl, "{.items[*].metadata.uid}")?, after, "the Pod restarts in place");
    kubectl.kubectl(&["wait", "pods", "--all", "--for=condition=Ready", "--timeout=120s"])?;
    Ok(())
}
