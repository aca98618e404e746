//! Simulated cluster without processes: the state, a replica of it, simulated agents, and the leader's loops,
//! run step by step.

mod agent;
mod invariants;
mod points;
mod single_writer;
pub mod spec;

pub use agent::Agent;

use invariants::Invariants;
use std::collections::BTreeMap;
use wharf_leader::{
    orchestrator::{Limits, ReconcileQueue, Scope, reconcile},
    releases::create_undo,
    scheduler::schedule,
};
use wharf_model::{
    NodeDescription, NodeDevice, NodeState, Platform, ServiceName, ServiceSpec, Slot, StackSpec, Task,
    TaskState,
    ids::{NodeId, RequestId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope, TaskReport},
    event::Event,
    state::{Outcome, RecoveryController, Rejection, Reply, State},
};

/// Number of commands between two checks of the state's own invariants, which rebuild all indexes.
const STATE_CHECK_INTERVAL: usize = 4;

/// State of a simulated cluster.
pub struct World {
    pub state: State,
    /// Second state that executes the same commands; tests replace it by a restored snapshot.
    pub replica: State,
    pub log: Vec<Envelope>,
    pub now: Timestamp,
    pub agents: BTreeMap<NodeId, Agent>,
    pub queue: ReconcileQueue,
    /// Time at which the scheduler has asked to run again.
    pub next_scheduling: Option<Timestamp>,
    pub limits: Limits,
    /// Tasks of `failing…` and `missing…` images fail.
    pub failing: bool,
    /// Reports that tests may deliver again.
    pub delivered_reports: Vec<TaskReport>,
    invariants: Invariants,
    /// Number of clients' requests, from which their ids are derived.
    requests: u128,
}

impl World {
    pub fn new() -> Self {
        World {
            state: State::default(),
            replica: State::default(),
            log: Vec::new(),
            now: Timestamp(1_000_000),
            agents: BTreeMap::new(),
            queue: ReconcileQueue::with_all_services(),
            next_scheduling: None,
            limits: Limits::default(),
            failing: true,
            delivered_reports: Vec::new(),
            invariants: Invariants::default(),
            requests: 0,
        }
    }

    /// Returns a cluster of ready nodes at feature level 1, for tests of upgrades and of replay.
    pub fn with_nodes(count: usize) -> Self {
        let mut world = World::new();
        for _ in 0..count {
            // Four CPUs and 1,000 bytes of memory, so that tests can reserve parts of it with small numbers.
            world.add_node(4_000_000_000, 1_000);
        }
        world
    }

    /// Returns a cluster of ready nodes at the newest feature level.
    pub fn at_newest_level(count: usize) -> Self {
        let mut world = World::with_nodes(count);
        world.propose(Command::RaiseLevel { to: Level::NEWEST }).expect("the level is higher");
        world
    }

    /// Adds a ready node. From feature level 4 on, it has a device that one task can use.
    pub fn add_node(&mut self, nano_cpus: u64, memory: u64) -> NodeId {
        let device = NodeDevice { name: "x.org/d=0".into(), aliases: Vec::new(), tasks: 1 };
        let description = NodeDescription {
            hostname: format!("node-{}", self.agents.len() + 1),
            platform: Platform { os: "linux".into(), architecture: "amd64".into() },
            nano_cpus,
            memory,
            runtimes: vec!["wharf".into()],
            devices: if self.state.level() < Level::FOURTH { Vec::new() } else { vec![device] },
            ..NodeDescription::default()
        };
        let Ok(Reply::Node(id)) = self.propose(Command::RegisterNode { description }) else {
            panic!("the node was not registered")
        };
        self.agents.insert(id, Agent::new(id));
        self.set_node(id, NodeState::Ready);
        id
    }

    /// Sets the state of a node as a leader does. Its agent is not affected.
    pub fn set_node(&mut self, id: NodeId, to: NodeState) {
        let nodes = vec![(id, to, String::new())];
        self.propose(Command::SetNodeStates { nodes }).expect("always accepted");
    }

    /// Returns the node with this index, in the order of their creation.
    pub fn node(&self, index: usize) -> NodeId {
        *self.agents.keys().nth(index).expect("the node exists")
    }

    /// Disconnects the node's agent and declares the node down.
    pub fn lose_node(&mut self, id: NodeId) {
        self.agents.get_mut(&id).expect("the node exists").connected = false;
        self.set_node(id, NodeState::Down);
    }

    /// Reconnects the node's agent and declares the node ready.
    pub fn return_node(&mut self, id: NodeId) {
        self.agents.get_mut(&id).expect("the node exists").connected = true;
        self.set_node(id, NodeState::Ready);
    }

    /// Executes a command on both states and checks the invariants.
    pub fn propose(&mut self, command: Command) -> Outcome {
        self.execute(Envelope { at: self.now, request: None, command, audit: None })
    }

    /// Returns the command that a leader proposes for a client's request. It plans an undo itself.
    pub fn prepare(&self, command: Command) -> Result<Command, Rejection> {
        match command {
            Command::UndoRollout { service, to } => create_undo(&self.state, &service, to),
            other => Ok(other),
        }
    }

    /// Executes a client's command and its retry, which must not change the state.
    pub fn request(&mut self, command: Command) -> Outcome {
        let command = self.prepare(command)?;
        self.requests += 1;
        let request = Some(RequestId(self.requests));
        let envelope = Envelope { at: self.now, request, command, audit: None };
        let first = self.execute(envelope.clone());
        let events = self.state.clone().execute(&envelope).1;
        assert_eq!(events, [], "the retry has no effect");
        let retry = self.execute(envelope);
        assert_eq!(first, retry, "the retry returns the first outcome");
        first
    }

    fn execute(&mut self, envelope: Envelope) -> Outcome {
        let (outcome, events) = self.state.execute(&envelope);
        let (replica_outcome, replica_events) = self.replica.execute(&envelope);
        assert_eq!((&outcome, &events), (&replica_outcome, &replica_events), "replicas are identical");
        self.log.push(envelope);
        for event in &events {
            self.queue.add_event(&self.state, event);
            if let Event::NodeRemoved { node } = event {
                self.agents.remove(node);
            }
        }
        if self.log.len().is_multiple_of(STATE_CHECK_INTERVAL) {
            assert_eq!(self.state.check_invariants(), Ok(()));
        }
        self.invariants.check(&self.state, &events, &self.agents);
        outcome
    }

    /// Reports that the node, if connected, has deleted the volumes that are being removed.
    pub fn delete_volumes(&mut self, node: NodeId) {
        if self.agents[&node].connected {
            let removing = self.state.volumes().filter(|volume| volume.removing);
            let names = removing.map(|volume| volume.name.to_string()).collect();
            self.propose(Command::ForgetVolumes { node, names }).expect("always accepted");
        }
    }

    /// Recovers the cluster from a backup. The agents keep their running tasks.
    pub fn restore_backup(&mut self, backup: State) {
        let controller = RecoveryController::New { name: "new".to_owned(), address: "new:7400".to_owned() };
        self.state = backup;
        self.state.recover_with(&controller, self.now).expect("a new controller is accepted");
        self.recreate_replica();
        for agent in self.agents.values_mut() {
            agent.receive_assignment(&self.state);
            agent.outbox.clear();
        }
        self.queue = ReconcileQueue::with_all_services();
        self.invariants = Invariants::default();
    }

    /// Checks that a snapshot contains the complete state. Replaces the replica by one that is restored from
    /// it.
    pub fn recreate_replica(&mut self) {
        // At feature level 1, a snapshot contains the state as a single value.
        if self.state.level().is_first() {
            let snapshot = serde_json::to_vec(&self.state).expect("a state can be serialized");
            self.replica = serde_json::from_slice(&snapshot).expect("and deserialized");
        } else {
            self.replica = State::default();
            for item in self.state.snapshot_items() {
                let bytes = serde_json::to_vec(&item).expect("an item can be serialized");
                self.replica.restore_item(serde_json::from_slice(&bytes).expect("and deserialized"));
            }
        }
        assert_eq!(self.replica, self.state, "the snapshot is complete");
    }

    /// Applies a stack with the given services. The stack's other services are removed.
    pub fn apply(&mut self, stack: &str, services: Vec<(&str, ServiceSpec)>) -> Outcome {
        let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
        let spec = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
        self.request(Command::ApplyStack { spec, expected_version: None })
    }

    /// Runs the orchestrators and the scheduler once. Returns false if they proposed no commands.
    pub fn run_leader(&mut self) -> bool {
        let scope = self.queue.take_scope(&self.state, self.now);
        let orchestrated = self.orchestrate(&scope);
        self.schedule() || orchestrated
    }

    pub fn orchestrate(&mut self, scope: &Scope) -> bool {
        let changes = reconcile(&self.state, scope, self.now, &self.limits);
        changes.queue_later_reconciliations(&mut self.queue);
        let has_commands = !changes.commands.is_empty();
        for command in changes.commands {
            self.propose(command).expect("orchestrators propose valid commands");
        }
        has_commands
    }

    pub fn schedule(&mut self) -> bool {
        let decisions = schedule(&self.state, self.now);
        self.next_scheduling = decisions.next_check;
        let commands = decisions.commands();
        let has_commands = !commands.is_empty();
        for command in commands {
            self.propose(command).expect("always accepted");
        }
        for (task, node) in decisions.placed {
            let placed = self.state.task(task).and_then(|task| task.node);
            assert_eq!(placed, Some(node), "the placement is accepted");
        }
        has_commands
    }

    /// Lets every agent receive its assignment and advance its tasks once. Returns false if no task changed.
    pub fn run_agents(&mut self) -> bool {
        let mut changed = false;
        for agent in self.agents.values_mut() {
            agent.receive_assignment(&self.state);
            changed |= agent.step(self.now, self.failing);
        }
        self.invariants.check(&self.state, &[], &self.agents);
        changed
    }

    /// Delivers all reports of connected agents. Returns false if there are none.
    pub fn deliver_reports(&mut self) -> bool {
        let mut reports = Vec::new();
        for agent in self.agents.values_mut().filter(|agent| agent.connected) {
            reports.append(&mut agent.outbox);
        }
        if reports.is_empty() {
            return false;
        }
        self.delivered_reports.extend(reports.iter().cloned());
        self.propose(Command::ReportTasks { reports }).expect("always accepted");
        true
    }

    /// Runs the leader and the agents once and delivers reports, without advancing the time. Returns false if
    /// nothing happened.
    pub fn run_round(&mut self) -> bool {
        let has_proposed = self.run_leader();
        let has_changed = self.run_agents();
        let has_delivered = self.deliver_reports();
        let has_advanced = self.advance_points();
        has_proposed || has_changed || has_delivered || has_advanced
    }

    /// Runs rounds until nothing happens, and advances the time to each wake-up up to `until`.
    pub fn run_until(&mut self, until: Timestamp) {
        for _ in 0..20_000 {
            if self.run_round() {
                continue;
            }
            let wakes = self
                .queue
                .next_wake()
                .into_iter()
                .chain(self.next_scheduling)
                .chain(self.find_point_deadline());
            match wakes.min().filter(|wake| *wake <= until) {
                Some(wake) => self.now = self.now.max(wake),
                None => return,
            }
        }
        panic!(
            "the cluster does not become idle: {:#?}",
            reconcile(&self.state, &Scope::All, self.now, &self.limits)
        );
    }

    /// Runs the cluster for a simulated time.
    pub fn run_for(&mut self, millis: u64) {
        let until = self.now.plus_millis(millis);
        self.run_until(until);
        self.now = until;
    }

    /// Runs until no work and no wake-up remain, however late they are.
    pub fn run_until_idle(&mut self) {
        self.run_until(Timestamp(u64::MAX / 2));
    }

    pub fn service(&self, name: &str) -> &wharf_model::Service {
        let name: ServiceName = name.parse().expect("stack/service");
        self.state.service_named(&name).expect("the service exists")
    }

    /// Returns the reasons why tasks of the service have no node.
    pub fn unplaced_reason(&self, name: &str) -> String {
        self.service(name).unplaced.values().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    pub fn tasks(&self, name: &str) -> Vec<Task> {
        self.state.tasks_of(self.service(name).id).map(|task| (**task).clone()).collect()
    }

    /// Returns the running tasks that are to keep running.
    pub fn running(&self, name: &str) -> Vec<Task> {
        let runs = |task: &Task| task.is_wanted() && task.status.state == TaskState::Running;
        self.tasks(name).into_iter().filter(runs).collect()
    }

    pub fn running_images(&self, name: &str) -> Vec<String> {
        let image = |task: &Task| {
            self.state.template_of(task).expect("templates in use are kept").container.image.clone()
        };
        self.running(name).iter().map(image).collect()
    }

    /// Returns the numbers of the slots with a running task, in order.
    pub fn running_slots(&self, name: &str) -> Vec<u32> {
        let number = |task: Task| match task.slot {
            Slot::Replica(number) => number,
            Slot::Node(node) => u32::try_from(node.0).expect("test nodes have small IDs"),
        };
        self.running(name).into_iter().map(number).collect()
    }
}
