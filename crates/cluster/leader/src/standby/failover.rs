//! Conditions of an automatic failover, beyond a complete copy: its loss is within `max_loss`, the old writer
//! certainly stops, and the services can run on the standby. A user's `wharf volume use` needs none of them.
//!
//! The *loss* of a failover is the time from the copy to the end of the writer's lease. A writer whose agent
//! has stopped, or that reaches only its clients, confirms writes until then.

use super::Unit;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wharf_model::{
    Mode, Node, Service, Slot, StandbyPolicy, TaskState, count_lost_seconds,
    error::Obstacle,
    fencing::{LEASE, Report},
    ids::{Millis, NodeId, TaskId, Timestamp},
};
use wharf_replicated::{
    feasibility::{Candidate, Locations, check_capacity},
    state::State,
};

/// Smallest `max_loss` with which a healthy standby takes over by itself: the lease, and the age of a copy.
pub(super) const MIN_AUTOMATIC_LOSS: Millis = Millis::from_secs(20);
/// Age from which a copy is too old, whatever `max_loss` allows.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Time for which a writer must lack its data before it counts as lost. A remount takes less.
const LOST_STORE_TIME: Duration = Duration::from_secs(10);

const _: () = assert!(MIN_AUTOMATIC_LOSS.0 > (LEASE.as_secs() + 1) * 1000);

/// Returns whether `max_loss` allows a failover with this loss, as users are told it.
#[must_use]
pub fn is_loss_allowed(unit: &Unit<'_>, loss: Millis) -> bool {
    count_lost_seconds(loss).saturating_mul(1000) <= unit.find_max_loss().0
}

/// Returns the age from which the copy of a unit is too old.
pub(super) fn find_max_age(unit: &Unit<'_>) -> Duration {
    let allowed = unit.find_max_loss().to_duration().saturating_sub(LEASE + Duration::from_secs(1));
    allowed.clamp(StandbyPolicy::MIN_LOSS.to_duration(), MAX_AGE)
}

/// Returns the services that follow the volumes of a unit to their standby, each once.
fn list_services<'a>(state: &'a State, unit: &Unit<'_>) -> Vec<&'a Service> {
    let services = unit.volumes.iter().flat_map(|volume| state.list_following_services(volume));
    let by_name: BTreeMap<_, _> = services.map(|service| (&service.name, service)).collect();
    by_name.into_values().collect()
}

/// Returns why the standby of a unit would not take over by itself, even with a recent copy.
#[must_use]
pub fn find_failover_obstacle(state: &State, unit: &Unit<'_>) -> Option<Obstacle> {
    let order = &unit.record.order;
    let standby = state.node(order.standby?)?;
    if let Some(writer) = state.node(order.writer).filter(|writer| writer.description.ignores_leases()) {
        return Some(Obstacle(format!(
            "the agent of {} is too old for leases, so its tasks may still write (wharf upgrade)",
            writer.name
        )));
    }
    let checked = state.check_standby_trust(order.writer, standby).and_then(|()| unit.check_arbiter(state));
    checked.and_then(|()| check_complete(state, unit)).and_then(|()| check_room(state, unit, standby)).err()
}

/// Checks that no volume which has yet to join the unit would stay behind.
fn check_complete(state: &State, unit: &Unit<'_>) -> Result<(), Obstacle> {
    let order = &unit.record.order;
    for service in list_services(state, unit) {
        for volume in service.spec.template.container.volume_names().filter_map(|name| state.volume(name)) {
            let is_member = volume.standby.as_ref().is_some_and(|record| record.order.unit == order.unit);
            if !is_member && state.find_standby_writer(volume) == Some(order.writer) {
                return Err(Obstacle(format!(
                    "{} also needs volume {}, which is not copied with the others yet",
                    service.name, volume.name
                )));
            }
        }
    }
    Ok(())
}

/// Checks that `node` has the resources and ports for all replicas that use a unit. Jobs can wait for them.
pub(super) fn check_room(state: &State, unit: &Unit<'_>, node: &Node) -> Result<(), Obstacle> {
    let locations = Locations::new(state);
    let mut load = state.find_load(node.id).cloned().unwrap_or_default();
    // No real task has such an id.
    let mut unused_id = u64::MAX;
    for service in list_services(state, unit) {
        let Mode::Replicated { replicas } = service.spec.mode else { continue };
        let template = &service.spec.template;
        let candidate = Candidate { template, service: service.id, slot: Slot::Replica(1) };
        // A replica that has found no place beside the others is no reason to keep these from starting.
        let placed = state.find_load(unit.record.order.writer).map_or(0, |own| own.count_tasks(service.id));
        for _ in 0..replicas.min(placed.max(1)) {
            if let Err(reason) = check_capacity(candidate, node, &load, &locations)
                && !may_preempt(state, service, node.id)
            {
                return Err(Obstacle(format!("{} has no room for {}: {reason}", node.name, service.name)));
            }
            load.add_task(TaskId(unused_id), service.id, template);
            unused_id -= 1;
        }
    }
    Ok(())
}

/// Returns whether a node has tasks that are less important than those of `service`.
fn may_preempt(state: &State, service: &Service, node: NodeId) -> bool {
    let Some(load) = state.find_load(node) else { return false };
    let priority = state.find_priority(service);
    load.services().filter_map(|id| state.service(id)).any(|other| state.find_priority(other) < priority)
}

/// Writers that answer, but cannot use their data, for example because their disk has failed.
#[derive(Debug, Default)]
pub(super) struct LostStores {
    /// Time since which no task has written, by unit and writer.
    since: BTreeMap<(Arc<str>, NodeId), Timestamp>,
}

impl LostStores {
    /// Updates the times from the latest report of each node about each unit.
    pub(super) fn update(
        &mut self,
        state: &State,
        units: &[Unit<'_>],
        reports: &BTreeMap<(Arc<str>, NodeId), (Timestamp, Report)>,
        now: Timestamp,
    ) {
        let previous = std::mem::take(&mut self.since);
        for unit in units {
            let order = &unit.record.order;
            let key = (order.unit.clone(), order.writer);
            let Some((time, report)) = reports.get(&key) else { continue };
            let is_current = report.epoch == order.epoch && now.duration_since(*time) < LOST_STORE_TIME;
            // Without an error, the agent has just started, and not mounted the data yet.
            let has_failed = is_current && report.lacks_data && !report.error.is_empty();
            // A container keeps its mount, so it may work although its agent does not.
            let mut users = unit.volumes.iter().flat_map(|volume| state.tasks_using_volume(&volume.name));
            if has_failed && !users.any(|task| task.status.state >= TaskState::Starting) {
                let since = previous.get(&key).copied().unwrap_or(now);
                self.since.insert(key, since);
            }
        }
    }

    /// Returns the time since which the writer of a unit has been without its data, if that is long enough
    /// for a failover.
    pub(super) fn find(&self, unit: &Unit<'_>, now: Timestamp) -> Option<Timestamp> {
        let order = &unit.record.order;
        let since = self.since.get(&(order.unit.clone(), order.writer)).copied();
        since.filter(|since| now.duration_since(*since) >= LOST_STORE_TIME)
    }
}
