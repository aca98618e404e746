//! Finds the services of a stack that run on different nodes, although they belong together, and the
//! rollbacks of a stack that none of its services can report.

use std::time::Duration;

use super::examiner::Examination;
use wharf_diagnosis::{find_removed_service, find_return_problem};
use wharf_model::{Service, ids::Timestamp};
use wharf_problems::{describe_split_network, describe_split_ports};
use wharf_replicated::state::State;

/// Time between two examinations of such a problem. It is polled, because it also ends when a service loses
/// the settings that [`concerns_stack`] looks for.
const INTERVAL: Duration = Duration::from_secs(5);

/// Returns whether the nodes of a service's tasks can split its stack.
pub(super) fn concerns_stack(state: &State, service: &Service) -> bool {
    state.list_declared_bridges(service).next().is_some() || state.is_local_publisher(service)
}

pub(super) fn examine_stack(state: &State, stack: &str, now: Timestamp) -> Examination {
    let mut problems = Vec::new();
    if let Some(split) = state.find_split_network(stack) {
        problems.push(describe_split_network(&split, &state.node_name(split.node)));
    }
    if let Some(split) = state.find_split_ports(stack) {
        let homes = state.list_volume_homes(split.task);
        let volumes: Vec<&str> = homes.into_iter().map(|(name, _)| name).collect();
        problems.push(describe_split_ports(&split, &state.node_name(split.node), &volumes));
    }
    problems.extend(state.stack(stack).and_then(|found| find_removed_service(found, now)));
    problems.extend(state.stack(stack).and_then(|found| find_return_problem(state, found)));
    // No event of the stack tells that a return has lost a node.
    let last = state.stack(stack).and_then(|found| found.find_last_point());
    let is_returning = last.is_some_and(|(_, point)| point.is_automatic() && point.is_in_progress());
    let deadline = (is_returning || !problems.is_empty()).then(|| now.plus(INTERVAL));
    Examination { problems, deadline, tasks: state.services_of(stack).count() }
}
