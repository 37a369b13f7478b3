//! Operating a cluster from the page: history, the terminal, editing, undoing, claims, CronJobs and draining.

use testkit::browser::start_dashboard;
use testkit::cluster::{Cluster, PATIENCE as TIMEOUT};
use testkit::net::run;
use testkit::wait_for;

use super::browser::Browser;
use crate::{cluster, field, wait};

/// All Pods use the host's network: Chromium may abort its requests when a link appears or disappears.
const MANIFEST: &str = r#"
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: shop}
  spec:
    selector: {matchLabels: {app: shop}}
    template:
      metadata: {labels: {app: shop}}
      spec:
        terminationGracePeriodSeconds: 0
        hostNetwork: true
        containers:
        - name: app
          image: shell:dev
          command: [sh, -c, "echo version $VERSION; echo noise; exec sleep 3600"]
          env: [{name: VERSION, value: one}]
          resources: {limits: {memory: 64Mi}}
- apiVersion: v1
  kind: Pod
  metadata: {name: alone}
  spec:
    terminationGracePeriodSeconds: 0
    hostNetwork: true
    volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
    containers:
    - {name: app, image: "shell:dev", command: [sleep, "3600"], volumeMounts: [{name: data, mountPath: /data}]}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Mi}}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {size: small}}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: report}
  spec:
    schedule: "0 0 1 1 *"
    suspend: true
    jobTemplate:
      spec:
        template:
          spec: {restartPolicy: Never, hostNetwork: true, containers: [{name: app, image: "shell:dev"}]}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: shop}
  spec: {minAvailable: 1, selector: {matchLabels: {app: shop}}}
- {apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: hunter2}}
"#;

const AT_PROMPT: &str = "document.querySelector('.screen').textContent.trimEnd().endsWith('#')";

/// Waits for the editor, and replaces the first occurrence of a text in it.
#[track_caller]
fn replace_in_editor(browser: &mut Browser, old: &str, new: &str) {
    browser.wait_until(&format!("document.querySelector('.editor').value.includes({old:?})"));
    let script =
        format!("{{ const it = document.querySelector('.editor'); it.value = it.value.replace({old:?}, {new:?}) }}");
    browser.evaluate(&script).unwrap();
}

/// Waits for the dialog with this title, and submits it.
#[track_caller]
fn confirm(browser: &mut Browser, title: &str, verb: &str) {
    browser.wait_for_text(&[title]);
    browser.click(verb);
}

fn open_shell(browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/Pod/default/alone/terminal"));
    browser.wait_until("document.querySelector('[aria-label=Container]').value == 'app'");
    browser.click("Open a shell");
    browser.wait_until(AT_PROMPT);
}

fn runs_a_shell(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    assert_eq!(browser.evaluate(include_str!("screen.js")).unwrap(), serde_json::json!([]));
    open_shell(browser, origin);
    browser.type_line(r"printf '\033[31m%s\033[m\n' $((6 * 7))");
    browser.wait_until("document.querySelector('.screen [style*=color]').textContent == '42'");
    browser.type_line("until stty size | grep '^7 '; do sleep 0.2; done; echo size=$(stty size)");
    browser.evaluate("document.querySelector('.console').style.flex = '0 0 140px'").unwrap();
    browser.wait_for_text(&["size=7 "]);
    browser.wait_until(AT_PROMPT);
    let control_d = serde_json::json!({"type": "keyDown", "key": "d", "modifiers": 2});
    browser.0.call("Input.dispatchKeyEvent", &control_d).unwrap();
    browser.wait_for_text(&["The shell has ended"]);

    let wait_for_sleep = |is_running: bool| {
        let processes = || cluster.kubectl(&["exec", "alone", "--", "ps"]);
        wait_for("sleep", TIMEOUT, || Ok((processes()?.contains("sleep 777") == is_running).then_some(()))).unwrap();
    };
    browser.open(&format!("{origin}/#/pods"));
    browser.wait_until("!document.querySelector('.screen')");
    open_shell(browser, origin);
    browser.type_line("sleep 777");
    wait_for_sleep(true);
    browser.open(&format!("{origin}/#/pods"));
    wait_for_sleep(false);
}

fn edits_a_deployment(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/yaml"));
    browser.click("Edit");
    replace_in_editor(browser, "revisionHistoryLimit: 10", "revisionHistoryLimt: 5");
    browser.click("Review changes");
    browser.wait_for_text(&["unknown field", "revisionHistoryLimt"]);
    replace_in_editor(browser, "Limt", "Limit");
    replace_in_editor(browser, "value: one", "value: two");
    browser.click("Review changes");
    browser.wait_for_text(&["Save shop?", "value: two"]);
    assert_eq!(field(cluster, "deployment/shop", "{.metadata.generation}"), "1");
    let theirs = r#"{"spec": {"revisionHistoryLimit": 7, "progressDeadlineSeconds": 700}}"#;
    cluster.kubectl(&["patch", "deployment/shop", "-p", theirs]).unwrap();
    browser.click("Save");
    browser.wait_for_text(&["spec.revisionHistoryLimit changed since this review"]);
    browser.click("Cancel");
    browser.click("Review changes");
    confirm(browser, "Saving overwrites that", "Save");
    wait(cluster, &["deployment/shop", "--for=jsonpath={.spec.revisionHistoryLimit}=5"]);
    assert_eq!(field(cluster, "deployment/shop", "{.spec.progressDeadlineSeconds}"), "700");
}

fn edits_a_secret(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/Secret/default/db/yaml"));
    browser.click("Reveal and edit");
    replace_in_editor(browser, "\ndata:\n", "\ndata:\n  user: (hidden)\n");
    browser.click("Review changes");
    browser.wait_for_text(&["the value of user is the mask"]);
    replace_in_editor(browser, "(hidden)", "YW5u");
    browser.click("Review changes");
    confirm(browser, "Save db?", "Save");
    wait(cluster, &["secret/db", "--for=jsonpath={.data.user}=YW5u"]);
    assert_eq!(field(cluster, "secret/db", "{.data.password}"), "aHVudGVyMg==");
}

fn shows_the_history(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    cluster.kubectl(&["rollout", "status", "deployment/shop", "--timeout=120s"]).unwrap();
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/logs?q=VERSION"));
    let text = browser.wait_for_text(&["version one", "version two", "deleted ones included"]);
    assert!(!text.contains("noise"), "{text}");
    browser.open(&format!("{origin}/#/object/Deployment/default/shop/charts"));
    browser.wait_for_text(&["rolled out by", "one → two", "limit "]);
    browser.open(&format!("{origin}/#/object/Node/-/node-1/charts"));
    browser.wait_for_text(&["capacity "]);
    // The axis of a node ends at its capacity.
    let [legend, top] = [".legend .capacity", ".top"].map(|it| format!("document.querySelector('{it}').textContent"));
    browser.wait_until(&format!("{legend} == 'capacity ' + {top}"));
    browser.open(&format!("{origin}/#/alerts"));
    browser.wait_for_text(&["Alerting is off"]);
}

fn undoes_a_change_and_a_deletion(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    cluster.kubectl(&["patch", "configmap/settings", "-p", r#"{"data": {"added": "<img id=markup>"}}"#]).unwrap();
    browser.open(&format!("{origin}/#/object/ConfigMap/default/settings/changes"));
    browser.wait_for_text(&["updated by", "<img id=markup>"]);
    browser.click("Undo last change");
    browser.wait_until("document.querySelector('dialog .removed').textContent.includes('<img id=markup>')");
    cluster.kubectl(&["patch", "configmap/settings", "-p", r#"{"data": {"size": "large"}}"#]).unwrap();
    browser.wait_for_text(&["small → large"]);
    browser.click("Restore");
    browser.wait_for_text(&["changed since this review"]);
    browser.click("Cancel");
    browser.wait_until("!document.querySelector('dialog')");
    browser.click("Undo last change");
    confirm(browser, "Restore ConfigMap settings?", "Restore");
    wait(cluster, &["configmap/settings", "--for=jsonpath={.data.size}=small"]);
    browser.wait_for_text(&["large → small"]);

    cluster.kubectl(&["delete", "configmap/settings"]).unwrap();
    browser.wait_for_text(&["deleted by"]);
    browser.click("Undo last change");
    confirm(browser, "The object is created again", "Restore");
    wait(cluster, &["configmap/settings", "--for=create"]);
}

fn shows_a_claim(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/PersistentVolumeClaim/default/data"));
    browser.wait_for_text(&["node-1", "of 20 MiB", "Unknown (none is recorded)"]);
    let backup = cluster.home().join("backup.tar.zst").display().to_string();
    run(&mut cluster.cox(&["backup", "save", &backup, "--all-volumes"])).unwrap();
    browser.open(&format!("{origin}/#/object/PersistentVolumeClaim/default/data/summary"));
    browser.wait_until("/ ago /.test(document.querySelector('.claim').textContent)");
}

fn runs_a_cron_job(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/CronJob/default/report"));
    browser.click("Run now");
    confirm(browser, "Run CronJob report?", "Run");
    let jobs = || cluster.kubectl(&["get", "jobs", "-o", "name"]);
    let job = wait_for("the Job", TIMEOUT, || Ok(Some(jobs()?).filter(|name| name.contains("report-0"))));
    wait(cluster, &[job.unwrap().trim(), "--for=condition=Complete"]);
}

fn drains_the_node(cluster: &Cluster, browser: &mut Browser, origin: &str) {
    browser.open(&format!("{origin}/#/object/Node/-/node-1"));
    browser.click("Drain");
    confirm(browser, "no controller would recreate it", "Drain");
    browser.wait_for_text(&["Nothing was changed"]);
    assert_eq!(field(cluster, "node/node-1", "{.spec.unschedulable}"), "");
    let tick = |browser: &mut Browser, label: &str| {
        let labels = format!(
            "[...document.querySelectorAll('dialog label')].filter((it) => it.textContent.includes('{label}'))"
        );
        browser.evaluate(&format!("{labels}.forEach((it) => it.click())")).unwrap();
    };
    tick(browser, "Also evict");
    browser.click("Drain");
    browser.wait_for_text(&["An app would stay down", "Deployment default/shop will be down", "Nothing was changed"]);
    assert_eq!(field(cluster, "node/node-1", "{.spec.unschedulable}"), "");
    tick(browser, "even if an app stays down");
    browser.click("Drain");
    browser.wait_for_text(&["Waiting: ", "disruption budget"]);
    cluster.kubectl(&["delete", "pdb/shop"]).unwrap();
    browser.wait_for_text(&["Drained node-1, with warnings", "Deployment default/shop is down"]);
    browser.click("Close");
    browser.wait_until("!document.querySelector('dialog')");
    assert_eq!(cluster.kubectl(&["get", "pods", "--field-selector=spec.nodeName=node-1", "-o", "name"]).unwrap(), "");
    browser.click("Uncordon");
    confirm(browser, "Uncordon Node node-1?", "Uncordon");
    browser.wait_until("[...document.querySelectorAll('button')].some((it) => it.textContent == 'Cordon')");
    assert_eq!(field(cluster, "node/node-1", "{.spec.unschedulable}"), "");
}

#[test]
#[ignore = "needs root, 1 node, chromium"]
fn the_page_operates_a_cluster() {
    let cluster = cluster();
    cluster.apply(MANIFEST).unwrap();
    let (_dashboard, link) = start_dashboard(&cluster, &[]).unwrap();
    let origin = link.split_once("/#").unwrap().0;
    let mut browser = Browser::start(&cluster).unwrap();
    wait(&cluster, &["pod/alone", "--for=condition=Ready"]);
    wait(&cluster, &["deployment/shop", "--for=condition=Available"]);
    browser.open(&link);
    browser.wait_for_text(&["Overview", "Live"]);
    browser.open(&format!("{origin}/#/pods"));
    browser.wait_for_text(&["alone"]);
    runs_a_shell(&cluster, &mut browser, origin);
    edits_a_deployment(&cluster, &mut browser, origin);
    edits_a_secret(&cluster, &mut browser, origin);
    runs_a_cron_job(&cluster, &mut browser, origin);
    shows_the_history(&cluster, &mut browser, origin);
    undoes_a_change_and_a_deletion(&cluster, &mut browser, origin);
    shows_a_claim(&cluster, &mut browser, origin);
    drains_the_node(&cluster, &mut browser, origin);
    assert_eq!(browser.0.errors, [] as [serde_json::Value; 0]);
}
