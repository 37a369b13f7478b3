//! etcd's metrics for a store that is embedded in the API server's process and has no client port.

use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt as _;
use store::{
    Error, Kv, LeaseInfo, RangeRequest, RangeResponse, Store, TxnRequest, TxnResponse, WatchRequest, WatchStream,
};
use tonic::Code;

use super::add;
use super::grpc::Call;
use crate::error::status;
use crate::server::{Member, Server, Settings, auth};

/// A store whose calls are counted as the gRPC methods that an external etcd would receive.
pub struct MeasuredStore(Arc<Server>);

impl MeasuredStore {
    /// Opens no port and starts no task.
    ///
    /// # Errors
    /// As [`Server::new`].
    pub fn new(store: Arc<Store>) -> Result<Self, auth::ConfigError> {
        let settings = Settings { extensive_metrics: true, ..Settings::default() };
        Server::new(store, Member::default(), settings).map(Self)
    }

    fn begin(&self, path: &str) -> Option<Call> {
        Call::begin(&self.0.metrics, path)
    }
}

/// Records how a call ended. One that is dropped before counts as cancelled.
fn finish<T>(call: Option<Call>, result: Result<T, Error>) -> Result<T, Error> {
    if let Some(call) = call {
        call.finish(result.as_ref().err().map_or(Code::Ok, |error| status(error.clone()).code()));
    }
    result
}

#[async_trait]
impl Kv for MeasuredStore {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        add(&self.0.metrics.ranges, 1);
        finish(self.begin("/etcdserverpb.KV/Range"), Kv::range(&*self.0.store, request).await)
    }

    async fn page(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        add(&self.0.metrics.ranges, 1);
        finish(self.begin("/etcdserverpb.KV/Range"), self.0.store.page(request).await)
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let result = finish(self.begin("/etcdserverpb.KV/Txn"), Kv::txn(&*self.0.store, request).await);
        result.inspect(|response| self.0.metrics.txn(response))
    }

    fn can_pin(&self) -> bool {
        self.0.store.can_pin()
    }

    fn pin(&self, key: &[u8], revision: i64) -> Option<store::Pinned> {
        self.0.store.pin(key, revision)
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        finish(self.begin("/etcdserverpb.KV/Compact"), Kv::compact(&*self.0.store, revision).await)
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, Error> {
        let call = self.begin("/etcdserverpb.Watch/Watch");
        let stream = match Kv::watch(&*self.0.store, request).await {
            Ok(stream) => stream,
            Err(error) => return finish(call, Err(error)),
        };
        // The stream owns the call, which therefore ends when the stream is dropped.
        let counted = stream.inspect(move |batch| {
            if let (Some(call), Ok(batch)) = (&call, batch) {
                add(&call.metrics().events, batch.events.len() as u64);
            }
        });
        Ok(counted.boxed())
    }

    async fn lease_grant(&self, id: i64, ttl_seconds: i64) -> Result<i64, Error> {
        finish(self.begin("/etcdserverpb.Lease/LeaseGrant"), Kv::lease_grant(&*self.0.store, id, ttl_seconds).await)
    }

    async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        finish(self.begin("/etcdserverpb.Lease/LeaseRevoke"), Kv::lease_revoke(&*self.0.store, id).await)
    }

    async fn lease_keep_alive(&self, id: i64) -> Result<i64, Error> {
        finish(self.begin("/etcdserverpb.Lease/LeaseKeepAlive"), Kv::lease_keep_alive(&*self.0.store, id).await)
    }

    async fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<LeaseInfo, Error> {
        let call = self.begin("/etcdserverpb.Lease/LeaseTimeToLive");
        finish(call, Kv::lease_time_to_live(&*self.0.store, id, keys).await)
    }

    fn is_full(&self) -> bool {
        self.0.store.is_full()
    }

    fn figures(&self) -> Vec<(&'static str, i64)> {
        self.0.store.figures()
    }

    fn metrics(&self) -> String {
        self.0.embedded_page()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use store::{Op, PutRequest};

    use super::*;

    #[tokio::test]
    async fn calls_are_counted_as_grpc_methods() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config { dir: dir.path().into(), ..store::Config::default() }).unwrap();
        let store = MeasuredStore::new(store).unwrap();
        let watch = store.watch(WatchRequest { start: "a".into(), ..WatchRequest::default() }).await.unwrap();
        let put = Op::Put(PutRequest { key: "a".into(), ..PutRequest::default() });
        store.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await.unwrap();
        store.compact(1000).await.unwrap_err();
        let value = |name: &str, labels: &str| {
            let text = store.metrics();
            let line = text.lines().find(|line| line.starts_with(name) && line.contains(labels));
            line.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap())
        };
        assert_eq!(value("etcd_server_has_leader ", ""), Some(1));
        assert_eq!(value("etcd_mvcc_put_total ", ""), Some(1));
        assert_eq!(value("grpc_server_handling_seconds_count", "Txn"), Some(1));
        assert_eq!(value("grpc_server_handled_total", r#""OutOfRange",grpc_method="Compact""#), Some(1));
        assert_eq!(value("grpc_server_started_total", "Watch"), Some(1));
        assert_eq!(value("grpc_server_handled_total", r#""Canceled",grpc_method="Watch""#), None);
        drop(watch);
        assert_eq!(value("grpc_server_handled_total", r#""Canceled",grpc_method="Watch""#), Some(1));
        assert_eq!(value("grpc_server_started_total", "AuthEnable"), None);
        assert_eq!(value("etcd_server_quota_backend_bytes", ""), None);
        for (name, _) in store.figures() {
            assert_eq!(value(&format!("{name} "), ""), None, "{name} would be served twice");
        }
    }
}
