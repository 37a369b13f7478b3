//! The client certificates that a server issues for itself, as they are in its files.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use apiserver_auth::pki::kubeconfig::for_kubeconfig;
use apiserver_auth::pki::{Authority, LIFETIME, Pair, Pki};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use datadir::layout::{Layout, write_private};
use jiff::Timestamp;

use crate::{Record, Source};

const CERTIFICATE_FIELD: &str = "client-certificate-data: ";
const KEY_FIELD: &str = "client-key-data: ";

/// A field of a kubeconfig that the server wrote. Such a file has one user.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.trim().strip_prefix(name))
}

fn embedded(kubeconfig: &Path) -> Result<Option<Vec<u8>>> {
    let text = util::fs::read(kubeconfig)?.and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(text.and_then(|text| STANDARD.decode(field(&text, CERTIFICATE_FIELD)?).ok()))
}

/// A damaged certificate authenticates nobody, so it has no record.
fn record(layout: &Layout, pem: Option<Vec<u8>>) -> Result<Option<Record>> {
    match pem.map(|pem| Record::new(layout, &pem, Source::Server)).transpose() {
        Err(error) if !error.is::<std::io::Error>() => Ok(None),
        result => result,
    }
}

/// The certificate of the administrator's kubeconfig.
pub fn admin(layout: &Layout) -> Result<Option<Record>> {
    record(layout, embedded(&layout.kubeconfig())?)
}

/// The certificates of the server's components, including those that run as separate processes.
pub fn components(layout: &Layout) -> Result<Vec<Record>> {
    let mut all = Vec::new();
    for entry in util::fs::list(layout.pki())? {
        let pem = match entry.name.to_str().unwrap_or_default() {
            name if name.strip_suffix(".crt").is_some_and(|name| keys::revoked::CLIENTS.contains(&name)) => {
                util::fs::read(&entry.path)?
            }
            name if name.ends_with(".kubeconfig") => embedded(&entry.path)?,
            _ => None,
        };
        all.extend(record(layout, pem)?);
    }
    Ok(all)
}

pub fn issue_admin(layout: &Layout) -> Result<Pair> {
    let ca = keys::certificates::authority(layout)?;
    let authority = Authority::from_pem(&ca.certificate, &ca.key).context("load the cluster's CA")?;
    authority
        .issue_backdated(&Pki::admin(), LIFETIME, Timestamp::now())
        .context("create the administrator's certificate")
}

/// Replaces the credentials in the administrator's kubeconfig, and keeps the rest of the file.
pub fn write_admin(layout: &Layout, pair: &Pair) -> Result<()> {
    let path = layout.kubeconfig();
    let mut text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    for (name, pem) in [(CERTIFICATE_FIELD, &pair.certificate), (KEY_FIELD, &for_kubeconfig(&pair.key))] {
        let old =
            field(&text, name).with_context(|| format!("{} was edited; restart cox to recreate it", path.display()))?;
        text = text.replacen(old, &STANDARD.encode(pem), 1);
    }
    write_private(&path, text.as_bytes())
}
