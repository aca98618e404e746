//! Combines the problems of all objects into one list.
//!
//! The leader examines each part of the cluster when it changes, and passes the findings to
//! [`ProblemTracker::record`]. [`ProblemTracker::compile`] then adds what depends on other problems and on
//! time:
//!
//! * It links each problem to its root cause, such as a lost node. The linked problem is then a
//!   *consequence*.
//! * It remembers when each problem began.
//! * It debounces: a problem is listed only after the delay of its kind.
//!
//! The cost depends on the number of problems, and not on the number of objects.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use wharf_model::ids::Timestamp;
use wharf_proto::{remedies::RemedyKind, v1::Problem};

use crate::{
    Kind, ProblemId, Severity, TypedProblem,
    causes::{CauseFinder, ProblemsById},
    problem::name_stack_in_remedies,
    registries::explain_failed_pull,
};

/// Time for which a consequence stays linked to a cause that has ended. For example, tasks need a while to
/// start after their node has returned, and should not become problems of their own meanwhile.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// Longest time for which planned work, such as a drain, explains a problem. After it, the problem's field
/// `planned` is cleared, so that an alert is sent.
const PLANNED_TIME: Duration = Duration::from_secs(15 * 60);

/// Problems of a cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProblemList {
    /// The worst first, and each cause before its consequences.
    pub problems: Vec<Problem>,
    /// Ids of these problems, and of the problems that have not lasted long enough to be listed.
    present: BTreeSet<String>,
    /// False while a new leader has not examined all objects, or waits for the machines to connect.
    pub is_complete: bool,
    /// False while a new leader waits for measurements.
    pub has_measurements: bool,
}

impl ProblemList {
    /// Returns whether it is certain that there is no problem with this id. A new leader may not have found
    /// it yet.
    #[must_use]
    pub fn has_ended(&self, id: &str) -> bool {
        let is_measured = ProblemId::parse(id).is_some_and(|id| id.kind.is_measured());
        self.is_complete && (self.has_measurements || !is_measured) && !self.present.contains(id)
    }
}

/// Latest problems of each part of a cluster. `Part` names the parts that are examined separately.
#[derive(Debug)]
pub struct ProblemTracker<Part> {
    found: BTreeMap<Part, Vec<Problem>>,
    /// History of each current problem, by its id.
    tracked: BTreeMap<String, Tracked>,
    /// Time from which the list may differ from the last compiled list. `Timestamp(0)` means at once, and
    /// `None` means not until other problems are recorded.
    next_change: Option<Timestamp>,
}

/// What is known about a problem from earlier lists.
#[derive(Debug)]
struct Tracked {
    /// Time at which the problem began.
    since: Timestamp,
    /// Time from which it is listed.
    listed_from: Timestamp,
    /// Id of the root cause.
    cause: Option<String>,
    /// Time at which the cause was first missing.
    cause_ended: Option<Timestamp>,
}

impl<Part> Default for ProblemTracker<Part> {
    fn default() -> Self {
        ProblemTracker { found: BTreeMap::new(), tracked: BTreeMap::new(), next_change: Some(Timestamp(0)) }
    }
}

impl<Part: Ord> ProblemTracker<Part> {
    /// Replaces the problems of a part.
    pub fn record(&mut self, part: Part, mut problems: Vec<Problem>) {
        problems.iter_mut().for_each(name_stack_in_remedies);
        if self.found.get(&part).map(Vec::as_slice).unwrap_or_default() == problems {
            return;
        }
        self.next_change = Some(Timestamp(0));
        if problems.is_empty() {
            self.found.remove(&part);
        } else {
            self.found.insert(part, problems);
        }
    }

    /// Returns the parts that have problems.
    pub fn list_parts(&self) -> impl Iterator<Item = &Part> {
        self.found.keys()
    }

    /// Returns whether the last list contained the problem of this kind and object, and the problem had no
    /// cause.
    #[must_use]
    pub fn is_listed_alone(&self, kind: Kind, name: &str, now: Timestamp) -> bool {
        let tracked = self.tracked.get(&kind.create_id(name));
        tracked.is_some_and(|tracked| tracked.listed_from <= now && tracked.cause.is_none())
    }

    /// Returns whether [`ProblemTracker::compile`] may return another list than the last time.
    #[must_use]
    pub fn has_changed(&self, now: Timestamp) -> bool {
        self.next_change.is_some_and(|time| time <= now)
    }

    /// Returns the current list. The caller sets its fields `is_complete` and `has_measurements`.
    pub fn compile(&mut self, now: Timestamp) -> ProblemList {
        let by_id = index_by_id(self.found.values().flatten());
        self.tracked.retain(|id, _| by_id.contains_key(id.as_str()));
        let causes = CauseFinder::new(&by_id);
        // Times at which the list changes even if no new problems are recorded.
        let mut deadlines = Vec::new();
        let mut problems = Vec::new();
        for found in by_id.values().copied() {
            let root = causes.find_root(found);
            let mut problem = found.clone();
            let tracked = self.tracked.entry(found.id.clone()).or_insert_with(|| Tracked::begin(found, now));
            tracked.update_cause(root, now);
            if let Some(root) = root {
                explain_failed_pull(&mut problem, root);
            }
            problem.since = tracked.since.0;
            problem.cause = tracked.cause.clone().unwrap_or_default();
            if tracked.since.plus(PLANNED_TIME) <= now {
                problem.planned.clear();
            }
            deadlines.extend([tracked.listed_from, tracked.since.plus(PLANNED_TIME)]);
            deadlines.extend(tracked.cause_ended.map(|end| end.plus(RECOVERY_TIME)));
            problems.push(problem);
        }
        self.next_change = deadlines.into_iter().filter(|time| *time > now).min();
        let present = self.tracked.keys().cloned().collect();
        let problems = self.keep_listed(problems, now);
        ProblemList { problems: sort_problems(&problems), present, ..ProblemList::default() }
    }

    /// Removes the problems that have not lasted long enough. A consequence is listed as soon as its cause
    /// is, and not before.
    fn keep_listed(&mut self, mut problems: Vec<Problem>, now: Timestamp) -> Vec<Problem> {
        problems.retain(|problem| {
            let cause_listed = self.tracked.get(&problem.cause).map(|cause| cause.listed_from);
            let Some(tracked) = self.tracked.get_mut(&problem.id) else { return false };
            match cause_listed {
                // The cause is listed, so the consequence skips the rest of its own delay.
                Some(time) if time <= now => tracked.listed_from = tracked.listed_from.min(now),
                // The cause is not listed yet, so a consequence that was not listed before waits for it.
                Some(time) if tracked.listed_from >= now => {
                    tracked.listed_from = tracked.listed_from.max(time);
                }
                _ => {}
            }
            tracked.listed_from <= now
        });
        problems
    }
}

/// Indexes problems by their ids. Ids can repeat, because a host name can have one certificate from each
/// issuer. A critical problem then wins.
fn index_by_id<'a>(problems: impl Iterator<Item = &'a Problem>) -> ProblemsById<'a> {
    let mut by_id = ProblemsById::new();
    for problem in problems {
        let kept_problem = by_id.entry(&problem.id).or_insert(problem);
        if problem.severity() == Severity::Critical {
            *kept_problem = problem;
        }
    }
    by_id
}

impl Tracked {
    fn begin(problem: &Problem, now: Timestamp) -> Self {
        Tracked {
            since: if problem.since == 0 { now } else { Timestamp(problem.since).min(now) },
            listed_from: now.plus(problem.kind().map_or(Duration::ZERO, Kind::delay)),
            cause: None,
            cause_ended: None,
        }
    }

    /// Records the current root cause. A cause that has ended is kept for [`RECOVERY_TIME`].
    fn update_cause(&mut self, root: Option<&Problem>, now: Timestamp) {
        if let Some(root) = root {
            self.cause = Some(root.id.clone());
            self.cause_ended = None;
        } else if self.cause.is_some() {
            let cause_ended = *self.cause_ended.get_or_insert(now);
            if cause_ended.plus(RECOVERY_TIME) <= now {
                self.cause = None;
                self.cause_ended = None;
            }
        }
    }
}

/// Returns the list for a caller that polls only once, and so does not know how long problems have lasted.
#[must_use]
pub fn list_at_once(found: &[Problem]) -> Vec<Problem> {
    let by_id: ProblemsById<'_> = found.iter().map(|problem| (problem.id.as_str(), problem)).collect();
    let causes = CauseFinder::new(&by_id);
    let link = |problem| {
        let cause = causes.find_root(problem).map(|root| root.id.clone()).unwrap_or_default();
        Problem { cause, ..Problem::clone(problem) }
    };
    sort_problems(&Vec::from_iter(by_id.values().copied().map(link)))
}

/// Sorts by severity, and then by kind. Consequences follow their cause. They inherit `planned` from the
/// cause, and a critical consequence makes the cause critical.
fn sort_problems(problems: &[Problem]) -> Vec<Problem> {
    let mut groups: Vec<Vec<Problem>> = Vec::new();
    for (root, consequences) in crate::split_consequences(problems) {
        let mut cause = root.clone();
        if consequences.iter().any(|problem| problem.severity() == Severity::Critical) {
            Severity::Critical.name().clone_into(&mut cause.severity);
        }
        // Notifications are only sent about the cause. So it takes over the details of a full disk, which
        // name the largest volumes and containers, and the remedies for these.
        for disk in consequences.iter().filter(|problem| problem.kind() == Some(Kind::DiskFilling)) {
            cause.details.extend(disk.details.iter().cloned());
            let specific = disk.remedies.iter().filter(|remedy| remedy.kind() == RemedyKind::FreeSpace);
            cause.remedies.splice(0..0, specific.cloned());
        }
        // A failed commit or image knows nothing about the data that its update has left behind.
        if matches!(root.kind(), Some(Kind::CommitFailed | Kind::ImageUpdateFailing)) {
            for (rank, remedy) in consequences.iter().flat_map(|own| own.remedies.iter().enumerate()) {
                if remedy.kind() == RemedyKind::UndoRelease && !cause.remedies.contains(remedy) {
                    let position = if rank == 0 { 0 } else { cause.remedies.len() };
                    cause.remedies.insert(position, remedy.clone());
                }
            }
        }
        let inherit = |problem: &Problem| Problem { planned: root.planned.clone(), ..problem.clone() };
        groups.push([cause].into_iter().chain(consequences.into_iter().map(inherit)).collect());
    }
    groups.sort_by_cached_key(|group| (Reverse(group[0].severity()), group[0].kind()));
    groups.into_iter().flatten().collect()
}
