//! The formats of texts that CRDs may state (kube-openapi `validation/strfmt`; which of them count says apiextensions'
//! `apiserver/validation/formats.go`). Others mean nothing.

mod email;
mod numbers;

use std::sync::LazyLock;

use regex::Regex;

use crate::names;

/// Whether a text has a format.
pub type Check = fn(&str) -> bool;

/// The check of a format by its name, in which dashes don't count; `None` for formats that mean nothing.
pub fn check(format: &str) -> Option<Check> {
    Some(match format.replace('-', "").as_str() {
        "bsonobjectid" => |text| text.len() == 24 && text.bytes().all(|b| b.is_ascii_hexdigit()),
        "uri" => |text| cel::uri_error(text).is_none(),
        "email" => email::is_address,
        "hostname" => is_hostname,
        "ipv4" => |text| text.contains('.') && names::parse_ip(text).is_some(),
        "ipv6" => |text| text.contains(':') && text.parse::<std::net::Ipv6Addr>().is_ok(),
        "cidr" => |text| names::parse_cidr(text).is_some(),
        "mac" => is_mac,
        "uuid" => |text| is_uuid(text, None),
        "uuid3" => |text| is_uuid(text, Some(b'3')),
        "uuid4" => |text| is_uuid(text, Some(b'4')),
        "uuid5" => |text| is_uuid(text, Some(b'5')),
        "isbn" => |text| numbers::is_isbn10(text) || numbers::is_isbn13(text),
        "isbn10" => numbers::is_isbn10,
        "isbn13" => numbers::is_isbn13,
        "creditcard" => numbers::is_credit_card,
        "ssn" => is_social_security_number,
        "hexcolor" => is_hex_color,
        "rgbcolor" => is_rgb_color,
        "byte" => is_base64,
        "password" => |_| true,
        "date" => is_date,
        "duration" => is_duration,
        "datetime" => is_date_time,
        "k8sshortname" => |text| names::dns1123_label(text).is_empty(),
        "k8slongname" => |text| names::dns1123_subdomain(text).is_empty(),
        _ => return None,
    })
}

/// A pattern that is written here, and therefore compiles.
fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).unwrap_or_else(|error| unreachable!("{pattern}: {error}"))
}

fn is_hostname(text: &str) -> bool {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        regex(
            r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9\-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z\p{L}]){2,63})$",
        )
    });
    text.len() <= 255 && text.split('.').all(|label| label.len() <= 63) && NAME.is_match(text)
}

/// 6, 8 or 20 bytes in hexadecimal: pairs between colons or dashes, or fours between dots.
fn is_mac(text: &str) -> bool {
    let groups = |separator: char, width: usize, counts: [usize; 3]| {
        let parts: Vec<&str> = text.split(separator).take(21).collect();
        counts.contains(&parts.len())
            && parts.iter().all(|part| part.len() == width && part.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    groups(':', 2, [6, 8, 20]) || groups('-', 2, [6, 8, 20]) || groups('.', 4, [3, 4, 10])
}

/// Hexadecimal digits with or without each of the dashes; `version` stands where it must.
fn is_uuid(text: &str, version: Option<u8>) -> bool {
    let mut rest = text.as_bytes();
    for (group, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if group > 0 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
        let Some((digits, after)) = rest.split_at_checked(length) else { return false };
        let variant = matches!(version, Some(b'4' | b'5')) && group == 3;
        let is_wrong = !digits.iter().all(u8::is_ascii_hexdigit)
            || (group == 2 && version.is_some_and(|version| digits[0] != version))
            || (variant && !matches!(digits[0], b'8' | b'9' | b'a' | b'b' | b'A' | b'B'));
        if is_wrong {
            return false;
        }
        rest = after;
    }
    rest.is_empty()
}

fn is_social_security_number(text: &str) -> bool {
    let bytes = text.as_bytes();
    let separates = |at: usize| matches!(bytes[at], b'-' | b' ');
    bytes.len() == 11
        && separates(3)
        && separates(6)
        && bytes.iter().enumerate().all(|(at, b)| at == 3 || at == 6 || b.is_ascii_digit())
}

fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && digits.bytes().all(|b| b.is_ascii_hexdigit())
}

fn is_rgb_color(text: &str) -> bool {
    let parts = || text.strip_prefix("rgb(")?.strip_suffix(')').map(|inside| inside.split(',').collect::<Vec<_>>());
    let space = |c: char| matches!(c, ' ' | '\t' | '\n' | '\r' | '\x0c');
    parts().is_some_and(|parts| {
        parts.len() == 3
            && parts.iter().all(|part| {
                let number = part.trim_matches(space);
                let is_plain =
                    number.bytes().all(|b| b.is_ascii_digit()) && (number == "0" || !number.starts_with('0'));
                is_plain && number.parse::<u8>().is_ok()
            })
    })
}

/// Padded base64 of something.
fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    let is_digit = |b: u8| b.is_ascii_alphanumeric() || b == b'+' || b == b'/';
    !digits.is_empty() && text.len() % 4 == 0 && text.len() - digits.len() <= 2 && digits.bytes().all(is_digit)
}

/// `2006-01-02`
fn is_date(text: &str) -> bool {
    let bytes = text.as_bytes();
    let has_form = bytes.len() == 10
        && bytes.iter().enumerate().all(|(at, b)| if at == 4 || at == 7 { *b == b'-' } else { b.is_ascii_digit() });
    has_form && text.parse::<jiff::civil::Date>().is_ok()
}

/// `2006-01-02T15:04:05.000Z`, or with an offset; in letters of any case.
fn is_date_time(text: &str) -> bool {
    static TIME: LazyLock<Regex> =
        LazyLock::new(|| regex(r"^([0-9]{2}):([0-9]{2}):([0-9]{2})(.[0-9]+)?(z|([+-][0-9]{2}:[0-9]{2}))$"));
    let lower = text.to_lowercase();
    let mut parts = lower.split('t');
    let (Some(date), Some(time)) = (parts.next(), parts.next()) else { return false };
    is_date(date)
        && TIME.captures(time).is_some_and(|found| &found[1] <= "23" && &found[2] <= "59" && &found[3] <= "59")
}

/// What Go reads as a duration (`1h30m`), or somewhere in the text a whole number with a unit's name (`3 days`).
fn is_duration(text: &str) -> bool {
    cel::parse_loose_duration(text).is_some()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn texts_have_formats_or_not() {
        let cases: [(&str, &[&str], &[&str]); 26] = [
            ("bsonobjectid", &["507f1f77bcf86cd799439011"], &["507f", "", "507f1f77bcf86cd79943901z"]),
            ("uri", &["http://a.b/c?d", "/x", "urn:a"], &["", "a b", "x", "http://[::1", "http://a:b/"]),
            ("email", &["a@b", "A <a.b@c.d>", "\"x y\"@z (c)"], &["", "a", "a@", ".a@b", "a@b c", "A a@b"]),
            ("hostname", &["a", "a.com", "1.example.london", "ä.de"], &["", "a.b", "-a.com", "a_b.com", "a..com"]),
            ("ipv4", &["1.2.3.4", "01.2.3.4"], &["::1", "1.2.3", "1.2.3.256"]),
            ("ipv6", &["::1", "::ffff:1.2.3.4"], &["1.2.3.4", "fe80::1%eth0", ":"]),
            ("cidr", &["1.2.3.0/24", "::/0"], &["1.2.3.4", "1.2.3.0/33"]),
            ("mac", &["00:00:5e:00:53:01", "0000.5e00.5301"], &["00:00", "00:00:5e-00:53:01", "0:0:0:0:0:0"]),
            ("uuid", &["a8098c1a-f86e-11da-bd1a-00112444be1e", "A8098C1AF86E11DABD1A00112444BE1E"], &["a8098c1a", ""]),
            ("uuid3", &["bcd02e22-68f0-3046-a512-327cca9def8f"], &["bcd02e22-68f0-4046-a512-327cca9def8f"]),
            ("uuid4", &["025b0d74-00a2-4048-bf57-227c5111bb34"], &["025b0d74-00a2-4048-cf57-227c5111bb34"]),
            ("uuid5", &["886313e1-3b8a-5372-9b90-0c9aee199e5d"], &["886313e1-3b8a-4372-9b90-0c9aee199e5d"]),
            ("isbn", &["0321751043", "978-0321751041"], &["836217463", "0321751044"]),
            ("isbn10", &["0321751043", "080442957X"], &["978-0321751041"]),
            ("isbn13", &["978-0321751041"], &["978-0321751042"]),
            ("creditcard", &["4111-1111-1111-1111"], &["4111-1111-1111-1112", "4111"]),
            ("ssn", &["111-11-1111", "111 11 1111"], &["111111111", "11-111-1111"]),
            ("hexcolor", &["#FFFFFF", "abc"], &["#ggg", "#ffff"]),
            ("rgbcolor", &["rgb(0, 100,255)"], &["rgb(0,0)", "rgb(256,0,0)", "rgb(01,0,0)", "(1,2,3)"]),
            ("byte", &["ZWxpemFiZXRocG9zZXk=", "AAAA"], &["", "AA", "A===", "AA=A"]),
            ("password", &["", "x"], &[]),
            ("date", &["2006-01-02"], &["2006-1-2", "2006-02-30", "2006-01-02T"]),
            ("duration", &["22 ns", "1h30m", "-1.5h", "3 days", "0", ".5s"], &["", "1", "h", "1 x", "+"]),
            ("date-time", &["2014-12-15T19:30:20.000Z", "2014-12-15t19:30:20+01:00"], &["2014-12-15 19:30:20Z", "x"]),
            ("k8s-short-name", &["a-1"], &["A", "a.b", ""]),
            ("k8s-long-name", &["a-1.b"], &["A", "a..b"]),
        ];
        for (format, good, bad) in cases {
            let check = check(format).unwrap();
            let wrong: Vec<_> = good.iter().filter(|t| !check(t)).chain(bad.iter().filter(|t| check(t))).collect();
            assert!(wrong.is_empty(), "{format}: {wrong:?}");
        }
        assert!(check("color").is_none());
    }
}
