//! Synchronizes the node's standby units with the leader.
//!
//! Twice a second, the node sends a report for each of its units. The leader's response contains
//!
//! * an *order* for each unit in which the node has a role: writer, standby, epoch (which rises when a role
//!   changes) and the phase of a change of roles. It can also renew the *lease*, without which the writer's
//!   tasks are killed;
//! * a *leftover* verdict for each unit in which the node has no role any more, and the *ancestors* of
//!   the volumes' data, by which the node knows whether its former copies are still needed;
//! * the volumes that belong to this node alone (`own_volumes`), and that need no unit (`plain_volumes`).
//!
//! This module stores orders and verdicts in the unit's `Record`, and `duties` carries them out. A node
//! without units and arbitrations calls the leader only when `Standbys::sync_requested` is notified.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};
use wharf_model::{
    StandbyOrder,
    fencing::Leftover,
    ids::{NodeId, Timestamp},
};
use wharf_proto::v1::neighbour_api_client::NeighbourApiClient;
use wharf_proto::v1::{self, SyncStandbysRequest, SyncStandbysResponse};
use wharf_runtime::lease::read_clock;
use wharf_standby::{Order, Writer};

use super::unit::Unit;
use super::{Services, duties};
use crate::error::format_error;

/// Pause after each call.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Further pause while the node has units. A notification ends it early.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for the leader's response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Calls the leader until the process ends.
pub(super) async fn run(services: Arc<Services>) {
    let standbys = &services.standbys;
    let mut is_urgent = false;
    loop {
        let is_idle = standbys.list_units().is_empty() && standbys.arbitrations.is_empty();
        let pause = if is_idle { Duration::MAX } else { INTERVAL };
        if !is_urgent {
            // The next call follows a notification or the timeout, whichever comes first.
            let _ = timeout(pause, standbys.sync_requested.notified()).await;
        }
        is_urgent = sync(&services).await.unwrap_or_else(|error| {
            tracing::debug!(error = format_error(&error), "the leader has not answered about standbys");
            false
        });
        sleep(MIN_INTERVAL).await;
    }
}

/// Sends the reports of all units, and stores the leader's response. Returns true during a takeover, whose
/// outage each pause would lengthen.
async fn sync(services: &Arc<Services>) -> Result<bool> {
    let standbys = &services.standbys;
    // A lease counts from the time at which its request was sent.
    let sent_at = read_clock();
    let channel = standbys.leader.lock().clone().context("there is no session")?;
    let units = standbys.list_units();
    // Ask about the volumes for which tasks wait, and about all volumes that the units have ever had.
    let mut volumes = std::mem::take(&mut standbys.access.lock().awaited);
    for unit in &units {
        volumes.extend(unit.read().held.known.iter().cloned());
    }
    let request = SyncStandbysRequest {
        reports: units.iter().map(|unit| unit.create_report()).collect(),
        volumes: volumes.iter().cloned().collect(),
        port: services.neighbours.port().into(),
        keeps_copies: true,
        copies: None,
        can_arbitrate: true,
        arbiter_reports: standbys.arbitrations.create_reports(),
    };
    let mut client = NeighbourApiClient::new(channel);
    let response = timeout(TIMEOUT, client.sync_standbys(request)).await??.into_inner();
    standbys.arbitrations.follow(&response.arbiter_orders);
    update_plain_volumes(services, &volumes, &response);
    let own = &response.own_volumes;
    // Renew all leases first, so that a slow or failing write of one record does not delay the leases of
    // other units.
    for order in response.orders.iter().filter(|order| order.grants_lease) {
        if let Some(unit) = standbys.find(&order.unit) {
            // The lease must admit no task before this is known.
            note_required_round(&unit, order);
            log_failure(&unit.id, unit.update_lease(Some(sent_at)));
        }
    }
    for order in &response.orders {
        log_failure(&order.unit, apply_order(services, order, own).await);
    }
    for unit in &units {
        let ancestors = response.ancestors.iter().filter(|(name, _)| unit.read().held.known.contains(*name));
        let ancestors = ancestors.map(|(name, ancestors)| (name.clone(), ancestors.rounds.clone())).collect();
        unit.status.lock().safe_ancestors = ancestors;
        let Some(number) = response.leftovers.get(&unit.id) else { continue };
        // An unknown verdict counts as `Keep`, which deletes nothing.
        let leftover = Leftover::from(v1::StandbyLeftover::try_from(*number).unwrap_or_default());
        log_failure(&unit.id, unit.change(|record| record.end_role(leftover, own)).await);
    }
    standbys.has_orders.store(true, Ordering::Relaxed);
    let mut orders = response.orders.iter().chain(&response.arbiter_orders);
    Ok(orders.any(|order| order.phase() == v1::StandbyPhase::Takeover))
}

fn note_required_round(unit: &Unit, order: &v1::StandbyOrder) {
    unit.status.lock().required_round = order.required_round.map(Timestamp).into();
}

fn log_failure(unit: &str, result: Result<()>) {
    if let Err(error) = result {
        tracing::warn!(unit, error = format_error(&error), "cannot follow the leader's order for a standby");
    }
}

/// Updates the volumes that tasks may use without a unit. The response replaces the earlier answers about the
/// volumes in `asked`, and a volume that an order names is no longer plain.
fn update_plain_volumes(services: &Services, asked: &BTreeSet<String>, response: &SyncStandbysResponse) {
    let is_ordered = |name: &String| response.orders.iter().any(|order| order.volumes.contains(name));
    let plain = &mut services.standbys.access.lock().plain;
    plain.retain(|name| !asked.contains(name) && !is_ordered(name));
    plain.extend(response.plain_volumes.iter().cloned());
}

/// Stores an order. For a unit that is new on this node, also starts its reconciliation loop.
async fn apply_order(services: &Arc<Services>, message: &v1::StandbyOrder, own: &[String]) -> Result<()> {
    let standbys = &services.standbys;
    let order = convert_order(message)?;
    let unit = standbys.find(&message.unit);
    let is_new = unit.is_none();
    let unit = match unit {
        Some(unit) => unit,
        // The unit may have a record on disk that was unreadable when the agent started. That record must not
        // be replaced with an empty one, so it is read again, and an error ends this call.
        None => Arc::new(
            Unit::load(&message.unit, &standbys.volumes, &standbys.leases)?
                .unwrap_or_else(|| Unit::new(&message.unit, &standbys.volumes, &standbys.leases)),
        ),
    };
    note_required_round(&unit, message);
    let previous_version = unit.read().member.order().version;
    unit.change(|record| record.follow(services.node, &order, own)).await?;
    if previous_version < order.roles.version {
        let StandbyOrder { epoch, writer, standby, phase, .. } = order.roles;
        tracing::info!(volumes = message.volumes.join(", "), epoch, %writer, ?standby, ?phase, "new order for a standby");
        unit.status.lock().round_error.clear();
        // Report at once that the new order is stored.
        standbys.sync_requested.notify_one();
    }
    if is_new {
        standbys.units.lock().insert(unit.id.clone(), unit.clone());
        standbys.note_changed_copies();
        tokio::spawn(duties::run(services.clone(), unit));
    }
    Ok(())
}

fn convert_order(message: &v1::StandbyOrder) -> Result<Order> {
    Ok(Order {
        roles: StandbyOrder::try_from(message)?,
        volumes: message.volumes.clone(),
        size_limits: message.size_limits.clone().into_iter().collect(),
        arbiter: message.arbiter.map(|node| (NodeId(node), message.arbiter_address.clone())),
        writer: Writer {
            was_copied: message.was_copied,
            joining: message.joining.clone(),
            existing_volumes: message.existing_volumes.clone(),
            address: message.address.clone(),
            standby_has_copy: message.standby_has_copy,
        },
        required_round: message.required_round.map(Timestamp),
        releases_writer: message.releases_writer,
    })
}
