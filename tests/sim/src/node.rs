//! Simulated node. Its containers survive a restart of the agent, but not one of the machine. As in the real
//! agent, `wharf_agent::tasks::next_step` decides on the next step of each task.

mod database;

use super::{
    agent_disk::{AgentDisk, Write},
    net::Machine,
    node_task::{NodeTask, Work},
    session::Session,
    stream::StreamEnd,
    time::{Clock, MILLI, Micros},
    volumes::VolumeCopy,
    world::{Event, World, trace},
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wharf_agent::{
    controllers::reports::Reports,
    tasks::{
        next_step::{Observed, ObservedContainer},
        task::{Status, TaskAssignment},
    },
};
use wharf_model::{
    Exit, NodeDescription, TaskState,
    ids::{NodeId, RequestId, TaskId, Timestamp},
};
use wharf_proto::v1::Generation;

/// Exit code of a program that SIGTERM has ended.
pub const SIGTERM_EXIT_CODE: i32 = 143;

/// Timer or completed work of an agent.
#[derive(Clone, Copy, Debug)]
pub enum NodeEvent {
    /// Start the agent after a crash.
    Start,
    /// The machine, which shuts down, is switched off.
    SwitchOff,
    /// Open a session.
    StartSession,
    /// The time limit for the response to the first message on this stream has passed.
    HelloTimeout(u64),
    /// Send a heartbeat in the session on this stream.
    Heartbeat(u64),
    /// The stream of the session has ended.
    StreamEnded {
        /// Number of the stream.
        stream: u64,
        /// Reason of the end.
        reason: StreamEnd,
    },
    /// The database flush with this number is complete.
    Flushed(u64),
    /// Work for a task is complete.
    WorkDone {
        /// Task of the work.
        task: TaskId,
        /// Number of the work.
        number: u64,
    },
    /// The agent notices that the container of this task has ended.
    ExitNoticed(TaskId),
}

/// Work that continues after a flush.
#[derive(Debug)]
pub enum FlushPurpose {
    /// No work. The flush only makes earlier writes durable.
    Periodic,
    /// Apply a stored change of the assignment.
    Assignment,
    /// Clean up this task.
    Cleanup(TaskId),
}

/// Simulated container.
#[derive(Clone, Copy, Debug)]
pub struct Container {
    /// Unique number.
    pub number: u64,
    /// Exit code if it has ended.
    pub exit_code: Option<i32>,
    /// Set while its processes stand still.
    pub standstill: Option<Standstill>,
}

/// Reason why a container stands still.
#[derive(Clone, Copy, Debug)]
pub enum Standstill {
    /// It waits on its old node for the end of the move with this number.
    Departing(u64),
    /// It was restored on its new node.
    Arrived,
}

/// Running agent process.
pub struct Agent {
    /// Addresses of controllers. The first one is tried first.
    pub addresses: VecDeque<String>,
    /// Task reports that the controller has not acknowledged.
    pub reports: Reports,
    /// Generation of the applied assignment. The agent sends it to controllers as `held`.
    pub held: Generation,
    /// Tasks on the node.
    pub tasks: BTreeMap<TaskId, NodeTask>,
    /// Tasks whose next step must be determined.
    pub due_tasks: BTreeSet<TaskId>,
    /// Session, also while it is being opened.
    pub session: Option<Session>,
    /// Number of consecutive failed sessions.
    pub failed_sessions: u32,
    /// Number of consecutive redirects.
    pub redirects: u32,
    /// Numbers of the moves whose copies the agent must not store any more.
    pub cancelled_moves: BTreeSet<u64>,
    /// Flushes in progress by number, each with the number of writes that it covers.
    flushes: BTreeMap<u64, (usize, FlushPurpose)>,
}

/// Machine with an agent.
pub struct NodeMachine {
    /// Id of the node, once it has joined.
    pub id: Option<NodeId>,
    /// Idempotency key of the join request. It is stored on the disk, so that a repeated request registers
    /// the node only once.
    pub join_key: RequestId,
    /// Description of the node.
    pub description: NodeDescription,
    /// Clocks of the machine.
    pub clock: Clock,
    /// Number of starts and stops of the agent. Events of an earlier incarnation are ignored.
    pub incarnation: u64,
    /// Agent process if it runs.
    pub agent: Option<Agent>,
    /// Database of the agent.
    pub disk: AgentDisk,
    /// Containers by task.
    pub containers: BTreeMap<TaskId, Container>,
    /// Tasks with a prepared root file system and network.
    pub prepared: BTreeSet<TaskId>,
    /// Data of the volumes that move, by name.
    pub volumes: BTreeMap<String, VolumeCopy>,
    /// True after a restart of the machine until the agent gets its assignment. It starts no container until
    /// then, because other nodes may have its tasks by now.
    pub awaits_assignment: bool,
    /// Events that wait while the machine is paused, or `None` if it is not paused.
    pub paused_events: Option<Vec<Event>>,
}

impl NodeMachine {
    /// Returns the tasks whose containers run.
    pub fn running_tasks(&self) -> impl Iterator<Item = TaskId> {
        self.containers.iter().filter(|(_, container)| container.exit_code.is_none()).map(|(id, _)| *id)
    }

    /// Returns what a starting agent finds for `next_step`: stored tasks and statuses, containers, and
    /// prepared resources.
    fn observe_tasks(&self) -> BTreeMap<TaskId, Observed> {
        let data = self.disk.load();
        let mut observed: BTreeMap<TaskId, Observed> = BTreeMap::new();
        for id in data.tasks.keys() {
            observed.insert(*id, Observed::EMPTY);
        }
        for (id, status) in &data.statuses {
            observed.entry(*id).or_insert(Observed::EMPTY).state = Some(status.state);
        }
        for (id, container) in &self.containers {
            let task = observed.entry(*id).or_insert(Observed::EMPTY);
            task.has_leftovers = true;
            task.container = if container.exit_code.is_some() {
                ObservedContainer::Ended
            } else {
                ObservedContainer::Running
            };
        }
        for id in &self.prepared {
            let task = observed.entry(*id).or_insert(Observed::EMPTY);
            task.has_leftovers = true;
            task.is_prepared = true;
        }
        observed
    }
}

impl World {
    /// Schedules an event of an agent. A restart of the agent cancels it.
    pub fn schedule_node_event(&mut self, node: usize, delay: Micros, event: NodeEvent) {
        let incarnation = self.nodes[node].incarnation;
        self.schedule(delay, Event::Node { node, incarnation, event });
    }

    /// Starts an agent with the content of its database and the state of the machine.
    pub fn start_agent(&mut self, node: usize) {
        let addresses: VecDeque<String> = self
            .controllers
            .iter()
            // A controller gets its id when it joins.
            .filter(|machine| machine.id != 0)
            .map(|machine| machine.address.clone())
            .collect();
        let machine = &mut self.nodes[node];
        if machine.agent.is_some() || machine.id.is_none() {
            return;
        }
        machine.incarnation += 1;
        machine.description.shutting_down = false;
        machine.description.trouble.clear();
        let data = machine.disk.load();
        let tasks: BTreeMap<TaskId, NodeTask> = machine
            .observe_tasks()
            .into_iter()
            .map(|(id, observed)| {
                let assignment = data.tasks.get(&id).map(|task| {
                    TaskAssignment::try_from(task.clone()).expect("it was read before it was stored")
                });
                let exit_code = machine.containers.get(&id).and_then(|container| container.exit_code);
                (id, NodeTask { assignment, observed, work: None, exit_code })
            })
            .collect();
        let agent = Agent {
            addresses,
            reports: Reports::new(data.statuses.clone()),
            held: data.held,
            due_tasks: tasks.keys().copied().collect(),
            tasks,
            session: None,
            failed_sessions: 0,
            redirects: 0,
            cancelled_moves: BTreeSet::new(),
            flushes: BTreeMap::new(),
        };
        machine.agent = Some(agent);
        trace!(self, "agent {node} starts");
        self.schedule_node_event(node, MILLI, NodeEvent::StartSession);
        self.run_agent(node);
    }

    /// Stops an agent. Its containers keep running. Each operation in progress is completed or not, at
    /// random.
    pub fn stop_agent(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some(agent) = machine.agent.take() else { return };
        machine.incarnation += 1;
        machine.paused_events = None;
        machine.disk.crash(&mut self.rng);
        for (task, node_task) in &agent.tasks {
            let is_done = self.rng.chance(0.5);
            match node_task.work {
                Some((_, Work::Prepare)) if is_done => drop(self.nodes[node].prepared.insert(*task)),
                Some((_, Work::Start)) if is_done => self.start_container(node, *task, node_task.program()),
                Some((_, Work::Stop)) if is_done => {
                    self.record_container_exit(node, *task, SIGTERM_EXIT_CODE);
                }
                _ => {}
            }
        }
        trace!(self, "agent {node} stops");
        let streams: Vec<u64> = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.node == node && stream.node_open)
            .map(|(number, _)| *number)
            .collect();
        for stream in streams {
            self.close_stream(stream, Machine::Node(node), StreamEnd::Broken);
        }
    }

    /// Restarts a machine, which ends its containers.
    pub fn reboot(&mut self, node: usize) {
        self.stop_agent(node);
        for (task, container) in std::mem::take(&mut self.nodes[node].containers) {
            if container.exit_code.is_none() && container.standstill.is_none() {
                self.checks.agents.record_container_end(task);
                self.checks.writers.record_container_end(task);
            }
        }
        self.checks.volumes.record_reboot(node);
        self.nodes[node].prepared.clear();
        self.nodes[node].awaits_assignment = true;
    }

    /// Handles an event of an agent.
    pub fn handle_node_event(&mut self, node: usize, event: NodeEvent) {
        match event {
            // This also runs the agent.
            NodeEvent::Start => return self.start_agent(node),
            NodeEvent::SwitchOff => return self.switch_off(node),
            NodeEvent::StartSession => self.start_session(node),
            NodeEvent::HelloTimeout(stream) => self.check_hello_timeout(node, stream),
            NodeEvent::Heartbeat(stream) => self.send_heartbeat(node, stream),
            NodeEvent::StreamEnded { stream, reason } => self.handle_stream_end(node, stream, reason),
            NodeEvent::Flushed(flush) => self.complete_flush(node, flush),
            NodeEvent::WorkDone { task, number } => self.finish_work(node, task, number),
            NodeEvent::ExitNoticed(task) => self.notice_container_exit(node, task),
        }
        self.run_agent(node);
    }

    /// Runs an agent until it has nothing to do.
    pub fn run_agent(&mut self, node: usize) {
        loop {
            let Some(agent) = self.nodes[node].agent.as_mut() else { return };
            if let Some(task) = agent.due_tasks.pop_first() {
                self.advance_task(node, task);
            } else if !self.process_session(node) {
                return;
            }
        }
    }

    /// Stores a new state of a task and adds it to the reports for the controller.
    pub fn report_state(&mut self, node: usize, task: TaskId, state: TaskState, exit_code: Option<i32>) {
        let exit = exit_code.map(|code| Exit { code, oom_killed: false, signal: None });
        self.report_status(node, task, Status { exit, ..Status::new(state, "") });
    }

    /// Stores a new status of a task and adds it to the reports for the controller, with the time of the
    /// machine.
    pub fn report_status(&mut self, node: usize, task: TaskId, status: Status) {
        let state = status.state;
        let at = self.nodes[node].clock.wall_time(self.now).0;
        let Some(node_task) = self.nodes[node].agent.as_mut().and_then(|agent| agent.tasks.get_mut(&task))
        else {
            return;
        };
        if node_task.observed.state.is_some_and(|previous| !previous.may_become(state)) {
            return;
        }
        node_task.observed.state = Some(state);
        let status = Status { at: Timestamp(at), ..status };
        trace!(self, "agent {node}: task {task} is {state}");
        self.write(node, Write::Status(task, Box::new(status.clone())));
        if let Some(agent) = &self.nodes[node].agent {
            agent.reports.set(task, status);
        }
    }
}
