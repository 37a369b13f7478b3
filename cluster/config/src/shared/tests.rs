//! Which settings are shared, and what a server does with the cluster's values.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use super::local::Local;
use super::plan::{Baseline, Plan};
use super::*;

fn server(line: &str) -> (UpArgs, Settings) {
    let (schema, words) = (Schema::of(Mode::Up), line.split_whitespace().map(OsString::from).collect::<Vec<_>>());
    let args = UpArgs::from_arg_matches(&schema.parse(&words).unwrap()).unwrap();
    (args, schema.flags(&words, Path::new("/")).unwrap())
}

/// The settings of a cluster whose first server, `a`, has these flags.
fn cluster(line: &str) -> ClusterSettings {
    let empty = ClusterSettings::default();
    Plan::new(&own_values(&server(line).1), &Baseline::default(), &empty).apply(&empty, "a")
}

#[test]
fn what_shapes_the_cluster_is_shared_and_what_describes_a_machine_is_not() {
    let shared = "load-balancer-range disable controllers terminated-pod-gc-threshold ingress-allow-backends \
                  runtime-config feature-gates enable-admission-plugins default-unreachable-toleration-seconds \
                  oidc-issuer-url anonymous-auth audit tls-min-version request-timeout acme-email acme-directory \
                  acme-profile default-tls-secret trusted-proxies proxy-protocol api-address";
    shared.split(' ').for_each(|name| assert!(is_shared(name), "{name}"));
    let own = "node-ip node-label kubelet-arg bind-address tls-san backup-schedule backup-to etcd-snapshot-retention \
               max-requests-inflight shutdown-delay-duration oidc-ca-file service-cidr join token";
    own.split(' ').for_each(|name| assert!(!is_shared(name), "{name}"));
    let schema = Schema::of(Mode::Server);
    FILES.iter().for_each(|name| assert!(schema.key(name).is_some(), "{name}"));
}

#[test]
fn a_server_takes_the_clusters_values_and_keeps_those_of_its_node() {
    let cluster = cluster("--load-balancer-range=192.0.2.0/28 --disable=traefik,network-policy --controllers=-job,*");
    let (args, settings) = server("--disable=proxy,dns --terminated-pod-gc-threshold=3 --tls-san=b.example");
    let applied = Applied::new(&args, &settings, effective(&cluster)).unwrap();
    assert_eq!(applied.disabled(), [Addon::Proxy, Addon::Ingress]);
    assert_eq!(applied.args.load_balancer_range.as_deref(), Some("192.0.2.0/28"));
    assert!(applied.args.controllers.selection().disabled().eq(["job-controller"]));
    assert_eq!(applied.args.controllers.terminated_pod_gc_threshold, None);
    assert_eq!(applied.args.network.listen.tls_san, ["b.example"]);

    let of_newer_version = [(DISABLE.to_owned(), vec!["mesh".to_owned()])].into();
    let error = Applied::new(&args, &settings, of_newer_version).err().unwrap().to_string();
    assert!(error.contains("mesh"), "{error}");
}

#[test]
fn a_server_that_cannot_use_one_value_still_follows_the_others() {
    let oidc = "--oidc-issuer-url=https://id.example --oidc-client-id=cox";
    let (args, settings) = server("--audit --audit-log-maxage=3 --terminated-pod-gc-threshold=3");
    // The server's audit log needs --audit, which the cluster lacks.
    let wanted = effective(&cluster(&format!("--load-balancer-range=192.0.2.0/28 {oidc}")));
    assert!(Applied::new(&args, &settings, wanted.clone()).is_err());
    let values = usable(&args, &settings, &own_effective(&settings), &wanted);
    assert!(values.keys().eq(["audit", "load-balancer-range", "oidc-client-id", "oidc-issuer-url"]), "{values:?}");
    assert_eq!(usable(&args, &settings, &values, &wanted), values);

    let mut wanted = effective(&cluster(&format!("--audit {oidc}")));
    wanted.insert("oidc-required-claim".to_owned(), vec!["invalid".to_owned()]);
    assert!(usable(&args, &settings, &own_effective(&settings), &wanted).keys().eq(["audit"]));
}

#[test]
fn other_values_and_missing_files_are_conflicts_but_aliases_and_other_paths_are_not() {
    let cluster = cluster("--load-balancer-range=192.0.2.0/28 --disable=dns,ingress --authorization-config=/a");
    let agreeing = server("--disable=traefik,proxy,coredns --authorization-config=/b").1;
    assert_eq!(conflicts(&agreeing, &cluster), [""; 0]);
    let lines = conflicts(&server("--load-balancer-range=192.0.2.16/28").1, &cluster);
    assert_eq!(lines.len(), 2);
    assert!(lines[0].starts_with("--authorization-config is set on a but not here"), "{lines:?}");
    assert!(lines[1].contains("the cluster uses --load-balancer-range=192.0.2.0/28, as set on a"), "{lines:?}");
}

#[test]
fn unset_removes_the_clusters_value_unless_it_forgets_another_one() {
    for (remembered, removes) in
        [(None, true), (Some("coredns"), true), (Some("ingress"), false), (Some("proxy"), false)]
    {
        let mut local = Local { cluster: cluster("--disable=dns"), ..Local::default() };
        let values = remembered.map(|value| vec![value.to_owned()]);
        assert_eq!(local.unset(DISABLE, values.as_deref()), removes, "{remembered:?}");
        assert_eq!(local.predict(&Values::new(), "b").get(DISABLE).is_empty(), removes, "{remembered:?}");
    }
}
