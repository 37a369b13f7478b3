//! Bad input over TLS: to each request the answer is the reference's, and nothing is changed by it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::fmt::Write as _;

use apiserver_auth::pki::{LIFETIME, Profile};
use json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::support::cluster;
use crate::support::facts::File;
use crate::support::https::{self, Https};
use crate::support::listening::{Listening, listening};

/// A server with the fixtures in it, and an administrator's client.
async fn fixture() -> (Listening, Https) {
    let server = listening().await;
    let admin = server.admin();
    for case in File::read("fixtures.txt").cases {
        let (code, _, body) = admin.send(case.request()).await;
        assert!(code.is_success(), "{}: {}", case.title, String::from_utf8_lossy(&body));
    }
    (server, admin)
}

/// Sends each case of a file; says all differences at once.
async fn check(name: &str) {
    compare(name, false).await;
}

/// As [`check`]; when `writes`, cases may change something, for those behind them.
async fn compare(name: &str, writes: bool) {
    let (server, admin) = fixture().await;
    server.settled().await;
    // A token is looked at only where no certificate says who it is.
    let unknown = Https::new(server.address, None, None);
    let (mut wrong, mut differences) = (0, String::new());
    let file = File::read(name);
    for case in &file.cases {
        let before = server.store.revision();
        let by_token = case.headers.iter().any(|(name, _)| name == "authorization");
        let client = if by_token { &unknown } else { &admin };
        let (code, headers, body) = client.until(case.awaited(), case.request()).await;
        let got = case.facts(code, &headers, &body);
        let written = server.store.keys_written_after(before);
        let may_write = writes && code.is_success();
        let changed = !written.is_empty() && !may_write;
        if may_write && !written.is_empty() {
            // What the server writes in consequence must not count against a later case.
            server.settled().await;
        }
        let expected = case.expected.as_ref().expect("a recorded answer");
        if got != *expected || changed {
            wrong += 1;
            writeln!(differences, "\n== {}\n{}", case.title, case.lines.join("\n")).unwrap();
            for (part, theirs, ours) in got.differences(expected) {
                writeln!(differences, "{part}\n  reference {theirs}\n  ours      {ours}").unwrap();
            }
            if changed {
                writeln!(differences, "it changed {}", written.join(", ")).unwrap();
            }
        }
    }
    assert!(wrong == 0, "{wrong} of {} answers differ:{differences}", file.cases.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies() {
    check("bodies.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_kinds() {
    check("validation.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_pods() {
    check("validation-pods.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_the_core_group() {
    check("validation-core.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_workloads() {
    check("validation-apps.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_the_cluster() {
    check("validation-cluster.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_options() {
    check("queries.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn patches() {
    check("patches.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subresources_and_reviews() {
    check("subresources.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_permission() {
    check("access.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_forms() {
    check("lists.txt").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_life_of_services() {
    compare("services.txt", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admission() {
    compare("admission.txt", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_life_of_workloads() {
    compare("workloads.txt", true).await;
}

/// An administrator's connection that sends a request's target as it is, which no client in Rust does.
struct Raw {
    stream: BufReader<TlsStream<TcpStream>>,
    /// The next stream's ID, on an HTTP/2 connection.
    next_id: Option<u8>,
}

impl Raw {
    async fn connect(server: &Listening, protocol: &str) -> Self {
        let admin = Profile::client("admin", &["system:masters"]);
        let pair = server.pki().ca.issue(&admin, LIFETIME, jiff::Timestamp::now()).unwrap();
        let config = https::config(Some((&pair.certificate, &pair.key)), protocol.as_bytes());
        let socket = TcpStream::connect(server.address).await.unwrap();
        let stream = TlsConnector::from(std::sync::Arc::new(config)).connect("localhost".try_into().unwrap(), socket);
        let mut raw = Self { stream: BufReader::new(stream.await.unwrap()), next_id: (protocol == "h2").then_some(1) };
        if raw.next_id.is_some() {
            raw.stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        }
        raw
    }

    /// Returns the response's body.
    async fn send(&mut self, method: &str, target: &[u8], body: &str) -> Value {
        let response = match self.next_id {
            Some(id) => self.send_http2(id, method, target, body).await,
            None => self.send_http1(method, target, body).await,
        };
        json::from_slice(&response).unwrap_or_else(|_| panic!("no JSON for {}", target.escape_ascii()))
    }

    async fn send_http1(&mut self, method: &str, target: &[u8], body: &str) -> Vec<u8> {
        let rest = format!(" HTTP/1.1\r\nhost: k\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        self.stream.write_all(&[method.as_bytes(), b" ", target, rest.as_bytes()].concat()).await.unwrap();
        let (mut line, mut response) = (String::new(), Vec::new());
        while self.stream.read_line(&mut line).await.unwrap() > 2 {
            if let Some(length) = std::mem::take(&mut line).strip_prefix("content-length:") {
                response.resize(length.trim().parse().unwrap(), 0);
            }
        }
        self.stream.read_exact(&mut response).await.unwrap();
        response
    }

    async fn send_http2(&mut self, id: u8, method: &str, target: &[u8], body: &str) -> Vec<u8> {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const RESET: u8 = 3;
        const END_STREAM: u8 = 1;
        const END_HEADERS: u8 = 4;
        self.next_id = Some(id + 2);
        let length = |bytes: &[u8]| u8::try_from(bytes.len()).ok().filter(|length| *length < 127).unwrap();
        let frame = |kind, flags, data: &[u8]| [&[0, 0, length(data), kind, flags, 0, 0, 0, id], data].concat();
        // `:method`, `:scheme: https`, and a `:path` that goes into the dynamic table.
        let block = [&[0x02, length(method.as_bytes())], method.as_bytes(), &[0x87, 0x44, length(target)], target];
        let frames = [frame(HEADERS, END_HEADERS, &block.concat()), frame(DATA, END_STREAM, body.as_bytes())];
        self.stream.write_all(&frames.concat()).await.unwrap();
        let (mut head, mut response) = ([0; 9], Vec::new());
        loop {
            self.stream.read_exact(&mut head).await.unwrap();
            let [high, middle, low, kind, flags, .., stream] = head;
            let mut data = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
            self.stream.read_exact(&mut data).await.unwrap();
            if stream == id && kind == DATA {
                response.extend(data);
            }
            if stream == id && (kind == RESET || flags & END_STREAM != 0) {
                return response;
            }
        }
    }
}

#[tokio::test]
async fn an_unescaped_byte_in_a_target_means_the_same_as_its_escape() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const TEXT: &str = "GET /<>`#é HTTP/1.1";
    for protocol in ["http/1.1", "h2"] {
        let server = listening().await;
        server.settled().await;
        let mut raw = Raw::connect(&server, protocol).await;
        let map = json!({"metadata": {"name": "a", "labels": {"n": "1"}}, "data": {"k": TEXT}}).to_string();
        let created = raw.send("POST", format!("{MAPS}?fieldManager=<\"é#>").as_bytes(), &map).await;
        assert_eq!(created["metadata"]["managedFields"][0]["manager"], "<\"é#>", "{protocol}: {created}");
        assert_eq!(created["data"]["k"], TEXT);
        for (selector, count) in [("n>0", 1), ("n<1", 0)] {
            let list = raw.send("GET", format!("{MAPS}?labelSelector={selector}").as_bytes(), "").await;
            assert_eq!(list["items"].as_array().unwrap().len(), count, "{protocol}: {selector}");
        }
        for byte in *b"\"#<>[\\]^`{|}" {
            for start in [format!("{MAPS}/a"), format!("{MAPS}?labelSelector=a")] {
                let escaped = raw.send("GET", format!("{start}%{byte:02X}b").as_bytes(), "").await;
                let unescaped = raw.send("GET", &[start.as_bytes(), &[byte, b'b']].concat(), "").await;
                assert_eq!(unescaped["kind"], "Status", "{protocol}: {start}{}b", byte.escape_ascii());
                assert_eq!(unescaped, escaped, "{protocol}");
            }
        }
        for selector in [&b"n=\xE9"[..], b"n=%E9"] {
            let refused = raw.send("DELETE", &[MAPS.as_bytes(), b"?labelSelector=", selector].concat(), "").await;
            assert_eq!(refused["code"], 400, "{protocol}: {refused}");
        }
    }
}

#[tokio::test]
async fn times_in_leases_and_events_are_served_with_six_decimals_however_they_were_sent() {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let c = cluster().await;
    let lease = r#"{"metadata":{"name":"a"},"spec":{"renewTime":"2020-01-01T00:00:00Z"}}"#;
    assert_eq!(c.post(LEASES, lease).await.expect(201)["spec"]["renewTime"], "2020-01-01T00:00:00.000000Z");
    let head = r#""apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{"name":"a"}"#;
    for (second, (kind, patch)) in [
        ("merge-patch+json", r#"{"spec":{"acquireTime":"TIME"}}"#),
        ("strategic-merge-patch+json", r#"{"spec":{"acquireTime":"TIME"}}"#),
        ("json-patch+json", r#"[{"op":"add","path":"/spec/acquireTime","value":"TIME"}]"#),
        ("apply-patch+yaml", &format!(r#"{{{head},"spec":{{"renewTime":"TIME"}}}}"#)),
    ]
    .into_iter()
    .enumerate()
    {
        let patch = patch.replace("TIME", &format!("2021-01-01T01:00:0{second}.5+01:00"));
        let force = if kind.starts_with("apply") { "&force=true" } else { "" };
        let path = format!("{LEASES}/a?fieldManager=m{force}");
        let patched = c.patch(&path, &format!("application/{kind}"), &patch).await.expect(200);
        assert!(patched["spec"].to_string().contains(&format!("2021-01-01T00:00:0{second}.500000Z")), "{patched}");
    }
    let event = json!({"metadata": {"name": "a"}, "eventTime": "2020-01-01T00:00:00Z", "type": "Normal",
        "series": {"count": 2, "lastObservedTime": "2020-01-01T00:00:01Z"}, "reason": "r", "action": "a",
        "reportingController": "c", "reportingInstance": "i", "regarding": {"namespace": "default"}});
    c.post("/apis/events.k8s.io/v1/namespaces/default/events", &event.to_string()).await.expect(201);
    let event = c.get("/api/v1/namespaces/default/events/a").await.expect(200);
    assert_eq!(event["eventTime"], "2020-01-01T00:00:00.000000Z");
    assert_eq!(event["series"]["lastObservedTime"], "2020-01-01T00:00:01.000000Z");
}
