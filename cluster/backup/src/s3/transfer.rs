//! Streams an object to or from S3 with bounded memory.

use std::io::{self, Read, Write};

use anyhow::{Context, Result, bail};
use bytes::{Buf as _, Bytes};
use http::header::{ETAG, IF_MATCH, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use outbound::Response;
use rusty_s3::S3Action as _;

use super::failure::Failure;
use super::{Request, S3, SIGNATURE_LIFETIME, Sign, sign_with_checksum, xml};

pub(super) const MIN_PART_BYTES: usize = 8 << 20;
/// A part is held in memory.
const MAX_PART_BYTES: usize = 128 << 20;
/// S3's limit.
const MAX_PARTS: usize = 10_000;
/// How often a download continues after its connection broke, plus once for each [`MIN_PART_BYTES`] received.
const MAX_RESUMES: u64 = 5;

/// The size of all parts but the last, which R2 requires to be equal. It leaves room for twice the expected size.
pub(super) fn part_bytes(expected: u64) -> usize {
    let bytes = usize::try_from(expected.div_ceil(MAX_PARTS as u64 / 2)).unwrap_or(usize::MAX);
    bytes.clamp(MIN_PART_BYTES, MAX_PART_BYTES).next_multiple_of(1 << 20)
}

/// An object that is being written. It appears in the bucket at [`Upload::finish`], and not at all if it is dropped.
pub struct Upload {
    s3: S3,
    key: String,
    part: Vec<u8>,
    part_bytes: usize,
    /// The ID of the multipart upload, from the first full part until it is completed.
    id: Option<String>,
    etags: Vec<String>,
}

impl Upload {
    pub fn new(s3: S3, key: &str) -> Self {
        Self { s3, key: key.to_owned(), part: Vec::new(), part_bytes: MIN_PART_BYTES, id: None, etags: Vec::new() }
    }

    /// Chooses the size of the parts for an object of about this size. It has no effect after the first write.
    pub fn expect_bytes(&mut self, bytes: u64) {
        if self.part.is_empty() && self.id.is_none() {
            self.part_bytes = part_bytes(bytes);
        }
    }

    pub fn finish(mut self) -> Result<()> {
        let Some(id) = self.id.clone() else {
            let (key, body) = (&self.key, Bytes::from(std::mem::take(&mut self.part)));
            self.s3
                .put(body, &|bucket, credentials, md5| sign_with_checksum(bucket.put_object(credentials, key), md5))?;
            return Ok(());
        };
        self.send_part()?;
        let (key, etags) = (&self.key, self.etags.iter().map(String::as_str));
        let body = self.s3.config.address.bucket().complete_multipart_upload(None, key, &id, etags).body();
        let body = body.context("encode the list of uploaded parts")?.into();
        let sign: Sign<'_> = &|bucket, credentials| {
            bucket.complete_multipart_upload(credentials, key, &id, std::iter::empty::<&str>()).sign(SIGNATURE_LIFETIME)
        };
        self.s3.document(&Request { body, ..Request::new(Method::POST, sign) })?;
        self.id = None;
        Ok(())
    }

    fn send_part(&mut self) -> Result<()> {
        let key = &self.key;
        let id: &str = match &mut self.id {
            Some(id) => id,
            none => {
                let sign: Sign<'_> =
                    &|bucket, credentials| bucket.create_multipart_upload(credentials, key).sign(SIGNATURE_LIFETIME);
                let document = self.s3.document(&Request::new(Method::POST, sign))?;
                none.insert(xml::element(&document.text, "UploadId").context("the S3 server returned no upload ID")?)
            }
        };
        if self.etags.len() == MAX_PARTS {
            bail!("the backup is too large for one S3 object");
        }
        let number = u16::try_from(self.etags.len() + 1)?;
        let response = self.s3.put(std::mem::take(&mut self.part).into(), &|bucket, credentials, md5| {
            sign_with_checksum(bucket.upload_part(credentials, key, number, id), md5)
        })?;
        let etag = response.headers.get(ETAG).and_then(|etag| etag.to_str().ok());
        self.etags.push(etag.context("the S3 server returned no ETag for a part")?.to_owned());
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full part is held back until more follows, so that the last part is never empty.
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part().map_err(io::Error::other)?;
        }
        let room = self.part_bytes - self.part.len();
        self.part.reserve_exact(room);
        self.part.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    /// The parts of an unfinished upload would stay, invisible and billed.
    fn drop(&mut self) {
        let Some(id) = &self.id else { return };
        let key = &self.key;
        let sign: Sign<'_> =
            &|bucket, credentials| bucket.abort_multipart_upload(credentials, key, id).sign(SIGNATURE_LIFETIME);
        if let Err(error) = self.s3.document(&Request::new(Method::DELETE, sign)) {
            tracing::warn!(%error, "failed to remove an unfinished S3 upload");
        }
    }
}

/// An object that is being read.
pub struct Download {
    // Before `s3`, whose runtime must outlive it.
    response: Response,
    s3: S3,
    key: String,
    /// Ensures that a resumed download continues the same object.
    etag: Option<HeaderValue>,
    chunk: Bytes,
    received: u64,
    resumes: u64,
}

impl Download {
    pub fn new(mut s3: S3, key: &str) -> Result<Self> {
        let response = get(&mut s3, key, HeaderMap::new())?;
        let etag = response.headers().get(ETAG).cloned();
        Ok(Self { response, s3, key: key.to_owned(), etag, chunk: Bytes::new(), received: 0, resumes: 0 })
    }

    fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        loop {
            let error = match self.s3.next_chunk(&mut self.response) {
                Ok(chunk) => return Ok(chunk),
                Err(error) => error,
            };
            let limit = MAX_RESUMES + self.received / MIN_PART_BYTES as u64;
            let Some(etag) = self.etag.clone().filter(|_| self.resumes < limit) else { return Err(error.into()) };
            let range = HeaderValue::try_from(format!("bytes={}-", self.received))?;
            self.response = get(&mut self.s3, &self.key, HeaderMap::from_iter([(RANGE, range), (IF_MATCH, etag)]))?;
            self.resumes += 1;
            if self.received > 0 && self.response.status() != StatusCode::PARTIAL_CONTENT {
                return Err(error.into());
            }
        }
    }
}

pub(super) fn get(s3: &mut S3, key: &str, headers: HeaderMap) -> Result<Response, Failure> {
    let sign: Sign<'_> = &|bucket, credentials| bucket.get_object(credentials, key).sign(SIGNATURE_LIFETIME);
    let request = Request { headers, ..Request::new(Method::GET, sign) };
    s3.retrying(|s3| s3.send(&request))
}

/// Reads a small object into memory, and starts again if the connection breaks.
pub(super) fn get_whole(
    s3: &mut S3,
    key: &str,
    headers: HeaderMap,
    limit: usize,
) -> Result<(StatusCode, Bytes), Failure> {
    let sign: Sign<'_> = &|bucket, credentials| bucket.get_object(credentials, key).sign(SIGNATURE_LIFETIME);
    let request = Request { headers, ..Request::new(Method::GET, sign) };
    s3.retrying(|s3| {
        let mut response = s3.send(&request)?;
        Ok((response.status(), s3.body(&mut response, limit)?))
    })
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.next_chunk().map_err(io::Error::other)? else { return Ok(0) };
            self.received += chunk.len() as u64;
            self.chunk = chunk;
        }
        let length = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
