//! Interprets the plan of a stack.

use crate::v1::PlanStackResponse;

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
