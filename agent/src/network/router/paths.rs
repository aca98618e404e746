//! Checks the paths to other nodes, and adapts routes, containers and the choice of tasks to their faults.
//!
//! A *path* is the tunnel to one node. It has a *fault* if it is broken, or if it carries only small packets.
//! `network/paths.rs` decides which paths are checked in each round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{MissedTickBehavior, interval_at};
use wharf_model::ids::NodeId;

use super::Router;
use super::ticks::find_next_tick;
use crate::network::NetworkError;
use crate::network::path_fault::{Path, PathFault};
use crate::network::paths::ping::check_path;
use crate::network::paths::{Schedule, list_targets};

/// Length of a round of the [`Schedule`].
const ROUND: Duration = Duration::from_secs(1);

impl Router {
    /// Checks the paths in turn, and tells `report` the nodes that this node does not reach. Never returns.
    pub async fn watch_paths(&self, report: impl Fn(BTreeSet<NodeId>)) {
        let mut schedule = Schedule::default();
        let mut checks = FuturesUnordered::new();
        let mut rounds = interval_at(find_next_tick(ROUND), ROUND);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut faults = self.state.lock().view().path_faults.clone();
        loop {
            tokio::select! {
                _ = rounds.tick() => {
                    let link_mtu = self.underlay.lock().mtu;
                    let targets = list_targets(self.state.lock().view(), link_mtu);
                    let tasks = self.state.lock().view().tasks.clone();
                    let task_nodes = tasks.values().map(|task| task.node);
                    for path in schedule.begin_round(&targets.keys().copied().collect(), task_nodes) {
                        let target = targets[&path];
                        checks.push(async move { (path, check_path(target).await) });
                    }
                    faults.retain(|path, _| targets.contains_key(path));
                }
                Some((path, result)) = checks.next() => {
                    let previous = faults.remove(&path);
                    // A check that could not run says nothing about the path, so the previous result stays.
                    let fault = result.unwrap_or_else(|error| {
                        tracing::debug!(node = %path.node, %error, "cannot check the path to a node");
                        previous
                    });
                    if fault != previous {
                        tracing::info!(node = %path.node, encrypted = path.encrypted, ?fault, "the path to a node has changed");
                    }
                    schedule.end_check(path, fault == Some(PathFault::Broken));
                    if let Some(fault) = fault {
                        faults.insert(path, fault);
                    }
                    // Applying a change of the faults costs a scan of all peers. Checks that began together
                    // end together, so apply their results once: after the last check, or in the next round.
                    if !checks.is_empty() {
                        continue;
                    }
                }
            }
            report(schedule.list_unreached_nodes());
            if let Err(error) = self.apply_path_faults(faults.clone()).await {
                tracing::warn!(%error, "cannot adapt the networks to the paths to other nodes; retrying soon");
            }
        }
    }

    /// Stores the faults. If they have changed, applies them to routes, packet filter, DNS and MTUs.
    async fn apply_path_faults(&self, faults: BTreeMap<Path, PathFault>) -> Result<(), NetworkError> {
        let has_changed = self.state.lock().set_path_faults(faults);
        if !has_changed {
            return Ok(());
        }
        // The MTUs are updated even if the view cannot be applied, because the faults are stored already, so
        // a further call with the same faults does nothing.
        let view_result = self.apply_view().await;
        let mtu_result = self.update_mtus().await;
        view_result?;
        mtu_result
    }
}
