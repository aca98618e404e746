//! Commands that change the states and descriptions of nodes, and the reaction to changed states. Times are
//! durations since a fixed moment (see `dispatcher.rs`).

use std::time::Duration;

use super::{
    DispatcherState, EndReason,
    failure_detector::{DetectionInput, SilentNodes},
};
use wharf_model::{Node, NodeState, ids::NodeId};
use wharf_replicated::{command::Command, state::State};

/// New state of a node, with the message that its status shows.
type StateChange = (NodeId, NodeState, String);

impl DispatcherState {
    /// Returns the commands about nodes to propose now. Returns none while earlier commands are pending.
    pub(super) fn take_node_commands(&mut self, state: &State, now: Duration) -> Vec<Command> {
        // Nodes that are down can be expected back for some seconds (`expected_nodes.rs`). End that time if
        // it is over.
        self.give_up_expected_nodes(state, now);
        if self.node_updates.is_pending() {
            return Vec::new();
        }
        let sessions = &self.sessions;
        // Nodes that have reconnected and may become ready now.
        let ready_again = self.returning_nodes.take_ready(state, now, |node| sessions.contains_key(&node));
        let mut commands =
            self.node_updates.take_commands(state, now, &mut self.returning_nodes, ready_again);
        // Nodes whose identity two agents use, for example after a machine's disk was copied.
        let records = self.duplicate_agents.take_records();
        commands.extend(records.into_iter().filter(|record| record.is_allowed_at(state.level())));
        let duplicates = self.duplicate_agents.status_changes(state, now);
        if !duplicates.is_empty() {
            commands.push(Command::SetNodeStates { nodes: duplicates });
        }
        if self.failure_detector.is_due(now) {
            let changes = self.detect_failures(state, now);
            if !changes.is_empty() {
                commands.push(Command::SetNodeStates { nodes: changes });
            }
        }
        commands
    }

    /// Returns the new states of nodes that have been silent for too long.
    fn detect_failures(&mut self, state: &State, now: Duration) -> Vec<StateChange> {
        let has_agent = |node: &Node| node.status.state != NodeState::Down && !node.awaits_first_session();
        let node_count = state.nodes().filter(|node| has_agent(node)).count();
        let silent = self.failure_detector.detect(DetectionInput {
            now,
            heartbeat: self.heartbeat_interval(),
            node_timeout: self.node_timeout(),
            node_count,
        });
        for (node, _) in &silent.down {
            self.end_session(*node, EndReason::TimedOut);
        }
        let mut changes = describe_down_nodes(state, &silent);
        changes.extend(describe_never_connected_nodes(state, &silent));
        changes.extend(self.describe_unknown_nodes(state, &silent, node_count));
        changes
    }

    /// Returns the state changes of nodes that became silent together with many others. The network is
    /// probably at fault, so these nodes become `unknown` and keep their tasks.
    fn describe_unknown_nodes(
        &self,
        state: &State,
        silent: &SilentNodes,
        node_count: usize,
    ) -> Vec<StateChange> {
        let unreachable = self.failure_detector.mass_loss_size();
        let hold_time = humantime::format_duration(self.timings.mass_loss_hold);
        let mut changes = Vec::new();
        for (node, silence) in &silent.unknown {
            let Some(known) = state.node(*node) else { continue };
            let silent_s = silence.as_secs_f64();
            tracing::warn!(%node, name = known.name, silent_s, "the state of a node is unknown");
            let message = format!(
                "unreachable together with others ({unreachable} of {node_count} nodes so far): its tasks stay assigned to it \
                 for {hold_time}; if the node is lost, run: wharf node down {}",
                known.name
            );
            changes.push((*node, NodeState::Unknown, message));
        }
        changes
    }

    /// Returns whether a node's agent has a session and has sent something recently.
    #[must_use]
    pub fn is_responding(&self, node: NodeId, now: Duration) -> bool {
        self.sessions.contains_key(&node)
            && self.failure_detector.is_responding(node, now, self.heartbeat_interval())
    }

    /// Returns for how long a node's heartbeat is overdue, unless the node was declared down or unknown.
    #[must_use]
    pub fn find_silence(&self, node: NodeId, now: Duration) -> Option<Duration> {
        let last = self.failure_detector.find_last_message(node)?;
        Some(now.saturating_sub(last).saturating_sub(self.heartbeat_interval()))
    }

    /// Returns the number of nodes whose agents respond (see [`DispatcherState::is_responding`]).
    #[must_use]
    pub fn count_responding(&self, now: Duration) -> usize {
        self.sessions.keys().filter(|node| self.is_responding(**node, now)).count()
    }

    /// Returns how many of `nodes` are in the cluster, but have agents that do not respond here.
    #[must_use]
    pub fn count_not_responding(&self, nodes: &[NodeId], state: &State, now: Duration) -> usize {
        nodes.iter().filter(|node| state.node(**node).is_some() && !self.is_responding(**node, now)).count()
    }

    /// Called after a command has changed the state of a node to `new_state`, which is `down` or `unknown`.
    /// If the node's agent has sent something since the command was proposed, the node becomes ready again.
    pub(super) fn observe_node_state(&mut self, node: NodeId, new_state: NodeState) {
        let has_sent_something = self.sessions.contains_key(&node)
            && !self.failure_detector.is_unknown(node)
            && self.failure_detector.is_still_responding(node, self.heartbeat_interval());
        if has_sent_something {
            self.node_updates.mark_responding(node);
        } else if new_state == NodeState::Down {
            self.returning_nodes.remove(node);
            self.failure_detector.stop_monitoring(node);
            self.end_session(node, EndReason::TimedOut);
        }
    }

    /// Sets the number of nodes. All agents are informed if this changes the heartbeat interval.
    pub(super) fn set_node_count(&mut self, count: usize) {
        let previous = self.heartbeat_interval();
        self.node_count = count;
        if self.heartbeat_interval() != previous {
            self.update_all_outboxes(|outbox| outbox.heartbeat_settings = true);
        }
    }
}

/// Returns the state changes of the silent nodes that the failure detector has declared down.
fn describe_down_nodes(state: &State, silent: &SilentNodes) -> Vec<StateChange> {
    let mut changes = Vec::new();
    for (node, silence) in &silent.down {
        let Some(known) = state.node(*node) else { continue };
        let reason = if known.description.shutting_down {
            "its machine was shut down".to_owned()
        } else {
            format!("its heartbeats have stopped (noticed after {:.1} s)", silence.as_secs_f64())
        };
        tracing::warn!(%node, name = known.name, reason, "a node is down");
        changes.push((*node, NodeState::Down, reason));
    }
    changes
}

/// Returns the state changes of nodes that joined and never connected.
fn describe_never_connected_nodes(state: &State, silent: &SilentNodes) -> Vec<StateChange> {
    let mut changes = Vec::new();
    for node in &silent.never_connected {
        let Some(known) = state.node(*node).filter(|node| node.awaits_first_session()) else { continue };
        tracing::warn!(%node, name = known.name, "a node has joined and never connected");
        let message = format!(
            "never connected since it joined: start its agent, or remove the node: wharf rm node {}",
            known.name
        );
        changes.push((*node, NodeState::Down, message));
    }
    changes
}
