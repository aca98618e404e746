//! Releases, as clients read them with their stack.

use std::collections::BTreeMap;

use wharf_cluster::{
    diff::{copy_authorship, diff_specs},
    model::{self, ServiceChange},
    state::State,
};
use wharf_proto::v1;

/// Converts the releases of a stack, oldest first. Reading the specs takes most of the time, so images and
/// differences are optional.
pub(crate) fn convert_releases(
    state: &State,
    stack: &model::Stack,
    with_differences: bool,
) -> Vec<v1::Release> {
    let convert_service = |number: u64, name: &str, change: &ServiceChange| {
        let after = if with_differences { state.find_released_spec(stack, number, name) } else { None };
        let differences = match (&change.before, &after) {
            (Some(before), Some(after)) => {
                let before = copy_authorship(before, after);
                diff_specs(&stack.name, &before, after).iter().map(ToString::to_string).collect()
            }
            _ => Vec::new(),
        };
        v1::ReleaseService {
            name: format!("{}/{name}", stack.name),
            action: describe_action(change).to_owned(),
            differences,
            image: after.map(|after| after.template.container.image).unwrap_or_default(),
            progress: change.progress.to_string(),
            superseded: change.is_superseded,
            task: change.task.map(|task| task.to_string()).unwrap_or_default(),
        }
    };
    let releases = stack.releases.iter().map(|release| {
        let number = release.number;
        let successor = stack.releases.iter().find(|later| later.undoes.contains(&number));
        v1::Release {
            number,
            origin: release.origin.to_string(),
            author: release.author.clone(),
            commit: release.commit.as_ref().map(|(commit, deployment)| v1::ReleaseCommit {
                id: commit.id.clone(),
                author: commit.author.clone(),
                subject: commit.subject.clone(),
                deployment: *deployment,
            }),
            created: release.created.0,
            outcome: release.outcome.to_string(),
            since: release.since.0,
            reason: release.reason.clone(),
            services: release
                .services
                .iter()
                .map(|(name, change)| convert_service(number, name, change))
                .collect(),
            objects: release.objects.iter().cloned().collect(),
            undoes: release.undoes.iter().copied().collect(),
            kept: convert_kept(&stack.name, &release.kept),
            undone_by: successor.map_or(0, |later| later.number),
        }
    });
    releases.collect()
}

/// Converts the services that a rollback of `stack` leaves as they are.
pub(crate) fn convert_kept(stack: &str, kept: &BTreeMap<String, String>) -> Vec<v1::KeptService> {
    kept.iter()
        .map(|(name, reason)| v1::KeptService { name: format!("{stack}/{name}"), reason: reason.clone() })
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

/// Leaves only the names of the settings that a release has changed, because values may be secret.
pub(super) fn remove_values(release: &mut v1::Release) {
    for service in &mut release.services {
        for difference in &mut service.differences {
            difference.truncate(difference.find(": ").unwrap_or(0));
        }
        service.differences.dedup();
    }
}
