//! The agent's side of the session protocol: the handshake, heartbeats, the order of assignments, and task
//! reports. It knows nothing about containers, so the simulated nodes of benchmarks use it, too.
//!
//! [`Exchange::open`] sends `Hello` and waits for `Welcome`. The caller then alternates between
//! [`Exchange::wait`], which is cancel-safe and so can be a branch of `select!`, and [`Exchange::handle`],
//! which is not.
//!
//! Only one batch of task reports is in flight at a time. The next batch is sent after the controller has
//! acknowledged the previous one with `ReportsTaken`.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use wharf_proto::network_packing::unpack;
use wharf_proto::v1::agent_api_client::AgentApiClient;
use wharf_proto::v1::controller_message::Message;
use wharf_proto::v1::{
    AgentMessage, ControllerMessage, Hello, NetworkNews, TaskReport, TaskReports, Welcome, agent_message,
};

use super::SessionError;
use super::coalesce;
use super::heartbeat::Heartbeats;
use super::order::Position;
use crate::tasks::reports::Reports;

/// Time for a controller to answer the first message.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest message that is accepted. The full assignment of a node, or the tasks in the networks of a large
/// cluster, can be large.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Number of messages that can wait to be sent.
const MAX_QUEUED_MESSAGES: usize = 16;
/// Maximum number of task reports in one message.
const MAX_REPORTS: usize = 1000;
/// Time for which heartbeats continue while one message is being handled.
const MAX_BUSY_TIME: Duration = Duration::from_secs(60);

/// Session that a controller has accepted.
pub struct Exchange<'a> {
    /// First message of the controller.
    pub welcome: Welcome,
    /// Address from which the controller has seen the connection come.
    pub seen_address: Option<IpAddr>,
    /// Queue of the messages to the controller.
    pub to_controller: mpsc::Sender<AgentMessage>,
    inbound: Streaming<ControllerMessage>,
    /// Result of a poll of `inbound` that `coalesce_network_updates` has read ahead. `wait` returns it first.
    read_ahead: Option<Result<Option<ControllerMessage>, SessionError>>,
    reports: &'a Reports,
    /// Last change of the assignment that was accepted.
    position: Position,
    heartbeats: Heartbeats,
    last_received: Instant,
    /// Sequence number of the last message with reports.
    last_report_sequence: u64,
    /// Set unless the controller still has to acknowledge the message `last_report_sequence`. Until then, no
    /// other reports are sent.
    reports_acknowledged: bool,
}

/// Work for [`Exchange::handle`].
pub enum SessionEvent {
    /// A message has arrived.
    Received(Box<ControllerMessage>),
    /// These reports have to be sent.
    Reports(Vec<TaskReport>),
    /// A heartbeat has to be sent.
    Heartbeat,
}

/// Returns a client for the session and its streams.
pub fn create_client(channel: Channel) -> AgentApiClient<Channel> {
    AgentApiClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Adds a message to the queue of a session.
///
/// # Errors
/// If the session has ended.
pub async fn send(
    to: &mpsc::Sender<AgentMessage>,
    message: agent_message::Message,
) -> Result<(), SessionError> {
    to.send(AgentMessage { message: Some(message) }).await.map_err(|_| SessionError::Closed)
}

impl<'a> Exchange<'a> {
    /// Starts a session, in which all of `reports` will be sent.
    ///
    /// # Errors
    /// If the controller does not lead, refuses the node, or does not answer.
    pub async fn open(
        client: &mut AgentApiClient<Channel>,
        hello: Hello,
        reports: &'a Reports,
    ) -> Result<Self, SessionError> {
        let (to_controller, queue) = mpsc::channel(MAX_QUEUED_MESSAGES);
        // The generation of the assignment that the agent already has. It fences off leaders of older terms.
        let held = hello.held.unwrap_or_default();
        send(&to_controller, agent_message::Message::Hello(hello)).await?;
        let timed_out = || SessionError::Failed {
            code: Code::DeadlineExceeded,
            message: "it did not answer in time".into(),
        };
        let call = client.session(ReceiverStream::new(queue));
        let (headers, mut inbound, _) =
            timeout(WELCOME_TIMEOUT, call).await.map_err(|_| timed_out())??.into_parts();
        let welcome =
            timeout(WELCOME_TIMEOUT, receive_welcome(&mut inbound)).await.map_err(|_| timed_out())??;
        let position = Position::start(welcome.term, welcome.session, &held)?;
        let seen = headers.get(wharf_proto::SEEN_ADDRESS_HEADER);
        // Reports of the previous session may have been lost.
        reports.mark_all_unsent();
        Ok(Exchange {
            heartbeats: Heartbeats::new(welcome.heartbeat, welcome.ttl),
            welcome,
            seen_address: seen.and_then(|address| address.to_str().ok()?.parse().ok()),
            to_controller,
            inbound,
            read_ahead: None,
            reports,
            position,
            last_received: Instant::now(),
            last_report_sequence: 0,
            reports_acknowledged: true,
        })
    }

    /// Returns the time between two heartbeats.
    pub fn get_period(&self) -> Duration {
        self.heartbeats.get_period()
    }

    /// Returns the time from which the controller's next message is late. The controller answers each
    /// heartbeat, so on a distant network its messages have the same interval.
    pub(super) fn find_late_time(&self) -> Instant {
        // The margin of a quarter covers the variation of the round trip.
        self.last_received + self.get_period() + self.get_period() / 4
    }

    /// Waits for the next event. Nothing is lost if the wait is cancelled.
    ///
    /// # Errors
    /// If the session has ended, or the controller is silent for too long.
    pub async fn wait(&mut self) -> Result<SessionEvent, SessionError> {
        let timeout = self.heartbeats.timeout;
        let receive = async {
            match self.read_ahead.take() {
                Some(received) => received,
                None => self.inbound.message().await.map_err(SessionError::from),
            }
        };
        tokio::select! {
            message = receive => Ok(SessionEvent::Received(Box::new(message?.ok_or(SessionError::Closed)?))),
            reports = self.reports.take(MAX_REPORTS), if self.reports_acknowledged => Ok(SessionEvent::Reports(reports)),
            () = self.heartbeats.tick() => Ok(SessionEvent::Heartbeat),
            () = sleep_until(self.last_received + timeout) => Err(SessionError::TimedOut(timeout)),
        }
    }

    /// Handles an event from [`Exchange::wait`]: sends the reports or the heartbeat, or checks a received
    /// message and returns it for the node to apply. A returned assignment has passed the check of its order.
    ///
    /// # Errors
    /// If the session has to end.
    pub async fn handle(&mut self, event: SessionEvent) -> Result<Option<Message>, SessionError> {
        let outgoing = match event {
            SessionEvent::Received(received) => {
                self.last_received = Instant::now();
                // A kind of message that only newer versions know is decoded as `None`, and is ignored.
                let Some(message) = received.message else { return Ok(None) };
                return self.accept(message).map(Some);
            }
            SessionEvent::Reports(reports) => {
                self.last_report_sequence += 1;
                self.reports_acknowledged = false;
                agent_message::Message::Reports(TaskReports { sequence: self.last_report_sequence, reports })
            }
            SessionEvent::Heartbeat => self.heartbeats.message(&self.position),
        };
        send(&self.to_controller, outgoing).await?;
        Ok(None)
    }

    /// Merges the network updates that are already queued behind `first` into it. The first message that
    /// cannot be merged is kept for the next `wait`.
    pub(super) fn coalesce_network_updates(&mut self, first: &mut NetworkNews) {
        while self.read_ahead.is_none() {
            match self.inbound.message().now_or_never() {
                Some(Ok(Some(ControllerMessage { message: Some(Message::NetworkNews(mut next)) })))
                    if coalesce::can_add(first, &next) =>
                {
                    match unpack_update(&mut next) {
                        Ok(()) => coalesce::add(first, next),
                        // The next call of `wait` ends the session.
                        Err(error) => self.read_ahead = Some(Err(error)),
                    }
                }
                None => return,
                Some(other) => self.read_ahead = Some(other.map_err(SessionError::from)),
            }
        }
    }

    /// Updates the state of the protocol with a received message, and returns the message.
    fn accept(&mut self, mut message: Message) -> Result<Message, SessionError> {
        match &mut message {
            Message::NetworkNews(update) => unpack_update(update)?,
            Message::Full(full) => _ = self.position.accept_full(full.generation)?,
            Message::Difference(difference) => _ = self.position.accept_difference(difference.generation)?,
            Message::Pace(pace) => self.heartbeats = Heartbeats::new(pace.heartbeat, pace.ttl),
            Message::ReportsTaken(taken) => {
                self.reports_acknowledged = taken.sequence >= self.last_report_sequence;
                if self.reports_acknowledged {
                    self.reports.mark_stored();
                }
            }
            Message::Redirect(redirect) => return Err(SessionError::from_redirect(redirect.leader.clone())),
            Message::Welcome(_) => return Err(SessionError::Protocol("a second welcome")),
            _ => {}
        }
        Ok(message)
    }

    /// Runs `work`, and meanwhile sends heartbeats, so that a node with a slow disk stays connected. The
    /// heartbeats stop after `MAX_BUSY_TIME`, so that the leader declares a node down whose disk hangs.
    pub async fn keep_alive_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let busy_until = Instant::now() + MAX_BUSY_TIME;
        loop {
            tokio::select! {
                biased;
                done = &mut work => {
                    // No message was read meanwhile, so this time must not count as silence of the
                    // controller.
                    self.last_received = Instant::now();
                    return done;
                }
                () = self.heartbeats.tick(), if Instant::now() < busy_until => {
                    // The heartbeat is dropped if the queue is full, so that `work` is never blocked by the
                    // queue.
                    let message = Some(self.heartbeats.message(&self.position));
                    let _ = self.to_controller.try_send(AgentMessage { message });
                }
            }
        }
    }
}

/// Moves the packed entries of a received update to its plain lists.
fn unpack_update(update: &mut NetworkNews) -> Result<(), SessionError> {
    unpack(update).map_err(|_| SessionError::Protocol("a damaged network update"))
}

/// Receives the first message, which is a welcome if the controller leads.
async fn receive_welcome(inbound: &mut Streaming<ControllerMessage>) -> Result<Welcome, SessionError> {
    match inbound.message().await?.ok_or(SessionError::Closed)?.message {
        Some(Message::Welcome(welcome)) => Ok(welcome),
        Some(Message::Redirect(redirect)) => Err(SessionError::from_redirect(redirect.leader)),
        _ => Err(SessionError::Protocol("the first message is no welcome")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;
    use prost::{Message as _, bytes::Bytes};
    use std::ops::Range;
    use tonic_prost::ProstDecoder;
    use wharf_model::ids::TaskId;
    use wharf_proto::network_packing::{TaskChanges, pack};

    /// Returns a session in which these updates have arrived.
    fn create_exchange(reports: &Reports, updates: Vec<NetworkNews>) -> Exchange<'_> {
        let mut body = Vec::new();
        for update in updates {
            let message = ControllerMessage { message: Some(Message::NetworkNews(update)) }.encode_to_vec();
            // A frame of gRPC begins with a flag for compression, and the length.
            body.push(0);
            body.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
            body.extend(message);
        }
        let body = Full::new(Bytes::from(body));
        Exchange {
            welcome: Welcome::default(),
            seen_address: None,
            to_controller: mpsc::channel(1).0,
            inbound: Streaming::new_request(ProstDecoder::<ControllerMessage>::default(), body, None, None),
            read_ahead: None,
            reports,
            position: Position::start(1, 1, &Default::default()).unwrap(),
            heartbeats: Heartbeats::new(60_000, 60_000),
            last_received: Instant::now(),
            last_report_sequence: 0,
            reports_acknowledged: true,
        }
    }

    fn pack_gone_tasks(ids: Range<u64>) -> NetworkNews {
        let mut update = NetworkNews::default();
        pack(&mut update, &TaskChanges { reachable: Vec::new(), gone: ids.map(TaskId).collect() });
        assert!(!update.packed.is_empty());
        update
    }

    async fn receive_update(exchange: &mut Exchange<'_>) -> Result<NetworkNews, SessionError> {
        loop {
            if let event @ SessionEvent::Received(_) = exchange.wait().await?
                && let Some(Message::NetworkNews(mut update)) = exchange.handle(event).await?
            {
                exchange.coalesce_network_updates(&mut update);
                return Ok(update);
            }
        }
    }

    #[tokio::test]
    async fn packed_updates_are_merged_until_one_changes_more_than_tasks() {
        let reports = Reports::default();
        let last = NetworkNews { gone_networks: vec![7], ..pack_gone_tasks(20..30) };
        let mut exchange =
            create_exchange(&reports, vec![pack_gone_tasks(1..10), pack_gone_tasks(5..20), last]);
        for ids in [1..20, 20..30] {
            let update = receive_update(&mut exchange).await.unwrap();
            assert_eq!(update.gone_tasks, Vec::from_iter(ids.map(|id| TaskId(id).to_string())));
        }
    }

    #[tokio::test]
    async fn a_damaged_update_has_the_same_error_alone_and_behind_another() {
        let reports = Reports::default();
        let damaged = NetworkNews { packed: vec![0xff].into(), ..NetworkNews::default() };
        let alone = create_exchange(&reports, vec![damaged.clone()]);
        let mut behind = create_exchange(&reports, vec![pack_gone_tasks(1..10), damaged]);
        receive_update(&mut behind).await.unwrap();
        for mut exchange in [alone, behind] {
            let error = receive_update(&mut exchange).await.unwrap_err();
            assert!(matches!(error, SessionError::Protocol(_)), "{error}");
        }
    }
}
