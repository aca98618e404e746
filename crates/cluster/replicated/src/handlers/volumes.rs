//! Commands that create and remove volumes, and the effects of applying a stack on its volumes.
//!
//! The state has a *record* of each volume, and nodes have its *data*. A removal usually marks the record as
//! `removing`, and deletes it once all nodes have confirmed that the data is gone. A volume is *lost* if all
//! its nodes have left the cluster. It is *found* if it is known only from a node's report of its data.
//!
//! The agent itself provides a volume whose `driver` is empty. Any other driver names a Docker volume plugin
//! or a CSI driver.
//!
//! The submodules have the commands about reports of data, moves, holds, backups, standbys and CSI drivers.

mod adoption;
pub(super) mod backups;
pub(super) mod copies;
pub(super) mod csi;
pub(super) mod deleted;
pub(super) mod project_directories;
pub(super) mod stand_ins;
pub(crate) mod standbys;
pub(super) mod volume_data;
pub(super) mod volume_holds;
pub(super) mod volume_moves;

use super::rules::{EventsResult, Handler, Rules, join_service_names};
use crate::{
    access::{Action, Subject, User, check_existing_ids, check_volume, find_owner},
    audit::entry_for_volume,
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, volumes::redact_volume},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    CsiRole, SIZE_OPTION, Service, ServiceName, StackSpec, Volume, VolumeSpec, expand::has_placeholder,
    ids::NodeId, level::Level,
};

impl State {
    /// Returns whether a node's report of the volumes that it has data of would change the state. `held` is
    /// `None` if the node's agent does not report them.
    #[must_use]
    pub fn is_volume_report_new(&self, node: NodeId, held: Option<&[String]>) -> bool {
        !volume_data::derive_report(self, node, held).is_empty()
    }
}

/// Creates a volume that no stack declares. Without `node`, its first use determines its node.
pub(crate) fn create<'a>(name: &'a str, spec: &'a VolumeSpec, node: Option<NodeId>) -> Handler<'a> {
    let check = move |user: User| {
        let stack = find_owner(name, /* stack */ None, &spec.labels);
        // An existing name is rejected below with a conflict, which tells Docker's clients that they can use
        // the volume. So the full check, whose refusal would hide that conflict, is skipped.
        if user.state.volume(name).is_some() {
            return user.rights.check(Action::Deploy, stack);
        }
        check_volume(user.state, user.rights, stack, name, &VolumeSpec { external: false, ..spec.clone() })
    };
    let audit = move |state: &State| {
        entry_for_volume(state, "volume.create", name).or_in_stack(find_owner(
            name,
            /* stack */ None,
            &spec.labels,
        ))
    };
    // Not even an admin may name the storage of another CSI volume, which would then have two writers.
    let guard = move |user: User| check_existing_ids(user.state, [(name, spec)].into_iter());
    let redact = |command: &mut Command| {
        if let Command::CreateVolume { spec, .. } = command {
            redact_volume(spec);
        }
    };
    let rules =
        Rules::for_users(spec.level().max(Level::THIRD), check, audit).with_guard(guard).with_secrets(redact);
    rules.with_effects(move |state| {
        if state.volume(name).is_some() {
            return Err(Rejection::Conflict(format!(
                "there is already a volume {name}: choose another name"
            )));
        }
        check_plugin_exists(state, spec, node)?;
        check_no_pending_removal(state, name, spec)?;
        let mut events = vec![Event::VolumeRecorded { name: name.into(), stack: None, spec: spec.clone() }];
        if let Some(id) = node {
            let node = state.node(id).ok_or_else(|| Rejection::missing("node", id))?;
            events.push(Event::VolumePlaced { name: name.into(), node: node.id });
        }
        Ok(events)
    })
}

/// Rejects a volume whose plugin is on no node, or not on `node`. Stacks are not checked, because one of
/// their services may be the plugin.
fn check_plugin_exists(state: &State, spec: &VolumeSpec, node: Option<NodeId>) -> Result<(), Rejection> {
    let driver = &spec.driver;
    let mut nodes = state.nodes().filter(|known| node.is_none_or(|id| id == known.id));
    // A CSI volume belongs to no node.
    let is_csi = || node.is_none() && state.services_of_csi_driver(driver, CsiRole::Node).next().is_some();
    if driver.is_empty() || is_csi() || nodes.any(|node| node.find_plugin_scope(driver).is_some()) {
        return Ok(());
    }
    // Tools search for this text of Docker.
    Err(Rejection::not_found(format!(
        "error looking up volume plugin {driver}: plugin \"{driver}\" not found"
    )))
}

/// Rejects a new volume of a plugin while some node still has to delete an earlier volume of this name. The
/// plugin may share its data between all nodes, so that deletion would hit the new volume.
fn check_no_pending_removal(state: &State, name: &str, spec: &VolumeSpec) -> Result<(), Rejection> {
    if spec.driver.is_empty() {
        return Ok(());
    }
    let node = state.nodes().find(|node| node.volumes.to_delete.contains_key(name));
    node.map_or(Ok(()), |node| Err(volume_data::still_deleting_error(name, node)))
}

/// Returns the volume with this name.
pub(crate) fn find_volume<'a>(state: &'a State, name: &str) -> Result<&'a Arc<Volume>, Rejection> {
    state.volume(name).ok_or_else(|| Rejection::missing("volume", name))
}

/// Removes a volume that is unused or lost, and its data. `force` deletes its record at once, even if nodes
/// cannot delete the data now.
pub(crate) fn remove(name: &str, force: bool) -> Handler<'_> {
    let check = move |user: User| Subject::Volume(name).check_change(user.state, user.rights);
    let audit = move |state: &State| entry_for_volume(state, "volume.remove", name);
    Rules::for_users(Level::THIRD, check, audit).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let services = state.services_using_volume(name);
        volume_data::check_not_being_copied(state, volume)?;
        let record = if services.is_empty() {
            if force { VolumeRecord::DeleteNow } else { VolumeRecord::DeleteWithData }
        } else if state.is_volume_lost(volume) {
            // Services that use a lost volume wait for its data. With this removal, the user gives the data
            // up, and the services start with an empty volume.
            VolumeRecord::Keep
        } else {
            return Err(create_in_use_error(name, &services));
        };
        let mut events = remove_everywhere(state, volume, record);
        // Its standby has a copy, and nodes that had the volume before may still have snapshots of it.
        events.extend(standbys::delete_on_former_nodes(state, volume));
        Ok(events)
    })
}

pub(crate) fn create_in_use_error(name: &str, services: &BTreeSet<ServiceName>) -> Rejection {
    Rejection::Precondition(format!("volume {name} is in use by {}", join_service_names(services)))
}

/// Treatment of the record of a volume whose data is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VolumeRecord {
    /// It is kept, because services use the volume. The volume starts empty.
    Keep,
    /// It is deleted at once. Nodes delete the data when they can.
    DeleteNow,
    /// It is deleted when all nodes have deleted the data.
    DeleteWithData,
}

/// Returns the events for the deletion of a volume's data on every node, including nodes that can delete the
/// data only later.
fn remove_everywhere(state: &State, volume: &Volume, record: VolumeRecord) -> Vec<Event> {
    if volume.csi.is_some() {
        return csi::remove(state, volume, record == VolumeRecord::DeleteNow);
    }
    let name = || volume.name.clone();
    let current_nodes = volume.data.list_homes().filter(|node| state.node(*node).is_some());
    let nodes_with_data: BTreeSet<NodeId> =
        current_nodes.chain(state.nodes_with_volume_data(&volume.name).map(|node| node.id)).collect();
    // These nodes have not reported their volumes since the cluster was restored from a backup, so they may
    // have data too.
    let unreported =
        state.nodes().filter(|node| node.volumes.awaits_report && !nodes_with_data.contains(&node.id));
    let unreported: Vec<NodeId> = unreported.map(|node| node.id).collect();
    let request_deletion =
        |node: NodeId| Event::VolumeDeletionRequested { name: name(), node, copied_by_move: None };
    let mut events = Vec::new();
    if record == VolumeRecord::Keep {
        // Backups of the empty volume would make the good backups expire, so they are paused.
        events.extend(backups::pause(volume));
        events.extend(volume.data.list_homes().map(|node| Event::VolumeUnplaced { name: name(), node }));
        events.extend(nodes_with_data.into_iter().chain(unreported).map(request_deletion));
    } else if record == VolumeRecord::DeleteNow || nodes_with_data.is_empty() {
        events.push(Event::VolumeRemoved { name: name() });
        events.extend(nodes_with_data.into_iter().chain(unreported).map(request_deletion));
    } else if !volume.removing {
        // The record stays until each node of the volume has confirmed the deletion (`confirm_deletion`).
        // Nodes with a stale copy are added to the volume, so that the removal waits for them too.
        let copies = nodes_with_data.into_iter().filter(|node| !volume.data.is_on(*node));
        events.extend(copies.map(|node| Event::VolumePlaced { name: name(), node }));
        events.extend(unreported.into_iter().map(request_deletion));
        events.push(Event::VolumeRemoving { name: name() });
    }
    // Restore points stay on their node when a volume moves. An absent node deletes them when it is back.
    if volume.spec.can_be_copied() {
        let former = volume.former_homes.iter().filter_map(|id| state.node(*id));
        let others =
            former.filter(|node| !volume.data.is_on(node.id) && !node.volumes.has_data_of(&volume.name));
        events.extend(others.map(|node| request_deletion(node.id)));
    }
    events
}

/// Returns the events that remove the anonymous volumes of a service that is deleted now, except the volumes
/// that other services use.
pub(crate) fn derive_anonymous_volume_removal(state: &State, service: &Service) -> Vec<Event> {
    let templates = service.templates.values();
    let names: BTreeSet<&str> =
        templates.flat_map(|template| template.spec.container.volume_names()).collect();
    let volumes = names.into_iter().filter_map(|name| state.volume(name));
    let unused = volumes.filter(|volume| {
        let is_removable = volume.spec.is_anonymous() && volume.moving.is_none() && volume.hold.is_none();
        is_removable && state.services_using_volume(&volume.name).is_empty()
    });
    unused.flat_map(|volume| remove_everywhere(state, volume, VolumeRecord::DeleteWithData)).collect()
}

/// Records a node's report that it has deleted the data of volumes. The record of a volume that is being
/// removed is deleted when no other node of the volume is left in the cluster.
pub(crate) fn confirm_deletion(node: NodeId, names: &[String]) -> Handler<'_> {
    Rules::for_controllers(Level::THIRD).with_events(move |state| {
        let mut events = Vec::new();
        let to_delete = state.node(node).map(|node| &node.volumes.to_delete);
        for name in names {
            if to_delete.is_some_and(|names| names.contains_key(name.as_str())) {
                events.push(Event::VolumeDeletionConfirmed { name: name.as_str().into(), node });
            }
            let Some(volume) = state.volume(name) else { continue };
            if !volume.removing || !volume.data.is_on(node) {
                continue;
            }
            events.push(Event::VolumeDeletedOnNode { name: volume.name.clone(), node });
            let mut others = volume.data.list_homes().filter(|other| *other != node);
            if !others.any(|other| state.node(other).is_some()) {
                events.push(Event::VolumeRemoved { name: volume.name.clone() });
            }
        }
        events
    })
}

/// Returns the events that create and change the volumes of the stack `spec`. Volumes that it no longer
/// declares stay.
pub(super) fn apply_stack(state: &State, spec: &StackSpec) -> EventsResult {
    let mut events = Vec::new();
    // Below feature level 3, only the agents manage volumes.
    if state.level() < Level::VOLUMES {
        return Ok(events);
    }
    let stack: Arc<str> = spec.name.as_str().into();
    for (name, wanted) in &spec.volumes {
        if let Some(policy) = &wanted.backup {
            backups::check_policy(state, spec, name, policy)?;
        }
        if has_placeholder(name) {
            backups::check_pattern(spec, name)?;
            continue;
        }
        csi::check_declaration(state, spec, name, wanted)?;
        if state.volume(name).is_none_or(|existing| existing.spec.driver != wanted.driver) {
            check_no_pending_removal(state, name, wanted)?;
        }
        let existing = state.volume(name);
        if wanted.external {
            if existing.is_none() {
                return Err(RejectionKind::MissingExternalVolume.advise(
                    state.level(),
                    [&["volume", "create", name]],
                    |[command]| format!("external volume {name} does not exist; to create it: {command}"),
                ));
            }
            continue;
        }
        if let Some(existing) = existing {
            check_settings_can_change(state, name, existing, wanted, &stack)?;
            if keeps_settings(existing, wanted, &stack) && !adoption::decide(state, existing, wanted, &stack)?
            {
                continue;
            }
            standbys::check_key_removal(state, existing, wanted)?;
        }
        events.push(Event::VolumeRecorded {
            name: name.as_str().into(),
            stack: Some(stack.clone()),
            spec: wanted.clone(),
        });
    }
    events.extend(backups::apply_patterns(state, spec));
    Ok(events)
}

/// Rejects another driver or other driver options for an existing volume that cannot get them any more.
fn check_settings_can_change(
    state: &State,
    name: &str,
    existing: &Volume,
    wanted: &VolumeSpec,
    stack: &Arc<str>,
) -> Result<(), Rejection> {
    if existing.spec.driver != wanted.driver && !can_change_driver(state, existing, stack) {
        return Err(RejectionKind::OtherDriver.advise(
            state.level(),
            [&["volume", "rm", name]],
            |[command]| {
                format!(
                    "volume {name} exists with another driver: choose another name, or delete it with its \
                     data ({command})"
                )
            },
        ));
    }
    // A directory that is used in place may have moved on its node.
    let is_in_place = state.level() >= Level::DATA_RECORDS
        && existing.find_origin().is_some()
        && existing.find_origin() == wanted.directory.as_ref().and_then(|directory| directory.node);
    // A found volume has no settings of its own yet, so it accepts any options.
    if !existing.spec.can_get_options_of(wanted)
        && is_created(state, existing)
        && !existing.found
        && !is_in_place
    {
        // The volume of a project's path cannot be exchanged for one with another name.
        let differs_in_limit = existing.spec.is_directory() && wanted.is_directory();
        if differs_in_limit && wanted.directory.is_none() && state.level() >= Level::SIZE_LIMIT_ADVICE {
            return Err(refuse_limit_change(state, name, wanted));
        }
        return Err(RejectionKind::OtherOptions.advise(
            state.level(),
            [&["volume", "rm", name]],
            |[command]| {
                format!(
                    "volume {name} exists with other driver_opts: choose another name, or delete it with its \
                     data ({command})"
                )
            },
        ));
    }
    Ok(())
}

/// Returns the refusal to add a size limit to a volume or to remove it. A file system counts only the files
/// that were created under the limit.
fn refuse_limit_change(state: &State, name: &str, wanted: &VolumeSpec) -> Rejection {
    let size = wanted.options.get(SIZE_OPTION).map(|size| format!("size={}", size.replace(' ', "")));
    let change = if size.is_some() { "get a" } else { "lose its" };
    let copy = format!("{name}2");
    let mut creation = vec!["volume", "create", &copy, "--node", "NODE"];
    creation.extend(size.iter().flat_map(|size| ["-o", size.as_str()]));
    RejectionKind::ChangedSizeLimit.advise(
        state.level(),
        [
            &["volume", "backup", name],
            creation.as_slice(),
            &["volume", "restore", &copy, "--backup", "latest", "--of", name],
        ],
        |[backup_command, create_command, restore_command]| {
            format!(
                "volume {name} exists, so it cannot {change} size limit; stop its services, copy it, and \
                 declare the copy instead: {backup_command} && {create_command} && {restore_command}"
            )
        },
    )
}

/// Returns whether a node, a plugin or a CSI driver has created a volume with its present settings. A plugin
/// keeps its volume even if no task has started with it.
fn is_created(state: &State, volume: &Volume) -> bool {
    let is_in_plugin =
        !volume.spec.driver.is_empty() && state.nodes_with_volume_data(&volume.name).next().is_some();
    let is_in_csi = volume.csi.as_ref().is_some_and(|csi| csi.storage.handle.is_some());
    is_in_plugin || is_in_csi || volume.data.has_home()
}

/// Returns whether `stack` may give a volume another driver. This is allowed for a found volume, and for a
/// volume of this stack that has not been created yet.
fn can_change_driver(state: &State, volume: &Volume, stack: &Arc<str>) -> bool {
    volume.found
        || (!is_created(state, volume) && volume.csi.is_none() && volume.stack.as_ref() == Some(stack))
}

/// Returns whether an existing volume stays as it is when `stack` declares it with the settings `wanted`.
///
/// * A found volume gets the settings of the first stack that declares it.
/// * A volume of this stack gets the new settings, if they differ.
/// * Any other volume keeps its settings, unless the stack adopts it (`adoption`), or takes it over:
///   * The stack declares backups for it, for example after a user has restored it. `backups::check_policy`
///     has ensured that no other stack declares it.
///   * It belongs to no stack and holds a directory of the Compose project, which was uploaded before the
///     stack was applied.
fn keeps_settings(volume: &Volume, wanted: &VolumeSpec, stack: &Arc<str>) -> bool {
    if volume.found {
        return false;
    }
    if volume.stack.as_ref() == Some(stack) {
        return volume.spec == *wanted;
    }
    let adopts_directory = wanted.directory.is_some() && volume.stack.is_none();
    wanted.find_wanted_backup().is_none() && !adopts_directory
}
