//! The offer to install kustomize, from its prompt to the program on the server.

use testkit::hosts::{Hosts, ip};
use testkit::net::run;

use crate::support::{COX, assert_in_order, fails, succeeds, unchanged};

/// The built-in checksums of the release's archives.
const PINNED: [&str; 2] = [
    "cb9e31198d3f63b44848bd0afc4c8efc56e6cfef9c93a4a39a211940e6decd61",
    "9867b76482cfc6d25b546abc1d2b5a32bd137505aba640649b4b378f64f6d68f",
];

/// The workstation's curl returns a made-up archive, and its `cox` is a copy that pins the checksum of that archive.
fn replace_the_release(hosts: &Hosts) {
    let (cox, [amd64, arm64]) = (hosts.shared().join("cox"), PINNED);
    let script = format!(
        r#"cd /usr/local/bin
        printf '#!/bin/sh\necho v5.8.3' >kustomize; head -c 5000000 /dev/urandom >padding
        tar -czf archive padding kustomize; rm padding kustomize
        printf '#!/bin/sh\necho "$@" >>~/downloads; cat /usr/local/bin/archive' >curl; chmod 755 curl archive
        sum=$(sha256sum <archive | cut -c-64)
        LC_ALL=C sed -i "s/{amd64}/$sum/g; s/{arm64}/$sum/g" {}"#,
        cox.display()
    );
    hosts.sh(hosts.workstation(), &script).unwrap();
}

#[test]
#[ignore = "long; needs root, 1 node, nft, openssl, ssh, sshd, sudo"]
fn kustomize_is_installed_when_the_user_agrees() {
    let hosts = &Hosts::new(COX, 1).unwrap();
    replace_the_release(hosts);
    let create = format!("{}/cox cluster create --server {}", hosts.shared().display(), ip(1));
    let agree = r#"echo y | script --quiet --return --command "$0" /dev/null"#;
    let output = run(hosts.as_user("sh").unwrap().args(["-c", agree, &create])).unwrap();
    assert_in_order(&output, &["Ready", "and install it? [y/N]", "installed kustomize 5.8.3 in /usr/local/bin"]);
    let installed = || hosts.sh(1, "kustomize version; ls -A /usr/local/bin | grep kustomize").unwrap();
    assert_eq!(installed().trim(), "v5.8.3\nkustomize");
    let downloads = crate::support::read(hosts, "downloads");
    assert!(downloads.contains("/releases/download/kustomize/v5.8.3/kustomize_v5.8.3_linux_"), "{downloads}");
    assert!(succeeds(hosts, "apply --kustomize").contains("nothing to change"));

    // Without a network, only the flag fails, and the older program stays.
    hosts.sh(1, "sed -i s/5.8.3/5.0.0/ /usr/local/bin/kustomize").unwrap();
    hosts.sh(hosts.workstation(), "sed -i '1a echo no network >&2; exit 6' /usr/local/bin/curl").unwrap();
    unchanged(hosts, &[1], || {
        assert!(succeeds(hosts, "apply").contains("nothing to change"));
        fails(hosts, "apply --kustomize", &["the cluster runs, but", "no network"]);
    });
    assert_eq!(installed().trim(), "v5.0.0\nkustomize");
}
