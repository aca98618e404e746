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
    /// Parts whose last repair has failed.
    failures: Mutex<BTreeMap<Part, Failures>>,
    /// Whether the fence is set. It is `None` until this process has set or removed the fence, because a
    /// previous agent process may have left one.
    is_fenced: tokio::sync::Mutex<Option<bool>>,
}

/// Repairs of one part that have failed in a row.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last_cause: String,
}

impl Damage {
    /// Returns whether the last repair of a part has failed.
    pub(super) fn has_failed(&self, part: Part) -> bool {
        self.failures.lock().contains_key(&part)
    }

    /// Counts a failed repair of a part, or forgets the part's failures after a success. Returns whether the
    /// last repair of any part has failed.
    fn record_result(&self, part: Part, error: Option<&NetworkError>) -> bool {
        let mut failures = self.failures.lock();
        let previous = failures.remove(&part).unwrap_or_default();
        if let Some(error) = error {
            let cause = error.to_string();
            if cause != previous.last_cause {
                tracing::warn!(error = cause, "cannot repair the node's network; retrying");
            }
            failures.insert(part, Failures { count: previous.count.saturating_add(1), last_cause: cause });
        }
        !failures.is_empty()
    }
}

impl Router {
    /// Returns why the node's network cannot be repaired, if that is so.
    pub fn find_damage(&self) -> Option<String> {
        let failures = self.damage.failures.lock();
        let cause = &failures.values().find(|part| part.count >= FAILURES_TO_REPORT)?.last_cause;
        Some(format!("its network cannot be repaired: {cause}"))
    }

    /// Records the result of a repair. Sets the fence if the node is damaged, and removes it once no repair
    /// fails.
    pub(super) async fn record_repair(&self, part: Part, error: Option<&NetworkError>) {
        let mut is_fenced = self.damage.is_fenced.lock().await;
        let has_failures = self.damage.record_result(part, error);
        let is_damaged = self.find_damage().is_some();
        // * A damaged node writes the fence again each time, because another program may have flushed the
        //   packet filter.
        // * A node without failures removes the fence, unless it is known to be gone.
        // * Between the two, the fence stays as it is. So the fence of a previous agent process stays until
        //   the repairs succeed.
        let may_have_fence = *is_fenced != Some(false);
        let must_remove_fence = !has_failures && may_have_fence;
        if !(is_damaged || must_remove_fence) {
            return;
        }
        match self.set_fence(is_damaged).await {
            Ok(()) => *is_fenced = Some(is_damaged),
            Err(error) => tracing::warn!(%error, "cannot change whether other nodes avoid this node's tasks"),
        }
        // The node's own connections avoid its tasks too.
        let damaged_node = if is_damaged { self.node } else { None };
        let has_changed = self.state.lock().avoid_tasks_of(damaged_node);
        if has_changed {
            // An error is ignored. It is either the damage itself, or `maintain_packet_filters` finds it in
            // its next check.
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
