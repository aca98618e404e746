//! Says what the removal of a node, a stack or volumes would lose. Every client shows these losses before it
//! asks for confirmation, and the leader refuses to remove a node with data that nobody has given up.

use crate::preview::{Fate, plan_drain};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    AdoptionStage, BackupResult, CopyRole, ImageVolumeScope, Node, NodeState, Service, Volume,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::state::{KnownCopy, State};

/// Objects that a user wants to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// A node. Its data stays on the machine, where the cluster cannot reach it.
    Node(NodeId, Evacuation),
    /// A stack, without its volumes.
    Stack(String),
    /// Volumes with their data on all nodes, or only their unused copies on one node.
    Volumes(BTreeSet<String>, Option<NodeId>),
}

/// What leaves a node before its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evacuation {
    /// The node is removed as it is.
    Nothing,
    /// The node is drained.
    Tasks,
    /// The volumes that can move do so, and then the node is drained.
    TasksAndVolumes,
}

/// Something that the cluster no longer has after a removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Name of the volume, the slot, the task, the project, or the node of which nothing is known.
    pub name: String,
    /// Node that has it; `None` if it is on several nodes or on none.
    pub node: Option<NodeId>,
    /// What is lost of it.
    pub kind: LossKind,
}

/// Kind of a [`Loss`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossKind {
    /// Data of a volume that no other usable node has in the same state.
    Data {
        /// Standby that has all but the last writes.
        standby: Option<NodeId>,
        /// Nodes with other or older data of the volume.
        others: BTreeSet<NodeId>,
        /// True if the data is of a kind that can be moved, and its node is still ready for that.
        can_move: bool,
        /// Last good backup.
        backup: Option<BackupResult>,
    },
    /// Later data than the volume's own node has.
    LaterData,
    /// The standby of a volume whose writer has the data.
    Standby,
    /// A former copy of a volume, which may have writes that a failover has dropped.
    FormerCopy,
    /// Snapshots or outdated data of a volume whose present data is elsewhere.
    SpareCopy,
    /// The host path of a slot's bind mount.
    Directory(String),
    /// A task that would find no other node, with the reason.
    Task(String),
    /// The data of a volume, which is deleted.
    DeletedData {
        /// Nodes that have it. Empty if a driver keeps it, or if only copies are left.
        nodes: BTreeSet<NodeId>,
        /// Number of its snapshots.
        snapshots: usize,
        /// Last good backup.
        backup: Option<BackupResult>,
    },
    /// Another copy of a volume, which is deleted, with the time of its data if that is known.
    DeletedCopy(Option<Timestamp>),
    /// The backups of a volume, which end with the stack that declares them.
    Backups,
    /// The way back to Docker of an adopted project. Docker's own data is that from before the adoption.
    Adoption,
    /// The files at this path, which an adopted service has outside of its mounts.
    OwnFiles(String),
    /// Anything, because the state does not tell, for this reason.
    Unknown(String),
}

/// Returns what a removal would lose. An object that does not exist has nothing to lose.
#[must_use]
pub fn list_losses(state: &State, removal: &Removal) -> Vec<Loss> {
    match removal {
        Removal::Node(id, evacuation) => {
            state.node(*id).map(|node| list_node_losses(state, node, *evacuation)).unwrap_or_default()
        }
        Removal::Stack(stack) => {
            let is_backed_up = |volume: &&Arc<Volume>| {
                volume.stack.as_deref() == Some(stack.as_str())
                    && state.active_backup_policy(volume).is_some()
                    && (volume.data.has_home() || volume.csi.is_some())
            };
            let volumes = state.volumes().filter(is_backed_up);
            let create = |name: &str| Loss { name: name.to_owned(), node: None, kind: LossKind::Backups };
            volumes.map(|volume| create(&volume.name)).chain(list_own_files(state, stack)).collect()
        }
        Removal::Volumes(names, node) => {
            let volumes = names.iter().filter_map(|name| state.volume(name));
            volumes.flat_map(|volume| list_deletions(state, volume, *node)).collect()
        }
    }
}

/// Returns what the removal of a stack with its data erases besides volumes. Only nodes know whether several
/// replicas have written to the paths that their image declares.
#[must_use]
pub fn list_replica_losses(state: &State, stack: &str) -> Vec<Loss> {
    let may_have_data = |service: &&Arc<Service>| {
        state.find_image_volume_scope(service) == ImageVolumeScope::Node
            && state.tasks_of(service.id).any(|task| task.status.has_image_volumes)
    };
    let reason =
        "what its replicas have written to their image's VOLUME is erased at once, and cannot come back";
    let create = |service: &Arc<Service>| Loss {
        name: service.name.to_string(),
        node: None,
        kind: LossKind::Unknown(reason.to_owned()),
    };
    state.services_of(stack).filter(may_have_data).map(create).chain(list_own_files(state, stack)).collect()
}

/// Returns the adopted files that end with the tasks of a stack.
fn list_own_files(state: &State, stack: &str) -> Vec<Loss> {
    let mut losses = Vec::new();
    for service in state.services_of(stack).filter(|service| state.tasks_of(service.id).next().is_some()) {
        for path in service.spec.list_adopted_files() {
            losses.push(Loss { name: service.name.to_string(), node: None, kind: LossKind::OwnFiles(path) });
        }
    }
    losses
}

fn list_node_losses(state: &State, node: &Node, evacuation: Evacuation) -> Vec<Loss> {
    let create = |name: String, kind| Loss { name, node: Some(node.id), kind };
    let mut losses = Vec::new();
    if node.volumes.awaits_report {
        let reason = "it has not reported its volumes since the cluster was restored".to_owned();
        losses.push(create(node.name.clone(), LossKind::Unknown(reason)));
    }
    let mut moved = BTreeSet::new();
    if evacuation != Evacuation::Nothing {
        match plan_drain(state, node.id, evacuation == Evacuation::TasksAndVolumes) {
            Ok(plan) => {
                let moves = plan.moves.into_iter().filter(|planned| planned.to.is_ok());
                moved.extend(moves.flat_map(|planned| planned.volumes));
                let tasks = plan.tasks.into_iter();
                let tasks =
                    tasks.filter_map(|task| Some((state.task_name(state.task(task.task)?), task.fate)));
                let sleepers = plan.sleepers.into_iter();
                let sleepers = sleepers.map(|sleeper| (format!("{}.1", sleeper.service), sleeper.fate));
                let stopped = plan.stopped.into_iter();
                let stopped = stopped.map(|stop| (stop.service.to_string(), Fate::Stranded(stop.reason)));
                for (name, fate) in tasks.chain(sleepers).chain(stopped) {
                    if let Fate::Stranded(reason) = fate {
                        losses.push(create(name, LossKind::Task(reason)));
                    }
                }
            }
            Err(rejection) => {
                let reason = format!("its drain cannot be planned: {rejection}");
                losses.push(create(node.name.clone(), LossKind::Unknown(reason)));
            }
        }
    }
    // A shared volume keeps its data outside of the nodes. That of a stand-in is among the directories.
    let has_data =
        |volume: &&Arc<Volume>| !volume.removing && !volume.is_shared() && !volume.backups.is_stand_in;
    for volume in state.volumes().filter(has_data) {
        let mut kinds = judge_copies(state, volume, node);
        if moved.contains(&*volume.name) {
            kinds.retain(|kind| !matches!(kind, LossKind::Data { .. }));
        }
        losses.extend(kinds.into_iter().map(|kind| create(volume.name.to_string(), kind)));
    }
    for directory in state.directories_on(node.id) {
        losses.push(create(directory.key.slot_name(), LossKind::Directory(state.directory_path(directory))));
    }
    for adoption in state.adoptions_on(node.id).filter(|adoption| adoption.stage > AdoptionStage::Copying) {
        losses.push(create(adoption.project.clone(), LossKind::Adoption));
    }
    losses
}

/// Returns what one volume loses with a node.
fn judge_copies(state: &State, volume: &Volume, node: &Node) -> Vec<LossKind> {
    let homes = list_homes_with_data(state, volume);
    let (here, elsewhere): (Vec<KnownCopy<'_>>, Vec<KnownCopy<'_>>) =
        state.list_copies(volume).into_iter().partition(|copy| copy.node.id == node.id);
    let is_home = homes.contains(&node.id);
    if here.is_empty() && !is_home {
        return Vec::new();
    }
    let has_role = |role: CopyRole| here.iter().any(|copy| copy.role == role);
    let is_down = |id: &NodeId| state.node(*id).is_none_or(|home| home.status.state == NodeState::Down);
    // Without a home, any copy may be the only data. A standby is what is left of a writer that is down.
    let stands_in = (homes.is_empty() && here.iter().any(|copy| copy.role != CopyRole::Snapshot))
        || (has_role(CopyRole::Standby) && homes.iter().all(is_down));
    let mut kinds = Vec::new();
    if state.find_newer_copy(volume).is_some_and(|copy| copy.node.id == node.id) {
        kinds.push(LossKind::LaterData);
    } else if is_home || stands_in {
        let complete = || elsewhere.iter().filter(|copy| copy.role != CopyRole::Snapshot);
        let standby = complete().find(|copy| is_home && copy.role == CopyRole::Standby);
        let others = complete().map(|copy| copy.node.id).chain(homes.iter().copied());
        // Nodes copy only what their agents keep: no device, no storage of a plugin, no path of the user.
        let is_portable = volume.spec.is_directory() && volume.find_origin().is_none();
        kinds.push(LossKind::Data {
            standby: standby.map(|copy| copy.node.id),
            others: others.filter(|id| *id != node.id).collect(),
            can_move: is_portable && is_home && node.status.state == NodeState::Ready,
            backup: volume.backups.last_good.clone(),
        });
    }
    if has_role(CopyRole::Standby) {
        kinds.push(LossKind::Standby);
    }
    if here.iter().any(|copy| copy.role == CopyRole::Former && !copy.snapshot.is_empty()) {
        kinds.push(LossKind::FormerCopy);
    }
    if kinds.is_empty() {
        kinds.push(LossKind::SpareCopy);
    }
    kinds
}

/// Returns the nodes of a volume that are in the cluster, without those on which it has never had data, or
/// on which its data has vanished.
fn list_homes_with_data(state: &State, volume: &Volume) -> BTreeSet<NodeId> {
    let has_data = |node: &&Arc<Node>| {
        let is_empty = volume.data.is_reserved_on(node.id) || volume.data.is_missing_on(node.id);
        !is_empty || node.volumes.has_data_of(&volume.name)
    };
    volume.data.list_homes().filter_map(|id| state.node(id)).filter(has_data).map(|node| node.id).collect()
}

/// Returns what is deleted with a volume, or with its unused copy on `only_node`.
fn list_deletions(state: &State, volume: &Volume, only_node: Option<NodeId>) -> Vec<Loss> {
    let create = |node, kind| Loss { name: volume.name.to_string(), node, kind };
    let copies = state.list_copies(volume);
    let is_deleted = |copy: &&KnownCopy<'_>| match only_node {
        Some(node) => copy.node.id == node && copy.role == CopyRole::Former,
        None => matches!(copy.role, CopyRole::Standby | CopyRole::Former),
    };
    let others = copies.iter().filter(is_deleted);
    let mut losses =
        Vec::from_iter(others.map(|copy| create(Some(copy.node.id), LossKind::DeletedCopy(copy.time))));
    let nodes = list_homes_with_data(state, volume);
    let snapshots = copies.iter().filter(|copy| copy.role == CopyRole::Snapshot).count();
    // The data of a network file system, or of storage that existed before, outlasts the volume.
    let owns_data = (!volume.spec.driver.is_empty() && volume.spec.find_existing_id().is_none())
        || (volume.spec.is_directory() && volume.find_origin().is_none());
    let has_data = volume.csi.is_some() || !nodes.is_empty() || !copies.is_empty();
    if only_node.is_none() && owns_data && has_data {
        let backup = volume.backups.last_good.clone();
        losses.insert(0, create(None, LossKind::DeletedData { nodes, snapshots, backup }));
    }
    losses
}
