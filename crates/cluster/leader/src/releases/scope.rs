//! Finds the releases that are taken back together, if a service gives up its unfinished change.
//!
//! These are the releases that wait for the service, and all that are *tangled* with one of them:
//!
//! * an earlier release whose change of a shared service was never known to work, so that nothing may return
//!   to it
//! * a later release that continues such a change, changes a job of it, or has a service that still waits
//!   for one of its services
//! * another commit of the same trial, because a source returns to the last commit that it has deployed
//!
//! Any other release is a separate change, and stays.

use std::collections::BTreeSet;
use wharf_model::{Progress, Release, ReleaseOrigin, ServiceName, Stack, TrialPhase};
use wharf_replicated::state::{State, dependency::is_one_shot};

/// Returns the numbers of the releases that end with the unfinished change of the service `name`. The set is
/// empty if the service has none, or if that is a return itself.
pub(super) fn list_abandoned(state: &State, stack: &Stack, name: &str) -> BTreeSet<u64> {
    let watched = stack.list_watched_changes(name).map(|(release, _)| release);
    let mut unexamined: Vec<&Release> = watched.filter(|release| !release.origin.is_return()).collect();
    let mut abandoned = BTreeSet::new();
    while let Some(release) = unexamined.pop() {
        if abandoned.insert(release.number) {
            let tangled = list_tangled(state, stack, release).into_iter();
            unexamined
                .extend(tangled.filter(|other| !other.origin.is_return() && !other.outcome.is_taken_back()));
        }
    }
    abandoned
}

fn list_tangled<'a>(state: &State, stack: &'a Stack, release: &Release) -> Vec<&'a Release> {
    let find_service = |name: &str| state.service_named(&ServiceName::new(&stack.name, name));
    let mut tangled = Vec::new();
    for (name, change) in &release.services {
        // A service is not removed only because it was changed before its first version was known to work.
        if let Some((earlier, previous)) = stack
            .list_changes(name)
            .find(|(other, made)| other.number < release.number && made.replaces_tasks)
            && previous.progress != Progress::Done
            && previous.before.is_some()
        {
            tangled.push(earlier);
        }
        if let Some((later, next)) =
            stack.list_changes(name).take_while(|(other, _)| other.number > release.number).last()
        {
            let is_job = find_service(name).is_some_and(|job| job.spec.has_runs() || is_one_shot(state, job));
            let is_continued = change.progress != Progress::Done && next.progress != Progress::Done;
            if is_continued || (is_job && later.origin != ReleaseOrigin::Restart) {
                tangled.push(later);
            }
        }
    }
    let waits_for_release = |name: &str| {
        let mut dependencies =
            find_service(name).into_iter().flat_map(|service| service.spec.depends_on.keys());
        dependencies.any(|other| release.services.get(other).is_some_and(|change| change.replaces_tasks))
    };
    for other in &stack.releases {
        let is_waiting = other.number > release.number
            && other.services.iter().any(|(name, change)| {
                change.is_pending() && change.progress == Progress::Waiting && waits_for_release(name)
            });
        if is_waiting || (is_on_trial(state, stack, release) && is_on_trial(state, stack, other)) {
            tangled.push(&**other);
        }
    }
    tangled
}

/// Returns whether a release is a commit that its source does not count as deployed yet.
fn is_on_trial(state: &State, stack: &Stack, release: &Release) -> bool {
    let followed =
        state.find_source_of(&stack.name).and_then(|source| source.stacks.get(stack.name.as_str()));
    let trial = followed.and_then(|followed| followed.trial.as_ref());
    let first =
        trial.filter(|trial| trial.phase == TrialPhase::Applied).and_then(|trial| trial.first_release);
    release.commit.is_some() && first.is_some_and(|first| first <= release.number)
}
