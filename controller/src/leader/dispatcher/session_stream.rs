//! Serves the stream of a session, in both directions: a node's agent reports to the leader, and receives the
//! tasks, secrets and settings for its node.
//!
//! The dispatcher's state, which `with_dispatcher` locks, decides what is sent. It has two kinds of messages:
//!
//! * *Answers* are the welcome, heartbeat settings and acknowledgements. They are cheap, and the agent ends
//!   its session if they are late. So they are sent at once.
//! * All other messages, such as assignments, can be expensive to build. So a session builds them only while
//!   it holds a permit of the semaphore `build_permits`.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use tokio::sync::{SemaphorePermit, mpsc};
use tonic::{Status, Streaming, metadata::MetadataValue};

use super::{
    super::decide::dispatcher::{EndReason, SessionKey, SessionRefusal, confine_message},
    sessions::{SessionSignals, Sessions},
};
use crate::core::Core;
use wharf_identity::TcpMonitor;
use wharf_model::ids::{NodeId, TaskId};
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
        // `Undecided` means that the node has a session of another process, which may still be alive. The
        // attempt is repeated until the dispatcher knows.
        let opened = loop {
            let attempt: Result<_, SessionRefusal> = self.with_dispatcher(|dispatcher, state, now| {
                let key = dispatcher.open_session(node, hello.clone(), state, now)?;
                Ok((key, self.add_session(key, connection.clone())))
            });
            if !matches!(attempt, Err(SessionRefusal::Undecided)) {
                break attempt;
            }
            tokio::select! {
                () = tokio::time::sleep(OPEN_RETRY_INTERVAL) => {}
                () = outgoing.closed() => return Ok(()),
            }
        };
        let (key, session) = match opened {
            Ok(opened) => opened,
            Err(refusal) => return self.refuse_session(node, refusal).await,
        };
        let result = tokio::select! {
            reason = session.wait_for_end() => match reason {
                // This controller is no longer the leader.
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

    /// Returns how the stream of an agent ends whose session could not be opened.
    async fn refuse_session(&self, node: NodeId, refusal: SessionRefusal) -> Result<(), Status> {
        if !refusal.needs_confirmation() {
            return convert_refusal(&refusal);
        }
        // The refusal says that the node was removed. But this controller may have been replaced as the
        // leader without noticing, and the node may have joined since. So the latest committed state has to
        // confirm the removal. If that state cannot be read or contains the node, `confirm` returns
        // `Deposed`, and the agent tries another controller.
        let latest = self.core.read_latest().await.ok();
        let refusal = refusal.confirm(latest.as_ref().map(|view| &*view.state));
        convert_refusal(&refusal).map_err(|status| self.mark_removal(node, status))
    }

    /// Adds a header to `refusal` that tells the agent to stop serving, if the state records the removal of
    /// its node. Without such a record, `refusal` is returned unchanged: the node may be missing only because
    /// the cluster was restored from an older backup.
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
            let Some(mut message) = message.message else {
                self.with_dispatcher(|dispatcher, _, now| dispatcher.mark_alive(key, now));
                continue;
            };
            if matches!(message, Message::Reports(_)) {
                self.wait_for_capacity(key).await;
            }
            confine_message(&self.core.published.state(), key.node, &mut message);
            mask_secrets(&self.core, &mut message);
            // Each feature of the controller may consume the message. The dispatcher handles it if no feature
            // does.
            let unconsumed = self
                .features
                .iter()
                .try_fold(message, |message, feature| feature.intercept_message(self, key, message));
            if let Some(message) = unconsumed {
                self.with_dispatcher(|dispatcher, _, now| dispatcher.handle_message(key, message, now))?;
            }
        }
        Ok(())
    }

    /// Backpressure: waits until the dispatcher's queue accepts more task reports. The agent's heartbeats are
    /// not read meanwhile, so it is marked as alive here: the delay is this controller's fault.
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
        // The load query lists the autoscaled services whose load the agent has to report.
        let mut load_query = self.watch_load_query();
        loop {
            let has_other_messages = self.send_answers(key, outgoing).await?;
            if has_other_messages {
                let permit = self.wait_for_permit(key, session, outgoing).await?;
                let messages =
                    self.with_dispatcher(|dispatcher, state, _| dispatcher.take_messages(key, state));
                // Released before sending, so that an agent that reads slowly does not hold up other
                // sessions.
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

    /// Sends the answers, which need no permit. Returns whether other messages are waiting.
    async fn send_answers(&self, key: SessionKey, outgoing: &Outgoing) -> Result<bool, Disconnected> {
        let (answers, has_others) = self.with_dispatcher(|dispatcher, state, _| {
            (dispatcher.take_answers(key, state), dispatcher.has_messages(key))
        });
        self.send(answers, outgoing).await?;
        Ok(has_others)
    }

    /// Waits for a permit to build the session's messages, and sends answers meanwhile.
    ///
    /// One change can concern thousands of sessions. If all of their tokio tasks were runnable at once,
    /// Raft's messages would wait for longer than the election timeout.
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
                // Answers are sent only if all of them fit into the channel. A session that is blocked in
                // sending could be granted the permit, and would then keep it from other sessions.
                () = session.messages_due.notified() => {
                    if outgoing.capacity() >= MAX_ANSWERS {
                        self.send_answers(key, outgoing).await?;
                    }
                }
            }
        };
        // Lets other tokio tasks run while the permit is held. So only a few sessions build their messages in
        // each round of the runtime.
        tokio::task::yield_now().await;
        Ok(permit)
    }

    /// Decrypts the secrets in `messages`, and sends the messages to the agent.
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

    /// Decrypts the secrets in a message to an agent: registry logins, the keys and files of the proxy, or
    /// the content of a secret file.
    ///
    /// Registry logins that cannot be decrypted are left out of the message. If a secret file cannot be
    /// decrypted, the result is `None`. The agent receives these logins and files later: when this controller
    /// gets the key, `obtain_key` in `leader/vault.rs` makes all sessions send everything again.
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
        SessionRefusal::AddressLost(_) | SessionRefusal::PluginsMissing(_) => {
            Err(Status::failed_precondition(refusal.to_string()))
        }
        SessionRefusal::Invalid(_) => Err(Status::invalid_argument(refusal.to_string())),
    }
}

/// Masks secret values in the reasons of tasks, which quote the output of steps, hooks and health checks.
fn mask_secrets(core: &Core, message: &mut Message) {
    let Message::Reports(batch) = message else { return };
    let state = core.published.state();
    let mut by_service = BTreeMap::new();
    for report in batch.reports.iter_mut().filter(|report| !report.message.is_empty()) {
        let Some(task) = report.task.parse::<TaskId>().ok().and_then(|id| state.task(id)) else { continue };
        let collect = || core.vault.collect_secrets(&state, task.id, /* stack */ "");
        report.message = by_service.entry(task.service).or_insert_with(collect).mask(&report.message);
    }
}
