//! Predicts whether stopped services could still start on their data after a drain. They have no task that
//! would show that, so they are started in copies of the states before and after it.

use super::{
    drain_plan::explain_unplaced,
    simulation::{SimulatedServices, execute, run_until_stable},
};
use std::collections::BTreeSet;
use wharf_model::{Service, ServiceName, Switch, ids::ServiceId};
use wharf_replicated::{
    command::Command,
    state::{Rejection, State},
};

/// Stopped service whose next start would wait for a drained node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrandedStop {
    /// Name of the service.
    pub service: ServiceName,
    /// Reason why one of its tasks would find no node.
    pub reason: String,
}

fn is_stopped_with_data(service: &Service) -> bool {
    service.stop.is_some() && !service.removing && service.writes_data(service.template_version)
}

/// Returns a copy of the state in which the stopped services with data have been started.
pub(super) fn start_all(state: &State) -> Result<State, Rejection> {
    let mut started = state.clone();
    let mut services = BTreeSet::new();
    for service in state.services().filter(|service| is_stopped_with_data(service)) {
        let (stack, names) = (service.name.stack.to_string(), vec![service.name.service.to_string()]);
        let switched = state.list_switched_services(&stack, &names, Switch::Start);
        services.extend(switched.iter().map(|service| service.id));
        let start = Command::SwitchServices { stack, services: names, switch: Switch::Start };
        execute(&mut started, state.now(), start)?;
    }
    if !services.is_empty() {
        run_until_stable(&mut started, SimulatedServices { reconciled: &services, awaited: &services })?;
    }
    Ok(started)
}

/// Returns the stopped services with data for which `after` has fewer places than `before`.
pub(super) fn list_stranded_stops(before: &State, after: &State) -> Result<Vec<StrandedStop>, Rejection> {
    let (started_before, started_after) = (start_all(before)?, start_all(after)?);
    let list_unplaced = |state: &State, id: ServiceId| {
        let tasks = state.tasks_of(id).filter(|task| task.is_wanted() && task.node.is_none());
        Vec::from_iter(tasks.map(|task| explain_unplaced(state, task)))
    };
    let stopped = before.services().filter(|service| is_stopped_with_data(service));
    let stranded = stopped.filter_map(|service| {
        let earlier = list_unplaced(&started_before, service.id).len();
        let reason = list_unplaced(&started_after, service.id).into_iter().nth(earlier)?;
        Some(StrandedStop { service: service.name.clone(), reason })
    });
    Ok(stranded.collect())
}
