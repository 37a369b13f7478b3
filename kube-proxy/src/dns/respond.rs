//! From a query to the cluster's response: what the zone has, in a DNS message. Pure, except for [`shuffle`].

use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::custom::Pending;
use super::extra_names::Question;
use super::records::Records;
use super::zone::{Answer, Data, is_reverse, lookup, name_server};

/// Lifetime of records of Services, seconds (kubeadm's CoreDNS).
const TTL: u32 = 30;
/// Lifetime of records that change with Pods, and of the knowledge that a name does not exist, seconds.
const SHORT_TTL: u32 = 5;
/// The UDP size that our responses advertise, bytes: fits every usual path unfragmented (DNS Flag Day 2020).
const UDP_ADVERTISED: u16 = 1232;
/// Smallest UDP message that every client takes, bytes (RFC 1035).
pub const UDP_MINIMUM: u16 = 512;
/// The largest payload of a UDP datagram over IPv4, bytes.
const UDP_MAXIMUM: u16 = 65_507;
/// Longest chain of aliases within the cluster.
const MAX_ALIASES: usize = 12;

/// What becomes of a query.
#[derive(Debug)]
pub enum Outcome {
    Respond(Box<Message>),
    /// Somebody else has to be asked.
    Forward,
    /// The name is an alias of a foreign one, whose records are to be appended.
    Chase(Box<Message>, Name),
    /// The custom configuration has chosen the servers to ask.
    Custom(Box<Pending>),
}

/// Completes a response that ends with an alias, from the response for the alias's target.
pub fn append_target(message: &mut Message, target: Message) {
    message.metadata.response_code = target.metadata.response_code;
    message.metadata.truncation |= target.metadata.truncation;
    message.answers.extend(target.answers);
    message.authorities.extend(target.authorities);
}

/// A response without records.
pub fn response(query: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata = Metadata::response_from_request(&query.metadata);
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.add_queries(query.queries.iter().cloned());
    response.edns = edns_for(query);
    response
}

/// Our OPT record, without options, if the query has one.
pub fn edns_for(query: &Message) -> Option<Edns> {
    let dnssec_ok = query.edns.as_ref()?.flags().dnssec_ok;
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_ADVERTISED).set_dnssec_ok(dnssec_ok);
    Some(edns)
}

/// What a client takes over UDP, bytes. Some, such as HAProxy, ask for a large size and do not retry over TCP.
pub fn udp_limit(query: &Message) -> u16 {
    query.max_payload().clamp(UDP_MINIMUM, UDP_MAXIMUM)
}

/// Puts equivalent answers in random order, because many clients use only the first.
pub fn shuffle(response: &mut Message) {
    for set in response.answers.chunk_by_mut(|a, b| a.record_type() == b.record_type() && a.name == b.name) {
        if matches!(set[0].record_type(), RecordType::A | RecordType::AAAA | RecordType::MX | RecordType::SRV) {
            fastrand::shuffle(set);
        }
    }
}

/// Answers a query from the cluster's records.
pub fn respond(records: &Records, domain: &str, query: &Message) -> Outcome {
    respond_to(None, records, domain, query)
}

/// As [`respond`]. Extra names may depend on the client's address.
pub fn respond_to(client: Option<IpAddr>, records: &Records, domain: &str, query: &Message) -> Outcome {
    match question(query) {
        Ok(question) => Responder { client, records, domain }.answer(query, question),
        Err(code) => Outcome::Respond(Box::new(response(query, code))),
    }
}

/// The question of a plain query, or the code with which any other message is refused.
pub fn question(query: &Message) -> Result<&Query, ResponseCode> {
    if query.metadata.message_type != MessageType::Query || query.metadata.op_code != OpCode::Query {
        return Err(ResponseCode::NotImp);
    }
    let [question] = query.queries.as_slice() else { return Err(ResponseCode::FormErr) };
    if query.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
        return Err(ResponseCode::BADVERS);
    }
    if !matches!(question.query_class, DNSClass::IN | DNSClass::ANY) {
        return Err(ResponseCode::Refused);
    }
    Ok(question)
}

struct Responder<'a> {
    client: Option<IpAddr>,
    records: &'a Records,
    domain: &'a str,
}

impl Responder<'_> {
    fn lookup(&self, name: &Name, kind: RecordType) -> Answer {
        let labels: Vec<_> = name.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        // The reverse zones are not ours: we only add pointers to them.
        if is_reverse(&labels) && !matches!(kind, RecordType::PTR | RecordType::ANY) {
            return Answer::Foreign;
        }
        self.extra(&labels).unwrap_or_else(|| lookup(self.records, self.domain, &labels))
    }

    fn extra(&self, labels: &[&str]) -> Option<Answer> {
        let question = Question { labels, domain: self.domain, client: self.client };
        let addresses = self.records.extra_names.as_ref()?.lookup(&question, self.records)?;
        if addresses.is_empty() {
            return Some(Answer::Missing);
        }
        let records = addresses.into_iter().map(Data::Address).collect();
        Some(Answer::Exists { records, additional: Vec::new(), volatile: true })
    }

    fn answer(&self, query: &Message, question: &Query) -> Outcome {
        let mut response = response(query, ResponseCode::NoError);
        response.metadata.authoritative = true;
        // Records carry the name as it was asked, letter by letter: resolvers check it.
        let mut owner = question.name.clone();
        let is_transfer = matches!(question.query_type, RecordType::AXFR | RecordType::IXFR);
        for _ in 0..MAX_ALIASES {
            match self.lookup(&owner, question.query_type) {
                Answer::Exists { .. } | Answer::Missing if is_transfer => {
                    return Outcome::Respond(Box::new(self::response(query, ResponseCode::Refused)));
                }
                Answer::Foreign if response.answers.is_empty() => return Outcome::Forward,
                Answer::Foreign => return Outcome::Chase(Box::new(response), owner),
                Answer::Missing => {
                    response.metadata.response_code = ResponseCode::NXDomain;
                    break;
                }
                Answer::Exists { records, additional, volatile } => {
                    let ttl = if volatile { SHORT_TTL } else { TTL };
                    if let [Data::Alias(target)] = records.as_slice() {
                        let Some(target) = absolute(target) else { break };
                        response.add_answer(Record::from_rdata(owner, ttl, RData::CNAME(CNAME(target.clone()))));
                        if matches!(question.query_type, RecordType::CNAME | RecordType::ANY) {
                            return Outcome::Respond(Box::new(response));
                        }
                        if response.answers.iter().any(|record| record.name == target) {
                            response.answers.clear();
                            break;
                        }
                        owner = target;
                        continue;
                    }
                    self.fill(&mut response, &owner, question.query_type, records, ttl);
                    if matches!(question.query_type, RecordType::SRV | RecordType::NS)
                        && response.answers.last().is_some_and(|last| last.record_type() == question.query_type)
                    {
                        response.add_additionals(
                            additional
                                .into_iter()
                                .filter_map(|(name, ip)| Some(Record::from_rdata(absolute(&name)?, ttl, address(ip)))),
                        );
                    }
                    break;
                }
            }
        }
        if response.answers.iter().all(|record| record.record_type() == RecordType::CNAME) {
            response.authorities.extend(self.start_of_authority(SHORT_TTL));
        }
        Outcome::Respond(Box::new(response))
    }

    fn fill(&self, response: &mut Message, owner: &Name, wanted: RecordType, records: Vec<Data>, ttl: u32) {
        let found: Vec<Record> = records
            .into_iter()
            .filter_map(|data| match self.rdata(data) {
                Some(rdata) if wanted == RecordType::ANY || rdata.record_type() == wanted => {
                    Some(Record::from_rdata(owner.clone(), ttl, rdata))
                }
                _ => None,
            })
            .collect();
        response.add_answers(found);
    }

    fn rdata(&self, data: Data) -> Option<RData> {
        Some(match data {
            Data::Address(ip) => address(ip),
            Data::Service { port, weight, target } => RData::SRV(SRV::new(0, weight, port, absolute(&target)?)),
            Data::Pointer(name) => RData::PTR(PTR(absolute(&name)?)),
            Data::Text(text) => RData::TXT(TXT::try_from(text).ok()?),
            Data::Alias(name) => RData::CNAME(CNAME(absolute(&name)?)),
            Data::NameServer(name) => RData::NS(NS(absolute(&name)?)),
            Data::StartOfAuthority => self.start_of_authority(TTL)?.data,
        })
    }

    fn start_of_authority(&self, ttl: u32) -> Option<Record> {
        let zone = absolute(self.domain)?;
        let server = absolute(&name_server(self.domain))?;
        let mailbox = absolute(&format!("hostmaster.{}", self.domain))?;
        // Nobody transfers this zone: the serial need not grow.
        let soa = SOA::new(server, mailbox, 1, 7200, 1800, 86_400, SHORT_TTL);
        Some(Record::from_rdata(zone, ttl, RData::SOA(soa)))
    }
}

pub fn address(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(ip) => RData::A(A(ip)),
        IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
    }
}

/// The name with its final dot; nothing if it is no name.
pub fn absolute(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name).ok()?;
    name.set_fqdn(true);
    Some(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use crate::dns::zone::tests::records;

    fn ask(name: &str, kind: RecordType) -> Outcome {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        respond(&records(), "cluster.local", &query)
    }

    fn response_to(name: &str, kind: RecordType) -> Message {
        match ask(name, kind) {
            Outcome::Respond(message) => *message,
            other => panic!("{name}: {other:?}"),
        }
    }

    #[test]
    fn absent_types_and_absent_names_differ_and_both_carry_the_soa() {
        for (name, kind, code) in [
            ("db.ns.svc.cluster.local.", RecordType::AAAA, ResponseCode::NoError),
            ("web.ns.svc.cluster.local.", RecordType::MX, ResponseCode::NoError),
            ("nobody.ns.svc.cluster.local.", RecordType::A, ResponseCode::NXDomain),
        ] {
            let message = response_to(name, kind);
            assert_eq!(message.metadata.response_code, code, "{name}");
            assert!(message.answers.is_empty() && message.metadata.authoritative, "{name}");
            assert_eq!(message.authorities[0].record_type(), RecordType::SOA, "{name}");
            assert_eq!(message.authorities[0].name.to_ascii(), "cluster.local.");
        }
    }

    #[test]
    fn names_are_found_in_any_case_and_answered_in_theirs() {
        let message = response_to("WeB.Ns.SVC.cluster.LOCAL.", RecordType::A);
        assert_eq!(message.answers.len(), 1);
        assert!(message.answers[0].name.eq_case(&Name::from_ascii("WeB.Ns.SVC.cluster.LOCAL.").unwrap()));
        assert_eq!(message.answers[0].data, RData::A(A::new(10, 96, 0, 80)));
    }

    #[test]
    fn srv_answers_bring_their_targets_addresses() {
        let message = response_to("_sql._tcp.db.ns.svc.cluster.local.", RecordType::SRV);
        assert_eq!(message.answers.len(), 2);
        let names: Vec<String> = message.additionals.iter().map(|record| record.name.to_ascii()).collect();
        assert_eq!(names, ["10-244-0-6.db.ns.svc.cluster.local.", "db-0.db.ns.svc.cluster.local."]);
    }

    #[test]
    fn aliases_of_foreign_names_are_chased_and_foreign_names_forwarded() {
        match ask("out.ns.svc.cluster.local.", RecordType::A) {
            Outcome::Chase(message, target) => {
                assert_eq!(message.answers.len(), 1);
                assert_eq!(target.to_ascii(), "example.com.");
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(response_to("out.ns.svc.cluster.local.", RecordType::CNAME).answers.len(), 1);
        assert!(matches!(ask("example.com.", RecordType::A), Outcome::Forward));
    }

    #[test]
    fn what_is_no_plain_query_is_refused_in_kind() {
        let mut none = Message::query();
        none.metadata.id = 7;
        let mut update = none.clone();
        update.metadata.op_code = OpCode::Update;
        for (query, code) in [(none, ResponseCode::FormErr), (update, ResponseCode::NotImp)] {
            match respond(&records(), "cluster.local", &query) {
                Outcome::Respond(message) => {
                    assert_eq!((message.metadata.response_code, message.metadata.id), (code, 7));
                }
                other => panic!("{other:?}"),
            }
        }
    }
}
