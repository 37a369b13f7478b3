//! Requests that are made to hurt, as data: each with what it must be answered.
#![allow(clippy::unwrap_used)]

use std::fmt::Display;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use json::{Value, json};

use crate::support::custom::{DEFINITIONS, definition, version};

pub const MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
pub const TRAPS: &str = "/apis/example.com/v1/namespaces/default/traps";
pub const JSON: &str = "application/json";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const APPLY: &str = "application/apply-patch+yaml";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

/// One request that is made to hurt, and what it must be answered.
#[derive(Clone)]
pub struct Attack {
    pub name: &'static str,
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    code: u16,
    says: &'static str,
    /// Who makes it may do everything in a namespace and nothing else.
    pub by_tenant: bool,
}

impl Attack {
    fn new(name: &'static str, method: Method, path: impl Into<String>, code: u16, says: &'static str) -> Self {
        let headers = vec![("content-type", JSON.to_owned())];
        Self { name, method, path: path.into(), headers, body: Bytes::new(), code, says, by_tenant: false }
    }

    /// A create that is not to be kept.
    pub fn post(name: &'static str, path: &str, body: impl Display, code: u16, says: &'static str) -> Self {
        let path = format!("{path}{}dryRun=All", if path.contains('?') { '&' } else { '?' });
        Self { body: body.to_string().into(), ..Self::new(name, Method::POST, path, code, says) }
    }

    fn patch(name: &'static str, path: &str, form: &str, body: impl Display, code: u16, says: &'static str) -> Self {
        Self { method: Method::PATCH, ..Self::post(name, path, body, code, says) }.in_form(form)
    }

    fn get(name: &'static str, path: impl Into<String>, code: u16, says: &'static str) -> Self {
        Self::new(name, Method::GET, path, code, says)
    }

    /// With a body of this type.
    fn in_form(mut self, form: &str) -> Self {
        self.headers = vec![("content-type", form.to_owned())];
        self
    }

    fn with(mut self, header: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((header, value.into()));
        self
    }

    fn of(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    fn by_tenant(mut self) -> Self {
        self.by_tenant = true;
        self
    }

    pub fn request(&self) -> Request<Full<Bytes>> {
        let mut request = Request::builder().method(&self.method).uri(&self.path);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        request.body(Full::from(self.body.clone())).unwrap()
    }

    /// Whether this is the answer.
    pub fn check(&self, code: u16, body: &[u8]) -> Result<(), String> {
        let said = String::from_utf8_lossy(body);
        if code == self.code && said.contains(self.says) {
            return Ok(());
        }
        let shown: String = said.chars().take(600).collect();
        Err(format!("{}: {code} instead of {} {:?}: {shown}", self.name, self.code, self.says))
    }
}

/// So many entries with commas between them.
fn many(count: usize, entry: impl Fn(usize) -> String) -> String {
    (0..count).map(entry).collect::<Vec<_>>().join(",")
}

fn map(inner: impl Display) -> String {
    format!(r#"{{"metadata":{{"name":"m"}},{inner}}}"#)
}

fn meta(inner: impl Display) -> String {
    format!(r#"{{"metadata":{{"name":"m",{inner}}}}}"#)
}

/// A Pod whose spec has more than a container, whose container more than an image.
fn pod(container: impl Display, spec: impl Display) -> String {
    map(format!(r#""spec":{{"containers":[{{"name":"c","image":"i"{container}}}]{spec}}}"#))
}

/// A kind whose rule, pattern and defaults do harm with the right objects.
pub fn traps() -> Value {
    let names = json!({"type": "array", "maxItems": 60, "items": {"type": "string", "maxLength": 10},
        "x-kubernetes-validations": [{"rule": "self.all(x, self.all(y, self.all(z, x+y != z)))"}]});
    let growing = json!({"type": "array", "items": {"type": "object",
        "properties": {"big": {"type": "string", "default": "x".repeat(10_000)}}}});
    let keyed = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}}});
    let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}});
    let properties = json!({"names": names, "growing": growing, "keyed": keyed, "set": set,
        "text": {"type": "string", "pattern": "(?:a?){1000}a{1000}"}});
    definition("traps", "Trap", &json!([version("v1", true, &properties)]))
}

fn trap(spec: impl Display) -> String {
    format!(r#"{{"apiVersion":"example.com/v1","kind":"Trap","metadata":{{"name":"t"}},"spec":{spec}}}"#)
}

/// A rule that loops over what it loops over, until its costs end it.
pub fn looping() -> Attack {
    let names = many(60, |n| format!(r#""v{n}""#));
    let says = "operation cancelled: actual cost limit exceeded";
    Attack::post("a rule in a rule in a rule", TRAPS, trap(format!(r#"{{"names":[{names}]}}"#)), 422, says)
}

/// Everything that is tried.
pub fn all() -> Vec<Attack> {
    [errors(), lists(), forms(), selectors(), patches(), definitions(), rights(), reads()].concat()
}

/// Thousands of things wrong, each of which is told.
fn errors() -> Vec<Attack> {
    let controller = |n| format!(r#"{{"apiVersion":"v1","kind":"Pod","name":"p{n}","uid":"u{n}","controller":true}}"#);
    let variable = |n| format!(r#"{{"name":"={n}","value":"$(A)"}}"#);
    let unknown = many(20_000, |n| format!(r#""f{n}":{n}"#));
    vec![
        Attack::post(
            "wrong keys of data",
            MAPS,
            map(format!(r#""data":{{{}}}"#, many(5000, |n| format!(r#""k {n}":"v""#)))),
            422,
            "k 4999",
        ),
        Attack::post(
            "wrong labels",
            MAPS,
            meta(format!(r#""labels":{{{}}}"#, many(5000, |n| format!(r#""k {n}":"v ""#)))),
            422,
            "k 4999",
        ),
        Attack::post(
            "wrong finalizers",
            MAPS,
            meta(format!(r#""finalizers":[{}]"#, many(20_000, |n| format!(r#""{n}""#)))),
            422,
            "19999",
        ),
        Attack::post(
            "owners that all control",
            MAPS,
            meta(format!(r#""ownerReferences":[{}]"#, many(3000, controller))),
            422,
            "Only one reference",
        ),
        Attack::post(
            "wrong variables",
            PODS,
            pod(format!(r#","env":[{}]"#, many(10_000, variable)), ""),
            422,
            "env[9999]",
        ),
        Attack::post("unknown fields", MAPS, map(&unknown), 201, "ConfigMap"),
        Attack::post("unknown fields, strictly", &format!("{MAPS}?fieldValidation=Strict"), map(&unknown), 400, "f99"),
        Attack::post(
            "a field twice and again",
            MAPS,
            map(format!(r#""data":{{{}}}"#, many(100_000, |_| r#""k":"v""#.to_owned()))),
            201,
            "ConfigMap",
        ),
    ]
}

/// Lists and maps as long as a request may have.
fn lists() -> Vec<Attack> {
    let owner = |n| format!(r#"{{"apiVersion":"v1","kind":"Pod","name":"p{n}","uid":"u{n}"}}"#);
    let mounts = many(1000, |n| format!(r#"{{"name":"v{n}","mountPath":"/{n}"}}"#));
    let devices = many(1000, |n| format!(r#"{{"name":"d{n}","devicePath":"/d{n}"}}"#));
    let toleration = |n| format!(r#"{{"key":"k{n}","operator":"Exists"}}"#);
    let port = |n| format!(r#"{{"name":"p{n}","port":{}}}"#, n + 1);
    let volume = |n| format!(r#"{{"name":"v{n}","configMap":{{"name":"c"}}}}"#);
    let container = |n| format!(r#"{{"name":"c{n}","image":"i"}}"#);
    let condition = |n| format!(r#"{{"type":"T{n}","status":"True"}}"#);
    let usages = many(20_000, |n| format!(r#""u{n}""#));
    let spread = |n| format!(r#"{{"maxSkew":1,"topologyKey":"k{n}","whenUnsatisfiable":"DoNotSchedule"}}"#);
    vec![
        Attack::post("owners", MAPS, meta(format!(r#""ownerReferences":[{}]"#, many(5000, owner))), 201, "u4999"),
        Attack::post(
            "finalizers",
            MAPS,
            meta(format!(r#""finalizers":[{}]"#, many(100_000, |n| format!(r#""a/{n}""#)))),
            201,
            "a/99999",
        ),
        Attack::post(
            "mounts and devices",
            PODS,
            pod(format!(r#","volumeMounts":[{mounts}],"volumeDevices":[{devices}]"#), ""),
            422,
            "volumeMounts[999]",
        ),
        Attack::post("volumes", PODS, pod("", format!(r#","volumes":[{}]"#, many(20_000, volume))), 201, "v19999"),
        Attack::post(
            "tolerations",
            PODS,
            pod("", format!(r#","tolerations":[{}]"#, many(20_000, toleration))),
            201,
            "k19999",
        ),
        Attack::post(
            "spread constraints",
            PODS,
            pod("", format!(r#","topologySpreadConstraints":[{}]"#, many(20_000, spread))),
            201,
            "k19999",
        ),
        Attack::post(
            "containers",
            PODS,
            map(format!(r#""spec":{{"containers":[{}]}}"#, many(10_000, container))),
            201,
            "c9999",
        ),
        Attack::post(
            "ports of a Service",
            "/api/v1/namespaces/default/services",
            map(format!(r#""spec":{{"ports":[{}]}}"#, many(20_000, port))),
            201,
            "p19999",
        ),
        Attack::post(
            "conditions of a Node",
            "/api/v1/nodes",
            map(format!(r#""status":{{"conditions":[{}]}}"#, many(20_000, condition))),
            201,
            "T19999",
        ),
        Attack::post(
            "usages of a certificate",
            "/apis/certificates.k8s.io/v1/certificatesigningrequests",
            map(format!(r#""spec":{{"request":"eA==","signerName":"a.b/c","usages":[{usages}]}}"#)),
            422,
            "usages[9999]",
        ),
    ]
}

/// Bodies whose form is the attack.
fn forms() -> Vec<Attack> {
    let (open, close) = ("[".repeat(20_000), "]".repeat(20_000));
    let aliases = (1..9).map(|n| format!("a{n}: &a{n} [{}]\n", many(9, |_| format!("*a{}", n - 1))));
    let aliases = format!("a0: &a0 [x,x,x,x,x,x,x,x,x]\n{}metadata: {{name: m}}\n", aliases.collect::<String>());
    let schema = r#"{"type":"object","properties":{"a":"#.repeat(20_000) + "{}" + &"}}".repeat(20_000);
    let digits = "1".repeat(1 << 20);
    let lines = (0..100_000).map(|n| format!("k{n}: v\n")).collect::<String>();
    let zipped = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3].into_iter().chain(std::iter::repeat_n(0, 100_000));
    let lying = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\xff\xff\xff\xff\x0f".to_vec();
    let empty = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x80\x80\x80\x01".iter().copied();
    let empty = empty.chain(std::iter::repeat_n([0x12, 0], 1 << 20).flatten());
    let cbor = |head: &[u8]| [b"\xd9\xd9\xf7", head, &[0x81; 100_000]].concat();
    vec![
        Attack::post("deep JSON", MAPS, map(format!(r#""a":{open}{close}"#)), 400, "exceeded max depth"),
        Attack::post("a deep schema", DEFINITIONS, schema, 400, "exceeded max depth"),
        Attack::post("aliases of aliases", MAPS, aliases, 400, "excessive aliasing").in_form("application/yaml"),
        Attack::post("deep YAML", MAPS, format!("a: {open}{close}"), 400, "").in_form("application/yaml"),
        Attack::post("many lines", MAPS, format!("metadata: {{name: m}}\n{lines}"), 201, "")
            .in_form("application/yaml"),
        Attack::post(
            "a number of a megabyte",
            DEPLOYMENTS,
            map(format!(r#""spec":{{"replicas":{digits}}}"#)),
            400,
            "cannot unmarshal number",
        ),
        Attack::post(
            "a quantity of a megabyte",
            PODS,
            pod(format!(r#","resources":{{"limits":{{"cpu":"{digits}"}}}}"#), ""),
            201,
            "limits",
        ),
        Attack::post(
            "a number of a megabyte in a custom resource",
            TRAPS,
            trap(format!(r#"{{"x":{digits}}}"#)),
            400,
            "",
        ),
        Attack::post("escapes", MAPS, map(format!(r#""data":{{"k":"{}"}}"#, r"\u0041".repeat(400_000))), 201, "AAAA"),
        Attack::new("a compressed body", Method::POST, MAPS, 400, r"invalid character '\\x1f'")
            .with("content-encoding", "gzip")
            .of(zipped.collect::<Vec<u8>>()),
        Attack::new("protobuf that lies of its length", Method::POST, MAPS, 400, "")
            .in_form("application/vnd.kubernetes.protobuf")
            .of(lying),
        Attack::new("a million empty messages", Method::POST, MAPS, 422, "data[]")
            .in_form("application/vnd.kubernetes.protobuf")
            .of(empty.collect::<Vec<u8>>()),
        Attack::new("deep CBOR", Method::POST, MAPS, 400, "").in_form("application/cbor").of(cbor(b"")),
        Attack::new("CBOR that lies of its length", Method::POST, MAPS, 400, "")
            .in_form("application/cbor")
            .of(cbor(b"\x9a\xff\xff\xff\xff")),
    ]
}

/// Selectors, in addresses and in objects.
fn selectors() -> Vec<Attack> {
    let values = many(6000, |n| format!("v{n}"));
    let pairs = many(3000, |n| format!("k{n}!=v"));
    let fields = many(1500, |n| format!("metadata.name!=m{n}"));
    let long = many(100_000, |n| format!(r#""v{n}""#));
    let selector = format!(
        r#"{{"matchLabels":{{"a":"b"}},"matchExpressions":[{{"key":"a","operator":"NotIn","values":[{long}]}}]}}"#
    );
    let template = r#"{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"c","image":"i"}]}}"#;
    let expressions = many(20_000, |n| format!(r#"{{"key":"k{n}","operator":"DoesNotExist"}}"#));
    vec![
        Attack::get(
            "a selector of thousands of values",
            format!("{MAPS}?labelSelector=a%20notin%20({values})"),
            200,
            "ConfigMapList",
        ),
        Attack::get("a selector of thousands of labels", format!("{MAPS}?labelSelector={pairs}"), 200, "ConfigMapList"),
        Attack::get(
            "a selector of thousands of fields",
            format!("{MAPS}?fieldSelector={fields}"),
            200,
            "ConfigMapList",
        ),
        Attack::post(
            "a Deployment that selects by many values",
            DEPLOYMENTS,
            map(format!(r#""spec":{{"selector":{selector},"template":{template}}}"#)),
            201,
            "v99999",
        ),
        Attack::post(
            "a policy that selects by many labels",
            "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies",
            map(format!(r#""spec":{{"podSelector":{{"matchExpressions":[{expressions}]}}}}"#)),
            201,
            "k19999",
        ),
    ]
}

/// Patches and configurations.
fn patches() -> Vec<Attack> {
    let kept = format!("{MAPS}/kept");
    let copies = (0..40).map(|n| json!({"op": "copy", "from": "/data", "path": format!("/data/k{n}")}));
    let tests = json!({"op": "test", "path": "/data/k", "value": "v"}).to_string();
    let (deleted, ordered) = (
        many(20_000, |n| format!(r#"{{"name":"c{n}","$patch":"delete"}}"#)),
        many(20_000, |n| format!(r#"{{"name":"c{n}"}}"#)),
    );
    let gone = many(50_000, |n| format!(r#""a/{n}""#));
    let finalizers = format!(
        r#"{{"metadata":{{"$deleteFromPrimitiveList/finalizers":[{gone}],"$setElementOrder/finalizers":[{gone}],"finalizers":[{gone}]}}}}"#
    );
    let fields = many(20_000, |n| format!(r#""k{n}":"v""#));
    let owned = many(20_000, |n| format!(r#""f:k{n}":{{}}"#));
    let manager = |n| {
        format!(
            r#"{{"manager":"m{n}","operation":"Apply","apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{{"f:data":{{"f:k":{{}}}}}}}}"#
        )
    };
    let big = format!(
        r#"{{"manager":"m","operation":"Apply","apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{{"f:data":{{{owned}}}}}}}"#
    );
    let keyed = many(20_000, |n| format!(r#"{{"k":"k{n}","v":{n}}}"#));
    let config = |data: &str| format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","data":{{{data}}}}}"#);
    vec![
        Attack::patch(
            "copies of copies",
            &kept,
            "application/json-patch+json",
            Value::from_iter(copies),
            422,
            "rejected our request",
        ),
        Attack::patch(
            "thousands of operations",
            &kept,
            "application/json-patch+json",
            format!("[{}]", many(9_999, |_| tests.clone())),
            200,
            "kept",
        ),
        Attack::patch(
            "more operations than may be",
            &kept,
            "application/json-patch+json",
            format!("[{}]", many(10_001, |_| tests.clone())),
            413,
            "maximum operations",
        ),
        Attack::patch(
            "thousands of directives",
            &format!("{PODS}/kept"),
            STRATEGIC,
            format!(r#"{{"spec":{{"containers":[{deleted}],"$setElementOrder/containers":[{ordered}]}}}}"#),
            200,
            "kept",
        ),
        Attack::patch("directives for texts", &kept, STRATEGIC, finalizers, 200, "kept"),
        Attack::patch(
            "a configuration of many fields",
            &format!("{kept}?fieldManager=me&force=true"),
            APPLY,
            config(&fields),
            200,
            "k19999",
        ),
        Attack::post(
            "an object of many managers",
            MAPS,
            meta(format!(r#""managedFields":[{}]"#, many(10_000, manager))),
            201,
            "",
        ),
        Attack::patch(
            "a configuration for an object of many managers",
            &format!("{MAPS}/managed?fieldManager=me&force=true"),
            APPLY,
            config(r#""k":"w""#),
            200,
            "managed",
        ),
        Attack::post("an owner of many fields", MAPS, meta(format!(r#""managedFields":[{big}]"#)), 201, ""),
        Attack::post("a list of many keys", TRAPS, trap(format!(r#"{{"keyed":[{keyed}]}}"#)), 201, "k19999"),
        Attack::patch(
            "a configuration of many keys",
            &format!("{TRAPS}/applied?fieldManager=me"),
            APPLY,
            format!(
                r#"{{"apiVersion":"example.com/v1","kind":"Trap","metadata":{{"name":"applied"}},
                "spec":{{"keyed":[{keyed}]}}}}"#
            ),
            201,
            "k19999",
        ),
        Attack::post(
            "a set of many texts",
            TRAPS,
            trap(format!(r#"{{"set":[{}]}}"#, many(100_000, |n| format!(r#""{n}""#)))),
            201,
            "99999",
        ),
        Attack::post(
            "a set with a text twice",
            TRAPS,
            trap(format!(r#"{{"set":[{}]}}"#, many(50_000, |n| format!(r#""{}""#, n / 2)))),
            422,
            "Duplicate",
        ),
    ]
}

/// Custom kinds, and objects of them.
fn definitions() -> Vec<Attack> {
    let of = |properties: &Value| definition("bombs", "Bomb", &json!([version("v1", true, properties)]));
    let patterns: Value =
        (0..5000).map(|n| (format!("p{n}"), json!({"type": "string", "pattern": format!("^(a{n}|b*)+$")}))).collect();
    let rules: Vec<_> = (0..2000).map(|n| json!({"rule": format!("self.a != '{n}'")})).collect();
    let ruled =
        json!({"o": {"type": "object", "properties": {"a": {"type": "string"}}, "x-kubernetes-validations": rules}});
    let endless = json!({"o": {"type": "object", "properties": {"a": {"type": "string"}},
        "x-kubernetes-validations": [{"rule": vec!["self.a != 'x'"; 20_000].join(" && ")}]}});
    let defaults: Value =
        (0..3000).map(|n| (format!("p{n}"), json!({"type": "string", "default": "x".repeat(100)}))).collect();
    let nested = (0..30).fold(
        json!({"type": "string", "default": "x"}),
        |inner, _| json!({"type": "object", "default": {}, "properties": {"a": inner}}),
    );
    vec![
        looping(),
        Attack::post(
            "a pattern without end",
            TRAPS,
            trap(format!(r#"{{"text":"{}"}}"#, ("a".repeat(999) + "b").repeat(50))),
            504,
            "did not complete",
        ),
        Attack::post(
            "defaults that grow",
            TRAPS,
            trap(format!(r#"{{"growing":[{}]}}"#, many(20_000, |_| "{}".to_owned()))),
            201,
            "Trap",
        ),
        Attack::post("a definition of many patterns", DEFINITIONS, of(&patterns), 201, "p4999"),
        Attack::post("a definition of many rules", DEFINITIONS, of(&ruled), 201, "1999"),
        Attack::post("a definition of an endless rule", DEFINITIONS, of(&endless), 422, ""),
        Attack::post("a definition of many defaults", DEFINITIONS, of(&defaults), 201, "p2999"),
        Attack::post("defaults in defaults", DEFINITIONS, of(&json!({"a": nested})), 201, "Bomb"),
    ]
}

/// Questions and statements about rights.
fn rights() -> Vec<Attack> {
    const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    let many_texts = |letter: char, count| many(count, |n| format!(r#""{letter}{n}""#));
    let broad = format!(
        r#""rules":[{{"apiGroups":["g"],"resources":[{}],"verbs":[{}]}}]"#,
        many_texts('r', 1000),
        many_texts('v', 1000)
    );
    let long = format!(
        r#""rules":[{}]"#,
        many(10_000, |n| format!(r#"{{"apiGroups":["g"],"resources":["r{n}"],"verbs":["get"]}}"#))
    );
    let groups = many_texts('g', 100_000);
    let review = format!(
        r#"{{"spec":{{"user":"u","groups":[{groups}],"resourceAttributes":{{"resource":"pods","verb":"get"}}}}}}"#
    );
    vec![
        Attack::post(
            "a role of a million rights that its author has not",
            ROLES,
            map(broad),
            403,
            "attempting to grant",
        )
        .by_tenant(),
        Attack::post("a role of many rules that its author has not", ROLES, map(long), 403, "attempting to grant")
            .by_tenant(),
        Attack::post(
            "a review of many groups",
            "/apis/authorization.k8s.io/v1/subjectaccessreviews",
            review,
            201,
            "status",
        ),
        Attack::post(
            "a token of a megabyte",
            "/apis/authentication.k8s.io/v1/tokenreviews",
            format!(r#"{{"spec":{{"token":"{}"}}}}"#, "a.".repeat(500_000)),
            201,
            "status",
        ),
    ]
}

/// Reads whose address or headers are the attack.
fn reads() -> Vec<Attack> {
    let token = "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6MSwic3RhcnQiOiJ4XHUwMDAwIn0";
    let accept = many(2000, |n| format!("application/x{n};q=0.5"));
    vec![
        Attack::get("a forged token", format!("{MAPS}?limit=1&continue={token}"), 200, "ConfigMapList"),
        Attack::get(
            "a token of nothing",
            format!("{MAPS}?limit=1&continue={}", "A".repeat(60_000)),
            400,
            "continue key",
        ),
        Attack::get("thousands of forms", MAPS, 406, "").with("accept", accept),
        Attack::get("thousands of parameters", format!("{MAPS}?{}", "a&".repeat(30_000)), 200, "ConfigMapList"),
    ]
}
