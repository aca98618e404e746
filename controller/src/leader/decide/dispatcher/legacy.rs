//! Keeps from the agents what the cluster's feature level does not have.

use wharf_cluster::{command::Command, level::Level};
use wharf_proto::v1::{AssignmentDifference, AssignmentFull, controller_message::Message};

/// Gives the messages of a session the form that they have at `level`.
pub(super) fn lower_messages(messages: &mut Vec<Message>, level: Level) {
    if level < Level::NETWORKS {
        messages.retain(|message| !matches!(message, Message::NetworkNews(_)));
    }
    for message in messages {
        match message {
            // The state cannot record a shutdown.
            Message::HeartbeatTaken(taken) if level < Level::NODE_SHUTDOWN => taken.releases_tasks = false,
            Message::Full(AssignmentFull { tasks, .. })
            | Message::Difference(AssignmentDifference { tasks, .. })
                if level < Level::UNHEALTHY_STARTS =>
            {
                for task in tasks {
                    task.survives_unhealthy_start = false;
                }
            }
            _ => {}
        }
    }
}

/// Returns the commands that record refused copies of machines, or none if `level` has no such records.
pub(super) fn lower_copy_records(commands: Vec<Command>, level: Level) -> Vec<Command> {
    if level < Level::REFUSED_COPIES { Vec::new() } else { commands }
}
