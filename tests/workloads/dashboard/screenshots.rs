//! Takes the manual's screenshots of the dashboard. It is not a test: see docs/internals/dashboard.md.

use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use testkit::browser::start_dashboard;
use testkit::cluster::Cluster;
use testkit::git;
use testkit::net::run;

use super::browser::Browser;

/// Deploys two good commits and a bad one, which stays applied, and backs up the volume.
fn deploy_shop(cluster: &Cluster, repository: &git::Repository) {
    let first = include_str!("shop.yaml");
    let second = first.replace("replicas: 1", "replicas: 2").replace("first-example", "second-example");
    let third = second.replace("value: live", "value: express");
    run(&mut cluster.verb(&["app", "enable"])).unwrap();
    cluster.kubectl(&["create", "namespace", "shop"]).unwrap();
    let app = json!({
        "apiVersion": "delivery.coxswain.io/v1", "kind": "App", "metadata": {"namespace": "shop", "name": "shop"},
        "spec": {"url": repository.url, "interval": "1s", "settle": "0s", "timeout": "60s", "rollback": false},
    });
    for (subject, manifest, outcome) in [
        ("Open the shop", first, "Live"),
        ("Add a replica, and rotate the payment key", second.as_str(), "Live"),
        ("Try the express checkout", third.as_str(), "Failed"),
    ] {
        let commit = repository.push(subject, &[("shop.yaml", manifest)]).unwrap();
        cluster.apply(&app.to_string()).unwrap();
        let has_ended = |app: &Value| {
            let newest = &app["status"]["runs"][0];
            newest["revision"] == commit && newest["outcome"] == outcome
        };
        cluster.wait(&["-n", "shop", "app", "shop"], subject, has_ended).unwrap();
    }
    let backup = cluster.home().join("backup.tar.zst").display().to_string();
    run(&mut cluster.cox(&["backup", "save", &backup, "--all-volumes"])).unwrap();
}

/// Waits for these texts, and saves the page.
fn save(browser: &mut Browser, texts: &[&str], name: &str) {
    browser.wait_for_text(texts);
    // The other cards load meanwhile.
    std::thread::sleep(Duration::from_secs(3));
    let picture = browser.0.call("Page.captureScreenshot", &json!({"format": "png"})).unwrap();
    let bytes = BASE64_STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
    let folder = std::env::var("COX_SCREENSHOTS").expect("COX_SCREENSHOTS must name a directory");
    std::fs::write(Path::new(&folder).join(name), bytes).unwrap();
}

#[test]
#[ignore = "manual: writes the manual's screenshots to $COX_SCREENSHOTS"]
fn take_screenshots() {
    let cluster = crate::cluster();
    let server = git::Server::beside(&cluster.network).unwrap();
    deploy_shop(&cluster, &server.repository("public-shop").unwrap());
    let (_dashboard, link) = start_dashboard(&cluster, &[]).unwrap();
    let origin = link.split_once("/#").unwrap().0;
    let mut browser = Browser::start(&cluster).unwrap();
    let window = json!({"width": 1440, "height": 850, "deviceScaleFactor": 1.25, "mobile": false});
    browser.0.call("Emulation.setDeviceMetricsOverride", &window).unwrap();
    browser.open(&link);
    browser.wait_for_text(&["Overview", "Live"]);
    browser.open(&format!("{origin}/#/object/Ingress/shop/shop"));
    save(&mut browser, &["Map", "unknown mode"], "dashboard.png");
    browser.open(&format!("{origin}/#/object/App/shop/shop"));
    save(&mut browser, &["storefront-", "Roll back to this"], "dashboard-app.png");
    browser.open(&format!("{origin}/#/storage"));
    save(&mut browser, &["Last backup"], "dashboard-storage.png");
    assert_eq!(browser.0.errors, [] as [Value; 0]);
}
