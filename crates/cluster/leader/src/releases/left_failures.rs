//! Finds the failed service that a rollback has left as it is. Such a rollback has changed only services that
//! work, so the leader calls it good, but the stack does not work.

use wharf_model::{Progress, Release, ServiceName, Stack};
use wharf_replicated::state::State;

/// Returns a service that has failed before `rollback`, that stays, and that has not come to work with these
/// settings since. The reason why it stays follows its name.
#[must_use]
pub fn find_left_failure<'a>(
    state: &State,
    stack: &Stack,
    rollback: &'a Release,
) -> Option<(&'a str, &'a str)> {
    let still_fails = |name: &str| {
        let changes = || stack.list_changes(name).filter(|(_, change)| change.replaces_tasks);
        let has_failed = changes()
            .find(|(release, _)| release.number <= rollback.number)
            .is_some_and(|(_, change)| change.progress == Progress::Failed);
        let was_replaced = changes().any(|(release, _)| release.number > rollback.number);
        let service = state.service_named(&ServiceName::new(&stack.name, name));
        has_failed && (was_replaced || service.is_some_and(|service| service.is_paused()))
    };
    let mut kept = rollback.kept.iter().map(|(name, reason)| (name.as_str(), reason.as_str()));
    kept.find(|(name, _)| still_fails(name))
}
