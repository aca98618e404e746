//! Checks that follow the tasks and runs during a whole run.

use super::{
    Findings,
    needs::{can_sleep, is_asleep, list_awaited, list_direct_needs},
    platform::Platform,
    projects::{Project, find_project},
    release::Release,
};
use crate::checks::Check;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::sources::PREVIEW_MARK;
use wharf_model::{
    Condition, DesiredState, Distance, ExecutionState, Service, ServiceName, StopReason, Task, TaskState,
    ids::{ServiceId, TaskId},
};
use wharf_proto::v1::Problem;
use wharf_replicated::state::State;

/// Past of the cluster, as far as checks need it.
#[derive(Default)]
pub(super) struct Observer {
    /// True from some time after the faults, while no user changes anything.
    pub(super) is_calm: bool,
    /// Services that users have stopped or rolled back by themselves. These users answer for the versions.
    pub(super) changed_by_hand: BTreeSet<ServiceName>,
    /// Services of which a task has worked.
    pub(super) have_worked: BTreeSet<ServiceId>,
    previous: Arc<State>,
    /// Tasks whose start, and whose end, was checked.
    started: BTreeSet<TaskId>,
    ended: BTreeSet<TaskId>,
    /// Highest release that each service has started, with its first task.
    reached: BTreeMap<ServiceId, (u32, TaskId)>,
    /// Releases that each job has completed.
    completed: BTreeMap<ServiceId, BTreeSet<u32>>,
    /// Template version to which a rollback has last led each job.
    restored: BTreeMap<ServiceId, u64>,
    /// Failed runs that were checked, by job and number.
    checked_runs: BTreeSet<(ServiceId, u64)>,
    /// Queued runs that have failed without a start, and of which no problem has told.
    pub(super) dropped_runs: BTreeMap<String, String>,
}

impl Observer {
    /// Checks what has happened since the last call.
    pub(super) fn observe(
        &mut self,
        platform: &dyn Platform,
        state: &Arc<State>,
        projects: &[Project],
        findings: &mut Findings,
    ) {
        let mut starts = Vec::new();
        for task in state.tasks() {
            let is_new_start = !self.started.contains(&task.id) && platform.has_started(task.id);
            let is_new_end = (task.is_final() || task.stop_reason.is_some()) && self.ended.insert(task.id);
            // A task can complete after it was told to stop.
            let has_completed = |state: &State| {
                state.task(task.id).is_some_and(|task| task.status.state == TaskState::Complete)
            };
            let is_news = is_new_start
                || is_new_end
                || (task.stop_reason.is_some() && has_completed(state) && !has_completed(&self.previous));
            let Some(service) = state.service(task.service) else { continue };
            if !is_news {
                continue;
            }
            let release = Release::of_task(state, task);
            if is_new_start {
                self.started.insert(task.id);
                if !release.is_some_and(|release| release.breaks(&service.name.service)) {
                    self.have_worked.insert(service.id);
                }
                if let Some(release) = release {
                    self.record_release(service, task, release.number, findings);
                }
                starts.push((service, task, release));
            }
            if let Some(release) = release
                && task.status.state == TaskState::Complete
            {
                self.completed.entry(service.id).or_default().insert(release.number);
            }
            if let Some(StopReason::Preempted(by)) = task.stop_reason
                && is_new_end
            {
                findings.count("preemptions");
                self.check_preemption(state, task, by, findings);
            }
        }
        for (service, task, release) in starts {
            if let Some((release, project)) = release.zip(find_project(projects, &service.name.stack)) {
                self.check_order(state, project, service, release.number, findings);
            }
            self.check_needs_are_awake(platform, state, service, task, findings);
        }
        for job in state.services().filter(|job| !job.spec.parameters.is_empty()) {
            self.check_queue(platform, state, job);
        }
        self.restored
            .extend(state.services().filter(|job| job.skips_run()).map(|job| (job.id, job.template_version)));
        self.previous = state.clone();
    }

    /// Forgets the dropped runs of which a problem tells.
    pub(super) fn read_problems(&mut self, problems: &[Problem]) {
        self.dropped_runs.retain(|job, _| problems.iter().all(|problem| problem.service != *job));
    }

    /// Checks that a job does not go back to a release that it has completed. Users never apply an earlier
    /// release.
    fn record_release(&mut self, service: &Service, task: &Task, number: u32, findings: &mut Findings) {
        let (highest, first) = *self.reached.entry(service.id).or_insert((number, task.id));
        if number > highest {
            self.reached.insert(service.id, (number, task.id));
        }
        let is_repeated = self.completed.get(&service.id).is_some_and(|done| done.contains(&number));
        // After a rollback, a user may change other settings of the job.
        let is_edited =
            self.restored.get(&service.id).is_some_and(|version| *version != task.template_version);
        if number < highest && task.id > first && !is_edited && is_repeated && !service.spec.has_runs() {
            let detail = format!("{} runs release {number} again, after {highest}", service.name);
            findings.add(Check::MigrationRepeated, &service.name.stack, detail);
        }
    }

    /// Returns the required dependencies of a service for which a release was made, too.
    fn list_companions<'a>(
        &self,
        state: &'a State,
        project: &Project,
        service: &Service,
        number: u32,
    ) -> Vec<(&'a Arc<Service>, Condition)> {
        let is_together =
            |name: &str| project.together.get(&number).is_some_and(|names| names.contains(name));
        let dependencies = service.spec.depends_on.iter();
        let companions = dependencies.filter(|(name, dependency)| dependency.required && is_together(name));
        companions
            .filter_map(|(name, dependency)| {
                Some((
                    state.service_named(&ServiceName::new(&service.name.stack, name))?,
                    dependency.condition,
                ))
            })
            .filter(|(other, _)| {
                [&other.name, &service.name].iter().all(|name| !self.changed_by_hand.contains(*name))
            })
            .collect()
    }

    /// Checks that the dependencies of a task that starts have got its release before.
    fn check_order(
        &self,
        state: &State,
        project: &Project,
        service: &Service,
        number: u32,
        findings: &mut Findings,
    ) {
        for (other, condition) in self.list_companions(state, project, service, number) {
            let reached = match condition {
                Condition::Completed => self.completed.get(&other.id).and_then(|done| done.last().copied()),
                Condition::Started | Condition::Healthy => {
                    self.reached.get(&other.id).map(|(number, _)| *number)
                }
            };
            if reached < Some(number) {
                let detail =
                    format!("{} starts release {number}, and {} has {reached:?}", service.name, other.name);
                findings.add(Check::WrongVersion, &service.name.stack, detail);
            }
        }
    }

    /// Returns a server that has given up the release of a task which depends on it.
    pub(super) fn find_returned_dependency<'a>(
        &self,
        state: &'a State,
        project: &Project,
        task: &Task,
    ) -> Option<&'a Arc<Service>> {
        let service = state.service(task.service)?;
        let number = Release::of_task(state, task)?.number;
        let mut companions = self.list_companions(state, project, service, number).into_iter();
        let has_returned = |other: &Service| {
            Release::of(&other.spec.template.container).is_some_and(|release| release.number < number)
        };
        companions.find(|(other, _)| !other.spec.mode.is_job() && has_returned(other)).map(|(other, _)| other)
    }

    /// Checks that a task which starts has waited for the sleeping services that it needs.
    fn check_needs_are_awake(
        &self,
        platform: &dyn Platform,
        state: &State,
        service: &Service,
        task: &Task,
        findings: &mut Findings,
    ) {
        // A successor does not wait, and neither does a task whose dependency has woken and failed.
        if !self.is_calm || task.restarts > 0 || task.desired > DesiredState::Running {
            return;
        }
        let is_dependency = |other: &&Service| service.spec.depends_on.contains_key(&*other.name.service);
        for other in list_direct_needs(state, service).filter(is_dependency).filter(|other| can_sleep(other))
        {
            let mut wanted = state.tasks_of(other.id).filter(|task| task.is_wanted());
            let is_waking = |task: &Arc<Task>| task.restarts == 0 && !platform.has_started(task.id);
            let has_ended_well = state
                .tasks_of(other.id)
                .all(|task| task.is_wanted() || matches!(task.stop_reason, Some(StopReason::ScaledDown)));
            if is_asleep(other) || (has_ended_well && wanted.all(is_waking)) {
                let detail = format!("{} starts before {} is awake", state.task_name(task), other.name);
                findings.add(Check::NeedAsleep, &service.name.stack, detail);
            }
        }
    }

    /// Checks that a preview displaces no other stack, and that no task loses its required neighbour to a
    /// less important one.
    fn check_preemption(&self, state: &State, victim: &Task, by: ServiceId, findings: &mut Findings) {
        let Some((service, by)) = state.service(victim.service).zip(state.service(by)) else { return };
        let detail = format!("{} preempts {}", by.name, state.task_name(victim));
        if by.name.stack.contains(PREVIEW_MARK) && by.name.stack != service.name.stack {
            findings.add(Check::PreemptedInVain, &by.name.stack, format!("the preview {detail}"));
        }
        let is_beside = |state: &State, other: ServiceId| {
            let mut tasks = state.tasks_of(other);
            tasks.any(|task| task.id != victim.id && task.is_wanted() && task.node == victim.node)
        };
        let needs_displacer =
            |other: &&Arc<Service>| list_awaited(state, other).iter().any(|need| need.id == by.id);
        let priority = state.services().filter(needs_displacer).map(|other| other.priority()).max();
        let bereaved = state.services_of(&service.name.stack).find(|other| {
            let mut rules = other.spec.template.placement.affinities.iter();
            rules.any(|rule| rule.requires(Distance::Near) && rule.service == service.name.service)
                && Some(other.priority()) > priority
                && is_beside(&self.previous, other.id)
                && !is_beside(&self.previous, service.id)
                && !state.tasks_of(other.id).all(|task| task.status.state == TaskState::Complete)
        });
        if let Some(other) = bereaved {
            findings.add(
                Check::PreemptedInVain,
                &other.name.stack,
                format!("{detail}, which {} needs", other.name),
            );
        }
    }

    fn check_queue(&mut self, platform: &dyn Platform, state: &State, job: &Service) {
        for run in job.executions.iter().filter(|run| run.state == ExecutionState::Failed) {
            let is_own =
                |task: &&Arc<Task>| job.find_execution(task).is_some_and(|own| own.number == run.number);
            if self.checked_runs.insert((job.id, run.number))
                && !state.tasks_of(job.id).filter(is_own).any(|task| platform.has_started(task.id))
            {
                let detail = format!("run {} of {} has never started: {}", run.number, job.name, run.message);
                self.dropped_runs.insert(job.name.to_string(), detail);
            }
        }
    }
}
