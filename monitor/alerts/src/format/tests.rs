//! The requests, as their receivers define them.

#![allow(clippy::unwrap_used)]

use super::*;

fn alert() -> Alert {
    Alert {
        name: "DeploymentUnhealthy".to_owned(),
        object: Subject::new("Deployment", "shop", "web"),
        causes: vec!["Container/1".to_owned(), "Image/2".to_owned()],
        cluster: "prod".to_owned(),
        severity: Severity::Critical,
        summary: "down".to_owned(),
        description: "down\n└─ why".to_owned(),
        since: 60,
        ..Alert::default()
    }
}

fn request(kind: Kind, message: &Message) -> Request {
    requests(kind, "ops", message, "prod", 600).remove(0)
}

fn body(kind: Kind, message: &Message) -> Value {
    json::from_str(&request(kind, message).body.unwrap()).unwrap()
}

#[test]
fn webhooks_and_alertmanager_get_its_formats() {
    let labels = json!({"alertname": "DeploymentUnhealthy", "severity": "critical", "cluster": "prod",
        "kind": "Deployment", "namespace": "shop", "name": "web", "cause": "Container/1,Image/2"});
    let (annotations, start) = (json!({"summary": "down", "description": "down\n└─ why"}), "1970-01-01T00:01:00Z");
    // The start of an alert that has ended meanwhile is still sent as a start.
    let (ended, fingerprint) = (vec![Alert { ended: Some(120), ..alert() }], alert().fingerprint());
    for (message, status, end, expiry) in [
        (Message::Firing(ended.clone()), "firing", "0001-01-01T00:00:00Z", "1970-01-01T00:25:00Z"),
        (Message::Resolved(ended), "resolved", "1970-01-01T00:02:00Z", "1970-01-01T00:02:00Z"),
    ] {
        let expected = json!({
            "version": "4", "groupKey": fingerprint, "truncatedAlerts": 0, "status": status, "receiver": "ops",
            "groupLabels": labels, "commonLabels": labels, "commonAnnotations": annotations, "externalURL": "",
            "alerts": [{"status": status, "labels": labels, "annotations": annotations, "startsAt": start,
                "endsAt": end, "generatorURL": "", "fingerprint": fingerprint}],
        });
        assert_eq!(body(Kind::Webhook, &message), expected);
        let expected = json!([{"labels": labels, "annotations": annotations, "startsAt": start, "endsAt": expiry}]);
        assert_eq!(body(Kind::Alertmanager, &message), expected);
    }
}

#[test]
fn text_from_the_cluster_stays_text() {
    let description = "``` <!channel> <http://a|b> & @everyone image@sha256:00".to_owned();
    let object = Subject::new("Kind", "", "*a*\r\nx-email: <é>=?");
    let message = Message::Firing(vec![Alert { description, object, ..alert() }]);
    let title = "FIRING in prod: DeploymentUnhealthy, Kind ?a???x-email: ?????";
    let slack = body(Kind::Slack, &message);
    let lines: Vec<&str> = slack["text"].as_str().unwrap().lines().collect();
    let escaped = "''' &lt;!channel&gt; &lt;http://a|b&gt; &amp; @\u{200b}everyone image@sha256:00";
    assert_eq!((&lines[..3], &lines[4..]), (&[title, "```", escaped][..], &["```"][..]));
    let headers = request(Kind::Ntfy, &message).headers;
    assert!(headers.contains(&("x-title", title.to_owned())), "{headers:?}");
    assert!(headers.contains(&("x-priority", "high".to_owned())), "{headers:?}");
}

#[test]
fn a_batch_fits_in_one_message_and_names_every_alert() {
    let long = Alert { summary: "é".repeat(150), description: "é".repeat(900), ended: Some(120), ..alert() };
    for message in [Message::Firing(vec![long.clone(); 10]), Message::Resolved(vec![long; 10])] {
        let text = request(Kind::Ntfy, &message).body.unwrap();
        assert!(text.len() < 4096 && text.matches(&alert().fingerprint()).count() == 10, "{text}");
    }
}

#[test]
fn only_discord_gets_a_shorter_text() {
    let body = json!({"text": format!("```\n{}\n```", "é".repeat(3000))}).to_string();
    let sent = |url: &str| fit(&Url::parse(url).unwrap(), body.clone());
    let short: Value = json::from_str(&sent("https://discord.com/api/webhooks/1/a/slack")).unwrap();
    assert!(short["text"].as_str().is_some_and(|text| text.len() <= 2000 && text.ends_with("\n```")));
    assert_eq!(sent("https://hooks.slack.com/services/a"), body);
}
