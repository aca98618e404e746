//! Stored responses to clients' requests, so that a write is applied once even if it is retried after a
//! broken connection.

use super::{Rejection, State};
use crate::{command::Command, event::Event};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use wharf_model::ids::{ControllerId, NodeId, RequestId, ServiceId, Timestamp};

/// Largest number of stored responses.
const MAX_RESPONSES: usize = 16_384;
/// Time for which a response is stored: far longer than clients retry.
const RESPONSE_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// Number of latest responses that are stored regardless of their age. A leader whose clock is far ahead
/// makes all responses old at once, while clients may still retry.
const ALWAYS_KEPT_RESPONSES: usize = 4_096;

/// Outcome of a command.
pub type Outcome = Result<Reply, Rejection>;

/// Response to an accepted command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command was applied.
    Done,
    /// New version of the stack.
    Version(u64),
    /// Id of the new node.
    Node(NodeId),
    /// Id of the new controller.
    Controller(ControllerId),
    /// Id of the service that was created or changed alone, or of a new standalone container.
    Service(ServiceId),
    /// Number of the new execution of a job with parameters.
    Run(u64),
}

impl Reply {
    /// Creates the response to `command`, which caused `events`. `state` is the state after these events.
    pub(super) fn of(state: &State, command: &Command, events: &[Event]) -> Reply {
        let stack = match command {
            Command::ApplyStack { spec, .. } => Some(spec.name.as_str()),
            Command::SwitchServices { stack, .. } | Command::RestartServices { stack, .. } => {
                Some(stack.as_str())
            }
            Command::RollBack { rollback } => Some(rollback.spec.name.as_str()),
            Command::RestartService { service } | Command::UndoRollout { service, .. } => {
                Some(&*service.stack)
            }
            // The services may belong to several stacks, but the response has only one version.
            Command::ScaleServices { replicas } => replicas.first().map(|(name, _)| &*name.stack),
            _ => None,
        };
        if let Some(stack) = stack {
            return Reply::Version(state.stack(stack).map_or(0, |stack| stack.version));
        }
        if let Command::ApplyService { service, .. } = command
            && let Some(service) = state.service_named(service)
        {
            return Reply::Service(service.id);
        }
        for event in events {
            match event {
                Event::ExecutionRecorded { execution, .. } if matches!(command, Command::QueueRun { .. }) => {
                    return Reply::Run(execution.number);
                }
                Event::NodeRegistered { node } => return Reply::Node(node.id),
                Event::ControllerRecorded { controller } => return Reply::Controller(controller.id),
                Event::ServiceCreated { id, spec, .. } if spec.template.container.is_standalone() => {
                    return Reply::Service(*id);
                }
                _ => {}
            }
        }
        Reply::Done
    }
}

/// Stored responses, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StoredResponses {
    responses: OrdMap<RequestId, (Timestamp, Outcome)>,
    order: Vector<RequestId>,
}

impl StoredResponses {
    pub(super) fn outcome(&self, request: RequestId) -> Option<&Outcome> {
        self.responses.get(&request).map(|(_, outcome)| outcome)
    }

    /// Restores a response from a snapshot. Older responses must be restored first.
    pub(super) fn restore(&mut self, request: RequestId, at: Timestamp, outcome: Outcome) {
        if self.responses.insert(request, (at, outcome)).is_none() {
            self.order.push_back(request);
        }
    }

    /// Stores a response and deletes the oldest ones, by the limits above.
    pub(super) fn record(&mut self, request: RequestId, now: Timestamp, outcome: Outcome) {
        self.restore(request, now, outcome);
        self.delete_expired(now, ALWAYS_KEPT_RESPONSES);
    }

    pub(crate) fn delete_expired(&mut self, now: Timestamp, always_kept: usize) {
        while let Some(oldest) = self.order.front() {
            let is_old = || {
                self.responses.get(oldest).is_none_or(|(at, _)| now.duration_since(*at) > RESPONSE_LIFETIME)
            };
            let count = self.order.len();
            let is_expired = count > MAX_RESPONSES || (count > always_kept && is_old());
            if !is_expired {
                break;
            }
            self.responses.remove(oldest);
            self.order.pop_front();
        }
    }

    /// Returns the responses, oldest first.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (RequestId, Timestamp, &Outcome)> {
        self.order.iter().map(|request| {
            let (at, outcome) =
                self.responses.get(request).expect("every request in the order has a response");
            (*request, *at, outcome)
        })
    }
}
