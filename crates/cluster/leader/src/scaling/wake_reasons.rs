//! Finds the reason why a service that can scale to zero (`min: 0`) needs a task now. Without a reason, the
//! service falls asleep after its cooldown.

use super::{Loads, Purpose, is_updating};
use std::fmt;
use wharf_model::{Service, TaskState};
use wharf_replicated::{sleep::has_usable_node, state::State};

/// Reason why a service with `min: 0` needs a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WakeReason {
    /// Another service needs it, as this text says.
    Service(String),
    /// The leader itself works with the service.
    Lease(Purpose),
    /// No node could run its next task. An awake service keeps its task then. A sleeping service gets a
    /// pending task, so that users see the problem.
    NoNode,
    /// A proxy has requests for it.
    Request,
    /// Its task is starting. Otherwise, a slow pull would never end, and nobody would see that the task
    /// fails.
    Start,
}

impl fmt::Display for WakeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WakeReason::Service(text) => text,
            WakeReason::Lease(Purpose::Command) => "a user has a command or a connection in it",
            WakeReason::Lease(Purpose::Backup) => "a copy of its volume needs it",
            WakeReason::NoNode => "no node would accept its next task",
            WakeReason::Request => "it has a request",
            WakeReason::Start => "its task is starting",
        })
    }
}

/// Returns the first reason for which a service needs a task now. `needed_by` is set if another service needs
/// it, and describes that service.
pub(super) fn find_wake_reason(
    state: &State,
    service: &Service,
    loads: &Loads,
    needed_by: Option<String>,
) -> Option<WakeReason> {
    let traffic = loads.traffic.get(&service.id).copied().unwrap_or_default();
    let states = state.tasks_of(service.id).filter(|task| task.is_wanted()).map(|task| task.status.state);
    // The service is awake and has tasks, but even the most advanced one has not reached `Running`.
    let is_starting =
        !service.spec.is_asleep() && states.max().is_some_and(|furthest| furthest < TaskState::Running);
    needed_by
        .map(WakeReason::Service)
        .or_else(|| loads.leases.get(&service.id).copied().map(WakeReason::Lease))
        .or_else(|| (!has_usable_node(state, service)).then_some(WakeReason::NoNode))
        .or_else(|| (traffic.milli_requests > 0 || traffic.open > 0).then_some(WakeReason::Request))
        .or_else(|| is_starting.then_some(WakeReason::Start))
}

/// Tells users why a service is awake. Each change of the text is written to the Raft log, so recent requests
/// take precedence over the short-lived reasons `Request` and `Start`. The text then stays the same between
/// requests.
pub(super) fn describe_wakefulness(
    service: &Service,
    wake_reason: Option<&WakeReason>,
    has_recent_request: bool,
) -> String {
    match wake_reason {
        Some(wake_reason @ (WakeReason::Service(_) | WakeReason::Lease(_) | WakeReason::NoNode)) => {
            wake_reason.to_string()
        }
        _ if has_recent_request => {
            "it has had requests within the cooldown; to see them: wharf proxy logs".to_owned()
        }
        Some(wake_reason) => wake_reason.to_string(),
        None if is_updating(service) || service.is_paused() => "its update has not ended".to_owned(),
        None => "nothing needs it, but its cooldown has not ended".to_owned(),
    }
}
