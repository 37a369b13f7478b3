//! Views of aggregated discovery (`apidiscovery.k8s.io/v2`), which the published schemas lack.

use crate::List;
use crate::meta::v1::ObjectMeta;

crate::names! {
    pub enum Scope { Cluster, Namespaced }
}

crate::view! {
    /// The response of `/api` or `/apis`.
    pub struct GroupList<'a> {
        items: List<'a, Group<'a>>,
    }

    /// An API group, with its preferred version first.
    pub struct Group<'a> {
        metadata: ObjectMeta<'a>,
        versions: List<'a, Version<'a>>,
    }

    pub struct Version<'a> {
        version: &'a str,
        resources: List<'a, Resource<'a>>,
    }

    pub struct Resource<'a> {
        resource: &'a str,
        response_kind: GroupVersionKind<'a> = "responseKind",
        scope: Option<Scope>,
        verbs: List<'a, &'a str>,
        subresources: List<'a, Subresource<'a>>,
    }

    pub struct Subresource<'a> {
        subresource: &'a str,
    }

    pub struct GroupVersionKind<'a> {
        group: &'a str,
        version: &'a str,
        kind: &'a str,
    }
}
