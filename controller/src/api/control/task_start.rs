//! Waiting for tasks that are about to start, so that a client can interact with a task immediately after
//! creating it.

use std::time::Duration;

use crate::core::Core;
use wharf_model::{DesiredState, Task, TaskState};
use wharf_replicated::state::State;

/// Longest time that a request waits for a task to get its image and start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether a task's container is about to start, and no problem is known that prevents it. In the
/// state `Starting`, the container runs already.
pub(super) fn is_starting(task: &Task) -> bool {
    // A task has no node in the states `New` and `Pending`. The scheduler sets a message if it cannot place
    // it.
    let is_blocked = task.status.state <= TaskState::Pending && !task.status.message.is_empty();
    task.is_wanted()
        && task.desired == DesiredState::Running
        && task.status.state < TaskState::Starting
        && !is_blocked
}

/// Waits until `is_waiting` returns false for the state, or the time limit is reached.
pub(super) async fn wait_while(core: &Core, is_waiting: impl Fn(&State) -> bool) {
    let mut changes = core.published.subscribe();
    let waited = async {
        loop {
            // `next` returns `None` when this controller's replica has stopped.
            if !is_waiting(&core.published.state()) || changes.next().await.is_none() {
                return;
            }
        }
    };
    // After a timeout, the request continues and reports the task's current state.
    let _ = tokio::time::timeout(START_TIMEOUT, waited).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{
        Slot, TaskStatus,
        ids::{ServiceId, TaskId, Timestamp},
    };

    #[test]
    fn only_tasks_that_may_start_soon_are_starting() {
        let task = |state, desired, message: &str| {
            let status = TaskStatus { state, message: message.into(), ..TaskStatus::default() };
            is_starting(&Task {
                id: TaskId(1),
                service: ServiceId(1),
                slot: Slot::Replica(1),
                template_version: 1,
                node: None,
                desired,
                status,
                created: Timestamp(0),
                hold_until: None,
                connections: Default::default(),
                lost: false,
                claimed_node: None,
                allocation: None,
                stopping: Timestamp(0),
                restarts: 0,
                rebalances: false,
                fixed_addresses: Default::default(),
                stop_reason: None,
                moving: None,
                kept_addresses: Vec::new(),
            })
        };
        use {DesiredState::*, TaskState as State};
        assert!(task(State::New, Running, ""));
        assert!(task(State::Preparing, Running, "getting image busybox"));
        assert!(!task(State::Pending, Running, "no suitable node"));
        assert!(!task(State::Ready, Ready, ""));
        assert!(!task(State::Running, Running, ""));
        assert!(!task(State::Preparing, Shutdown, ""));
        assert!(!task(State::Failed, Running, "exit code 3"));
    }
}
