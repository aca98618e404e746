//! Tasks on a simulated node. The agent's own code determines each step, and the simulation performs it.

mod moving;

use super::{
    agent_disk::Write,
    node::{Container, FlushPurpose, NodeEvent, SIGTERM_EXIT_CODE},
    program::Program,
    time::{MILLI, Micros, SECOND},
    world::{Event, World, trace},
};
use wharf_agent::tasks::{
    next_step::{Observed, ObservedContainer, Step, next_step},
    task::{Status, TaskAssignment},
};
use wharf_model::{DesiredState, TaskState, ids::TaskId};

/// Operation that takes time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Pull the image and prepare the container.
    Prepare,
    /// Start the container.
    Start,
    /// Stop the container.
    Stop,
    /// Delete the remaining resources after the final state was stored.
    CleanUp,
}

/// Task on a node.
#[derive(Debug)]
pub struct NodeTask {
    /// Assignment of the task, or `None` if it is no longer assigned.
    pub assignment: Option<TaskAssignment>,
    /// Observed state for `next_step`.
    pub observed: Observed,
    /// Operation in progress, with its number.
    pub work: Option<(u64, Work)>,
    /// Exit code of its container, if it has ended.
    pub exit_code: Option<i32>,
}

impl NodeTask {
    /// Returns the desired state.
    #[must_use]
    pub fn desired(&self) -> Option<DesiredState> {
        self.assignment.as_ref().map(|task| task.desired)
    }

    /// Returns what the container does.
    #[must_use]
    pub fn program(&self) -> Program {
        let spec = self.assignment.as_ref().and_then(|task| task.container.as_ref().ok());
        spec.map(Program::of).unwrap_or_default()
    }

    fn has_volume(&self, name: &str) -> bool {
        let spec = self.assignment.as_ref().and_then(|task| task.container.as_ref().ok());
        spec.is_some_and(|spec| spec.volume_names().any(|used| used == name))
    }

    /// Returns whether the task has a volume and is to run.
    #[must_use]
    pub fn wants_volume(&self, name: &str) -> bool {
        self.has_volume(name) && self.desired() <= Some(DesiredState::Running)
    }

    /// Returns whether the task has not ended and may use a volume. The volumes of a task that is not
    /// assigned are unknown.
    #[must_use]
    pub fn may_use_volume(&self, name: &str) -> bool {
        (self.assignment.is_none() || self.has_volume(name))
            && !self.observed.state.is_some_and(TaskState::is_final)
    }
}

impl World {
    fn node_task(&mut self, node: usize, task: TaskId) -> Option<&mut NodeTask> {
        self.nodes[node].agent.as_mut()?.tasks.get_mut(&task)
    }

    /// Starts an operation that takes this time.
    fn start_work(&mut self, node: usize, task: TaskId, work: Work, duration: Micros) {
        let number = self.next_number();
        if let Some(node_task) = self.node_task(node, task) {
            node_task.work = Some((number, work));
            self.schedule_node_event(node, duration, NodeEvent::WorkDone { task, number });
        }
    }

    /// Returns whether the agent takes a step now. It starts nothing while its machine shuts down, nor before
    /// it gets its assignment after that, nor a task that may run on its new node already.
    fn may_take(&self, node: usize, step: Step, is_moving: bool) -> bool {
        let machine = &self.nodes[node];
        let starts_something = matches!(step, Step::Accept | Step::Prepare | Step::Start);
        !starts_something || (!machine.description.shutting_down && !machine.awaits_assignment && !is_moving)
    }

    /// Performs the next steps of a task until one takes time or nothing is left to do.
    pub fn advance_task(&mut self, node: usize, task: TaskId) {
        while self.follow_move(node, task) {
            let Some(node_task) = self.node_task(node, task) else { return };
            let desired = node_task.desired();
            let is_wanted = desired.is_some_and(|desired| desired <= DesiredState::Running);
            match node_task.work {
                // A pull is cancelled when the task is no longer wanted.
                Some((_, Work::Prepare)) if !is_wanted => node_task.work = None,
                Some(_) => return,
                None => {}
            }
            let step = next_step(desired, &node_task.observed);
            let is_moving = node_task.assignment.as_ref().is_some_and(|task| task.moving.is_some());
            if !self.may_take(node, step, is_moving) {
                return;
            }
            let Some(node_task) = self.node_task(node, task) else { return };
            match step {
                Step::Accept => self.report_state(node, task, TaskState::Accepted, None),
                Step::Prepare => {
                    node_task.observed.has_leftovers = true;
                    self.report_state(node, task, TaskState::Preparing, None);
                    let duration = self.rng.exponential(self.options.pull_time);
                    return self.start_work(node, task, Work::Prepare, duration);
                }
                Step::Start => {
                    self.record_single_start(node, task);
                    let duration = self.rng.exponential(100 * MILLI);
                    return self.start_work(node, task, Work::Start, duration);
                }
                Step::Monitor => return self.report_state(node, task, TaskState::Running, None),
                Step::Stop => {
                    let checked = self.checks.agents.check_stop(&self.checks.history, node, task);
                    self.record_check(checked);
                    trace!(self, "agent {node} stops task {task}");
                    // A frozen container has to run to handle its stop signal.
                    self.continue_container(node, task);
                    // Some programs ignore SIGTERM until they are killed.
                    let duration =
                        if self.rng.chance(0.15) { 9 * SECOND } else { self.rng.exponential(SECOND) };
                    return self.start_work(node, task, Work::Stop, duration);
                }
                Step::Finish => {
                    let exit_code = node_task.exit_code;
                    // A container without an exit code was lost in a restart of the machine.
                    if is_wanted && exit_code.is_none() {
                        let status =
                            Status { node_trouble: true, ..Status::new(TaskState::Failed, "node restarted") };
                        self.report_status(node, task, status);
                        continue;
                    }
                    let state = match exit_code {
                        _ if !is_wanted => TaskState::Shutdown,
                        Some(0) => TaskState::Complete,
                        _ => TaskState::Failed,
                    };
                    self.report_state(node, task, state, exit_code);
                }
                Step::CleanUp => {
                    let number = self.next_number();
                    if let Some(node_task) = self.node_task(node, task) {
                        node_task.work = Some((number, Work::CleanUp));
                    }
                    return self.flush(node, FlushPurpose::Cleanup(task));
                }
                Step::Remove => {
                    if let Some(agent) = self.nodes[node].agent.as_mut() {
                        agent.tasks.remove(&task);
                        agent.reports.remove(task);
                    }
                    return self.write(node, Write::Forget(task));
                }
                // `HandleExit` only occurs for standalone containers, which the simulation does not have.
                Step::Wait | Step::HandleExit => return,
            }
        }
    }

    /// Completes an operation of a task.
    pub fn finish_work(&mut self, node: usize, task: TaskId, number: u64) {
        let has_failed = self.rng.chance(0.01) && self.options.failures_enabled;
        let Some(node_task) = self.node_task(node, task) else { return };
        // An operation that was cancelled before its end has no effect.
        let Some((_, work)) = node_task.work.take_if(|(current, _)| *current == number) else { return };
        let program = node_task.program();
        match work {
            Work::Prepare if has_failed => {
                let status = Status { never_started: true, ..Status::new(TaskState::Failed, "") };
                self.report_status(node, task, status);
            }
            Work::Prepare => {
                node_task.observed.is_prepared = true;
                self.nodes[node].prepared.insert(task);
                self.report_state(node, task, TaskState::Ready, None);
            }
            Work::Start => {
                self.start_container(node, task, program);
                let exit_code =
                    self.nodes[node].containers.get(&task).and_then(|container| container.exit_code);
                if let Some(node_task) = self.node_task(node, task) {
                    node_task.observed.container = if exit_code.is_some() {
                        ObservedContainer::Ended
                    } else {
                        ObservedContainer::Running
                    };
                    node_task.exit_code = exit_code;
                }
            }
            Work::Stop => {
                self.record_container_exit(node, task, SIGTERM_EXIT_CODE);
                self.notice_container_exit(node, task);
            }
            // `finish_cleanup` completes this work after a flush.
            Work::CleanUp => {}
        }
        self.mark_due(node, task);
    }

    /// Completes the cleanup of a task after its final state was stored.
    pub fn finish_cleanup(&mut self, node: usize, task: TaskId) {
        let Some(node_task) = self.node_task(node, task) else { return };
        if !matches!(node_task.work, Some((_, Work::CleanUp))) {
            return;
        }
        node_task.work = None;
        node_task.exit_code = None;
        node_task.observed = Observed { state: node_task.observed.state, ..Observed::EMPTY };
        self.nodes[node].containers.remove(&task);
        self.nodes[node].prepared.remove(&task);
        self.mark_due(node, task);
    }

    /// Lets `next_step` determine the next step of a task.
    fn mark_due(&mut self, node: usize, task: TaskId) {
        if let Some(agent) = self.nodes[node].agent.as_mut() {
            agent.due_tasks.insert(task);
        }
    }

    /// Starts a container unless the task has one already.
    pub fn start_container(&mut self, node: usize, task: TaskId, program: Program) {
        if self.nodes[node].containers.contains_key(&task) {
            return;
        }
        let number = self.next_number();
        self.nodes[node].containers.insert(task, Container { number, exit_code: None, standstill: None });
        trace!(self, "machine {node}: container of task {task} starts");
        self.stats.containers += 1;
        self.run_program(node, task, program);
        let checked = self.checks.runs.check_container_start(task);
        self.record_check(checked);
    }

    /// Stores that a program is about to run, if it must not start a second time.
    fn record_single_start(&mut self, node: usize, task: TaskId) {
        let assignment = self.node_task(node, task).and_then(|task| task.assignment.as_ref());
        if assignment.is_some_and(TaskAssignment::starts_once) {
            let disk = &mut self.nodes[node].disk;
            disk.write(Write::Status(task, Box::new(Status::new(TaskState::Starting, ""))));
            disk.mark_flushed(disk.write_count());
        }
    }

    /// Checks the program of a container that starts or continues, and schedules its end.
    fn run_program(&mut self, node: usize, task: TaskId, program: Program) {
        let Some(number) = self.nodes[node].containers.get(&task).map(|container| container.number) else {
            return;
        };
        let slot_checked = self.checks.agents.check_container_start(node, task);
        let writers_checked = self.checks.writers.check_container_start(node, task);
        let directories_checked = self.checks.directories.check_container_start(node, task);
        let volumes = &mut self.nodes[node].volumes;
        let count = volumes.len();
        let volume_checked = self.checks.volumes.check_container_start(node, task, volumes);
        if volumes.len() > count {
            self.report_volumes(node);
        }
        self.record_check(slot_checked.and(writers_checked).and(directories_checked).and(volume_checked));
        let exit = program.draw_exit(&mut self.rng, self.options.failures_enabled);
        if let Some((delay, exit_code)) = exit {
            self.schedule(delay, Event::ContainerExit { node, task, container: number, exit_code });
        }
    }

    /// Simulates that the program of the container with this number exits. The agent notices it a little
    /// later.
    pub fn exit_container(&mut self, node: usize, task: TaskId, number: u64, exit_code: i32) {
        let container = self.nodes[node].containers.get(&task);
        if container.is_some_and(|container| container.number == number && container.standstill.is_none()) {
            self.record_container_exit(node, task, exit_code);
            let delay = self.rng.exponential(20 * MILLI);
            self.schedule_node_event(node, delay, NodeEvent::ExitNoticed(task));
        }
    }

    /// Records the end of a container if it runs.
    pub fn record_container_exit(&mut self, node: usize, task: TaskId, exit_code: i32) {
        let Some(container) = self.nodes[node].containers.get_mut(&task) else { return };
        if container.exit_code.is_none() {
            container.exit_code = Some(exit_code);
            trace!(self, "machine {node}: container of task {task} ends: {exit_code}");
            self.check_program_end(node, task);
        }
    }

    /// Checks the program of a container that ends or is frozen.
    fn check_program_end(&mut self, node: usize, task: TaskId) {
        self.checks.agents.record_container_end(task);
        self.checks.writers.record_container_end(task);
        let checked = self.checks.volumes.check_container_end(node, task, &mut self.nodes[node].volumes);
        self.record_check(checked);
    }

    /// Updates the agent's view after a container has ended.
    pub fn notice_container_exit(&mut self, node: usize, task: TaskId) {
        let container = self.nodes[node].containers.get(&task).copied();
        let Some(node_task) = self.node_task(node, task) else { return };
        if node_task.observed.container != ObservedContainer::Running {
            return;
        }
        match container {
            Some(Container { exit_code: Some(code), .. }) => {
                node_task.observed.container = ObservedContainer::Ended;
                node_task.exit_code = Some(code);
                // A stop in progress has nothing left to do.
                node_task.work = None;
            }
            Some(_) => {}
            None => node_task.observed.container = ObservedContainer::None,
        }
        self.mark_due(node, task);
    }
}
