//! Releases, as clients read them with their stack.

use std::collections::BTreeSet;

use wharf_leader::releases::{
    Kept, find_left_failure, list_kept_by_release, list_not_undone,
    points::{find_point_with_data, find_restorable_time, find_return_offer},
};
use wharf_model as model;
use wharf_model::{PointStep, ReleaseOrigin, ReleaseOutcome, RestorePoint, ServiceChange};
use wharf_proto::{differences::disclose, v1};
use wharf_replicated::{
    diff::{Disclosure, copy_authorship, diff_specs, diff_volumes},
    state::State,
};

/// Converts the releases of a stack, oldest first. Reading the specs takes most of the time, so images and
/// differences are optional. These have all values: see [`hide_values`].
pub(crate) fn convert_releases(
    state: &State,
    stack: &model::Stack,
    with_differences: bool,
) -> Vec<v1::Release> {
    let convert_service = |number: u64, name: &str, change: &ServiceChange| {
        let after = if with_differences { state.find_released_spec(stack, number, name) } else { None };
        let settings: Vec<v1::Difference> = match (&change.before, &after) {
            (Some(before), Some(after)) => {
                let before = copy_authorship(before, after);
                diff_specs(&stack.name, &before, after).into_iter().map(Into::into).collect()
            }
            _ => Vec::new(),
        };
        let before = change.before.as_ref().filter(|_| with_differences);
        v1::ReleaseService {
            name: format!("{}/{name}", stack.name),
            action: describe_action(change).to_owned(),
            differences: settings.iter().map(ToString::to_string).collect(),
            settings,
            earlier_image: before.map(|before| before.template.container.image.clone()).unwrap_or_default(),
            image: after.map(|after| after.template.container.image).unwrap_or_default(),
            progress: change.progress.to_string(),
            superseded: change.is_superseded,
            task: change.task.map(|task| task.to_string()).unwrap_or_default(),
        }
    };
    let offer = find_return_offer(state, stack);
    let releases = stack.releases.iter().map(|release| {
        let number = release.number;
        let undos = || stack.releases.iter().filter(|later| later.undoes.contains(&number));
        // An undo whose restore point has failed is taken back before it has changed anything.
        let successor = undos()
            .find(|undo| undo.origin != ReleaseOrigin::Undo || undo.outcome != ReleaseOutcome::RolledBack);
        let (mut outcome, mut reason) = find_outcome(state, stack, release);
        if outcome == ReleaseOutcome::Undone
            && successor.is_none()
            && undos().next().is_some()
            && release.has_worked()
        {
            outcome = ReleaseOutcome::Good;
        }
        let left = successor.map(|undo| list_not_undone(release, undo)).unwrap_or_default();
        if outcome == ReleaseOutcome::Undone && reason.is_empty() && !left.is_empty() {
            reason = format!("not undone for {}", left.join(", "));
        }
        v1::Release {
            number,
            origin: release.origin.to_string(),
            is_update: release.is_update,
            author: release.author.clone(),
            commit: release.commit.as_ref().map(|(commit, deployment)| v1::ReleaseCommit {
                id: commit.id.clone(),
                author: commit.author.clone(),
                subject: commit.subject.clone(),
                deployment: *deployment,
            }),
            created: release.created.0,
            outcome: outcome.to_string(),
            since: release.since.0,
            reason,
            services: release
                .services
                .iter()
                .map(|(name, change)| convert_service(number, name, change))
                .collect(),
            objects: release.objects.iter().cloned().collect(),
            volumes: if with_differences { convert_volumes(stack, release) } else { Vec::new() },
            undoes: release.undoes.iter().copied().collect(),
            kept: convert_kept(&stack.name, &list_kept_by_release(state, stack, release)),
            undone_by: successor.map_or(0, |later| later.number),
            point: release.point.as_deref().map(convert_point),
            data_return: release.point.as_deref().and_then(|point| {
                let taken = point.restores.as_ref()?.taken.0;
                Some(v1::DataReturn { taken, data: list_data(point), ..Default::default() })
            }),
            restorable_at: find_restorable_time(state, stack, number).unwrap_or_default().0,
            is_point_incomplete: find_point_with_data(stack, number)
                .is_some_and(|own| own.is_incomplete == Some(true)),
            offered_return: offer.as_ref().filter(|offer| offer.release == number).map(|offer| {
                v1::DataReturn {
                    taken: offer.taken.0,
                    left: offer.left.iter().map(|data| data.as_str().to_owned()).collect(),
                    obstacle: offer.obstacle.as_ref().map(ToString::to_string).unwrap_or_default(),
                    ..Default::default()
                }
            }),
        }
    });
    releases.collect()
}

fn convert_point(point: &RestorePoint) -> v1::ReleasePoint {
    let step = match point.step {
        PointStep::Preparing => "preparing",
        PointStep::Stopping => "stopping",
        PointStep::Taking => "taking",
        PointStep::Replacing => "replacing",
        PointStep::Starting => "starting",
        PointStep::Open
        | PointStep::Failed
        | PointStep::Cancelled
        | PointStep::Skipped
        | PointStep::Expired => "",
    };
    v1::ReleasePoint {
        step: step.to_owned(),
        taken: point.taken.unwrap_or_default().0,
        data: list_data(point),
        has_failed: !point.failure.is_empty(),
    }
}

/// Returns the volumes and paths of a point, each once.
fn list_data(point: &RestorePoint) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(point.data.iter().map(|entry| entry.data.as_str().to_owned())))
}

/// Returns the differences of the volumes that a release has changed.
fn convert_volumes(stack: &model::Stack, release: &model::Release) -> Vec<v1::PlannedObject> {
    let changed = release.earlier_volumes.iter().filter_map(|(name, before)| {
        // A release stores what it has replaced, so the next change of the volume has its result.
        let mut later = stack.releases.iter().filter(|later| later.number > release.number);
        let replaced = later.find_map(|later| {
            later
                .earlier_volumes
                .get(name)
                .and_then(Option::as_ref)
                .or_else(|| later.dropped_volumes.get(name))
        });
        let differences = diff_volumes(before.as_ref()?, replaced.or_else(|| stack.volumes.get(name))?);
        let settings = Vec::from_iter(differences.into_iter().map(v1::Difference::from));
        (!settings.is_empty()).then(|| v1::PlannedObject {
            kind: "volume".to_owned(),
            name: name.clone(),
            action: "update".to_owned(),
            differences: settings.iter().map(ToString::to_string).collect(),
            settings,
        })
    });
    changed.collect()
}

/// Returns the outcome of a release with its reason. A rollback is not good while the failed service stays.
fn find_outcome(state: &State, stack: &model::Stack, release: &model::Release) -> (ReleaseOutcome, String) {
    match find_left_failure(state, stack, release) {
        Some((name, _)) if release.outcome == ReleaseOutcome::Good => {
            (ReleaseOutcome::Failed, format!("it left service {name} failing"))
        }
        _ => (release.outcome, release.reason.clone()),
    }
}

/// Converts the services that a rollback of `stack` leaves as they are.
pub(crate) fn convert_kept(stack: &str, kept: &[Kept<'_>]) -> Vec<v1::KeptService> {
    kept.iter()
        .map(|kept| v1::KeptService {
            name: format!("{stack}/{}", kept.name),
            reason: kept.reason.to_owned(),
            fate: kept.fate.to_owned(),
        })
        .collect()
}

fn describe_action(change: &ServiceChange) -> &'static str {
    match (&change.before, change.mode) {
        (None, _) => "create",
        (_, None) => "remove",
        _ if change.replaces_tasks => "update",
        _ => "configure",
    }
}

/// Removes the values from the differences of releases that `disclosure` does not allow.
pub(super) fn hide_values(releases: &mut [v1::Release], disclosure: Disclosure) {
    for change in releases.iter_mut().flat_map(|release| &mut release.services) {
        disclose(&mut change.settings, &mut change.differences, disclosure);
    }
    for volume in releases.iter_mut().flat_map(|release| &mut release.volumes) {
        disclose(&mut volume.settings, &mut volume.differences, disclosure);
    }
}
