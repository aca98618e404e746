//! Volumes, as clients read them.

use super::{
    Filter, SortKey, View,
    visibility::{is_visible, may_read_service, restrict_labels, shows_values},
};
use crate::core::Core;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model as model;
use wharf_proto::v1;
use wharf_replicated::{
    access::{Rights, Subject, find_volume_owner},
    backup::{BackupPlace, find_backup_obstacle, find_backup_place, find_backup_policy, has_default_backups},
    csi::plan_volume,
    directories::{list_companions, list_inner_volumes, list_nested_volumes},
    state::{KnownCopy, State, VolumeUsers},
};

impl View for v1::Volume {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let selected = state.volumes().filter(|volume| {
            let is_on =
                |node| volume.data.is_on(node) || state.nodes_with_copies(volume).any(|copy| copy.id == node);
            filter.selects_stack(find_listing_stack(state, volume), || find_volume_owner(volume))
                && filter.selects_any_node(state, is_on)
                && filter.selects_name(&volume.name)
        });
        let mut indexes = None;
        selected.map(move |volume| {
            let indexes = indexes.get_or_insert_with(|| Indexes::new(state));
            let is_nested = indexes.nested.contains(&*volume.name);
            let place = find_backup_place(state, volume);
            let mut converted = v1::Volume {
                has_backups_only_elsewhere: place == BackupPlace::AllElsewhere,
                backup_obstacle: find_backup_obstacle(state, &Rights::ADMIN, volume).unwrap_or_default(),
                companions: list_tied_volumes(state, indexes, volume),
                used_by: indexes.users.list_services(&volume.name).iter().map(ToString::to_string).collect(),
                inner_volumes: if is_nested { list_inner_names(state, volume) } else { Vec::new() },
                csi: convert_csi_status(state, &indexes.users, volume),
                left_by: find_former_user(state, volume).unwrap_or_default(),
                ..convert_volume(state, volume)
            };
            if let Some(last) = &mut converted.last_backup
                && !last.id.is_empty()
                && place != BackupPlace::Here
            {
                let separator = if last.message.is_empty() { "" } else { "; " };
                last.message = format!("in the previous repository{separator}{}", last.message);
            }
            (SortKey::from_name(&volume.name), converted)
        })
    }

    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        if !rights.is_admin()
            && let Some(volume) = state.volume(&self.name)
        {
            self.backup_obstacle = find_backup_obstacle(state, rights, volume).unwrap_or_default();
        }
        let subject = Subject::Volume(&self.name);
        if !shows_values(state, rights, subject)
            && let Some(spec) = &mut self.spec
        {
            spec.mask_passwords();
            restrict_labels(state, rights, subject, &mut spec.labels);
        }
        self.used_by.retain(|name| may_read_service(state, rights, name));
        if !self.left_by.is_empty() && !may_read_service(state, rights, &self.left_by) {
            self.left_by.clear();
        }
        self.last_writer.take_if(|writer| !may_read_service(state, rights, &writer.service));
        self.companions.retain(|name| is_visible(state, rights, Subject::Volume(name)));
        is_visible(state, rights, subject)
    }
}

/// Returns the stack in whose list a volume is. One that the stack no longer declares, and that another stack
/// has written last, is in none: its data now belongs to that stack.
fn find_listing_stack<'a>(state: &State, volume: &'a model::Volume) -> Option<&'a str> {
    let stack = volume.stack.as_deref()?;
    let writer = volume.data.find_last_writer().filter(|writer| !writer.is_run());
    let has_gone_over = writer.is_some_and(|writer| *writer.service.stack != *stack)
        && state.find_declaring_stack(volume).is_none();
    (!has_gone_over).then_some(stack)
}

/// Returns the service whose replica has left a found volume, by the volume's name.
fn find_former_user(state: &State, volume: &model::Volume) -> Option<String> {
    if !volume.found {
        return None;
    }
    let (service, _, slot) = state.parse_image_volume_name(&volume.name)?;
    // A node adds the id of the task if the name is taken.
    let number = slot.split_once('.').map_or(slot, |(number, _)| number);
    number.parse::<u32>().is_ok().then(|| service.name.to_string())
}

/// Results of the searches that a list of volumes makes once, and not for each volume.
struct Indexes<'a> {
    users: VolumeUsers<'a>,
    neighbours: MountedTogether,
    /// Names of the directories that contain another one, or lie within one.
    nested: BTreeSet<&'a str>,
}

impl<'a> Indexes<'a> {
    fn new(state: &'a State) -> Self {
        Indexes {
            users: state.index_volume_users(),
            neighbours: index_mounted_together(state),
            nested: list_nested_volumes(state),
        }
    }
}

fn list_inner_names(state: &State, volume: &model::Volume) -> Vec<String> {
    list_inner_volumes(state, volume).iter().map(|inner| inner.name.to_string()).collect()
}

/// Converts a volume. The message has two lists of nodes: `homes` are those whose data the volume's tasks
/// use, and `copies` are others that have data under the same name, for example from before the volume was
/// moved. The fields that need `Indexes` are left out.
pub(crate) fn convert_volume(state: &State, volume: &model::Volume) -> v1::Volume {
    let copies = state.nodes_with_copies(volume).map(|node| v1::VolumeHome {
        node_id: node.id.to_string(),
        node: node.name.clone(),
        state: node.status.state.to_string(),
    });
    // The nodes to which a CSI volume is attached are homes too.
    let attachments =
        volume.csi.iter().flat_map(|csi| &csi.attachments).filter(|(_, attachment)| attachment.is_active());
    let attached = attachments.map(|(id, attachment)| (*id, attachment.node_name.as_str()));
    // The volume records the name of each node, so that a node that was removed can still be named.
    let homes =
        volume.data.list_named_homes().map(|(id, name)| (id, &**name)).chain(attached).map(|(id, name)| {
            let node = state.node(id);
            v1::VolumeHome {
                node_id: id.to_string(),
                node: node.map_or_else(|| name.to_string(), |node| node.name.clone()),
                state: node.map_or_else(|| "gone".to_owned(), |node| node.status.state.to_string()),
            }
        });
    v1::Volume {
        spec: Some((&volume.spec).into()),
        homes: homes.collect(),
        created: volume.created.0,
        copies: copies.collect(),
        all_copies: state.list_copies(volume).iter().map(convert_copy).collect(),
        conflicts: state.list_conflicts(volume),
        standby: convert_standby(state, volume).map(Box::new),
        held: volume.hold.is_some(),
        is_written: volume.data.is_written(),
        last_writer: volume.data.find_last_writer().map(|writer| v1::VolumeWriter {
            service: writer.service.to_string(),
            target: writer.target.to_string(),
            image: writer.image.to_string(),
        }),
        shared: volume.is_shared(),
        size: None,
        moving_to: volume.moving.map(|moving| state.node_name(moving.to)).unwrap_or_default(),
        ..convert_backups(state, volume)
    }
}

/// Returns the other volumes that have to be on the node of a volume: the directories around or within it,
/// the volumes that a task mounts together with it, and in turn those that are tied to these.
fn list_tied_volumes(state: &State, indexes: &Indexes<'_>, volume: &model::Volume) -> Vec<String> {
    // The volumes of a standby unit are handed over together, so they need not follow each other.
    let moves_alone = |volume: &model::Volume| {
        volume.data.count_homes() == 1
            && volume.spec.is_directory()
            && volume.standby.is_none()
            && !volume.removing
            && !state.is_csi_volume(volume)
    };
    let mut tied = BTreeSet::from([&*volume.name]);
    let mut unvisited = vec![volume];
    // All companions of a directory have the same companions, so one search serves them all.
    let mut searched = BTreeSet::new();
    while let Some(next) = unvisited.pop() {
        let mut found = Vec::new();
        if indexes.nested.contains(&*next.name) && !searched.contains(&*next.name) {
            found = list_companions(state, next);
            searched.extend(found.iter().map(|&other| &*other.name));
        }
        if moves_alone(next) {
            for name in indexes.neighbours.get(&*next.name).into_iter().flatten() {
                let Some(other) = state.volume(name) else { continue };
                if moves_alone(other) {
                    found.push(other);
                }
            }
        }
        unvisited.extend(found.into_iter().filter(|other| tied.insert(&*other.name)));
    }
    tied.into_iter().filter(|name| **name != *volume.name).map(String::from).collect()
}

/// Names of all volumes of the tasks that mount a volume, by the name of that volume.
type MountedTogether = BTreeMap<String, BTreeSet<String>>;

/// Searches the tasks once for a whole list of volumes.
fn index_mounted_together(state: &State) -> MountedTogether {
    let mut index = MountedTogether::new();
    // A one-off container must not join the volumes of services.
    for service in state.services().filter(|service| service.spec.run.is_none()) {
        // A stopped service has only its template. Only tasks have the volumes of slots and of images.
        let declared = Vec::from_iter(service.spec.template.container.volume_names().map(String::from));
        let tasks = state.tasks_of(service.id).filter(|task| task.is_wanted());
        let mounted = tasks.map(|task| Vec::from_iter(state.volumes_of(task).into_iter().map(String::from)));
        for group in mounted.chain([declared]).filter(|group| group.len() > 1) {
            for name in &group {
                index.entry(name.clone()).or_default().extend(group.iter().cloned());
            }
        }
    }
    index
}

fn convert_copy(copy: &KnownCopy<'_>) -> v1::VolumeCopy {
    v1::VolumeCopy {
        node_id: copy.node.id.to_string(),
        node: copy.node.name.clone(),
        role: copy.role.as_str().to_owned(),
        snapshot: copy.snapshot.to_owned(),
        time: copy.time.unwrap_or_default().0,
    }
}

/// Converts only the name, the stack and the backups of a volume. This is cheap, because it does not search
/// the services that use the volume.
pub(crate) fn convert_backups(state: &State, volume: &model::Volume) -> v1::Volume {
    let policy = find_backup_policy(state, volume);
    let backups_declared = policy.is_some();
    let default_backups = if has_default_backups(state, volume) { policy } else { None };
    // The settings of backups end when the stack that declares them is removed. A failed backup cannot be
    // retried then, so it is hidden.
    let have_backups_ended = volume.spec.find_wanted_backup().is_some() && !backups_declared;
    let failure = if have_backups_ended { None } else { volume.backups.failure.as_ref() };
    v1::Volume {
        name: volume.name.to_string(),
        stack: volume.stack.as_deref().unwrap_or_default().to_owned(),
        removing: volume.removing,
        last_backup: volume.backups.last_good.as_ref().map(Into::into),
        failed_backup: failure.map(Into::into),
        backups_paused: volume.backups.paused,
        backups_declared,
        is_stand_in: volume.backups.is_stand_in,
        default_backups: default_backups.map(|policy| Box::new(v1::BackupPolicy::from(&*policy))),
        repository_check: volume.backups.check.as_ref().map(|check| v1::BackupResult {
            at: check.at.0,
            message: check.failure.as_deref().unwrap_or_default().to_owned(),
            ..v1::BackupResult::default()
        }),
        ..v1::Volume::default()
    }
}

/// Returns the status of the volume's standby copy on another node, if the volume should have one.
fn convert_standby(state: &State, volume: &model::Volume) -> Option<v1::StandbyStatus> {
    if volume.spec.standby.is_none() || !volume.data.has_home() || volume.removing {
        return None;
    }
    // `record.order` assigns the roles: it names the standby node, and the phase of a failover.
    let record = volume.standby.as_deref();
    let node = record.and_then(|record| state.node(record.order.standby?));
    let standby_state = match record.zip(node) {
        None => "missing",
        Some((_, node)) if node.status.state != model::NodeState::Ready => "unreachable",
        Some((record, _)) if record.order.phase != model::StandbyPhase::Steady => "taking over",
        Some((record, _)) if !record.has_copy => "copying",
        // A writer with an older disk sends no rounds, so such a copy also has a delay.
        Some((_, node)) if state.find_newer_copy(volume).is_some_and(|copy| copy.node.id == node.id) => {
            "ahead"
        }
        Some((record, _)) if record.delay.is_some() => "behind",
        Some(_) => "ready",
    };
    let (node_id, node) = node.map(|node| (node.id.to_string(), node.name.clone())).unwrap_or_default();
    Some(v1::StandbyStatus { node_id, node, state: standby_state.to_owned(), age: None })
}

/// Returns the status of a volume that a CSI plugin provides, or `None` for other volumes.
fn convert_csi_status(
    state: &State,
    users: &VolumeUsers<'_>,
    volume: &model::Volume,
) -> Option<v1::CsiStatus> {
    let csi = volume.csi.as_ref()?;
    let users = users.list_tasks(&volume.name);
    // Whether a snapshot or restore runs is unknown here. Assuming that one runs keeps pending copies in the
    // plan.
    let has_job = true;
    // The plan (the next calls of the CSI plugin) is only described here, and not executed.
    let plan = plan_volume(state, volume, &users, has_job, state.now());
    let handle = csi.storage.handle.clone().unwrap_or_default();
    Some(v1::CsiStatus {
        id: handle.id,
        capacity: handle.bytes,
        topology: handle.topology.iter().map(Into::into).collect(),
        message: plan.describe(csi),
        stuck: plan.is_stuck(csi),
    })
}
