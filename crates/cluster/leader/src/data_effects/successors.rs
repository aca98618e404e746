//! Finds the service that takes the place of one that is gone, so that a rename is checked like any other
//! change of that service. The old name may go with the same change, with a `down`, or with an earlier apply.

use super::uses::{Comparison, Use, list_services};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use wharf_model::{ServiceName, find_program};

/// What a new service has in common with a mount of an earlier one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Likeness {
    MountAndProgram,
    Mount,
    DataAndProgram,
    TargetAndProgram,
    Program,
    Target,
}

/// Root of the data, path in the container, and program. What does not count is empty.
type Key<'a> = [&'a str; 3];

impl Likeness {
    /// The strongest sign comes first.
    const ALL: [Likeness; 6] = [
        Likeness::MountAndProgram,
        Likeness::Mount,
        Likeness::DataAndProgram,
        Likeness::TargetAndProgram,
        Likeness::Program,
        Likeness::Target,
    ];

    fn select(self, [root, target, program]: Key<'_>) -> Key<'_> {
        match self {
            Likeness::MountAndProgram => [root, target, program],
            Likeness::Mount => [root, target, ""],
            Likeness::DataAndProgram => [root, "", program],
            Likeness::TargetAndProgram => ["", target, program],
            Likeness::Program => ["", "", program],
            Likeness::Target => ["", target, ""],
        }
    }

    /// Returns whether this is enough of a sign for the service of `past`.
    fn counts_for(self, comparison: &Comparison<'_>, past: &Use) -> bool {
        let is_after_down = comparison.before.stack(comparison.stack).is_none();
        match self {
            // A stack that runs has done without a service that it has lost in an earlier change.
            Likeness::Mount => is_after_down || past.recorded_task.is_none(),
            // Otherwise, the plan that removes the service names its data.
            Likeness::Target => is_after_down,
            _ => true,
        }
    }
}

fn describe(used: &Use) -> Key<'_> {
    [&*used.root, &*used.target, find_program(&used.image)]
}

/// Returns the new names of services by their earlier ones. No service succeeds two.
pub(super) fn find_successors(comparison: &Comparison<'_>) -> BTreeMap<ServiceName, ServiceName> {
    let is_gone = |past: &&Use| comparison.after.service_named(&past.service).is_none();
    let mut gone = Vec::from_iter(comparison.past.iter().filter(is_gone));
    let mut successors = BTreeMap::new();
    if gone.is_empty() {
        return successors;
    }
    // The latest writer chooses first.
    gone.sort_by_key(|past| (past.recorded_task.is_some(), Reverse(past.recorded_task)));
    let newcomers = list_newcomers(comparison);
    let mut taken = BTreeSet::new();
    for likeness in Likeness::ALL {
        let mut candidates: BTreeMap<Key<'_>, Vec<&ServiceName>> = BTreeMap::new();
        for &(name, key) in newcomers.iter().rev() {
            let key = likeness.select(key);
            // A service that returns to data of its own succeeds another one only by getting its data.
            if !key[0].is_empty() || comparison.list_past_of(name).is_empty() {
                candidates.entry(key).or_default().push(name);
            }
        }
        for past in gone.iter().filter(|past| likeness.counts_for(comparison, past)) {
            let Some(names) = candidates.get_mut(&likeness.select(describe(past))) else { continue };
            while !successors.contains_key(&past.service)
                && let Some(name) = names.pop()
            {
                if taken.insert(name) {
                    successors.insert(past.service.clone(), name.clone());
                }
            }
        }
    }
    successors
}

/// Returns the servers that the change creates: once with only their program, and once for each writable
/// mount. A job takes nobody's place, although it often has the image and the mounts of a server.
fn list_newcomers<'a>(comparison: &'a Comparison<'_>) -> Vec<(&'a ServiceName, Key<'a>)> {
    let mut newcomers = Vec::new();
    for service in list_services(comparison.after, comparison.stack) {
        if comparison.before.service_named(&service.name).is_none() && !comparison.is_job(&service.name) {
            newcomers.push((&service.name, ["", "", find_program(&service.spec.template.container.image)]));
        }
    }
    let names = BTreeSet::from_iter(newcomers.iter().map(|(name, _)| *name));
    let mounts = comparison.wanted.values().filter(|used| used.is_writable && names.contains(&used.service));
    newcomers.extend(mounts.map(|used| (&used.service, describe(used))));
    newcomers
}
