//! Downloads the URLs of ADD.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use kubelet_runtime::images::AddressCheck;
use outbound::header::{self, HeaderName};
use outbound::{Builder, Client, MAX_REDIRECTS, Response, StatusCode, Timeout, Url};
use sandbox::Egress;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;

use crate::files::target::{create_file, set_time};

const READ_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_BYTES: u64 = 32 << 30;

/// What identifies a downloaded file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Version {
    /// `sha256:HEX` of the content.
    pub digest: String,
    etag: Option<String>,
}

/// Where an isolated build may download from.
#[derive(Clone, Copy)]
pub struct Reach<'a> {
    pub check: &'a AddressCheck,
    pub egress: Option<&'a Egress>,
}

fn failed(error: outbound::Error) -> anyhow::Error {
    anyhow!(util::error::chain(&error.without_url()))
}

async fn client(url: &Url, check: Option<Reach<'_>>) -> Result<Client> {
    let builder = Builder::new(Timeout::Read(READ_TIMEOUT));
    let builder = match check {
        Some(Reach { check, egress: None }) => builder.restrict(url, &**check).await?,
        Some(Reach { check, egress: Some(egress) }) => {
            let port = url.port_or_known_default().unwrap_or_default();
            let check = |address| egress.check(address, port).and_then(|()| check(address));
            // A proxy would lead to an address that was not checked.
            builder.direct().restrict(url, &check).await?
        }
        None => builder.follow_redirects(),
    };
    Ok(builder.build()?)
}

/// With a `check`, redirects are followed here, so that each target passes it.
async fn get(url: &str, etag: Option<&String>, check: Option<Reach<'_>>) -> Result<Response> {
    let mut url = Url::parse(url).context("invalid URL")?;
    for _ in 0..=MAX_REDIRECTS {
        let mut request = client(&url, check).await?.get(url.clone());
        if let Some(etag) = etag {
            request = request.header(header::IF_NONE_MATCH, etag);
        }
        let response = request.send().await.map_err(failed)?;
        let is_redirect = check.is_some() && matches!(response.status().as_u16(), 301..=303 | 307 | 308);
        let Some(location) = response.headers().get(header::LOCATION).filter(|_| is_redirect) else {
            return Ok(response);
        };
        url = url.join(&String::from_utf8_lossy(location.as_bytes())).context("invalid redirect")?;
    }
    bail!("stopped after {MAX_REDIRECTS} redirects")
}

/// Saves the response in a new file with mode 0600 and the server's modification time. If the server confirms the ETag
/// of `known`, no file is created.
pub async fn download(url: &str, file: &Path, known: Option<Version>, check: Option<Reach<'_>>) -> Result<Version> {
    // Last-Modified is not used as a validator, because it misses a change within one second.
    let known = known.filter(|known| known.etag.is_some());
    let mut response = get(url, known.as_ref().and_then(|known| known.etag.as_ref()), check).await?;
    if let Some(known) = known.filter(|_| response.status() == StatusCode::NOT_MODIFIED) {
        return Ok(known);
    }
    ensure!(response.status().is_success(), "the server responded with {}", response.status());
    let text = |name: HeaderName| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
    let (etag, modified) = (text(header::ETAG), text(header::LAST_MODIFIED));
    let mut out = tokio::fs::File::from_std(create_file(file)?);
    let (mut hash, mut bytes) = (Sha256::new(), 0);
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        bytes += chunk.len() as u64;
        ensure!(bytes.max(response.content_length().unwrap_or(0)) <= MAX_BYTES, "the file is larger than 32 GiB");
        hash.update(&chunk);
        out.write_all(&chunk).await?;
    }
    out.flush().await?;
    let modified = modified.and_then(|text| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok());
    set_time(file, modified.map_or(0, |time| time.as_second()), 0)?;
    Ok(Version { digest: format!("sha256:{}", hex::encode(hash.finalize())), etag })
}
