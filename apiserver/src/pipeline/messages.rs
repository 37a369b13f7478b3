//! Answers in protobuf. An object's message is made once for all who read it; what stands around it is made here.

use std::borrow::Cow;
use std::sync::Arc;

use api::protobuf::{self, Message, envelope};
use api::{Object, Status, object};
use bytes::Bytes;
use http::StatusCode;
use json::{Value, json};

use super::Call;
use super::list::{Page, READ, READING};
use super::pace::Slices;
use super::render::wire_of;
use crate::cache::content::Content;
use crate::cache::{Cached, Change};
use crate::http::negotiate::{Format, Shape};
use crate::http::pieces::Pieces;
use crate::http::{Response, response};
use crate::rows::Row;

/// The protobuf form of a request's answers.
pub struct Messages {
    row: Arc<Row>,
    /// `None` when only metadata is asked for.
    message: Option<&'static Message>,
    api_version: String,
    kind: String,
    list_kind: String,
}

impl Messages {
    /// The form, if the request is to be answered in it.
    pub fn new(call: &Call<'_>) -> Option<Self> {
        let (row, resource) = (call.row.clone(), &call.row.resource);
        if call.accept.format != Format::Protobuf {
            return None;
        }
        let metadata = |version: &str| Self {
            row: call.row.clone(),
            message: None,
            api_version: format!("meta.k8s.io/{version}"),
            kind: "PartialObjectMetadata".to_owned(),
            list_kind: "PartialObjectMetadataList".to_owned(),
        };
        match call.accept.shape {
            Shape::Whole => Some(Self {
                message: Some(protobuf::message_of(&resource.schema)?),
                api_version: resource.api_version(),
                kind: resource.kind.clone(),
                list_kind: resource.list_kind.clone(),
                row,
            }),
            Shape::Metadata { beta, .. } => Some(metadata(if beta { "v1beta1" } else { "v1" })),
            Shape::Table { .. } | Shape::PodAddress => None,
        }
    }

    /// An object's message.
    fn of<'o>(&self, object: &'o Cached) -> Cow<'o, Content> {
        let encode = |wire: &[u8], encode: &dyn Fn(&Object) -> Vec<u8>| match json::parse_object(wire) {
            Ok(decoded) => Bytes::from(encode(&decoded)),
            Err(error) => {
                tracing::error!(key = &*object.key, %error, "a cached object is not a JSON object");
                Bytes::new()
            }
        };
        let whole = |message| encode(&wire_of(&self.row, object), &|o| protobuf::encode_message(message, o));
        match self.message {
            Some(message) if self.row.is_storage() => {
                Cow::Borrowed(object.message(|| self.row.cache.share_message(whole(message))))
            }
            Some(message) => Cow::Owned(Content::Whole(whole(message))),
            None => {
                let mut metadata = Vec::new();
                object.append_metadata(&mut metadata, false);
                Cow::Owned(Content::Whole(encode(&metadata, &protobuf::encode_metadata)))
            }
        }
    }

    /// One object as the answer.
    pub fn one(&self, code: StatusCode, object: &Cached) -> Response {
        let sealed = envelope::seal(&self.api_version, &self.kind, &self.of(object).to_bytes());
        response::full(code, protobuf::CONTENT_TYPE, sealed)
    }

    /// A page of a list as the answer.
    pub async fn list(&self, call: &Call<'_>, page: Page) -> Response {
        let mut metadata = Object::new();
        if page.revision != 0 {
            metadata.insert("resourceVersion", Value::from(page.revision.to_string()));
        }
        if !page.continues.is_empty() {
            metadata.insert("continue", Value::from(page.continues.as_str()));
        }
        if let Some(remaining) = page.remaining {
            metadata.insert("remainingItemCount", Value::from(remaining));
        }
        let (mut items, mut slices) = (Vec::with_capacity(page.items.len()), Slices::default());
        let (mut size, mut item_head) = (0, Vec::new());
        for item in &page.items {
            let message = self.of(item).into_owned();
            item_head.clear();
            envelope::item_head(&mut item_head, message.len());
            size += item_head.len() + message.len();
            items.push(message);
            slices.step(READING + item.wire.len() / READ).await;
        }
        let head = envelope::list_head(&self.api_version, &self.list_kind, &metadata, items.iter().map(Content::len));
        let put = |out: &mut Vec<u8>, _, message: &Content| {
            envelope::item_head(out, message.len());
            message.append_to(out);
        };
        let pieces = Pieces::of_items(head, items, size, put, Bytes::from_static(envelope::TAIL));
        response::pieces(protobuf::CONTENT_TYPE, call.gzip, pieces).await
    }

    /// Appends a watch event.
    pub fn event(&self, out: &mut Vec<u8>, change: Change, object: &Cached) {
        envelope::frame(out, change.name(), &self.api_version, &self.kind, &self.of(object).to_bytes());
    }

    /// Appends the ERROR event.
    pub fn error(&self, out: &mut Vec<u8>, status: &Status) {
        let sealed = sealed(&status.to_json()).unwrap_or_default();
        if let Ok(parts) = envelope::open(&sealed) {
            envelope::frame(out, "ERROR", parts.api_version, parts.kind, parts.raw);
        }
    }

    /// Appends a bookmark.
    pub fn bookmark(&self, out: &mut Vec<u8>, revision: i64, initial_end: bool) {
        let mut bookmark = Object::new();
        let metadata = object::metadata_mut(&mut bookmark);
        metadata.insert("resourceVersion", Value::from(revision.to_string()));
        if initial_end {
            metadata.insert("annotations", json!({"k8s.io/initial-events-end": "true"}));
        }
        let message = match self.message {
            Some(message) => protobuf::encode_message(message, &bookmark),
            None => protobuf::encode_metadata(metadata),
        };
        envelope::frame(out, "BOOKMARK", &self.api_version, &self.kind, &message);
    }
}

/// Any object that has a protobuf form, from its JSON, in its envelope.
pub fn sealed(json: &[u8]) -> Option<Vec<u8>> {
    let object: Object = json::from_slice(json).ok()?;
    let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default();
    let (group, version) = api::meta::split_api_version(text("apiVersion"))?;
    let schema = api::builtin::schema_of_kind(&api::Gvk::new(group, version, text("kind")))?;
    Some(protobuf::encode(protobuf::message_of(&schema)?, &object))
}
