//! Server side of the peer-to-peer distribution of images: sends blobs to other nodes.
//!
//! A node connects with mutual TLS and sends one `BlobRequest`. The request must contain a ticket, with which
//! the leader has authorized the requesting node to read this blob. For a node that cannot reach the port,
//! the leader requests the blob and relays it. The port also accepts the connections that replicate volumes,
//! which are called links (`links.rs`).

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{SinkExt, StreamExt, TryStreamExt};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use wharf_identity::{
    CredentialsCell, Protocols, Role, ServerStream, TlsIncoming, server_config, tls_incoming_of_member,
};
use wharf_image::{BlobChunks, ImageName};
use wharf_proto::neighbours::is_valid_ticket;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{BlobRequest, StreamData};

use super::NodeNeighbours;
use super::transfer::split_into_frames;
use crate::error::format_error;

/// Largest number of blobs that are sent at once.
const MAX_TRANSFERS: usize = 128;
/// Longest time until a node has sent its request, or has taken a part of the blob.
const READER_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens the port for other nodes. Returns `None` if it is 0 or cannot be opened.
pub(super) fn listen(port: u16, credentials: &CredentialsCell) -> Option<TlsIncoming> {
    if port == 0 {
        return None;
    }
    let open = || -> Result<TlsIncoming> {
        // The first address includes IPv4. The second is for machines without IPv6.
        let addresses = [
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
        ];
        let listener = std::net::TcpListener::bind(&addresses[..])?;
        listener.set_nonblocking(true)?;
        // Nodes name no protocol in their handshake, so the choice has no effect.
        let config = server_config(credentials, Protocols::Http1)?;
        Ok(tls_incoming_of_member(TcpListener::from_std(listener)?, config, Some(credentials.clone())))
    };
    match open() {
        Ok(incoming) => Some(incoming),
        Err(error) => {
            tracing::warn!(
                port,
                error = format_error(&error),
                "cannot listen for other nodes, so they ask the registry for this node's images; choose another --image-port"
            );
            None
        }
    }
}

impl NodeNeighbours {
    /// Answers all connections to the port.
    pub(super) async fn serve(self: Arc<Self>, mut incoming: TlsIncoming) {
        let transfers = Arc::new(Semaphore::new(MAX_TRANSFERS));
        while let Some(Ok(connection)) = incoming.next().await {
            let neighbours = self.clone();
            let transfers = transfers.clone();
            tokio::spawn(async move {
                let remote = connection.peer().remote_addr();
                if let Err(error) = neighbours.answer(connection, &transfers).await {
                    tracing::debug!(%remote, error = format_error(&error), "a blob was not sent to another node");
                }
            });
        }
    }

    /// Serves one connection of another agent: sends the requested blob, or hands a link to its handler.
    async fn answer(&self, connection: ServerStream, transfers: &Semaphore) -> Result<()> {
        let reader = connection.peer().require(&[Role::Agent])?.id.clone();
        let mut frames = split_into_frames(connection);
        let request = timeout(READER_TIMEOUT, frames.next()).await?.context("it has sent no request")??;
        let request = BlobRequest::decode(&request[..])?;
        // A request that names a group of volumes opens a link. It needs no ticket, because the handler
        // authorizes the other node itself.
        if let Some(handler) = self.link_handler.get()
            && !request.standby_unit.is_empty()
        {
            handler(&reader, &request.standby_unit, super::NodeLink::new(frames));
            return Ok(());
        }
        let blob = request.blob.as_ref().context("the request names no blob")?;
        ensure!(is_valid_ticket(&self.ticket_key, &reader, blob, &request.ticket), "the ticket is not valid");
        let _permit = timeout(READER_TIMEOUT, transfers.acquire()).await??;
        let mut chunks = self.read_blob(&request).await?;
        while let Some(chunk) = chunks.try_next().await? {
            timeout(READER_TIMEOUT, frames.send(chunk)).await??;
        }
        Ok(timeout(READER_TIMEOUT, frames.into_inner().shutdown()).await??)
    }

    /// Sends a blob in a stream that the leader has requested for another node. The ticket is not checked,
    /// because the request comes from the leader itself.
    pub(crate) async fn send_to_leader(
        &self,
        request: &BlobRequest,
        sender: &mpsc::Sender<StreamData>,
    ) -> Result<()> {
        let mut chunks = self.read_blob(request).await?;
        while let Some(chunk) = chunks.try_next().await? {
            if sender.send(StreamData { data: Some(Data::Bytes(chunk)) }).await.is_err() {
                // The other node no longer waits.
                break;
            }
        }
        Ok(())
    }

    /// Returns the requested bytes. If the request is a complaint that the blob was damaged, verifies the
    /// stored blob instead, and returns no bytes.
    async fn read_blob(&self, request: &BlobRequest) -> Result<BlobChunks> {
        let blob = request.blob.as_ref().context("the request names no blob")?;
        let name: ImageName = blob.image.parse()?;
        let target = blob.target.parse()?;
        let digest = blob.digest.parse()?;
        if request.is_complaint {
            if self.images.remove_if_damaged(&name, target, digest).await? {
                tracing::warn!(
                    image = blob.image,
                    blob = blob.digest,
                    "deleted a damaged blob; check this machine's disk"
                );
            }
            return Ok(futures::stream::empty().boxed());
        }
        let chunks = self.images.read_offered(&name, target, digest, request.offset);
        chunks.context("this node does not have the blob any more")
    }
}
