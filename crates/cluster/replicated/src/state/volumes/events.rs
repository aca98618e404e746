//! Applies events about volumes. The homes in `Volume::data` are the nodes that a volume is on, which limit
//! where its tasks run. `Node::volumes` is the data that a node has, according to its agent. The two can
//! differ: a volume may have left a node that still has its data.
//!
//! A volume may have a *standby*, a second node to which its *writer* node sends copies. After the state was
//! restored from a backup, `expects_data` marks such a volume until it is known which node has its data.
//!
//! Copies of the state share their volumes and nodes, so `get_mut` clones a shared object before it is
//! changed. `change` is the same as `get_mut`, with the change in a closure. Both skip an unknown object.

use crate::{
    event::Event,
    state::{
        ReconcileQueue, State,
        domain::{Domain, advance_next_id, change, get_mut},
        history::Content,
    },
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    BackupHistory, CsiVolume, DataId, DataRecord, NodeVolumes, NoticeKind, PluginScope, Schedule, Service,
    Volume, VolumeSpec, find_volume_owner,
    ids::{NodeId, Timestamp},
};

/// Events about volumes.
pub(crate) struct Volumes;

impl Domain for Volumes {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::VolumeRecorded { name, stack, spec } => record_volume(state, name, stack, spec),
            Event::VolumePlaced { name, node } => {
                let node_name = state.node(*node).map_or_else(|| node.to_string(), |node| node.name.clone());
                let scope = state
                    .volume(name)
                    .and_then(|volume| state.node(*node)?.find_plugin_scope(&volume.spec.driver));
                if let Some(volume) = get_mut(&mut state.volumes, name) {
                    volume.global |= scope == Some(PluginScope::Global);
                    volume.data.add_home(*node, &node_name);
                    volume.data.follow_home();
                    volume.standby_history.expects_data = false;
                }
            }
            // A task has been placed on the node, but has not used the volume there yet.
            Event::VolumeReserved { name, node } => {
                if let Some(volume) = get_mut(&mut state.volumes, name) {
                    volume.data.set_reserved(*node, /* is_reserved */ true);
                }
            }
            Event::VolumeUsed { name, node } => {
                if let Some(volume) = get_mut(&mut state.volumes, name) {
                    volume.data.set_reserved(*node, /* is_reserved */ false);
                }
            }
            Event::VolumeMissing { name, node, is_missing } => {
                change(&mut state.volumes, name, |volume| volume.data.set_vanished(*node, *is_missing));
            }
            Event::VolumeRemoving { name } => {
                change(&mut state.volumes, name, |volume| {
                    volume.removing = true;
                    volume.standby = None;
                });
            }
            Event::VolumeDeletedOnNode { name, node } => {
                if let Some(volume) = get_mut(&mut state.volumes, name) {
                    volume.data.remove_home(*node);
                    // Replication ends with the data on the writer.
                    if volume.standby.as_ref().is_some_and(|standby| standby.order.writer == *node) {
                        volume.standby = None;
                    }
                }
                clear_volume_data(state, name, *node);
            }
            Event::VolumeRemoved { name } => {
                state.set_image_mount(name, /* mount */ None);
                state.change_data(&DataId::Volume(name.clone()), |data| *data = DataRecord::default());
                state.volumes.remove(name);
                state.cancel_returns(name);
                crate::state::removed_stacks::shorten_those_without_data(state);
            }
            Event::ImageMountChanged { name, mount } => state.set_image_mount(name, mount.as_ref()),
            // `held` has the names of the volumes of which the node has data.
            Event::VolumesReported { node, held } => {
                set_reported_volumes(state, *node, held.as_ref());
                if let Some(held) = held {
                    super::copies::confirm_present_data(state, *node, held);
                }
            }
            Event::VolumeCopiesReported { name, node, copies } => {
                change(&mut state.volumes, name, |volume| volume.data.set_reported(*node, copies));
            }
            // A node has reported data of a volume that the state does not know.
            Event::VolumeFound { name, .. } => {
                let found = Volume { found: true, ..new_volume(state, name, &None, &VolumeSpec::default()) };
                state.volumes.insert(name.clone(), Arc::new(found));
            }
            Event::VolumeUnplaced { name, node } => unplace_volume(state, name, *node),
            Event::VolumeDeletionRequested { name, node, copied_by_move } => {
                super::copies::note_deletion(state, name, *node);
                if let Some(node) = get_mut(&mut state.nodes, node) {
                    node.volumes.to_delete.insert(name.clone(), *copied_by_move);
                }
            }
            Event::VolumeDeletionConfirmed { name, node } => clear_volume_data(state, name, *node),
            Event::VolumeConflictsChanged { name, node, paths } => {
                if let Some(node) = get_mut(&mut state.nodes, node) {
                    if paths.is_empty() {
                        node.volumes.conflicts.remove(name);
                    } else {
                        node.volumes.conflicts.insert(name.clone(), paths.clone());
                    };
                }
            }
            Event::VolumeMoving { name, moving } => {
                if let Some(moving) = moving {
                    // The number of a move is taken from the same sequence as the ids of tasks and services.
                    advance_next_id(state, moving.number);
                }
                if let Some(volume) = get_mut(&mut state.volumes, name) {
                    volume.moving = *moving;
                }
            }
            // A hold keeps all tasks from using the volume, for example during a restore, and `None` ends it.
            // It is unrelated to a node's `held` volumes.
            Event::VolumeHeld { name, hold } => {
                change(&mut state.volumes, name, |volume| {
                    volume.hold = *hold;
                    volume.data.forget_unwritten();
                    if volume.backups.find_unfinished_restore().is_some() {
                        volume.backups.unfinished = None;
                    }
                });
            }
            Event::UnfinishedWorkChanged { name, work } => {
                change(&mut state.volumes, name, |volume| volume.backups.unfinished.clone_from(work));
            }
            Event::CsiVolumeChanged { name, csi } => {
                change(&mut state.volumes, name, |volume| volume.csi = Some(csi.clone()));
            }
            Event::AdminBackupsKept { name } => {
                change(&mut state.volumes, name, |volume| volume.backups.is_chosen_by_admin = true);
            }
            Event::StandInCreated { name } => {
                change(&mut state.volumes, name, |volume| volume.backups.is_stand_in = true);
            }
            Event::BackupRecorded { name, due, result } => {
                change(&mut state.volumes, name, |volume| {
                    volume.backups.record(*due, result.clone());
                    // The schedule runs, so its next end is news again.
                    if due.is_some() {
                        volume.data.set_dismissed(NoticeKind::BackupsEnded, /* is_dismissed */ false);
                    }
                });
            }
            Event::RepositoryUsed { name, location } => {
                change(&mut state.volumes, name, |volume| volume.add_repository(location));
            }
            Event::RepositoryChecked { name, check } => {
                change(&mut state.volumes, name, |volume| volume.backups.check = Some(check.clone()));
            }
            Event::BackupsPaused { name, paused } => {
                change(&mut state.volumes, name, |volume| volume.backups.paused = *paused);
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let node = |id| state.node(id).map_or_else(String::new, |node| node.name.clone());
        Some(match event {
            Event::VolumeRecorded { name, .. } if state.volume(name).is_none() => {
                Content::new("volume", name, "created", "")
            }
            Event::VolumePlaced { name, node: on } => Content::new("volume", name, "placed", &node(*on)),
            Event::VolumeMissing { name, node: on, is_missing } => {
                Content::new("volume", name, if *is_missing { "missing" } else { "found" }, &node(*on))
            }
            Event::VolumeRemoving { name } => Content::new("volume", name, "removing", ""),
            Event::VolumeRemoved { name } => Content::new("volume", name, "removed", ""),
            Event::VolumeFound { name, node: on } => Content::new("volume", name, "found", &node(*on)),
            Event::VolumeDeletionRequested { name, node: on, .. } => {
                Content::new("volume", name, "to be deleted", &node(*on))
            }
            Event::VolumeDeletionConfirmed { name, node: on } => {
                Content::new("volume", name, "deleted", &node(*on))
            }
            Event::VolumeMoving { name, moving: Some(moving) } => {
                Content::new("volume", name, "moving", &node(moving.to))
            }
            Event::CsiVolumeChanged { name, csi } => {
                let (action, message) = describe_csi_change(state.volume(name)?.csi.as_ref()?, csi)?;
                Content::new("volume", name, action, &message)
            }
            Event::BackupRecorded { name, result, .. } => match &result.id {
                Some(id) => {
                    Content::new("volume", name, "backed up", format!("{id} {}", result.message).trim_end())
                }
                None => Content::new("volume", name, "backup failed", &result.message),
            },
            // From here on, the cluster finishes or undoes the restore.
            Event::UnfinishedWorkChanged { name, work: Some(work) } => {
                let wharf_model::UnfinishedWork::Restore(restore) = &**work else { return None };
                let origin = if restore.is_backup { "backup" } else { "snapshot" };
                Content::new("volume", name, "restoring", &format!("from a {origin}"))
            }
            Event::RepositoryChecked { name, check } => match &check.failure {
                None => Content::new("volume", name, "repository checked", ""),
                Some(reason) => Content::new("volume", name, "repository check failed", reason),
            },
            Event::BackupsPaused { name, paused: true } => {
                Content::new("volume", name, "backups paused", &describe_pause(name))
            }
            Event::BackupsPaused { name, paused: false } => {
                Content::new("volume", name, "backups resumed", "")
            }
            _ => return None,
        })
    }

    fn find_owner<'a>(&self, state: &'a State, _: &Event, name: &str) -> Option<&'a str> {
        state.volume(name).map(|volume| find_volume_owner(volume))
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        // A volume can be a writable path of a Compose project. Once it is on a node, the tasks that use it
        // on other nodes have to move there, so their services are reconciled.
        if let Event::VolumePlaced { name, .. }
        | Event::VolumeUnplaced { name, .. }
        | Event::VolumeRecorded { name, .. } = event
            && let Some(volume) = state.volume(name).filter(|volume| volume.spec.directory.is_some())
            && let Some(stack) = &volume.stack
        {
            let uses_volume = |service: &&Arc<Service>| {
                service
                    .templates
                    .values()
                    .any(|template| template.spec.container.volume_names().any(|used| *used == **name))
            };
            queue.services.extend(state.services_of(stack).filter(uses_volume).map(|service| service.id));
        }
        match event {
            // The tasks of a driver stop after its volumes have left their nodes.
            Event::CsiVolumeChanged { .. } => {
                let drivers =
                    state.services().filter(|service| service.spec.template.container.csi_driver.is_some());
                queue.services.extend(drivers.map(|service| service.id));
                queue.needs_scheduling = true;
            }
            // The rules for tasks that write data may begin or cease to apply.
            Event::ImageMountChanged { mount: Some(mount), .. } => {
                queue.services.extend(state.service_named(&mount.service).map(|service| service.id));
                queue.needs_scheduling = true;
            }
            // These events can change where tasks may be placed.
            Event::VolumeRecorded { .. }
            | Event::VolumePlaced { .. }
            | Event::VolumeRemoving { .. }
            | Event::VolumeDeletedOnNode { .. }
            | Event::VolumeRemoved { .. }
            | Event::VolumesReported { .. }
            | Event::VolumeCopiesReported { .. }
            | Event::VolumeFound { .. }
            | Event::VolumeUnplaced { .. }
            | Event::VolumeDeletionConfirmed { .. }
            | Event::VolumeMoving { .. }
            | Event::VolumeHeld { .. } => queue.needs_scheduling = true,
            _ => {}
        }
    }
}

/// Records that a volume is no longer on a node. Its data may still be there.
fn unplace_volume(state: &mut State, name: &Arc<str>, node: NodeId) {
    // If the node is the volume's writer, replication ends, and the standby's copies can no longer take over.
    super::standby_events::abandon_copies(state, name, node);
    let is_node_gone = state.node(node).is_none();
    let Some(volume) = get_mut(&mut state.volumes, name) else { return };
    if is_node_gone {
        // Backups could only fail while the node was lost. That says nothing about backups on the next node.
        volume.backups.failure = None;
        // A user has given up the lost data, or has chosen other data, so the volume no longer waits for it.
        volume.standby_history.expects_data = false;
        volume.data.set_awaited(false);
    }
    if !is_node_gone && volume.data.is_on(node) && !volume.data.is_reserved_on(node) {
        volume.former_homes.insert(node);
    }
    volume.data.remove_home(node);
    volume.data.follow_home();
}

/// Creates the record of a volume, or gives the existing volume a new spec.
fn record_volume(state: &mut State, name: &Arc<str>, stack: &Option<Arc<str>>, spec: &VolumeSpec) {
    let now = state.now;
    let has_default_backups = state.find_default_backups().is_some();
    let Some(volume) = get_mut(&mut state.volumes, name) else {
        let volume = new_volume(state, name, stack, spec);
        state.volumes.insert(name.clone(), Arc::new(volume));
        return;
    };
    // A new schedule causes no backup for the past.
    if find_schedule(&volume.spec) != find_schedule(spec) {
        volume.backups.handled_until = now;
        volume.backups.attempts = 0;
        if has_default_backups && find_schedule(spec).is_none() {
            volume.backups.own_schedule_ended = Some(now);
        }
    }
    if find_repository(&volume.spec) != find_repository(spec) {
        volume.backups.check = None;
    }
    // The admin has chosen no backups of another directory of the node.
    volume.backups.is_chosen_by_admin &= volume.spec.find_node_path() == spec.find_node_path();
    // A file that declares a stand-in makes it an ordinary volume.
    volume.backups.is_stand_in = false;
    // `global` is the scope of the old driver's plugin, and says nothing about another driver.
    volume.global &= volume.spec.driver == spec.driver;
    volume.spec = spec.clone();
    volume.found = false;
    // A volume belongs to the stack whose settings it has.
    volume.stack.clone_from(stack);
}

fn find_repository(spec: &VolumeSpec) -> Option<&str> {
    Some(&spec.backup.as_ref()?.repository)
}

fn find_schedule(spec: &VolumeSpec) -> Option<&Schedule> {
    spec.backup.as_ref()?.schedule.as_ref()
}

/// Stores the volumes that a node reported to have data of; `None` if it does not report them.
pub(in crate::state) fn set_reported_volumes(
    state: &mut State,
    id: NodeId,
    held: Option<&Arc<BTreeSet<Arc<str>>>>,
) {
    // Without volumes before and after, nothing changes, and the node is not cloned.
    let Some(node) =
        state.nodes.get(&id).filter(|node| node.volumes != NodeVolumes::default() || held.is_some())
    else {
        return;
    };
    for name in node.volumes.held.iter().flat_map(|held| held.iter()) {
        state.volume_holders.remove(&(name.clone(), id));
    }
    for name in held.into_iter().flat_map(|held| held.iter()) {
        state.volume_holders.insert((name.clone(), id));
    }
    let was_restored = state.was_restored();
    if let Some(node) = get_mut(&mut state.nodes, &id) {
        if was_restored {
            let volumes = &node.volumes;
            let earlier =
                held.map(|held| held.iter().filter(|name| volumes.may_predate_restore(name)).cloned());
            node.volumes.held_since_restore = earlier.map(|names| Arc::new(names.collect()));
        }
        node.volumes.held = held.cloned();
        node.volumes.awaits_report = false;
    }
}

/// Records that a node no longer has data under a volume's name.
fn clear_volume_data(state: &mut State, name: &Arc<str>, id: NodeId) {
    let Some(node) = state.nodes.get(&id) else { return };
    let is_reported = node.volumes.held.as_ref().is_some_and(|held| held.contains(name));
    // Nothing changes, so the node is not cloned.
    if !is_reported && !node.volumes.to_delete.contains_key(name) {
        return;
    }
    state.volume_holders.remove(&(name.clone(), id));
    if let Some(node) = get_mut(&mut state.nodes, &id) {
        node.volumes.to_delete.remove(name);
        node.volumes.keeps_snapshots.remove(name);
        if let Some(held) = &mut node.volumes.held {
            Arc::make_mut(held).remove(name);
        }
    }
}

fn new_volume(state: &mut State, name: &Arc<str>, stack: &Option<Arc<str>>, spec: &VolumeSpec) -> Volume {
    let now = state.now;
    // Scheduled times up to `handled_until` count as done, so `now` prevents backups for the past. Without a
    // schedule, `backups` keeps its default and is left out of the stored state. The volume is then stored as
    // by controllers below feature level 5, which do not know the field.
    let handled_until = if find_schedule(spec).is_some() { now } else { Timestamp::default() };
    Volume {
        name: name.clone(),
        id: Some(state.take_volume_id(now)),
        spec: spec.clone(),
        stack: stack.clone(),
        created: now,
        backups: BackupHistory { handled_until, ..BackupHistory::default() },
        ..Volume::default()
    }
}

/// Returns why the backups of a volume are paused, and how they go on.
#[must_use]
pub fn describe_pause(name: &str) -> String {
    format!(
        "its data was replaced since the last backup; to get that back: wharf volume restore {name} --backup latest; to go on \
         with the present data: wharf volume backup {name} --resume"
    )
}

/// Returns the action and the message with which the history shows a change of a CSI volume: a new failure of
/// its driver, an attachment to a node, or a detachment. Returns `None` for other changes.
pub(crate) fn describe_csi_change(old: &CsiVolume, new: &CsiVolume) -> Option<(&'static str, String)> {
    let mut failures = new.failures.iter().filter(|(purpose, _)| !old.failures.contains_key(*purpose));
    if let Some((purpose, reason)) = failures.next() {
        return Some(("driver failed", format!("cannot {purpose}: {reason}")));
    }
    let find_node_attached_only_in = |first: &CsiVolume, second: &CsiVolume| {
        let is_attached =
            |csi: &CsiVolume, node| csi.attachments.get(node).is_some_and(|found| found.context.is_some());
        let mut attachments = first.attachments.iter();
        let found = attachments.find(|(node, _)| is_attached(first, *node) && !is_attached(second, *node));
        found.map(|(_, attachment)| attachment.node_name.clone())
    };
    let attached = find_node_attached_only_in(new, old).map(|node| ("attached", node));
    attached.or_else(|| Some(("detached", find_node_attached_only_in(old, new)?)))
}
