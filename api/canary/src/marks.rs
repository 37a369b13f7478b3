//! How an EndpointSlice lists those of its endpoints that are canaries.

use std::net::IpAddr;

/// On an EndpointSlice, `ADDRESS=ID` for each canary, separated by commas.
pub const ANNOTATION: &str = "delivery.coxswain.io/canary-endpoints";
const MAX_ID_BYTES: usize = 63;
/// The endpoints that the EndpointSlice controller puts in one slice.
const MAX_MARKS: usize = 100;

/// An endpoint that belongs to a canary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    pub address: IpAddr,
    pub id: String,
}

/// Whether a value of [`crate::ANNOTATION`] can mark endpoints: up to 63 printable ASCII characters, without a comma.
pub fn is_id(value: &str) -> bool {
    (1..=MAX_ID_BYTES).contains(&value.len()) && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// The value of [`ANNOTATION`], or `None` without a mark.
pub fn format(marks: impl Iterator<Item = Mark>) -> Option<String> {
    let entries: Vec<String> = marks.map(|Mark { address, id }| format!("{address}={id}")).collect();
    (!entries.is_empty()).then(|| entries.join(","))
}

/// The valid marks in a value of [`ANNOTATION`].
pub fn parse(value: &str) -> impl Iterator<Item = Mark> {
    value.split(',').take(MAX_MARKS).filter_map(|entry| {
        let (address, id) = entry.split_once('=').filter(|(_, id)| is_id(id))?;
        Some(Mark { address: address.parse().ok()?, id: id.to_owned() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_marks_are_read() {
        let value = format!("10.0.0.1=a1,web=a1,10.0.0.2=,10.0.0.3={},fd00::1=b=2", "a".repeat(64));
        assert_eq!(format(parse(&value)).as_deref(), Some("10.0.0.1=a1,fd00::1=b=2"));
        assert_eq!(format(parse("")), None);
        assert_eq!(parse(&"10.0.0.1=a1,".repeat(1000)).count(), MAX_MARKS);
    }
}
