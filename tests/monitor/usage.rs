//! `cox top --since` on real clusters.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Machines, images, wait_for};

use crate::COX;

/// A web server that is always throttled, with a file in a volume and one in its root.
const SHOP: &str = r"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: web
          image: shell:dev
          command: [sh, -c, 'echo a > /a; echo b > /data/b; httpd -p 8080 -h /data; while :; do :; done']
          resources: {limits: {cpu: 30m, memory: 64Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{name: open, port: 8080}, {name: closed, port: 81}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  rules:
    - host: shop.example
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: open}}}}
          - {path: /closed, pathType: Prefix, backend: {service: {name: web, port: {name: closed}}}}
";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn json(command: &mut Command) -> Result<Value> {
    Ok(serde_json::from_str(&run(command)?)?)
}

/// The highest value of an object's metric, or 0.
fn highest(response: &Value, name: &str, metric: &str) -> f64 {
    let series = response["series"].as_array().unwrap().iter();
    let series = series.filter(|series| series["name"] == name && series["metric"] == metric);
    series.flat_map(|series| series["values"].as_array().unwrap()).filter_map(Value::as_f64).fold(0.0, f64::max)
}

fn refusal(mut command: Command) -> Result<String> {
    let output = command.output()?;
    ensure!(!output.status.success(), "{command:?} succeeded");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
#[ignore = "needs root, 1 node"]
fn usage_is_recorded_and_outlives_a_restart_but_not_into_a_new_namespace() -> Result<()> {
    let cluster = Cluster::up(COX, &[])?;
    cluster.load(&images::shell()?)?;
    let top = |line: &str| cluster.verb(&words(&format!("top {line} -n shop --since 1h")));
    cluster.kubectl(&words("create namespace shop"))?;
    cluster.wait(&words("-n shop serviceaccount default"), "the account", |_| true)?;
    cluster.apply(SHOP)?;
    // The first running Pod's files are measured at once. On a slow machine, a later Pod's may wait for minutes.
    cluster.wait(&words("-n shop deployment web"), "ready", |web| web["status"]["readyReplicas"] == 1)?;
    cluster.kubectl(&words("-n shop run crasher --image shell:dev --command -- false"))?;

    let all = wait_for("usage of everything", TIMEOUT, || {
        let curl = words("--silent --max-time 5 -H Host:shop.example http://127.0.0.1/b http://127.0.0.1/closed");
        run(cluster.network.command("curl").args(curl))?;
        let all = json(&mut top("-o json"))?;
        for (section, name, metrics) in [
            ("nodes", "node-1", "cpu cpuCapacity cpuRequest memory memoryCapacity disk diskCapacity pods restarts"),
            ("workloads", "web", "cpu throttled memory disk volume volumeCapacity pods"),
            ("ingresses", "web", "requests errors latencyMean latencyP99"),
        ] {
            for metric in metrics.split(' ') {
                ensure!(highest(&all[section], name, metric) > 0.0, "{name} has no {metric}");
            }
        }
        Ok(Some(all))
    })?;
    let web = |metric: &str| highest(&all["workloads"], "web", metric);
    assert!((web("cpuLimit") - 0.03).abs() < 1e-6 && (web("memoryLimit") - f64::from(64 << 20)).abs() < 1.0);
    assert!(web("memory") <= web("memoryLimit"));

    cluster.kubectl(&words("-n shop delete pod crasher"))?;
    cluster.kill()?;
    cluster.start()?;
    wait_for("the deleted Pod's history", TIMEOUT, || {
        Ok((highest(&json(&mut top("pods -o json"))?, "crasher", "restarts") > 0.0).then_some(()))
    })?;
    let overview = run(&mut top("--sort-by cpu"))?;
    assert!(["node/node-1", "deployment/web", "ingress/web"].iter().all(|row| overview.contains(row)), "{overview}");
    let charts = run(&mut top("deploy/web"))?;
    assert!(charts.contains("limit 30m") && charts.contains("Throttled: mean"), "{charts}");
    let selected = run(&mut top("pods -l app=web --no-headers"))?;
    assert!(selected.starts_with("web-") && !selected.contains("crasher"), "{selected}");
    println!("{overview}\n{charts}\n{selected}");

    cluster.kubectl(&words("-n shop create rolebinding ann --clusterrole view --user ann"))?;
    wait_for("Ann's rights", TIMEOUT, || Ok(run(&mut top("workloads --as ann"))?.contains("/web").then_some(())))?;
    for line in ["nodes --as ann", "pods -A --as ann", "pods --as bob", "--as bob"] {
        let error = refusal(top(line))?;
        assert!(error.contains("forbidden"), "{line}: {error}");
    }

    cluster.kubectl(&words("delete namespace shop"))?;
    assert!(run(&mut top("workloads"))?.contains("deployment/web"));
    cluster.kubectl(&words("create namespace shop"))?;
    for line in ["pods", "workloads", "ingresses", "pods -A"] {
        let table = run(&mut top(line))?;
        assert!(!table.contains("web") && !table.contains("crasher"), "{line}: {table}");
    }
    Ok(())
}

#[test]
#[ignore = "long; needs root, 2 nodes"]
fn usage_of_an_agent_is_merged_and_named_when_it_is_down() -> Result<()> {
    let mut machines = Machines::new(COX, 2)?;
    run(&mut machines.cox(1, &["server", "--detach"])?)?;
    let token = run(&mut machines.cox(1, &["token", "create"])?)?;
    // The agent's history has its own file system, which is smaller than the eviction threshold of the data's disk.
    let history = machines.machine(2).data().join("history");
    std::fs::create_dir_all(&history)?;
    run(machines.machine(2).command("mount")?.args(words("-t tmpfs -o size=16m history")).arg(&history))?;
    run(&mut machines
        .cox(2, &["agent", "--detach", "--server", "https://172.31.99.1:6443", "--token", token.trim()])?)?;
    let mut top = machines.cox(1, &words("top nodes --since 10m"))?;
    wait_for("both nodes", TIMEOUT, || Ok((run(&mut top)?.lines().count() == 3).then_some(())))?;

    machines.cut_power(2);
    let output = top.output()?;
    let (table, warnings) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && table.contains("\nm1 ") && !table.contains("\nm2 "), "{output:?}");
    assert!(warnings.contains("node m2: ") && warnings.contains("usage history is missing"), "{warnings}");
    assert!(!top.arg("--warnings-as-errors").output()?.status.success());
    Ok(())
}
