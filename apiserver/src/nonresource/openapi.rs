//! OpenAPI documents. They are large and seldom asked for: `library` writes them when they are, and keeps them
//! compressed for a while. Their tags are cheap, and a client that has a document is told so without writing it.

use std::sync::Arc;

use api::openapi::{self, Encoding};
use api::{Reason, Status};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};

use super::library::Held;
use crate::aggregator::openapi::{extend_v3_index, v2_parts};
use crate::http::body::Body;
use crate::http::pieces::Pieces;
use crate::http::params::pairs;
use crate::http::{Response, compress, response};
use crate::nonresource::discovery::Document;
use crate::rows::Rows;
use crate::server::Shared;

/// What kubectl asks for beside JSON; answered with JSON, which it takes too.
const PROTO_V3: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";

/// What begins the media types of OpenAPI v2 in protobuf; clients write the version behind it as `@v1.0` or `.v1.0`.
const PROTO_V2: &str = "application/com.github.proto-openapi.spec.v2";
const PROTO_V2_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The encoding of OpenAPI v2 that a client prefers.
fn encoding(parts: &Parts) -> Encoding {
    let accept = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let protobuf = accept.split(',').next().is_some_and(|first| first.trim().starts_with(PROTO_V2));
    if protobuf { Encoding::Protobuf } else { Encoding::Json }
}

/// The tag of a document of OpenAPI v3.
fn tag(rows: &Rows, path: &str) -> String {
    let (group, version) = openapi::group_version(path).unwrap_or_default();
    openapi::tag(path, rows.of_version(group, version).map(|row| row.fingerprint()))
}

fn index(server: &Shared, rows: &Rows) -> Document {
    let documents = openapi::documents(&rows.table).into_iter().map(|path| {
        let tag = tag(rows, &path);
        (path, tag)
    });
    let mut documents = documents.collect();
    extend_v3_index(&server.aggregator, &mut documents);
    Document::new(openapi::v3_index(documents.into_iter()))
}

/// Answers an OpenAPI path, or `None` when it is none.
pub async fn handle(server: &Arc<Shared>, parts: &Parts) -> Option<Result<Response, Status>> {
    let path = parts.uri.path().trim_end_matches('/');
    let rest = path.strip_prefix("/openapi/")?;
    let rows = server.rows.load_full();
    let only_proto = parts.headers.get(header::ACCEPT).is_some_and(|v| v.as_bytes() == PROTO_V3.as_bytes());
    if only_proto {
        return Some(Err(Status::failure(Reason::NotAcceptable, "only application/json is served")));
    }
    if rest == "v3" {
        let index = rows.discovery.openapi.get(&server.aggregator, || index(server, &rows));
        return Some(Ok(index.answer(&parts.headers, "application/json")));
    }
    Some(match rest.strip_prefix("v3/") {
        Some(document) => v3(server, parts, rows, document).await,
        None if rest == "v2" => v2(server, parts, rows).await,
        None => Err(Status::no_such_path()),
    })
}

async fn v3(server: &Arc<Shared>, parts: &Parts, rows: Arc<Rows>, path: &str) -> Result<Response, Status> {
    let tag = tag(&rows, path);
    if has(parts, &tag) {
        return Ok(not_modified(&tag));
    }
    let (library, path, hash) = (server.clone(), path.to_owned(), tag.clone());
    let written = task::spawn_blocking(move || library.library.v3(&rows.table, &path, &hash, library.settings.cbor));
    let held = written.await.map_err(Status::internal)?.ok_or_else(Status::no_such_path)?;
    Ok(answer(parts, &held, &tag, "application/json"))
}

async fn v2(server: &Arc<Shared>, parts: &Parts, rows: Arc<Rows>) -> Result<Response, Status> {
    let encoding = encoding(parts);
    let of_rows = || openapi::tag("v2", rows.sorted().map(|row| row.fingerprint()));
    let (suffix, content_type) = match encoding {
        Encoding::Json => ("", "application/json"),
        Encoding::Protobuf => ("-protobuf", PROTO_V2_TYPE),
    };
    let (own, extensions) = (rows.discovery.openapi_v2.get_or_init(of_rows), v2_parts(&server.aggregator));
    let tag = match extensions.is_empty() {
        true => format!("{own}{suffix}"),
        false => openapi::tag(own, extensions.iter().map(|part| part.digest)) + suffix,
    };
    if has(parts, &tag) {
        return Ok(not_modified(&tag));
    }
    let (library, hash) = (server.clone(), tag.clone());
    let write = move || library.library.v2(&rows, &extensions, encoding, &hash, library.settings.cbor);
    let written = task::spawn_blocking(write);
    let held = written.await.map_err(Status::internal)?;
    Ok(answer(parts, &held, &tag, content_type))
}

/// Whether the client has the document with this tag.
fn has(parts: &Parts, tag: &str) -> bool {
    let quoted = format!("\"{tag}\"");
    parts.headers.get_all(header::IF_NONE_MATCH).iter().any(|v| v.as_bytes() == quoted.as_bytes())
}

fn not_modified(tag: &str) -> Response {
    let mut response = response::full(StatusCode::NOT_MODIFIED, "application/json", Bytes::new());
    tagged(&mut response, tag, None);
    response
}

fn answer(parts: &Parts, held: &Held, tag: &str, content_type: &'static str) -> Response {
    let gzips = compress::accepts_gzip(&parts.headers) && held.len() > compress::THRESHOLD;
    let mut response = if gzips {
        Response::new(Body::stream(Pieces::new(held.gzip())))
    } else {
        Response::new(Body::Full(held.unpacked().into()))
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
    if gzips {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    let hash = pairs(parts.uri.query().unwrap_or("")).find(|(k, _)| k == "hash").map(|(_, v)| v.into_owned());
    tagged(&mut response, tag, hash.as_deref());
    response
}

/// Sets the tag; a document asked for by the hash that it has may be kept for ever.
fn tagged(response: &mut Response, tag: &str, hash: Option<&str>) {
    if let Ok(value) = HeaderValue::try_from(format!("\"{tag}\"")) {
        response.headers_mut().insert(header::ETAG, value);
    }
    if hash == Some(tag) {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    }
}
