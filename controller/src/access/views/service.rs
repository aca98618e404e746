//! Services, as clients read them (`wharf get services`, `docker service ls`).
//!
//! Besides the stored spec, the message contains derived values: the numbers of tasks (`count_tasks`), why
//! its tasks have no node (`describe_placement`), what it waits for (`describe_wait`), and the state of its
//! rollout and of its runs. A *run* (`Execution` in the state) is one execution of a job that has a schedule
//! or parameters. A template version is *unplaced* if the scheduler finds no node for its tasks.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use wharf_units::text::escape_value;

use super::{
    Affected, Filter, SortKey, View, brief,
    visibility::{find_owner_by_id, redact_container},
    waits,
};
use crate::{core::Core, leader::offload::map_in_parallel};
use wharf_engine::redact_written_settings;
use wharf_leader::{
    canary::awaits_promotion,
    image_updates::{Assessment, assess},
    orchestrator::{find_monitored_task, find_unreplaced_tasks, list_repeated_failures},
    scheduler::{NoEligibleNode, explain_no_eligible_node},
};
use wharf_model as model;
use wharf_model::{
    MASK, Mode, NodeState, Slot, TaskState,
    ids::{ServiceId, TaskId, Timestamp},
    timetable::Timetable,
};
use wharf_proto::v1;
use wharf_replicated::{
    access::{Action, Rights, find_service_owner, hide_foreign_names, mask_labels},
    current_tasks::CurrentTasks,
    dependency,
    event::Event,
    feasibility::{Candidate, check_placement_rules, find_eligible_slots},
    list_skipped_slots,
    state::{State, Wait},
    update_policy::find_policy,
};

impl View for v1::Service {
    fn select(filter: &Filter, core: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let mut services: Vec<_> = match filter.parse_ids() {
            Some(ids) => ids.into_iter().filter_map(|id| state.service(id)).collect(),
            None => state.services().collect(),
        };
        services.retain(|service| filter.selects_service(service));
        // A verdict is for the time of the last command, which may be long ago.
        let elapsed = core.proposer.now().millis_since(state.now());
        // The number of tasks estimates the work, and so decides whether several threads are used.
        map_in_parallel(state.task_count(), &services, |service| select_service(filter, state, service))
            .into_iter()
            .flatten()
            .map(move |(key, mut service)| {
                if let Some(verdict) = &mut service.verdict {
                    verdict.monitor_left = verdict.monitor_left.saturating_sub(elapsed);
                    if verdict.monitor_left == 0 {
                        verdict.monitored_task.clear();
                    }
                }
                (key, service)
            })
    }

    fn select_by_id(filter: &Filter, state: &State, id: u64) -> Option<(SortKey, Self)> {
        select_service(filter, state, state.service(ServiceId(id))?)
    }

    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        let stack = find_owner_by_id(state, &self.id);
        if !rights.allows(Action::Read, stack) {
            return false;
        }
        let of_rollout = self.rollout.iter_mut().map(|rollout| &mut rollout.message);
        let of_runs = self.runs.iter_mut().map(|run| &mut run.message);
        for reason in self.unplaced.values_mut().chain(of_rollout).chain(of_runs).chain([&mut self.waiting]) {
            *reason = hide_foreign_names(state, rights, reason);
        }
        if !rights.allows(Action::ReadValues, stack) {
            redact_service(self, rights.allows_password_labels(stack));
        }
        true
    }

    fn add_affected(event: &Event, state: &State, affected: &mut Affected) {
        match event {
            Event::ServiceCreated { id, .. }
            | Event::ServiceUpdated { id, .. }
            | Event::ServiceScaled { id, .. }
            | Event::ServiceSwitched { id, .. }
            | Event::ScalingExplained { id, .. }
            | Event::ServiceRenamed { id, .. }
            | Event::ServiceRemoving { id, .. }
            | Event::ServiceRemoved { id }
            | Event::RolloutChanged { id, .. }
            | Event::RollbackAccepted { id }
            | Event::DefaultRollbackSet { id, .. }
            | Event::ImagePinSet { id, .. }
            | Event::ExecutionRecorded { id, .. }
            | Event::ImageHistoryChanged { id, .. }
            | Event::UnplacedExplained { id, .. }
            | Event::TaskCreated { service: id, .. } => add_service(*id, state, affected),
            Event::TaskPending { id }
            | Event::TaskPlaced { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. } => add_service_of(*id, state, affected),
            Event::TaskReported { report } => add_service_of(report.task, state, affected),
            // The task is gone from the state, so its service is unknown. A removal changes only jobs, which
            // count their completed tasks, so all jobs are added. The service of a single container, as of
            // `wharf run` (`spec.run`), is left out: it keeps its only task until it is removed itself.
            Event::TaskRemoved { .. } => {
                let jobs = state.services().filter(|service| service.spec.mode.is_job());
                affected
                    .ids
                    .extend(jobs.filter(|service| service.spec.run.is_none()).map(|service| service.id.0));
            }
            Event::ReleaseAccepted { stack, .. } | Event::PointChanged { stack, .. } => {
                affected.ids.extend(state.services_of(stack).map(|service| service.id.0));
            }
            // Global services depend on the nodes.
            Event::NodeRegistered { .. }
            | Event::NodeRemoved { .. }
            | Event::NodeRenamed { .. }
            | Event::NodeDescribed { .. }
            | Event::NodeStateChanged { .. }
            | Event::AvailabilityChanged { .. }
            | Event::NodeLabelled { .. } => affected.everything = true,
            // These settings decide which services have a policy for automatic image updates.
            Event::ImageLabelsSet { .. } => affected.everything = true,
            _ => {}
        }
    }
}

/// Adds the service of a task, if the task still exists.
fn add_service_of(task: TaskId, state: &State, affected: &mut Affected) {
    if let Some(task) = state.task(task) {
        add_service(task.service, state, affected);
    }
}

/// Adds a service and the services that wait for it.
fn add_service(id: ServiceId, state: &State, affected: &mut Affected) {
    affected.ids.insert(id.0);
    if let Some(service) = state.service(id) {
        affected.ids.extend(state.dependents_of(&service.name).map(|dependent| dependent.id.0));
    }
}

fn select_service(
    filter: &Filter,
    state: &State,
    service: &model::Service,
) -> Option<(SortKey, v1::Service)> {
    let name = service.name.to_string();
    if !filter.selects_service(service) || !filter.selects_name_or_id(&name, &service.id) {
        return None;
    }
    let mut view =
        if filter.is_brief { brief::convert_service(service) } else { convert_service(state, service) };
    if !filter.is_brief {
        view.waits = waits::trace_service(state, service, &view, filter.rights.as_ref());
    }
    // A request without names lists services, and so does not ask for a specific container.
    if filter.names.is_empty() {
        omit_request(&mut view);
    }
    Some((SortKey { name, number: service.id.0, id: Some(Reverse(service.id.0)) }, view))
}

/// Masks the values that may be secret. `shows_labels` keeps all labels.
fn redact_service(service: &mut v1::Service, shows_labels: bool) {
    // The values of the parameters with which the runs were started.
    for value in service.runs.iter_mut().flat_map(|run| run.values.values_mut()) {
        MASK.clone_into(value);
    }
    let mut current_template = None;
    if let Some(spec) = &mut service.spec {
        // `posted` holds the settings as a client of Docker's API wrote them (JSON).
        spec.posted = redact_written_settings(&spec.posted, shows_labels);
        if !shows_labels {
            mask_labels(&mut spec.labels);
        }
        current_template = spec.template.as_mut();
    }
    let stored_templates = service.history.iter_mut().filter_map(|version| version.template.as_mut());
    let templates = stored_templates.chain(current_template);
    for container in templates.filter_map(|template| template.container.as_mut()) {
        redact_container(container, shows_labels);
    }
}

/// Numbers of a service's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskCounts {
    /// Tasks that run and do not have to stop.
    pub running: u32,
    /// Running tasks whose node does not answer.
    pub unconfirmed: u32,
    /// Desired number of tasks, or of completions for a job.
    pub desired: u32,
    /// Slots of a job that have completed. 0 for other services.
    pub completed: u32,
    /// Slots that need no further task, because their task has completed and is not started again. Equal to
    /// `completed` for a job.
    pub finished: u32,
    /// Running tasks that match the current specification.
    pub up_to_date: u32,
    /// Number of running tasks of each template version.
    pub by_template: BTreeMap<u64, u32>,
}

/// Counts a service's tasks.
#[must_use]
pub(crate) fn count_tasks(state: &State, service: &model::Service) -> TaskCounts {
    let mut counts = TaskCounts::default();
    // If a rollback has skipped the run of a job's slot, that slot is regarded as completed.
    let mut completed_slots: BTreeSet<Slot> = list_skipped_slots(state, service).into_iter().collect();
    let current_tasks = CurrentTasks::new(state, service);
    // A global service keeps its tasks on nodes that are down or removed. Nobody knows whether these tasks
    // run, so they are neither counted as running nor as desired.
    let is_on_lost_node = |task: &model::Task| {
        let find_node = || task.node.and_then(|node| state.node(node));
        matches!(task.slot, Slot::Node(_))
            && find_node().is_none_or(|node| node.status.state == NodeState::Down)
    };
    let is_unconfirmed = |task: &model::Task| {
        task.node
            .and_then(|node| state.node(node))
            .is_some_and(|node| node.status.state == NodeState::Unknown)
    };
    // A job with runs keeps the tasks of earlier runs. Only the tasks of its active runs are counted.
    let has_runs = service.spec.has_runs();
    let active_runs =
        Vec::from_iter(service.executions.iter().filter(|run| !run.has_ended() && run.first_task.is_some()));
    let is_counted = |task: &model::Task| !has_runs || active_runs.iter().any(|run| run.has_begun_for(task));
    let counted_tasks = || state.tasks_of(service.id).filter(|task| is_counted(task));
    for task in counted_tasks() {
        let task_state = task.status.visible_state();
        // Without runs, a completion is valid only for the template that the task has used.
        if task_state == TaskState::Complete
            && (has_runs || current_tasks.is_equivalent_version(task.template_version))
        {
            completed_slots.insert(task.slot);
        }
        if task_state == TaskState::Running && task.is_wanted() && !is_on_lost_node(task) {
            counts.running += 1;
            counts.unconfirmed += u32::from(is_unconfirmed(task));
            *counts.by_template.entry(task.template_version).or_insert(0) += 1;
            counts.up_to_date += u32::from(current_tasks.contains(task));
        }
    }
    let to_u32 = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    // With this restart policy, a completed task is always replaced, so no slot is ever finished.
    let always_restarts = service.spec.always_restarts();
    if service.spec.mode.is_job() {
        counts.completed = to_u32(completed_slots.len());
        counts.finished = counts.completed;
    } else if !always_restarts {
        let has_successor = |slot: &Slot| state.slot_tasks(service.id, *slot).any(|task| task.is_wanted());
        counts.finished = to_u32(completed_slots.iter().filter(|slot| !has_successor(slot)).count());
    }
    counts.desired = match service.spec.mode {
        _ if service.removing || service.stop.is_some() => 0,
        // Between its runs, such a job needs no tasks.
        _ if has_runs => to_u32(counted_tasks().map(|task| task.slot).collect::<BTreeSet<_>>().len()),
        Mode::Replicated { replicas } => replicas,
        Mode::ReplicatedJob { completions, .. } => completions,
        Mode::Global => {
            // A node that is cordoned or has a full disk gets no new task, but keeps its task.
            let kept = state.tasks_of(service.id).filter(|task| task.is_wanted() && !is_on_lost_node(task));
            let slots = find_eligible_slots(state, service).chain(kept.map(|task| task.slot));
            // The replicas of a former mode only serve until the rollout ends.
            let slots = slots.filter(|slot| slot.fits(Mode::Global));
            to_u32(slots.collect::<BTreeSet<_>>().len())
        }
        Mode::GlobalJob => {
            // Slots that have completed count even if their nodes may no longer run the job.
            to_u32(find_eligible_slots(state, service).chain(completed_slots).collect::<BTreeSet<_>>().len())
        }
    };
    counts
}

/// Why tasks of a service have no node.
struct Placement {
    /// Reasons why tasks have no node, by template version.
    unplaced: BTreeMap<u64, String>,
    /// True if the reason in `unplaced` for the current template is only the wait for a dependency.
    awaits_dependency: bool,
    /// True if no node meets the placement rules, so that a user must change the service or a node.
    is_unplaceable: bool,
}

/// Combines two sources: the reasons that the scheduler has recorded for tasks without a node
/// (`service.unplaced`), and `no_eligible_node`, which is set if no node can get a task of a global service.
fn describe_placement(
    state: &State,
    service: &model::Service,
    no_eligible_node: Option<&NoEligibleNode>,
) -> Placement {
    let current_version = service.template_version;
    let mut unplaced: BTreeMap<u64, String> =
        service.unplaced.iter().map(|(version, reason)| (*version, escape_value(reason))).collect();
    // `service.waits` lists the unplaced versions whose tasks only wait for a dependency.
    let awaits_dependency = service.waits.contains(&current_version);
    match no_eligible_node {
        // A suitable node may become available, so `describe_wait` reports this as a wait.
        Some(cause) if cause.is_temporary => Placement { unplaced, awaits_dependency, is_unplaceable: false },
        Some(cause) => {
            unplaced.insert(current_version, escape_value(&cause.reason));
            Placement { unplaced, awaits_dependency: false, is_unplaceable: true }
        }
        None => {
            let is_unplaceable =
                unplaced.contains_key(&current_version) && !has_matching_node(state, service);
            Placement { unplaced, awaits_dependency, is_unplaceable }
        }
    }
}

/// Returns what a service waits for. The first of these that applies is returned:
///
/// 1. a service on which it depends
/// 2. for a global service, a suitable node that is unavailable at present
/// 3. a user's decision about a task whose node is down, and whose restart policy allows no second start
/// 4. a node for the tasks of a previous template version
fn describe_wait(
    state: &State,
    service: &model::Service,
    no_eligible_node: Option<&NoEligibleNode>,
    has_too_few_tasks: bool,
) -> Option<String> {
    if let Some(dependency) = find_unmet_dependency(state, service) {
        return Some(dependency.describe(state, service));
    }
    if let Some(cause) = no_eligible_node
        && cause.is_temporary
    {
        return Some(format!("waiting for a node: {}", cause.reason));
    }
    if has_too_few_tasks {
        let mut lost_tasks = state.tasks_of(service.id).filter(|task| task.is_recoverable());
        if let Some(decision) = lost_tasks.find_map(|task| state.explain_interruption(task)) {
            return Some(decision);
        }
    }
    // During a canary or a held update, slots still get tasks of the previous version, so that version can
    // lack a node too. If the current version lacks one, `unplaced` already explains the problem.
    if service.unplaced.contains_key(&service.template_version) {
        return None;
    }
    let (version, reason) = service.unplaced.iter().find(|(version, _)| !service.waits.contains(version))?;
    Some(format!("waiting for a node for version {version}: {}", escape_value(reason)))
}

/// Converts a service, with the numbers of its tasks.
#[must_use]
pub fn convert_service(state: &State, service: &model::Service) -> v1::Service {
    let counts = count_tasks(state, service);
    // Set only for a global service that has no task, and for which no node is eligible.
    let no_eligible_node = explain_no_eligible_node(state, service);
    let Placement { unplaced, awaits_dependency, is_unplaceable } =
        describe_placement(state, service, no_eligible_node.as_ref());
    let has_too_few_tasks = counts.running.max(counts.completed) < counts.desired;
    // Failed tasks that are not replaced, because the restart policy allows no other attempt.
    let given_up = if has_too_few_tasks { find_unreplaced_tasks(state, service) } else { Vec::new() };
    let versions = service.templates.iter().map(|(version, template)| v1::TemplateVersion {
        version: *version,
        created: template.created.0,
        // A standalone container has a single template, which is the template of its spec.
        template: (!service.is_standalone()).then(|| (&*template.spec).into()),
        running: counts.by_template.get(version).copied().unwrap_or(0),
    });
    v1::Service {
        id: service.id.to_string(),
        stack: service.name.stack.to_string(),
        owner: find_service_owner(&service.name, &service.spec).to_owned(),
        name: service.name.to_string(),
        version: service.version,
        spec: Some((&*service.spec).into()),
        template: service.template_version,
        history: versions.collect(),
        rollout: service.rollout.as_ref().map(|rollout| convert_rollout(state, service, rollout)),
        unplaced,
        removing: service.removing,
        created: service.created.0,
        updated: service.updated.0,
        mode: mode_name(service.spec.mode).to_owned(),
        running: counts.running,
        desired: counts.desired,
        completed: counts.completed,
        up_to_date: counts.up_to_date,
        waiting: describe_wait(state, service, no_eligible_node.as_ref(), has_too_few_tasks)
            .unwrap_or_default(),
        given_up: given_up.iter().map(ToString::to_string).collect(),
        verdict: Some(judge_slots(state, service, &counts)),
        finished: counts.finished,
        unconfirmed: counts.unconfirmed,
        unplaceable: is_unplaceable,
        scaling: service.spec.scale.is_some().then(|| Box::new(convert_scaling(&service.scaling))),
        activity: state.activity(service).to_string(),
        stopped: service.stop.map_or(0, |stop| stop.since.0),
        awaits_dependency,
        open_database_ports: state
            .list_open_database_ports(&service.name, &service.spec)
            .into_iter()
            .map(u32::from)
            .collect(),
        preempted: state.count_preempted_slots(service),
        image_update: describe_image_update(state, service).map(Box::new),
        next_run: find_next_run(service).map_or(0, |time| time.0),
        runs: convert_executions(state, service),
        waits: Vec::new(),
        used: None,
    }
}

fn judge_slots(state: &State, service: &model::Service, counts: &TaskCounts) -> v1::ServiceVerdict {
    let lacks_tasks = counts.up_to_date.max(counts.completed) < counts.desired;
    let failures = if lacks_tasks { list_repeated_failures(state, service) } else { Vec::new() };
    let monitored = if lacks_tasks { None } else { find_monitored_task(state, service) };
    v1::ServiceVerdict {
        repeated_failures: failures.iter().map(ToString::to_string).collect(),
        monitor_left: monitored.map_or(0, |(_, end)| end.millis_since(state.now())),
        monitored_task: monitored.map(|(task, _)| task.to_string()).unwrap_or_default(),
    }
}

fn convert_scaling(history: &model::ScalingHistory) -> v1::Scaling {
    let changes = history.changes.iter().map(|change| v1::ScalingChange {
        at: change.at.0,
        from: change.from,
        to: change.to,
        reason: change.reason.to_string(),
    });
    let obstacle = history.obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_default();
    v1::Scaling { changes: changes.collect(), obstacle, awake_reason: history.awake_reason.clone() }
}

/// Describes the automatic updates of the service's image, if the service has a policy for them.
fn describe_image_update(state: &State, service: &model::Service) -> Option<v1::ImageUpdate> {
    let policy = Some((&find_policy(state, &service.spec)?).into());
    let Assessment { stage, image, message, remedy, since } =
        assess(state, service, crate::base::clock::now())?;
    let checked = service.image_history.checked.0;
    let skipped = service.image_history.skipped.clone();
    let steps = remedy
        .iter()
        .flat_map(|advice| advice.commands.iter().map(|command| v1::Remedy::new(advice.text, command)));
    Some(v1::ImageUpdate {
        steps: steps.collect(),
        stage: stage.to_string(),
        image,
        message,
        remedy: remedy.map(|advice| advice.to_string()).unwrap_or_default(),
        since: since.0,
        checked,
        skipped,
        policy,
    })
}

/// Returns the next scheduled time of a job that has not been handled yet. This time is in the past if the
/// run waits for the previous run.
fn find_next_run(service: &model::Service) -> Option<Timestamp> {
    if service.stop.is_some() {
        return None;
    }
    Timetable::parse(service.spec.active_schedule()?).ok()?.find_next(service.handled_until)
}

/// Converts the runs of a job, each with the id of its newest task, whose log explains the result.
fn convert_executions(state: &State, service: &model::Service) -> Vec<v1::JobRun> {
    if service.executions.is_empty() {
        return Vec::new();
    }
    // The newest task of each run, by the number of the run.
    let mut last_tasks: BTreeMap<u64, &model::Task> = BTreeMap::new();
    for task in state.tasks_of(service.id).map(|task| &**task) {
        let Some(execution) = service.find_execution(task) else { continue };
        let last = last_tasks.entry(execution.number).or_insert(task);
        if last.id < task.id {
            *last = task;
        }
    }
    let convert = |execution: &model::Execution| {
        let last_task = last_tasks.get(&execution.number).copied();
        // `is_recoverable` means that the task was lost with its node, and is kept if the node returns.
        let lost_node = last_task
            .filter(|task| !execution.has_ended() && task.is_recoverable())
            .and_then(|task| task.node);
        v1::JobRun {
            number: execution.number,
            due: execution.due.map_or(0, |time| time.0),
            started: execution.started.0,
            since: execution.since.0,
            state: execution.state.to_string(),
            message: match lost_node {
                Some(node) => {
                    format!("node {} is down, and the program may still run there", state.node_name(node))
                }
                None => execution.message.to_string(),
            },
            last_task: Some(last_task.map(|task| task.id.to_string()).unwrap_or_default()),
            task: execution.first_task.map(|task| task.to_string()).unwrap_or_default(),
            // True if the run has failed because of its node, and not because of its own program.
            interrupted: execution.state == model::ExecutionState::Failed
                && last_task.is_some_and(|task| {
                    task.status.node_trouble
                        || !matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
                }),
            values: (*execution.values).clone(),
        }
    };
    service.executions.iter().map(convert).collect()
}

/// Returns whether a node meets the placement rules of a service. A cluster without any node also yields
/// true, because a matching node may still join.
fn has_matching_node(state: &State, service: &model::Service) -> bool {
    // Slot 1 stands for all slots: their tasks have the same rules.
    let candidate =
        Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) };
    let mut nodes = state.nodes().peekable();
    nodes.peek().is_none() || nodes.any(|node| check_placement_rules(candidate, node).is_ok())
}

/// Removes the request that created a standalone container, which only clients that ask for this container
/// need.
fn omit_request(service: &mut v1::Service) {
    let template = service.spec.as_mut().and_then(|spec| spec.template.as_mut());
    let container = template.and_then(|template| template.container.as_mut());
    if let Some(lifecycle) = container.and_then(|container| container.lifecycle.as_mut()) {
        lifecycle.request.clear();
    }
}

/// Returns the dependency for which a service waits before its tasks start or its update continues.
pub(super) fn find_unmet_dependency<'a>(state: &'a State, service: &'a model::Service) -> Option<Wait<'a>> {
    let is_between_runs = service.spec.has_runs() && service.running_execution().is_none();
    let needs_no_tasks = service.removing || state.is_stopped(service) || service.spec.is_asleep();
    if is_between_runs || needs_no_tasks {
        return None;
    }
    dependency::find_unmet_for_first_tasks(state, service, service.template_version)
}

fn convert_rollout(state: &State, service: &model::Service, rollout: &model::Rollout) -> v1::Rollout {
    v1::Rollout {
        state: rollout.state.to_string(),
        from: rollout.from,
        to: rollout.to,
        started: rollout.started.0,
        since: rollout.since.0,
        message: rollout.message.to_string(),
        automatic: rollout.is_automatic_rollback(),
        is_redo: state.stack(&service.name.stack).is_some_and(|stack| stack.is_redone(&service.name.service)),
        canary: service.runs_canary(),
        awaits_promotion: awaits_promotion(state, service),
        failed_task: match &rollout.cause {
            Some(model::RollbackCause::Task(task, _)) => task.to_string(),
            _ => String::new(),
        },
        failed_service: rollout.find_failed_service().unwrap_or_default().to_owned(),
        accepted: rollout.is_automatic && !state.awaits_acceptance(service),
        lacks_earlier_version: if service.is_paused() { rollout.lacks_earlier_version } else { Some(false) },
    }
}

fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated-job",
        Mode::GlobalJob => "global-job",
    }
}
