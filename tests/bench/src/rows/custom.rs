//! Custom resources beside ConfigMaps of the same size, measured in turn on the same cluster.

use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::http::{Connection, Verb};
use crate::meter::Figure;
use crate::side::Target;

/// Where kinds are defined.
pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The kind that is compared with ConfigMaps.
pub const PLURAL: &str = "loads0";

const GROUP: &str = "bench.example";
/// How often each is measured; the sums are compared.
const TURNS: usize = 2;
/// Ends a run that hangs.
const PATIENCE: Duration = Duration::from_secs(60);

/// A measurement of `rows::api`.
pub type Load = for<'a> fn(&'a Target, &'static str) -> Pin<Box<dyn Future<Output = Result<Figure>> + 'a>>;

/// How many custom resources go through for each ConfigMap.
pub async fn beside(target: &Target, load: Load) -> Result<f64> {
    let mut connection = target.access()?.connect().await?;
    let definition = definition(PLURAL).to_string();
    let (code, _) = connection.request(Verb::Post, DEFINITIONS, definition.as_bytes(), None).await?;
    ensure!(code == 201 || code == 409, "the definition was answered {code}");
    served(&mut connection, PLURAL).await?;
    let (mut custom, mut built_in) = (0.0, 0.0);
    for _ in 0..TURNS {
        built_in += load(target, "configmaps").await?.value;
        custom += load(target, PLURAL).await?.value;
    }
    Ok(custom / built_in)
}

/// The plural name of the kind with this number.
pub fn plural(number: u64) -> String {
    format!("loads{number}")
}

/// The fields that say what an object of a kind is.
pub fn typed(plural: &str) -> String {
    format!(r#""apiVersion":"{GROUP}/v1","kind":"{}""#, plural.to_uppercase())
}

/// The path of a kind's objects in a namespace.
pub fn objects(plural: &str, namespace: &str) -> String {
    format!("/apis/{GROUP}/v1/namespaces/{namespace}/{plural}")
}

/// A kind whose objects look like ConfigMaps.
pub fn definition(plural: &str) -> Value {
    let schema = json!({"type": "object", "properties": {
        "data": {"type": "object", "additionalProperties": {"type": "string"}}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}")},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": {"plural": plural, "kind": plural.to_uppercase()},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]},
    })
}

/// Returns when a kind's objects can be listed.
pub async fn served(connection: &mut Connection, plural: &str) -> Result<()> {
    let (objects, start) = (objects(plural, "default"), Instant::now());
    while connection.request(Verb::Get, &objects, b"", None).await?.0 != 200 {
        ensure!(start.elapsed() < PATIENCE, "{objects} is not served");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}
