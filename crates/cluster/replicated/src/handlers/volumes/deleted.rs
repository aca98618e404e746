//! Commands about deleted volumes. A deletion is a removal whose nodes put the data aside. The nodes decide
//! when it goes, and the records follow their reports.

use super::find_volume;
use crate::{
    access::{Action, Rights, Subject, User, check_volume},
    audit::entry_for_volume,
    event::Event,
    handlers::rules::{Handler, Rules},
    state::{KeepObstacle, Rejection, RejectionKind, State},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AccessKind, AccessValue, AuditEntry, BackupHistory, Custody, DeletedVolume, DeletedVolumeReport,
    DeletionNews, DeletionOrder, Node, NodeState, StandbyHistory, Volume, VolumeSpec, find_volume_owner,
    ids::{NodeId, Timestamp},
    level::Level,
};

impl State {
    /// Returns the deleted volumes that a caller may see, bring back and erase: those that it could use
    /// before their deletion, if it still has the role. `account` is the id of its account.
    pub fn list_reachable_deleted_volumes<'a>(
        &'a self,
        rights: &'a Rights,
        account: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<DeletedVolume>> {
        self.deleted_volumes().filter(move |record| {
            let was_user = account.is_some_and(|id| record.accounts.contains(id));
            let may_reach =
                rights.is_admin() || (was_user && rights.allows(Action::Deploy, record.find_owner()));
            may_reach && record.order == DeletionOrder::Keep
        })
    }

    /// Returns whether a node's report of its deleted volumes would change the state.
    #[must_use]
    pub fn is_deletion_report_new(&self, node: NodeId, volumes: Option<&[DeletedVolumeReport]>) -> bool {
        !derive_report(self, node, volumes).is_empty()
    }
}

/// Removes a volume, whose nodes keep its data if they can. Otherwise, `force` works as for a removal.
pub(crate) fn delete(name: &str, force: bool) -> Handler<'_> {
    let check = move |user: User| Subject::Volume(name).check_change(user.state, user.rights);
    let audit = move |state: &State| entry_for_volume(state, "volume.remove", name);
    Rules::for_users(Level::DELETED_VOLUMES, check, audit).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let removal = super::remove(name, /* force */ true).derive_events(state);
        // Other nodes keep their data although one agent is too old.
        let can_keep = matches!(state.find_keep_obstacle(volume), None | Some(KeepObstacle::OldAgent(_)));
        let asked = removal.iter().flatten().filter_map(|event| match event {
            Event::VolumeDeletionRequested { node, .. } => state.node(*node),
            _ => None,
        });
        // A node that has missed an earlier deletion has the data of that volume.
        let has_earlier_data = |node: &Node| {
            state.find_requested_custody(node.id, name).is_some()
                || (state.level() >= Level::DATA_IDENTITIES && node.volumes.awaits_removal(name))
        };
        let keepers = asked.filter(|node| can_keep && node.volumes.keeps_deleted && !has_earlier_data(node));
        let nodes = BTreeMap::from_iter(keepers.map(|node| (node.id, Custody::Requested)));
        if nodes.is_empty() {
            return super::remove(name, force).derive_events(state);
        }
        let mut id = state.now().0;
        while state.deleted_volume(id).is_some() {
            id += 1;
        }
        let record = DeletedVolume {
            id,
            deleted: state.now(),
            volume: Arc::new(strip_copies(volume)),
            accounts: list_deployers(state, find_volume_owner(volume)),
            nodes,
            order: DeletionOrder::Keep,
        };
        Ok([store(record, /* news */ None)].into_iter().chain(removal?).collect())
    })
}

fn store(record: DeletedVolume, news: Option<DeletionNews>) -> Event {
    Event::DeletedVolumeChanged { record: Arc::new(record), news }
}

/// Returns a volume without its standby, which ends with the deletion, and without the copies that nodes
/// report again when it is back.
fn strip_copies(volume: &Volume) -> Volume {
    let mut data = volume.data.clone();
    for (node, _) in volume.data.list_reported() {
        data.set_reported(node, &[]);
    }
    for node in volume.data.list_homes().filter(|node| volume.data.is_reserved_on(*node)) {
        data.remove_home(node);
    }
    let former_nodes = volume.standby_history.former_nodes.clone();
    let standby_history = StandbyHistory { former_nodes, ..StandbyHistory::default() };
    Volume { data, standby: None, standby_history, ..volume.clone() }
}

/// Returns the ids of the accounts that may deploy a stack.
fn list_deployers(state: &State, stack: &str) -> BTreeSet<Arc<str>> {
    let ids = state.access_records(AccessKind::Account).filter_map(|record| match &record.value {
        AccessValue::Account(account) if Rights::of_account(state, account).allows(Action::Deploy, stack) => {
            Some(account.id.clone())
        }
        _ => None,
    });
    ids.collect()
}

fn find_kept(state: &State, id: u64) -> Result<&Arc<DeletedVolume>, Rejection> {
    let record = state.deleted_volume(id).filter(|record| record.order == DeletionOrder::Keep);
    record.ok_or_else(|| Rejection::not_found(format!("there is no deleted volume {id:x}")))
}

/// Returns the rules of a command about a deleted volume, which is to get `new_name`. They know only the
/// caller's roles. Its account is a matter of [`State::list_reachable_deleted_volumes`].
fn create_rules<'a>(action: &'static str, id: u64, new_name: Option<&'a str>) -> Rules<'a> {
    let check = move |user: User| {
        let Some(record) = user.state.deleted_volume(id) else {
            return user.rights.check_anywhere(Action::Deploy);
        };
        let stack = record.find_owner();
        user.rights.check_owner(Action::Deploy, stack)?;
        new_name
            .map_or(Ok(()), |name| check_volume(user.state, user.rights, stack, name, &VolumeSpec::default()))
    };
    let audit = move |state: &State| {
        let record = state.deleted_volume(id);
        let name = new_name.or(record.map(|record| &*record.volume.name)).unwrap_or_default();
        let stack = record.map(|record| record.find_owner().to_owned()).unwrap_or_default();
        AuditEntry { stack, ..AuditEntry::new(action, name) }.with_detail(format!("{id:x}"))
    };
    Rules::for_users(Level::DELETED_VOLUMES, check, audit)
}

/// Lets the nodes of a deleted volume erase it.
pub(crate) fn erase(id: u64) -> Handler<'static> {
    create_rules("volume.erase", id, /* new_name */ None).with_effects(move |state| {
        let record = DeletedVolume::clone(find_kept(state, id)?);
        Ok(vec![store(DeletedVolume { order: DeletionOrder::Erase, ..record }, /* news */ None)])
    })
}

/// Makes a deleted volume the volume `name`. Its tasks wait until the nodes have put the data back.
pub(crate) fn undelete(id: u64, name: &str) -> Handler<'_> {
    create_rules("volume.undelete", id, Some(name)).with_effects(move |state| {
        let record = find_kept(state, id)?;
        let has_data = |node: &NodeId| state.node(*node).is_some_and(|node| node.volumes.has_data_of(name));
        if state.volume(name).is_some() || record.nodes.keys().any(has_data) {
            return Err(refuse_taken_name(state, record, name));
        }
        for (node, custody) in record.list_needed_nodes() {
            check_node_can_return(state, record, node, custody)?;
        }
        let volume = Arc::new(revive(state, &record.volume, name));
        let name = &volume.name;
        let order = DeletionOrder::Return(name.clone());
        let mut events = vec![
            Event::VolumeUndeleted { volume: volume.clone() },
            store(DeletedVolume { order, ..DeletedVolume::clone(record) }, /* news */ None),
        ];
        // No task may start empty on a node that has erased its part.
        let erased = volume.data.list_homes().filter(|node| !record.nodes.contains_key(node));
        let erased = erased.filter(|node| state.node(*node).is_some());
        events.extend(erased.map(|node| Event::VolumeMissing { name: name.clone(), node, is_missing: true }));
        Ok(events)
    })
}

/// Names the ways to bring a volume back whose name is taken. They use its id, because the removal of the
/// present volume leaves two deleted ones of that name.
fn refuse_taken_name(state: &State, record: &DeletedVolume, name: &str) -> Rejection {
    let id = record.format_id();
    let mut free = format!("{name}_old");
    while state.volume(&free).is_some() {
        free.push_str("_old");
    }
    RejectionKind::TakenVolumeName.advise_as(
        state.level(),
        [&["volume", "undelete", id.as_str(), "--as", free.as_str()], &["volume", "rm", name]],
        |[beside, remove]| {
            Rejection::Conflict(format!(
                "there is already a volume {name}: choose another name with --as: {beside}; to replace the \
                 present volume, take its stack down, run: {remove}, and undelete {id} before the next apply"
            ))
        },
    )
}

fn check_node_can_return(
    state: &State,
    record: &DeletedVolume,
    node: NodeId,
    custody: Custody,
) -> Result<(), Rejection> {
    let (name, node_name) = (&record.volume.name, state.node_name(node));
    if state.node(node).is_none_or(|node| node.status.state != NodeState::Ready) {
        return Err(Rejection::Precondition(format!(
            "node {node_name} has the data of {name}, and is not ready; try again when it is back"
        )));
    }
    if custody == Custody::Requested {
        return Err(Rejection::Precondition(format!(
            "node {node_name} is still putting the data of {name} aside; try again later"
        )));
    }
    Ok(())
}

/// Returns the record with which a deleted volume comes back as `name`.
fn revive(state: &State, deleted: &Volume, name: &str) -> Volume {
    let mut volume = Volume { name: name.into(), ..deleted.clone() };
    if *deleted.name != *name {
        // Only an id tells its backups from those of a later volume with the old name.
        if deleted.id.is_some() && !volume.former_names.contains(&deleted.name) {
            volume.former_names.push(deleted.name.clone());
        }
        // Schedules, a project's path and an image's path all find their volume by its name.
        volume.backups = BackupHistory::default();
        volume.spec = VolumeSpec { backup: None, directory: None, standby: None, ..deleted.spec.clone() };
        volume.image_mount = None;
    }
    // Tasks that have started since have other files at that path, and must not count as its users. The slot
    // finds the volume by its name instead.
    volume.image_mount.take_if(|mount| {
        let mut others = state.list_image_mounts_of(&mount.service);
        state.list_namesakes(&mount.service).next().is_some()
            || others.any(|(_, other)| other.slot == mount.slot && other.path == mount.path)
    });
    volume
}

/// Records all deleted volumes of a node. `volumes` is `None` if its agent keeps none.
pub(crate) fn report(id: NodeId, volumes: Option<&[DeletedVolumeReport]>) -> Handler<'_> {
    Rules::for_controllers(Level::DELETED_VOLUMES).with_events(move |state| derive_report(state, id, volumes))
}

fn derive_report(state: &State, id: NodeId, volumes: Option<&[DeletedVolumeReport]>) -> Vec<Event> {
    let Some(node) = state.node(id) else { return Vec::new() };
    let mut events = Vec::new();
    if node.volumes.keeps_deleted != volumes.is_some() {
        events.push(Event::DeletionSupportChanged { node: id, keeps_deleted: volumes.is_some() });
    }
    let mut reports = BTreeMap::from_iter(volumes.into_iter().flatten().map(|report| (report.id, report)));
    for record in state.deleted_volumes().filter(|record| record.nodes.contains_key(&id)) {
        events.extend(follow_report(node, record, reports.remove(&record.id)));
    }
    // The others were deleted after the backup of this state, or in another cluster.
    let kept = reports.into_values().filter(|report| !report.is_evicted && is_believed(state, node, report));
    events.extend(kept.filter_map(|report| adopt(state, id, report)));
    events
}

/// Returns whether a node is believed about a deleted volume that the state does not expect there.
fn is_believed(state: &State, node: &Node, report: &DeletedVolumeReport) -> bool {
    let may_have_had_it = || {
        state.level() < Level::CREDIBLE_DELETED_VOLUMES || state.is_credible_about_volume(node, &report.name)
    };
    state.may_introduce_volumes(node) || (state.was_restored() && may_have_had_it())
}

/// Returns the events for what a node of a deleted volume has reported about it, or has left out.
fn follow_report(node: &Node, record: &DeletedVolume, report: Option<&DeletedVolumeReport>) -> Vec<Event> {
    let is_requested = record.nodes.get(&node.id) == Some(&Custody::Requested);
    let is_kept = report.is_some_and(|report| !report.is_evicted);
    let is_unanswered = is_requested && node.volumes.to_delete.contains_key(&record.volume.name);
    if (is_kept && !is_requested) || (!is_kept && is_unanswered) {
        return Vec::new();
    }
    let mut changed = record.clone();
    if is_kept {
        changed.nodes.insert(node.id, Custody::Confirmed);
        return vec![store(changed, Some(DeletionNews::Kept(node.id)))];
    }
    changed.nodes.remove(&node.id);
    let news = match (&record.order, report) {
        (_, Some(_)) => Some(DeletionNews::Evicted(node.id)),
        (DeletionOrder::Keep | DeletionOrder::Erase, None) if !is_requested => {
            Some(DeletionNews::Erased(node.id))
        }
        // The data is back, or the node had nothing to keep.
        _ => None,
    };
    let mut events = vec![store(changed, news)];
    // The node has reported its volumes before, so the data would be among them.
    if let DeletionOrder::Return(name) = &record.order
        && record.volume.data.is_on(node.id)
        && !node.volumes.has_data_of(name)
    {
        events.push(Event::VolumeMissing { name: name.clone(), node: node.id, is_missing: true });
    }
    events
}

/// Records a deleted volume that the state does not expect on a node. Nobody knows who could use it, so it is
/// left to admins.
fn adopt(state: &State, node: NodeId, report: &DeletedVolumeReport) -> Option<Event> {
    let mut record = match state.deleted_volume(report.id) {
        Some(known) if *known.volume.name == *report.name => DeletedVolume::clone(known),
        Some(_) => return None,
        None => {
            let deleted = Timestamp(report.id).min(state.now());
            let name = report.name.as_str().into();
            DeletedVolume {
                id: report.id,
                deleted,
                volume: Arc::new(Volume { name, found: true, created: deleted, ..Volume::default() }),
                accounts: BTreeSet::new(),
                nodes: BTreeMap::new(),
                order: DeletionOrder::Keep,
            }
        }
    };
    record.nodes.insert(node, Custody::Confirmed);
    Some(store(record, Some(DeletionNews::Kept(node))))
}

/// Returns the events that take a node that leaves the cluster out of the deleted volumes.
pub(crate) fn forget_node(state: &State, node: NodeId) -> impl Iterator<Item = Event> {
    state.deleted_volumes().filter(move |record| record.nodes.contains_key(&node)).map(move |record| {
        let mut changed = DeletedVolume::clone(record);
        changed.nodes.remove(&node);
        store(changed, /* news */ None)
    })
}
