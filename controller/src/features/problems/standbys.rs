//! Collects the problems of standbys. A standby is a copy of a volume on another node, for failover.

use std::time::Duration;

use super::examiner::Examination;
use wharf_diagnosis::find_standby_problems;
use wharf_model::{
    Volume,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::state::State;

/// Time between two examinations of a volume with a standby. Changes of nodes and services affect it.
const INTERVAL: Duration = Duration::from_secs(5);

impl Examination {
    /// Adds the problems of a volume's standby.
    pub(super) fn with_standby(mut self, state: &State, volume: &Volume, now: Timestamp) -> Self {
        let problems = find_standby_problems(state, volume, now);
        if volume.spec.standby.is_some() || !problems.is_empty() {
            self.repeat_by(now.plus(INTERVAL));
        }
        self.problems.extend(problems);
        self
    }

    /// Repeats the examination of a node whose problem tells about failovers, until these are over.
    pub(super) fn with_failovers(mut self, state: &State, node: NodeId, now: Timestamp) -> Self {
        let is_writer = || state.list_standby_units().iter().any(|unit| unit.record.order.writer == node);
        // Its copy becomes the latest data if the writer returns with an older disk.
        let has_copy = || {
            state
                .volumes()
                .any(|volume| volume.standby.is_some() && volume.data.find_reported(node).is_some())
        };
        if !self.problems.is_empty() && (is_writer() || has_copy()) {
            self.repeat_by(now.plus(INTERVAL));
        }
        self
    }
}
