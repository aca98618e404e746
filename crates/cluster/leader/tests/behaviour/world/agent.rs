//! Simulated agent of a node: it receives its assignment, advances its tasks step by step, and reports their
//! states.

use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    DataFinding, DesiredState, TaskState,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_replicated::{command::TaskReport, state::State};

/// Task of an agent's assignment.
#[derive(Clone, Debug)]
pub struct AssignedTask {
    pub desired: DesiredState,
    pub image: String,
    /// True for a standalone container. Its task is `Running` as soon as the container is prepared, even
    /// before its program starts. Tests report the program's start and end themselves.
    pub is_standalone: bool,
}

#[derive(Clone, Debug)]
pub struct Agent {
    pub node: NodeId,
    /// A disconnected agent receives no assignments, and its reports are not delivered.
    pub connected: bool,
    pub assignment: BTreeMap<TaskId, AssignedTask>,
    /// Actual states of its tasks.
    pub tasks: BTreeMap<TaskId, TaskState>,
    /// Reports that have not been delivered.
    pub outbox: Vec<TaskReport>,
    /// True if running tasks do not end when they are stopped.
    pub ignores_stop: bool,
    /// True if the agent reports that its failed tasks failed because of the node.
    pub in_trouble: bool,
    /// What the started tasks find at `/data`; `None` for an agent that does not look.
    pub finding: Option<DataFinding>,
}

impl Agent {
    pub fn new(node: NodeId) -> Self {
        Agent {
            node,
            connected: true,
            assignment: BTreeMap::new(),
            tasks: BTreeMap::new(),
            outbox: Vec::new(),
            ignores_stop: false,
            in_trouble: false,
            finding: None,
        }
    }

    /// Receives the current assignment, if the agent is connected. Tasks that it does not contain are
    /// removed.
    pub fn receive_assignment(&mut self, state: &State) {
        if !self.connected {
            return;
        }
        let mut assignment = BTreeMap::new();
        for id in &state.load(self.node).tasks {
            let task = state.task(*id).expect("tasks of a node's load exist");
            let container = &state.template_of(task).expect("templates in use are kept").container;
            let image = container.image.clone();
            let is_standalone = container.is_standalone();
            assignment.insert(*id, AssignedTask { desired: task.desired, image, is_standalone });
        }
        self.tasks.retain(|id, _| assignment.contains_key(id));
        self.assignment = assignment;
    }

    /// Advances each task by one state. Returns false if no task changed. `failing` is explained at
    /// [`next_state`].
    pub fn step(&mut self, now: Timestamp, failing: bool) -> bool {
        let mut changed = false;
        for (id, assigned) in self.assignment.clone() {
            let state = self.tasks.get(&id).copied().unwrap_or(TaskState::Assigned);
            let ignores_stop =
                self.ignores_stop && state >= TaskState::Starting && assigned.desired > DesiredState::Running;
            if let Some(next) = next_state(state, &assigned, failing)
                && !ignores_stop
            {
                self.set_state(id, next, now);
                changed = true;
            }
        }
        changed
    }

    /// Lets the task's container exit with an error, unless the task has ended.
    pub fn fail(&mut self, id: TaskId, now: Timestamp) {
        if self.tasks.get(&id).is_some_and(|state| !state.is_final()) {
            self.set_state(id, TaskState::Failed, now);
        }
    }

    /// Changes the state of a task, and adds the report about it to the outbox.
    pub fn set_state(&mut self, id: TaskId, state: TaskState, at: Timestamp) {
        let previous = self.tasks.insert(id, state);
        let is_standalone = self.assignment.get(&id).is_some_and(|assigned| assigned.is_standalone);
        let fails_check =
            self.assignment.get(&id).is_some_and(|assigned| assigned.image.starts_with("unhealthy"));
        // The default state of a container is `Created`: its program has not started.
        let container = (is_standalone && state == TaskState::Running).then(Arc::default);
        let finding = if state >= TaskState::Starting { self.finding } else { None };
        self.outbox.push(TaskReport {
            task: id,
            node: self.node,
            state,
            at,
            message: if state == TaskState::Failed { "exit code 1".into() } else { "".into() },
            exit: None,
            pid: None,
            ports: Vec::new(),
            addresses: Vec::new(),
            paused: false,
            container,
            node_trouble: self.in_trouble && state == TaskState::Failed,
            unhealthy: fails_check && state == TaskState::Starting,
            hindrances: wharf_model::Hindrances::default(),
            data: finding.map(|finding| ("/data".to_owned(), finding)).into_iter().collect(),
            never_started: state.is_final() && previous.is_none_or(|previous| previous < TaskState::Starting),
            exposed_port: None,
            image_volumes: None,
        });
    }
}

/// Returns the state that follows, if any. With `failing`, pulls of `missing…` images fail, and `failing…`
/// images fail when they start. `job…` images complete. `unhealthy…` images never pass their health check.
fn next_state(state: TaskState, assigned: &AssignedTask, failing: bool) -> Option<TaskState> {
    if state.is_final() {
        return None;
    }
    if assigned.desired > DesiredState::Running {
        return Some(TaskState::Shutdown);
    }
    let may_run = assigned.desired == DesiredState::Running;
    match state {
        TaskState::Assigned => Some(TaskState::Accepted),
        TaskState::Accepted => Some(TaskState::Preparing),
        TaskState::Preparing if failing && assigned.image.starts_with("missing") => Some(TaskState::Failed),
        TaskState::Preparing if assigned.is_standalone => Some(TaskState::Running),
        TaskState::Preparing => Some(TaskState::Ready),
        TaskState::Ready if may_run => Some(TaskState::Starting),
        TaskState::Starting
            if failing && assigned.image.split('@').any(|part| part.starts_with("failing")) =>
        {
            Some(TaskState::Failed)
        }
        TaskState::Starting if assigned.image.starts_with("unhealthy") => None,
        TaskState::Starting => Some(TaskState::Running),
        TaskState::Running if !assigned.is_standalone && assigned.image.starts_with("job") => {
            Some(TaskState::Complete)
        }
        _ => None,
    }
}
