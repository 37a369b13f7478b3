//! An account whose rights end at a namespace, where no label sets a Pod Security level.

use super::*;

fn deployment(container: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: Deployment, \
         metadata: {{name: web, labels: {{app.kubernetes.io/component: web}}}}, spec: {{replicas: 0, \
         selector: {{matchLabels: {{a: b}}}}, template: {{metadata: {{labels: {{a: b}}}}, \
         spec: {{containers: [{{image: i, {container}}}]}}}}}}}}"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_release_changes_nothing_and_names_the_label() {
    let mut lab = Lab::start().await;
    lab.act_with(json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}])).await;
    // So many that the message is shortened.
    let capabilities = (0..99).map(|number| format!("CAP{number}"));
    let capabilities = capabilities.collect::<Vec<_>>().join(", ");
    let container = format!("name: web, securityContext: {{capabilities: {{add: [{capabilities}]}}}}");
    let failure = failed(lab.deploy("1", &[&config_map("a", "1"), &deployment(&container)]).await);
    assert_has(&failure.message, "non-default capabilities");
    assert_has(&failure.message, "namespace team pod-security.kubernetes.io/enforce=privileged");
    assert!(failure.missing_rights.is_empty() && lab.names("configmaps").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn host_ports_are_left_out_only_if_they_are_refused_and_not_in_use() {
    let mut lab = Lab::start().await;
    let forbids = async |lab: &Lab, live: Option<&Release>| {
        let client = Objects::new(lab.client.clone());
        crate::surroundings::read(&client, &lab.id, &Default::default(), live).await.unwrap().forbids_host_ports
    };
    assert!(!forbids(&lab, None).await, "an administrator");
    lab.act_with(json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}])).await;
    assert!(forbids(&lab, None).await);
    assert!(forbids(&lab, Some(&release("1", &[&deployment("name: web")]))).await);
    let live = release("1", &[&deployment("name: web, ports: [{containerPort: 80, hostPort: 80}]")]);
    assert!(!forbids(&lab, Some(&live)).await);
    assert!(lab.names("deployments").await.is_empty());
}
