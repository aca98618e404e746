//! Keeps the members of the Raft group equal to the table of controllers, which is part of the replicated
//! state:
//! * a controller in the table that is not a member becomes a learner;
//! * a learner that should vote according to the table, and has caught up, gets the key that encrypts secrets
//!   and becomes a voter;
//! * a voter that should not vote according to the table becomes a learner;
//! * a member that is not in the table is removed.
//!
//! The table changes first, so the next leader finishes whatever a crash interrupts.
//!
//! The loop also changes two values in the state to what the controllers report: the address of each
//! controller, and the cluster's feature level, which is the set of features that all controllers support.

use std::{sync::Arc, time::Duration};

use super::{LoopResult, vault};
use crate::{
    core::Core,
    leader::decide::membership::{GroupChange, find_common_level, matches_table, next_change},
    raft::{ChangeError, ProposeError},
};
use wharf_model::{ids::ControllerId, level::Level};
use wharf_replicated::{command::Command, event::Event};

/// Interval between checks while a change has to wait, and between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until this controller is no longer the leader, or stops.
pub(super) async fn run(core: Arc<Core>, term: u64) -> LoopResult {
    let mut changes = core.published.subscribe_to(concerns_controllers);
    let mut raft_status = core.raft.status();
    loop {
        record_addresses(&core).await?;
        raise_level(&core).await?;
        // The Raft status changes with every log entry, so it is only watched while it can enable a further
        // step:
        // * the group has learners, which may catch up (this includes demoted controllers);
        // * the group differs from the table;
        // * this controller supports a higher feature level than the cluster has.
        let (group_change, must_watch_status) = {
            let status = raft_status.borrow_and_update();
            let state = core.published.state();
            let group_may_change = !status.learners.is_empty() || !matches_table(&state, &status);
            (next_change(&state, &status), group_may_change || state.level() < core.max_feature_level)
        };
        if let Some(change) = group_change {
            apply_change(&core, term, change).await?;
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        tokio::select! {
            change = changes.next() => drop(change.ok_or(ProposeError::Stopped)?),
            () = core.peers.wait_for_change() => {}
            changed = raft_status.changed(), if must_watch_status => {
                changed.map_err(|_| ProposeError::Stopped)?;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

fn concerns_controllers(event: &Event) -> bool {
    matches!(event, Event::ControllerRecorded { .. } | Event::ControllerRemoved { .. })
}

/// Tries one change of the Raft group. If the change is not possible yet, the result is `Ok` too, and `run`
/// tries again.
async fn apply_change(core: &Core, term: u64, change: GroupChange) -> LoopResult {
    let result = match &change {
        GroupChange::Add(controller) => {
            core.raft.add_learner(controller.id.0, controller.address.clone().into()).await
        }
        GroupChange::Promote(id) => {
            // A majority of voters must be able to read the secrets without this leader. So the learner gets
            // the key first.
            let may_vote = vault::prepare_voter(core, term, *id).await;
            if !may_vote {
                return Ok(());
            }
            core.raft.promote(id.0).await
        }
        GroupChange::Demote(id) => core.raft.demote(id.0).await,
        GroupChange::Remove(id) => core.raft.remove(id.0).await,
    };
    match (result, &change) {
        (Ok(_), GroupChange::Add(controller)) => {
            tracing::info!(
                controller = %controller.id, name = controller.name, address = controller.address,
                "a controller joined as a learner and is receiving the log"
            );
        }
        (Ok(_), GroupChange::Promote(id)) => {
            tracing::info!(controller = %id, "a controller has caught up and is now a voter");
        }
        (Ok(_), GroupChange::Demote(id)) => {
            tracing::info!(controller = %id, "a controller is no longer a voter");
        }
        (Ok(_), GroupChange::Remove(id)) => tracing::info!(controller = %id, "a controller was removed"),
        // Every `ProposeError` except `Overloaded` means that this controller no longer leads or is stopping.
        (Err(ChangeError::Propose(error)), _) if !matches!(error, ProposeError::Overloaded) => {
            return Err(error.into());
        }
        (Err(error), _) => tracing::debug!(?change, %error, "cannot change the Raft group yet; trying again"),
    }
    Ok(())
}

/// Raises the cluster's feature level to the highest one that all controllers support. While a controller is
/// not connected, that is only the level of the previous release, because older programs are refused.
pub(super) async fn raise_level(core: &Core) -> LoopResult {
    let state = core.published.state();
    let supported_by_all = {
        let status = core.raft.status();
        let status = status.borrow();
        find_common_level(&state, &status, core.max_feature_level, &core.peers.infos())
    };
    let to = supported_by_all.unwrap_or(Level::PREVIOUS).max(Level::PREVIOUS);
    if to <= state.level() {
        return Ok(());
    }
    core.proposer.propose_with_retry(Command::RaiseLevel { to }).await?;
    let from = state.level();
    tracing::info!(%from, %to, "raised the cluster's feature level: every controller supports it");
    Ok(())
}

/// Updates the table with the addresses that controllers report.
async fn record_addresses(core: &Core) -> LoopResult {
    let state = core.published.state();
    let mut reported: Vec<(ControllerId, String)> =
        core.peers.addresses().into_iter().map(|(id, address)| (ControllerId(id), address)).collect();
    reported.push((core.id, core.advertise.clone()));
    for (controller, address) in reported {
        let Some(known) = state.controller(controller).filter(|known| known.address != address) else {
            continue;
        };
        tracing::info!(%controller, from = known.address, to = address, "the address of a controller changed");
        let name = known.name.clone();
        core.proposer.propose_with_retry(Command::SetControllerAddress { controller, name, address }).await?;
    }
    Ok(())
}
