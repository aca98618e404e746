//! Declares what each message of an agent may concern, and removes everything else from it. A report is data,
//! not authority. [`confine_message`] runs before any feature or the dispatcher sees a message, and a new
//! kind of message does not compile without its rule.
//!
//! The state may change until a report is committed, so the state machine checks tasks again.

use wharf_leader::routing::runs_proxy;
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::agent_message::Message;
use wharf_replicated::state::State;

/// Node that has sent a message. Its methods are the rules.
struct Sender<'a> {
    state: &'a State,
    node: NodeId,
}

impl Sender<'_> {
    /// Returns false for a task of another node. An unknown task is left to the state machine, because its
    /// report is acknowledged, and the agent would not repeat it.
    fn may_concern_task(&self, id: TaskId) -> bool {
        self.state.task(id).is_none_or(|task| {
            task.node.is_none_or(|node| node == self.node)
                || task.moving.as_ref().is_some_and(|moving| moving.to == self.node)
        })
    }

    /// As `may_concern_task`. An invalid id is left to the conversion of the message.
    fn may_concern_task_named(&self, id: &str) -> bool {
        id.parse().ok().is_none_or(|id| self.may_concern_task(id))
    }

    fn may_concern_volume(&self, name: &str) -> bool {
        self.state.node(self.node).is_some_and(|node| self.state.is_credible_about_volume(node, name))
    }

    /// Only proxies see requests.
    fn may_concern_requests(&self) -> bool {
        self.state.node(self.node).is_some_and(|node| runs_proxy(self.state, node))
    }
}

/// Removes from a message of `node` the parts that this node may not report.
pub fn confine_message(state: &State, node: NodeId, message: &mut Message) {
    let sender = Sender { state, node };
    match message {
        Message::Reports(batch) => batch.reports.retain(|report| sender.may_concern_task_named(&report.task)),
        Message::UsedDirectories(used) => {
            used.directories.retain(|directory| sender.may_concern_task_named(&directory.task));
        }
        Message::DirectoryConflicts(conflicts) => {
            conflicts.volumes.retain(|name, _| sender.may_concern_volume(name));
        }
        Message::LoadReport(report) => {
            report.tasks.retain(|load| sender.may_concern_task(TaskId(load.task)));
            if !sender.may_concern_requests() {
                report.services.clear();
            }
        }
        Message::RecentUsage(usage) => {
            if !sender.may_concern_requests() {
                usage.routes.clear();
            }
        }
        // These concern only the sender's own session, machine and disk, and are stored under its id. They
        // stay complete, so that no copy of data is hidden. Whoever derives a role from them must ask
        // `State::is_trusted` or `State::is_credible_about_volume`.
        Message::Hello(_)
        | Message::Heartbeat(_)
        | Message::NetworkNewsFollowed(_)
        | Message::ProxyStatus(_)
        | Message::Description(_)
        | Message::VolumesHeld(_)
        | Message::VolumesRemoved(_)
        | Message::StoredNames(_)
        | Message::OfferedImages(_) => {}
    }
}
