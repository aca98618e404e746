//! Helpers for the plan of a stack: whether it changes anything, and notes about effects that the author of
//! the Compose file may not expect.

use crate::legacy::is_wait_by_old_text;
use crate::v1::{PlanStackResponse, PlannedFailure, PlannedNote, Service, ServiceSpec, StackSpec, mount};
use std::path::Path;
use wharf_cluster::{
    access::ROLE_LABEL, docker_socket::is_cluster_socket, keywords::Keyword, model::RestartCondition,
};

/// Returns whether applying the plan would change anything.
pub fn has_changes(plan: &PlanStackResponse) -> bool {
    // Version 0 means that the stack does not exist yet.
    plan.version == 0
        || !plan.objects.is_empty()
        || plan.changes.iter().any(|change| change.action != "unchanged")
}

impl Service {
    /// Returns whether the tasks of the current template have no node only because they wait for another
    /// service. This remains true for a moment after the wait has ended.
    #[must_use]
    pub fn waits_only_for_dependency(&self) -> bool {
        // Older controllers do not set the flag, so only the text of the reason shows the wait.
        self.awaits_dependency
            || self.unplaced.get(&self.template).is_some_and(|reason| is_wait_by_old_text(reason))
    }
}

impl PlannedFailure {
    /// Returns whether the tasks would have no node only because they wait for another service.
    #[must_use]
    pub fn waits_only_for_dependency(&self) -> bool {
        self.awaits_dependency || is_wait_by_old_text(&self.reason)
    }
}

/// Adds notes to a plan about the services that it creates or updates. A service gets a note if:
///
/// * it mounts the cluster's Docker socket without a label that limits its role
/// * its restart condition changes to `any`
/// * it is not restarted after exit code 0, although its Compose file does not say so; `completing_services`
///   names these services
pub fn add_notes(plan: &mut PlanStackResponse, spec: &StackSpec, completing_services: &[String]) {
    let changed = plan.changes.iter().filter(|change| matches!(change.action.as_str(), "create" | "update"));
    let mut notes = Vec::new();
    for change in changed {
        let Some((_, name)) = change.service.split_once('/') else { continue };
        let Some(service) = spec.services.get(name) else { continue };
        let mut add_note = |text: &str, is_warning: bool| {
            notes.push(PlannedNote { service: change.service.clone(), text: text.to_owned(), is_warning });
        };
        if mounts_cluster_socket(service) && !has_role_label(service) {
            add_note(
                "it mounts Docker's socket, and so has its creator's rights on the cluster (the label wharf.role: view reduces them)",
                /* is_warning */ true,
            );
        }
        let policy = service.template.as_ref().and_then(|template| template.restart.as_ref());
        let always_restarts =
            policy.is_some_and(|policy| policy.condition == RestartCondition::Any.keyword());
        if always_restarts {
            // Each difference is a line of the form `SETTING: OLD -> NEW`.
            let has_new_condition =
                change.differences.iter().any(|line| line.starts_with("deploy.restart_policy.condition:"));
            if has_new_condition {
                add_note(
                    "it now also restarts after exit code 0, which is the default for a service with Swarm's keys in \
                     deploy, such as replicas or placement; for a set-up container, set restart: on-failure",
                    /* is_warning */ false,
                );
            }
        } else if completing_services.iter().any(|completing| completing == name) {
            add_note(
                "it is not started again if its program ends with code 0, only after a failure; for a server, set restart: always",
                /* is_warning */ false,
            );
        }
    }
    plan.notes.extend(notes);
}

fn has_role_label(service: &ServiceSpec) -> bool {
    let container = service.template.as_ref().and_then(|template| template.container.as_ref());
    service.labels.contains_key(ROLE_LABEL)
        || container.is_some_and(|container| container.labels.contains_key(ROLE_LABEL))
}

fn mounts_cluster_socket(service: &ServiceSpec) -> bool {
    let container = service.template.as_ref().and_then(|template| template.container.as_ref());
    let mut mounts = container.into_iter().flat_map(|container| &container.mounts);
    mounts.any(|mount| matches!(&mount.kind, Some(mount::Kind::Bind(bind)) if is_cluster_socket(Path::new(&bind.source))))
}
