//! Tasks that cannot start or have failed because of their node, which has a full disk, for example.

use super::context::Context;
use wharf_model::{Slot, Task, TaskState};
use wharf_replicated::state::Candidate;

/// Returns whether `task` is not prepared yet, its node reports trouble, and it may move to another node.
/// These tasks may not move:
///
/// * Tasks of global services, and tasks with a volume on the node. They wait until the trouble has ended.
/// * A task whose process may start at most once. It may start at any moment, so it is replaced only after
///   its node has reported a failure.
/// * A restart that the node has got although its disk is full.
pub(super) fn is_stuck(context: &Context<'_>, task: &Task) -> bool {
    // In the states before `Ready`, the node has not finished preparing the task.
    task.status.state < TaskState::Ready
        && matches!(task.slot, Slot::Replica(_))
        && has_trouble(context, task)
        && !is_bound_to_node(context, task)
        && !context.state.is_last_attempt(task)
        && !restarts_despite_full_disk(context, task)
}

fn restarts_despite_full_disk(context: &Context<'_>, task: &Task) -> bool {
    let state = context.state;
    let (Some(template), Some(node)) = (state.template_of(task), task.node.and_then(|node| state.node(node)))
    else {
        return false;
    };
    state.restarts_despite_full_disk(Candidate { template, service: task.service, slot: task.slot }, node)
}

/// Returns whether a task failed because of its node: the agent says so, or the task failed before its start
/// and the node is still in trouble. Such a failure does not count as one of the attempts that the restart
/// policy allows, nor as a failure of an update.
pub(super) fn has_caused_end(context: &Context<'_>, ended: &Task) -> bool {
    let has_prevented_start = || !ended.status.has_started() && has_trouble(context, ended);
    matches!(ended.status.state, TaskState::Failed | TaskState::Rejected)
        && (context.state.blames_node(ended) || has_prevented_start())
}

fn has_trouble(context: &Context<'_>, task: &Task) -> bool {
    let node = task.node.and_then(|node| context.state.node(node));
    node.is_some_and(|node| !node.description.trouble.is_empty())
}

/// Returns whether a volume binds the task to its node. A shared volume, such as a network file system, does
/// not. Nor does the volume of a relative path such as `./data`, until a container has written to it.
fn is_bound_to_node(context: &Context<'_>, task: &Task) -> bool {
    let names = context.state.volumes_of(task);
    let mut volumes = names.iter().filter_map(|name| context.state.volume(name));
    volumes.any(|volume| !volume.is_shared() && !volume.is_unwritten_directory())
}
