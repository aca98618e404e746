//! Detection of two agents with the identity of one node, for example after a machine's disk was copied. The
//! first agent keeps its session, the second one is refused, and the node's status shows it.
//! If it runs on another machine, the state records it as a copy, which stays out until an admin decides. So
//! does an agent whose disk has an older stamp than the node has reported, even if no other one runs.
//!
//! A new session usually comes from the same agent, which has lost its connection or was restarted. It then
//! replaces the old session. To tell the cases apart, agents send an id of their process. The same process
//! gets its new session at once. Another process waits until it is clear whether the first one still
//! responds. Times are durations since a fixed moment (see `dispatcher.rs`).
//!
//! ```text
//!  new agent --the node has a session of another process--> Wait --that session still sends--> Refuse
//!      |                                                     | that session stays silent
//!      +--no session, or the same process--> Admit <---------+
//! ```

use std::{collections::BTreeMap, time::Duration};

use wharf_model::{Node, NodeDescription, NodeState, RefusedCopy, ids::NodeId};
use wharf_replicated::{command::Command, state::State};

/// Largest delay of a message. A message of the first agent that arrives within this time after the second
/// agent has connected may have been sent before, so it does not show that the first agent still runs.
const MESSAGE_DELAY: Duration = Duration::from_secs(1);
/// Longest time that a running agent takes to respond. The second agent has to wait this long for its welcome
/// message, and its own timeout for that is longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which the node's status no longer mentions a refused agent that has not tried again.
const MESSAGE_LIFETIME: Duration = Duration::from_secs(180);
/// Largest number of characters of a process id that the state keeps.
const MAX_PROCESS_ID_LENGTH: usize = 64;

/// Returns the record that an agent gets if it is a copy.
pub(super) fn describe_copy(process_id: &str, description: &NodeDescription) -> RefusedCopy {
    let process = process_id.chars().take(MAX_PROCESS_ID_LENGTH).collect();
    RefusedCopy { process, address: description.address.clone() }
}

/// Returns whether an agent runs on another machine than that of its node. A restarted agent may be refused
/// while its previous process ends, and must not count as a copy.
pub(super) fn is_other_machine(node: &Node, description: &NodeDescription) -> bool {
    let own = &node.description;
    let knows_boots = !own.boot_id.is_empty() && !description.boot_id.is_empty();
    own.address != description.address || (knows_boots && own.boot_id != description.boot_id)
}

/// Decision about an agent that starts a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The agent gets a session.
    Admit,
    /// The agent has to wait; ask again in a moment.
    Wait,
    /// The agent is refused, because the node has another agent.
    Refuse,
}

/// Existing session of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct CurrentSession<'a> {
    /// Id of its agent's process. Empty if the agent does not send one.
    pub(super) process_id: &'a str,
    /// Time of the agent's last message.
    pub(super) last_message: Duration,
}

/// Agent that waits until it is clear whether the first one still responds.
#[derive(Debug)]
struct Waiting {
    process_id: String,
    since: Duration,
}

/// Agent that was refused.
#[derive(Debug)]
struct Refused {
    process_id: String,
    at: Duration,
    /// Message in the node's status.
    message: String,
}

/// Nodes with more than one agent.
#[derive(Debug, Default)]
pub(super) struct DuplicateAgents {
    waiting: BTreeMap<NodeId, Waiting>,
    refused: BTreeMap<NodeId, Refused>,
    /// Refused copies that wait to be proposed.
    unrecorded: Vec<(NodeId, RefusedCopy)>,
}

impl DuplicateAgents {
    /// Keeps the status messages of earlier leaders for [`MESSAGE_LIFETIME`]. A second agent that still runs
    /// tries again within this time. A ready node has a message only if a second agent was refused.
    pub(super) fn from_state(state: &State, now: Duration) -> Self {
        let with_message = state
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready && !node.status.message.is_empty());
        let refused = with_message.map(|node| {
            // The process that was refused is unknown.
            let message = node.status.message.clone();
            (node.id, Refused { process_id: String::new(), at: now, message })
        });
        DuplicateAgents { refused: refused.collect(), ..DuplicateAgents::default() }
    }

    /// Decides whether an agent gets a session. `current` is the node's existing session. If there is none,
    /// the first agent may still be about to reconnect: `was_connected_recently` tells whether this is
    /// possible. `process_id` is empty if the agent does not send one.
    pub(super) fn decide(
        &mut self,
        node: NodeId,
        process_id: &str,
        current: Option<CurrentSession<'_>>,
        was_connected_recently: bool,
        now: Duration,
    ) -> Decision {
        let has_process_id = !process_id.is_empty();
        let Some(current) = current else {
            // The node has no session. An agent that was refused before must not take it over while the first
            // agent is reconnecting.
            let was_refused = self.refused.get(&node).is_some_and(|refused| refused.process_id == process_id);
            if has_process_id && was_refused && was_connected_recently {
                return Decision::Refuse;
            }
            return self.admit(node);
        };
        // Without both ids, the processes cannot be told apart, so assume that they are the same.
        if !has_process_id || current.process_id.is_empty() || current.process_id == process_id {
            return self.admit(node);
        }
        let new_entry = || Waiting { process_id: process_id.to_owned(), since: now };
        let waiting = self.waiting.entry(node).or_insert_with(new_entry);
        if waiting.process_id != process_id {
            *waiting = new_entry();
        }
        // Refuse if the first agent has sent a message after this one arrived. Admit if it has stayed silent
        // for too long.
        if current.last_message >= waiting.since + MESSAGE_DELAY {
            Decision::Refuse
        } else if now >= waiting.since + RESPONSE_TIMEOUT {
            self.admit(node)
        } else {
            Decision::Wait
        }
    }

    /// Admits an agent. If another agent was refused, the node's status shows that until [`MESSAGE_LIFETIME`]
    /// has passed.
    fn admit(&mut self, node: NodeId) -> Decision {
        self.waiting.remove(&node);
        Decision::Admit
    }

    /// Records that an agent was refused. `description` is the description of its machine.
    pub(super) fn record_refusal(
        &mut self,
        node: NodeId,
        process_id: String,
        description: &NodeDescription,
        now: Duration,
    ) {
        let message = format!(
            "a second agent with this node's identity was refused, on {} at {}: if its disk is a copy of this node's disk, \
             run `wharf-agent reset --yes` there and let it join again",
            description.hostname, description.address
        );
        if self.refused.get(&node).is_none_or(|previous| previous.message != message) {
            tracing::warn!(%node, reason = message, "two agents have the same identity");
        }
        self.refused.insert(node, Refused { process_id, at: now, message });
    }

    /// Lets the state record a refused copy, unless it has this record.
    pub(super) fn record_copy(&mut self, node: &Node, copy: RefusedCopy) {
        if !node.refused_copies.contains(&copy) {
            self.unrecorded.push((node.id, copy));
        }
    }

    /// Returns the commands that record refused copies.
    pub(super) fn take_records(&mut self) -> Vec<Command> {
        self.unrecorded.drain(..).map(|(node, copy)| Command::RefuseNodeCopy { node, copy }).collect()
    }

    /// Forgets the last refused agent of a node, and clears the message about it.
    pub(super) fn forget_refusal(&mut self, node: NodeId) {
        self.waiting.remove(&node);
        self.unrecorded.retain(|(copied, _)| *copied != node);
        if let Some(refused) = self.refused.get_mut(&node) {
            refused.process_id.clear();
            refused.message.clear();
        }
    }

    /// Removes a node that is no longer in the cluster.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.waiting.remove(&node);
        self.refused.remove(&node);
    }

    /// Returns the nodes whose status messages have to change, with their states and new messages.
    pub(super) fn status_changes(
        &mut self,
        state: &State,
        now: Duration,
    ) -> Vec<(NodeId, NodeState, String)> {
        let mut changes = Vec::new();
        self.refused.retain(|id, refused| {
            let Some(node) = state.node(*id) else { return false };
            let has_expired = now >= refused.at + MESSAGE_LIFETIME;
            let message = if has_expired { "" } else { refused.message.as_str() };
            let must_change = node.status.state == NodeState::Ready && node.status.message != message;
            if must_change {
                changes.push((*id, NodeState::Ready, message.to_owned()));
            }
            // Keeps the entry until the message is removed from the node's status.
            !has_expired || must_change
        });
        changes
    }
}
