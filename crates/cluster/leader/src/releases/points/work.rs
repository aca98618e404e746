//! Finds the next thing to do for the point of a stack's last release. It follows from the state alone, so a
//! new leader repeats the present step.

use super::{report, returns::plan_take_back};
use std::{sync::Arc, time::Duration};
use wharf_model::{
    DataId, DesiredState, Mode, NodeState, PointData, PointStep, Release, ReleaseOutcome, RestorePoint,
    ReturnObstacle, Service, ServiceName, Stack, Task, TaskState,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    command::{Command, PointNews},
    handlers::{find_lost_task, is_entry, is_server},
    state::{State, dependency::is_one_shot},
};

/// Longest time in which the orchestrator creates the first new task of a service.
const CREATION_TIME: Duration = Duration::from_secs(5);
/// Time for the end of the application's tasks, besides their grace periods.
const STOP_MARGIN: Duration = Duration::from_secs(60);
/// Longest time for the last copy of an application that is stopped.
const MAX_TAKING_TIME: Duration = Duration::from_secs(15 * 60);
/// Longest time for which clients wait for the new version. It is longer than a task may stay unhealthy, so
/// that this failure still returns with the data.
const MAX_STARTING_TIME: Duration = Duration::from_secs(15 * 60);

/// What the leader does for a point.
#[derive(Clone, Debug, PartialEq)]
pub enum Work {
    /// Nothing, until the state changes or this time has come.
    Wait(Option<Timestamp>),
    /// Proposes this command.
    Propose(Box<Command>),
    /// Has the nodes do the point's step, which is `Preparing`, `Taking` or `Replacing`, and reports the
    /// result. The state may call for other work before that, at the latest at this time.
    Copy(Option<Timestamp>),
}

/// Returns the work for the point of the last release of `stack`, or `None` if there will be none.
#[must_use]
pub fn find_work(state: &State, stack: &Stack, now: Timestamp) -> Option<Work> {
    let (release, point) = stack.find_last_point()?;
    let steps = Steps { state, stack, release, point, now: now.max(state.now()) };
    if explain_wait(state, stack).is_some() {
        return Some(Work::Wait(None));
    }
    match point.step {
        PointStep::Preparing | PointStep::Stopping | PointStep::Taking => Some(match steps.find_failure() {
            Some(reason) => steps.propose(PointNews::Failed { reason }),
            None if point.step == PointStep::Preparing => steps.prepare(),
            None if point.step == PointStep::Stopping => steps.await_stop(),
            None => steps.take(),
        }),
        PointStep::Replacing => Some(steps.replace()),
        PointStep::Starting => Some(steps.await_start()),
        PointStep::Failed => plan_take_back(state, stack, point).map(|command| Work::Propose(command.into())),
        PointStep::Open | PointStep::Cancelled | PointStep::Skipped | PointStep::Expired => None,
    }
}

/// Returns why an automatic return waits for a node. To give up would start the failed version again, on data
/// that it has half migrated. It does not wait for data that is gone.
#[must_use]
pub fn explain_wait(state: &State, stack: &Stack) -> Option<String> {
    let (_, point) = stack.find_last_point()?;
    let can_end = point.is_automatic()
        && point.is_in_progress()
        && point.holds_versions()
        && point.obstacle != Some(ReturnObstacle::Recovered)
        && point.data.iter().all(|entry| state.is_in_place(entry));
    if !can_end {
        return None;
    }
    describe_down_node(state, point).or_else(|| {
        let name = find_lost_task(state, stack, point).filter(|_| point.step != PointStep::Replacing)?;
        Some(format!("{name} may still run on a node that is down"))
    })
}

fn describe_displaced(state: &State, entry: &PointData) -> String {
    match state.node(entry.node) {
        Some(node) => format!("{} is no longer on node {}", entry.data, node.name),
        None => format!("the node of {} has left the cluster", entry.data),
    }
}

fn describe_down_node(state: &State, point: &RestorePoint) -> Option<String> {
    let is_down = |id| state.node(id).is_some_and(|node| node.status.state == NodeState::Down);
    let entry = point.data.iter().find(|entry| is_down(entry.node))?;
    Some(format!("node {}, which has {}, is down", state.node_name(entry.node), entry.data))
}

struct Steps<'a> {
    state: &'a State,
    stack: &'a Stack,
    release: &'a Release,
    point: &'a RestorePoint,
    now: Timestamp,
}

impl<'a> Steps<'a> {
    fn propose(&self, news: PointNews) -> Work {
        Work::Propose(Box::new(report(&self.stack.name, self.point, news)))
    }

    fn list_services(&self, names: impl Iterator<Item = &'a String>) -> Vec<&'a Service> {
        let state = self.state;
        let found = names.filter_map(|name| state.service_named(&ServiceName::new(&self.stack.name, name)));
        found.map(|service| &**service).collect()
    }

    /// Returns the services that the point stops, and those that its release removes.
    fn list_stopped(&self) -> Vec<&'a Service> {
        let mut services = self.list_services(self.point.list_members());
        services.retain(|service| self.state.is_stopped(service));
        services.extend(
            self.state.removing_services_in(&Arc::from(self.stack.name.as_str())).map(|service| &**service),
        );
        services
    }

    fn is_on_live_node(&self, task: &Task) -> bool {
        let node = task.node.and_then(|node| self.state.node(node));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    }

    /// Returns the time from which the limit of the step counts. A wait for a node must not use it up.
    fn find_step_start(&self) -> Timestamp {
        let Steps { state, stack, point, .. } = *self;
        if !point.is_automatic() {
            return point.since;
        }
        let tasks = state.services_of(&stack.name).flat_map(|service| state.tasks_of(service.id));
        let nodes = tasks.filter_map(|task| task.node).chain(point.data.iter().map(|entry| entry.node));
        nodes.filter_map(|id| state.node(id)).map(|node| node.status.since).fold(point.since, Ord::max)
    }

    /// Returns why the point cannot be taken any more.
    fn find_failure(&self) -> Option<String> {
        let Steps { state, stack, release, point, .. } = *self;
        // Nothing is stopped for a release that is paused already.
        if point.is_quiet && release.outcome == ReleaseOutcome::Failed {
            return Some(release.reason.clone());
        }
        for entry in &point.data {
            let data = &entry.data;
            if !state.is_in_place(entry) {
                return Some(describe_displaced(state, entry));
            }
            if point.step != PointStep::Preparing && is_busy(state, data) {
                return Some(format!("{data} is being moved or restored"));
            }
        }
        if let Some(reason) = describe_down_node(state, point) {
            return Some(reason);
        }
        point.restores.as_ref()?;
        if point.obstacle == Some(ReturnObstacle::Recovered) {
            return Some("the cluster was recovered meanwhile".to_owned());
        }
        if let Some(name) = find_lost_task(state, stack, point) {
            return Some(format!("{name} may still run on a node that is down"));
        }
        let user = super::returns::find_foreign_user(state, stack, point.data.iter())?;
        Some(format!("another stack or a single container uses {user}"))
    }

    /// Lets the nodes copy once the images are there, so that the point is as late as possible.
    fn prepare(&self) -> Work {
        if self.point.data.iter().any(|entry| is_busy(self.state, &entry.data)) {
            return Work::Wait(None);
        }
        let deadline = self.point.since.plus(CREATION_TIME);
        for service in self.list_services(self.point.services.keys()) {
            if self.state.is_stopped(service) || service.spec.has_runs() || service.skips_run() {
                continue;
            }
            let wanted = Vec::from_iter(self.state.tasks_of(service.id).filter(|task| task.is_wanted()));
            let is_new = |task: &Task| task.template_version == service.template_version;
            if wanted.iter().any(|task| is_new(task) && self.is_unprepared(service, task)) {
                return Work::Wait(None);
            }
            let lacks_task = !wanted.is_empty() && !wanted.iter().any(|task| is_new(task));
            let is_expected = self.state.prepares_ahead(service, service.template_version);
            if lacks_task && is_expected && deadline > self.now {
                return Work::Wait(Some(deadline));
            }
        }
        Work::Copy(None)
    }

    fn is_unprepared(&self, service: &Service, task: &Task) -> bool {
        match task.status.state {
            TaskState::New => true,
            // The application must not stop for a version that finds no node.
            TaskState::Pending => {
                self.point.is_quiet
                    && self.point.restores.is_none()
                    && !service.waits.contains(&task.template_version)
            }
            state => state < TaskState::Ready && self.is_on_live_node(task),
        }
    }

    fn await_stop(&self) -> Work {
        let services = self.list_stopped();
        let mut tasks = services.iter().flat_map(|service| self.state.tasks_of(service.id));
        let is_left =
            |task: &&Arc<Task>| !task.is_final() && (task.is_wanted() || self.is_on_live_node(task));
        let Some(task) = tasks.find(is_left) else { return self.propose(PointNews::Stopped) };
        // Dependents stop first, so the periods can follow each other.
        let deadline = services.iter().fold(self.find_step_start().plus(STOP_MARGIN), |deadline, service| {
            let periods = service.templates.values().map(|own| own.spec.container.stop_grace_period);
            deadline.plus(periods.max().unwrap_or_default())
        });
        if deadline > self.now {
            return Work::Wait(Some(deadline));
        }
        self.propose(PointNews::Failed { reason: format!("{} has not ended", self.state.task_name(task)) })
    }

    fn take(&self) -> Work {
        let deadline = self.point.is_quiet.then(|| self.find_step_start().plus(MAX_TAKING_TIME));
        if deadline.is_some_and(|deadline| deadline <= self.now) {
            return self.propose(PointNews::Failed { reason: "the nodes have taken too long".to_owned() });
        }
        Work::Copy(deadline)
    }

    /// Only the nodes can finish or undo a replacement. So it waits for one that is down, as the tasks with
    /// its data would.
    fn replace(&self) -> Work {
        let Steps { state, point, .. } = *self;
        if point.obstacle == Some(ReturnObstacle::Recovered) {
            let reason = "the cluster was recovered meanwhile".to_owned();
            return self.propose(PointNews::Stranded { reason });
        }
        if let Some(entry) = point.data.iter().find(|entry| !state.is_in_place(entry)) {
            let reason = describe_displaced(state, entry);
            return self.propose(PointNews::Stranded { reason });
        }
        let mut nodes = point.data.iter().filter_map(|entry| state.node(entry.node));
        if nodes.any(|node| node.status.state == NodeState::Down) {
            Work::Wait(None)
        } else {
            Work::Copy(None)
        }
    }

    /// Admits the clients once the services are ready, or once there is no reason to hold them back.
    fn await_start(&self) -> Work {
        let Steps { state, stack, release, point, .. } = *self;
        if planted_bugs::is_active(Bug::ClientsHeldForEver) {
            return Work::Wait(None);
        }
        let is_update = point.restores.is_none();
        let mut members = self.list_services(point.list_members());
        members.retain(|service| !state.is_stopped(service) || service.stop.is_some());
        let has_stop = members
            .iter()
            .any(|service| service.stop.is_some() && !point.writers.contains(&*service.name.service));
        if release.outcome == ReleaseOutcome::Failed
            || (is_update && super::returns::find_obstacle(state, stack, point).is_some())
            || (!is_update && has_stop)
        {
            return self.propose(PointNews::Admitted);
        }
        members.retain(|service| point.interrupts(&service.name.service) && service.stop.is_none());
        let is_ready = members.iter().all(|service| self.is_ready(service));
        // The migration goes on after a start, or when its node is back. Until then nobody could be served,
        // and an admission would only end the way back.
        let is_interrupted = has_stop || find_lost_task(state, stack, point).is_some();
        if is_update && (self.is_application_stopped() || (is_interrupted && !is_ready)) {
            return Work::Wait(None);
        }
        let deadline = self.find_last_attempt().plus(MAX_STARTING_TIME);
        let admission = if is_ready { self.find_trial_end(&members).min(deadline) } else { deadline };
        if admission <= self.now {
            return self.propose(PointNews::Admitted);
        }
        Work::Wait(Some(admission))
    }

    /// Returns whether a person has stopped the changed services, or one of them that clients connect to.
    fn is_application_stopped(&self) -> bool {
        let changed = self.list_services(self.point.services.keys());
        let stopped = Vec::from_iter(changed.iter().filter(|service| service.stop.is_some()));
        !stopped.is_empty()
            && (stopped.len() == changed.len() || stopped.iter().any(|own| is_entry(&own.spec)))
    }

    /// Returns the time since which the new versions have been able to start. A stop, or a node that is down,
    /// must not use up their time.
    fn find_last_attempt(&self) -> Timestamp {
        let Steps { state, point, now, .. } = *self;
        let services = self.list_services(point.services.keys().chain(&point.dependencies));
        let starts = services.iter().filter(|service| service.stop.is_none()).filter_map(|service| {
            let tasks = || state.tasks_of(service.id);
            tasks().find(|task| state.precedes_stop(task))?;
            let later = tasks().filter(|task| !state.precedes_stop(task)).map(|task| task.created).min();
            // The orchestrator has yet to create the tasks of a service that is started again.
            later.or_else(|| is_server(state, service).then_some(now))
        });
        let tasks = services.iter().flat_map(|service| state.tasks_of(service.id));
        let returns = tasks.filter_map(|task| state.node(task.node?)).map(|node| node.status.since);
        starts.chain(returns).fold(point.since, Ord::max)
    }

    /// Returns the time until which services that are ready still go without clients. A service without a
    /// port is ready at its start, before its migration. If no client and no writer waits for the admission,
    /// it costs nothing to keep the way back open while the new tasks are monitored.
    fn find_trial_end(&self, members: &[&Service]) -> Timestamp {
        let Steps { state, point, now, .. } = *self;
        if point.restores.is_some()
            || !point.writers.is_empty()
            || members.iter().any(|own| is_entry(&own.spec))
        {
            return now;
        }
        let ends = members.iter().filter_map(|service| {
            let tasks = state.tasks_of(service.id).filter(|task| task.is_wanted() && task.is_listening());
            Some(tasks.filter_map(|task| task.status.running).min()?.plus(service.spec.update.monitor))
        });
        ends.max().unwrap_or(now)
    }

    /// Returns whether a service has done its migration, or can serve clients.
    fn is_ready(&self, service: &Service) -> bool {
        if service.spec.has_runs() || service.skips_run() {
            return true;
        }
        if is_one_shot(self.state, service) {
            return !self.state.awaits_verdict(service);
        }
        let mut tasks = self.state.tasks_of(service.id).filter(|task| !self.state.precedes_stop(task));
        service.spec.mode == Mode::Replicated { replicas: 0 }
            || tasks.any(|task| match task.status.state {
                TaskState::Running => task.desired == DesiredState::Running && task.is_listening(),
                // A service may run once, although nothing waits for that.
                TaskState::Complete => !service.spec.always_restarts(),
                _ => false,
            })
    }
}

/// Returns whether a volume is being moved or restored, or a host path through its stand-in.
pub(super) fn is_busy(state: &State, data: &DataId) -> bool {
    match data {
        DataId::Volume(name) => {
            state.volume(name).is_some_and(|volume| volume.moving.is_some() || volume.hold.is_some())
        }
        DataId::Path(_) => state
            .list_held_stand_ins()
            .any(|volume| state.is_same_data(&DataId::Volume(volume.name.clone()), data)),
    }
}
