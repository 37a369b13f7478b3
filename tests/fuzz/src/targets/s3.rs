//! The XML documents of an S3 server.

use super::{Target, seen, text};
use crate::corpus::texts;

// The file stands alone, and a dependency on its crate would add much to the instrumented build.
#[path = "../../../../cluster/backup/src/s3/xml.rs"]
#[allow(dead_code)]
mod xml;

pub const TARGETS: &[Target] = &[Target { name: "s3-response", words: WORDS, inputs: 2000, corpus, run }];

const WORDS: &[&str] =
    &["<", ">", "&", ";", "&amp;", "&#x", "&#1114112;", "<Contents>", "<Key>", "<Size>", "<NextMarker>", "true", "é"];

fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken><Contents>\
         <Key>a&amp;b</Key><Size>3</Size><LastModified>2026-01-02T03:04:05.000Z</LastModified></Contents>\
         </ListBucketResult>",
        "<Error><Code>NoSuchKey</Code><Message>a &#x3c; b</Message></Error>",
    ])
}

fn run(input: &[u8]) {
    let document = text(input);
    seen(xml::element(&document, "Message"));
    if let Ok(page) = xml::page(&document) {
        assert_eq!(page.objects.len(), document.matches("<Contents>").count(), "an object was left out");
        let is_truncated = xml::element(&document, "IsTruncated").is_some_and(|text| text == "true");
        assert!(page.next.is_some() || !is_truncated, "a part of a list passes for the whole");
    }
}
