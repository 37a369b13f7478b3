//! Reads a whole range in pages, at one revision.

use crate::kv::{Error, Kv, RangeRequest, RangeResponse};

/// How often a read starts over because its revision was compacted.
const MAX_RESTARTS: u32 = 4;

/// Reads all keys from `start` to `end` at the newest revision, `page_size` at a time.
///
/// If that revision is compacted between two pages, the read starts over at a newer one.
pub async fn read_all(kv: &dyn Kv, start: &str, end: &str, page_size: i64) -> Result<RangeResponse, Error> {
    let (start, end) = (start.to_owned().into(), end.to_owned().into());
    let first = RangeRequest { start, end, limit: page_size, ..RangeRequest::default() };
    read_with(&first, |request| kv.page(request)).await
}

async fn read_with<F: Future<Output = Result<RangeResponse, Error>>>(
    first: &RangeRequest,
    read_page: impl Fn(RangeRequest) -> F,
) -> Result<RangeResponse, Error> {
    let (mut request, mut kvs, mut restarts) = (first.clone(), Vec::new(), 0);
    loop {
        let page = match read_page(request.clone()).await {
            Err(Error::Compacted { .. }) if restarts < MAX_RESTARTS => {
                (request, kvs, restarts) = (first.clone(), Vec::new(), restarts + 1);
                continue;
            }
            result => result?,
        };
        if request.revision == 0 {
            request.revision = page.revision;
        }
        let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        kvs.extend(page.kvs);
        match next {
            Some(next) => request.start = next.into(),
            None => return Ok(RangeResponse { revision: request.revision, count: kvs.len() as i64, kvs, more: false }),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::cell::Cell;

    use super::*;
    use crate::{Config, Op, PutRequest, Store, TxnRequest};

    async fn put(store: &Store, key: &'static str) {
        let success = vec![Op::Put(PutRequest { key: key.into(), ..PutRequest::default() })];
        store.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    }

    /// Before each of the first `compactions` later pages, writes a key that sorts first, and compacts.
    async fn read(store: &Store, compactions: u32) -> Result<RangeResponse, Error> {
        let first = RangeRequest { start: "a".into(), end: "z".into(), limit: 1, ..RangeRequest::default() };
        let left = &Cell::new(compactions);
        read_with(&first, |request| async move {
            if request.revision != 0 && left.replace(left.get().saturating_sub(1)) > 0 {
                put(store, "a").await;
                store.compact(store.revision()).await.unwrap();
            }
            store.page(request).await
        })
        .await
    }

    #[tokio::test]
    async fn a_compaction_restarts_the_read_a_few_times() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Config { dir: dir.path().join("store"), ..Config::default() }).unwrap();
        put(&store, "b").await;
        put(&store, "c").await;

        let all = read(&store, 1).await.unwrap();
        assert_eq!(Vec::from_iter(all.kvs.iter().map(|it| &it.key)), ["a", "b", "c"]);
        assert_eq!(all.revision, store.revision());
        assert!(matches!(read(&store, MAX_RESTARTS + 1).await, Err(Error::Compacted { .. })));
        store.close().await;
    }
}
