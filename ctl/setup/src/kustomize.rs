//! Installs kustomize on servers, for Apps. Few distributions package it, and hosts need no internet access, so this
//! machine downloads a pinned release and copies it.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use semver::Version;
use sha2::{Digest as _, Sha256};

use crate::hosts::{Host, each};
use crate::progress::step;

pub const VERSION: Version = Version::new(5, 8, 3);
/// For each architecture as `uname -m` prints it: its name in the release, and the SHA-256 of its archive.
const ARCHIVES: [(&str, &str, &str); 2] = [
    ("x86_64", "amd64", "cb9e31198d3f63b44848bd0afc4c8efc56e6cfef9c93a4a39a211940e6decd61"),
    ("aarch64", "arm64", "9867b76482cfc6d25b546abc1d2b5a32bd137505aba640649b4b378f64f6d68f"),
];
const RELEASES: &str = "https://github.com/kubernetes-sigs/kustomize/releases/download/kustomize";
/// It precedes /usr/bin in the service's PATH.
const DIRECTORY: &str = "/usr/local/bin";
const MAX_BYTES: u64 = 64 << 20;
/// For a download, and for a copy.
const TIMEOUT: Duration = Duration::from_secs(600);

/// What a host has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Missing,
    /// Older than [`VERSION`].
    Older,
    /// Also a build that reports no version.
    Current,
}

/// Changes nothing.
pub fn inspect(host: &Host) -> Result<Found> {
    let script = "command -v kustomize >/dev/null || exit 0; echo found; kustomize version </dev/null || true";
    host.ssh.run(script).map(|output| judge(&output)).context("cannot look for kustomize")
}

fn judge(output: &str) -> Found {
    // Before version 5 it prints `{Version:kustomize/v4.5.7 GitCommit:…}`.
    match output.split([' ', '\n', '/', ':']).find_map(|word| word.strip_prefix('v')?.parse::<Version>().ok()) {
        _ if output.is_empty() => Found::Missing,
        Some(version) if version < VERSION => Found::Older,
        _ => Found::Current,
    }
}

/// Downloads the release once for each architecture, and installs it. It changes no host unless all downloads succeed.
pub fn install(hosts: &[&Host]) -> Result<()> {
    let mut archives: BTreeMap<&str, (Arc<[u8]>, &str)> = BTreeMap::new();
    for arch in hosts.iter().map(|host| host.facts.arch.as_str()) {
        let Some((_, name, checksum)) = ARCHIVES.into_iter().find(|(known, ..)| *known == arch) else {
            bail!("there is no download for the architecture {arch}");
        };
        if !archives.contains_key(arch) {
            let url = format!("{RELEASES}/v{VERSION}/kustomize_v{VERSION}_linux_{name}.tar.gz");
            archives.insert(arch, (download(&url, checksum)?.into(), checksum));
        }
    }
    let copy = |host: &&Host| {
        let (archive, checksum) = &archives[host.facts.arch.as_str()];
        host.ssh.exec(&script(DIRECTORY, checksum), Cursor::new(Arc::clone(archive)), TIMEOUT)?.checked()?;
        step(host, &format!("installed kustomize {VERSION} in {DIRECTORY}"));
        Ok(())
    };
    each(hosts, copy).map(drop)
}

/// Uses curl, which follows the user's proxy settings.
fn download(url: &str, checksum: &str) -> Result<Vec<u8>> {
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--location", "--max-time", &TIMEOUT.as_secs().to_string()]);
    curl.args(["--max-filesize", &MAX_BYTES.to_string(), url]).stdin(Stdio::null());
    let output = curl.output().context("cannot run curl on this machine")?;
    ensure!(output.status.success(), "cannot download {url}: {}", String::from_utf8_lossy(&output.stderr).trim());
    ensure!(hex::encode(Sha256::digest(&output.stdout)) == checksum, "the download of {url} has the wrong checksum");
    Ok(output.stdout)
}

/// Reads the archive from standard input. The program appears only once it is complete and has run.
fn script(directory: &str, checksum: &str) -> String {
    format!(
        r#"mkdir -p {directory}; cd {directory}
work=$(mktemp -d .kustomize.XXXXXX); trap 'rm -rf "$work"' EXIT
cat >"$work/archive"
[ "$(sha256sum <"$work/archive")" = "{checksum}  -" ] || {{ echo "the copy is incomplete or damaged" >&2; exit 1; }}
tar -xzOf "$work/archive" kustomize >"$work/kustomize"
chmod 755 "$work/kustomize"
"$work/kustomize" version </dev/null >/dev/null
sync "$work/kustomize"
mv -f "$work/kustomize" kustomize"#
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_missing_or_older_program_is_replaced() {
        for (output, expected) in [
            ("", Found::Missing),
            ("found\n{Version:kustomize/v4.5.7 GitCommit:56d82a8}\n", Found::Older),
            ("found\nv5.8.1\n", Found::Older),
            ("found\nv5.10.0\n", Found::Current),
            ("found\n(devel)\n", Found::Current),
        ] {
            assert_eq!(judge(output), expected, "{output}");
        }
    }

    /// The URL of a server that responds once.
    fn serve(status: &'static str, body: Vec<u8>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/kustomize.tar.gz", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all(&[head.as_bytes(), &body].concat()).unwrap();
        });
        url
    }

    #[test]
    fn only_the_pinned_archive_is_installed() {
        let dir = tempfile::tempdir().unwrap();
        let sh = |script: &str| Command::new("sh").args(["-ec", script]).current_dir(&dir).output().unwrap();
        let archive = sh(r"printf '#!/bin/sh\necho v9.9.9' >kustomize; tar -cz kustomize").stdout;
        let checksum = hex::encode(Sha256::digest(&archive));
        let fetch =
            |status, body: &[u8]| download(&serve(status, body.to_vec()), &checksum).map_err(|it| it.to_string());
        assert!(fetch("404 Not Found", &archive).unwrap_err().contains("404"));
        assert!(fetch("200 OK", &archive[1..]).unwrap_err().contains("wrong checksum"));
        std::fs::write(dir.path().join("archive"), fetch("200 OK", &archive).unwrap()).unwrap();

        let install = |input: &str| sh(&format!("{input} archive | ({})", script("bin", &checksum))).status.success();
        assert!(!install("head -c 20"));
        assert_eq!(sh("ls -A bin").stdout, b"");
        assert!(install("cat"));
        assert_eq!(sh("ls -A bin; bin/kustomize").stdout, b"kustomize\nv9.9.9\n");
    }
}
