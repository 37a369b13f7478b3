//! The path of an App's webhook, and the names in its manifests that become those of its images.

use app_forge::webhook;
use distribution::app_image;

use super::Target;
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target { name: "app-names", words: WORDS, inputs: 2000, corpus, run }];

const WORDS: &[&str] = &["/", "%2F", "..", "?", "@", ":", "-", "é", "apps.coxswain.internal/"];

fn corpus() -> Vec<Vec<u8>> {
    texts(&["/cox/hooks/team/shop", "localhost:5000/team/web:1", "apps.coxswain.internal/other/shop/web:0123"])
}

fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Some(id) = webhook::parse(&text) {
        assert_eq!(webhook::path(&id), text);
        assert!([id.namespace, id.name].iter().all(|name| !name.contains(['/', '%', '?', '#']) && name != ".."));
    }
    assert!(app_image::owner(&text).is_none() || app_image::is_reserved(&text));
    let reference = app_image::reference("team", "shop", &text, "sha256:0123");
    assert_eq!(app_image::owner(&reference), Some(app_image::Owner { namespace: "team", app: "shop" }));
    assert!(reference.matches('/').count() == 3 && app_image::is_name_of(&reference, "sha256:0123"));
}
