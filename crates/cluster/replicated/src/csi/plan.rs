//! Reconciles a CSI volume: compares its replicated record with its tasks, and finds the next calls to its
//! driver. The order is: create, attach, mount, and after the end of the last task on a node: unmount,
//! detach.
//!
//! `Planner` works on a copy of the record, in three phases:
//!
//! 1. `admission` decides which tasks may use the volume, and returns the nodes of those that still wait.
//! 2. `attachments` attaches and mounts the volume on their nodes, and undoes that on other nodes.
//! 3. `objects` creates and deletes the volume and its snapshots.
//!
//! If the copy has changed, the plan has a command that stores it.

mod admission;
mod attachments;
mod objects;

use super::{Action, Call, find_controller};
use crate::{command::Command, state::State};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    CsiPlugin, CsiSpec, CsiVolume, DesiredState, Task, TaskState, Topology, Volume,
    ids::{NodeId, TaskId, Timestamp},
};

/// Largest number of reasons in a description.
const MAX_REASONS: usize = 3;

/// Next steps of a volume.
#[derive(Debug, Default)]
pub struct Plan {
    /// Command that has to be applied before any call. The volume is then planned again.
    pub command: Option<Command>,
    /// Calls that may be made in any order, one at a time.
    pub calls: Vec<Call>,
    /// Reasons why something cannot be done now, for users.
    pub obstacles: Vec<String>,
}

impl Plan {
    /// Returns whether a call has failed, or something cannot be done now.
    #[must_use]
    pub fn is_stuck(&self, csi: &CsiVolume) -> bool {
        !self.obstacles.is_empty() || self.calls.iter().any(|call| csi.failures.contains_key(&call.purpose))
    }

    /// Returns what the volume waits for, or an empty text.
    #[must_use]
    pub fn describe(&self, csi: &CsiVolume) -> String {
        let mut reasons = Vec::new();
        let mut progress = Vec::new();
        for Call { purpose, .. } in &self.calls {
            match csi.failures.get(purpose) {
                Some(reason) => reasons.push(format!("cannot {purpose}: {reason}")),
                None => progress.push(format!("the driver is asked to {purpose}")),
            }
        }
        reasons.extend(self.obstacles.iter().cloned().chain(progress));
        reasons.truncate(MAX_REASONS);
        reasons.join("; ")
    }
}

/// State of planning one volume. Its phases are in the submodules.
struct Planner<'a> {
    state: &'a State,
    volume: &'a Volume,
    spec: &'a CsiSpec,
    /// Placed tasks with the volume that have not ended.
    users: &'a [&'a Arc<Task>],
    now: Timestamp,
    /// The record with the changes that need no call.
    csi: CsiVolume,
    /// Tasks whose node cannot get the volume. They are stopped, so that they are replaced on another node.
    misplaced: Vec<TaskId>,
    plan: Plan,
}

/// Returns the next steps of a volume. `users` are its placed tasks that have not ended. `has_job` is true
/// while a snapshot or restore of the volume runs.
#[must_use]
pub fn plan_volume(
    state: &State,
    volume: &Volume,
    users: &[&Arc<Task>],
    has_job: bool,
    now: Timestamp,
) -> Plan {
    let Some(current) = volume.csi.as_deref() else { return Plan::default() };
    let default = CsiSpec::default();
    let spec = volume.spec.csi.as_deref().unwrap_or(&default);
    let csi = current.clone();
    let plan = Plan::default();
    let mut planner = Planner { state, volume, spec, users, now, csi, misplaced: Vec::new(), plan };
    planner.forget_ended_tasks();
    let waiting = planner.admit_tasks();
    planner.plan_attachments(&waiting);
    let is_deleted = planner.plan_objects(&waiting, has_job);
    let Planner { mut csi, misplaced, mut plan, .. } = planner;
    // Errors of calls that are no longer needed are forgotten.
    csi.failures.retain(|purpose, _| plan.calls.iter().any(|call| call.purpose == *purpose));
    let name = || volume.name.to_string();
    // A plan has only one command. The volume is planned again after it, so the other changes are not lost.
    plan.command = if !misplaced.is_empty() {
        let tasks = misplaced.into_iter().map(|task| (task, DesiredState::Shutdown)).collect();
        Some(Command::SetDesired { tasks })
    } else if is_deleted {
        Some(Command::ForgetCsiVolume { name: name(), identity: csi.identity })
    } else if csi != *current {
        Some(Command::UpdateCsiVolume { name: name(), csi: Arc::new(csi) })
    } else {
        None
    };
    plan
}

/// Returns why a task that should run does not have one of its CSI volumes yet.
#[must_use]
pub fn explain_task(state: &State, task: &Task) -> Option<String> {
    // The task should run, but its container has not been started.
    let is_waiting = task.desired == DesiredState::Running && task.status.state < TaskState::Starting;
    if !is_waiting || !task.is_wanted() {
        return None;
    }
    let node = task.node?;
    state.volumes_of(task).iter().find_map(|name| {
        let volume = state.volume(name)?;
        let csi = volume.csi.as_ref()?;
        let attachment = csi.attachments.get(&node);
        let is_mounted_for_task = attachment
            .is_some_and(|attachment| attachment.tasks.contains(&task.id) && attachment.mounted_by.is_some());
        if is_mounted_for_task {
            return None;
        }
        let users: Vec<_> = state.tasks_using_volume(name).collect();
        // Whether a snapshot or restore runs is unknown here. Without one, the plan would describe the
        // deletion of pending snapshots, so one is assumed.
        let has_job = true;
        let reason = plan_volume(state, volume, &users, has_job, state.now()).describe(csi);
        Some(format!("waits for volume {name}{}{reason}", if reason.is_empty() { "" } else { ": " }))
    })
}

impl<'a> Planner<'a> {
    fn driver(&self) -> &'a str {
        &self.volume.spec.driver
    }

    fn add_obstacle(&mut self, reason: String) {
        if !self.plan.obstacles.contains(&reason) {
            self.plan.obstacles.push(reason);
        }
    }

    /// Returns the places (CSI topologies, such as zones) from which the volume can be reached. An empty list
    /// means everywhere.
    fn list_places(&self) -> Vec<Topology> {
        self.csi.storage.handle.as_ref().map(|handle| handle.topology.clone()).unwrap_or_default()
    }

    /// Returns a controller plugin of the driver for a volume in `places`, and the plugin's node. If there is
    /// none, adds the reason to the plan's obstacles.
    fn choose_controller(&mut self, places: &[Topology]) -> Option<(NodeId, &'a CsiPlugin)> {
        match find_controller(self.state, self.driver(), places) {
            Ok((node, plugin)) => Some((node.id, plugin)),
            Err(reason) => {
                self.add_obstacle(reason.0);
                None
            }
        }
    }

    /// Adds a call that the agent of `node` makes to `plugin`. It concerns the volume or snapshot that was
    /// requested under the name `key`, and to which the driver has given `id`.
    fn add_call(
        &mut self,
        purpose: String,
        (node, plugin): (NodeId, Option<&CsiPlugin>),
        (key, id): (&str, &str),
        action: Action,
    ) {
        let context = match (&action, &self.csi.storage.handle) {
            (Action::Attach { .. } | Action::Mount { .. }, Some(handle)) => handle.context.clone(),
            _ => BTreeMap::new(),
        };
        let plugin = plugin.map(|plugin| (plugin.task, plugin.pid));
        let key = key.to_owned();
        let id = id.to_owned();
        self.plan.calls.push(Call { purpose, node, plugin, key, id, context, action });
    }
}
