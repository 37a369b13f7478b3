//! The table rows of the kinds that the page shows live: kubectl's columns, with the engine's verdict. No IO.

use std::collections::HashMap;
use std::sync::LazyLock;

use api::printer::Shown;
use api::quantity::Quantity;
use diagnose::{APP, GATEWAY, Key, Object, ROUTES, World};
use diagnose_fetch::{Verdict, Verdicts};
use json::{Map, Value, json};
use views::core::v1::{Node, PersistentVolumeClaim};

/// The group and name of each kind. All have the version `v1`.
pub const KINDS: [(&str, &str); 10] = [
    ("", "Namespace"),
    ("", "Node"),
    ("", "Pod"),
    ("", "Service"),
    ("apps", "Deployment"),
    ("apps", "StatefulSet"),
    ("apps", "DaemonSet"),
    ("batch", "Job"),
    ("batch", "CronJob"),
    ("networking.k8s.io", "Ingress"),
];

/// Kinds without a live table, whose objects have a row for the sake of their badges. An object of any other kind has
/// one while it has a problem.
const BADGED: [&str; 6] = ["PersistentVolumeClaim", APP, GATEWAY, ROUTES[0], ROUTES[1], ROUTES[2]];
/// Their health is that of the objects that they belong to.
const WITHOUT_ROWS: [&str; 4] = ["Event", "EndpointSlice", "ControllerRevision", "ReplicaSet"];

/// The page has its own name and age, and no room for the others.
const LEFT_OUT: [&str; 6] = ["Name", "Age", "Nominated Node", "Readiness Gates", "Containers", "Selector"];

static TABLE: LazyLock<api::Table> = LazyLock::new(api::builtin);

/// Rows by [`id`].
pub type Rows = HashMap<String, Value>;

/// How the page identifies an object.
pub fn id(key: &Key) -> String {
    format!("{}/{}/{}", key.kind, key.namespace, key.name)
}

/// The quantity of one resource as a number, or 0.
pub fn amount<'a>(quantities: views::Map<'a, &'a str>, resource: &str) -> f64 {
    quantities.get(resource).and_then(|text| Quantity::parse(text).ok()).map_or(0.0, |quantity| quantity.as_f64())
}

/// The rows of one namespace or of all, and of the cluster's own objects. A row changes only with its object or its
/// health, not with the passing of time.
pub fn all(world: &World, namespace: Option<&str>, now: i64) -> Rows {
    let (verdicts, table, mut rows) = (Verdicts::new(world, now), &*TABLE, Rows::new());
    let resources = KINDS.map(|(group, kind)| (kind, table.by_kind(&api::Gvk::new(group, "v1", kind))));
    for object in world.objects() {
        let (key, kind) = (&object.key, object.key.kind.as_str());
        let is_shown = key.namespace.is_empty() || namespace.is_none_or(|name| name == key.namespace);
        if !is_shown || WITHOUT_ROWS.contains(&kind) {
            continue;
        }
        let mut cells = match resources.iter().find(|(own, _)| *own == kind) {
            Some((_, Some(resource))) => cells(resource, object),
            _ if BADGED.contains(&kind) || verdicts.health(key).is_problem() => Map::new(),
            _ => continue,
        };
        if matches!(kind, "Deployment" | "StatefulSet") && verdicts.engine().is_asleep(key) {
            cells.insert("Status", "Asleep".into());
        }
        if kind == "PersistentVolumeClaim" {
            cells.insert("storage", json!(PersistentVolumeClaim::of(object).status().capacity().get("storage")));
        }
        rows.insert(id(key), row(object, verdicts.verdict(key), cells));
    }
    rows
}

/// The cells of a HorizontalPodAutoscaler, which has no row.
pub fn autoscaler_cells(autoscaler: &Object) -> Map {
    let resource = TABLE.by_kind(&api::Gvk::new("autoscaling", "v2", "HorizontalPodAutoscaler"));
    resource.map(|resource| cells(resource, autoscaler)).unwrap_or_default()
}

fn cells(resource: &api::Resource, object: &Object) -> Map {
    let shown = object.as_object().map(|fields| api::printer::shown(resource, fields)).unwrap_or_default();
    let mut cells = Map::new();
    for (column, shown) in resource.columns.iter().zip(shown) {
        let name: &str = column.name.as_ref();
        if !LEFT_OUT.contains(&name) {
            cells.insert(name, cell(shown));
        }
    }
    if object.key.kind == "Node" {
        for name in ["cpu", "memory", "pods"] {
            cells.insert(name, amount(Node::of(object).status().allocatable(), name).into());
        }
    }
    cells
}

fn row(object: &Object, verdict: Verdict, cells: Map) -> Value {
    let metadata = views::Object::of(object).metadata();
    let created = api::time::parse_rfc3339(metadata.creation_timestamp()).ok();
    [
        ("health", json!(verdict)),
        ("created", json!(created)),
        ("labels", metadata.labels().json().clone()),
        ("cells", Value::Object(cells)),
    ]
    .into_iter()
    .collect()
}

fn cell(shown: Shown) -> Value {
    match shown {
        Shown::Value(value) => value,
        Shown::Age { before, at, after } => json!({"before": before, "at": at, "after": after}),
    }
}
