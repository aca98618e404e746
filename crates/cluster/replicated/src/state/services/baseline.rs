//! Derives the [`Baseline`] of a service from the releases of its stack. Empty slots and dependents use it
//! while a change is unfinished.
//!
//! Each release stores the spec that it has replaced. That spec becomes the baseline if it was *settled*: its
//! tasks had completed, or the leader had no doubt about the release that brought it. Otherwise the earlier
//! baseline stays, so that two quick updates lead back to what ran before both.

use crate::state::{State, dependency::is_one_shot};
use std::ops::RangeInclusive;
use wharf_model::{
    Baseline, Progress, Release, Service, ServiceChange, TaskTemplate,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Changes of a service's template since its baseline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastChanges {
    /// State of the service before these changes.
    pub baseline: Baseline,
    /// Numbers of the first and the last of their releases. `None` after a rollback, or if none is listed.
    pub releases: Option<RangeInclusive<u64>>,
}

/// Baseline, with the template instead of its version.
#[derive(Clone, Copy)]
enum Settled<'a> {
    Unknown,
    Absent,
    Running(&'a TaskTemplate),
    Completed(&'a TaskTemplate),
}

impl State {
    /// Returns the last settled state of a service, before its last changes.
    #[must_use]
    pub fn find_baseline(&self, service: &Service) -> Baseline {
        self.find_last_changes(service).baseline
    }

    /// Returns the baseline of a service, and the releases that have changed its template since.
    #[must_use]
    pub fn find_last_changes(&self, service: &Service) -> LastChanges {
        if self.level < Level::RELEASE_BASELINES {
            return LastChanges::from(&service.change);
        }
        // A run is in no release, but its stack may have a service of the same name.
        let Some(stack) = self.stack(&service.name.stack).filter(|_| !service.is_run()) else {
            return LastChanges::default();
        };
        let changes = stack.list_changes(&service.name.service).filter(|(_, change)| change.replaces_tasks);
        let mut changes = Vec::from_iter(changes);
        changes.reverse();
        let (settled, releases) = follow_changes(self, service, &changes);
        let find_version = |template: &TaskTemplate| {
            let mut stored = service.templates.iter().rev();
            stored.find(|(_, stored)| *stored.spec == *template).map(|(version, _)| *version)
        };
        let baseline = match settled {
            // A service without a rollout still has its first template.
            Settled::Unknown if service.rollout.is_none() => Some(Baseline::Absent),
            Settled::Unknown => None,
            Settled::Absent => Some(Baseline::Absent),
            Settled::Running(template) => find_version(template).map(Baseline::Running),
            Settled::Completed(template) => find_version(template).map(Baseline::Completed),
        };
        LastChanges { baseline: baseline.unwrap_or_default(), releases }
    }
}

/// Goes through the `changes` of a service, oldest first. Returns its baseline, and the releases since.
fn follow_changes<'a>(
    state: &State,
    service: &Service,
    changes: &[(&'a Release, &'a ServiceChange)],
) -> (Settled<'a>, Option<RangeInclusive<u64>>) {
    let runs_once = is_one_shot(state, service);
    let mut baseline = Settled::Unknown;
    let mut releases: Option<RangeInclusive<u64>> = None;
    let mut previous = None;
    for (position, &(release, change)) in changes.iter().enumerate() {
        let earlier = previous.replace((release, change));
        let Some(before) = change.before.as_deref() else {
            (baseline, releases) = (Settled::Absent, Some(release.number..=release.number));
            continue;
        };
        let settled = if change.had_completed && !planted_bugs::is_active(Bug::CompletionForgotten) {
            Some(Settled::Completed(&before.template))
        } else {
            let runs = !runs_once && earlier.is_none_or(|earlier| has_settled(earlier, baseline));
            (runs || before.has_runs()).then_some(Settled::Running(&before.template))
        };
        if release.origin.is_return() {
            let next = changes.get(position + 1).and_then(|(_, next)| next.before.as_deref());
            let restored = &next.unwrap_or(&service.spec).template;
            // A return to the baseline keeps it. Any other return is like a change.
            if !matches!(baseline, Settled::Running(own) | Settled::Completed(own) if own == restored) {
                baseline = settled.unwrap_or(baseline);
            }
            releases = None;
        } else {
            let unfinished = if settled.is_some() { None } else { releases };
            let first = unfinished.map_or(release.number, |unfinished| *unfinished.start());
            (baseline, releases) = (settled.unwrap_or(baseline), Some(first..=release.number));
        }
    }
    (baseline, releases)
}

/// Returns whether the version that a change gave a server was settled when the next change replaced it.
fn has_settled((release, change): (&Release, &ServiceChange), baseline: Settled<'_>) -> bool {
    if change.before.is_none() || release.origin.is_return() {
        // Nothing else could take the place of a first or a restored version, once the service has started.
        change.progress != Progress::Waiting || !matches!(baseline, Settled::Absent)
    } else {
        // `Done` would not be enough: a service that stays when its release is rolled back gets no verdict.
        !change.is_superseded && change.progress != Progress::Failed
    }
}
