//! What a member answers the others, on its peer addresses.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use hyper::body::Incoming;
use prost::Message;
use revocation::Gate;
use store::core::parse_message;
use store::{Error, Receiver, Store};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::messages::{self, Ask, Letter, Nothing, Reply, Roster, SnapshotName, SnapshotOffset, SnapshotPiece};
use super::relocate::Addresses;
use super::{AT, CLUSTER, FROM, REMOVED, TO};
use crate::error::status;
use crate::proto;
use crate::server::listener::{Answered, Serve};
use crate::server::metrics::{Running, add};
use crate::server::route::{Collect, Unary, unknown};

pub struct PeerServer {
    store: Arc<Store>,
    /// Cancelled when streams must end.
    stopping: CancellationToken,
    /// One snapshot comes at a time.
    receiver: Mutex<Receiver>,
    addresses: Option<Arc<Addresses>>,
    /// Empty until the embedding program sets a list.
    pub revocations: Arc<Gate>,
}

/// Responds to a peer whose certificate is revoked. Only a removed member's can be, and this response stops it.
pub(crate) struct Revoked;

impl Serve for Revoked {
    fn answer(self: Arc<Self>, _: Request<Incoming>, _: Option<Arc<str>>) -> Answered {
        std::future::ready(Ok(Status::failed_precondition(REMOVED).into_http())).boxed()
    }

    fn is_long(&self, _: &str) -> bool {
        true
    }

    fn end_streams(&self) {}
}

/// How long the next piece of a snapshot may take: another leader may want to send its own.
const PIECE: Duration = Duration::from_secs(30);
/// Larger messages are refused, in bytes: one of raft's has a request's data more than it wants at most.
const LARGEST: usize = 128 << 20;

fn grpc<M, N>() -> Grpc<ProstCodec<N, M>>
where
    M: Message + Default + Send + 'static,
    N: Message + Send + 'static,
{
    Grpc::new(ProstCodec::default()).max_decoding_message_size(LARGEST).max_encoding_message_size(usize::MAX)
}

impl Serve for PeerServer {
    fn answer(self: Arc<Self>, request: Request<Incoming>, _: Option<Arc<str>>) -> Answered {
        self.route(request).boxed()
    }

    /// Nothing may hold up raft's messages.
    fn is_long(&self, _: &str) -> bool {
        true
    }

    fn end_streams(&self) {
        self.stopping.cancel();
    }

    fn revocations(&self) -> Option<&Arc<Gate>> {
        Some(&self.revocations)
    }
}

impl PeerServer {
    pub fn new(store: Arc<Store>) -> Arc<PeerServer> {
        Self::with_addresses(store, None)
    }

    /// As [`PeerServer::new`], and records the addresses that members announce. Pass [`super::Membership::addresses`].
    pub fn with_addresses(store: Arc<Store>, addresses: Option<Arc<Addresses>>) -> Arc<PeerServer> {
        let receiver = Mutex::new(store.receiver());
        Arc::new(PeerServer {
            store,
            stopping: CancellationToken::new(),
            receiver,
            addresses,
            revocations: Arc::default(),
        })
    }

    /// Answers a request of another member, or of one that is to be.
    async fn route(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let path = request.uri().path().to_owned();
        if path == "/cox.Peer/Members" {
            return Ok(grpc().unary(Unary(|_: Nothing| std::future::ready(Ok(self.members()))), request).await);
        }
        let from = match self.check(&MetadataMap::from_headers(request.headers().clone())) {
            Ok(from) => from,
            Err(refusal) => return Ok(refusal.into_http()),
        };
        if let Some(addresses) = &self.addresses
            && let Some(url) = request.headers().get(AT).and_then(|url| url.to_str().ok())
            && let Some(member) = self.store.states().borrow().cluster.members.get(&from)
        {
            addresses.learn(member, url);
        }
        let server = self.clone();
        Ok(match path.as_str() {
            "/cox.Peer/Letters" => {
                let take = Collect(move |letters| server.clone().letters(from, letters));
                grpc::<Letter, Nothing>().client_streaming(take, request).await
            }
            "/cox.Peer/Ask" => grpc().unary(Unary(move |ask| server.clone().ask(ask)), request).await,
            "/cox.Peer/Begin" => grpc().unary(Unary(move |name| server.clone().begin(name)), request).await,
            "/cox.Peer/Snapshot" => {
                let take = Collect(move |pieces| server.clone().snapshot(from, pieces));
                grpc::<SnapshotPiece, Nothing>().client_streaming(take, request).await
            }
            _ => unknown("cox.Peer", &path),
        })
    }

    /// The sender, if it is of this cluster and means this member.
    fn check(&self, headers: &MetadataMap) -> Result<u64, Status> {
        let id = |name| headers.get(name).and_then(|id| id.to_str().ok()).and_then(|id| id.parse::<u64>().ok());
        let ids = self.store.ids();
        // First of all: who was given up when this cluster began anew still names the one before.
        let from = id(FROM).filter(|from| !self.store.states().borrow().cluster.removed.contains(from));
        let from = from.ok_or_else(|| Status::failed_precondition(REMOVED))?;
        if id(CLUSTER) != Some(ids.cluster) || id(TO) != Some(ids.member) {
            return Err(Status::failed_precondition("etcdserver: cluster ID mismatch"));
        }
        Ok(from)
    }

    fn members(&self) -> Roster {
        let state = self.store.states().borrow().clone();
        let members = state.cluster.members.values().map(|member| proto::Member {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: member.client_urls.clone(),
            is_learner: state.cluster.is_learner(member.id),
        });
        let removed = state.cluster.removed.iter().copied().collect();
        let slow_disk_ms = self.store.log_times().latency.slow().map(|took| took.as_millis() as u64);
        Roster { cluster: self.store.ids().cluster, members: members.collect(), removed, slow_disk_ms }
    }

    async fn letters(self: Arc<Self>, from: u64, mut letters: Streaming<Letter>) -> Result<Nothing, Status> {
        let traffic = self.store.members().with(from);
        let _open = Running::new(&traffic.streams);
        let ended = loop {
            let Some(letter) = self.stopping.run_until_cancelled(letters.next()).await.flatten() else { break Ok(()) };
            let taken = letter.and_then(|Letter { message }| {
                let letter = parse_message(&message).map_err(status)?;
                traffic.arrives(&letter, message.len());
                self.store.receive(letter).map_err(status)
            });
            if let Err(error) = taken {
                add(&traffic.received_failures, 1);
                break Err(error);
            }
        };
        add(&traffic.disconnected, 1);
        ended.map(|()| Nothing {})
    }

    async fn ask(self: Arc<Self>, ask: Ask) -> Result<Reply, Status> {
        let question = messages::decode(ask).map_err(status)?;
        if self.store.standing().leader() != self.store.ids().member {
            return Err(status(Error::NoLeader));
        }
        self.store.answer(question).await.map(|number| Reply { number }).map_err(status)
    }

    async fn begin(self: Arc<Self>, name: SnapshotName) -> Result<SnapshotOffset, Status> {
        let offset = self.receiver.lock().await.begin(name.index, name.term).map_err(status)?;
        Ok(SnapshotOffset { offset })
    }

    async fn snapshot(self: Arc<Self>, from: u64, mut pieces: Streaming<SnapshotPiece>) -> Result<Nothing, Status> {
        let mut receiver = self.receiver.lock().await;
        let traffic = self.store.members().with(from);
        let transfer = traffic.received_snapshots.begin();
        while let Some(piece) =
            timeout(PIECE, pieces.next()).await.map_err(|_| Status::aborted("no snapshot chunk was received"))?
        {
            let SnapshotPiece { piece, message } = piece?;
            if message.is_empty() {
                receiver.take(&piece).map_err(status)?;
                continue;
            }
            let message = parse_message(&message).map_err(status)?;
            // It reads all that has arrived.
            let received = tokio::task::block_in_place(|| receiver.finish()).map_err(status)?;
            self.store.install(message, received).await.map_err(status)?;
            transfer.arrived();
            return Ok(Nothing {});
        }
        Err(Status::aborted("the snapshot stream ended early"))
    }
}
