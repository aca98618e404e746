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
    rules::{EventsResult, Handler, Rules},
};
use crate::{
    access::{Action, User},
    audit::entry_for_service,
    command::DirectoryReport,
    event::Event,
    feasibility::Candidate,
    state::{Rejection, RejectionKind, State},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DesiredState, DirectoryEvidence, DirectoryKey, NodeState, ServiceName, Slot, Task,
    expand::{self, TaskContext},
    ids::NodeId,
    level::Level,
};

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
    let audit = move |state: &State| entry_for_service(state, "service.use-directories", service);
    Rules::for_users(Level::FIFTH, check, audit).with_effects(move |state| {
        let companions = list_companions(state, service, slot, node.is_some());
        let earlier = list_under_earlier_names(state, service, slot);
        derive_choice(state, service, slot, node, Followers { companions, earlier })
    })
}

/// Directories that go where those of a slot go.
#[derive(Default)]
pub(crate) struct Followers {
    /// Directories of the slot's service. The tasks of their slots have to follow too.
    companions: Vec<DirectoryKey>,
    /// Directories under earlier names of the service.
    earlier: Vec<DirectoryKey>,
}

/// Returns the events that give `node` the directories of a slot, and their `followers`.
pub(crate) fn derive_choice(
    state: &State,
    service: &ServiceName,
    slot: u32,
    node: Option<NodeId>,
    followers: Followers,
) -> EventsResult {
    let name = format!("{service}.{slot}");
    let mut keys = Vec::from_iter(state.directories_of(service, slot).map(|found| found.key.clone()));
    keys.extend(followers.companions);
    let slots = BTreeSet::from_iter(keys.iter().map(|key| Slot::Replica(key.slot)));
    keys.extend(followers.earlier);
    if keys.is_empty() {
        return Err(Rejection::not_found(format!("no node has a directory of {name}")));
    }
    let target = node.map(|node| find_node(state, node)).transpose()?;
    let tasks = state
        .list_namesakes(service)
        .flat_map(|service| slots.iter().flat_map(move |slot| state.slot_tasks(service.id, *slot)));
    let elsewhere: Vec<&Arc<Task>> =
        tasks.filter(|task| !task.is_final() && task.node.is_some() && task.node != node).collect();
    let is_down = |task: &Task| {
        let node = task.node.and_then(|node| state.node(node));
        node.is_none_or(|node| node.status.state == NodeState::Down)
    };
    if let Some(task) = elsewhere.iter().find(|task| !is_down(task)) {
        let task_node = task.node.map_or_else(String::new, |node| state.node_name(node));
        return Err(RejectionKind::DirectoriesInUse.advise(
            state.level(),
            [&["scale", &format!("{service}=0")]],
            |[command]| {
                format!(
                    "{name} still uses its directories on {task_node}: stop it first ({command}), copy \
                     the directories, and run this command again"
                )
            },
        ));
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
    events.extend(keys.into_iter().map(|key| match target {
        Some(target) => Event::DirectoryAssigned { key, node: target.id, evidence },
        None => Event::DirectoryReleased { key },
    }));
    Ok(events)
}

/// Returns the further directories that a user's choice for a slot concerns:
///
/// * those of stopped replicas that share the slot's files, so that they stay together. They are only
///   released with the slot's if their node is lost
/// * with `has_node`, the paths for which its waiting task has no directory, because it follows other data
fn list_companions(state: &State, service: &ServiceName, slot: u32, has_node: bool) -> Vec<DirectoryKey> {
    let is_lost = |node: NodeId| state.node(node).is_none_or(|node| node.status.state == NodeState::Down);
    let list_tasks = |slot: u32| {
        state.list_namesakes(service).flat_map(move |found| state.slot_tasks(found.id, Slot::Replica(slot)))
    };
    let mut keys = BTreeSet::new();
    for key in state.directories_of_stack(&service.stack).filter(|key| key.service == *service) {
        let Some(node) = state.directory(key).map(|directory| directory.node) else { continue };
        let own = state.directory(&DirectoryKey { slot, ..key.clone() });
        let is_shared = own.is_some_and(|own| own.node == node) && !expand::has_placeholder(&key.source);
        let is_stopped = || list_tasks(key.slot).all(|task| task.is_final() || task.node.is_none());
        if key.slot != slot && is_shared && (is_lost(node) || (has_node && is_stopped())) {
            keys.insert(key.clone());
        }
    }
    for task in list_tasks(slot).filter(|task| has_node && task.is_wanted() && task.node.is_none()) {
        let Some(template) = state.template_of(task) else { continue };
        let paths = state.data_directories(Candidate { template, service: task.service, slot: task.slot });
        keys.extend(
            paths.into_iter().filter(|key| key.service == *service && state.directory(key).is_none()),
        );
    }
    keys.into_iter().collect()
}

/// Returns the directories in which renamed or removed services of the stack have left the data of a slot.
/// They go where the slot's go. Otherwise they would lead it back, or an earlier name would return to an old
/// copy.
fn list_under_earlier_names(state: &State, service: &ServiceName, slot: u32) -> Vec<DirectoryKey> {
    let is_left = |key: &&DirectoryKey| {
        let has_path = state.is_writing_path(service, &key.source)
            || state.directories_of(service, slot).any(|own| own.key.source == key.source);
        key.service != *service
            && has_path
            && !expand::has_placeholder(&key.source)
            && !state.is_writing_path(&key.service, &key.source)
    };
    let left = state.directories_of_stack(&service.stack).filter(is_left);
    let left = Vec::from_iter(left.filter_map(|key| state.directory(key)));
    let of_slot = left.iter().copied().filter(|found| found.key.slot == slot);
    let nodes =
        BTreeSet::from_iter(state.directories_of(service, slot).chain(of_slot).map(|found| found.node));
    left.iter().filter(|found| nodes.contains(&found.node)).map(|found| found.key.clone()).collect()
}
