//! Says what becomes of the services that a rollback does not take back all the way.

use wharf_model::{Release, ServiceName, Stack};
use wharf_replicated::{command::Rollback, state::State};

/// Service that a rollback does not take back all the way.
#[derive(Clone, Copy, Debug)]
pub struct Kept<'a> {
    /// Its name within the stack.
    pub name: &'a str,
    /// Words that follow the name, such as "stays".
    pub fate: &'static str,
    /// Words that follow "because".
    pub reason: &'a str,
}

fn describe_fate(exists_afterwards: bool, changes: bool) -> &'static str {
    match (exists_afterwards, changes) {
        (false, _) => "does not come back",
        (true, true) => "returns only in part",
        (true, false) => "stays",
    }
}

/// Returns these services for a rollback that is planned in `state`.
#[must_use]
pub fn list_kept_by_plan<'a>(state: &State, rollback: &'a Rollback) -> Vec<Kept<'a>> {
    let present = state.list_declared_specs(&rollback.spec.name);
    let kept = rollback.kept.iter().map(|(name, reason)| {
        let planned = rollback.spec.services.get(name);
        Kept { name, fate: describe_fate(planned.is_some(), planned != present.get(name)), reason }
    });
    kept.collect()
}

/// Returns these services for a release of `stack`.
#[must_use]
pub fn list_kept_by_release<'a>(state: &State, stack: &Stack, release: &'a Release) -> Vec<Kept<'a>> {
    let kept = release.kept.iter().map(|(name, reason)| {
        let next = stack.list_changes(name).take_while(|(later, _)| later.number > release.number).last();
        let exists = match next {
            Some((_, change)) => change.before.is_some(),
            None => state.service_named(&ServiceName::new(&stack.name, name)).is_some(),
        };
        Kept { name, fate: describe_fate(exists, release.services.contains_key(name)), reason }
    });
    kept.collect()
}

/// Returns the services that `release` has changed, and that its `undo` has left as they were.
#[must_use]
pub fn list_not_undone<'a>(release: &Release, undo: &'a Release) -> Vec<&'a str> {
    let names = undo.kept.keys().map(String::as_str);
    names.filter(|name| release.services.contains_key(*name) && !undo.services.contains_key(*name)).collect()
}
