//! Detects drift: the differences between a stack and what was last applied from its Git repository (its
//! source). Only changes that people have made by hand are reported. Rollbacks, scaling and image updates by
//! the cluster are ignored.

use super::diff_specs;
use crate::state::State;
use wharf_model::{Rollout, Service, ServiceSpec, SourceStack};

/// Returns how the stack `name` differs from what its source has applied, which `stack` records. The texts
/// name settings, but not their values.
#[must_use]
pub fn list_changes_by_hand(state: &State, name: &str, stack: &SourceStack) -> Vec<String> {
    let Some(applied) = &stack.services else { return Vec::new() };
    if state.stack(name).is_none() {
        return vec!["the stack was removed".to_owned()];
    }
    let current: Vec<_> = state.services_of(name).collect();
    let is_removed =
        |short_name: &&String| !current.iter().any(|service| *service.name.service == ***short_name);
    let mut changes: Vec<String> =
        applied.keys().filter(is_removed).map(|short_name| format!("{short_name} was removed")).collect();
    for service in current {
        let short_name = &service.name.service;
        let expected =
            applied.get(&**short_name).map(|applied| adopt_external_files(state, service, applied));
        match expected.map(|expected| list_changed_settings(service, &expected)) {
            None => changes.push(format!("{short_name} was added")),
            Some(settings) if settings.is_empty() => {}
            Some(settings) => changes.push(format!("{short_name}: {}", settings.join(", "))),
        }
    }
    changes
}

/// Returns `applied` with the contents that the service has of its external secrets and configs. A restart
/// can bring others, and the repository does not choose them.
fn adopt_external_files(state: &State, service: &Service, applied: &ServiceSpec) -> ServiceSpec {
    let mut expected = applied.clone();
    for (file, used) in
        expected.template.container.files.iter_mut().zip(&service.spec.template.container.files)
    {
        if file.source == used.source && state.find_external_file(&service.name.stack, used).is_some() {
            file.version.clone_from(&used.version);
        }
    }
    expected
}

/// Returns the settings of a service that somebody has changed since it had the spec `applied`.
fn list_changed_settings(service: &Service, applied: &ServiceSpec) -> Vec<String> {
    if *service.spec == *applied {
        return Vec::new();
    }
    // Each change that no person has made is undone in a copy of the spec, so that the diff omits it. The
    // author and the restart counter are not settings.
    let mut current = ServiceSpec { author: applied.author.clone(), ..(*service.spec).clone() };
    current.rollback_hints.clone_from(&applied.rollback_hints);
    current.copy_adopted_files(applied);
    current.template.copy_counters(&applied.template);
    // The cluster has rolled the service back.
    if service.rollout.as_ref().is_some_and(Rollout::is_automatic_rollback) {
        current.template.clone_from(&applied.template);
        if current.mode.is_global() != applied.mode.is_global() {
            current.mode = applied.mode;
        }
        // If the failed update had removed the rules for published ports, the rollback has restored them.
        if applied.allowed_sources.is_empty() {
            current.allowed_sources.clone_from(&applied.allowed_sources);
        }
    }
    // Autoscaling changes the number of replicas, which is part of the mode.
    if current.active_scale().is_some() && applied.scale.is_some() {
        current.mode = applied.mode;
    }
    // An automatic image update has installed a newer image.
    if service.image_history.installed.is_some() {
        current.template.container.image.clone_from(&applied.template.container.image);
    }
    let mut settings: Vec<String> =
        diff_specs(&service.name.stack, applied, &current).into_iter().map(|found| found.setting).collect();
    settings.dedup();
    settings
}
