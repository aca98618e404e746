//! The quick cluster without its machines and random faults, for callers that play the agents themselves.

use super::QuickCluster;
use crate::{
    checks::Checked,
    features::Climate,
    time::{MILLI, Micros, SECOND},
};
use std::mem;
use wharf_model::ids::Timestamp;

impl QuickCluster {
    /// Creates a cluster without nodes. The caller registers them, and sends their reports as requests.
    #[must_use]
    pub fn without_machines() -> Self {
        QuickCluster::create_empty(/* seed */ 0, Climate::Healthy)
    }

    /// Returns the time of the next command.
    #[must_use]
    pub fn read_clock(&self) -> Timestamp {
        self.time()
    }

    /// Lets a second pass, or up to `longest` if the orchestrators have nothing to do until then.
    ///
    /// # Errors
    /// If a rule was violated since the last call.
    pub fn pass_time(&mut self, longest: Micros) -> Checked {
        let idle = self.next_wake().map_or(longest, |wake| wake.millis_since(self.time()) * MILLI);
        self.now += (idle.min(longest) / SECOND).max(1) * SECOND;
        self.decide();
        mem::replace(&mut self.checked, Ok(()))
    }
}
