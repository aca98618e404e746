//! Starts the first replicas of a service on one node, if they can write to a relative path such as `./data`.
//!
//! Such a path has a copy on each node until a node reports a write. Most programs that write at all do so
//! when they start, and their replicas would each write to another copy. So the tasks on other nodes are only
//! prepared during a *probation*. If a write is reported by its end, they are replaced without having run.

use super::{context::Context, reconciliation::ReconciliationBuilder};
use crate::{
    ids::Timestamp,
    model::{Mode, Mount, MountKind, Task},
};
use std::{cmp::Reverse, time::Duration};

/// Time from the start of the first task. Agents look for writes every 5 seconds.
const PROBATION_TIME: Duration = Duration::from_secs(10);

/// Returns whether the service has several replicas that could write to different copies, and none of its
/// tasks has shown yet that it starts without writing.
pub(super) fn is_on_probation(context: &Context<'_>) -> bool {
    let spec = &context.service.spec;
    let may_split = |mount: &Mount| {
        let MountKind::Directory(directory) = &mount.kind else { return false };
        !mount.read_only
            && context.state.volume(&directory.volume).is_some_and(|volume| volume.is_unwritten_directory())
    };
    matches!(spec.mode, Mode::Replicated { replicas: 2.. })
        && spec.template.container.mounts.iter().any(may_split)
        && list_probation_ends(context).all(|end| end > context.now)
}

/// Returns whether a prepared task has to wait for the end of the probation, and requests a reconciliation
/// for that time.
pub(super) fn delay_start(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) -> bool {
    if !is_on_probation(context) {
        return false;
    }
    if let Some(end) = list_probation_ends(context).min() {
        changes.reconcile_at(context.service.id, end);
    }
    // A task that may run already has chosen the node. Otherwise the oldest task with a node does.
    let tasks = context.state.tasks_of(context.service.id);
    let placed = tasks.filter(|other| other.is_wanted() && context.is_live(other));
    let first = placed.min_by_key(|other| (Reverse(other.desired), other.id));
    first.is_none_or(|first| first.node != task.node)
}

/// Returns the end of the probation for each task that has started. The earliest one applies.
fn list_probation_ends<'a>(context: &Context<'a>) -> impl Iterator<Item = Timestamp> + use<'a> {
    let started = context.state.tasks_of(context.service.id).filter(|task| task.status.has_started());
    // Unlike `started`, these two times do not depend on the clock of the node.
    started.map(|task| task.status.running.unwrap_or(task.status.since).plus(PROBATION_TIME))
}
