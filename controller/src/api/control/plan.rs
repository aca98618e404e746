//! Preview of the changes that applying a stack would make (a *plan*).
//!
//! The spec passes through the same steps as in `stacks::apply_stack`, and `preview` then simulates the
//! command. A *project* is the Compose project: the files on the client's machine that the stack's relative
//! bind mounts use, such as `./nginx.conf`. They are uploaded when the stack is applied, and the cluster
//! stores them. A request for a plan only lists them.

use std::collections::BTreeMap;

use tonic::Status;

use super::stack_spec;
use crate::{
    access::{Call, refuse},
    core::propose::WriteError,
    features::projects::StagedProject,
};
use wharf_cluster::{
    access::{Rights, check_build_permits},
    command::Command,
    exposure::{describe_together, list_opened_ports, suggest_allow_label, warn_of_allowed_containers},
    ids::Timestamp,
    image_updates::keep_followed_images,
    model::{Mode, PortMode, ServiceName, Slot, StackSpec},
    preview::{
        Action, PlannedTask, PreemptedTask, Preview, describe_compose_differences, describe_taken_ports,
        preview,
    },
    releases::list_rolled_back_builds,
    state::{Rejection, State},
    timetable::format_next_times,
};
use wharf_proto::v1::{
    Cause, PlanStackRequest, PlanStackResponse, PlannedChange, PlannedFailure, PlannedNote, PlannedObject,
    PlannedPlacement,
};

/// Returns what applying the requested specification would change, without changing anything. The request has
/// either the whole `spec` of a stack, or only `changes` of some services.
pub(super) async fn plan_stack(
    call: &Call,
    mut request: PlanStackRequest,
) -> Result<PlanStackResponse, Status> {
    let state = call.read_latest().await?.state;
    // Take the list of the project's files out of the request. This rewrites the relative bind mounts in
    // `request.spec`, so it must precede the conversion of that spec below.
    let project = StagedProject::take(call, &state, request.spec.as_mut())?;
    // The changes are planned for the current version of the stack, whatever it is.
    let expected_version = None;
    let has_full_spec = request.spec.is_some();
    let mut spec =
        stack_spec::build_requested_spec(call, &state, request.spec, request.changes, expected_version)?;
    // The next three steps compare `spec` with the state, or prepare for that, and each needs the result of
    // the one before.
    //
    // 1. The state has image names with their registry, so `spec` needs the same form.
    state.qualify_images(&mut spec);
    // 2. A whole Compose file may still name an image that an automatic update has replaced, and must not
    //    undo that update. `changes` are based on the stored spec, so an image in them is the user's choice.
    let kept_image_notes = if has_full_spec { keep_followed_images(&state, &mut spec) } else { Vec::new() };
    // 3. The command keeps the replica counts that autoscaling has chosen, for both kinds of request. `spec`
    //    gets these counts too, because the response counts tasks from it. A service that is scaled to zero
    //    wakes if its template changes, so the images must be final by now.
    wharf_cluster::scaling::keep_scaled_numbers(&state, &mut spec);

    // Give the secrets, configs and project the form that the state stores. These two steps are independent.
    call.vault.encode_stack_contents(&state, &mut spec)?;
    project.set_version(&mut spec);
    // From here on, `state` is a copy in which the project's files are already stored.
    let state = project.simulate_upload(call, &state)?;
    // Authorize the command now, so that users learn of a missing permit or a full quota before they confirm.
    check_build_permits(
        &state,
        call.rights(),
        &spec,
        &request.pushed_images,
        request.builds_use_host_network,
    )
    .map_err(refuse)?;
    let command = Command::ApplyStack { spec: spec.clone(), expected_version };
    call.check(&state, &command)?;
    crate::features::projects::check_stack_files(call, &state, &spec)?;
    // The next runs of jobs need the present time. The state only has the time of its last change.
    let now = call.proposer.now();
    let rights = call.rights().clone();
    let planned = crate::leader::offload::run_preview(move || {
        let mut planned = preview(&state, &spec).map_err(|rejection| convert_rejection(rejection, &spec))?;
        planned.notes.extend(kept_image_notes);
        let builds = list_rolled_back_builds(&state, &spec);
        planned.warnings.extend(builds.iter().map(|build| {
            (build.service.clone(), format!("this build was rolled back in release {}", build.release))
        }));
        let mut response = describe_plan(&state, &rights, &command, &spec, planned);
        response.builds_to_keep =
            builds.into_iter().map(|build| (build.service.service.to_string(), build.present)).collect();
        project.add_to_plan(&state, &mut response);
        let next_runs = describe_next_runs(&spec, now).map(|(service, text)| (service.to_string(), text));
        for (service, text) in describe_compose_differences(&state, &spec).into_iter().chain(next_runs) {
            response.notes.push(PlannedNote { service, text, is_warning: false });
        }
        Ok(response)
    });
    planned.await.ok_or_else(|| Status::internal("the plan failed; see the logs of the controllers"))?
}

/// Returns the plan of a command that gives a stack `spec`, for a user with these rights.
pub(super) fn describe_plan(
    state: &State,
    rights: &Rights,
    command: &Command,
    spec: &StackSpec,
    mut planned: Preview,
) -> PlanStackResponse {
    planned.warnings.extend(describe_taken_ports(state, rights, command));
    planned.warnings.extend(describe_preempted(&planned.preempted, rights));
    let mut response = create_response(state, spec, &planned);
    // Open ports matter more than the other notes.
    response.notes.splice(..0, describe_ports(state, spec));
    response
}

/// Returns the error for a stack that cannot be applied. If an external volume is missing, the error also
/// names that volume in machine-readable form (`Cause`).
fn convert_rejection(rejection: Rejection, spec: &StackSpec) -> Status {
    let missing = spec.volumes.keys().find(|name| rejection == Rejection::missing_external_volume(name));
    let cause = missing.map(|name| Cause::missing("volume", name));
    cause.unwrap_or_default().attach(WriteError::Rejected(rejection).into())
}

/// Returns a note with the next runs of each job, so that users see how its schedule is read.
fn describe_next_runs(spec: &StackSpec, now: Timestamp) -> impl Iterator<Item = (ServiceName, String)> {
    const SHOWN_RUNS: usize = 3;
    spec.services.iter().filter_map(move |(name, service)| {
        let times = format_next_times(service.active_schedule()?, now, SHOWN_RUNS).join(", ");
        Some((ServiceName::new(&spec.name, name), format!("next runs: {times}")))
    })
}

/// Returns notes about the ports that the change opens to everybody, and about ports with allowed source
/// addresses (`x-wharf-allow`), which old agents do not publish.
fn describe_ports(state: &State, spec: &StackSpec) -> Vec<PlannedNote> {
    let mut notes = Vec::new();
    for (name, wanted) in &spec.services {
        let name = ServiceName::new(&spec.name, name);
        let mut add_note =
            |text, is_warning| notes.push(PlannedNote { service: name.to_string(), text, is_warning });
        let mut ordinary_ports = Vec::new();
        for port in list_opened_ports(state.service_named(&name).map(|known| &*known.spec), wanted) {
            // There is a warning if everybody could connect to the usual port of a database.
            match port.format_warning(&name) {
                Some(warning) => add_note(warning, true),
                None => ordinary_ports.push(port),
            }
        }
        // A mistyped key or label would otherwise open the ports with a mere note.
        let was_limited = state.service_named(&name).is_some_and(|known| {
            !known.spec.allowed_sources.is_empty() && known.spec.allowed_sources != wanted.allowed_sources
        });
        for text in describe_together(&ordinary_ports) {
            add_note(if was_limited { format!("it loses a limit: {text}") } else { text }, was_limited);
        }
        // Like the notes above, these appear once, with the change.
        if state.service_named(&name).is_none_or(|known| known.spec.allowed_sources != wanted.allowed_sources)
        {
            if let Some(warning) = warn_of_allowed_containers(wanted, state.subnet_pool()) {
                add_note(warning, true);
            }
            if let Some(note) = suggest_allow_label(wanted) {
                add_note(note, false);
            }
        }
        let has_restricted_ingress = !wanted.allowed_sources.is_empty()
            && wanted.template.container.ports.iter().any(|port| port.mode == PortMode::Ingress);
        // An agent announces with `limits_sources` that it can restrict a port to source addresses.
        if has_restricted_ingress && state.nodes().any(|node| !node.description.limits_sources) {
            let text =
                "nodes whose agent is too old for x-wharf-allow do not publish its ports (wharf upgrade)";
            add_note(text.to_owned(), false);
        }
    }
    notes
}

/// Returns notes that name the tasks which each service preempts. Tasks that the caller may not see are only
/// counted.
fn describe_preempted(preempted: &[PreemptedTask], rights: &Rights) -> Vec<(ServiceName, String)> {
    const MAX_NAMED_TASKS: usize = 20;
    let is_visible =
        |service: &ServiceName| rights.allows(wharf_cluster::access::Action::Read, &service.stack);
    // `task.by` is the service that preempts the task, and `task.service` is the task's own service.
    let mut by_preempting_service: BTreeMap<&ServiceName, Vec<&PreemptedTask>> = BTreeMap::new();
    for task in preempted.iter().filter(|task| is_visible(&task.by)) {
        by_preempting_service.entry(&task.by).or_default().push(task);
    }
    let mut notes = Vec::new();
    for (by, tasks) in by_preempting_service {
        let mut unnamed = tasks.len();
        for task in tasks.iter().filter(|task| is_visible(&task.service)).take(MAX_NAMED_TASKS) {
            let fate =
                task.new_node.as_ref().map_or("has no node".to_owned(), |node| format!("starts on {node}"));
            notes
                .push((by.clone(), format!("it preempts {} on {}, which then {fate}", task.task, task.node)));
            unnamed -= 1;
        }
        if unnamed > 0 {
            let more = if unnamed < tasks.len() { " more" } else { "" };
            let plural = if unnamed == 1 { "" } else { "s" };
            notes.push((
                by.clone(),
                format!("it preempts {unnamed}{more} task{plural} with a lower priority"),
            ));
        }
    }
    notes
}

fn create_response(state: &State, spec: &StackSpec, planned: &Preview) -> PlanStackResponse {
    let mut placement_counts: BTreeMap<&ServiceName, u32> = BTreeMap::new();
    for task in &planned.placements {
        *placement_counts.entry(&task.service).or_insert(0) += 1;
    }
    let count_placed = |service: &ServiceName| placement_counts.get(service).copied().unwrap_or(0);
    PlanStackResponse {
        version: planned.version,
        uploads: Vec::new(),
        copied_directories: Vec::new(),
        missing_directories: Vec::new(),
        new_images: planned.new_images.iter().map(ToString::to_string).collect(),
        standby_restarts: planned.standby_restarts.iter().map(ToString::to_string).collect(),
        images_to_keep: planned.images_to_keep.clone(),
        builds_to_keep: BTreeMap::new(),
        changes: planned
            .changes
            .iter()
            .map(|change| {
                describe_standby_restart(state, planned, &change.service, change.action).unwrap_or_else(
                    || PlannedChange {
                        service: change.service.to_string(),
                        action: describe_action(change.action).to_owned(),
                        differences: change.fields.iter().map(ToString::to_string).collect(),
                        tasks: count_affected_tasks(
                            state,
                            spec,
                            &change.service,
                            change.action,
                            count_placed(&change.service),
                        ),
                    },
                )
            })
            .collect(),
        placements: planned.placements.iter().map(convert_placement).collect(),
        unplaced: planned
            .unplaced
            .iter()
            .map(|unplaced| PlannedFailure {
                service: unplaced.service.to_string(),
                tasks: u32::try_from(unplaced.tasks).unwrap_or(u32::MAX),
                reason: unplaced.reason.clone(),
                // `is_wait` means that the tasks only wait for a service on which they depend.
                awaits_dependency: unplaced.is_wait,
            })
            .collect(),
        notes: convert_notes(&planned.warnings, /* is_warning */ true)
            .chain(convert_notes(&planned.notes, /* is_warning */ false))
            .collect(),
        objects: planned
            .objects
            .iter()
            .map(|change| PlannedObject {
                kind: change.kind.to_owned(),
                name: change.name.to_string(),
                action: describe_action(change.action).to_owned(),
            })
            .collect(),
    }
}

/// Returns the change of a service that keeps its spec, but restarts for the standby of a volume.
fn describe_standby_restart(
    state: &State,
    planned: &Preview,
    service: &ServiceName,
    action: Action,
) -> Option<PlannedChange> {
    let restarts = matches!(action, Action::Unchanged) && planned.standby_restarts.contains(service);
    restarts.then(|| PlannedChange {
        service: service.to_string(),
        action: describe_action(Action::Update).to_owned(),
        differences: vec!["the standby of a volume changes".to_owned()],
        tasks: count_wanted_tasks(state, service),
    })
}

fn convert_notes(notes: &[(ServiceName, String)], is_warning: bool) -> impl Iterator<Item = PlannedNote> {
    notes.iter().map(move |(service, text)| PlannedNote {
        service: service.to_string(),
        text: text.clone(),
        is_warning,
    })
}

/// Returns how many tasks an action on a service creates, replaces or removes. `placed` is the number of the
/// service's new tasks for which the preview has found a node.
fn count_affected_tasks(
    state: &State,
    spec: &StackSpec,
    service: &ServiceName,
    action: Action,
    placed: u32,
) -> u32 {
    match action {
        Action::Remove => count_wanted_tasks(state, service),
        Action::Scale => {
            let desired = count_desired_tasks(spec, service).unwrap_or(0);
            desired.abs_diff(count_wanted_tasks(state, service))
        }
        // A global service gets one task on each node that can run it.
        Action::Create => count_desired_tasks(spec, service).unwrap_or(placed),
        // Tasks without a placement are unchanged, or no node can run them.
        Action::Update => placed,
        Action::Configure | Action::Unchanged => 0,
    }
}

fn describe_action(action: Action) -> &'static str {
    match action {
        Action::Create => "create",
        // `Configure` keeps the tasks. The response contains the changed settings in both cases.
        Action::Update | Action::Configure => "update",
        Action::Scale => "scale",
        Action::Remove => "remove",
        Action::Unchanged => "unchanged",
    }
}

fn convert_placement(task: &PlannedTask) -> PlannedPlacement {
    let name = match task.slot {
        Slot::Replica(number) => format!("{}.{number}", task.service),
        Slot::Node(_) => format!("{}.{}", task.service, task.node_name),
    };
    PlannedPlacement { service: task.service.to_string(), task: name, node: task.node_name.clone() }
}

/// Returns the number of a service's tasks that do not have to stop.
fn count_wanted_tasks(state: &State, name: &ServiceName) -> u32 {
    let Some(service) = state.service_named(name) else { return 0 };
    u32::try_from(state.tasks_of(service.id).filter(|task| task.is_wanted()).count()).unwrap_or(u32::MAX)
}

/// Returns the number of tasks that should run at the same time. Returns `None` if the spec has no such
/// number: for global services, and for jobs that run by a schedule or on request.
fn count_desired_tasks(spec: &StackSpec, name: &ServiceName) -> Option<u32> {
    let service = spec.services.get(&*name.service)?;
    // A job with a schedule or with parameters gets tasks for each of its runs, and not when it is applied.
    if service.has_runs() {
        return None;
    }
    match service.mode {
        Mode::Replicated { replicas } => Some(replicas),
        Mode::ReplicatedJob { completions, concurrent } => Some(completions.min(concurrent)),
        Mode::Global | Mode::GlobalJob => None,
    }
}
