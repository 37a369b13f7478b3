//! How objects leave the server: whole, as metadata only, or as rows of a Table. One for each request.

use std::sync::Arc;

use api::Status;
use bytes::Bytes;
use http::StatusCode;

use super::list::{Page, READ, READING};
use super::messages::Messages;
use super::pace::Slices;
use super::rows::Rows;
use super::table::Tabular;
use super::{Call, pod_addresses, prepare};
use crate::cache::{Cached, Change};
use crate::http::negotiate::{Format, Shape};
use crate::http::pieces::Pieces;
use crate::http::{Response, response};
use crate::rows::Row;
use crate::storage;

/// A Table of more rows than this is written while it is read.
const LONG: usize = 64;

/// The form of a request's answers.
pub struct Renderer {
    row: Arc<Row>,
    form: Form,
    /// Answers go out in protobuf instead.
    messages: Option<Messages>,
    /// Events of a watch go out in CBOR instead.
    cbor: bool,
    /// Without managedFields.
    lean: bool,
}

enum Form {
    Whole,
    Metadata { version: &'static str },
    PodAddress,
    Table(Arc<Tabular>),
}

/// The version of `meta.k8s.io` that a client asks for.
pub fn meta_version(beta: bool) -> &'static str {
    if beta { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" }
}

impl Renderer {
    pub fn new(call: &Call<'_>) -> Self {
        let form = match call.accept.shape {
            Shape::Whole => Form::Whole,
            Shape::Metadata { beta, .. } => Form::Metadata { version: meta_version(beta) },
            Shape::PodAddress => Form::PodAddress,
            Shape::Table { beta } => {
                Form::Table(Arc::new(Tabular::new(call.row, meta_version(beta), &call.params.include_object)))
            }
        };
        let cbor = call.accept.format == Format::Cbor;
        Self { row: call.row.clone(), form, messages: Messages::new(call), cbor, lean: call.is_lean() }
    }

    /// The type of a watch's answer, as its frames are written.
    pub fn stream_type(&self) -> &'static str {
        match (self.messages.is_some(), self.cbor) {
            (true, _) => api::protobuf::STREAM_TYPE,
            (_, true) => api::cbor::STREAM_TYPE,
            _ => Format::Json.content_type(),
        }
    }

    /// Appends what `put` writes as JSON in the form in which events go out.
    fn event_of(&self, out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
        if !self.cbor {
            return put(out);
        }
        let mut json = Vec::new();
        put(&mut json);
        let event = json::from_slice(&json).unwrap_or_else(|error| unreachable!("events are JSON: {error}"));
        out.extend_from_slice(&api::cbor::encode(&event));
    }

    /// Whether objects go out as the bytes that were committed.
    pub fn is_whole(&self) -> bool {
        matches!(self.form, Form::Whole) && self.row.is_storage() && self.messages.is_none() && !self.cbor && !self.lean
    }

    /// Appends one object in the form; a Table begins with these columns.
    fn put(&self, out: &mut Vec<u8>, object: &Cached, columns: &[u8]) {
        match &self.form {
            Form::Whole if self.lean && self.row.is_verbatim() => {
                object.wire.append_part(out, 0..object.wire.len(), object.managed_fields());
            }
            Form::Whole if self.row.is_verbatim() => object.wire.append_to(out),
            Form::Whole => out.extend_from_slice(&wire_of(&self.row, object)),
            Form::Metadata { version } => put_metadata(out, version, object, self.lean),
            Form::PodAddress => pod_addresses::put(out, &object.wire.to_bytes()),
            Form::Table(table) => {
                table.put_head(out, &object.revision.to_string(), "", columns);
                table.put_row(out, object, prepare::now());
                out.extend_from_slice(b"]}");
            }
        }
    }

    fn table(&self) -> Option<&Tabular> {
        match &self.form {
            Form::Table(table) => Some(table),
            _ => None,
        }
    }

    /// One object as the answer.
    pub fn one(&self, call: &Call<'_>, code: StatusCode, object: &Cached) -> Response {
        if let Some(messages) = &self.messages {
            return messages.one(code, object);
        }
        let mut out = Vec::with_capacity(object.wire.len() + 1);
        self.put(&mut out, object, self.table().map_or(&[][..], Tabular::columns));
        if call.accept.format == Format::Json && !call.accept.pretty {
            // Added here, so that `response::json` need not copy the body for it.
            out.push(b'\n');
        }
        response::json(code, call.accept, out.into())
    }

    /// A page of a list as the answer.
    pub async fn list(&self, call: &Call<'_>, mut page: Page) -> Response {
        if let Some(messages) = &self.messages {
            return messages.list(call, page).await;
        }
        let mut slices = Slices::default();
        match &self.form {
            Form::Whole => super::list::whole(call, page, self.lean).await,
            Form::Metadata { .. } | Form::PodAddress => {
                let head = match self.form {
                    Form::Metadata { version } => super::list::head("PartialObjectMetadataList", version, &page),
                    _ => super::list::head(pod_addresses::LIST_KIND, "v1", &page),
                };
                let mut out = head.to_vec();
                out.extend_from_slice(b"\"items\":[");
                for (n, item) in page.items.iter().enumerate() {
                    if n > 0 {
                        out.push(b',');
                    }
                    self.put(&mut out, item, &[]);
                    slices.step(READING + item.wire.len() / READ).await;
                }
                out.extend_from_slice(b"]}\n");
                call.answer_pieces(Pieces::new(vec![out.into()])).await
            }
            Form::Table(table) => {
                table.order(&mut page.items);
                let mut out = Vec::new();
                let mut more = String::new();
                if !page.continues.is_empty() {
                    more.push_str(&format!(",\"continue\":\"{}\"", page.continues));
                }
                if let Some(remaining) = page.remaining {
                    more.push_str(&format!(",\"remainingItemCount\":{remaining}"));
                }
                table.put_head(&mut out, &page.revision.to_string(), &more, table.columns());
                let now = prepare::now();
                if page.items.len() > LONG && call.takes_pieces() {
                    return response::stream(
                        Format::Json.content_type(),
                        Rows::new(out, table.clone(), page.items, now),
                    );
                }
                for (n, item) in page.items.iter().enumerate() {
                    if n > 0 {
                        out.push(b',');
                    }
                    table.put_row(&mut out, item, now);
                    slices.step(READING + item.wire.len() / READ).await;
                }
                out.extend_from_slice(b"]}\n");
                call.answer_pieces(Pieces::new(vec![out.into()])).await
            }
        }
    }

    /// Appends a watch event.
    pub fn event(&self, out: &mut Vec<u8>, change: Change, object: &Cached) {
        if let Some(messages) = &self.messages {
            return messages.event(out, change, object);
        }
        self.event_of(out, |out| {
            out.extend_from_slice(change.head());
            self.put(out, object, self.table().map_or(&[][..], Tabular::columns_once));
            out.extend_from_slice(b"}\n");
        });
    }

    /// Appends the DELETED event of an object that left the selection: its last selected state, at the revision of the
    /// change that took it away.
    pub fn left(&self, out: &mut Vec<u8>, previous: &Arc<Cached>, revision: i64) {
        let mut wire = Vec::with_capacity(previous.wire.len() + 8);
        storage::with_revision(&mut wire, &previous.wire.to_bytes(), previous.layout().metadata, revision);
        self.event(out, Change::Deleted, &previous.at_revision(wire.into(), revision));
    }

    /// Appends the ERROR event.
    pub fn error(&self, out: &mut Vec<u8>, status: &Status) {
        if let Some(messages) = &self.messages {
            return messages.error(out, status);
        }
        self.event_of(out, |out| {
            out.extend_from_slice(b"{\"type\":\"ERROR\",\"object\":");
            out.extend_from_slice(&status.to_json());
            out.extend_from_slice(b"}\n");
        });
    }

    /// Appends a bookmark; `head` is [`Self::bookmark_head`], which Tables have no use for.
    pub fn bookmark(&self, out: &mut Vec<u8>, head: &[u8], revision: i64, initial_end: bool) {
        if let Some(messages) = &self.messages {
            return messages.bookmark(out, revision, initial_end);
        }
        if let Some(table) = self.table() {
            return self.event_of(out, |out| table.put_bookmark(out, revision, initial_end));
        }
        self.event_of(out, |out| {
            out.extend_from_slice(head);
            let mut digits = itoa::Buffer::new();
            out.extend_from_slice(digits.format(revision).as_bytes());
            out.push(b'"');
            if initial_end {
                out.extend_from_slice(b",\"annotations\":{\"k8s.io/initial-events-end\":\"true\"}");
            }
            out.extend_from_slice(b"}}}\n");
        });
    }

    /// A bookmark event up to its resource version's digits.
    pub fn bookmark_head(&self) -> Bytes {
        let own = self.row.resource.api_version();
        let (kind, version) = match &self.form {
            Form::Metadata { version } => ("PartialObjectMetadata", *version),
            Form::PodAddress => (pod_addresses::KIND, own.as_str()),
            Form::Whole | Form::Table(_) => (self.row.resource.kind.as_str(), own.as_str()),
        };
        let object =
            format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{version}\",\"metadata\":{{\"resourceVersion\":\"");
        Bytes::from(format!("{{\"type\":\"BOOKMARK\",\"object\":{object}"))
    }
}

/// An object's bytes as a row serves them: those that were committed, with another `apiVersion` and `kind` when the row
/// is not the one in whose form they are stored.
pub fn wire_of(row: &Row, object: &Cached) -> Bytes {
    let wire = object.wire.to_bytes();
    if row.is_verbatim() {
        return wire;
    }
    match crate::convert::from_storage(row, &wire) {
        Ok(bytes) => bytes,
        Err(error) => {
            tracing::error!(key = &*object.key, %error, "cached object cannot be converted");
            wire
        }
    }
}

fn put_metadata(out: &mut Vec<u8>, version: &str, object: &Cached, lean: bool) {
    out.extend_from_slice(b"{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"");
    out.extend_from_slice(version.as_bytes());
    out.extend_from_slice(b"\",\"metadata\":");
    object.append_metadata(out, lean);
    out.push(b'}');
}
