//! Downloads a manifest for `-f URL`. The cluster's credentials are never sent.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use outbound::{Builder, ReadError, Timeout, Url};

use super::MAX_BYTES;
use crate::error::Result;

const ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Follows redirects, and retries after a network error or a 5xx status.
pub(super) async fn get(address: &str) -> Result<Vec<u8>> {
    let shown = without_password(address);
    let url = Url::parse(address).with_context(|| format!("the URL passed to filename {shown:?} is not valid"))?;
    let failed = |error| anyhow!("unable to read URL {shown:?}: {}", outbound::root_cause(error));
    let client = Builder::new(Timeout::Read(READ_TIMEOUT)).follow_redirects().build()?;
    let mut response = client.get(url.clone()).send().await;
    for _ in 1..ATTEMPTS {
        if response.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        response = client.get(url.clone()).send().await;
    }
    let mut response = response.map_err(failed)?;
    let status = response.status();
    if status != http::StatusCode::OK {
        bail!("unable to read URL {shown:?}, server reported {status}, status code={}", status.as_u16());
    }
    let bytes = outbound::read(&mut response, MAX_BYTES).await.map_err(|error| match error {
        ReadError::TooLarge { .. } => super::too_large(&shown),
        ReadError::Interrupted(error) => failed(error),
    })?;
    let start = bytes.trim_ascii_start().get(..9).unwrap_or_default();
    if start.eq_ignore_ascii_case(b"<!doctype") || start.starts_with(b"<html") {
        bail!("{shown} is a web page, not a manifest; use the URL of the raw file");
    }
    Ok(bytes)
}

/// The address as it may be shown in messages.
pub(super) fn without_password(address: &str) -> String {
    match Url::parse(address) {
        Ok(url) if url.username().is_empty() && url.password().is_none() => address.to_owned(),
        _ => util::redact::url(address).into_owned(),
    }
}
