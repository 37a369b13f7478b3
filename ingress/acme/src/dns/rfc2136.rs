//! Dynamic updates (RFC 2136), signed with TSIG (RFC 8945).
//!
//! Queries to the server are signed too, because BIND can choose the view by the key.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, anyhow, bail};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{self, DNSClass, Name, RData, RecordType};
use reasons::ingress::HINT;
use ring::hmac;
use tokio::net::lookup_host;

use super::{Lookup, Record, TTL, query};

const TYPE_TSIG: u16 = 250;
const CLASS_ANY: u16 = 255;
/// The seconds by which the server's clock may differ from ours.
const FUDGE: u16 = 300;
/// The offset of the header's count of additional records.
const ADDITIONAL_COUNT: usize = 10;

/// A TSIG key. hickory signs only with its DNSSEC feature, which would change how the cluster's DNS parses records.
pub(crate) struct Key {
    name: String,
    algorithm: String,
    secret: hmac::Key,
}

impl Key {
    /// `name` must be a valid DNS name in lower case. Returns `None` for an unsupported algorithm.
    pub fn new(name: String, algorithm: &str, secret: &[u8]) -> Option<Self> {
        let algorithm = algorithm.trim_end_matches('.').to_ascii_lowercase();
        let hash = match algorithm.as_str() {
            "hmac-sha256" => hmac::HMAC_SHA256,
            "hmac-sha384" => hmac::HMAC_SHA384,
            "hmac-sha512" => hmac::HMAC_SHA512,
            _ => return None,
        };
        Some(Self { name, algorithm, secret: hmac::Key::new(hash, secret) })
    }

    /// Appends the signature to a message that has no additional records.
    fn sign(&self, mut message: Vec<u8>, now: i64) -> Vec<u8> {
        let (name, algorithm) = (wire_name(&self.name), wire_name(&self.algorithm));
        let class_and_ttl = [&CLASS_ANY.to_be_bytes()[..], &[0; 4]].concat();
        let time = [&now.to_be_bytes()[2..], &FUDGE.to_be_bytes()].concat();
        let no_error_or_other_data = [0; 4];
        let signed = [&message[..], &name, &class_and_ttl, &algorithm, &time, &no_error_or_other_data].concat();
        let mac = sized(hmac::sign(&self.secret, &signed).as_ref());
        let data = sized(&[&algorithm[..], &time, &mac, &message[..2], &no_error_or_other_data].concat());
        message[ADDITIONAL_COUNT + 1] = 1;
        message.extend([&name[..], &TYPE_TSIG.to_be_bytes(), &class_and_ttl, &data].concat());
        message
    }
}

fn wire_name(name: &str) -> Vec<u8> {
    name.split('.').flat_map(|label| std::iter::once(label.len() as u8).chain(label.bytes())).chain([0]).collect()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat()
}

/// The primary server of a zone.
pub(crate) struct Server {
    /// `HOST:PORT`
    pub address: String,
    pub key: Key,
}

impl Server {
    /// Returns the response to a signed query, whatever its code.
    ///
    /// A secondary that forwards updates need not know the key, so a rejected signature is followed by a plain query.
    async fn send(&self, name: &str, kind: RecordType) -> Result<Message> {
        let request = query::question(name, kind)?;
        let mut response = query::exchange(&self.address, &self.key.sign(request.to_vec()?, crate::now())).await?;
        // Skips the additional records, which end with a signature that hickory is not built to read.
        response[ADDITIONAL_COUNT..ADDITIONAL_COUNT + 2].fill(0);
        let response = Message::from_vec(&response)?;
        if query::is_answered(&response) || response.metadata.response_code == ResponseCode::Refused {
            return Ok(response);
        }
        query::send(&self.address, &request).await
    }

    /// Queries a name in the server's zones. A name that does not exist is no error.
    pub(super) async fn ask(&self, name: &str, kind: RecordType) -> Result<Message> {
        let response = self.send(name, kind).await?;
        // The key's view may allow only updates.
        if response.metadata.response_code == ResponseCode::Refused {
            return query::ask(&self.address, name, kind).await;
        }
        query::answered(response, name)
    }

    /// Whether `HOST:PORT` is one of the server's addresses.
    pub(super) async fn is_at(&self, other: &str) -> bool {
        let (Ok(own), Ok(mut others)) = tokio::join!(lookup_host(&self.address), lookup_host(other)) else {
            return false;
        };
        let own: Vec<SocketAddr> = own.collect();
        others.any(|address| own.contains(&address))
    }

    pub(super) async fn look_up(&self, name: &str) -> Result<Lookup> {
        let ask = async |name: &str| {
            let response = self.send(name, RecordType::CNAME).await;
            response.with_context(|| format!("look up {name} on the DNS server {}", self.address))
        };
        let response = ask(name).await?;
        if !response.metadata.authoritative {
            return Ok(Lookup::Elsewhere);
        }
        let Some(target) = query::cname(&response) else { return Ok(Lookup::Hosted(None)) };
        // A wildcard CNAME matches a made-up name too. It is no delegation: a TXT record will take precedence over it.
        let parent = name.split_once('.').map_or(name, |(_, parent)| parent);
        let wildcard = query::cname(&ask(&format!("_{:08x}.{parent}", fastrand::u32(..))).await?);
        Ok(Lookup::Hosted(Some(target).filter(|target| wildcard.as_ref() != Some(target))))
    }

    /// The zone that contains a name.
    async fn zone(&self, name: &str) -> Result<Name> {
        let hint = format!("{HINT}check the key {}, and that its view on the server has the zone", self.key.name);
        for name in super::domains(name) {
            let response = self.ask(name, RecordType::SOA).await;
            let response = response.map_err(|error| anyhow!("{}{hint}", client::error::message(&*error)))?;
            // The SOA that follows a CNAME is that of its target.
            if query::cname(&response).is_none()
                && let Some(soa) = response.all_sections().find(|record| record.record_type() == RecordType::SOA)
            {
                return Ok(soa.name.clone());
            }
            if !response.metadata.authoritative {
                break;
            }
        }
        bail!("the server is not authoritative for it{hint}")
    }

    pub(super) async fn add(&self, record: &Record) -> Result<Vec<String>> {
        let added = self.update(record, DNSClass::IN, TTL).await;
        let zone = added.with_context(|| format!("add {} on the DNS server {}", record.name, self.address))?;
        let servers = self.ask(zone.to_ascii().trim_end_matches('.'), RecordType::NS).await;
        let servers = servers.map(|response| response.answers).unwrap_or_default();
        let address = |record: &rr::Record| match &record.data {
            RData::NS(server) => Some(format!("{}:53", server.0.to_ascii().trim_end_matches('.'))),
            _ => None,
        };
        Ok(servers.iter().filter_map(address).collect())
    }

    pub(super) async fn remove(&self, record: &Record) -> Result<()> {
        let removed = self.update(record, DNSClass::NONE, 0).await;
        removed.map(drop).with_context(|| format!("remove {} on the DNS server {}", record.name, self.address))
    }

    /// The class `IN` adds the record, and `NONE` removes it. Returns the zone that it is in.
    async fn update(&self, record: &Record, class: DNSClass, ttl: u32) -> Result<Name> {
        let zone = self.zone(&record.name).await?;
        let data = RData::TXT(TXT::try_from(record.value.clone())?);
        let mut change = rr::Record::from_rdata(query::name(&record.name)?, ttl, data);
        change.dns_class = class;
        // An update has its zone in the place of the question, and its changes in that of the authorities.
        let mut request = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Update);
        request.add_query(Query::query(zone.clone(), RecordType::SOA)).add_authority(change);
        // The response's signature is not checked: a forged success can only make the validation fail.
        let response = query::exchange(&self.address, &self.key.sign(request.to_vec()?, crate::now())).await?;
        let key = &self.key.name;
        match response[3] & 0x0f {
            0 => Ok(zone),
            5 => bail!("it responded REFUSED{HINT}allow the key {key} to update TXT records in {zone}"),
            9 => bail!("it responded NOTAUTH{HINT}check the key {key}, its secret and permissions, and the clocks"),
            code => bail!("it responded with the error code {code}"),
        }
    }
}
