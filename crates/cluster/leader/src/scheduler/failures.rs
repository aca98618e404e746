//! Finds the nodes on which the tasks of a slot keep failing, so that the next one tries another node.

use std::{collections::BTreeSet, time::Duration};
use wharf_model::{Task, TaskState, ids::NodeId};
use wharf_replicated::state::State;

/// Number of a slot's failures within [`FAILURE_WINDOW`] after which their nodes are avoided.
const MAX_FAILURES: usize = 5;
/// Weight of a failure that happens before the program starts. Such a failure is more often caused by the
/// node. `wharf apply` gives up after three attempts, so two such failures must be enough to avoid the node.
const EARLY_FAILURE_WEIGHT: usize = 3;
/// Time in which failures count. It covers tasks that live for an hour, but not a crash on each day.
const FAILURE_WINDOW: Duration = Duration::from_secs(6 * 3600);

/// Returns the nodes that `task` should avoid. The failures on all nodes count together, so a task that also
/// fails on its second node goes on to a third one, and not back to the first.
pub(super) fn find_avoided_nodes(state: &State, task: &Task) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    let mut failures = 0;
    for previous in state.slot_tasks(task.service, task.slot) {
        // No filter keeps the task on the node with this data.
        if previous.status.has_unkept_writes {
            return BTreeSet::new();
        }
        if let Some(node) = previous.node
            && matches!(previous.status.state, TaskState::Failed | TaskState::Rejected)
            && !previous.status.hindrances.ended_with_machine
            && state.now().duration_since(previous.status.since) <= FAILURE_WINDOW
            && previous.template_version == task.template_version
        {
            failures += if previous.status.has_started() { 1 } else { EARLY_FAILURE_WEIGHT };
            nodes.insert(node);
        }
    }
    if failures >= MAX_FAILURES { nodes } else { BTreeSet::new() }
}
