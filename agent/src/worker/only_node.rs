//! Lets a cluster's only node start its services after a reboot, although no controller answers. The
//! controllers permit that for each task, with a *reboot plan* that the node stores in its assignment.
//!
//! The plan is outdated if another node has joined while this one was off. The task may then run there too,
//! as if this node had been cut off. So only tasks whose data no other machine can write are started.

use wharf_model::{ContainerSpec, DesiredState};
use wharf_proto::v1::AwaitedService;

use super::Worker;
use crate::tasks::data::Storage;
use crate::tasks::task::TaskAssignment;

impl Worker {
    /// Returns whether a task may start now without controllers. After a reboot, it checks that the node has
    /// what the task needs, and brings the networks back.
    pub(super) async fn prepare_start_by_itself(&self, task: &TaskAssignment) -> bool {
        if task.desired != DesiredState::Running || !self.may_start_by_itself(task) {
            return false;
        }
        if self.is_confirmed() {
            return true;
        }
        let Ok(spec) = &task.container else { return false };
        if let Some(reason) = self.find_need_for_controller(task, spec).await {
            tracing::warn!(task = %task.id, name = task.name, "this task waits for a controller, because {reason}");
            return false;
        }
        if let Err(error) = self.components.network.restore_after_reboot().await {
            tracing::warn!(%error, "cannot configure all networks from before the reboot");
        }
        true
    }

    async fn find_need_for_controller(&self, task: &TaskAssignment, spec: &ContainerSpec) -> Option<String> {
        if !spec.files.is_empty() || spec.uses_project_files() {
            return Some(
                "its secrets, configs or files of its project are not on this node's disk".to_owned(),
            );
        }
        let foreign = task.list_data().into_iter().find(|data| matches!(data.storage, Storage::Foreign));
        let shared = match foreign {
            Some(data) => Some(data.target),
            None if !task.standby_volumes.is_empty() => task.standby_volumes.first().cloned(),
            None => self.find_shared_path(task, spec).await,
        };
        shared.map(|place| format!("other machines may write to {place:?}"))
    }

    /// Returns the dependencies of a task that this node is going to start without controllers.
    pub(super) fn list_planned_dependencies(&self, task: &TaskAssignment) -> Vec<AwaitedService> {
        let Some(plan) = task.reboot_plan.as_ref().filter(|_| !self.is_confirmed()) else {
            return Vec::new();
        };
        let mut planned = self.assignments();
        planned.retain(|other| {
            other.desired == DesiredState::Running && other.reboot_plan.is_some() && !other.starts_once()
        });
        let is_planned =
            |awaited: &&AwaitedService| planned.iter().any(|other| other.service == awaited.name);
        plan.iter().filter(is_planned).cloned().collect()
    }
}
