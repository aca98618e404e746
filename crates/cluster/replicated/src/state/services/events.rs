//! Applies the events about stacks, services and their rollouts.

use super::{failed_task::find_failed_task, find_run_owner};
use crate::{
    event::{Event, NewRollout},
    replay::{change_records, records::describe_rollback},
    state::{
        ReconcileQueue, State,
        domain::{Domain, advance_next_id, change, get_mut},
        history::Content,
        projects, route_labels,
        tasks::standalone,
    },
};
use imbl::OrdMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AllowedSources, Author, Baseline, ChangeRecord, Execution, ExecutionState, KEPT_EXECUTIONS,
    KEPT_PARAMETER_RUNS, Rollout, RolloutState, Service, ServiceName, ServiceSpec, Stack, TemplateVersion,
    VolumeSpec,
    ids::{ServiceId, Timestamp},
    planted_bugs::{self, Bug},
};

/// Number of a service's latest templates that are kept for rollbacks. Older ones stay only while tasks use
/// them.
const TEMPLATES_KEPT: usize = 10;

/// Events about stacks, services and rollouts.
pub(crate) struct Services;

impl Domain for Services {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::StackUpdated { stack, volumes } => update_stack(state, stack, volumes),
            Event::StackRemoved { stack } => {
                if let Some(removed) = state.stacks.remove(stack) {
                    crate::state::removed_stacks::keep(state, removed);
                }
                projects::remove_stack(state, stack);
            }
            Event::ServiceCreated { id, name, spec } => create_service(state, *id, name, spec),
            Event::ServiceUpdated { id, spec, template_version, rollout } => {
                let Some(service) = state.service(*id) else { return };
                let from = find_replaced_version(state, service, *template_version, *rollout);
                apply_update(state, *id, spec, (from, *template_version), *rollout);
            }
            Event::ServiceRenamed { id, name, spec } => {
                standalone::rename(state, *id, name, spec);
                state.index_remounts(*id);
            }
            Event::ServiceRemoving { id, volumes } => begin_removal(state, *id, *volumes),
            Event::ServiceRemoved { id } => finish_removal(state, *id),
            Event::RolloutChanged { id, rollout } => {
                change(&mut state.services, id, |service| service.rollout = Some(rollout.clone()));
            }
            Event::RollbackAccepted { id } => change(&mut state.services, id, |service| {
                if let Some(rollout) = &mut service.rollout {
                    rollout.is_accepted = true;
                }
            }),
            Event::DefaultRollbackSet { id, is_default } => change(&mut state.services, id, |service| {
                Arc::make_mut(&mut service.spec).rollback_hints.is_default = *is_default;
            }),
            Event::ImagePinSet { id, is_pinned } => change(&mut state.services, id, |service| {
                Arc::make_mut(&mut service.spec).rollback_hints.is_pinned = *is_pinned;
                service.image_before_pins = None;
            }),
            Event::ImagePinHidden { service } => state.hide_image_pin(service),
            Event::TemplateCredited { id, author } => change(&mut state.services, id, |service| {
                if let Some(template) = service.templates.get_mut(&service.template_version) {
                    template.author = author.clone();
                }
            }),
            Event::RunSkipped { id } => {
                let now = state.now;
                change(&mut state.services, id, |service| service.change.skipped_since = Some(now));
            }
            Event::ExecutionRecorded { id, execution } => {
                change(&mut state.services, id, |service| record_execution(service, execution));
            }
            Event::UnplacedExplained { id, template_version, reason, is_wait } => {
                if let Some(service) = get_mut(&mut state.services, id) {
                    service.waits.retain(|version| version != template_version);
                    if *is_wait {
                        service.waits.push(*template_version);
                    }
                    match reason {
                        Some(reason) => service.unplaced.insert(*template_version, reason.clone()),
                        None => service.unplaced.remove(template_version),
                    };
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let service = |id| state.service(id).map_or_else(String::new, |service| service.name.to_string());
        Some(match event {
            Event::StackUpdated { stack, .. } => {
                let action = if state.stack(stack).is_some() { "updated" } else { "created" };
                Content::new("stack", stack, action, "")
            }
            Event::StackRemoved { stack } => Content::new("stack", stack, "removed", ""),
            Event::ServiceCreated { name, .. } => Content::new("service", name, "created", ""),
            Event::ServiceUpdated { id, rollout, spec, .. } => match rollout {
                // A job that runs by a schedule or on request replaces no tasks when it is updated.
                _ if spec.has_runs() => Content::new("service", service(*id), "updated", ""),
                Some(NewRollout::Update) => {
                    Content::new("service", service(*id), "updated", "its tasks are being replaced")
                }
                Some(NewRollout::Rollback) => {
                    Content::new("service", service(*id), "rolled back", describe_rollback(state))
                }
                None => Content::new("service", service(*id), "updated", ""),
            },
            Event::ServiceRenamed { id, name, .. } => {
                Content::new("service", name, "renamed", &format!("was {}", service(*id)))
            }
            Event::ServiceRemoving { id, .. } => Content::new("service", service(*id), "removing", ""),
            Event::ServiceRemoved { id } => Content::new("service", service(*id), "removed", ""),
            // The statistics in the rollout of a running canary change all the time, and would flood the
            // history.
            Event::RolloutChanged { rollout, .. }
                if rollout.state == RolloutState::Updating
                    && rollout.canary_versions.contains(&rollout.to) =>
            {
                return None;
            }
            Event::RolloutChanged { id, rollout } => {
                Content::new("service", service(*id), &format!("rollout {}", rollout.state), &rollout.message)
            }
            Event::RunSkipped { id } => {
                Content::new("service", service(*id), "run skipped", "a rollback does not run a job again")
            }
            Event::ExecutionRecorded { id, execution } => {
                let action = match execution.state {
                    ExecutionState::Running => "run started".to_owned(),
                    state => format!("run {state}"),
                };
                Content::new("service", service(*id), &action, &execution.message)
            }
            Event::UnplacedExplained { id, reason: Some(reason), .. } => {
                Content::new("service", service(*id), "unplaced", reason)
            }
            _ => return None,
        })
    }

    fn is_repeatable(&self, _: &State, event: &Event) -> bool {
        matches!(event, Event::UnplacedExplained { .. } | Event::ExecutionRecorded { .. })
    }

    fn find_owner<'a>(&self, state: &'a State, event: &Event, _: &str) -> Option<&'a str> {
        match event {
            Event::ServiceCreated { id, .. }
            | Event::ServiceUpdated { id, .. }
            | Event::ServiceRenamed { id, .. }
            | Event::ServiceRemoving { id, .. }
            | Event::ServiceRemoved { id }
            | Event::RolloutChanged { id, .. }
            | Event::ExecutionRecorded { id, .. }
            | Event::UnplacedExplained { id, .. } => find_run_owner(state, *id),
            _ => None,
        }
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        match event {
            Event::ServiceCreated { id, .. }
            | Event::ServiceUpdated { id, .. }
            | Event::ServiceRemoving { id, .. }
            | Event::ExecutionRecorded { id, .. }
            | Event::RolloutChanged { id, .. } => {
                queue.services.insert(*id);
                queue.needs_scheduling = true;
                queue.add_dependents(state, *id);
                queue.add_data_successors(state, *id);
                // A dependent lets a service without a restart policy start again after a failure.
                if matches!(event, Event::ServiceCreated { .. } | Event::ServiceUpdated { .. })
                    && let Some(service) = state.service(*id)
                {
                    queue.add_dependencies(state, service);
                }
            }
            // Tasks that have waited for a dependency may now need the room of tasks of the former mode.
            Event::UnplacedExplained { id, reason: Some(_), is_wait: false, .. } => {
                let has_former_tasks = |service: &&Arc<Service>| {
                    service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active())
                        && state.tasks_of(*id).any(|task| !task.slot.fits(service.spec.mode))
                };
                queue.services.extend(state.service(*id).filter(has_former_tasks).map(|service| service.id));
            }
            Event::ServiceRemoved { id } => {
                queue.services.remove(id);
                queue.later.remove(id);
            }
            _ => {}
        }
    }
}

fn create_service(state: &mut State, id: ServiceId, name: &ServiceName, spec: &Arc<ServiceSpec>) {
    advance_next_id(state, id.0);
    state.service_names.insert(name.clone(), id);
    state.add_dependencies(name, spec);
    state.add_placement_rules(id, name, spec);
    state.add_declared_ports(id, spec);
    let mut service = new_service(id, name.clone(), spec, state.now);
    service.change = change_records::record_creation(state, name, spec);
    if state.has_private_ports()
        && (state.is_being_adopted(&name.stack) || planted_bugs::is_active(Bug::NewPortsInherited))
    {
        service.inherited_ports = spec.list_unlimited_database_ports();
    }
    state.index_image_volumes(&mut service);
    state.services.insert(id, Arc::new(service));
}

/// Replaces the index entries of a service's present spec with the entries of `spec`.
fn reindex_service(state: &mut State, id: ServiceId, spec: &ServiceSpec) {
    let Some(service) = state.services.get(&id).cloned() else { return };
    state.remove_dependencies(&service.name, &service.spec);
    state.add_dependencies(&service.name, spec);
    state.remove_placement_rules(&service);
    state.add_placement_rules(id, &service.name, spec);
    state.remove_published_ports(id, &service.spec);
    state.add_declared_ports(id, spec);
}

/// Marks a service as being removed, and releases its name and ports. Its record stays until its tasks are
/// gone.
fn begin_removal(state: &mut State, id: ServiceId, removes_volumes: bool) {
    if let Some(service) = state.services.get(&id).cloned() {
        state.remove_dependencies(&service.name, &service.spec);
        state.remove_placement_rules(&service);
        state.remove_published_ports(id, &service.spec);
    }
    let Some(service) = get_mut(&mut state.services, &id) else { return };
    service.removing = true;
    service.removes_volumes = removes_volumes;
    service.rollout = None;
    service.updated = state.now;
    state.service_names.remove(&service.name);
    state.removing_services.insert((service.name.clone(), id));
}

/// Deletes the record of a service, and the uploaded project files that nothing needs any more.
fn finish_removal(state: &mut State, id: ServiceId) {
    let Some(service) = state.services.remove(&id) else { return };
    // A new service may already have the name.
    if state.service_names.get(&service.name) == Some(&id) {
        state.service_names.remove(&service.name);
    }
    state.removing_services.remove(&(service.name.clone(), id));
    state.remounted_services.remove(&(service.name.stack.clone(), id));
    projects::delete_unused(state, &service.name.stack);
}

fn update_stack(state: &mut State, name: &Arc<str>, volumes: &BTreeMap<String, VolumeSpec>) {
    let now = state.now;
    if let Some(stack) = get_mut(&mut state.stacks, name) {
        stack.version += 1;
        stack.updated = now;
        stack.volumes.clone_from(volumes);
    } else {
        let stack = Stack {
            name: name.to_string(),
            version: state.find_next_release(name),
            volumes: volumes.clone(),
            created: now,
            updated: now,
            releases: state.find_continued_stack(name).map(|own| own.releases.clone()).unwrap_or_default(),
            failed_build: None,
        };
        state.removed_stacks.remove(name);
        state.stacks.insert(name.clone(), Arc::new(stack));
    }
}

/// Returns the author of the template that a service gets with `spec`.
///
/// A rollback restores the author of the old template, which can differ from the author of the spec. A later
/// change that keeps the spec's author and the container, such as scaling or a restart, keeps the template's
/// author too.
fn find_template_author(
    service: &Service,
    spec: &ServiceSpec,
    version: u64,
    rollout: Option<NewRollout>,
) -> Author {
    let of_version =
        |version| service.templates.get(&version).map_or(&spec.author, |template| &template.author).clone();
    let has_same_author =
        spec.author == service.spec.author || (spec.author.is_admin() && service.spec.author.is_admin());
    // The rollback of a commit can lead to a template that the service does not have.
    if matches!(rollout, Some(NewRollout::Rollback)) && service.templates.contains_key(&version) {
        of_version(version)
    } else if has_same_author && spec.template.container == service.spec.template.container {
        of_version(service.template_version)
    } else {
        spec.author.clone()
    }
}

fn new_service(id: ServiceId, name: ServiceName, spec: &Arc<ServiceSpec>, now: Timestamp) -> Service {
    let template = TemplateVersion {
        spec: Arc::new(spec.template.clone()),
        author: spec.author.clone(),
        allowed_sources: spec.allowed_sources.clone(),
        route_labels: BTreeMap::new(),
        created: now,
    };
    Service {
        id,
        name,
        version: 1,
        spec: spec.clone(),
        template_version: 1,
        templates: OrdMap::unit(1, template),
        rollout: None,
        change: ChangeRecord::default(),
        unplaced: OrdMap::new(),
        waits: Vec::new(),
        removing: false,
        removes_volumes: false,
        stop: None,
        image_before_pins: None,
        inherited_ports: BTreeSet::new(),
        created: now,
        updated: now,
        executions: Vec::new(),
        image_volumes: OrdMap::new(),
        image_history: Arc::default(),
        scaling: Arc::default(),
        handled_until: if spec.schedule.is_some() { now } else { Timestamp::default() },
    }
}

/// Records a new or changed execution (one run) of a job.
fn record_execution(service: &mut Service, execution: &Execution) {
    if !service.spec.parameters.is_empty() {
        return record_queued_execution(&mut service.executions, execution);
    }
    service.handled_until = service.handled_until.max(execution.due.unwrap_or_default());
    let executions = &mut service.executions;
    if let Some(recorded) = executions.iter_mut().find(|recorded| recorded.number == execution.number) {
        recorded.clone_from(execution);
        return;
    }
    // Of consecutive skipped executions only the last is kept, so that they do not push the running one out
    // of the list.
    let is_skipped = |execution: &Execution| execution.state == ExecutionState::Skipped;
    executions.pop_if(|last| is_skipped(last) && is_skipped(execution));
    executions.push(execution.clone());
    executions.drain(..executions.len().saturating_sub(KEPT_EXECUTIONS));
}

/// Records an execution of a job with parameters, and forgets the one that has ended first if there are too
/// many.
fn record_queued_execution(executions: &mut Vec<Execution>, execution: &Execution) {
    match executions.binary_search_by_key(&execution.number, |recorded| recorded.number) {
        Ok(position) => executions[position].clone_from(execution),
        Err(position) => executions.insert(position, execution.clone()),
    }
    if executions.iter().filter(|recorded| recorded.has_ended()).count() > KEPT_PARAMETER_RUNS {
        // The newest execution always stays, because the number of the next one follows from it.
        let ended = (0..executions.len() - 1).filter(|position| executions[*position].has_ended());
        if let Some(oldest) = ended.min_by_key(|position| executions[*position].since) {
            executions.remove(oldest);
        }
    }
}

/// Prepares a service for the schedule of a new spec. A changed schedule counts from now on, so that its due
/// times in the past are not treated as missed runs.
fn change_schedule(service: &mut Service, spec: &ServiceSpec, now: Timestamp) {
    let get_times = |spec: &ServiceSpec| {
        spec.active_schedule().map(|schedule| (schedule.cron.clone(), schedule.time_zone.clone()))
    };
    // The executions are forgotten if the job no longer has any, or changes between a schedule and
    // parameters.
    if !spec.has_runs() || spec.parameters.is_empty() != service.spec.parameters.is_empty() {
        service.executions.clear();
    }
    if spec.schedule.is_none() {
        service.handled_until = Timestamp::default();
    } else if get_times(spec) != get_times(&service.spec) {
        service.handled_until = now;
    }
}

/// Gives a service a new spec, whose tasks should run the template version `to` instead of `from`. `rollout`
/// is `None` if the version stays the same.
pub(crate) fn apply_update(
    state: &mut State,
    id: ServiceId,
    spec: &Arc<ServiceSpec>,
    (from, to): (u64, u64),
    rollout: Option<NewRollout>,
) {
    reindex_service(state, id, spec);
    let previous = state.services.get(&id).and_then(|service| service.rollout.clone());
    route_labels::follow_update(state, id, spec, to, rollout);
    update_service(state, id, spec, (from, to), rollout);
    super::canaries::update_canary_versions(state, id, previous.as_ref(), rollout);
    state.index_remounts(id);
}

fn update_service(
    state: &mut State,
    id: ServiceId,
    spec: &Arc<ServiceSpec>,
    (from, template_version): (u64, u64),
    rollout: Option<NewRollout>,
) {
    let now = state.now;
    let versions_in_use: BTreeSet<u64> = state.tasks_of(id).map(|task| task.template_version).collect();
    let Some(before) = state.service(id) else { return };
    let record = change_records::record_update(state, before, template_version, rollout);
    let is_rollback = matches!(rollout, Some(NewRollout::Rollback));
    let cause = if is_rollback { find_failed_task(state, before) } else { None };
    let Some(service) = get_mut(&mut state.services, &id) else { return };
    service.change = record;
    service.version += 1;
    service.updated = now;
    change_schedule(service, spec, now);
    super::skipped_runs::note_change(service, spec);
    super::scaling::note_change(service, spec);
    super::image_updates::note_change(service, spec, rollout);
    let author = find_template_author(service, spec, template_version, rollout);
    // The update that names the clients may still be rolled back, so only the next one ends the inheritance.
    if !is_rollback && !service.inherited_ports.is_empty() {
        service.inherited_ports = &service.inherited_ports & &service.spec.list_unlimited_database_ports();
    }
    service.spec = spec.clone();
    if let Some(rollout) = rollout {
        service.rollout = Some(Rollout {
            state: match rollout {
                NewRollout::Update => RolloutState::Updating,
                NewRollout::Rollback => RolloutState::RollingBack,
            },
            from,
            to: template_version,
            started: now,
            since: now,
            message: "".into(),
            is_automatic: false,
            canary_versions: Vec::new(),
            cause,
            is_accepted: false,
            lacks_earlier_version: None,
        });
    }
    let template = service.templates.entry(template_version).or_insert_with(|| TemplateVersion {
        spec: Arc::new(spec.template.clone()),
        author: author.clone(),
        allowed_sources: AllowedSources::default(),
        route_labels: BTreeMap::new(),
        created: now,
    });
    template.author = author;
    template.allowed_sources.clone_from(&spec.allowed_sources);
    service.template_version = template_version;
    let Some(baseline) = state.service(id).map(|service| state.find_baseline(service)) else { return };
    change(&mut state.services, &id, |service| prune_templates(service, baseline, &versions_in_use));
}

/// Deletes the old templates that neither a task nor a rollback needs, with the explanations why their tasks
/// found no node.
fn prune_templates(service: &mut Service, baseline: Baseline, versions_in_use: &BTreeSet<u64>) {
    let template_version = service.template_version;
    let oldest_kept = service.templates.keys().rev().nth(TEMPLATES_KEPT - 1).copied().unwrap_or(0);
    let previous_version = service.rollout.as_ref().map_or(template_version, |rollout| rollout.from);
    service.templates = service
        .templates
        .iter()
        .filter(|(version, _)| {
            let is_needed = **version == template_version
                || **version == previous_version
                || Some(**version) == baseline.version()
                || versions_in_use.contains(version);
            is_needed || **version >= oldest_kept
        })
        .map(|(version, template)| (*version, template.clone()))
        .collect();
    let templates = service.templates.clone();
    service.waits.retain(|version| templates.contains_key(version));
    service.unplaced = service
        .unplaced
        .iter()
        .filter(|(version, _)| templates.contains_key(*version))
        .map(|(version, reason)| (*version, reason.clone()))
        .collect();
}

/// Returns the version that a new rollout to `to` replaces. That is the service's present version, or its
/// baseline if one update follows another that was never completed. The release is listed already.
fn find_replaced_version(state: &State, service: &Service, to: u64, kind: Option<NewRollout>) -> u64 {
    if kind == Some(NewRollout::Update)
        && service.has_open_update()
        && let Some(baseline) = state.find_baseline(service).version()
        && baseline != to
        && !service.is_canary_version(baseline)
    {
        return baseline;
    }
    service.template_version
}

impl State {
    /// Records the images of which nobody has said whether their digests are from a file or from a client.
    pub(crate) fn record_images_before_pins(&mut self) {
        let declared = self.services().filter(|service| !service.is_run());
        let with_digest = declared.filter(|service| service.spec.template.container.image.contains('@'));
        for id in Vec::from_iter(with_digest.map(|service| service.id)) {
            change(&mut self.services, &id, |service| {
                service.image_before_pins = Some(service.spec.template.container.image.clone());
            });
        }
    }

    /// Keeps the ports of databases open that an earlier version has published.
    pub(crate) fn record_inherited_ports(&mut self) {
        if planted_bugs::is_active(Bug::OpenPortsForgotten) {
            return;
        }
        let ports = self.services().map(|service| (service.id, service.spec.list_unlimited_database_ports()));
        for (id, ports) in Vec::from_iter(ports.filter(|(_, ports)| !ports.is_empty())) {
            change(&mut self.services, &id, |service| service.inherited_ports = ports);
        }
    }

    fn hide_image_pin(&mut self, name: &ServiceName) {
        let Some(id) = self.service_named(name).map(|service| service.id) else { return };
        change(&mut self.services, &id, |service| {
            service.image_before_pins = Some(service.spec.template.container.image.clone());
        });
    }
}
