//! Input from agents to the dispatcher: `open_session` admits or refuses an agent after its first message
//! (`Hello`), and `handle_message` checks and applies the later messages. Times are durations since a fixed
//! moment (see `dispatcher.rs`).

use std::time::Duration;

use thiserror::Error;

use super::{
    DispatcherState, EndReason, Session, SessionKey,
    duplicate_agents::{CurrentSession, Decision, describe_copy, is_other_machine},
};
use wharf_model::{
    NodeDescription, TaskState, Volume,
    ids::NodeId,
    planted_bugs::{self, Bug},
};
use wharf_proto::{
    convert::Invalid,
    v1::{Heartbeat, Hello, TaskReports, agent_message::Message},
};
use wharf_replicated::state::State;

/// Largest number of reports in one message.
const MAX_REPORTS: usize = 10_000;
/// Largest number of deleted volumes that are read from one message. The agent sends the others again.
const MAX_VOLUMES: usize = 1000;
/// Longest heartbeat interval that an agent can request.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Reason why an agent is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SessionRefusal {
    /// The agent has already had a session with a newer leader, or this controller is no longer the leader.
    /// The agent has to find another controller.
    #[error("this controller is no longer the leader")]
    Deposed,
    /// The node is not in the cluster, as far as this controller knows.
    #[error(
        "node {0} was removed from the cluster, or joined after the backup that the cluster was restored from; reset its \
         agent (wharf-agent reset, which asks before it deletes volumes) and let it join again with a token"
    )]
    Removed(NodeId),
    /// The node has a session of another process, and it is not clear yet whether that process still
    /// responds. Try again in a moment.
    #[error("it is not clear yet whether this node's previous session is still active")]
    Undecided,
    /// The node has a newer disk, or another agent, which responds or did so at an earlier attempt of this
    /// one.
    #[error(
        "another agent has the identity of node {0}, or has newer data, so this machine's data directory is a \
         copy: reset it (wharf-agent reset --yes) and let this machine join again with a token; if this \
         machine is to be the node, stop the other one, and follow the problem node-copied"
    )]
    Duplicate(String),
    /// The machine no longer has the address at which other nodes reach it. Without a session the node is
    /// declared down, so that it gets no traffic and its tasks are replaced.
    #[error(
        "this machine no longer has the address {0}, so other nodes cannot reach it: restore the address, or restart the agent \
         with the new one in --advertise"
    )]
    AddressLost(String),
    /// The agent may be too old for volume plugins, and would start a task with an empty directory instead of
    /// this volume.
    #[error(
        "this agent reports no volume plugin, but has to start a task with volume {0}, which needs one: upgrade the agent, or \
         start the plugin; otherwise it can connect when that task has been replaced"
    )]
    PluginsMissing(String),
    /// The message is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl From<Invalid> for SessionRefusal {
    fn from(invalid: Invalid) -> Self {
        SessionRefusal::Invalid(invalid.to_string())
    }
}

impl SessionRefusal {
    /// Returns whether the refusal has to be [confirmed](Self::confirm) before it is sent to the agent.
    #[must_use]
    pub fn needs_confirmation(&self) -> bool {
        // Only tests activate the deliberate bug, which skips the confirmation.
        matches!(self, SessionRefusal::Removed(_)) && !planted_bugs::is_active(Bug::RemovedUnconfirmed)
    }

    /// Returns the refusal to send to the agent. A node counts as removed only if it is missing in
    /// `confirmed`, a state that includes every acknowledged change. Otherwise, a leader that was replaced
    /// without noticing it would refuse a node that has just joined through the new leader.
    #[must_use]
    pub fn confirm(self, confirmed: Option<&State>) -> SessionRefusal {
        match self {
            SessionRefusal::Removed(node) if confirmed.is_none_or(|state| state.node(node).is_some()) => {
                SessionRefusal::Deposed
            }
            other => other,
        }
    }
}

/// Returns the volume of a plugin with which a downgraded agent would have to start a task. Such a node gets
/// no new tasks with these volumes, but keeps those that it got before.
///
/// No field shows that an agent knows plugins. A somewhat newer one that has not listed its plugins yet has
/// them at its next attempt.
fn find_unsupported_volume<'a>(
    state: &'a State,
    node: NodeId,
    agent: &NodeDescription,
) -> Option<&'a Volume> {
    if !agent.ignores_leases() || !agent.volume_plugins.is_empty() || !agent.csi_plugins.is_empty() {
        return None;
    }
    state.volumes().map(|volume| &**volume).find(|volume| {
        (!volume.spec.driver.is_empty() || state.is_csi_volume(volume))
            && state.tasks_using_volume(&volume.name).any(|task| {
                task.node == Some(node) && task.is_wanted() && task.status.state < TaskState::Running
            })
    })
}

impl DispatcherState {
    /// Opens a session of a node whose agent has sent `hello`. An existing session of the node ends.
    ///
    /// # Errors
    /// Fails when the agent cannot have a session here. The refusal has to be
    /// [confirmed](SessionRefusal::confirm) before it is sent. [`SessionRefusal::Undecided`] is never sent:
    /// the caller tries again until the result is different.
    pub fn open_session(
        &mut self,
        node: NodeId,
        hello: Hello,
        state: &State,
        now: Duration,
    ) -> Result<SessionKey, SessionRefusal> {
        // `hello.held` is the generation of the assignment that the agent has. It contains the term of the
        // leader that sent it.
        if self.has_ended || hello.held.is_some_and(|generation| generation.term > self.term) {
            return Err(SessionRefusal::Deposed);
        }
        let no_description = || SessionRefusal::Invalid("hello: has no description of the node".to_owned());
        let description: NodeDescription = hello.description.ok_or_else(no_description)?.try_into()?;
        let Some(known) = state.node(node) else { return Err(SessionRefusal::Removed(node)) };
        let current = self.sessions.get(&node);
        // A copy has old data, so it stays out while the node's own agent is away, too.
        let copy = describe_copy(&hello.process, &description);
        let is_older =
            known.has_newer_disk_than(&description) && !planted_bugs::is_active(Bug::DiskStampIgnored);
        if known.has_refused(&copy) || is_older {
            self.duplicate_agents.record_copy(known, copy);
            self.duplicate_agents.record_refusal(node, hello.process, &description, now);
            return Err(SessionRefusal::Duplicate(known.name.clone()));
        }
        // Other nodes cannot reach a machine that has lost its address. The only node of a cluster needs
        // none.
        if description.address_lost && state.nodes().nth(1).is_some() {
            let refusal = SessionRefusal::AddressLost(description.address.clone());
            // The description is stored to explain the refusal to users. But a cloned machine lacks the
            // address too, and must not overwrite the description of a node that works.
            if current.is_none_or(|session| session.process == hello.process) {
                self.node_updates.set_refused_description(node, description);
            }
            return Err(refusal);
        }
        if let Some(volume) = find_unsupported_volume(state, node, &description) {
            return Err(SessionRefusal::PluginsMissing(volume.name.to_string()));
        }
        // A process has the same random id in all its sessions, so the id tells a reconnecting agent from a
        // second one.
        let current = current.map(|session| CurrentSession {
            process_id: &session.process,
            last_message: session.last_message,
        });
        let was_connected_recently = self.failure_detector.is_monitored(node);
        match self.duplicate_agents.decide(node, &hello.process, current, was_connected_recently, now) {
            Decision::Admit => {}
            Decision::Wait => {
                // An agent answers new heartbeat settings with a heartbeat, which shows at once whether the
                // other agent runs.
                self.update_outbox(node, |outbox| outbox.heartbeat_settings = true);
                // One of the two agents is running, so the node is alive.
                let timeout = self.node_timeout();
                let was_unknown = self.failure_detector.mark_alive(node, now, timeout);
                if was_unknown {
                    self.node_updates.mark_responding(node);
                }
                return Err(SessionRefusal::Undecided);
            }
            Decision::Refuse => {
                if current.is_some() && is_other_machine(known, &description) {
                    self.duplicate_agents.record_copy(known, copy);
                }
                self.duplicate_agents.record_refusal(node, hello.process, &description, now);
                return Err(SessionRefusal::Duplicate(known.name.clone()));
            }
        }
        self.end_session(node, EndReason::Replaced);
        self.last_session += 1;
        let key = SessionKey { node, number: self.last_session };
        self.sessions.insert(node, Session::new(key, self.term, hello.process));
        self.nodes_with_messages.insert(node);
        self.expect_lost_nodes(state, known, now);
        self.node_updates.set_description(node, description);
        self.node_updates.set_stored_volumes(node, hello.volumes);
        self.mark_alive(key, now);
        // Agents that had no controller for long try again only every few seconds. While some of them
        // connect, others may still be waiting for their next attempt, so no node is declared down yet. This
        // applies only for a limited time after a change of the leader, until `connecting_until`.
        self.failure_detector.postpone((now + self.node_timeout() / 2).min(self.connecting_until));
        Ok(key)
    }

    /// Records that a session's agent is alive. It is called for each message, and while this controller is
    /// too busy to read the agent's messages. Does nothing if the session has ended.
    pub fn mark_alive(&mut self, session: SessionKey, now: Duration) {
        let current = self.sessions.get_mut(&session.node).filter(|current| current.key == session);
        let Some(current) = current else { return };
        current.last_message = now;
        let interval = current.heartbeat_interval;
        // An agent that does not know a new, shorter interval yet may be silent for longer.
        let timeout = self.node_timeout().max(interval.saturating_mul(self.timings.missed_heartbeats));
        let was_unknown = self.failure_detector.mark_alive(session.node, now, timeout);
        if was_unknown {
            self.node_updates.mark_responding(session.node);
        }
    }

    /// Returns whether [`DispatcherState::handle_message`] accepts reports now. If not, the agent has to wait
    /// until some were applied.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.reports.has_capacity()
    }

    /// Handles a message of a session's agent. Does nothing if the session has ended.
    ///
    /// # Errors
    /// Fails when the message is invalid. The session has to be closed.
    pub fn handle_message(
        &mut self,
        session: SessionKey,
        message: Message,
        now: Duration,
    ) -> Result<(), SessionRefusal> {
        if !self.is_open(session) {
            return Ok(());
        }
        match message {
            Message::Heartbeat(beat) => self.handle_heartbeat(session.node, &beat),
            Message::Reports(message) => self.handle_reports(session, message)?,
            Message::Description(message) => {
                self.node_updates.set_description(session.node, message.try_into()?);
            }
            Message::VolumesRemoved(message) => {
                self.node_updates
                    .record_deleted_volumes(session.node, message.names.into_iter().take(MAX_VOLUMES));
            }
            Message::VolumesHeld(message) => {
                self.node_updates.set_stored_volumes(session.node, Some(message));
            }
            Message::DirectoryConflicts(message) => self.node_updates.set_conflicts(session.node, message),
            Message::UsedDirectories(message) => {
                self.node_updates.set_used_directories(session.node, message);
            }
            // The agent confirms that it has applied the network updates up to this sequence number.
            Message::NetworkNewsFollowed(message) => {
                self.confirm_network_updates(session.node, message.sequence);
            }
            Message::ProxyStatus(status) => self.handle_proxy_status(session.node, status),
            // No decision of the dispatcher depends on measurements, or on the images of a node.
            Message::LoadReport(_)
            | Message::RecentUsage(_)
            | Message::StoredNames(_)
            | Message::OfferedImages(_) => {}
            Message::Hello(_) => {
                return Err(SessionRefusal::Invalid(
                    "hello: is only valid as the first message of a session".to_owned(),
                ));
            }
        }
        self.mark_alive(session, now);
        Ok(())
    }

    fn handle_heartbeat(&mut self, node: NodeId, beat: &Heartbeat) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.heartbeat_interval = Duration::from_millis(beat.interval).min(MAX_HEARTBEAT_INTERVAL);
            session.outbox.acknowledges_heartbeat = true;
            self.nodes_with_messages.insert(node);
        }
    }

    fn handle_reports(&mut self, session: SessionKey, message: TaskReports) -> Result<(), SessionRefusal> {
        if message.reports.len() > MAX_REPORTS {
            return Err(SessionRefusal::Invalid(format!("more than {MAX_REPORTS} reports at once")));
        }
        let checked = message.reports.into_iter().map(|report| report.into_report(session.node));
        let reports = checked.collect::<Result<_, Invalid>>()?;
        self.reports.push(session, message.sequence, reports);
        Ok(())
    }
}
