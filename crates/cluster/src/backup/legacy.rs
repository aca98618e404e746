//! Backups below feature level 6: they do not name their stack, and their repositories are not checked.

use super::checks::{self, DueCheck};
use crate::{
    access::{Action, Rights},
    ids::Timestamp,
    level::Level,
    model::RUN_STACK,
    state::State,
};

/// Returns the checks of repositories that are due, if the cluster can record their results.
#[must_use]
pub fn find_due_checks(state: &State, now: Timestamp) -> Vec<DueCheck> {
    if state.level() < Level::REPOSITORY_CHECKS { Vec::new() } else { checks::find_due_checks(state, now) }
}

/// Decides about a backup from before feature level 6, which does not name its stack. Volumes are named
/// `STACK_NAME`, so `shop_eu_data` may have belonged to `shop` or to `shop_eu`, and the user needs the role
/// in both. A name without an underscore belongs to `RUN_STACK`, the stack of all unowned objects.
pub(super) fn is_backup_allowed(rights: &Rights, action: Action, volume: &str) -> bool {
    let mut stacks = volume.match_indices('_').map(|(end, _)| &volume[..end]).peekable();
    match stacks.peek() {
        Some(_) => stacks.all(|stack| rights.allows(action, stack)),
        None => rights.allows(action, RUN_STACK),
    }
}
