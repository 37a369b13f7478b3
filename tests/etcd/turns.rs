//! etcd's services for locks and elections, asked of `cox store` and a real etcd: both say the same.

use std::time::Duration;

use http::uri::PathAndQuery;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use store_etcd::proto::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest, LeaseGrantResponse,
    LockRequest, LockResponse, ProclaimRequest, ProclaimResponse, RangeRequest, RangeResponse, ResignRequest,
    ResignResponse, UnlockRequest, UnlockResponse,
};
use tonic::client::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::etcdctl::both;
use crate::service::PATIENCE;

#[derive(Clone)]
struct Caller(Grpc<Client<HttpConnector, tonic::body::Body>>);

impl Caller {
    fn new(endpoint: &str) -> Caller {
        let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
        Caller(Grpc::with_origin(client, format!("http://{endpoint}").parse().unwrap()))
    }

    async fn ask<M, N>(&self, path: &'static str, message: M) -> Result<N, Status>
    where
        M: prost::Message + 'static,
        N: prost::Message + Default + 'static,
    {
        let (mut grpc, codec) = (self.0.clone(), ProstCodec::<M, N>::default());
        let answer = grpc.unary(tonic::Request::new(message), PathAndQuery::from_static(path), codec);
        tokio::time::timeout(PATIENCE, answer).await.expect("an answer").map(tonic::Response::into_inner)
    }

    async fn lock(&self, name: &str, lease: i64) -> String {
        let request = LockRequest { name: name.to_owned().into(), lease };
        let answer = self.ask("/v3lockpb.Lock/Lock", request).await;
        said(answer.map(|answer: LockResponse| text(&answer.key)))
    }

    async fn unlock(&self, key: &str) -> String {
        let answer = self.ask("/v3lockpb.Lock/Unlock", UnlockRequest { key: key.to_owned().into() }).await;
        said(answer.map(|_: UnlockResponse| "unlocked".to_owned()))
    }

    async fn campaign(&self, lease: i64, value: &str) -> Result<LeaderKey, Status> {
        let request = CampaignRequest { name: "e".into(), lease, value: value.to_owned().into() };
        let answer = self.ask("/v3electionpb.Election/Campaign", request).await;
        answer.map(|answer: CampaignResponse| answer.leader.unwrap())
    }

    async fn proclaim(&self, leader: Option<LeaderKey>, value: &str) -> String {
        let request = ProclaimRequest { leader, value: value.to_owned().into() };
        let answer = self.ask("/v3electionpb.Election/Proclaim", request).await;
        said(answer.map(|_: ProclaimResponse| "proclaimed".to_owned()))
    }

    async fn resign(&self, leader: Option<LeaderKey>) -> String {
        let answer = self.ask("/v3electionpb.Election/Resign", ResignRequest { leader }).await;
        said(answer.map(|_: ResignResponse| "resigned".to_owned()))
    }

    async fn leader(&self) -> String {
        let answer = self.ask("/v3electionpb.Election/Leader", LeaderRequest { name: "e".into() }).await;
        said(answer.map(|answer: LeaderResponse| value(&answer)))
    }

    async fn observe(&self) -> Streaming<LeaderResponse> {
        let (path, codec) = (PathAndQuery::from_static("/v3electionpb.Election/Observe"), ProstCodec::default());
        let request = tonic::Request::new(LeaderRequest { name: "e".into() });
        let mut grpc = self.0.clone();
        grpc.server_streaming(request, path, codec).await.unwrap().into_inner()
    }

    /// Waits until so many keys begin with the prefix.
    async fn has(&self, prefix: &str, end: &str, count: i64) {
        for _ in 0..6000 {
            let request = RangeRequest {
                key: prefix.to_owned().into(),
                range_end: end.to_owned().into(),
                count_only: true,
                ..Default::default()
            };
            let answer: RangeResponse = self.ask("/etcdserverpb.KV/Range", request).await.unwrap();
            if answer.count == count {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{prefix} never has {count} keys");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn value(answer: &LeaderResponse) -> String {
    text(&answer.kv.as_ref().unwrap().value)
}

async fn next(observed: &mut Streaming<LeaderResponse>) -> String {
    let answer = tokio::time::timeout(PATIENCE, observed.message()).await.expect("the leader's next word");
    value(&answer.unwrap().unwrap())
}

fn said(answer: Result<String, Status>) -> String {
    answer.unwrap_or_else(|status| format!("{:?}: {}", status.code(), status.message()))
}

async fn locks(store: &Caller) -> Vec<String> {
    let mut said = vec![store.lock("l", 16).await, store.lock("l", 16).await, store.lock("l", 99).await];
    // The second waits until the first has had its turn; a third goes away before.
    let second = tokio::spawn({
        let store = store.clone();
        async move { store.lock("l", 17).await }
    });
    store.has("l/", "l0", 2).await;
    let third = tokio::spawn({
        let store = store.clone();
        async move { store.lock("l", 18).await }
    });
    store.has("l/", "l0", 3).await;
    third.abort();
    store.has("l/", "l0", 2).await;
    assert!(!second.is_finished());
    said.push(store.unlock("l/10").await);
    said.push(second.await.unwrap());
    said.push(store.unlock("l/10").await);
    said.push(store.unlock("").await);
    let own = store.lock("own", 0).await;
    assert!(own.starts_with("own/") && own.len() > 8, "{own}");
    said
}

async fn elections(store: &Caller) -> Vec<String> {
    let mut said = vec![store.leader().await, store.proclaim(None, "x").await, store.resign(None).await];
    // etcd answers an observer when there is something to say.
    let observer = tokio::spawn({
        let store = store.clone();
        async move { store.observe().await }
    });
    let first = store.campaign(16, "a").await.unwrap();
    let mut observed = tokio::time::timeout(PATIENCE, observer).await.expect("a leader is told").unwrap();
    said.push(format!("{first:?}"));
    let mut seen = vec![next(&mut observed).await];
    said.push(store.proclaim(Some(first.clone()), "b").await);
    seen.push(next(&mut observed).await);
    // Who leads and comes again goes on with another value.
    said.push(format!("{:?}", store.campaign(16, "c").await.unwrap()));
    seen.push(next(&mut observed).await);
    let second = tokio::spawn({
        let store = store.clone();
        async move { store.campaign(17, "d").await.unwrap() }
    });
    store.has("e/", "e0", 2).await;
    said.push(store.leader().await);
    said.push(store.resign(Some(first.clone())).await);
    said.push(format!("{:?}", second.await.unwrap()));
    seen.push(next(&mut observed).await);
    said.push(store.proclaim(Some(first.clone()), "x").await);
    said.push(store.resign(Some(first)).await);
    said.push(store.leader().await);
    said.extend(seen);
    said
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn locks_and_elections_are_etcds() {
    let dir = tempfile::tempdir().unwrap();
    let sides = both(dir.path());
    let mut answers = Vec::new();
    for side in &sides {
        let store = Caller::new(&side.endpoint);
        for id in 16..19 {
            let grant = LeaseGrantRequest { ttl: 600, id };
            let _: LeaseGrantResponse = store.ask("/etcdserverpb.Lease/LeaseGrant", grant).await.unwrap();
        }
        answers.push([locks(&store).await, elections(&store).await]);
    }
    assert_eq!(answers[0], answers[1], "ours, etcd's");
    assert_eq!(answers[0][0][..2], ["l/10", "l/10"]);
    assert_eq!(answers[0][1][answers[0][1].len() - 4..], ["a", "b", "c", "d"]);
}
