//! Interprets the plan of a stack.

use crate::stored_texts::is_wait_by_old_text;
use crate::v1::{PlanStackResponse, PlannedFailure, Service};

/// Returns whether applying the plan would change anything.
pub fn has_changes(plan: &PlanStackResponse) -> bool {
    // Version 0 means that the stack does not exist yet.
    plan.version == 0
        || !plan.objects.is_empty()
        || plan.point.as_ref().is_some_and(|point| point.is_return)
        || plan.changes.iter().any(|change| change.action != "unchanged")
}

/// Returns the losses of a plan that its files do not show, as one line.
#[must_use]
pub fn describe_unshown_losses(plan: &PlanStackResponse) -> String {
    const MAX_NAMED_EFFECTS: usize = 3;
    let effects = Vec::from_iter(plan.data_effects.iter().filter(|effect| !effect.is_shown_by_file));
    let mut parts = Vec::from_iter(plan.omission.iter().map(|omission| omission.text.clone()));
    parts.extend(plan.harms.iter().take(MAX_NAMED_EFFECTS).cloned());
    let named = effects.iter().take(MAX_NAMED_EFFECTS);
    parts.extend(named.map(|effect| format!("{}: {}", effect.service, effect.text)));
    if effects.len() > MAX_NAMED_EFFECTS {
        parts.push(format!("The plan names {} more", effects.len() - MAX_NAMED_EFFECTS));
    }
    parts.join(". ")
}

impl Service {
    /// Returns whether the tasks of the current template have no node only because they wait for another
    /// service. This remains true for a moment after the wait has ended.
    #[must_use]
    pub fn waits_only_for_dependency(&self) -> bool {
        // A reason that was stored without the flag shows the wait only in its text.
        self.awaits_dependency
            || self.unplaced.get(&self.template).is_some_and(|reason| is_wait_by_old_text(reason))
    }
}

impl PlannedFailure {
    /// Returns whether the tasks would have no node only because they wait for another service.
    #[must_use]
    pub fn waits_only_for_dependency(&self) -> bool {
        self.awaits_dependency || is_wait_by_old_text(&self.reason)
    }
}
