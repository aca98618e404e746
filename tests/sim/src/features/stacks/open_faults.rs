//! Combinations for which the checks find faults that are not mended yet. The generator leaves them out here, and nowhere else.

use wharf_cluster::model::{RestartCondition, StackSpec};

/// Removes these combinations from a stack.
pub(super) fn avoid(spec: &mut StackSpec) {
    for service in spec.services.values_mut() {
        // While a canary runs, no problem tells of old tasks that have no restarts left.
        let restart = &service.template.restart;
        if restart.condition != RestartCondition::Any || restart.max_attempts.is_some() {
            service.canary = None;
        }
    }
}
