//! Limits the number of releases that a stack lists.
//!
//! The oldest release goes first. If a restore point needs it, a later one is merged into its successor
//! instead. Each release then still has the difference from the one that is listed before it, so the stack
//! can return to every listed release.

use super::State;
use std::sync::Arc;
use wharf_model::{
    PointStep, Release, ReleaseOrigin, ReleaseOutcome, RestorePoint, ServiceChange, ServiceName, Stack,
};

/// Number of releases that a stack lists. It keeps more while none of the later ones is good, or while a
/// service has not finished the change of the oldest one.
const KEPT_RELEASES: usize = 10;
/// Largest number of releases that a stack lists, besides an open one for each service, and those that its
/// restore points need.
const MAX_RELEASES: usize = 30;

/// Shortens `releases`, which are those of `stack` and a new one.
pub(super) fn enforce(state: &State, stack: &Stack, releases: &mut Vec<Arc<Release>>) {
    // Clients of Docker's API open a release for each service.
    let open = releases.iter().filter(|release| is_open(release)).count();
    let limit = MAX_RELEASES + state.services_of(&stack.name).take(open).count();
    while releases.len() > limit
        || (is_oldest_dispensable(releases)
            && !releases.first().is_some_and(|oldest| has_needed_baseline(state, stack, oldest)))
    {
        if !state.has_complete_points() || !is_needed_by_point(releases, 0) {
            releases.remove(0);
        } else if let Some(position) = find_mergeable(state, stack, releases) {
            let earlier = releases.remove(position);
            merge(&earlier, Arc::make_mut(&mut releases[position]));
        } else {
            return;
        }
    }
}

fn is_open(release: &Release) -> bool {
    release.outcome == ReleaseOutcome::Open
}

/// Returns whether the later releases can do without the oldest one. An open release can only be rolled back
/// while it is listed, and is not the oldest.
pub(crate) fn is_oldest_dispensable(releases: &[Arc<Release>]) -> bool {
    releases.len() > KEPT_RELEASES
        && !releases.iter().take(2).any(|oldest| is_open(oldest))
        && releases.iter().skip(1).any(|later| later.outcome == ReleaseOutcome::Good)
        && !is_needed_by_point(releases, 0)
}

/// Returns whether a restore point needs the release at `position`, to return to it or to be deleted.
fn is_needed_by_point(releases: &[Arc<Release>], position: usize) -> bool {
    let Some(next) = releases.get(position + 1) else { return false };
    let mut points = releases.iter().skip(position).filter_map(|release| release.point.as_deref());
    points.any(|point| !point.data.is_empty() && point.first <= next.number)
}

/// Returns whether `release` has the baseline of a service whose last change is not known to work.
fn has_needed_baseline(state: &State, stack: &Stack, release: &Release) -> bool {
    let is_needed = |name: &String| {
        stack.list_watched_changes(name).next().is_some()
            && state.service_named(&ServiceName::new(&stack.name, name)).is_some_and(|service| {
                state.find_last_changes(service).releases.is_some_and(|all| *all.start() == release.number)
            })
    };
    release.services.keys().any(is_needed)
}

/// Returns the position of the oldest release that can become a part of its successor.
fn find_mergeable(state: &State, stack: &Stack, releases: &[Arc<Release>]) -> Option<usize> {
    let is_listed = |number: &u64| releases.iter().any(|release| release.number == *number);
    (1..releases.len().saturating_sub(KEPT_RELEASES)).find(|position| {
        let (release, next) = (&releases[*position], &releases[position + 1]);
        // A rollback tells that later data does not fit the release which it has taken back.
        let is_evidence = release.origin == ReleaseOrigin::Rollback && release.undoes.iter().any(is_listed);
        let is_needed = is_needed_by_point(releases, *position) || has_needed_baseline(state, stack, next);
        !(is_open(release) || is_open(next) || is_evidence || is_needed)
    })
}

/// Adds the changes of a release to those of its successor.
fn merge(earlier: &Release, later: &mut Release) {
    for (name, first) in &earlier.services {
        let merged = match later.services.remove(name) {
            Some(second) => merge_changes(first, &second),
            None => first.clone(),
        };
        if merged.before.is_some() || merged.mode.is_some() {
            later.services.insert(name.clone(), merged);
        }
    }
    // Plans rely on a restart changing no setting.
    if later.origin == ReleaseOrigin::Restart {
        (later.origin, later.is_update) = (earlier.origin, earlier.is_update);
        later.author.clone_from(&earlier.author);
        later.commit.clone_from(&earlier.commit);
    }
    later.undoes.remove(&earlier.number);
    later.objects.extend(earlier.objects.clone());
    later.earlier_networks.extend(earlier.earlier_networks.clone());
    later.earlier_volumes.extend(earlier.earlier_volumes.clone());
    later.dropped_volumes.extend(earlier.dropped_volumes.clone());
    later.earlier_project.clone_from(&earlier.earlier_project);
    // Neither point has data any more. But a return has to know what the images of both may have changed.
    if let Some(first) = earlier.point.as_deref().filter(|point| point.has_released_data()) {
        let second = later.point.as_deref().filter(|point| point.has_released_data());
        later.point = Some(Arc::new(merge_points(first, second)));
    }
}

fn merge_changes(first: &ServiceChange, second: &ServiceChange) -> ServiceChange {
    let mut before = first.before.clone();
    // A number of replicas that neither release has set comes from scaling, which a return leaves as it is.
    let keeps_mode = |change: &ServiceChange| change.before.as_ref().map(|spec| spec.mode) == change.mode;
    if let Some((before, mode)) = before.as_mut().zip(second.mode)
        && before.mode != mode
        && keeps_mode(first)
        && keeps_mode(second)
    {
        Arc::make_mut(before).mode = mode;
    }
    ServiceChange {
        before,
        had_completed: first.had_completed,
        replaces_tasks: first.replaces_tasks || second.replaces_tasks,
        ..second.clone()
    }
}

fn merge_points(first: &RestorePoint, second: Option<&RestorePoint>) -> RestorePoint {
    let both = || std::iter::once(first).chain(second);
    let is_skipped = both().any(|point| point.step == PointStep::Skipped);
    RestorePoint {
        step: if is_skipped { PointStep::Skipped } else { PointStep::Expired },
        affected: Some(both().flat_map(RestorePoint::list_affected).cloned().collect()),
        writers: both().flat_map(RestorePoint::list_members).cloned().collect(),
        name: first.name.clone(),
        first: first.first,
        since: first.since,
        taken: first.taken,
        ..RestorePoint::default()
    }
}
