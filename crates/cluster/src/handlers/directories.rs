//! Commands about the directories that bind mounts write to.
//!
//! Such data is on one node, so the state ties the directory of a slot to that node when a task is placed.
//! The node's report then confirms the tie, or releases it if the path is not on a local disk. A user who has
//! copied the data can choose another node. The `evidence` of a directory says whether it is only `Placed`,
//! or `Confirmed`.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{
    nodes::find_node,
    rules::{Handler, Rules},
};
use crate::{
    access::{Action, User},
    command::DirectoryReport,
    event::Event,
    feasibility::Candidate,
    ids::NodeId,
    level::Level,
    model::{
        AuditEntry, DesiredState, DirectoryEvidence, DirectoryKey, NodeState, ServiceName, Slot, Task,
        expand::{self, TaskContext},
    },
    state::{Rejection, State},
};
use std::sync::Arc;

impl State {
    /// Returns whether a node's reports about the directories of its tasks would change the state.
    #[must_use]
    pub fn are_directory_reports_new(&self, node: NodeId, reports: &[DirectoryReport]) -> bool {
        !derive_report(self, node, reports).is_empty()
    }
}

/// Records a node's reports about the directories that its tasks use. There are no events if the state
/// already matches.
pub(crate) fn report(node: NodeId, reports: &[DirectoryReport]) -> Handler<'_> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| derive_report(state, node, reports))
}

fn derive_report(state: &State, node: NodeId, reports: &[DirectoryReport]) -> Vec<Event> {
    reports.iter().filter_map(|report| handle_report(state, node, report)).collect()
}

/// Returns the event for one report: a directory on a local disk is confirmed, and any other is released.
fn handle_report(state: &State, node: NodeId, report: &DirectoryReport) -> Option<Event> {
    let task = state.task(report.task).filter(|task| task.node == Some(node))?;
    let key = find_directory(state, task, &report.path)?;
    let directory = state.directory(&key);
    // The report is outdated if a user has chosen another node, or a newer task has its directory there.
    if directory.is_some_and(|directory| directory.node != node) {
        return None;
    }
    let evidence = directory.map(|directory| directory.evidence);
    let is_confirmed = evidence == Some(DirectoryEvidence::Confirmed);
    if report.is_local {
        // An ended task confirms nothing, because the directory may have been released on purpose since.
        let is_new = !is_confirmed && !task.is_final();
        return is_new.then_some(Event::DirectoryAssigned {
            key,
            node,
            evidence: DirectoryEvidence::Confirmed,
        });
    }
    // An ended task does not undo a confirmation, which may come from a newer task on another file system.
    let is_released = evidence.is_some() && (!is_confirmed || !task.is_final());
    is_released.then_some(Event::DirectoryReleased { key })
}

/// Returns the bind mount of `task` with this path on its node.
fn find_directory(state: &State, task: &Task, path: &str) -> Option<DirectoryKey> {
    let service = state.service(task.service)?;
    let template = state.template_of(task)?;
    let node = task.node.and_then(|node| state.node(node)).map(|node| &**node);
    let context = TaskContext::new(service, task.slot, node);
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    state.data_directories(candidate).into_iter().find(|key| expand::expand(&key.source, &context) == path)
}

/// Sets the node that has the directories of a slot. With `None`, the next task starts on any node.
///
/// The slot must have no task on another node, unless that node is down.
pub(crate) fn set_node(service: &ServiceName, slot: u32, node: Option<NodeId>) -> Handler<'_> {
    let check = move |user: User| user.check_service(Action::Deploy, service);
    let audit = move |state: &State| AuditEntry::for_service(state, "service.use-directories", service);
    Rules::for_users(Level::FIFTH, check, audit).with_effects(move |state| {
        let name = format!("{service}.{slot}");
        let directories: Vec<_> = state.directories_of(service, slot).collect();
        if directories.is_empty() {
            return Err(Rejection::not_found(format!("no node has a directory of {name}")));
        }
        let target = node.map(|node| find_node(state, node)).transpose()?;
        let services = state.service_named(service).into_iter().chain(state.removing_services_named(service));
        let tasks = services.flat_map(|service| state.slot_tasks(service.id, Slot::Replica(slot)));
        let elsewhere: Vec<&Arc<Task>> =
            tasks.filter(|task| !task.is_final() && task.node.is_some() && task.node != node).collect();
        let is_down = |task: &Task| {
            let node = task.node.and_then(|node| state.node(node));
            node.is_none_or(|node| node.status.state == NodeState::Down)
        };
        if let Some(task) = elsewhere.iter().find(|task| !is_down(task)) {
            let task_node = task.node.map_or_else(String::new, |node| state.node_name(node));
            return Err(Rejection::Precondition(format!(
                "{name} still uses its directories on {task_node}: stop it first (wharf scale {service}=0), copy the directories, \
                 and run this command again"
            )));
        }
        // The remaining tasks are on nodes that are down. They are stopped, so that they do not continue with
        // the older data if their node comes back.
        let mut events: Vec<Event> = elsewhere
            .iter()
            // Skip the tasks that were already asked to stop.
            .filter(|task| task.desired <= DesiredState::Running)
            .map(|task| Event::TaskDesired { id: task.id, desired: DesiredState::Shutdown })
            .collect();
        let evidence = DirectoryEvidence::Confirmed;
        events.extend(directories.iter().map(|directory| {
            let key = directory.key.clone();
            match target {
                Some(target) => Event::DirectoryAssigned { key, node: target.id, evidence },
                None => Event::DirectoryReleased { key },
            }
        }));
        Ok(events)
    })
}
