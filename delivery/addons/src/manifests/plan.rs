//! Pure: the objects of a manifest file, and which server's version of an object wins.

use anyhow::Result;
pub use apply::{ADDON_LABEL as LABEL, Key};
use jiff::Timestamp;
use json::Value;
use serde::{Deserialize, Serialize};

/// Holds an [`Origin`] as JSON.
const ANNOTATION: &str = "coxswain/manifest-origin";

/// Where a version of an object came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub server: String,
    pub file: String,
    /// The file's modification time.
    pub modified: Timestamp,
    /// Of the object, not of the file.
    pub digest: String,
}

impl Origin {
    /// The origin that an object in the cluster records.
    pub fn of(live: &Value) -> Option<Self> {
        serde_json::from_str(views::Object::of(live).metadata().annotations().get(ANNOTATION)?).ok()
    }
}

/// An object of a manifest file.
#[derive(Clone, Debug)]
pub struct Object {
    pub key: Key,
    pub version: String,
    pub origin: Origin,
    body: Value,
}

impl Object {
    /// Whether the cluster deletes it when it has finished, so that recreating it would run it for ever.
    pub fn expires(&self) -> bool {
        apply::expires(&self.key, &self.body)
    }

    /// What to send with server-side apply. It succeeds only if `live` is still the current version.
    pub fn request(&self, origin: &Origin, live: Option<&Value>) -> Result<Value> {
        let mut body = self.body.clone();
        let metadata = &mut body["metadata"];
        metadata["labels"][LABEL] = "true".into();
        metadata["annotations"][ANNOTATION] = serde_json::to_string(origin)?.into();
        if let Some(live) = live {
            metadata["resourceVersion"] = views::Object::of(live).metadata().resource_version().into();
        }
        Ok(body)
    }
}

/// The objects of a file. Fails as a whole, so that a mistake cannot make an object look removed.
pub fn parse(bytes: &[u8], server: &str, file: &str, modified: Timestamp) -> Result<Vec<Object>> {
    let object = |mut body: Value| {
        let (key, version) = apply::identify(&mut body, "default")?;
        let digest = kubelet_runtime::images::digest_of(body.to_string().as_bytes());
        let origin = Origin { server: server.into(), file: file.into(), modified, digest };
        Ok(Object { key, version, origin, body })
    };
    client::manifest::parse_objects(bytes, "the file")?.into_iter().map(object).collect()
}

/// What to do with an object of this server's folder.
#[derive(Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// Apply it, and record this origin.
    Apply(&'a Origin),
    /// Another server has applied a different version from a newer file.
    Yield(&'a Origin),
}

/// Every server decides alike, so servers with different files do not overwrite each other for ever.
pub fn decide<'a>(own: &'a Origin, live: Option<&'a Origin>) -> Decision<'a> {
    let Some(live) = live else { return Decision::Apply(own) };
    let is_foreign = live.server != own.server;
    if live.digest == own.digest && (is_foreign || live.file == own.file) {
        // Keeping the origin makes the apply a no-op.
        Decision::Apply(live)
    } else if is_foreign && (live.modified, &live.server) > (own.modified, &own.server) {
        Decision::Yield(live)
    } else {
        Decision::Apply(own)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn objects(text: &str) -> Result<Vec<Object>> {
        parse(text.as_bytes(), "m1", "a.yaml", Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn the_newest_file_wins_between_servers() {
        let origin = |server: &str, file: &str, second, digest: &str| Origin {
            server: server.into(),
            file: file.into(),
            modified: Timestamp::from_second(second).unwrap(),
            digest: digest.into(),
        };
        let own = origin("m2", "a", 5, "x");
        assert_eq!(decide(&own, None), Decision::Apply(&own));
        for (name, live, expected) in [
            ("unchanged in an edited file", origin("m2", "a", 1, "x"), "keep"),
            ("moved to another file", origin("m2", "b", 9, "x"), "own"),
            ("an older file was copied back", origin("m2", "a", 9, "y"), "own"),
            ("the same on another server", origin("m1", "b", 1, "x"), "keep"),
            ("older on another server", origin("m3", "a", 4, "y"), "own"),
            ("newer on another server", origin("m1", "a", 6, "y"), "yield"),
            ("a tie with a lower name", origin("m1", "a", 5, "y"), "own"),
            ("a tie with a higher name", origin("m3", "a", 5, "y"), "yield"),
        ] {
            let found = match decide(&own, Some(&live)) {
                Decision::Apply(origin) if *origin == own => "own",
                Decision::Apply(_) => "keep",
                Decision::Yield(_) => "yield",
            };
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn an_exported_secret_becomes_a_plain_request() {
        let text = "{apiVersion: v1, kind: Secret, metadata: {name: s, uid: u, resourceVersion: '7', labels: null}, \
                    stringData: {a: b}}";
        let object = objects(text).unwrap().remove(0);
        let request = object.request(&object.origin, None).unwrap();
        assert_eq!(object.key.to_string(), "Secret s");
        assert_eq!(request["data"]["a"], "Yg==");
        assert_eq!(Origin::of(&request), Some(object.origin));
        let metadata: Vec<_> = request["metadata"].as_object().unwrap().keys().collect();
        assert_eq!(metadata, ["annotations", "labels", "name"]);
        assert!(request["stringData"].is_null());
    }

    #[test]
    fn a_mistake_fails_the_whole_file() {
        for (bad, error) in [
            ("{apiVersion: v1, kind: Pod, metadata: {generateName: p}}", "a Pod needs a string as its metadata.name"),
            ("{apiVersion: v1, kind: Pod, metadata: 3}", "metadata is the number 3, but must be a map"),
            ("{apiVersion: a/b/c, kind: Pod, metadata: {name: p}}", "invalid apiVersion \"a/b/c\""),
            ("{apiVersion: v1, kind: Pod, metadata: {name: p, labels: [a]}}", "metadata.labels is a list"),
            ("{apiVersion: v1, kind: Secret, metadata: {name: s}, stringData: {pin: 1}}", "stringData.pin of Secret"),
            ("{apiVersion: v1}", "kind not set"),
        ] {
            let found = objects(&format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: good}}\n---\n{bad}"));
            let found = found.unwrap_err().to_string();
            assert!(found.contains(error), "{bad}: {found}");
        }
    }
}
