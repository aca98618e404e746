//! Plans a rollback: the whole spec that a stack gets when releases are taken back. The rollback after a
//! failure and each kind of undo come through here.
//!
//! Everything returns, with these exceptions:
//!
//! * Some services stay: for the sake of their data (see `data_risks`), or of other services (see `targets`).
//! * Volumes keep their settings, and get back the backups and standbys that have ended (see `protections`).
//! * Published ports keep their limits, so that none is opened.

use super::{
    data_risks::{RiskKind, find_unstarted_image, list_risks},
    kept::{Kept, list_kept_by_plan},
    limits::{avoid_absences, avoid_risks},
    protections::restore_protections,
    targets::{Limits, Scope, Target, Targets},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    ContainerSpec, FileUse, Release, ReleaseOrigin, Service, ServiceName, ServiceSpec, StackSpec,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    access::limit_routes,
    command::{Failure, Rollback},
    directories::{mount_current_volumes, share_regained_volumes},
    handlers::derive_rollback,
    state::{
        Rejection, State,
        dependency::{has_finished, is_one_shot},
        stack_specs::declare_backup_secrets,
    },
};

/// Returns the rollback that takes the releases of `scope` back as far as that is safe for data, with what
/// each service gets. `chosen` is the target of the subject, if a user has chosen a version. Without a
/// `failure`, a user has asked for the rollback.
///
/// # Errors
/// When the state machine would reject it, for example because another stack has taken a port.
pub(super) fn plan_rollback(
    scope: Scope<'_>,
    chosen: Option<&Target>,
    failure: Option<&Failure>,
) -> Result<(Rollback, Targets), Rejection> {
    let state = scope.state;
    let mut limits = Limits::new();
    // A service that stays can make the return of another one unsafe, so each plan is checked as a whole.
    loop {
        let mut targets = scope.find_targets(&limits);
        targets.extend(scope.subject.map(str::to_owned).zip(chosen.cloned()));
        if avoid_absences(scope, &targets, &mut limits) {
            continue;
        }
        let mut rollback = create_rollback(scope, targets.clone(), failure.cloned())?;
        let events = derive_rollback(state, &rollback)?;
        let mut risks = list_risks(state, &rollback, &events);
        risks.retain(|risk| !scope.has_not_started(&risk.service.service));
        risks.retain(|risk| matches!(risk.kind, RiskKind::SecondWriter(_)) || !scope.restores_data_of(risk));
        if !avoid_risks(scope, &targets, &risks, /* is_automatic */ failure.is_some(), &mut limits) {
            add_protections(scope, &mut rollback);
            return Ok((rollback, targets));
        }
    }
}

/// Brings back the backups and standbys that have ended, unless the state machine would then reject the
/// rollback. The return of the services matters more.
fn add_protections(scope: Scope<'_>, rollback: &mut Rollback) {
    let mut volumes = rollback.spec.volumes.clone();
    restore_protections(scope, &rollback.undoes, &mut volumes);
    if volumes == rollback.spec.volumes {
        return;
    }
    let mut protected = rollback.clone();
    protected.spec.volumes = volumes;
    declare_backup_secrets(&mut protected.spec);
    if derive_rollback(scope.state, &protected).is_ok() {
        *rollback = protected;
    }
}

/// Returns the rollback that gives the services their `targets`.
fn create_rollback(
    scope: Scope<'_>,
    targets: Targets,
    failure: Option<Failure>,
) -> Result<Rollback, Rejection> {
    let Scope { state, stack, .. } = scope;
    let mut rollback = Rollback {
        version: stack.version,
        undoes: scope.releases.clone(),
        named: scope.subject.filter(|_| failure.is_none()).map(str::to_owned),
        failure,
        restores: scope.returned.map(|returned| returned.source),
        ..Rollback::default()
    };
    // The finished release of a named service counts as undone if it has changed no other service.
    let named = rollback.named.as_ref().and_then(|name| stack.release(targets.get(name)?.reverted?));
    rollback.undoes.extend(named.filter(|release| release.services.len() == 1).map(|release| release.number));
    let mut services = state.list_declared_specs(&stack.name);
    let mut restored = BTreeSet::new();
    for (name, target) in targets {
        rollback.kept.extend(target.obstacle.map(|reason| (name.clone(), reason)));
        let service = scope.find_service(&name);
        if let Some(service) = service
            && !(scope.forces_subject && scope.subject == Some(&*name))
            && !scope.gets_data_back(&name)
        {
            rollback.unstarted.extend(find_unstarted_image(state, stack, service, target.spec.as_ref()));
        }
        let Some(mut spec) = target.spec else {
            services.remove(&name);
            continue;
        };
        replace_deleted_files(scope, &mut spec);
        if service.is_some_and(|service| *service.spec == spec) {
            continue;
        }
        if let Some(service) = service {
            adapt(scope, service, &mut spec, &rollback);
        }
        if !spec.has_runs()
            && (target.had_completed || has_ever_completed(scope, &name, &spec))
            && !planted_bugs::is_active(Bug::RestoredJobRuns)
        {
            rollback.skipped.insert(name.clone());
        }
        restored.insert(name.clone());
        services.insert(name, spec);
    }
    replace_absent_dependencies(scope, &mut services, &mut rollback);
    rollback.spec = complete_spec(scope, services, &restored)?;
    for name in share_regained_volumes(state, stack, &mut rollback.spec) {
        let spec = &rollback.spec.services[&name];
        if !spec.has_runs() && has_ever_completed(scope, &name, spec) {
            rollback.skipped.insert(name);
        }
    }
    Ok(rollback)
}

/// Gives a spec from before the removal of its stack the present contents of its secrets and configs, where
/// the removal has deleted others. The return of the data must not fail for their sake.
fn replace_deleted_files(scope: Scope<'_>, spec: &mut ServiceSpec) {
    let Scope { state, stack, .. } = scope;
    let is_removal =
        |number: &u64| stack.release(*number).is_some_and(|own| own.origin == ReleaseOrigin::Removal);
    if scope.returned.is_none() || !scope.releases.iter().any(is_removal) {
        return;
    }
    for file in &mut spec.template.container.files {
        if state.file_version(file.kind, &file.source, &file.version).is_none()
            && let Some(stored) = state.file(file.kind, &file.source)
        {
            file.version = stored.current.to_string();
        }
    }
}

/// Gives the service that a user has named its present dependencies in place of those that are gone, as after
/// a rename that stays. It returns in any case, and would wait for them for ever.
fn replace_absent_dependencies(
    scope: Scope<'_>,
    services: &mut BTreeMap<String, ServiceSpec>,
    rollback: &mut Rollback,
) {
    let Some(name) = &rollback.named else { return };
    let Some((present, restored)) = scope.find_service(name).zip(services.get(name)) else { return };
    let present = &present.spec.depends_on;
    let (absent, mut dependencies): (BTreeMap<_, _>, BTreeMap<_, _>) =
        restored.depends_on.clone().into_iter().partition(|(other, needed)| {
            needed.required && !services.contains_key(other) && !present.contains_key(other)
        });
    let Some(first) = absent.keys().next() else { return };
    // One that returns too may have depended on this service, which would make a cycle.
    let stays =
        |other: &str| scope.find_service(other).is_some_and(|own| services.get(other) == Some(&*own.spec));
    for (other, needed) in present.clone().into_iter().filter(|(other, _)| stays(other)) {
        dependencies.entry(other).or_insert(needed);
    }
    let reason = format!("its earlier version depends on {first}, which is gone; it starts without that");
    rollback.kept.entry(name.clone()).or_insert(reason);
    if let Some(restored) = services.get_mut(name) {
        restored.depends_on = dependencies;
    }
}

/// Makes the routes that a rollback restores need permits, because a non-admin user causes it. An admin may
/// have written them.
pub(super) fn limit_restored_routes(state: &State, rollback: &mut Rollback) {
    let StackSpec { name: stack, services, .. } = &mut rollback.spec;
    for (name, spec) in services {
        if state.service_named(&ServiceName::new(stack, name)).is_none_or(|present| *present.spec != *spec) {
            limit_routes(spec);
        }
    }
}

/// Adapts an earlier spec of a service to the present.
fn adapt(scope: Scope<'_>, service: &Service, spec: &mut ServiceSpec, rollback: &Rollback) {
    // A label returns with the spec, and must not show a limit while the ports stay open to more addresses.
    let present = &service.spec.allowed_sources;
    let restores_label = spec.find_allow_label().is_some()
        && [&spec.template.container, &service.spec.template.container]
            .into_iter()
            .all(|container| spec.allowed_sources.is_within(present, container));
    if !present.is_empty() && !restores_label {
        spec.allowed_sources.clone_from(present);
    }
    // Relative paths that the earlier template mounts may have become volumes since. After a failure, a
    // changed template would replace the earlier tasks that still run.
    if rollback.failure.is_none() && spec.template != service.spec.template {
        mount_current_volumes(scope.state, service, &mut spec.template.container);
    }
    // A restart that has worked is not repeated backwards.
    let is_subject = scope.subject == Some(&*service.name.service);
    if spec.template.has_same_settings(&service.spec.template) && !service.has_open_update() && !is_subject {
        spec.template.copy_counters(&service.spec.template);
    }
}

/// Returns whether a service that returns to `spec` is a job of which any version has completed. The data may
/// have a newer schema since, so an earlier migration could fail or destroy it.
fn has_ever_completed(scope: Scope<'_>, name: &str, spec: &ServiceSpec) -> bool {
    let Some(job) = scope.find_service(name).filter(|service| is_one_shot(scope.state, service)) else {
        return false;
    };
    (spec.mode.is_job() || !spec.always_restarts())
        && (has_finished(scope.state, job)
            || scope.stack.list_changes(name).any(|(_, change)| change.had_completed))
}

/// Returns the spec of the stack with these services, and with the objects that the `restored` ones had.
fn complete_spec(
    scope: Scope<'_>,
    services: BTreeMap<String, ServiceSpec>,
    restored: &BTreeSet<String>,
) -> Result<StackSpec, Rejection> {
    let undone = Vec::from_iter(scope.releases.iter().filter_map(|number| scope.stack.release(*number)));
    let mut stack = scope.stack.clone();
    let containers =
        || restored.iter().filter_map(|name| services.get(name)).map(|spec| &spec.template.container);
    let mounted: BTreeSet<&str> = containers().flat_map(ContainerSpec::volume_names).collect();
    for (name, spec) in scope.stack.releases.iter().rev().flat_map(|release| &release.dropped_volumes) {
        if !mounted.contains(name.as_str()) || stack.volumes.contains_key(name) {
            continue;
        }
        // The volume of a relative path gets the project's files again. Any other one would be empty.
        let is_lost = match scope.state.volume(name).filter(|volume| !volume.removing) {
            Some(volume) => {
                !spec.external && volume.stack.as_deref().is_some_and(|owner| owner != stack.name)
            }
            None => spec.directory.is_none(),
        };
        if is_lost {
            return Err(Rejection::Precondition(format!(
                "the stack no longer has the data of volume {name}; to start without it, apply the earlier file"
            )));
        }
        stack.volumes.insert(name.clone(), spec.clone());
    }
    let files: Vec<FileUse> = containers().flat_map(|container| container.files.iter().cloned()).collect();
    let mut spec = scope.state.complete_spec(&stack, services);
    restore_networks(scope, &undone, &mut spec);
    if let Some(first) = undone.first() {
        restore_files(scope, &files, &mut spec);
        // The project is the text from which the console edits the stack, so a separate change keeps its own.
        let is_separate = |release: &Release| {
            release.number > first.number
                && !scope.releases.contains(&release.number)
                && release.origin != ReleaseOrigin::Restart
        };
        let is_stored = scope.state.project_content(&stack.name, &first.earlier_project).is_some();
        if is_stored && !stack.releases.iter().any(|release| is_separate(release)) {
            spec.project.clone_from(&first.earlier_project);
        }
    }
    Ok(spec)
}

/// Gives the networks the settings that they had before the `undone` releases, and declares those again that
/// restored services use.
fn restore_networks(scope: Scope<'_>, undone: &[&Release], spec: &mut StackSpec) {
    let containers = spec.services.values().map(|service| &service.template.container);
    let used: BTreeSet<&String> = containers.flat_map(|container| container.networks.keys()).collect();
    for (name, earlier) in undone.iter().rev().flat_map(|release| &release.earlier_networks) {
        let is_own =
            scope.state.network(name).is_none_or(|found| found.stack.as_deref() == Some(&*spec.name));
        match earlier {
            Some(earlier) if is_own => drop(spec.networks.insert(name.clone(), earlier.clone())),
            None if !used.contains(name) => drop(spec.networks.remove(name)),
            _ => {}
        }
    }
    for name in used.into_iter().filter(|name| scope.state.network(name).is_none()) {
        let mut releases = scope.stack.releases.iter().rev();
        if spec.networks.get(name).is_none_or(|declared| declared.external)
            && let Some(earlier) = releases.find_map(|release| release.earlier_networks.get(name)?.as_ref())
        {
            spec.networks.insert(name.clone(), earlier.clone());
        }
    }
}

/// Makes the versions of secrets and configs that restored services use the current ones, unless another
/// service keeps a different version. Otherwise the next `wharf update` would bring the newer content back.
fn restore_files(scope: Scope<'_>, files: &[FileUse], spec: &mut StackSpec) {
    for file in files {
        let is_disputed =
            spec.services.values().flat_map(|service| &service.template.container.files).any(|other| {
                other.kind == file.kind && other.source == file.source && other.version != file.version
            });
        if !is_disputed
            && let Some(stored) = scope.state.file_version(file.kind, &file.source, &file.version)
            && let Some(declared) =
                spec.files_mut(file.kind).get_mut(&file.source).filter(|found| !found.external)
        {
            declared.version.clone_from(&file.version);
            declared.size = stored.size;
        }
    }
}

/// Returns why a rollback would change no service and no volume, or `None` if it changes one.
pub(super) fn explain_no_change(scope: Scope<'_>, rollback: &Rollback) -> Option<String> {
    let present = scope.state.list_declared_specs(&scope.stack.name);
    let is_same = present == rollback.spec.services && scope.stack.volumes == rollback.spec.volumes;
    is_same.then(|| match list_kept_by_plan(scope.state, rollback).first() {
        Some(Kept { name, fate, reason }) => format!("{name} {fate}, because {reason}"),
        None => "its services are the same as before".to_owned(),
    })
}
