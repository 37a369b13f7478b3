//! Flags of etcd's that this store has no use for: which are refused, which only said to be needless, and why.

use anyhow::{Result, bail};

/// What becomes of a flag that is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Refused, but with one of these values, which say what holds anyway.
    Refuse(&'static [&'static str]),
    /// Whatever it says changes nothing that anybody sees: it is said and left out.
    Needless,
}

use Fate::{Needless, Refuse};

const OFF: Fate = Refuse(&["false"]);
const ON: Fate = Refuse(&["true"]);
/// Where an empty value, which is left out before, is the only one.
const UNSET: Fate = Refuse(&[]);

const LOG: &str = "logs go to standard error; use COX_LOG to set the level";
const BACKEND: &str = "there is no backend database to tune";
const DISCOVERY: &str = "list the cluster's members with --initial-cluster";
const TRACING: &str = "requests are not traced";
const SLOW: &str = "slow requests are reported in the metrics, not in the log";

/// Flags by name. What ends in `*` stands for all that begin so.
const FLAGS: &[(&str, Fate, &str)] = &[
    ("wal-dir", UNSET, "the write-ahead log is always in --data-dir"),
    ("unsafe-no-fsync", OFF, "writes are always synced to disk before they are acknowledged"),
    ("enable-pprof", OFF, "there is no Go runtime to profile; see /metrics for process metrics"),
    ("enable-grpc-gateway", OFF, "the API is served over gRPC only"),
    ("enable-v2", OFF, "the v2 API has been removed, as in etcd"),
    ("proxy", Refuse(&["off"]), "proxy mode is not implemented"),
    ("auto-tls", OFF, "self-signed certificates cannot be verified; pass --cert-file and --key-file"),
    ("peer-auto-tls", OFF, "self-signed certificates cannot be verified; pass --peer-cert-file and --peer-key-file"),
    ("client-crl-file", UNSET, "revocation lists are not checked; use a separate CA for clients"),
    ("peer-crl-file", UNSET, "revocation lists are not checked; use a separate CA for peers"),
    ("client-cert-allowed-hostname", UNSET, "every client certificate signed by --trusted-ca-file is accepted"),
    ("client-cert-file", UNSET, "the store makes no client connections"),
    ("client-key-file", UNSET, "the store makes no client connections"),
    ("peer-skip-client-san-verification", OFF, "peers are always authenticated by their certificates"),
    (
        "listen-client-http-urls",
        UNSET,
        "HTTP and gRPC share --listen-client-urls; use --listen-metrics-urls for HTTP only",
    ),
    ("cors", Refuse(&["*"]), "the store has no API for browsers"),
    ("host-whitelist", Refuse(&["*"]), "plain HTTP is served on loopback addresses only"),
    ("pre-vote", ON, "pre-vote is always on"),
    ("discovery*", UNSET, DISCOVERY),
    ("memory-mlock", OFF, "values are read from files through the kernel's page cache"),
    ("enable-distributed-tracing", OFF, TRACING),
    ("distributed-tracing-*", Needless, TRACING),
    ("feature-gates", Needless, "etcd's feature gates cannot be changed; the integrity checks are always on"),
    ("snapshot-count", Needless, "snapshots are triggered by the bytes written, not by the number of entries"),
    ("snapshot-catchup-entries", Needless, "log retention is determined by the snapshots"),
    ("max-snapshots", Needless, "two snapshots are always kept"),
    ("max-wals", Needless, "log retention is determined by the snapshots"),
    ("backend-*", Needless, BACKEND),
    ("bootstrap-defrag-threshold-megabytes", Needless, BACKEND),
    ("compaction-*", Needless, "compaction runs in small steps between requests"),
    ("corrupt-check-time", Needless, "checksums are verified whenever data is read back"),
    ("compact-hash-check-time", Needless, "checksums are verified whenever data is read back"),
    ("downgrade-check-time", Needless, "there is no older release to downgrade to"),
    ("initial-election-tick-advance", Needless, "a single member becomes leader immediately"),
    ("raft-*", Needless, "peer connections have fixed timeouts"),
    ("grpc-keepalive-*", Needless, "idle clients are pinged every 10 minutes"),
    ("max-concurrent-streams", Needless, "the limit is 20,000 streams per connection"),
    ("socket-reuse-*", Needless, "ports can be reused as soon as the store exits"),
    ("self-signed-cert-validity", Needless, "the store does not generate certificates"),
    ("warning-*", Needless, SLOW),
    ("logger", Needless, LOG),
    ("log-*", Needless, LOG),
    ("enable-log-rotation", OFF, LOG),
    ("v2-deprecation", Needless, "there is no v2 API or data"),
    ("experimental-*", Needless, "etcd's experimental features are not implemented"),
];

/// Whether the flag is one of etcd's that have no use here. What is needless is said by `say`.
pub fn is_foreign(name: &str, value: &str, say: &mut dyn FnMut(String)) -> Result<bool> {
    let matches = |known: &str| known.strip_suffix('*').map_or(name == known, |start| name.starts_with(start));
    let Some((_, fate, why)) = FLAGS.iter().find(|(known, ..)| matches(known)) else { return Ok(false) };
    match fate {
        Refuse(held) if !held.contains(&value) => bail!("--{name}={value} is not supported: {why}"),
        Refuse(_) => {}
        Needless => say(format!("--{name} has no effect: {why}")),
    }
    Ok(true)
}

/// Whether a flag is followed by no value of its own, as Go has it: `--flag` or `--flag=true`.
pub fn is_switch(name: &str) -> bool {
    FLAGS.iter().any(|(known, fate, _)| *known == name && matches!(fate, Refuse(["true" | "false"])))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn a_flag_is_refused_with_its_reason_or_said_to_be_needless() {
        let table = [
            ("data-dir", "/x", Ok(false), 0),
            ("unsafe-no-fsync", "false", Ok(true), 0),
            ("unsafe-no-fsync", "true", Err("synced to disk"), 0),
            ("wal-dir", "/x", Err("--data-dir"), 0),
            ("discovery-srv", "example.com", Err("--initial-cluster"), 0),
            ("snapshot-count", "10000", Ok(true), 1),
            ("experimental-initial-corrupt-check", "true", Ok(true), 1),
        ];
        for (name, value, expected, notes) in table {
            let mut said = Vec::new();
            let found = is_foreign(name, value, &mut |text| said.push(text));
            match (found, expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{name}"),
                (Err(error), Err(why)) => assert!(error.to_string().contains(why), "{error}"),
                (found, _) => panic!("{name}: {found:?}"),
            }
            assert_eq!(said.len(), notes, "{name}: {said:?}");
        }
    }
}
