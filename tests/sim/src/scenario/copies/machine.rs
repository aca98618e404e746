//! A machine: its agent, which reads the leader's state once in each tick, and its containers.

use super::{VOLUMES, disk::Disk, find_time, unit::Unit};
use crate::program::Program;
use std::{collections::BTreeMap, sync::Arc};
use wharf_leader::standby::{Planner, is_home, stays_plain};
use wharf_model::{
    DeletedVolumeReport, DesiredState, Exit, NodeDescription, Platform, Task, TaskState,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_replicated::{
    command::{Command, TaskReport},
    state::State,
};

/// Number of ticks for which a one-off container runs.
const RUN_TICKS: u64 = 6;
/// Number of the passes that each unit can make in one tick.
const PASSES: usize = 2;
/// Number of ticks after which a job completes, and a broken program fails.
const PROGRAM_TICKS: u64 = 2;

#[derive(Debug)]
struct Container {
    state: TaskState,
    volumes: Vec<&'static str>,
    /// Tick in which a one-off container ends.
    end: Option<u64>,
    program: Program,
    /// Tick in which the program has started.
    started: u64,
    /// `None` unless the program has ended by itself.
    exit_code: Option<i32>,
    /// True if a downgraded agent has started it, which knows only plain volumes.
    ignores_stores: bool,
}

impl Container {
    fn new(state: &State, task: &Task, tick: u64) -> Self {
        let template = state.template_of(task);
        let mut volumes = VOLUMES.to_vec();
        volumes.retain(|name| {
            template.is_some_and(|template| template.container.volume_names().any(|used| used == *name))
        });
        let is_run = state.service(task.service).is_some_and(|service| service.spec.run.is_some());
        // A restored state has tasks whose containers are gone.
        let has_ended = task.status.state >= TaskState::Running;
        Container {
            state: if has_ended { TaskState::Failed } else { TaskState::Preparing },
            volumes,
            end: is_run.then_some(tick + RUN_TICKS),
            program: template.map(|template| Program::of(&template.container)).unwrap_or_default(),
            started: tick,
            exit_code: None,
            ignores_stores: false,
        }
    }

    /// Returns the exit code of a running program, if it ends by itself in this tick.
    fn find_exit_code(&self, tick: u64) -> Option<i32> {
        let is_due = self.started + PROGRAM_TICKS <= tick;
        match self.program {
            Program::Job => is_due.then_some(0),
            Program::Broken => is_due.then_some(1),
            Program::Server | Program::Flaky => self.end.filter(|end| *end <= tick).and(Some(0)),
        }
    }

    fn has_mounted(&self) -> bool {
        matches!(self.state, TaskState::Ready | TaskState::Running)
    }
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) id: NodeId,
    hostname: String,
    pub(super) disk: Disk,
    /// Earlier state of the disk, to which it may be reverted.
    pub(super) saved_disk: Disk,
    /// The agent's memory, by unit.
    pub(super) units: BTreeMap<Arc<str>, Unit>,
    containers: BTreeMap<TaskId, Container>,
    pub(super) is_off: bool,
    pub(super) is_isolated: bool,
    pub(super) is_downgraded: bool,
    /// Last tick in which the leader has heard of it.
    pub(super) heard: u64,
}

impl Machine {
    pub(super) fn new(hostname: String) -> Self {
        Machine { hostname, ..Machine::default() }
    }

    pub(super) fn describe(&self) -> NodeDescription {
        NodeDescription {
            hostname: self.hostname.clone(),
            platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
            nano_cpus: 4_000_000_000,
            memory: 1 << 30,
            runtimes: vec!["wharf".to_owned()],
            has_directories: !self.is_downgraded,
            keeps_standbys: !self.is_downgraded,
            ..NodeDescription::default()
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.is_off && !self.is_isolated
    }

    /// Returns whether a task could start here with the data of a volume.
    pub(super) fn offers(&self, state: &State, name: &'static str, now: Timestamp) -> bool {
        self.is_connected() && self.disk.has_data(name) && self.admits(state, name, now)
    }

    /// Returns whether the agent lets a task start with a volume.
    fn admits(&self, state: &State, name: &str, now: Timestamp) -> bool {
        if self.units.values().any(|unit| unit.has_closed(name)) {
            return false;
        }
        if let Some(id) = self.disk.markers.get(name) {
            return self.units.get(id).is_some_and(|unit| unit.admits(&self.disk, name, now));
        }
        state.volume(name).is_none_or(|volume| {
            let needs_unit = volume.standby.is_some() || state.find_standby_writer(volume).is_some();
            let has_vanished = state.expects_data_on(volume, self.id) && !self.disk.has_data(name);
            !has_vanished && (!needs_unit || (is_home(state, self.id, name) && stays_plain(state, volume)))
        })
    }

    pub(super) fn list_running_tasks(&self) -> Vec<TaskId> {
        let running = self.containers.iter().filter(|(_, container)| container.state == TaskState::Running);
        running.map(|(id, _)| *id).collect()
    }

    pub(super) fn has_run(&self) -> bool {
        self.containers.values().any(|container| container.end.is_some() && !container.state.is_final())
    }

    pub(super) fn switch_off(&mut self) {
        self.is_off = true;
        for container in self.containers.values_mut().filter(|container| container.has_mounted()) {
            container.state = TaskState::Failed;
        }
    }

    pub(super) fn switch_on(&mut self, now: Timestamp) {
        if std::mem::take(&mut self.is_off) {
            let records = self.disk.records.iter();
            self.units = records.map(|(id, record)| (id.clone(), Unit::load(id, record, now))).collect();
        }
    }

    /// Returns the tasks that have mounted a volume, with its name.
    pub(super) fn list_users(&self) -> Vec<(TaskId, &'static str)> {
        let mounting = self.containers.iter().filter(|(_, container)| container.has_mounted());
        mounting.flat_map(|(id, container)| container.volumes.iter().map(move |name| (*id, *name))).collect()
    }

    /// Returns the volumes of the running containers, and whether these ignore the stores.
    pub(super) fn list_open_volumes(&self) -> Vec<(&'static str, bool)> {
        let mut open = Vec::new();
        for container in self.containers.values().filter(|container| container.state == TaskState::Running) {
            open.extend(container.volumes.iter().map(|name| (*name, container.ignores_stores)));
        }
        open
    }

    /// Deletes the volumes that the leader names. Returns the commands that follow from the agent's reports.
    pub(super) fn report_volumes(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        let node = self.id;
        let Some(known) = state.node(node) else { return Vec::new() };
        let mut names = Vec::new();
        for name in VOLUMES {
            let is_removed =
                state.volume(name).is_some_and(|volume| volume.removing && volume.data.is_on(node));
            if let Some(record) = state.find_requested_custody(node, name)
                && !self.disk.keep_deleted(name, record.id)
            {
                continue;
            }
            if !known.volumes.to_delete.contains_key(name) {
                state.list_returns(&name.into()).for_each(|record| self.disk.undelete(record.id));
            }
            match known.volumes.to_delete.get(name) {
                None if !is_removed => continue,
                // A move that fails has copied nothing.
                Some(Some(_)) => {}
                _ => self.disk.delete(name, known.volumes.keeps_snapshots.contains(name)),
            }
            names.push(name.to_owned());
        }
        let mut commands =
            Vec::from_iter((!names.is_empty()).then_some(Command::ForgetVolumes { node, names }));
        let held = VOLUMES.into_iter().filter(|name| self.disk.has_data(name)).map(str::to_owned);
        commands.push(Command::ReportVolumes { node, held: Some(held.collect()) });
        let deleted = self.disk.deleted.iter().map(|(id, (name, _))| DeletedVolumeReport {
            id: *id,
            name: (*name).to_owned(),
            is_evicted: false,
        });
        commands.push(Command::ReportDeletedVolumes {
            node,
            volumes: (!self.is_downgraded).then(|| deleted.collect()),
        });
        if !self.is_downgraded {
            let in_units = self.units.values().flat_map(|unit| unit.list_copies(&self.disk, now));
            let mut copies = BTreeMap::<Arc<str>, Vec<_>>::new();
            for (name, copy) in in_units.chain(self.disk.list_copies()) {
                copies.entry(name.into()).or_default().push(copy);
            }
            commands.push(Command::ReportVolumeCopies { node, copies });
        }
        commands
    }

    /// Exchanges reports and orders with the leader if that is possible, and then follows the orders.
    pub(super) fn sync_standbys(&mut self, state: &State, planner: &mut Planner, now: Timestamp) {
        if self.is_off || self.is_downgraded {
            return;
        }
        if self.is_connected() {
            self.fetch_orders(state, planner, now);
        }
        let users = self.list_users();
        for _ in 0..PASSES {
            self.units.values_mut().for_each(|unit| unit.take_steps(&mut self.disk, &users, now));
            self.units.retain(|id, _| self.disk.records.contains_key(id));
        }
    }

    /// Starts and ends containers. Returns the reports about them.
    pub(super) fn run_containers(&mut self, state: &State, tick: u64) -> Vec<TaskReport> {
        let (node, now) = (self.id, find_time(tick));
        for container in
            self.containers.values_mut().filter(|container| container.state == TaskState::Running)
        {
            let ids = container.volumes.iter().filter_map(|name| self.disk.markers.get(*name));
            if ids.filter_map(|id| self.units.get(id)).any(|unit| !unit.has_lease(&self.disk, now)) {
                container.state = TaskState::Failed;
            } else if let Some(code) = container.find_exit_code(tick) {
                container.state = if code == 0 { TaskState::Complete } else { TaskState::Failed };
                container.exit_code = Some(code);
            }
        }
        let mut reports = Vec::new();
        if !self.is_connected() {
            return reports;
        }
        let load = state.load(node);
        self.containers.retain(|task, _| load.tasks.contains(task));
        let admitted = VOLUMES.into_iter().filter(|name| self.is_downgraded || self.admits(state, name, now));
        let admitted = Vec::from_iter(admitted);
        for task in load.tasks.iter().filter_map(|id| state.task(*id)) {
            let container =
                self.containers.entry(task.id).or_insert_with(|| Container::new(state, task, tick));
            let is_admitted = container.state < TaskState::Running
                && container.volumes.iter().all(|name| admitted.contains(name));
            if task.desired > DesiredState::Running && !container.state.is_final() {
                container.state = TaskState::Shutdown;
            } else if is_admitted {
                let starts = task.desired == DesiredState::Running;
                container.state = if starts { TaskState::Running } else { TaskState::Ready };
                container.started = tick;
                container.ignores_stores = self.is_downgraded;
            }
            if task.status.state.may_become(container.state) {
                reports.push(TaskReport {
                    task: task.id,
                    node,
                    state: container.state,
                    at: now,
                    exit: container.exit_code.map(|code| Exit { code, oom_killed: false, signal: None }),
                    node_trouble: container.state == TaskState::Failed && container.exit_code.is_none(),
                    ..TaskReport::default()
                });
            }
        }
        reports
    }
}
