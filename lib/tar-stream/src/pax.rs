//! The records of a PAX extension header.

use std::borrow::Cow;
use std::io;
use std::time::Duration;

use crate::decimal;

/// PAX records, in the order of the archive.
#[derive(Default)]
pub struct Pax(Vec<(Vec<u8>, Vec<u8>)>);

impl Pax {
    /// Parses records of the form `LENGTH KEY=VALUE\n`. A value may contain any byte. Zeros may follow the last
    /// record, unless `is_strict` is set.
    pub(crate) fn parse(mut bytes: &[u8], is_strict: bool) -> Option<Pax> {
        let mut records = Vec::new();
        while bytes.first().is_some_and(|byte| is_strict || *byte != 0) {
            let space = bytes.iter().position(|byte| *byte == b' ')?;
            let length: usize = decimal(bytes.get(..space)?).ok()?;
            let record = bytes.get(space + 1..length)?.strip_suffix(b"\n")?;
            let equals = record.iter().position(|byte| *byte == b'=')?;
            let key = record.get(..equals)?.to_vec();
            records.push((key, record.get(equals + 1..)?.to_vec()));
            bytes = bytes.get(length..)?;
        }
        Some(Pax(records))
    }

    /// All keys and values. A key need not be UTF-8.
    pub fn records(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    /// The value of the last record with this key, unless it is empty.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        let found = self.0.iter().rev().find(|(name, _)| name.as_slice() == key.as_bytes());
        found.map(|(_, value)| value.as_slice()).filter(|value| !value.is_empty())
    }

    pub(crate) fn number(&self, key: &str) -> io::Result<Option<u64>> {
        self.get(key).map(decimal).transpose()
    }

    pub(crate) fn time(&self, key: &str) -> Option<Duration> {
        let text = std::str::from_utf8(self.get(key)?).ok()?;
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let nanoseconds = format!("{fraction:0<9.9}").parse().unwrap_or(0);
        Some(seconds.parse().map_or(Duration::ZERO, |seconds| Duration::new(seconds, nanoseconds)))
    }

    /// Names and values of the extended attributes. Bytes of a name that are not UTF-8 are replaced.
    pub fn xattrs(&self) -> impl Iterator<Item = (Cow<'_, str>, &[u8])> {
        self.records()
            .filter_map(|(key, value)| Some((String::from_utf8_lossy(key.strip_prefix(b"SCHILY.xattr.")?), value)))
    }
}
