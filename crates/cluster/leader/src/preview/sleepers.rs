//! Predicts whether sleeping services could still wake after a drain or the loss of a node.
//!
//! A service that autoscaling has reduced to zero has no task that would show a problem. So all such services
//! are woken in copies of the states before and after the change, and their nodes are compared.

use super::{
    drain_plan::{Fate, explain_unplaced},
    simulation::{SimulatedServices, execute, run_until_stable},
};
use std::collections::BTreeSet;
use wharf_model::{
    ServiceName,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::{
    sleep::create_wake,
    state::{Rejection, State},
};

/// Sleeping service that a drain or a loss affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sleeper {
    /// Name of the service.
    pub service: ServiceName,
    /// Node on which it would wake now.
    pub node: NodeId,
    /// Result of its next start: [`Fate::Restarts`] or [`Fate::Stranded`].
    pub fate: Fate,
}

/// Returns a copy of the state in which all sleeping services have been woken. Each needs capacity for one
/// task.
pub(super) fn wake_all(state: &State) -> Result<State, Rejection> {
    let mut awake = state.clone();
    let mut services = BTreeSet::new();
    for service in state.services().filter(|service| !service.removing && !state.is_stopped(service)) {
        if let Some(wake) = create_wake(service) {
            execute(&mut awake, state.now(), wake)?;
            services.insert(service.id);
        }
    }
    if !services.is_empty() {
        run_until_stable(&mut awake, SimulatedServices { reconciled: &services, awaited: &services })?;
    }
    Ok(awake)
}

/// Returns the services that sleep in `before`, and that the drain or loss of `nodes` affects:
///
/// * `Stranded`: the service could wake before, and finds no node in `after`.
/// * `Restarts`: the service writes data and would have woken on one of `nodes`, so its data is now used from
///   another node.
pub(super) fn list_sleepers(
    before: &State,
    after: &State,
    nodes: &BTreeSet<NodeId>,
) -> Result<Vec<Sleeper>, Rejection> {
    let awake_before = wake_all(before)?;
    let awake_after = wake_all(after)?;
    let find_node = |state: &State, id: ServiceId| {
        state.tasks_of(id).filter(|task| task.is_wanted()).find_map(|task| task.node)
    };
    let asleep = before.services().filter(|service| service.spec.is_asleep() && !service.removing);
    let sleepers = asleep.filter_map(|service| {
        let node = find_node(&awake_before, service.id)?;
        let fate = match find_node(&awake_after, service.id) {
            Some(next) if nodes.contains(&node) && service.writes_data(service.template_version) => {
                Fate::Restarts(next)
            }
            Some(_) => return None,
            None => {
                let waiting = awake_after.tasks_of(service.id).find(|task| task.is_wanted())?;
                Fate::Stranded(explain_unplaced(&awake_after, waiting))
            }
        };
        Some(Sleeper { service: service.name.clone(), node, fate })
    });
    Ok(sleepers.collect())
}
