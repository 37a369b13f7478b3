//! Finds the end of an unsealed segment that a power cut kept from reaching the disk.
//!
//! Such a tail is either missing, or reads as zeros from the start of a record or of a disk sector. Any other invalid
//! content is damage.

use std::fs::File;
use std::io::{self, BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;

use crate::format::{RECORD_HEADER, RecordHeader};

const SECTOR: u64 = 512;

/// The length of the file without the zeros at its end.
pub(crate) fn nonzero_length(file: &File) -> io::Result<u64> {
    let (mut end, mut buffer) = (file.metadata()?.len(), [0; 4096]);
    while end > 0 {
        let start = end.saturating_sub(buffer.len() as u64);
        let chunk = &mut buffer[..(end - start) as usize];
        file.read_exact_at(chunk, start)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

/// The offset of the first record that was not written completely. `None` if there is none, or if damage hides it.
/// `offset` is that of the file's first record.
pub(crate) fn unwritten(file: &File, mut offset: u64) -> io::Result<Option<u64>> {
    let (length, zeros) = (file.metadata()?.len(), nonzero_length(file)?.next_multiple_of(SECTOR));
    let (mut input, mut buffer) = (BufReader::new(file), Vec::new());
    input.seek(SeekFrom::Start(offset))?;
    while offset < length {
        let header = match RecordHeader::read(&mut input, &mut buffer) {
            Ok(header) => header,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Some(offset)),
            Err(_) => {
                let mut fixed = [0; RECORD_HEADER];
                file.read_exact_at(&mut fixed, offset)?;
                return Ok((fixed == [0; RECORD_HEADER] || input.stream_position()? > zeros).then_some(offset));
            }
        };
        let end = offset + header.size + u64::from(header.body.stored);
        if end <= zeros.min(length) {
            input.seek_relative(i64::from(header.body.stored))?;
        } else if header.body.read(&mut input, &mut buffer).is_err() {
            return Ok(Some(offset));
        }
        offset = end;
    }
    Ok(None)
}
