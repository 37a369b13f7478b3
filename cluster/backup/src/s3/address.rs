//! A bucket's URL and region: its name is either in the host name (virtual-host style) or in the path.

use anyhow::{Context as _, Result, bail};
use config::backup_target::{BucketLookup, parse_endpoint};
use outbound::Url;
use rusty_s3::{Bucket, UrlStyle};

use super::failure::Failure;

/// The domains of services that refuse the path style. Other servers rarely have a host name for each bucket.
const VIRTUAL_HOST_ONLY: [&str; 6] =
    ["aliyuncs.com", "cwobject.com", "myhuaweicloud.com", "myqcloud.com", "s3-accelerate.amazonaws.com", "volces.com"];

pub struct Address {
    /// `None` for Amazon's endpoint in the region.
    endpoint: Option<Url>,
    lookup: BucketLookup,
    bucket: Bucket,
}

impl Address {
    pub fn new(name: &str, endpoint: Option<Url>, region: &str, lookup: BucketLookup) -> Result<Self> {
        let url = endpoint.clone().map_or_else(|| amazon(region), Ok)?;
        let is_virtual = match lookup {
            BucketLookup::Path => false,
            BucketLookup::Dns => true,
            // A wildcard certificate does not cover a name with a dot.
            BucketLookup::Auto => {
                is_host_name(name) && !name.contains('.') && endpoint.as_ref().is_none_or(is_virtual_host_only)
            }
        };
        if is_virtual && (url.domain().is_none() || !is_host_name(name)) {
            bail!(
                "cannot address the bucket {name:?} at {url} by host name\nhint: the bucket lookup type `dns` needs an \
                 endpoint with a domain name, and a bucket name of lowercase letters, digits, dots and hyphens"
            );
        }
        let style = if is_virtual { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let bucket = Bucket::new(url.clone(), style, name.to_owned(), region.to_owned()).ok();
        Ok(Self {
            endpoint,
            lookup,
            bucket: bucket.with_context(|| format!("cannot address the bucket {name:?} at {url}"))?,
        })
    }

    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// Adopts the region or the style that a failure asks for, and returns whether that is a change. The host is
    /// always derived from the endpoint, never taken from the response.
    pub(super) fn correct(&mut self, failure: &Failure) -> bool {
        let (region, lookup) = match failure.right_region() {
            Some(region) if region != self.bucket.region() && is_region(region) => (region, self.lookup),
            _ if failure.needs_virtual_host() && self.lookup == BucketLookup::Auto => {
                (self.bucket.region(), BucketLookup::Dns)
            }
            _ => return false,
        };
        let Ok(corrected) = Self::new(self.bucket.name(), self.endpoint.clone(), region, lookup) else { return false };
        *self = corrected;
        true
    }
}

fn amazon(region: &str) -> Result<Url> {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    let url = parse_endpoint(&format!("s3.{region}.{domain}")).ok().filter(|_| is_region(region));
    url.with_context(|| format!("invalid S3 region {region:?}"))
}

fn is_region(text: &str) -> bool {
    (1..64).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
}

fn is_host_name(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.')
}

fn is_virtual_host_only(endpoint: &Url) -> bool {
    let host = format!(".{}", endpoint.domain().unwrap_or_default());
    VIRTUAL_HOST_ONLY.iter().any(|domain| host.ends_with(&format!(".{domain}")))
}
