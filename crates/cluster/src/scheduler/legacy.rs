//! Removes from the scheduler's decisions what an older feature level cannot store.

use super::Decisions;
use crate::level::Level;

impl Decisions {
    pub(super) fn lower_to(&mut self, level: Level) {
        for unplaced in &mut self.unplaced {
            unplaced.is_wait &= level >= Level::DEPENDENCY_WAITS;
        }
    }
}
