//! One object as the watch cache holds it: its wire bytes, and what selectors look at.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use api::{Object, Resource, printer};
use bytes::Bytes;
use store::Pinned;

use super::content::{Content, Shared};
use super::facts::Facts;
use crate::conversion::Memo;
use crate::storage::{self, Layout};

/// An object at one revision. Immutable; a change makes another one.
#[derive(Debug)]
pub struct Cached {
    /// `namespace/name`, or `name` for cluster-scoped resources: the storage key behind the resource's prefix.
    pub key: Arc<str>,
    /// Where the name starts in `key`; 0 for cluster-scoped objects.
    name_start: u16,
    /// The store's revision of the last write: `metadata.resourceVersion`.
    pub revision: i64,
    /// The bytes that every reader gets.
    pub wire: Content,
    /// See [`Self::layout`].
    metadata_start: u32,
    /// Whether the store has it in a form, or sealed with a key, of earlier days: its next write, whatever it changes,
    /// is one.
    pub is_stale: bool,
    /// Its fields are abbreviated if it [is pinned](Self::is_pinned).
    pub facts: Facts,
    /// The start and end of managedFields in `wire`, and the end of the metadata, computed on first use.
    offsets: OnceLock<[u32; 3]>,
    derived: OnceLock<Box<Derived>>,
}

// With its reference counts, it then fits the allocator's blocks of 128 bytes. The next size is 160.
const _: () = assert!(size_of::<Cached>() <= 112);

/// Other forms of an object, which most objects are never read in.
#[derive(Debug, Default)]
struct Derived {
    conversions: Memo,
    /// The decoded object, when someone inside the server asked for it.
    decoded: OnceLock<Arc<Object>>,
    /// Its protobuf message in the form in which it is stored, when someone read it so.
    message: OnceLock<Content>,
    /// Its row in the first version's Tables that it was shown in.
    printed: OnceLock<Box<(Weak<Resource>, printer::Row)>>,
}

impl Cached {
    pub fn new(key: &str, namespaced: bool, revision: i64, wire: Bytes, layout: Layout, facts: Facts) -> Self {
        let slash = key.find('/').filter(|_| namespaced);
        Self {
            key: key.into(),
            name_start: slash.and_then(|slash| u16::try_from(slash + 1).ok()).unwrap_or(0),
            revision,
            wire: Content::Whole(wire),
            // An object is far smaller than 4 GiB.
            metadata_start: layout.metadata as u32,
            is_stale: false,
            facts,
            offsets: OnceLock::new(),
            derived: OnceLock::new(),
        }
    }

    /// The same object under other wire bytes, which differ in the resource version only.
    pub fn at_revision(&self, wire: Bytes, revision: i64) -> Self {
        Self::new(&self.key, self.name_start > 0, revision, wire, self.layout(), self.facts.clone())
    }

    /// The same entry at a third of the memory: its bytes stay in the store's files, and its facts are abbreviated.
    /// `value` is its stored form.
    pub fn pinned(&self, value: Pinned) -> Self {
        let stored = Shared::Stored { value, metadata: self.metadata_start, length: self.wire.len() as u32 };
        self.with(Content::Shared(stored), self.facts.abbreviated())
    }

    /// Whether it is a result of [`Self::pinned`].
    pub fn is_pinned(&self) -> bool {
        matches!(self.wire, Content::Shared(Shared::Stored { .. }))
    }

    /// The reverse of [`Self::pinned`].
    pub fn unpinned(&self, resource: &Resource) -> Self {
        let wire = self.wire.to_bytes();
        // It was decoded before it was pinned.
        let facts = Facts::of(resource, &storage::decode_lean(&wire).unwrap_or_default());
        self.with(Content::Whole(wire), facts)
    }

    fn with(&self, wire: Content, facts: Facts) -> Self {
        Self { key: self.key.clone(), wire, facts, offsets: OnceLock::new(), derived: OnceLock::new(), ..*self }
    }

    /// Where `wire` has its `metadata`.
    pub fn layout(&self) -> Layout {
        Layout { metadata: self.metadata_start as usize }
    }

    fn derived(&self) -> &Derived {
        self.derived.get_or_init(Box::default)
    }

    /// What a conversion webhook has made of it.
    pub fn conversions(&self) -> &Memo {
        &self.derived().conversions
    }

    /// The protobuf message, which `encode` makes the first time.
    pub fn message(&self, encode: impl FnOnce() -> Content) -> &Content {
        self.derived().message.get_or_init(encode)
    }

    /// Where the wire bytes have `metadata.managedFields`; the rest on both sides is the object without them.
    pub fn managed_fields(&self) -> Range<usize> {
        let [start, end, _] = self.offsets();
        start..end
    }

    /// Appends the value of `metadata`, without managedFields if `lean`.
    pub fn append_metadata(&self, out: &mut Vec<u8>, lean: bool) {
        let [start, end, metadata_end] = self.offsets();
        match self.layout().metadata.checked_sub(1) {
            Some(brace) => self.wire.append_part(out, brace..metadata_end, if lean { start..end } else { 0..0 }),
            None => out.extend_from_slice(b"{}"),
        }
    }

    fn offsets(&self) -> [usize; 3] {
        let offsets = self.offsets.get_or_init(|| {
            let wire = self.wire.to_bytes();
            let managed = storage::managed_fields(&wire, self.layout().metadata);
            [managed.start, managed.end, storage::end_of_object(&wire, managed.end)].map(|offset| offset as u32)
        });
        offsets.map(|offset| offset as usize)
    }

    /// Its row in a Table of the resource, kept for the next reader.
    pub fn printed(&self, resource: &Arc<Resource>) -> Result<Cow<'_, printer::Row>, json::Error> {
        let printed = &self.derived().printed;
        let kept = match printed.get() {
            Some(kept) => kept,
            None => {
                let row = self.print(resource)?;
                printed.get_or_init(|| Box::new((Arc::downgrade(resource), row)))
            }
        };
        // Other versions, and other days of a custom resource, have other columns.
        if std::ptr::eq(kept.0.as_ptr(), Arc::as_ptr(resource)) {
            return Ok(Cow::Borrowed(&kept.1));
        }
        self.print(resource).map(Cow::Owned)
    }

    fn print(&self, resource: &Resource) -> Result<printer::Row, json::Error> {
        match self.derived().decoded.get() {
            Some(object) => Ok(printer::row(resource, object)),
            None => Ok(printer::row(resource, &self.decode()?)),
        }
    }

    pub fn namespace(&self) -> &str {
        &self.key[..usize::from(self.name_start.saturating_sub(1))]
    }

    pub fn name(&self) -> &str {
        &self.key[self.name_start.into()..]
    }

    /// The node that the object is bound to. `field` is the index of `spec.nodeName` among the selectable fields.
    pub fn node(&self, field: Option<usize>) -> Option<&str> {
        self.facts.field(field?).filter(|node| !node.is_empty())
    }

    /// The decoded object, kept for the next who asks.
    pub fn decoded(&self) -> Result<&Arc<Object>, json::Error> {
        let decoded = &self.derived().decoded;
        if let Some(object) = decoded.get() {
            return Ok(object);
        }
        let object = Arc::new(storage::decode(&self.wire.to_bytes())?);
        Ok(decoded.get_or_init(|| object))
    }

    /// The decoded object for one use; nothing is kept.
    pub fn decode(&self) -> Result<Object, json::Error> {
        match self.derived.get().and_then(|derived| derived.decoded.get()) {
            Some(object) => Ok((**object).clone()),
            None => storage::decode(&self.wire.to_bytes()),
        }
    }
}
