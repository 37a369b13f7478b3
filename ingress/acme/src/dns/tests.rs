//! Lookups and updates against a DNS server on loopback.
#![allow(clippy::unwrap_used)]

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{self, rdata};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// An authoritative server. `respond` turns a request into its response, and learns whether it was signed.
async fn server(respond: impl Fn(&mut Message, bool) + Send + 'static) -> Provider {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    client::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut request).await.unwrap();
            // The signature is the only additional record.
            let is_signed = std::mem::take(&mut request[11]) == 1;
            let mut message = Message::from_vec(&request).unwrap();
            (message.metadata.message_type, message.metadata.authoritative) = (MessageType::Response, true);
            respond(&mut message, is_signed);
            let response = message.to_vec().unwrap();
            stream.write_u16(response.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&response).await.unwrap();
        }
    });
    let key = rfc2136::Key::new("key".to_owned(), "hmac-sha256", b"secret").unwrap();
    Provider::Rfc2136(rfc2136::Server { address, key })
}

/// A server that has only CNAMEs.
async fn provider(cname: fn(&str) -> Option<&'static str>) -> Provider {
    server(move |message, _| {
        let name = message.queries[0].name().clone();
        let data = cname(&name.to_ascii()).map(|it| RData::CNAME(rdata::CNAME(query::name(it).unwrap())));
        message.answers.extend(data.map(|data| rr::Record::from_rdata(name, TTL, data)));
    })
    .await
}

/// Responds for the zone `test`, which delegates the challenge of `a.test` to `proof.test`.
fn respond_from_zone(message: &mut Message) {
    let name = |text| query::name(text).unwrap();
    let (about, kind) = (message.queries[0].name().clone(), message.queries[0].query_type());
    let (owner, data) = match kind {
        RecordType::SOA => (name("test"), RData::SOA(rdata::SOA::new(name("ns.test"), name("a.test"), 1, 1, 1, 1, 1))),
        RecordType::NS => (about, RData::NS(rdata::NS(name("ns.test")))),
        RecordType::TXT => (about, RData::TXT(rdata::TXT::try_from("value".to_owned()).unwrap())),
        _ if about == name("_acme-challenge.a.test") => (about, RData::CNAME(rdata::CNAME(name("proof.test")))),
        _ => return,
    };
    message.answers.push(rr::Record::from_rdata(owner, TTL, data));
}

#[tokio::test]
async fn queries_reach_the_keys_view_and_also_a_secondary_that_lacks_the_key() {
    for has_views in [true, false] {
        let provider = server(move |message, is_signed| match message.metadata.op_code {
            OpCode::Update => assert!(is_signed),
            _ if is_signed == has_views => respond_from_zone(message),
            // The other view has none of the records.
            _ if has_views => {}
            _ => message.metadata.response_code = ResponseCode::NotAuth,
        });
        let provider = &provider.await;
        let (_, name) = locate("a.test", provider, &|_| Some(provider)).await.unwrap();
        assert_eq!(name, "proof.test");
        let record = Record { name, value: "value".to_owned() };
        assert_eq!(provider.add(&record).await.unwrap(), ["ns.test:53"]);
        let Provider::Rfc2136(server) = provider else { return };
        let seen = tokio::time::timeout(BLIND_WAIT, wait_for_server(provider, &record, &server.address)).await;
        assert_eq!(seen.ok(), Some(true));
        provider.remove(&record).await.unwrap();
    }
}

#[tokio::test]
async fn a_cname_is_followed_within_the_listed_zones_unless_it_is_a_wildcard() {
    let provider = provider(|name| match name {
        "_acme-challenge.delegated.test." => Some("Proof.test"),
        "_acme-challenge.outside.test." => Some("www.example"),
        "_acme-challenge.loop.test." => Some("_acme-challenge.loop.test"),
        _ => name.ends_with(".wild.test.").then_some("home.example"),
    });
    let provider = &provider.await;
    let listed = |name: &str| name.ends_with(".test").then_some(provider);
    for (host, expected) in [
        ("plain.test", "_acme-challenge.plain.test"),
        ("*.wild.test", "_acme-challenge.wild.test"),
        ("*.delegated.test", "proof.test"),
        ("outside.test", "_acme-challenge.outside.test is a CNAME for www.example, whose zone this namespace may"),
        ("loop.test", "more than 8 CNAMEs"),
    ] {
        let found = locate(host, provider, &listed).await.map_or_else(|error| error.to_string(), |it| it.1);
        assert!(found.starts_with(expected), "{host}: {found}");
    }
}
