//! Serves the stream of a session, in both directions: a node's agent reports to the leader, and receives the
//! tasks, secrets and settings for its node.

use std::{pin::pin, time::Duration};

use tokio::sync::{SemaphorePermit, mpsc};
use tonic::{Status, Streaming, metadata::MetadataValue};

use super::{
    super::decide::dispatcher::{EndReason, SessionKey, SessionRefusal},
    sessions::{SessionSignals, Sessions},
};
use wharf_cluster::ids::NodeId;
use wharf_identity::TcpMonitor;
use wharf_proto::{
    NODE_REMOVED_HEADER,
    convert::parse_file_kind,
    v1::{
        AgentMessage, ControllerMessage, Hello, OpenStream, Registries, agent_message::Message,
        controller_message::Message as OutgoingMessage,
    },
};

/// The session's agent has closed its stream.
struct Disconnected;

/// Messages to a session's agent.
pub(super) type Outgoing = mpsc::Sender<Result<ControllerMessage, Status>>;

/// Interval at which an agent whose reports have to wait is marked as alive.
const ALIVE_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between attempts to open a session while it is unclear whether another agent of the same node
/// responds.
const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Largest number of messages that `DispatcherState::take_answers` returns.
const MAX_ANSWERS: usize = 4;

impl Sessions {
    /// Serves a session until the agent or this controller ends it.
    ///
    /// # Errors
    /// Returns the status that ends the agent's stream. It is `Ok` when the agent has disconnected, or has to
    /// connect to another controller.
    pub async fn serve_session(
        &self,
        node: NodeId,
        connection: TcpMonitor,
        hello: Hello,
        inbound: Streaming<AgentMessage>,
        outgoing: mpsc::Sender<Result<ControllerMessage, Status>>,
    ) -> Result<(), Status> {
        let opened = loop {
            let opened: Result<_, SessionRefusal> = self.with_dispatcher(|dispatcher, state, now| {
                let key = dispatcher.open_session(node, hello.clone(), state, now)?;
                Ok((key, self.add_session(key, connection.clone())))
            });
            if !matches!(opened, Err(SessionRefusal::Undecided)) {
                break opened;
            }
            tokio::select! {
                () = tokio::time::sleep(OPEN_RETRY_INTERVAL) => {}
                () = outgoing.closed() => return Ok(()),
            }
        };
        let (key, session) = match opened {
            Ok(opened) => opened,
            // "This node was removed" is only sent if the latest state confirms it. This controller may have
            // been replaced as the leader without noticing. Without the latest state, the agent has to try
            // another controller.
            Err(refusal) if refusal.needs_confirmation() => {
                let confirmed = self.core.read_latest().await.ok();
                let refusal = refusal.confirm(confirmed.as_ref().map(|view| &*view.state));
                return convert_refusal(&refusal).map_err(|status| self.mark_removal(node, status));
            }
            Err(refusal) => return convert_refusal(&refusal),
        };
        let result = tokio::select! {
            reason = session.wait_for_end() => match reason {
                EndReason::Deposed => Ok(()),
                EndReason::Removed => {
                    convert_refusal(&SessionRefusal::Removed(node)).map_err(|status| self.mark_removal(node, status))
                }
                EndReason::Replaced => Err(Status::aborted("another session of this node has started")),
                EndReason::TimedOut => Err(Status::unavailable("no heartbeat arrived in time: start a new session")),
            },
            read = self.read(key, inbound) => read.or_else(|refusal| convert_refusal(&refusal)),
            _ = self.write(key, &session, &outgoing) => Ok(()),
        };
        self.close_session(key);
        result
    }

    /// Tells an agent to stop serving, if the state records the removal of its node.
    fn mark_removal(&self, node: NodeId, mut refusal: Status) -> Status {
        if let Some(removed) = self.core.published.state().find_removed_node(node) {
            for feature in self.features {
                feature.on_removed_node_refused(&self.core, removed);
            }
            refusal.metadata_mut().insert(NODE_REMOVED_HEADER, MetadataValue::from_static("yes"));
        }
        refusal
    }

    /// Handles the agent's messages until its stream ends.
    async fn read(
        &self,
        key: SessionKey,
        mut inbound: Streaming<AgentMessage>,
    ) -> Result<(), SessionRefusal> {
        // A broken stream counts as ended, because the agent connects again.
        while let Ok(Some(message)) = inbound.message().await {
            // A newer agent may send a kind of message that this version does not know.
            let Some(message) = message.message else {
                self.with_dispatcher(|dispatcher, _, now| dispatcher.mark_alive(key, now));
                continue;
            };
            if matches!(message, Message::Reports(_)) {
                self.wait_for_capacity(key).await;
            }
            let remaining = self
                .features
                .iter()
                .try_fold(message, |message, feature| feature.intercept_message(self, key, message));
            if let Some(message) = remaining {
                self.with_dispatcher(|dispatcher, _, now| dispatcher.handle_message(key, message, now))?;
            }
        }
        Ok(())
    }

    /// Backpressure: waits until the queue takes more reports. The agent counts as alive meanwhile, because
    /// it is this controller that is slow.
    async fn wait_for_capacity(&self, key: SessionKey) {
        loop {
            // Enabled before the check, so that no notification in between is missed.
            let mut reports_applied = pin!(self.reports_applied.notified());
            reports_applied.as_mut().enable();
            let has_capacity = self.with_dispatcher(|dispatcher, _, now| {
                dispatcher.mark_alive(key, now);
                dispatcher.has_capacity()
            });
            if has_capacity {
                return;
            }
            // The result does not matter, because the loop checks again.
            let _ = tokio::time::timeout(ALIVE_INTERVAL, reports_applied).await;
        }
    }

    /// Sends the session's messages until the agent has disconnected.
    async fn write(
        &self,
        key: SessionKey,
        session: &SessionSignals,
        outgoing: &Outgoing,
    ) -> Result<(), Disconnected> {
        let mut load_query = self.watch_load_query();
        loop {
            if self.send_answers(key, outgoing).await? {
                let permit = self.wait_for_permit(key, session, outgoing).await?;
                let messages =
                    self.with_dispatcher(|dispatcher, state, _| dispatcher.take_messages(key, state));
                // An agent that reads slowly must not keep the permit.
                drop(permit);
                self.send(messages, outgoing).await?;
            }
            tokio::select! {
                () = session.messages_due.notified() => {}
                Ok(()) = load_query.changed() => {
                    let query = load_query.borrow_and_update().clone();
                    self.send(vec![OutgoingMessage::LoadQuery(query)], outgoing).await?;
                }
                () = outgoing.closed() => return Err(Disconnected),
            }
        }
    }

    /// Sends the messages that need no permit. Returns whether other messages are waiting.
    async fn send_answers(&self, key: SessionKey, outgoing: &Outgoing) -> Result<bool, Disconnected> {
        let (answers, has_others) = self.with_dispatcher(|dispatcher, state, _| {
            (dispatcher.take_answers(key, state), dispatcher.has_messages(key))
        });
        self.send(answers, outgoing).await?;
        Ok(has_others)
    }

    /// Waits for a permit to build the session's messages, and sends acknowledgements meanwhile. One change
    /// can concern thousands of sessions. If all of their tasks were runnable at once, Raft's messages would
    /// wait for longer than the election timeout.
    async fn wait_for_permit(
        &self,
        key: SessionKey,
        session: &SessionSignals,
        outgoing: &Outgoing,
    ) -> Result<SemaphorePermit<'_>, Disconnected> {
        let mut next_permit = pin!(self.build_permits.acquire());
        let permit = loop {
            tokio::select! {
                biased;
                permit = &mut next_permit => break permit.map_err(|_| Disconnected)?,
                // Sends only if that cannot block. A blocked session could be granted the permit, and would
                // then keep it from others.
                () = session.messages_due.notified() => {
                    if outgoing.capacity() >= MAX_ANSWERS {
                        self.send_answers(key, outgoing).await?;
                    }
                }
            }
        };
        tokio::task::yield_now().await;
        Ok(permit)
    }

    async fn send(&self, messages: Vec<OutgoingMessage>, outgoing: &Outgoing) -> Result<(), Disconnected> {
        for message in messages {
            let Some(message) = self.decrypt(message) else { continue };
            outgoing
                .send(Ok(ControllerMessage { message: Some(message) }))
                .await
                .map_err(|_| Disconnected)?;
        }
        Ok(())
    }
}

impl Sessions {
    /// Decrypts the secrets in a message to an agent. Registry logins that cannot be decrypted are left out
    /// of the message. Returns `None` if a secret file cannot be decrypted. The agent gets both once this
    /// controller has the key, because everything is sent again then.
    fn decrypt(&self, mut message: OutgoingMessage) -> Option<OutgoingMessage> {
        if let OutgoingMessage::Registries(Registries { logins, .. })
        | OutgoingMessage::OpenStream(OpenStream { logins, .. }) = &mut message
            && !logins.is_empty()
        {
            self.core.vault.decrypt_logins(&self.core.published.state(), logins);
        }
        if let OutgoingMessage::ProxyNews(news) = &mut message {
            self.core.vault.decrypt_site_keys(&self.core.published.state(), &mut news.certificates);
            self.core.vault.decrypt_proxy_files(&self.core.published.state(), &mut news.files);
        }
        let OutgoingMessage::File(mut file) = message else { return Some(message) };
        let decrypted = parse_file_kind(&file.kind).map_err(Status::from).and_then(|kind| {
            let state = self.core.published.state();
            self.core.vault.decode_content(&state, kind, &file.name, &file.version, &file.data)
        });
        match decrypted {
            Ok(plain) => {
                file.data = plain.into();
                Some(OutgoingMessage::File(file))
            }
            Err(status) => {
                tracing::warn!(
                    secret = file.name,
                    reason = status.message(),
                    "cannot decrypt a secret, so it is not sent"
                );
                None
            }
        }
    }
}

/// Returns how the agent's stream ends after a refusal. Without an error, the agent tries another controller.
fn convert_refusal(refusal: &SessionRefusal) -> Result<(), Status> {
    match refusal {
        SessionRefusal::Deposed | SessionRefusal::Undecided => Ok(()),
        SessionRefusal::Duplicate(_) => Err(Status::already_exists(refusal.to_string())),
        SessionRefusal::Removed(_) => Err(Status::permission_denied(refusal.to_string())),
        SessionRefusal::AddressLost(_) => Err(Status::failed_precondition(refusal.to_string())),
        SessionRefusal::Invalid(_) => Err(Status::invalid_argument(refusal.to_string())),
    }
}
