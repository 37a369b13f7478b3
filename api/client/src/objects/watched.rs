//! An object of any kind, in the form that watches and informers need.

use std::borrow::Cow;

use json::Value;
use kube::api::ObjectMeta;
use kube::core::DynamicResourceScope;

use crate::FromJson;

/// A watched object of any kind.
pub struct Watched {
    pub value: Value,
    /// Only what identifies the object and its version.
    metadata: ObjectMeta,
}

impl FromJson for Watched {
    fn from_json(source: &str) -> json::Result<Self> {
        let value: Value = json::from_str(source)?;
        let read = views::Object::of(&value).metadata();
        let owned = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let metadata = ObjectMeta {
            namespace: owned(read.namespace()),
            name: owned(read.name()),
            uid: owned(read.uid()),
            resource_version: owned(read.resource_version()),
            ..ObjectMeta::default()
        };
        Ok(Self { value, metadata })
    }
}

/// A watch needs only the collection's path, which is the dynamic type.
impl kube::Resource for Watched {
    type DynamicType = String;
    type Scope = DynamicResourceScope;

    fn url_path(path: &String, _: Option<&str>) -> String {
        path.clone()
    }

    fn kind(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn group(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn version(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn plural(_: &String) -> Cow<'_, str> {
        Cow::default()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
