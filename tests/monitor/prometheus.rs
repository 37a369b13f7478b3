//! Debian's Prometheus scrapes three servers as the manual's values for kube-prometheus-stack configure it.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Image, Machines, Service, tools, wait_for};

use crate::COX;

const VALUES: &str = include_str!("../../manifests/prometheus/values.yaml");
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/monitor/prometheus/rules.yaml");
const ADDRESS: &str = "127.0.0.1:9090";
const JOBS: &str = "apiserver coredns kube-controller-manager kube-etcd kube-proxy kube-scheduler kubelet";

/// Each of these has counted something in a cluster that runs a Pod with a volume.
const NONZERO: [&str; 14] = [
    r#"apiserver_client_certificate_expiration_seconds_count{job="apiserver"}"#,
    r#"apiserver_storage_size_bytes{job="apiserver"}"#,
    r#"rest_client_requests_total{job="kube-controller-manager"}"#,
    r#"workqueue_adds_total{job="kube-controller-manager"}"#,
    r#"rest_client_request_duration_seconds_count{job="kube-scheduler",verb="POST"}"#,
    r#"scheduler_pod_scheduling_sli_duration_seconds_count{job="kube-scheduler"}"#,
    r#"scheduler_scheduling_algorithm_duration_seconds_count{job="kube-scheduler"}"#,
    r#"scheduler_volume_scheduling_duration_seconds_count{job="kube-scheduler"}"#,
    r#"etcd_disk_wal_fsync_duration_seconds_count{job="kube-etcd"}"#,
    r#"etcd_mvcc_db_total_size_in_bytes{job="kube-etcd"}"#,
    r#"etcd_network_peer_sent_bytes_total{job="kube-etcd"}"#,
    r#"grpc_server_handled_total{job="kube-etcd",grpc_method="Txn"}"#,
    r#"kubelet_volume_stats_capacity_bytes{job="kubelet"}"#,
    r#"kubeproxy_sync_proxy_rules_duration_seconds_count{job="kube-proxy"}"#,
];

/// Metrics that several jobs report. The excluded ones describe the scrape, or are split by component.
const REPEATED: &str = r#"count by (__name__) (count by (__name__, job) (
    {job!="", __name__!~"up|scrape_.*|ALERTS.*|rest_client_.*"})) > 1"#;

/// The scrape configuration for one endpoint of a ServiceMonitor. The targets are static, because Debian builds
/// Prometheus without Kubernetes service discovery.
fn scrape_config(machines: &Machines, token: &str, job: &str, endpoint: &Value) -> Value {
    let (port, tls) = if endpoint["port"] == "https" {
        (6443, json!({"ca_file": machines.machine(1).data().join("pki/ca.crt"), "server_name": "kubernetes"}))
    } else {
        (10250, json!({"insecure_skip_verify": true}))
    };
    let targets: Vec<String> = machines.all().iter().map(|machine| format!("{}:{port}", machine.ip)).collect();
    let relabeling = |rule: &Value| json!({"target_label": rule["targetLabel"], "replacement": rule["replacement"]});
    json!({
        "job_name": job,
        "scheme": "https",
        "metrics_path": endpoint["path"].as_str().unwrap_or("/metrics"),
        "params": endpoint["params"],
        "authorization": {"credentials": token},
        "tls_config": tls,
        "relabel_configs": Vec::from_iter(endpoint["relabelings"].as_array().into_iter().flatten().map(relabeling)),
        "static_configs": [{"targets": targets}],
    })
}

fn start_prometheus(machines: &Machines, token: &str) -> Service {
    let values = serde_json::to_value(api::yaml::parse(VALUES.as_bytes()).unwrap().value).unwrap();
    let api_server = json!({"port": "https", "relabelings": values["kubeApiServer"]["serviceMonitor"]["relabelings"]});
    let mut jobs = vec![
        scrape_config(machines, token, "apiserver", &api_server),
        scrape_config(machines, token, "kubelet", &json!({})),
    ];
    for monitor in values["prometheus"]["additionalServiceMonitors"].as_array().unwrap() {
        for endpoint in monitor["endpoints"].as_array().unwrap() {
            jobs.push(scrape_config(machines, token, &format!("additional-{}", jobs.len()), endpoint));
        }
    }
    let global = json!({"scrape_interval": "4s", "scrape_timeout": "4s", "evaluation_interval": "1s"});
    let (config, home) = (machines.home().join("prometheus.yaml"), machines.home());
    fs::write(&config, json!({"global": global, "rule_files": [RULES], "scrape_configs": jobs}).to_string()).unwrap();
    let mut command = machines.machine(1).command(tools::program("prometheus")).unwrap();
    command.args(["--web.listen-address", ADDRESS, "--config.file"]).arg(config);
    Service::start(command.arg("--storage.tsdb.path").arg(home.join("tsdb")), &home.join("prometheus.log")).unwrap()
}

/// The values of one label in the result of a query.
fn query(machines: &Machines, expression: &str, label: &str) -> Result<BTreeSet<String>> {
    let mut curl = machines.machine(1).command("curl")?;
    curl.args(["-sS", "--noproxy", "*", "--max-time", "30", "--data-urlencode", &format!("query={expression}")]);
    let response: Value = serde_json::from_str(&run(curl.arg(format!("http://{ADDRESS}/api/v1/query")))?)?;
    let series = response["data"]["result"].as_array().with_context(|| format!("{expression}: {response}"))?;
    Ok(series.iter().map(|one| one["metric"][label].as_str().unwrap_or_default().to_owned()).collect())
}

/// Waits until the values of the label, sorted and separated by spaces, are as expected.
fn wait_for_labels(machines: &Machines, expression: &str, label: &str, expected: &str) {
    wait_for(&format!("{expression} to return {expected:?}"), TIMEOUT, || {
        let found = Vec::from_iter(query(machines, expression, label)?).join(" ");
        ensure!(found == expected, "it returned {found:?}");
        Ok(Some(()))
    })
    .unwrap();
}

fn start_servers(machines: &Machines) {
    let cox = |number, words: &[&str]| run(&mut machines.cox(number, words).unwrap()).unwrap();
    cox(1, &["server", "--detach"]);
    let (token, url) = (cox(1, &["token", "create", "--server"]), format!("https://{}:6443", machines.machine(1).ip));
    for number in [2, 3] {
        cox(number, &["server", "--join", &url, "--token", token.trim(), "--detach"]);
    }
    let archive = machines.home().join("writer.tar");
    let image = Image::named("docker.io/library/writer:dev").busybox().unwrap();
    image.entrypoint(&["/bin/sleep", "3600"]).write(&archive).unwrap();
    cox(1, &["image", "load", archive.to_str().unwrap()]);
}

#[test]
#[ignore = "needs root, 3 nodes, prometheus"]
fn prometheus_alerts_on_a_full_volume_a_dead_node_and_a_lost_quorum() {
    let mut machines = Machines::new(COX, 3).unwrap();
    start_servers(&machines);
    let kubectl = machines.kubectl().unwrap();
    kubectl.apply(include_str!("prometheus/objects.yaml")).unwrap();
    let _prometheus = start_prometheus(&machines, kubectl.kubectl(&["create", "token", "prometheus"]).unwrap().trim());
    kubectl.wait_ready("writer").unwrap();

    // On a busy machine, some scrape may time out in every round.
    wait_for_labels(&machines, "sum by (job) (max_over_time(up[1h])) == 3", "job", JOBS);
    for series in NONZERO {
        wait_for_labels(&machines, &format!("{series} > 0"), "__name__", series.split('{').next().unwrap());
    }
    assert_eq!(query(&machines, REPEATED, "__name__").unwrap(), BTreeSet::new());
    wait_for_labels(&machines, "ALERTS", "alertname", "");

    let whole = kubectl.kubectl(&["get", "--raw", "/metrics"]).unwrap();
    let mut families = BTreeSet::new();
    for name in whole.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(families.insert(name), "/metrics has {name} twice");
    }
    for name in ["apiserver_request_total", "etcd_server_has_leader", "scheduler_pending_pods"] {
        assert!(families.contains(name), "/metrics lacks {name}");
    }
    let refusal = kubectl.kubectl_fails(&["get", "--raw", "/metrics?component=schedule"]).unwrap();
    assert!(refusal.contains("unknown component \"schedule\""), "{refusal}");

    kubectl.kubectl(&["exec", "writer", "--", "dd", "if=/dev/urandom", "of=/data/a", "bs=1k", "count=4050"]).unwrap();
    machines.cut_power(3);
    wait_for_labels(&machines, "ALERTS", "alertname", "NodeDown StoreMemberUnreachable VolumeFull");
    machines.cut_power(2);
    wait_for_labels(&machines, r#"ALERTS{alertname="NoQuorum"}"#, "job", "kube-etcd");
}
