//! The gRPC service for other controllers.

use std::{sync::Arc, time::Instant};

use tonic::{Request, Response, Status, Streaming};

use super::compatibility::check_controller;
use crate::{
    access::gate::Caller,
    base::clock,
    core::Core,
    peers::transport::{MAX_GRPC_MESSAGE_BYTES, Peers},
    raft::PeerError,
};
use wharf_model::ids::ControllerId;
use wharf_proto::v1::{
    Greeting, RaftEnd, RaftMessages, SnapshotChunk,
    raft_api_server::{RaftApi, RaftApiServer},
};

/// Passes messages and snapshots from peers to the replica, and answers their status requests.
pub struct RaftService {
    core: Arc<Core>,
}

impl RaftService {
    /// Creates the gRPC service.
    #[must_use]
    pub fn server(core: Arc<Core>) -> RaftApiServer<Self> {
        RaftApiServer::new(RaftService { core }).max_decoding_message_size(MAX_GRPC_MESSAGE_BYTES)
    }

    /// Returns the id in the sender's certificate. Rejects controllers that were removed from the cluster.
    fn sender<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let peer = Caller::from_extensions(request)?.peer().and_then(|peer| peer.identity());
        let id: Option<ControllerId> = peer.and_then(|identity| identity.id.parse().ok());
        let id =
            id.ok_or_else(|| Status::permission_denied("the certificate does not belong to a controller"))?;
        // A sender outside the Raft group is either removed or still joining. Only the former is rejected.
        if !self.core.raft.status().borrow().has_member(id.0) {
            self.core.peers.reject_removed(id)?;
        }
        Ok(id.0)
    }

    /// Returns the id of the controller that opens a stream. Also rejects controllers that are too old.
    fn admit_stream<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let from = self.sender(request)?;
        check_controller(Peers::read_level(request.metadata()).0.into())?;
        Ok(from)
    }
}

#[tonic::async_trait]
impl RaftApi for RaftService {
    async fn exchange(&self, request: Request<Streaming<RaftMessages>>) -> Result<Response<RaftEnd>, Status> {
        let from = self.admit_stream(&request)?;
        // The sender counts as connected until this guard is dropped.
        let _stream_guard = self.core.peers.register_stream(from, request.metadata());
        let mut stream = request.into_inner();
        loop {
            let next = tokio::select! {
                next = stream.message() => next?,
                // The peer keeps the stream open, which would prevent this controller from stopping.
                () = self.core.stopping.cancelled() => return Err(Status::unavailable("this controller is stopping")),
            };
            let Some(batch) = next else { return Ok(Response::new(RaftEnd {})) };
            for message in batch.messages {
                self.core.raft.step(from, &message).await.map_err(|error| to_status(from, &error))?;
            }
        }
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<RaftEnd>, Status> {
        let from = self.admit_stream(&request)?;
        let mut stream = request.into_inner();
        while let Some(chunk) = stream.message().await? {
            self.core
                .raft
                .receive_snapshot_chunk(from, chunk.data)
                .await
                .map_err(|error| to_status(from, &error))?;
        }
        Ok(Response::new(RaftEnd {}))
    }

    /// Returns this controller's status report to a peer, which requests it every second (see
    /// [`crate::peers::status`]).
    async fn greet(&self, request: Request<Greeting>) -> Result<Response<Greeting>, Status> {
        let from = self.sender(&request)?;
        let now = Instant::now();
        let core = &self.core;
        core.peer_search.record_call(from, request.into_inner().address, now);
        let status = core.raft.status().borrow().clone();
        // How long this controller's last period without a leader lasted, and how long ago that was.
        let (leaderless_time, leaderless_age) = core.leader_timeout.find_last_outage().unwrap_or_default();
        Ok(Response::new(Greeting {
            id: core.id.0,
            leaderless_time: clock::millis(leaderless_time),
            leaderless_age: clock::millis(leaderless_age),
            address: core.advertise.clone(),
            peer_addresses: core.peer_search.list_callers(now).collect(),
            ..core.peer_statuses.own_status(clock::now(), &status, now)
        }))
    }
}

fn to_status(from: u64, error: &PeerError) -> Status {
    match error {
        PeerError::Stopped => Status::unavailable(error.to_string()),
        PeerError::Message(_) | PeerError::Chunk(_) => {
            tracing::warn!(controller = %ControllerId(from), %error, "rejected a message from a controller");
            Status::invalid_argument(error.to_string())
        }
    }
}
