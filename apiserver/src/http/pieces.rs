//! A response body of known size that is produced in chunks, so that a slow reader of a large list costs one chunk.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

use super::body::BoxError;

/// A chunk ends with the item that takes it past this size.
const CHUNK: usize = 60 << 10;
/// Room for that item.
const SPARE: usize = 20 << 10;

/// The chunks that are still to be sent.
pub struct Pieces {
    chunks: Box<dyn Iterator<Item = Bytes> + Send>,
    left: usize,
}

impl Pieces {
    /// Small pieces are joined, and large ones are sent without a copy.
    pub fn new(pieces: Vec<Bytes>) -> Self {
        let left = pieces.iter().map(Bytes::len).sum();
        let mut pieces = pieces.into_iter().peekable();
        let next = move || {
            let first = pieces.next()?;
            if first.len() >= CHUNK / 2 {
                return Some(first);
            }
            let mut chunk = Vec::with_capacity(CHUNK.min(left));
            chunk.extend_from_slice(&first);
            while let Some(piece) = pieces.next_if(|piece| chunk.len() + piece.len() <= CHUNK) {
                chunk.extend_from_slice(&piece);
            }
            Some(chunk.into())
        };
        Self { chunks: Box::new(std::iter::from_fn(next)), left }
    }

    /// `head`, then what `put` appends for each item and its index, which is `size` bytes in all, and then `tail`.
    pub fn of_items<T: Send + 'static>(
        head: Vec<u8>,
        items: Vec<T>,
        size: usize,
        put: impl Fn(&mut Vec<u8>, usize, &T) + Send + 'static,
        tail: Bytes,
    ) -> Self {
        let left = head.len() + size + tail.len();
        let (mut start, mut items) = (Some(head), items.into_iter().enumerate());
        let next = move || {
            let mut chunk = start.take()?;
            chunk.reserve((CHUNK + SPARE).min(left));
            while chunk.len() < CHUNK {
                let Some((index, item)) = items.next() else {
                    chunk.extend_from_slice(&tail);
                    return Some(chunk.into());
                };
                put(&mut chunk, index, &item);
            }
            start = Some(Vec::new());
            Some(chunk.into())
        };
        Self { chunks: Box::new(std::iter::from_fn(next)), left }
    }

    /// The number of bytes that are left.
    pub fn size(&self) -> usize {
        self.left
    }

    /// Whether it is no larger than a chunk.
    pub fn is_small(&self) -> bool {
        self.left <= CHUNK
    }

    pub fn concat(mut self) -> Bytes {
        let first = self.next().unwrap_or_default();
        if self.left == 0 {
            return first;
        }
        let mut all = Vec::with_capacity(first.len() + self.left);
        std::iter::once(first).chain(self).for_each(|chunk| all.extend_from_slice(&chunk));
        all.into()
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.chunks.next().inspect(|chunk| self.left -= chunk.len())
    }
}

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(self.next().map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_encoded_chunk_by_chunk() {
        for count in [0, 1, CHUNK / 1024, 500] {
            let items: Vec<Bytes> = (0..count).map(|number| vec![number as u8; 1024].into()).collect();
            let whole = [b"<", &items.concat()[..], b">"].concat();
            let put = |out: &mut Vec<u8>, _, item: &Bytes| out.extend_from_slice(item);
            let lazy = || Pieces::of_items(b"<".to_vec(), items.clone(), count * 1024, put, ">".into());
            assert_eq!((lazy().size(), lazy().concat()), (whole.len(), whole.into()));
            assert!(lazy().all(|chunk| chunk.len() <= CHUNK + 1025));
            assert_eq!(Pieces::new(items.clone()).concat(), items.concat());
        }
    }
}
