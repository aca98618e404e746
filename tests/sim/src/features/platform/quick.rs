//! A platform without Raft and sessions. State machine, orchestrators and scheduler are the real ones. Nodes
//! read their tasks from the state once a second.

mod control_plane;

use super::{LeaderView, NODES, Platform};
use crate::{
    checks::{Budgets, Checked, Releases, Runs, Swaps, check_batches, check_preemptions, check_replacements},
    features::{Climate, compose::is_never_healthy},
    program::Program,
    recording,
    rng::Rng,
    time::{Clock, MILLI, Micros, SECOND},
};
use std::{collections::BTreeMap, mem, sync::Arc};
use wharf_controller::{
    leader::decide::{Orchestrator, Scheduler},
    replica::{Batch, Change},
};
use wharf_model as model;
use wharf_model::{
    DesiredState, Exit, NodeDescription, NodeDevice, NodeState, Task, TaskState,
    ids::{NodeId, TaskId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope, TaskReport},
    event::Event,
    state::{Reply, State},
};

/// Label of a node on which starting tasks do not become healthy.
pub const STALLING_LABEL: &str = "stalls";

const CLOCK: Clock = Clock { offset_millis: 0, drift_ppm: 0 };
/// Time after which a silent node is down.
const NODE_TIMEOUT: Micros = 5 * SECOND;
/// Largest number of decisions of the orchestrators and the scheduler in one second.
const MAX_DECISIONS: usize = 8;

/// Task on a node.
#[derive(Debug)]
struct Container {
    state: TaskState,
    /// Time of its next step by itself.
    due: Micros,
    exit_code: Option<i32>,
    /// True if a restart of the machine has ended it.
    is_rebooted: bool,
}

#[derive(Debug, Default)]
struct Machine {
    containers: BTreeMap<TaskId, Container>,
    /// Beginning and end of the time in which it is silent.
    absence: Option<(Micros, Micros)>,
}

/// Cluster whose faults are lost and restarted nodes, killed containers and new leaders.
pub struct QuickCluster {
    state: Arc<State>,
    commands: u64,
    now: Micros,
    rng: Rng,
    climate: Climate,
    has_faults: bool,
    machines: BTreeMap<NodeId, Machine>,
    leadership: u64,
    orchestrator: Orchestrator,
    scheduler: Scheduler,
    /// Events that the other loops of the leader have not seen yet.
    events: Vec<Event>,
    /// Commands that are on their way. The state can change before they arrive.
    proposals: Vec<Command>,
    runs: Runs,
    releases: Releases,
    budgets: Budgets,
    checked: Checked,
}

fn is_stalled(state: &State, task: &Task) -> bool {
    task.node.and_then(|node| state.node(node)).is_some_and(|node| node.labels.contains_key(STALLING_LABEL))
}

impl Container {
    fn is_running(&self) -> bool {
        matches!(self.state, TaskState::Starting | TaskState::Running)
    }

    /// Takes the next step if it is due. Returns whether the program has started.
    fn advance(&mut self, state: &State, task: &Task, rng: &mut Rng, now: Micros) -> bool {
        let is_due = self.due <= now;
        match self.state {
            _ if self.state.is_final() => {}
            TaskState::Running if is_due => {
                self.state = if self.exit_code == Some(0) { TaskState::Complete } else { TaskState::Failed };
            }
            _ if task.desired > DesiredState::Running => {
                self.exit_code = self.is_running().then_some(crate::node::SIGTERM_EXIT_CODE);
                self.state = TaskState::Shutdown;
            }
            TaskState::Preparing | TaskState::Ready if is_due && task.desired == DesiredState::Running => {
                let container = state.template_of(task).map(|template| &template.container);
                self.state = TaskState::Starting;
                if container.is_some_and(|container| container.healthcheck.is_some()) {
                    self.due = now + rng.exponential(2 * SECOND);
                } else {
                    self.advance(state, task, rng, now);
                }
                return true;
            }
            TaskState::Preparing if is_due => self.state = TaskState::Ready,
            TaskState::Starting if is_due && !is_never_healthy(state, task) && !is_stalled(state, task) => {
                let program = state.template_of(task).map(|template| Program::of(&template.container));
                let exit = program.unwrap_or_default().draw_exit(rng, false);
                self.due = exit.map_or(Micros::MAX, |(delay, _)| now + delay);
                self.state = TaskState::Running;
                self.exit_code = exit.map(|(_, code)| code);
            }
            _ => {}
        }
        false
    }
}

impl QuickCluster {
    /// Creates a cluster at the newest level, without nodes.
    fn create_empty(seed: u64, climate: Climate) -> Self {
        let mut cluster = QuickCluster {
            state: Arc::default(),
            commands: 0,
            now: 0,
            rng: Rng::new(seed),
            climate,
            has_faults: true,
            machines: BTreeMap::new(),
            leadership: 1,
            orchestrator: Orchestrator::default(),
            scheduler: Scheduler::default(),
            events: Vec::new(),
            proposals: Vec::new(),
            runs: Runs::default(),
            releases: Releases::default(),
            budgets: Budgets::default(),
            checked: Ok(()),
        };
        let id = "simulated".to_owned();
        let tokens = BTreeMap::new();
        cluster.execute(Command::InitCluster { id, ca_cert: String::new(), ca_key: String::new(), tokens });
        cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
        cluster
    }

    /// Creates the cluster of a seed.
    ///
    /// # Panics
    /// If a node cannot join.
    #[must_use]
    pub fn new(seed: u64, climate: Climate) -> Self {
        let mut cluster = QuickCluster::create_empty(seed, climate);
        for index in 0..NODES {
            let description = NodeDescription {
                hostname: format!("node-{index}"),
                platform: model::Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
                nano_cpus: 4_000_000_000,
                memory: cluster.rng.pick([500, 1_000, 1_000]),
                runtimes: vec!["wharf".to_owned()],
                has_directories: true,
                runs_pre_start: true,
                devices: Vec::from_iter((index > 0).then(|| NodeDevice {
                    name: "nvidia.com/gpu=0".to_owned(),
                    aliases: Vec::new(),
                    tasks: 1,
                })),
                ..NodeDescription::default()
            };
            let Some(Reply::Node(node)) = cluster.execute(Command::RegisterNode { description }) else {
                panic!("node {index} cannot join");
            };
            cluster.machines.insert(node, Machine::default());
        }
        cluster
    }

    fn time(&self) -> Timestamp {
        CLOCK.wall_time(self.now)
    }

    fn record_check(&mut self, checked: Checked) {
        if self.checked.is_ok() {
            self.checked = checked;
        }
    }

    fn execute(&mut self, command: Command) -> Option<Reply> {
        let envelope = Envelope { at: self.time(), request: None, command, audit: None };
        let (outcome, events) = recording::execute(Arc::make_mut(&mut self.state), &envelope);
        for event in &events {
            self.orchestrator.observe(&self.state, event);
            self.scheduler.observe(&self.state, event);
        }
        let checked = self.runs.apply_events(&self.state, &events);
        let checked = checked.and(self.releases.apply_events(&self.state, &events));
        self.record_check(checked);
        self.commands += 1;
        self.events.extend(events);
        outcome.ok()
    }

    fn execute_all(&mut self, commands: Vec<Command>) {
        for command in commands {
            self.execute(command);
        }
    }

    /// Starts a random fault now and then. A healthy cluster only gets new leaders, as in an upgrade.
    fn start_fault(&mut self, elapsed: Micros) {
        if !self.has_faults || self.rng.exponential(self.climate.stretch(10) * SECOND) >= elapsed {
            return;
        }
        let kind = self.rng.index(4);
        let until = self.now + self.rng.exponential(20 * SECOND);
        if kind == 0 {
            (self.orchestrator, self.scheduler) = Default::default();
            self.leadership += 1;
        }
        let Some(machine) = self.machines.values_mut().nth(self.rng.index(NODES)) else { return };
        match kind {
            _ if self.climate == Climate::Healthy => {}
            1 => machine.absence = machine.absence.or(Some((self.now, until))),
            2 => machine.switch_off(self.now, until),
            3 => {
                let mut containers = machine.containers.values_mut();
                if let Some(container) = containers.rfind(|container| container.state == TaskState::Running) {
                    container.due = self.now;
                    container.exit_code = Some(1);
                }
            }
            _ => {}
        }
    }

    /// Lets the nodes take a step. Returns the commands of the dispatcher.
    fn run_nodes(&mut self) -> Vec<Command> {
        let state = &*self.state;
        let now = self.now;
        let at = self.time();
        let mut nodes = Vec::new();
        let mut reports = Vec::new();
        let mut checked = Ok(());
        for (node, machine) in &mut self.machines {
            machine.absence.take_if(|(_, until)| *until <= now);
            let is_lost = machine.absence.is_some_and(|(since, _)| since + NODE_TIMEOUT <= now);
            let wanted = if is_lost { NodeState::Down } else { NodeState::Ready };
            let is_known = state.node(*node).is_some_and(|known| known.status.state == wanted);
            if !is_known && (is_lost || machine.absence.is_none()) {
                nodes.push((*node, wanted, String::new()));
            }
            let Some(load) = state.find_load(*node) else { continue };
            if machine.absence.is_some() {
                continue;
            }
            machine.containers.retain(|task, _| load.tasks.contains(task));
            for task in load.tasks.iter().filter_map(|id| state.task(*id)) {
                let container = machine.containers.entry(task.id).or_insert_with(|| Container {
                    state: TaskState::Preparing,
                    due: now + self.rng.pick([0, 0, SECOND, 3 * SECOND]),
                    exit_code: None,
                    is_rebooted: false,
                });
                if container.advance(state, task, &mut self.rng, now) {
                    checked = checked.and(self.runs.check_container_start(task.id));
                }
                if container.state > task.status.state {
                    let code = if container.state.is_final() { container.exit_code } else { None };
                    reports.push(TaskReport {
                        task: task.id,
                        node: *node,
                        state: container.state,
                        at,
                        exit: code.map(|code| Exit { code, oom_killed: false, signal: None }),
                        node_trouble: container.is_rebooted,
                        never_started: container.state.is_final() && !self.runs.has_started(task.id),
                        ..TaskReport::default()
                    });
                }
            }
        }
        self.record_check(checked);
        let of_nodes = (!nodes.is_empty()).then_some(Command::SetNodeStates { nodes });
        of_nodes
            .into_iter()
            .chain((!reports.is_empty()).then_some(Command::ReportTasks { reports }))
            .collect()
    }

    fn check_budgets(&mut self, commands: &[Command]) {
        let now = self.time();
        let checked = self.budgets.check_decision(&self.state, commands, now, Swaps::Never);
        self.record_check(checked);
    }

    fn decide(&mut self) {
        let now = self.time();
        for _ in 0..MAX_DECISIONS {
            if self.orchestrator.is_due(now) {
                let commands = self.orchestrator.decide(&self.state, now);
                self.record_check(check_replacements(&self.state, &commands));
                self.record_check(check_batches(&self.state, &commands, now, Swaps::Never));
                self.check_budgets(&commands);
                self.execute_all(commands);
            }
            if self.scheduler.is_due(now) {
                let commands = self.scheduler.decide(&self.state, now);
                self.record_check(check_replacements(&self.state, &commands));
                self.record_check(check_preemptions(&self.state, &commands));
                self.check_budgets(&commands);
                self.execute_all(commands);
            }
        }
    }

    /// Returns the time until something happens by itself.
    fn find_idle_time(&self) -> Micros {
        let is_busy = |machine: &Machine| {
            let is_changing =
                |container: &Container| container.due < Micros::MAX || container.state != TaskState::Running;
            machine.absence.is_some() || machine.containers.values().any(is_changing)
        };
        let containers: usize = self.machines.values().map(|machine| machine.containers.len()).sum();
        let tasks: usize = self.state.loads().map(|(_, load)| load.tasks.len()).sum();
        if !self.proposals.is_empty() || containers != tasks || self.machines.values().any(is_busy) {
            return 0;
        }
        self.next_wake().map_or(Micros::MAX, |wake| wake.millis_since(self.time()) * MILLI)
    }

    fn next_wake(&self) -> Option<Timestamp> {
        self.orchestrator.next_wake().into_iter().chain(self.scheduler.next_wake()).min()
    }
}

impl Machine {
    fn switch_off(&mut self, now: Micros, until: Micros) {
        self.absence = Some((self.absence.map_or(now, |(since, _)| since), until));
        for container in self.containers.values_mut().filter(|container| container.is_running()) {
            container.state = TaskState::Failed;
            container.exit_code = None;
            container.is_rebooted = true;
        }
    }
}

impl Platform for QuickCluster {
    fn now(&self) -> Micros {
        self.now
    }

    fn read_state(&self) -> (Arc<State>, u64) {
        (self.state.clone(), self.commands)
    }

    fn advance(&mut self, longest: Micros) -> Checked {
        let elapsed = self.find_idle_time().min(longest).max(SECOND);
        self.now += elapsed;
        self.start_fault(elapsed);
        let reports = self.run_nodes();
        let proposals = mem::take(&mut self.proposals);
        self.execute_all(reports);
        self.execute_all(proposals);
        self.decide();
        mem::replace(&mut self.checked, Ok(()))
    }

    fn list_leaders(&mut self) -> Vec<LeaderView> {
        let batch = Batch { index: self.commands, events: mem::take(&mut self.events) };
        let changes = vec![Change::Batch(Arc::new(batch))];
        vec![LeaderView { number: self.leadership, state: self.state.clone(), changes, now: self.time() }]
    }

    fn propose(&mut self, _: u64, commands: Vec<Command>) {
        self.proposals.extend(commands);
    }

    fn request(&mut self, command: Command) {
        self.execute(command);
        self.decide();
    }

    fn has_answered(&self) -> bool {
        true
    }

    fn is_running(&self, task: TaskId) -> bool {
        self.machines.values().filter_map(|machine| machine.containers.get(&task)).any(Container::is_running)
    }

    fn has_started(&self, task: TaskId) -> bool {
        self.runs.has_started(task)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
        self.machines.values_mut().for_each(|machine| machine.absence = None);
    }

    fn switch_off(&mut self, node: NodeId) {
        if let Some(machine) = self.machines.get_mut(&node) {
            machine.switch_off(self.now, Micros::MAX);
        }
    }
}
