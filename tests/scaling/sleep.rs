//! What wakes a sleeping app, what keeps it awake, and what does neither. Each step takes a cluster of one node.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::kubectl::{PATIENCE as TIMEOUT, condition};
use testkit::net::run;
use testkit::scaling::{App, IMAGE, Request, Site};
use testkit::wait_for;

use crate::support::{assert_unchanged, deployment, wait_for_scaling_reason};

#[track_caller]
fn assert_responds(site: &Site, request: &Request) {
    site.send(1, request).unwrap().pod().unwrap();
}

/// Lets another app sleep, wake and sleep again, so that `app` has had the time to do the same.
fn wait_for_a_cycle_beside(site: &Site, app: &str) {
    let name = format!("beside-{app}");
    site.deploy_asleep(&[App::new(&name)]).unwrap();
    assert_responds(site, &Request::page(&name));
    site.wait_until_asleep(&name).unwrap();
}

/// The app is set up with `cox autoscale`.
pub fn a_sleeping_app_is_healthy(site: &Site) {
    site.deploy(&[App::new("web")]).unwrap();
    run(&mut site.cox("autoscale deployment web --min 0 --max 20 --concurrency 10").unwrap()).unwrap();
    let no_window = json!({"spec": {"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}});
    site.run_kubectl(&format!("patch hpa web --type=merge -p {no_window}")).unwrap();
    site.wait_until_asleep("web").unwrap();

    for subject in ["deployment/web", "service/web", "ingress/web", "hpa/web", "-A"] {
        let is_healthy = || {
            let report: Value = serde_json::from_str(&run(&mut site.cox(&format!("why {subject} -o json"))?)?)?;
            ensure!(report["health"] == "healthy", "{report}");
            Ok(Some(()))
        };
        wait_for(&format!("`why {subject}` to find no problem"), TIMEOUT, is_healthy).unwrap();
    }
    let has_no_problems = || {
        let status = run(&mut site.cox("status")?)?;
        ensure!(status.contains("problems: none"), "{status}");
        Ok(Some(()))
    };
    wait_for("`status` to find no problem", TIMEOUT, has_no_problems).unwrap();

    assert_responds(site, &Request::page("web"));
    site.wait_until_asleep("web").unwrap();
}

/// Without a readiness probe, the Pod is an endpoint before it listens.
pub fn requests_wake_an_app_that_listens_late(site: &Site) {
    let late = |name: &str| App::new(name).start_time(Duration::from_secs(3));
    let apps = [late("probed"), late("unprobed").container("readinessProbe", Value::Null)];
    site.deploy_asleep(&apps).unwrap();
    std::thread::scope(|scope| {
        for App { name, .. } in &apps {
            for request in [Request::page(name), Request::page(name), Request::slow(name, Duration::ZERO)] {
                scope.spawn(move || assert_responds(site, &request));
            }
        }
    });
}

pub fn a_failed_login_wakes_nothing(site: &Site) {
    let app = App::new("guarded");
    site.deploy(std::slice::from_ref(&app)).unwrap();
    // The password is `secret`.
    site.run_kubectl("create secret generic users --from-literal=auth=ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=").unwrap();
    let prefix = "nginx.ingress.kubernetes.io";
    site.run_kubectl(&format!("annotate ingress guarded {prefix}/auth-type=basic {prefix}/auth-secret=users")).unwrap();
    let anonymous = Request::page("guarded");
    let wrong = Request::page("guarded").header("Authorization: Basic YW5uOndyb25n");
    let right = Request::page("guarded").header("Authorization: Basic YW5uOnNlY3JldA==");
    wait_for("the login", TIMEOUT, || Ok((site.send(1, &anonymous)?.status == 401).then_some(()))).unwrap();
    site.kubectl.apply(&app.autoscaler(1)).unwrap();
    site.wait_until_asleep("guarded").unwrap();

    let asleep = deployment(site, "guarded");
    for request in [&anonymous, &wrong] {
        assert_eq!(site.send(1, request).unwrap().status, 401);
    }
    wait_for_a_cycle_beside(site, "guarded");
    assert_unchanged(site, &asleep);
    assert_responds(site, &right);
}

pub fn a_connection_from_a_node_wakes_an_app(site: &Site) {
    site.deploy_asleep(&[App::new("direct")]).unwrap();
    let (network, service) = (site.machines.machine(1).network().unwrap(), site.service("direct").unwrap());
    // One SYN, as from a client that has waited so long that its next is a minute away.
    Request::page("direct").timeout(Duration::from_millis(200)).send(&network, service).map(drop).unwrap_err();
    let awake =
        site.kubectl.wait(&["deployment", "direct"], "the app to wake", |it| it["status"]["readyReplicas"] == 1);
    std::thread::sleep(Duration::from_secs(8));
    assert_unchanged(site, &awake.unwrap());

    Request::page("direct").send(&network, service).unwrap().pod().unwrap();
    site.wait_until_asleep("direct").unwrap();
}

/// The Pod's only connection also wakes the app.
pub fn a_connection_from_a_pod_keeps_an_app_awake(site: &Site) {
    site.deploy_asleep(&[App::new("backend")]).unwrap();
    let script = r"(printf 'GET /cgi-bin/stream HTTP/1.0\r\n\r\n'; sleep 3600) | nc backend 80 >/tmp/response";
    let probe = json!({"exec": {"command": ["grep", "-q", "tick", "/tmp/response"]}, "periodSeconds": 2,
        "timeoutSeconds": 30});
    let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", script], "readinessProbe": probe});
    let client = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}});
    site.kubectl.apply(&client.to_string()).unwrap();
    site.kubectl.wait_ready("client").unwrap();

    assert_stays_awake(site, "backend");
    site.run_kubectl("delete pod client").unwrap();
    site.wait_until_asleep("backend").unwrap();
}

pub fn a_stream_keeps_an_app_awake(site: &Site) {
    site.deploy_asleep(&[App::new("stream")]).unwrap();
    let stream = site.open(1, &Request::stream("stream")).unwrap();
    assert_stays_awake(site, "stream");
    drop(stream);
    site.wait_until_asleep("stream").unwrap();
}

#[track_caller]
fn assert_stays_awake(site: &Site, app: &str) {
    let awake = deployment(site, app);
    assert_eq!(awake["spec"]["replicas"], 1, "{app}");
    wait_for_a_cycle_beside(site, app);
    assert_unchanged(site, &awake);
}

pub fn an_app_that_the_user_scaled_to_zero_stays_there(site: &Site) {
    site.deploy(&[App::new("stopped")]).unwrap();
    // With the default window, the autoscaler does not get there first.
    run(&mut site.cox("autoscale deployment stopped --min 0 --max 3 --concurrency 10").unwrap()).unwrap();
    let is_active = |hpa: &Value| condition(hpa, "ScalingActive") == Some("True");
    site.kubectl.wait(&["hpa", "stopped"], "the autoscaler to be active", is_active).unwrap();
    site.run_kubectl("scale deployment stopped --replicas=0").unwrap();
    wait_for_scaling_reason(site, "stopped", "ScalingDisabled", "");
    site.wait_for_no_pods("stopped").unwrap();

    let stopped = deployment(site, "stopped");
    assert_eq!(stopped["spec"]["replicas"], 0);
    let response = site.send(1, &Request::page("stopped")).unwrap();
    assert_eq!(response.status, 503, "{}", response.body);
    wait_for_a_cycle_beside(site, "stopped");
    assert_unchanged(site, &stopped);
    assert_ne!(condition(&site.kubectl.get(&["hpa", "stopped"]).unwrap(), "ScaledToZero"), Some("True"));
}
