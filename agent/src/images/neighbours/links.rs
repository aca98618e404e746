//! Links: connections between two nodes for the replication of volumes (`volumes::standby`).
//!
//! They share the port and the mutual TLS of the image distribution. A connection becomes a link if its first
//! message, a `BlobRequest`, has a `standby_unit`: the name of the group of volumes that is replicated.

use std::io;
use std::pin::Pin;

use futures::stream::BoxStream;
use futures::{Sink, SinkExt, StreamExt, TryStreamExt};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tonic::codegen::Bytes;
use wharf_identity::secure_node_connection;
use wharf_proto::v1::BlobRequest;

use super::NodeNeighbours;
use super::transfer::split_into_frames;

/// Messages to and from another node, whose identity is known.
pub(crate) struct NodeLink {
    pub(crate) sink: Pin<Box<dyn Sink<Bytes, Error = io::Error> + Send>>,
    pub(crate) stream: BoxStream<'static, io::Result<Bytes>>,
}

/// Receives an incoming link. The arguments are the id of the node that has opened it, the `standby_unit` of
/// its request, and the link.
pub(super) type LinkHandler = Box<dyn Fn(&str, &str, NodeLink) + Send + Sync>;

impl NodeLink {
    pub(super) fn new<T: AsyncRead + AsyncWrite + Send + 'static>(
        frames: Framed<T, LengthDelimitedCodec>,
    ) -> Self {
        let (sink, stream) = frames.split::<Bytes>();
        NodeLink { sink: Box::pin(sink), stream: stream.map_ok(Bytes::from).boxed() }
    }
}

impl NodeNeighbours {
    /// Returns the port for other nodes; 0 if there is none.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Passes all links that other nodes open to `handler`, which authorizes the other node.
    pub(crate) fn accept_links(&self, handler: LinkHandler) {
        // Cannot fail, because the agent calls this function only once.
        let _ = self.link_handler.set(handler);
    }

    /// Opens a link to the port of the node with this id.
    pub(crate) async fn open_link(&self, node: String, address: &str, unit: &str) -> io::Result<NodeLink> {
        let tcp = TcpStream::connect(address).await?;
        let connection = secure_node_connection(tcp, node, self.credentials.clone()).await?;
        let mut link = NodeLink::new(split_into_frames(connection));
        let request = BlobRequest { standby_unit: unit.to_owned(), ..BlobRequest::default() };
        link.sink.send(request.encode_to_vec().into()).await?;
        Ok(link)
    }
}
