//! Decides which points expire, by their number and by their stored times.

use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    POINT_LIFETIME, PointStep, Release, ReleaseOrigin, ReleaseOutcome, RestorePoint, Stack, ids::Timestamp,
};
use wharf_replicated::state::State;

/// Number of points that each service keeps of its updates and of undone attempts, and each stack of the
/// returns of its users.
pub const KEPT_POINTS: usize = 3;

/// Work on a point that is not in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chore {
    /// Name of the stack.
    pub stack: String,
    /// Point, with its nodes.
    pub point: Arc<RestorePoint>,
    /// What is to be done.
    pub kind: ChoreKind,
}

/// Kind of a [`Chore`]. Each ends with the news of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChoreKind {
    /// Tell the nodes that they may give the point up when their disks fill.
    Settle,
    /// Ask the nodes whether they have completed a point of feature level 9.
    Inspect,
    /// Only report it. No return can use the point afterwards.
    Expire,
    /// Have the nodes delete the point.
    Delete,
}

/// Points that are counted together. Failed attempts must not push out what a user may want back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Update,
    Return,
    /// An update that a user has taken back before it worked, or the undo of such an update.
    UndoneAttempt,
    /// An update without a verdict, because it is still open or a later one has replaced it.
    Unjudged,
    FailedUpdate,
    /// Its data may be half migrated, so it must not push out the point of the first attempt.
    FailedRetry,
    FailedData,
}

impl Group {
    fn of(release: &Release, point: &RestorePoint) -> Self {
        let undoes_failure = release.origin == ReleaseOrigin::Undo && point.follows_failure;
        match release.outcome {
            _ if point.is_automatic() => Group::FailedData,
            _ if point.restores.is_some() => Group::Return,
            // Further runs with new images must not push out the point before the first one.
            _ if point.follows_failure && point.services.is_empty() => Group::FailedRetry,
            ReleaseOutcome::Undone if !release.has_worked() => Group::UndoneAttempt,
            ReleaseOutcome::Good | ReleaseOutcome::Undone if undoes_failure => Group::UndoneAttempt,
            ReleaseOutcome::Good | ReleaseOutcome::Undone => Group::Update,
            ReleaseOutcome::Open | ReleaseOutcome::Superseded => Group::Unjudged,
            _ if point.follows_failure => Group::FailedRetry,
            _ => Group::FailedUpdate,
        }
    }

    fn find_limit(self) -> usize {
        if matches!(self, Group::Update | Group::Return | Group::UndoneAttempt) { KEPT_POINTS } else { 1 }
    }
}

/// Returns the open points of a stack, each with the time from which it is expired.
fn list_expiries(stack: &Stack) -> Vec<(&RestorePoint, Timestamp)> {
    let kept = Vec::from_iter(stack.list_points().filter(|(_, point)| point.is_kept()));
    // The data before the first of the last failed attempts is the last that is known to be good.
    let failed = kept.iter().take_while(|(release, point)| {
        matches!(Group::of(release, point), Group::Unjudged | Group::FailedUpdate | Group::FailedRetry)
    });
    let last_good = failed.last().map(|(release, _)| release.number);
    let is_unresolved = !stack.is_removed()
        && kept.first().is_some_and(|(release, point)| {
            release.is_watched() || point.services.keys().any(|name| stack.is_left_with_failure(name))
        });
    let running = stack.find_last_point().filter(|(_, point)| point.is_in_progress());
    let in_use = running.and_then(|(_, point)| point.restores.as_ref()).map(|restored| restored.release);
    let mut counts: BTreeMap<(Group, &str), usize> = BTreeMap::new();
    let mut expiries = Vec::new();
    for (release, point) in kept {
        let group = Group::of(release, point);
        // A point stays as long as one of its services needs it, however often the others are deployed.
        let mut names = Vec::from_iter(point.services.keys().map(String::as_str));
        if point.restores.is_some() || names.is_empty() {
            names = vec![""];
        }
        let mut rank = usize::MAX;
        for name in names {
            let count = counts.entry((group, name)).or_default();
            *count += 1;
            rank = rank.min(*count);
        }
        let is_last_good = last_good == Some(release.number);
        if point.step != PointStep::Open || in_use == Some(release.number) || (is_last_good && is_unresolved)
        {
            continue;
        }
        let taken = point.taken.unwrap_or_default();
        let is_surplus = rank > group.find_limit() && !is_last_good;
        expiries.push((point, if is_surplus { taken } else { taken.plus(POINT_LIFETIME) }));
    }
    expiries
}

/// Returns the time at which the next point expires.
#[must_use]
pub fn find_next_expiry(state: &State) -> Option<Timestamp> {
    state.list_point_owners().flat_map(|stack| list_expiries(stack)).map(|(_, time)| time).min()
}

fn may_be_incomplete(state: &State, point: &RestorePoint) -> bool {
    point.affected.is_none() && point.is_incomplete != Some(false) && state.has_complete_points()
}

/// Returns the work on the points that are not in progress.
#[must_use]
pub fn list_chores(state: &State, now: Timestamp) -> Vec<Chore> {
    let now = now.max(state.now());
    let mut chores = Vec::new();
    for stack in state.list_point_owners() {
        let expiries = list_expiries(stack);
        for release in &stack.releases {
            let Some(point) = &release.point else { continue };
            let expiry = expiries.iter().find(|(other, _)| other.name == point.name).map(|(_, time)| *time);
            let kind = match (point.step, expiry) {
                (PointStep::Open, Some(time)) if time <= now => ChoreKind::Expire,
                (PointStep::Open, Some(_))
                    if !point.is_settled && release.outcome != ReleaseOutcome::Open =>
                {
                    ChoreKind::Settle
                }
                (PointStep::Open, _) if may_be_incomplete(state, point) => ChoreKind::Inspect,
                (PointStep::Failed | PointStep::Cancelled | PointStep::Expired, _)
                    if !point.data.is_empty() =>
                {
                    ChoreKind::Delete
                }
                _ => continue,
            };
            chores.push(Chore { stack: stack.name.clone(), point: point.clone(), kind });
        }
    }
    chores
}
