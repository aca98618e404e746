//! Commands of rebalancing. `wharf_leader::rebalance` decides which tasks move.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    audit::entry_for_task,
    event::Event,
    feasibility::{Locations, check_move, count_allowed_moves},
    state::{Rejection, State},
};
use wharf_model::{
    AuditEntry, BalanceSettings, DesiredState, RebalanceMove, error::Obstacle, ids::TaskId, level::Level,
};

/// Sets whether the cluster rebalances by itself, and whether it checks that it could absorb the loss of a
/// node.
pub(crate) fn set(settings: BalanceSettings) -> Handler<'static> {
    let audit = move |_: &State| {
        let switches =
            [("automatic", settings.stable_time.is_some()), ("node loss", settings.checks_node_loss)];
        let names = switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name);
        AuditEntry::new("cluster.set-balance", "").with_names("on", names)
    };
    Rules::for_admins(Level::SIXTH, audit).with_events(move |_| vec![Event::BalanceSet { settings }])
}

/// Creates the successor of a running task on another node. The orchestrator stops the task when the
/// successor can take over.
pub(crate) fn start_move(step: RebalanceMove) -> Handler<'static> {
    let audit = move |state: &State| {
        let detail = format!("to {}", state.node_name(step.to));
        entry_for_task(state, "task.rebalance", step.task).with_detail(detail)
    };
    Rules::for_admins(Level::SIXTH, audit).with_effects(move |state| {
        let reject = |Obstacle(reason): Obstacle| {
            Rejection::Precondition(format!("task {} stays: {reason}", step.task))
        };
        let mut locations = Locations::new(state);
        let checked = check_move(&locations, step).map_err(reject)?;
        let service = checked.service;
        let candidate = checked.candidate;
        if count_allowed_moves(state, service, state.now()) == 0 {
            return Err(reject(Obstacle("other tasks of its service are moving".to_owned())));
        }
        let id = TaskId(state.next_id());
        let template_version = service.template_version;
        let slot = candidate.slot;
        // The successor is only prepared. The orchestrator starts it, because it knows what has to end first.
        let desired = DesiredState::Ready;
        let mut events = vec![Event::TaskCreated {
            id,
            service: service.id,
            slot,
            template_version,
            desired,
            hold_until: None,
        }];
        events.push(Event::TaskRebalancing { id, step });
        events.extend(locations.add_placement(candidate, step.to));
        events.push(Event::TaskPlaced { id, node: step.to, allocation: checked.allocation });
        Ok(events)
    })
}
