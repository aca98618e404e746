//! Renews the lease of a writer at a third node, its *arbiter*, so that the tasks outlive the loss of both
//! the standby and the leader. This file has both sides; the rules are in `wharf_standby`.
//!
//! The writer sends `Ask`, and gets `Done`. An arbiter that refuses closes the link.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use wharf_model::{StandbyOrder, ids::NodeId};
use wharf_proto::v1::standby_frame::Frame;
use wharf_proto::v1::{self, StandbyReport};
use wharf_runtime::lease::read_clock;
use wharf_standby::Arbitration;

use super::link::{receive, receive_done, send};
use super::sender::{ASK_INTERVAL, ASK_TIMEOUT};
use super::unit::Unit;
use super::{Services, Standbys};
use crate::error::format_error;
use crate::images::NodeLink;

/// Units whose arbiter this node is, by id.
#[derive(Default)]
pub(super) struct Arbitrations(Mutex<BTreeMap<String, Arbitration>>);

impl Arbitrations {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn contains(&self, unit: &str) -> bool {
        self.0.lock().contains_key(unit)
    }

    /// Adopts the leader's orders, and gives up all other units.
    pub(super) fn follow(&self, messages: &[v1::StandbyOrder]) {
        let mut units = self.0.lock();
        // The clock is read under the lock, so that no request is granted later.
        let now = read_clock();
        let mut previous = std::mem::take(&mut *units);
        for order in messages.iter().filter_map(|message| StandbyOrder::try_from(message).ok()) {
            let mut arbitration =
                previous.remove(&*order.unit).unwrap_or_else(|| Arbitration::new(order.clone(), now));
            arbitration.follow(&order, now);
            units.insert(order.unit.to_string(), arbitration);
        }
    }

    pub(super) fn create_reports(&self) -> Vec<StandbyReport> {
        let units = self.0.lock();
        let reports = units.iter().map(|(unit, arbitration)| StandbyReport {
            unit: unit.clone(),
            ..StandbyReport::from(arbitration.report(read_clock()))
        });
        reports.collect()
    }

    fn grant(&self, unit: &str, caller: NodeId) -> bool {
        self.0.lock().get_mut(unit).is_some_and(|arbitration| arbitration.grant(caller, read_clock()))
    }
}

/// Answers the requests of a node, until one is refused.
pub(super) async fn answer_writer(standbys: Arc<Standbys>, unit: String, caller: NodeId, mut link: NodeLink) {
    while let Ok(Frame::Ask(_)) = receive(&mut link).await {
        let is_granted = standbys.arbitrations.grant(&unit, caller);
        if !is_granted || send(&mut link, Frame::Done(true)).await.is_err() {
            return;
        }
    }
}

/// Renews the lease at the arbiter, whenever this node is the writer and has one.
pub(super) async fn ask_arbiter(services: &Services, unit: &Unit) -> Infallible {
    let mut open: Option<(NodeId, NodeLink)> = None;
    loop {
        // The clock is read before the record, so that no lease of a dismissed arbiter counts from a time
        // after the dismissal was stored.
        let sent_at = read_clock();
        let record = unit.read();
        let previous = open.take();
        if let Some((node, address)) = record.wanted.arbiter.clone()
            && record.is_active_writer()
        {
            let link = previous.filter(|(other, _)| *other == node).map(|(_, link)| link);
            let asked = ask(services, &unit.id, node, &address, link);
            let answer = timeout(ASK_TIMEOUT, asked).await.context("it does not answer");
            match answer
                .and_then(|link| link)
                .and_then(|link| unit.update_lease(Some(sent_at)).map(|()| link))
            {
                Ok(link) => open = Some((node, link)),
                Err(error) => {
                    tracing::debug!(
                        unit = unit.id,
                        error = format_error(&error),
                        "the arbiter has not renewed the lease"
                    );
                }
            }
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Sends one request, on `link` or on a new link. Returns the link if the request was granted.
async fn ask(
    services: &Services,
    unit: &str,
    node: NodeId,
    address: &str,
    link: Option<NodeLink>,
) -> Result<NodeLink> {
    let mut link = match link {
        Some(link) => link,
        None => services.neighbours.open_link(node.to_string(), address, unit).await?,
    };
    send(&mut link, Frame::Ask(true)).await?;
    receive_done(&mut link).await?;
    Ok(link)
}
