//! Handles *damage*: a fault of the node's network that repeated repairs could not mend.
//!
//! A damaged node reports the cause to the controllers, and *fences* itself: it drops the pings with which
//! other nodes probe their paths to it. These nodes then regard the path as broken and avoid the node's
//! tasks. This works with every version of the agent, and also without controllers.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::Router;
use crate::network::NetworkError;
use crate::network::filter::run_nft;
use crate::network::rules::delete_table_command;

/// Number of failed repairs in a row that count as damage. A single one may have collided with another
/// program.
const FAILURES_TO_REPORT: u32 = 2;

/// Part of the network that is repaired independently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// Links, entries and sysctls.
    Routing,
    PacketFilter,
}

/// Failed repairs.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// Number of failures in a row, and the last cause.
    failures: Mutex<BTreeMap<Part, (u32, String)>>,
    /// Set if the node ignores the checks of paths; `None` until this process has decided that.
    is_fenced: tokio::sync::Mutex<Option<bool>>,
}

impl Damage {
    /// Returns whether the last repair of a part has failed.
    pub(super) fn has_failed(&self, part: Part) -> bool {
        self.failures.lock().contains_key(&part)
    }
}

impl Router {
    /// Returns why the node's network cannot be repaired, if that is so.
    pub fn find_damage(&self) -> Option<String> {
        let failures = self.damage.failures.lock();
        let (_, cause) = failures.values().find(|(count, _)| *count >= FAILURES_TO_REPORT)?;
        Some(format!("its network cannot be repaired: {cause}"))
    }

    /// Records the result of a repair. Sets the fence if the node is damaged, and removes it once no repair
    /// fails.
    pub(super) async fn record_repair(&self, part: Part, error: Option<&NetworkError>) {
        let mut is_fenced = self.damage.is_fenced.lock().await;
        let has_failures = {
            let mut failures = self.damage.failures.lock();
            let (count, previous) = failures.remove(&part).unwrap_or_default();
            if let Some(cause) = error.map(ToString::to_string) {
                if cause != previous {
                    tracing::warn!(error = cause, "cannot repair the node's network; retrying");
                }
                failures.insert(part, (count.saturating_add(1), cause));
            }
            !failures.is_empty()
        };
        let is_damaged = self.find_damage().is_some();
        // The fence of a previous agent stays until a repair has succeeded. A fence is written again after
        // each failure, because another program may have flushed the packet filter.
        let needs_change = is_damaged || (!has_failures && *is_fenced != Some(false));
        if !needs_change {
            return;
        }
        match self.set_fence(is_damaged).await {
            Ok(()) => *is_fenced = Some(is_damaged),
            Err(error) => tracing::warn!(%error, "cannot change whether other nodes avoid this node's tasks"),
        }
        // This node's own connections avoid its tasks too.
        let damaged_node = if is_damaged { self.node } else { None };
        if self.state.lock().avoid_tasks_of(damaged_node) {
            // A failure is the damage itself, or is found by the next check of the packet filter.
            let _ = self.apply_firewall_rules().await;
            self.publish_dns_data().await;
        }
    }

    /// Makes the node ignore pings through its tunnels, or answer them again. The rule has a table of its
    /// own, because the agent's main table may be what is damaged.
    pub(super) async fn set_fence(&self, is_fenced: bool) -> Result<(), NetworkError> {
        let table = format!("{}_fence", self.bridge.name);
        let tunnels = self.bridge.tunnel_group();
        let mut script = delete_table_command(&table);
        if is_fenced {
            script += &format!(
                "table inet {table} {{
  chain input {{
    type filter hook input priority filter; policy accept;
    iifgroup {tunnels} icmp type echo-request drop
  }}
}}
"
            );
        }
        run_nft(&script).await.map(drop)
    }
}
