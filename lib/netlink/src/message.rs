//! Writes and parses messages and their attributes.

/// Length of `struct nlmsghdr` and of `struct nfgenmsg`, bytes.
const HEADER: usize = 16;
const GENMSG: usize = 4;
/// Length of a netlink attribute's header, bytes.
const ATTR_HEADER: usize = 4;
const TYPE_MASK: u16 = 0x3fff;
const NESTED: u16 = 0x8000;
const EXTACK_MSG: u16 = 1;

/// Rounds up to netlink's alignment of four bytes.
const fn align(len: usize) -> usize {
    (len + 3) & !3
}

/// One or more netlink messages under construction.
#[derive(Debug, Default)]
pub struct Writer {
    bytes: Vec<u8>,
    message: usize,
}

/// Where an open nested attribute began; to be handed back to [`Writer::close`].
#[must_use]
pub struct Nest(usize);

impl Writer {
    /// Begins a message. The protocol's own header comes next, through [`Writer::append`].
    pub fn begin_message(&mut self, kind: u16, flags: u16, seq: u32) {
        self.message = self.bytes.len();
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(&flags.to_ne_bytes());
        self.bytes.extend_from_slice(&seq.to_ne_bytes());
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
    }

    /// Begins a netfilter message of `kind` (subsystem << 8 | message) for address family `family`. Generic netlink has
    /// the same layout, with the command in place of the family.
    pub fn begin(&mut self, kind: u16, flags: u16, seq: u32, family: u8, resource: u16) {
        self.begin_message(kind, flags, seq);
        self.bytes.extend_from_slice(&[family, 0]);
        self.bytes.extend_from_slice(&resource.to_be_bytes());
    }

    /// Ends the current message.
    pub fn end(&mut self) {
        let len = (self.bytes.len() - self.message) as u32;
        self.bytes[self.message..self.message + 4].copy_from_slice(&len.to_ne_bytes());
    }

    /// Appends one attribute, padded.
    pub fn attr(&mut self, kind: u16, value: &[u8]) {
        debug_assert!(value.len() + ATTR_HEADER <= usize::from(u16::MAX), "attribute too long");
        let len = (value.len() + ATTR_HEADER) as u16;
        self.bytes.extend_from_slice(&len.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(value);
        self.bytes.resize(align(self.bytes.len()), 0);
    }

    /// Appends a 32-bit attribute in network byte order, as netfilter wants them.
    pub fn attr_u32(&mut self, kind: u16, value: u32) {
        self.attr(kind, &value.to_be_bytes());
    }

    /// Appends a 64-bit attribute in network byte order.
    pub fn attr_u64(&mut self, kind: u16, value: u64) {
        self.attr(kind, &value.to_be_bytes());
    }

    /// Appends a NUL-terminated string.
    pub fn attr_str(&mut self, kind: u16, value: &str) {
        let len = (value.len() + 1 + ATTR_HEADER) as u16;
        self.bytes.extend_from_slice(&len.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(value.as_bytes());
        self.bytes.push(0);
        self.bytes.resize(align(self.bytes.len()), 0);
    }

    /// Opens a nested attribute.
    pub fn open(&mut self, kind: u16) -> Nest {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&[0, 0]);
        self.bytes.extend_from_slice(&(kind | NESTED).to_ne_bytes());
        Nest(at)
    }

    /// Closes a nested attribute; false if it grew beyond what its length field can say.
    pub fn close(&mut self, nest: Nest) -> bool {
        let len = self.bytes.len() - nest.0;
        let Ok(short) = u16::try_from(len) else { return false };
        self.bytes[nest.0..nest.0 + 2].copy_from_slice(&short.to_ne_bytes());
        true
    }

    /// Appends a nested attribute whose content is known to stay below 64 KiB.
    pub fn nested(&mut self, kind: u16, content: impl FnOnce(&mut Self)) {
        let nest = self.open(kind);
        content(self);
        let fits = self.close(nest);
        debug_assert!(fits, "attribute too long");
    }

    /// Appends bytes as they are: a protocol's header, or finished messages.
    pub fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Length so far, bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The finished messages.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Iterates over attributes: (type without flags, value). Ends at the first malformed one.
#[derive(Clone, Copy)]
pub struct Attrs<'a>(pub &'a [u8]);

impl<'a> Attrs<'a> {
    /// The value of the first attribute of this type.
    pub fn get(self, kind: u16) -> Option<&'a [u8]> {
        self.into_iter().find(|(found, _)| *found == kind).map(|(_, value)| value)
    }

    /// A nested attribute's content.
    pub fn nested(self, kind: u16) -> Option<Attrs<'a>> {
        self.get(kind).map(Attrs)
    }

    /// A 32-bit attribute in network byte order.
    pub fn get_u32(self, kind: u16) -> Option<u32> {
        self.get(kind)?.try_into().ok().map(u32::from_be_bytes)
    }

    /// A 16-bit attribute in network byte order.
    pub fn get_u16(self, kind: u16) -> Option<u16> {
        self.get(kind)?.try_into().ok().map(u16::from_be_bytes)
    }

    /// A string, without its NUL.
    pub fn get_str(self, kind: u16) -> Option<&'a str> {
        let value = self.get(kind)?;
        let end = value.iter().position(|byte| *byte == 0).unwrap_or(value.len());
        std::str::from_utf8(&value[..end]).ok()
    }
}

impl<'a> Iterator for Attrs<'a> {
    type Item = (u16, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let header = self.0.first_chunk::<ATTR_HEADER>()?;
        let len = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let kind = u16::from_ne_bytes([header[2], header[3]]) & TYPE_MASK;
        let value = self.0.get(ATTR_HEADER..len)?;
        self.0 = self.0.get(align(len)..).unwrap_or(&[]);
        Some((kind, value))
    }
}

/// One message as received.
pub struct Message<'a> {
    pub kind: u16,
    pub flags: u16,
    pub seq: u32,
    /// Address family of the netfilter header (0 for control messages).
    pub family: u8,
    /// What follows the netlink header.
    pub body: &'a [u8],
}

impl<'a> Message<'a> {
    /// The attributes after the netfilter header.
    pub fn attrs(&self) -> Attrs<'a> {
        Attrs(self.body.get(GENMSG..).unwrap_or(&[]))
    }

    /// The errno of an error message (0 is an acknowledgement), with the kernel's explanation if there is one.
    pub fn error(&self) -> Option<(i32, Option<String>)> {
        if i32::from(self.kind) != libc::NLMSG_ERROR {
            return None;
        }
        let code = i32::from_ne_bytes(*self.body.first_chunk::<4>()?);
        let echoed = self.body.get(4..8).and_then(|b| b.try_into().ok()).map_or(HEADER, |b| {
            // Without NLM_F_CAPPED the whole refused message is echoed before the attributes.
            if self.flags & 0x100 == 0 { u32::from_ne_bytes(b) as usize } else { HEADER }
        });
        let attrs = Attrs(self.body.get(4 + align(echoed)..).unwrap_or(&[]));
        Some((code.saturating_neg(), attrs.get_str(EXTACK_MSG).map(str::to_owned)))
    }
}

/// Splits a datagram into its messages.
pub fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let header = datagram.first_chunk::<HEADER>()?;
        let len = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let body = datagram.get(HEADER..len)?;
        let message = Message {
            kind: u16::from_ne_bytes([header[4], header[5]]),
            flags: u16::from_ne_bytes([header[6], header[7]]),
            seq: u32::from_ne_bytes([header[8], header[9], header[10], header[11]]),
            family: body.first().copied().unwrap_or(0),
            body,
        };
        datagram = datagram.get(align(len)..).unwrap_or(&[]);
        Some(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_round_trip_with_padding_and_nesting() {
        let mut writer = Writer::default();
        writer.begin(0x0a00, 5, 7, 2, 0);
        writer.attr_str(1, "abc");
        let nest = writer.open(4);
        writer.attr_u32(1, 0x0102_0304);
        writer.attr(2, &[9]);
        assert!(writer.close(nest));
        writer.end();

        let parsed: Vec<_> = messages(writer.bytes()).collect();
        assert_eq!(parsed.len(), 1);
        assert_eq!((parsed[0].kind, parsed[0].flags, parsed[0].seq, parsed[0].family), (0x0a00, 5, 7, 2));
        let attrs = parsed[0].attrs();
        assert_eq!(attrs.get_str(1), Some("abc"));
        let nested = attrs.nested(4).unwrap_or(Attrs(&[]));
        assert_eq!(nested.get_u32(1), Some(0x0102_0304));
        assert_eq!(nested.get(2), Some(&[9u8][..]));
    }

    #[test]
    fn an_error_has_its_errno_and_explanation() {
        let mut writer = Writer::default();
        writer.begin_message(libc::NLMSG_ERROR as u16, 0x100, 3);
        writer.append(&(-libc::EEXIST).to_ne_bytes());
        writer.append(&[0; HEADER]);
        writer.attr_str(EXTACK_MSG, "taken");
        writer.end();
        let errors: Vec<_> = messages(writer.bytes()).map(|message| (message.seq, message.error())).collect();
        assert_eq!(errors, [(3, Some((libc::EEXIST, Some("taken".to_owned()))))]);
    }

    #[test]
    fn malformed_attributes_end_the_walk() {
        assert_eq!(Attrs(&[8, 0, 1, 0, 1]).count(), 0);
        assert_eq!(Attrs(&[2, 0, 1, 0]).count(), 0);
        assert_eq!(Attrs(&[]).count(), 0);
    }
}
