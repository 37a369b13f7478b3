//! The directive `template`: responses made from the query's name, as for wildcard domains or to suppress AAAA records.
//!
//! Of Go's template language it has only the placeholders for the query and for the groups of `match`.

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, MX, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{RData, Record, RecordType};
use regex::bytes::{Captures, Regex};

use super::context::{Context, unsupported_option};
use super::rewrite::to_name;
use super::syntax::{Directive, Error};
use super::zones::{Scope, Zones};
use crate::dns::respond::response;

const DEFAULT_TTL: u32 = 3600;
const MAX_RECORDS: usize = 32;

enum Piece {
    Text(String),
    Name,
    Zone,
    Type,
    /// A group of the regular expression, by name or number.
    Group(String),
}

/// The values of the placeholders.
struct Values<'a> {
    name: &'a str,
    zone: &'a str,
    kind: RecordType,
    groups: Option<Captures<'a>>,
}

/// A record in zone file format, with placeholders.
struct RecordTemplate(Vec<Piece>);

impl RecordTemplate {
    fn parse(text: &str, kind: RecordType) -> Result<Self, String> {
        let (mut pieces, mut rest) = (Vec::new(), text);
        while let Some((before, after)) = rest.split_once("{{") {
            let (action, after) = after.split_once("}}").ok_or("a closing `}}` is missing")?;
            pieces.push(Piece::Text(before.to_owned()));
            pieces.push(match action.split_whitespace().collect::<Vec<_>>().as_slice() {
                [".Name" | ".Question.Name"] => Piece::Name,
                [".Zone"] => Piece::Zone,
                [".Type"] => Piece::Type,
                [".Class"] => Piece::Text("IN".to_owned()),
                ["index", ".Match" | ".Group", group] => Piece::Group(group.trim_matches('"').to_owned()),
                [field] if field.starts_with(".Group.") => Piece::Group(field[".Group.".len()..].to_owned()),
                _ => return Err(format!("the template action `{{{{{action}}}}}` is not supported")),
            });
            rest = after;
        }
        pieces.push(Piece::Text(rest.to_owned()));
        let template = Self(pieces);
        // Without groups or the query's type, any name shows whether the record is valid.
        let varies = |piece: &Piece| {
            matches!(piece, Piece::Group(_)) || (matches!(piece, Piece::Type) && kind == RecordType::ANY)
        };
        let sample = Values { name: "a.test.", zone: "test.", kind, groups: None };
        if !template.0.iter().any(varies) && template.render(&sample).is_none() {
            return Err(format!("`{text}` is not a valid A, AAAA, CNAME, MX, NS, PTR, SOA, SRV or TXT record"));
        }
        Ok(template)
    }

    fn render(&self, values: &Values<'_>) -> Option<Record> {
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(part) => text.push_str(part),
                Piece::Name => text.push_str(values.name),
                Piece::Zone => text.push_str(values.zone),
                Piece::Type => text.push_str(values.kind.into()),
                Piece::Group(name) => {
                    let groups = values.groups.as_ref()?;
                    let group = name.parse().map_or_else(|_| groups.name(name), |number| groups.get(number));
                    text.push_str(&String::from_utf8_lossy(group.map_or(&[][..], |group| group.as_bytes())));
                }
            }
        }
        record(&text)
    }
}

/// Parses `NAME [TTL] [IN] TYPE DATA`. The library's parser would link those of all record types.
fn record(text: &str) -> Option<Record> {
    let mut words = text.split_whitespace().filter(|word| !matches!(*word, "(" | ")")).peekable();
    let owner = to_name(words.next()?)?;
    let mut ttl = DEFAULT_TTL;
    while let Some(word) = words.next_if(|word| word.eq_ignore_ascii_case("IN") || word.parse::<u32>().is_ok()) {
        ttl = word.parse().unwrap_or(ttl);
    }
    let kind = words.next()?.to_ascii_uppercase();
    let words: Vec<&str> = words.map(|word| word.trim_matches(['(', ')'])).collect();
    let data = match (kind.as_str(), words.as_slice()) {
        ("A", [ip]) => RData::A(A(ip.parse().ok()?)),
        ("AAAA", [ip]) => RData::AAAA(AAAA(ip.parse().ok()?)),
        ("CNAME", [name]) => RData::CNAME(CNAME(to_name(name)?)),
        ("NS", [name]) => RData::NS(NS(to_name(name)?)),
        ("PTR", [name]) => RData::PTR(PTR(to_name(name)?)),
        ("MX", [preference, name]) => RData::MX(MX::new(preference.parse().ok()?, to_name(name)?)),
        ("SRV", [priority, weight, port, name]) => {
            RData::SRV(SRV::new(priority.parse().ok()?, weight.parse().ok()?, port.parse().ok()?, to_name(name)?))
        }
        ("SOA", [server, mailbox, serial, refresh, retry, expire, minimum]) => {
            let (refresh, retry, expire) = (refresh.parse().ok()?, retry.parse().ok()?, expire.parse().ok()?);
            let (server, mailbox, serial) = (to_name(server)?, to_name(mailbox)?, serial.parse().ok()?);
            RData::SOA(SOA::new(server, mailbox, serial, refresh, retry, expire, minimum.parse().ok()?))
        }
        ("TXT", [_, ..]) => {
            let quoted: Vec<&str> = text.split('"').skip(1).step_by(2).collect();
            let strings = if quoted.is_empty() { &words } else { &quoted };
            RData::TXT(TXT::try_new(strings.iter().map(|it| it.as_bytes())).ok()?)
        }
        _ => return None,
    };
    Some(Record::from_rdata(owner, ttl, data))
}

pub struct Template {
    scope: Scope,
    kind: RecordType,
    /// Without any, every name matches.
    patterns: Vec<Regex>,
    code: ResponseCode,
    answers: Vec<RecordTemplate>,
    authorities: Vec<RecordTemplate>,
    additionals: Vec<RecordTemplate>,
}

impl Template {
    /// Parses `template CLASS TYPE [ZONES...] { ... }`.
    pub fn parse(directive: &Directive, block_zones: &Zones, context: &mut Context<'_>) -> Result<Self, Error> {
        let [class, kind, zones @ ..] = directive.args() else {
            return Err(directive.error("expected `template CLASS TYPE [ZONES]`"));
        };
        let kind = kind.to_ascii_uppercase().parse().ok().filter(|_| matches!(class.as_str(), "IN" | "ANY"));
        let zones = Zones::parse(zones, block_zones).map_err(|why| directive.error(why))?;
        let mut template = Self {
            scope: Scope { zones, fallthrough: Zones::default() },
            kind: kind.ok_or_else(|| directive.error("`template` needs the class IN or ANY, and a record type"))?,
            patterns: Vec::new(),
            code: ResponseCode::NoError,
            answers: Vec::new(),
            authorities: Vec::new(),
            additionals: Vec::new(),
        };
        for option in directive.children() {
            match option.name() {
                "match" | "answer" | "authority" | "additional" | "rcode" | "fallthrough" => {
                    template.set(option, context).map_err(|why| option.error(why))?;
                }
                // Obsolete: aliases are always followed.
                "upstream" => {}
                "ederror" => context.ignored_option(directive, option),
                _ => return Err(unsupported_option(directive, option)),
            }
        }
        Ok(template)
    }

    fn set(&mut self, option: &Directive, context: &mut Context<'_>) -> Result<(), String> {
        if option.name() == "fallthrough" {
            self.scope.fallthrough = Zones::parse(option.args(), &Zones::root())?;
            return Ok(());
        }
        if option.args().is_empty() {
            return Err(format!("`{}` needs an argument", option.name()));
        }
        for word in option.args() {
            match option.name() {
                "match" => self.patterns.push(context.pattern(word)?),
                "rcode" => self.code = response_code(word)?,
                "answer" => self.answers.push(RecordTemplate::parse(word, self.kind)?),
                "authority" => self.authorities.push(RecordTemplate::parse(word, self.kind)?),
                _ => self.additionals.push(RecordTemplate::parse(word, self.kind)?),
            }
            if self.answers.len() + self.authorities.len() + self.additionals.len() > MAX_RECORDS {
                return Err(format!("a template has more than {MAX_RECORDS} records"));
            }
        }
        Ok(())
    }

    /// The response to `question`, whose name is `name`, or `None` if the next directive decides.
    pub fn respond(&self, query: &Message, question: &Query, name: &str) -> Option<Message> {
        let zone = self.scope.zones.find(name)?;
        let kind = if question.query_type == RecordType::ANY { self.kind } else { question.query_type };
        if self.kind != RecordType::ANY && self.kind != kind {
            return None;
        }
        let failure = || response(query, ResponseCode::ServFail);
        let groups = self.patterns.iter().find_map(|pattern| pattern.captures(name.as_bytes()));
        if groups.is_none() && !self.patterns.is_empty() {
            return (!self.scope.falls_through(name)).then(failure);
        }
        Some(self.render(query, question, &Values { name, zone, kind, groups }).unwrap_or_else(failure))
    }

    fn render(&self, query: &Message, question: &Query, values: &Values<'_>) -> Option<Message> {
        let section = |templates: &[RecordTemplate]| -> Option<Vec<Record>> {
            templates.iter().map(|template| template.render(values)).collect()
        };
        let mut message = response(query, self.code);
        message.metadata.authoritative = true;
        message.answers = section(&self.answers)?;
        message.authorities = section(&self.authorities)?;
        message.additionals = section(&self.additionals)?;
        // Some resolvers check that the case of the name is the one that they sent.
        for record in message.answers.iter_mut().filter(|record| record.name == question.name) {
            record.name = question.name.clone();
        }
        Some(message)
    }
}

fn response_code(word: &str) -> Result<ResponseCode, String> {
    match word {
        "NOERROR" => Ok(ResponseCode::NoError),
        "FORMERR" => Ok(ResponseCode::FormErr),
        "SERVFAIL" => Ok(ResponseCode::ServFail),
        "NXDOMAIN" => Ok(ResponseCode::NXDomain),
        "NOTIMP" => Ok(ResponseCode::NotImp),
        "REFUSED" => Ok(ResponseCode::Refused),
        _ => Err(format!("the response code `{word}` is not supported")),
    }
}
