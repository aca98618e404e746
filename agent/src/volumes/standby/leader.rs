//! Synchronizes the node's replicated volumes with the leader. A *unit* is a group of volumes that is
//! replicated from a writer node to a standby node.
//!
//! Twice a second, the node sends a report for each of its units. The leader's response contains
//!
//! * an *order* for each unit in which the node has a role: epoch, writer, standby and phase. It can also
//!   renew the writer's lease;
//! * a *leftover* verdict for each unit in which the node has no role any more: what to do with its data;
//! * the volumes that belong to this node alone (`own_volumes`), and that need no unit (`plain_volumes`).
//!
//! This module stores orders and verdicts in the unit's `Record`, and `duties` carries them out. A node
//! without units calls the leader only when `Standbys::news` is notified.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};
use wharf_cluster::ids::NodeId;
use wharf_cluster::model::StandbyOrder;
use wharf_cluster::standby::Leftover;
use wharf_proto::v1::neighbour_api_client::NeighbourApiClient;
use wharf_proto::v1::{self, SyncStandbysRequest, SyncStandbysResponse};
use wharf_runtime::lease::read_clock;

use super::unit::{Record, Unit};
use super::{Services, duties};
use crate::error::format_error;

/// Shortest and longest time between two calls.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(services: Arc<Services>) {
    let standbys = &services.standbys;
    loop {
        let pause = if standbys.list_units().is_empty() { Duration::MAX } else { INTERVAL };
        // The next call follows a notification or the timeout, whichever comes first.
        let _ = timeout(pause, standbys.news.notified()).await;
        if let Err(error) = sync(&services).await {
            tracing::debug!(error = format_error(&error), "the leader has not answered about standbys");
        }
        sleep(MIN_INTERVAL).await;
    }
}

async fn sync(services: &Arc<Services>) -> Result<()> {
    let standbys = &services.standbys;
    // A lease counts from the time at which its request was sent.
    let sent_at = read_clock();
    let channel = standbys.leader.lock().clone().context("there is no session")?;
    let units = standbys.list_units();
    let mut volumes = std::mem::take(&mut standbys.access.lock().awaited);
    units.iter().for_each(|unit| volumes.extend(unit.read().known.iter().cloned()));
    let request = SyncStandbysRequest {
        reports: units.iter().map(|unit| unit.create_report()).collect(),
        volumes: volumes.iter().cloned().collect(),
        port: services.neighbours.port().into(),
    };
    let mut client = NeighbourApiClient::new(channel);
    let response = timeout(TIMEOUT, client.sync_standbys(request)).await??.into_inner();
    update_plain_volumes(services, &volumes, &response);
    let own: BTreeSet<&String> = response.own_volumes.iter().collect();
    // Renew all leases first, so that a slow or failing write of one record does not delay the leases of
    // other units.
    for order in response.orders.iter().filter(|order| order.grants_lease) {
        if let Some(unit) = standbys.find(&order.unit) {
            log_failure(&unit.id, unit.update_lease(Some(sent_at)));
        }
    }
    for order in &response.orders {
        log_failure(&order.unit, apply_order(services, order, &own).await);
    }
    for unit in &units {
        let Some(number) = response.leftovers.get(&unit.id) else { continue };
        let leftover = Leftover::from(v1::StandbyLeftover::try_from(*number).unwrap_or_default());
        log_failure(&unit.id, unit.change(|record| store_leftover(record, leftover, &own)).await);
    }
    Ok(())
}

fn log_failure(unit: &str, result: Result<()>) {
    if let Err(error) = result {
        tracing::warn!(unit, error = format_error(&error), "cannot follow the leader's order for a standby");
    }
}

fn update_plain_volumes(services: &Services, asked: &BTreeSet<String>, response: &SyncStandbysResponse) {
    let is_ordered = |name: &String| response.orders.iter().any(|order| order.volumes.contains(name));
    let plain = &mut services.standbys.access.lock().plain;
    plain.retain(|name| !asked.contains(name) && !is_ordered(name));
    plain.extend(response.plain_volumes.iter().cloned());
}

/// Stores an order. For a unit that is new on this node, also starts its reconciliation loop.
async fn apply_order(
    services: &Arc<Services>,
    message: &v1::StandbyOrder,
    own: &BTreeSet<&String>,
) -> Result<()> {
    let standbys = &services.standbys;
    let order = StandbyOrder::try_from(message)?;
    let unit = standbys.find(&message.unit);
    let is_new = unit.is_none();
    let unit = match unit {
        Some(unit) => unit,
        // A record that cannot be read must not be replaced.
        None => Arc::new(
            Unit::load(&message.unit, &standbys.volumes, &standbys.leases)?
                .unwrap_or_else(|| Unit::new(&message.unit, &standbys.volumes, &standbys.leases)),
        ),
    };
    let version = unit.read().member.order().version;
    unit.change(|record| store_order(record, services.node, &order, message, own)).await?;
    if version < order.version {
        let StandbyOrder { epoch, writer, standby, phase, .. } = order;
        tracing::info!(volumes = message.volumes.join(", "), epoch, %writer, ?standby, ?phase, "new order for a standby");
        unit.status.lock().round_error.clear();
        standbys.news.notify_one();
    }
    if is_new {
        standbys.units.lock().insert(unit.id.clone(), unit.clone());
        tokio::spawn(duties::run(services.clone(), unit));
    }
    Ok(())
}

fn store_order(
    record: &mut Record,
    node: NodeId,
    order: &StandbyOrder,
    message: &v1::StandbyOrder,
    own: &BTreeSet<&String>,
) {
    let stored_order = record.member.order();
    if order.version < stored_order.version {
        return;
    }
    // Keep the standby's address if a new leader does not know it yet.
    if !message.address.is_empty() || stored_order.standby != order.standby {
        record.address.clone_from(&message.address);
    }
    let had_order = stored_order.version > 0;
    let becomes_writer = order.writer == node && !record.member.is_writer();
    // The first writer of a unit has no copy to promote.
    record.awaits_promotion |= had_order && becomes_writer;
    record.member.follow(node, order);
    if record.member.is_writer() {
        record.written_epoch = order.epoch;
    }
    record.was_copied = message.was_copied;
    record.leftover = None;
    record.volumes.clone_from(&message.volumes);
    record.size_limits.retain(|name, _| !message.volumes.contains(name));
    record.size_limits.extend(message.size_limits.clone());
    record.known.extend(message.volumes.iter().cloned());
    update_own(record, own);
}

fn store_leftover(record: &mut Record, leftover: Leftover, own: &BTreeSet<&String>) {
    // `Save` is final: the copy remains valuable even if the volume has started again elsewhere without its
    // data.
    if record.leftover != Some(Leftover::Save) {
        record.leftover = Some(leftover);
    }
    update_own(record, own);
}

fn update_own(record: &mut Record, own: &BTreeSet<&String>) {
    record.own = record.known.iter().filter(|name| own.contains(name)).cloned().collect();
}
