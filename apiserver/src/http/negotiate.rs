//! Content negotiation: in which form an answer goes out, and in which form a body came in.

use api::{Reason, Status};
use http::{HeaderMap, header};
use smallvec::SmallVec;

/// How an answer is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Json,
    Yaml,
    /// Of built-in kinds only.
    Protobuf,
    /// Where it is switched on.
    Cbor,
}

impl Format {
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => api::protobuf::CONTENT_TYPE,
            Self::Cbor => api::cbor::CONTENT_TYPE,
        }
    }
}

/// Into what the object is turned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    #[default]
    Whole,
    /// `meta.k8s.io` Table, of version `v1` or `v1beta1`.
    Table { beta: bool },
    /// PartialObjectMetadata, or its list.
    Metadata { beta: bool, list: bool },
    /// A Pod's labels and address. The request's path selects it, not the `Accept` header.
    PodAddress,
}

/// The outcome of negotiation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accept {
    pub format: Format,
    pub shape: Shape,
    pub pretty: bool,
}

/// The formats that an endpoint has beside JSON and YAML.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Formats {
    /// Whether the kind has a message.
    pub protobuf: bool,
    /// Whether it is switched on.
    pub cbor: bool,
    /// Whether it can be watched: then upstream's router names the forms of streams too.
    pub streams: bool,
}

/// What an endpoint can turn its objects into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// Objects only.
    Whole,
    /// Objects of the table: Table and metadata too.
    Shapes,
}

/// Picks the form that the `Accept` header asks for, as upstream does: the first in its order of preference that can be
/// had, 406 when none can.
pub fn accept(headers: &HeaderMap, offer: Offer, formats: Formats) -> Result<Accept, Status> {
    let asked = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if matches!(asked, "" | "*/*" | "application/json") {
        return Ok(Accept::default());
    }
    if !is_known(asked, formats) {
        return Err(none_available(formats));
    }
    let found = ranges(asked).iter().find_map(|range| {
        let all = [Format::Json, Format::Yaml, Format::Protobuf, Format::Cbor].into_iter();
        all.filter(|format| range.takes(*format)).find_map(|format| range.accept(format, offer, formats))
    });
    found.ok_or_else(|| not_acceptable(formats))
}

/// Whether the answer is to be indented: people read it. The query's `pretty` decides, or else the client's name.
pub fn is_pretty(headers: &HeaderMap, asked: &str) -> bool {
    if !asked.is_empty() {
        return matches!(asked, "1" | "t" | "T" | "TRUE" | "true" | "True");
    }
    let agent = headers.get(header::USER_AGENT).map_or(&b""[..], |value| value.as_bytes());
    [&b"curl"[..], b"Wget", b"Mozilla/5.0"].iter().any(|reader| agent.starts_with(reader))
}

/// One range of an `Accept` header.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Range<'a> {
    kind: &'a str,
    subtype: &'a str,
    quality: f32,
    parameters: &'a str,
}

/// The ranges of a header, the preferred ones first. Malformed ones are passed over.
fn ranges(header: &str) -> SmallVec<Range<'_>, 8> {
    let mut ranges: SmallVec<Range<'_>, 8> = SmallVec::new();
    for range in header.split(',').filter_map(Range::parse) {
        ranges.push(range);
        // Sorted as upstream sorts, whose comparison is no order: other ways to sort would give other results.
        let mut at = ranges.len() - 1;
        while at > 0 && ranges[at].is_before(&ranges[at - 1]) {
            ranges.swap(at, at - 1);
            at -= 1;
        }
    }
    ranges
}

impl<'a> Range<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (name, parameters) = text.split_once(';').unwrap_or((text, ""));
        let (kind, subtype) = match name.trim_matches(' ').split_once('/') {
            Some((kind, subtype)) if !subtype.is_empty() && !subtype.contains('/') => (kind, subtype),
            None if name.trim_matches(' ') == "*" => ("*", "*"),
            _ => return None,
        };
        let quality = pairs(parameters).filter(|(key, _)| *key == "q").last();
        let quality = quality.map_or(1.0, |(_, value)| value.parse().unwrap_or(0.0));
        Some(Self { kind: kind.trim_matches(' '), subtype: subtype.trim_matches(' '), quality, parameters })
    }

    fn is_before(&self, other: &Self) -> bool {
        self.quality > other.quality
            || (self.kind != "*" && other.kind == "*")
            || (self.subtype != "*" && other.subtype == "*")
    }

    fn takes(&self, format: Format) -> bool {
        let subtype = match format {
            Format::Json => "json",
            Format::Yaml => "yaml",
            Format::Protobuf => "vnd.kubernetes.protobuf",
            Format::Cbor => "cbor",
        };
        match self.kind {
            "application" => self.subtype == "*" || self.subtype == subtype,
            "*" => self.subtype == "*",
            _ => false,
        }
    }

    /// The form that the range asks for in a format, if it can be had.
    fn accept(&self, format: Format, offer: Offer, formats: Formats) -> Option<Accept> {
        let (mut asks, mut kind, mut version, mut group, mut pretty) = (false, "", "", "", false);
        for (key, value) in pairs(self.parameters) {
            match key {
                "as" => kind = value,
                "v" => version = value,
                "g" => group = value,
                "pretty" => pretty = value == "1",
                "stream" if !matches!(value, "" | "watch") => return None,
                "sv" if !matches!(value, "" | "v1") => return None,
                _ => {}
            }
            asks |= matches!(key, "as" | "v" | "g");
        }
        let beta = version == "v1beta1";
        let shape = match kind {
            "" if !asks => Shape::Whole,
            _ if group != "meta.k8s.io" || !matches!(version, "v1" | "v1beta1") || offer == Offer::Whole => {
                return None;
            }
            "Table" if matches!(format, Format::Json | Format::Yaml) => Shape::Table { beta },
            "PartialObjectMetadata" | "PartialObjectMetadataList" => {
                Shape::Metadata { beta, list: kind.ends_with("List") }
            }
            _ => return None,
        };
        let is_served = match format {
            Format::Json | Format::Yaml => true,
            // Metadata has a message whatever it is of.
            Format::Protobuf => formats.protobuf || matches!(shape, Shape::Metadata { .. }),
            Format::Cbor => formats.cbor,
        };
        is_served.then_some(Accept { format, shape, pretty })
    }
}

/// Parameters of a media range; those without a value, or with more than one, are passed over.
fn pairs(parameters: &str) -> impl Iterator<Item = (&str, &str)> {
    parameters.split(';').filter_map(|parameter| {
        let (key, value) = parameter.split_once('=')?;
        (!value.is_empty() && !value.contains('=')).then(|| (key.trim_matches(' '), value.trim_matches(' ')))
    })
}

/// Whether a header names a type that we write, whatever its parameters ask for: what upstream's router looks at.
fn is_known(header: &str, formats: Formats) -> bool {
    header.is_empty()
        || header.split(',').any(|range| {
            let name = range.split(';').next().unwrap_or("").trim_matches(' ');
            matches!(name, "*/*" | "application/json" | "application/yaml" | api::protobuf::CONTENT_TYPE)
                || (formats.cbor && name == api::cbor::CONTENT_TYPE)
        })
}

/// The 406 when no range of the `Accept` header names a type that we write; `None` when one does, or there is none.
pub fn refused(headers: &HeaderMap) -> Option<Status> {
    let asked = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let formats = Formats { protobuf: true, ..Formats::default() };
    (!is_known(asked, formats)).then(|| none_available(formats))
}

fn none_available(formats: Formats) -> Status {
    let mut types = types(formats);
    if formats.streams {
        types.push_str(", ");
        types.push_str(STREAMS);
    }
    let text = format!("406: Not Acceptable\n\nAvailable representations: {types}");
    let mut status = Status::failure(Reason::NotAcceptable, text);
    status.details = Some(Box::default());
    status
}

/// The media types, as upstream lists them.
fn types(formats: Formats) -> String {
    let mut types = vec!["application/json", "application/yaml"];
    types.extend(formats.protobuf.then_some(api::protobuf::CONTENT_TYPE));
    types.extend(formats.cbor.then_some(api::cbor::CONTENT_TYPE));
    types.join(", ")
}

const STREAMS: &str = "application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

/// The 406 of a watch that is asked for in a form that has no frames.
pub fn no_stream() -> Status {
    Status::failure(Reason::NotAcceptable, format!("only the following media types are accepted: {STREAMS}"))
}

fn not_acceptable(formats: Formats) -> Status {
    Status::failure(Reason::NotAcceptable, format!("only the following media types are accepted: {}", types(formats)))
}

/// The media type of a request's body without parameters; empty when none is named.
pub fn content_type(headers: &HeaderMap) -> &str {
    let value = headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or("");
    value.split(';').next().unwrap_or("").trim()
}

/// The format of a create's or update's body; `cbor` says whether that is switched on.
pub fn body_format(headers: &HeaderMap, cbor: bool) -> Result<Format, Status> {
    let unreadable = || unsupported(Formats { protobuf: true, cbor, streams: false });
    match content_type(headers) {
        "" if headers.get(header::CONTENT_TYPE).is_some_and(|value| !value.is_empty()) => Err(unreadable()),
        "" | "application/json" => Ok(Format::Json),
        "application/yaml" | "application/x-yaml" | "text/yaml" => Ok(Format::Yaml),
        api::protobuf::CONTENT_TYPE => Ok(Format::Protobuf),
        api::cbor::CONTENT_TYPE if cbor => Ok(Format::Cbor),
        _ => Err(unreadable()),
    }
}

/// The 415 of an endpoint that takes no body of the named type at all.
pub fn not_taken() -> Status {
    let mut status = Status::failure(Reason::UnsupportedMediaType, "415: Unsupported Media Type");
    status.details = Some(Box::default());
    status
}

/// The 415 that names the formats that would be taken.
pub fn unsupported(formats: Formats) -> Status {
    unsupported_but(&types(formats))
}

/// The 415 that names what would be taken: media types with commas between them.
pub fn unsupported_but(types: &str) -> Status {
    let message = format!("the body of the request was in an unknown format - accepted media types include: {types}");
    Status::failure(Reason::UnsupportedMediaType, message)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn of(value: &str) -> Result<Accept, Status> {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, value.parse().unwrap());
        accept(&headers, Offer::Shapes, Formats::default())
    }

    #[test]
    fn picks_the_first_form_that_is_known() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io";
        assert_eq!(of(table).unwrap().shape, Shape::Table { beta: false });
        assert_eq!(of("application/vnd.kubernetes.protobuf, */*").unwrap(), Accept::default());
        assert_eq!(of("application/yaml").unwrap().format, Format::Yaml);
        assert_eq!(of("application/json;as=Other;v=v1;g=meta.k8s.io, application/json").unwrap(), Accept::default());
        let mut headers = HeaderMap::new();
        headers.insert(
            header::ACCEPT,
            "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io, \
            application/vnd.kubernetes.protobuf,application/json"
                .parse()
                .unwrap(),
        );
        let formats = Formats { protobuf: true, cbor: true, streams: false };
        let protobuf = accept(&headers, Offer::Shapes, formats).unwrap();
        assert_eq!((protobuf.format, protobuf.shape), (Format::Protobuf, Shape::Whole));
        assert_eq!(of("text/plain").unwrap_err().code, 406);
        assert_eq!(accept(&HeaderMap::new(), Offer::Whole, formats).unwrap(), Accept::default());
    }

    #[test]
    fn preferences_and_parameters_are_heeded() {
        let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
        for (asked, expected) in [
            ("application/yaml;q=0.5, application/json;q=0.9", Some(Format::Json)),
            ("application/json;q=0.1,application/yaml", Some(Format::Yaml)),
            ("*/*, application/yaml", Some(Format::Yaml)),
            ("application/*, application/yaml", Some(Format::Yaml)),
            ("application/json;stream=watch", Some(Format::Json)),
            ("application/json;stream=other, application/yaml", Some(Format::Yaml)),
            ("application/json;sv=v2", None),
            ("application/json;v=v1", None),
            ("text/html, */*;q=0.8", Some(Format::Json)),
            (metadata, Some(Format::Protobuf)),
            ("application/vnd.kubernetes.protobuf", None),
        ] {
            assert_eq!(of(asked).ok().map(|accept| accept.format), expected, "{asked}");
        }
        assert!(of("application/json;pretty=1").unwrap().pretty);
    }

    #[test]
    fn people_get_their_answers_indented() {
        let mut headers = HeaderMap::new();
        assert!(!is_pretty(&headers, "") && is_pretty(&headers, "true"));
        headers.insert(header::USER_AGENT, "curl/8.5.0".parse().unwrap());
        assert!(is_pretty(&headers, "") && !is_pretty(&headers, "0"));
    }
}
