//! Answers "why does it wait?" with a [`Wait`], which is derived from the state, and never stored.
//!
//! A task passes two gates. It gets a node when the tasks of its template version wait for nothing
//! ([`State::find_service_wait`]), and it starts when it waits for nothing itself
//! ([`State::find_task_wait`]). [`Wait::awaited_service`] leads to the next link of a chain. Decisions read
//! the value, and `text` puts it into words for users.

mod obstacles;
mod text;

pub use obstacles::{NodeAbsence, Obstacle, StrandedVolume};

use super::{State, dependency, needs};
use std::collections::BTreeSet;
use wharf_model::{
    Condition, DesiredState, Distance, Node, Service, Task,
    ids::ServiceId,
    planted_bugs::{self, Bug},
};

/// What a task, or all new tasks of a service, wait for. Only the scheduler finds `PathReport`, `Room` and
/// `PortNode`, because they depend on the placements that it is making.
#[derive(Clone, Copy, Debug)]
pub enum Wait<'a> {
    /// A service of `depends_on`.
    Dependency(&'a Service, Unmet<'a>),
    /// The creation of the service of `depends_on` that has this name.
    MissingService(&'a str),
    /// Tasks of another version, which are about to replace the waiting ones.
    Replacement {
        /// True if a rollback replaces them, and false if the current version of a job does.
        is_rollback: bool,
    },
    /// A needed service that sleeps or wakes.
    Sleeper(&'a Service),
    /// The first node of a service that the tasks must be near.
    Neighbour(&'a Service),
    /// The task that runs the steps of `pre_start`.
    PreStart(&'a Task),
    /// The end of a task that has the same slot, or writes to the same data.
    Task(&'a Task),
    /// The restore point of the release.
    Point,
    /// A node's report of what this host path is.
    PathReport(&'a str),
    /// The resources of tasks that stop.
    Room {
        /// True if those tasks are preempted, and false if they are the previous ones of the same slots.
        is_preempted: bool,
    },
    /// The return of the only node on which this other service can have its ports at an address.
    PortNode(&'a Node, &'a Service),
    /// A node that fits. The scheduler has rejected all, so this holds nothing back by itself.
    Node {
        /// Reason that the scheduler has recorded, for users.
        reason: &'a str,
        /// Cause for which a further node would not help.
        obstacle: Option<Obstacle<'a>>,
    },
}

/// What a service of `depends_on` has yet to do.
#[derive(Clone, Copy, Debug)]
pub enum Unmet<'a> {
    /// Meet this condition. Nothing is known that prevents it.
    Condition(Condition),
    /// End its update, and meet the condition.
    Updating(Condition),
    /// Meet the condition, but it is stopped.
    Stopped(Condition),
    /// Meet the condition, but its update has failed and is paused.
    Paused(Condition),
    /// Meet the condition, but this task has failed, and has no successor.
    Failed(Condition, &'a Task),
    /// End its rollback.
    Rollback,
    /// End the run of a version that was replaced.
    ReplacedRun,
}

impl Wait<'_> {
    /// Returns the service that has to make progress, if there is one.
    #[must_use]
    pub fn awaited_service(&self) -> Option<ServiceId> {
        match self {
            Wait::Dependency(other, _) | Wait::Sleeper(other) | Wait::Neighbour(other) => Some(other.id),
            Wait::PreStart(task) | Wait::Task(task) => Some(task.service),
            Wait::MissingService(_)
            | Wait::Replacement { .. }
            | Wait::Point
            | Wait::PathReport(_)
            | Wait::Room { .. }
            | Wait::PortNode(..)
            | Wait::Node { .. } => None,
        }
    }
}

impl State {
    /// Returns what the tasks of a template version wait for before they get a node. This visits the tasks of
    /// several services, so do not call it for each task.
    #[must_use]
    pub fn find_service_wait<'a>(&'a self, service: &'a Service, version: u64) -> Option<Wait<'a>> {
        dependency::find_wait_of_run(self, service, version)
            .or_else(|| dependency::find_unmet_for_first_tasks(self, service, version))
            .or_else(|| needs::find_awaited_sleeper(self, service).map(Wait::Sleeper))
            .or_else(|| self.find_awaited_neighbour(service, version).map(Wait::Neighbour))
            .or_else(|| self.find_pre_start_task(service, version).map(Wait::PreStart))
    }

    /// Returns what a task that is only being prepared waits for before it may start.
    #[must_use]
    pub fn find_task_wait(&self, task: &Task) -> Option<Wait<'_>> {
        if !task.is_wanted() || task.desired != DesiredState::Ready {
            return None;
        }
        if let Some(other) = self.find_blocking_task(task.into()) {
            return Some(Wait::Task(other));
        }
        let is_held_back = self.is_held_back(self.service(task.service)?, task.template_version);
        (is_held_back || planted_bugs::is_active(Bug::PointAwaitedInVain)).then_some(Wait::Point)
    }

    /// Returns the result of [`State::find_service_wait`] if the scheduler has recorded that the tasks of
    /// this version wait. That spares the search for all other versions.
    #[must_use]
    pub fn find_recorded_wait<'a>(&'a self, service: &'a Service, version: u64) -> Option<Wait<'a>> {
        if service.waits.contains(&version) { self.find_service_wait(service, version) } else { None }
    }

    /// Returns what a task waits for, at whichever gate it is. This may visit all nodes.
    #[must_use]
    pub fn find_wait<'a>(&'a self, task: &'a Task) -> Option<Wait<'a>> {
        if task.node.is_some() || !task.is_wanted() {
            return self.find_task_wait(task);
        }
        let service = self.service(task.service)?;
        if service.waits.contains(&task.template_version) {
            return self.find_service_wait(service, task.template_version);
        }
        let reason: &str = service.unplaced.get(&task.template_version)?;
        Some(Wait::Node { reason, obstacle: obstacles::find_obstacle(self, task) })
    }

    /// Returns whether a successor of `service` waits for the data of another service, whose successors wait
    /// for its own, also through further services. None of them starts before all old tasks of a service have
    /// stopped, so these cannot go one by one.
    #[must_use]
    pub fn is_swapping_data(&self, service: &Service) -> bool {
        (service.may_leave_data() && self.is_in_cycle(service, |wait| matches!(wait, Wait::Task(_))))
            || planted_bugs::is_active(Bug::CycleInvented)
    }

    /// Returns whether a chain of waits that all `count` leads through other services back to `first`.
    fn is_in_cycle(&self, first: &Service, count: impl Fn(&Wait<'_>) -> bool) -> bool {
        let mut awaited = BTreeSet::new();
        let mut open = vec![first.id];
        while let Some(service) = open.pop().and_then(|id| self.service(id)) {
            let unplaced =
                service.waits.iter().filter_map(|version| self.find_service_wait(service, *version));
            let placed = self.tasks_of(service.id).filter(|task| task.node.is_some());
            let waits = unplaced.chain(placed.filter_map(|task| self.find_task_wait(task)));
            let others = waits.filter(&count).filter_map(|wait| wait.awaited_service());
            open.extend(others.filter(|other| *other != service.id && awaited.insert(*other)));
        }
        awaited.contains(&first.id)
    }

    /// Returns a service that the tasks of a template version must be near, and that has no node yet.
    fn find_awaited_neighbour(&self, service: &Service, version: u64) -> Option<&Service> {
        let rules = service.templates.get(&version)?.spec.placement.affinities.iter();
        let near = rules.filter(|rule| rule.requires(Distance::Near));
        near.filter_map(|rule| self.find_neighbour(service, rule)).find(|other| {
            self.awaits_first_node(other) || planted_bugs::is_active(Bug::NeighbourAwaitedInVain)
        })
    }

    /// Returns whether a service has tasks that wait for a node, and no task that has one.
    pub fn awaits_first_node(&self, service: &Service) -> bool {
        let has_unplaced = |version: &u64| self.unplaced_tasks_of(service.id, *version).next().is_some();
        service.templates.keys().any(has_unplaced) && !self.has_placed_task(service)
    }
}
