//! A vulnerability database for trivy, a registry that serves it, and images that it has findings for.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use testkit::net::run;
use testkit::{Cluster, Image, tools};

const PAGE: usize = 4096;
/// The flags of bbolt's pages.
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;

fn page_header(id: u64, flags: u16, count: usize) -> Vec<u8> {
    [&id.to_le_bytes()[..], &flags.to_le_bytes(), &(count as u16).to_le_bytes(), &[0; 4]].concat()
}

/// A bbolt leaf page. An object is a bucket, stored inline, and a string is a value.
fn leaf(id: u64, bucket: &Value) -> Vec<u8> {
    let mut entries: Vec<_> = bucket.as_object().unwrap().iter().collect();
    entries.sort_by_key(|(key, _)| *key);
    let (mut page, mut data) = (page_header(id, LEAF, entries.len()), Vec::new());
    for (index, (key, value)) in entries.iter().enumerate() {
        let bytes = value.as_str().map_or_else(|| [vec![0; 16], leaf(0, value)].concat(), |text| text.into());
        let offset = 16 * (entries.len() - index) + data.len();
        let element = [usize::from(value.is_object()), offset, key.len(), bytes.len()];
        page.extend(element.into_iter().flat_map(|field| (field as u32).to_le_bytes()));
        data.extend([key.as_bytes(), &bytes].concat());
    }
    [page, data].concat()
}

/// A bbolt meta page, for a file whose free list is page 2 and whose root is page 3.
fn meta(id: u64) -> Vec<u8> {
    let mut fields: Vec<u8> = [0xED0C_DAED, 2, PAGE as u32, 0].into_iter().flat_map(u32::to_le_bytes).collect();
    fields.extend([3, 0, 2, 4, id].into_iter().flat_map(u64::to_le_bytes));
    let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let checksum = fields.iter().fold(0xcbf2_9ce4_8422_2325, fnv);
    [page_header(id, META, 0), fields, checksum.to_le_bytes().to_vec()].concat()
}

/// Writes a database that is two hours old into trivy's cache directory. Alpine's musl has a critical vulnerability
/// before 1.2.5-r1, and a low one before 1.2.5-r2.
pub fn write_database(cache: &Path) {
    let buckets = json!({
        "alpine 3.99": {"musl": {
            "CVE-2099-0001": r#"{"FixedVersion": "1.2.5-r2"}"#, "CVE-2099-0002": r#"{"FixedVersion": "1.2.5-r1"}"#,
        }},
        "data-source": {"alpine 3.99": r#"{"ID": "alpine"}"#},
        "vulnerability": {"CVE-2099-0001": r#"{"Severity": "LOW"}"#, "CVE-2099-0002": r#"{"Severity": "CRITICAL"}"#},
    });
    let mut pages = [meta(0), meta(1), page_header(2, FREELIST, 0), leaf(3, &buckets)];
    pages.iter_mut().for_each(|page| page.resize(PAGE, 0));
    let built = (jiff::Timestamp::now() - jiff::SignedDuration::from_hours(2)).to_string();
    let metadata =
        json!({"Version": 2, "UpdatedAt": built, "DownloadedAt": built, "NextUpdate": "2999-01-01T00:00:00Z"});
    std::fs::create_dir_all(cache.join("db")).unwrap();
    std::fs::write(cache.join("db/trivy.db"), pages.concat()).unwrap();
    std::fs::write(cache.join("db/metadata.json"), metadata.to_string()).unwrap();
}

/// Serves the database in `cache` as an OCI artifact on the cluster's node, and returns its reference.
pub fn serve_database(cluster: &Cluster, cache: &Path) -> String {
    run(Command::new("tar").args(["czf", "../db.tar.gz", "trivy.db", "metadata.json"]).current_dir(cache.join("db")))
        .unwrap();
    let layer = std::fs::read(cache.join("db.tar.gz")).unwrap();
    let descriptor = |kind: &str, bytes: &[u8]| {
        let title = json!({"org.opencontainers.image.title": "db.tar.gz"});
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(bytes)));
        json!({"mediaType": kind, "size": bytes.len(), "digest": digest, "annotations": title})
    };
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({
        "schemaVersion": 2, "mediaType": kind, "config": descriptor("application/vnd.oci.empty.v1+json", b"{}"),
        "layers": [descriptor("application/vnd.aquasec.trivy.db.layer.v1.tar+gzip", &layer)],
    });
    let (network, ip) = (cluster.network.open().unwrap(), cluster.network.ip.clone());
    let bind = std::thread::spawn(move || testkit::load::enter(&network).map(|()| TcpListener::bind((ip, 0)).unwrap()));
    let listener = bind.join().unwrap().unwrap();
    let reference = format!("{}/trivy-db:2", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 8192];
            let length = stream.read(&mut request).unwrap_or(0);
            let is_blob = String::from_utf8_lossy(&request[..length]).contains("/blobs/");
            let body = if is_blob { layer.clone() } else { manifest.to_string().into_bytes() };
            let head = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            drop(stream.write_all(&[head.as_bytes(), &body].concat()));
        }
    });
    reference
}

/// `trivy:dev`. conda-forge's build needs the C library's loader.
pub fn scanner() -> Image {
    Image::named("docker.io/library/trivy:dev")
        .resolver()
        .unwrap()
        .program("/trivy", &tools::program("trivy"))
        .unwrap()
        .entrypoint(&["/trivy"])
}

/// A web server on port 8080 that looks like Alpine with musl 1.2.5 of this package release. Only root can read
/// the package database of release 1. Its version of Alpine does not exist, so it never reaches its end of life.
pub fn alpine(name: &str, release: u32) -> Image {
    let installed = format!("P:musl\nV:1.2.5-r{release}\nA:x86_64\no:musl\n\n");
    let image = Image::named(name).busybox().unwrap().file("/etc/alpine-release", b"3.99.1\n", 0o644);
    image
        .file("/lib/apk/db/installed", installed.as_bytes(), if release == 1 { 0o600 } else { 0o644 })
        .command(&["httpd", "-f", "-p", "8080", "-h", "/etc"])
}
