//! Connection (link) on which the writer node of replicated volumes sends `StandbyFrame`s to its standby
//! node.
//!
//! The writer connects directly to the standby's port. If that fails, the leader relays the frames through
//! gRPC calls to both nodes. A relayed link expires after `RELAY_TIME`, so that the direct way is tried
//! again. Each link is for one standby unit.

use std::future::ready;
use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::{SinkExt, StreamExt, TryStreamExt};
use prost::Message;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::PollSender;
use tonic::Streaming;
use tonic::codegen::Bytes;
use wharf_model::ids::NodeId;
use wharf_proto::v1::neighbour_api_client::NeighbourApiClient;
use wharf_proto::v1::standby_frame::Frame;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{BlobChunk, OpenStandby, StandbyFrame, StreamData};
use wharf_standby::Record;

use super::store::find_stream_version;
use super::{Services, Standbys, receiver};
use crate::error::format_error;
use crate::images::NodeLink;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a message. The other node may have to write much to its disk first.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a link through the leader is replaced, by a direct one if possible.
const RELAY_TIME: Duration = Duration::from_secs(30);
/// Number of messages that wait to be sent to the leader.
const QUEUE_LENGTH: usize = 8;

/// Failure of the connection, as opposed to an error of this node's own work.
#[derive(Debug, Error)]
#[error("the connection to the other node has failed: {0}")]
pub(super) struct LinkError(String);

/// Runs one send or receive with `FRAME_TIMEOUT`.
async fn limit_time<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, LinkError> {
    let result = timeout(FRAME_TIMEOUT, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    result.map_err(|error| LinkError(error.to_string()))
}

/// The standby's answer to the start of a round.
pub(super) struct Offer {
    /// Snapshot that the standby has; empty if it has none.
    pub(super) snapshot: String,
    /// True if it has got the snapshot in the present epoch.
    pub(super) is_of_epoch: bool,
    /// Highest version of `btrfs send` that it reads.
    pub(super) stream_version: u32,
}

async fn send_message(link: &mut NodeLink, message: StandbyFrame) -> Result<()> {
    Ok(limit_time(link.sink.send(Bytes::from(message.encode_to_vec()))).await?)
}

pub(super) async fn send(link: &mut NodeLink, frame: Frame) -> Result<()> {
    send_message(link, StandbyFrame { frame: Some(frame), ..StandbyFrame::default() }).await
}

pub(super) async fn send_offer(link: &mut NodeLink, snapshot: String, is_of_epoch: bool) -> Result<()> {
    let frame = Some(Frame::Offer(snapshot));
    send_message(link, StandbyFrame { frame, stream_version: find_stream_version(), is_of_epoch }).await
}

/// Returns the next frame. An `Error` frame of the standby becomes an error.
pub(super) async fn receive(link: &mut NodeLink) -> Result<Frame> {
    receive_message(link).await?.frame.context("the other node has sent an unknown message")
}

pub(super) async fn receive_offer(link: &mut NodeLink) -> Result<Offer> {
    let StandbyFrame { frame, stream_version, is_of_epoch } = receive_message(link).await?;
    let Some(Frame::Offer(snapshot)) = frame else { bail!("the standby has sent an unexpected message") };
    Ok(Offer { snapshot, is_of_epoch, stream_version })
}

async fn receive_message(link: &mut NodeLink) -> Result<StandbyFrame> {
    let bytes =
        limit_time(link.stream.try_next()).await?.ok_or_else(|| LinkError("it was closed".to_owned()))?;
    let message = StandbyFrame::decode(bytes)?;
    if let Some(Frame::Error(reason)) = &message.frame {
        bail!("the standby refuses: {reason}");
    }
    Ok(message)
}

/// Waits for the standby's acknowledgement.
pub(super) async fn receive_done(link: &mut NodeLink) -> Result<()> {
    let Frame::Done(_) = receive(link).await? else { bail!("the standby has sent an unexpected message") };
    Ok(())
}

/// Link of a writer, which is opened when it is needed.
#[derive(Default)]
pub(super) struct WriterLink {
    link: Option<NodeLink>,
    /// Epoch and standby's address for which the link was opened. The epoch rises when the leader changes the
    /// writer or the standby.
    target: (u64, String),
    /// Time at which a relayed link is replaced; `None` for a direct link.
    expiry: Option<Instant>,
}

impl WriterLink {
    /// Returns a link to the standby of `record`. The previous link is reused, unless the target has changed
    /// or the link has expired.
    pub(super) async fn open(&mut self, services: &Services, record: &Record) -> Result<&mut NodeLink> {
        let order = record.member.order();
        let address = &record.find_writer_order().context("this node is not the writer")?.address;
        let target = (order.epoch, address.clone());
        let is_usable = self.target == target && self.expiry.is_none_or(|expiry| Instant::now() < expiry);
        // A link that is no longer usable is closed here.
        if let Some(link) = self.link.take()
            && is_usable
        {
            return Ok(self.link.insert(link));
        }
        let standby = order.standby.context("no node is the standby")?;
        let direct = services.neighbours.open_link(standby.to_string(), address, &order.unit);
        let direct =
            timeout(CONNECT_TIMEOUT, direct).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (link, expiry) = match direct {
            Ok(link) => (link, None),
            Err(error) => {
                let relayed = open_relay(&services.standbys, &order.unit).await.map_err(|relay_error| {
                    let relay_error = format_error(&relay_error);
                    anyhow::anyhow!(
                        "cannot reach the standby at {address} ({error}) or through the leader ({relay_error})"
                    )
                })?;
                (relayed, Some(Instant::now() + RELAY_TIME))
            }
        };
        self.target = target;
        self.expiry = expiry;
        Ok(self.link.insert(link))
    }

    /// Closes the link. This is necessary after an error, because a late answer would look like the answer to
    /// the next request.
    pub(super) fn close(&mut self) {
        self.link = None;
    }
}

/// Turns the two directions of a gRPC call into a link. `wrap` and `unwrap` convert between the bytes of a
/// frame and the call's messages.
fn join_call<T: Send + 'static>(
    sender: mpsc::Sender<T>,
    stream: Streaming<T>,
    wrap: fn(Bytes) -> T,
    unwrap: fn(T) -> Bytes,
) -> NodeLink {
    let sink = PollSender::new(sender).sink_map_err(|_| io::Error::other("the leader has ended the relay"));
    NodeLink {
        sink: Box::pin(sink.with(move |bytes: Bytes| ready(Ok::<T, io::Error>(wrap(bytes))))),
        stream: stream.map_ok(unwrap).map_err(|status| io::Error::other(status.message().to_owned())).boxed(),
    }
}

/// Opens a link that the leader relays to the unit's standby.
async fn open_relay(standbys: &Standbys, unit: &str) -> Result<NodeLink> {
    let channel = standbys.leader.lock().clone().context("there is no session")?;
    let (sender, queue) = mpsc::channel(QUEUE_LENGTH);
    // The first message names the unit.
    sender.send(BlobChunk { data: unit.to_owned().into() }).await?;
    let mut client = NeighbourApiClient::new(channel);
    let response = timeout(CONNECT_TIMEOUT, client.relay_standby(ReceiverStream::new(queue))).await??;
    Ok(join_call(sender, response.into_inner(), |data| BlobChunk { data }, |chunk| chunk.data))
}

impl Standbys {
    /// Serves a stream that the leader has requested, to relay a writer's link to this standby. If the unit
    /// is unknown here, this node asks the leader for its current roles instead. The leader triggers that on
    /// purpose with an empty unit.
    pub(crate) async fn answer_leader(
        &self,
        request: OpenStandby,
        sender: mpsc::Sender<StreamData>,
        stream: Streaming<StreamData>,
    ) {
        let Some(unit) = self.find(&request.unit) else { return self.sync_requested.notify_one() };
        let unwrap = |message: StreamData| match message.data {
            Some(Data::Bytes(bytes)) => bytes,
            _ => Bytes::new(),
        };
        let link = join_call(sender, stream, |bytes| StreamData { data: Some(Data::Bytes(bytes)) }, unwrap);
        receiver::answer_writer(unit, NodeId(request.caller), link).await;
    }
}
