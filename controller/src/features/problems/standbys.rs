//! Collects the problems of the standbys of volumes.

use std::time::Duration;

use super::examiner::Examination;
use wharf_cluster::{ids::Timestamp, model::Volume, state::State};
use wharf_problems::find_standby_problems;

/// Time between two examinations of a volume with a standby. Changes of nodes and services affect it.
const INTERVAL: Duration = Duration::from_secs(5);

impl Examination {
    /// Adds the problems of a volume's standby.
    pub(super) fn with_standby(mut self, state: &State, volume: &Volume, now: Timestamp) -> Self {
        let problems = find_standby_problems(state, volume, now.0);
        if volume.spec.standby.is_some() || !problems.is_empty() {
            self.deadline = self.deadline.into_iter().chain([now.plus(INTERVAL)]).min();
        }
        self.problems.extend(problems);
        self
    }
}
