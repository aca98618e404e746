//! Creates the stand-ins of host paths (`crate::backup::host_paths`), and keeps both on one node.

use super::backups;
use crate::{
    backup::{list_paths_to_measure, name_stand_in},
    event::Event,
    handlers::{
        data::accept_present,
        rules::{Handler, Rules},
    },
    state::State,
};
use std::{path::Path, sync::Arc};
use wharf_model::{DataId, Volume, VolumeSpec, ids::NodeId, level::Level};

/// Records what a node has found at a path. The command is ignored if the path needs no measurement any more.
pub(crate) fn record_measurement<'a>(
    stack: &'a str,
    path: &'a str,
    node: NodeId,
    omission: &'a str,
) -> Handler<'a> {
    Rules::for_controllers(Level::PATH_STAND_INS).with_events(move |state| {
        let mut wanted = list_paths_to_measure(state).into_iter();
        let Some(found) = wanted.find(|own| *own.stack == *stack && *own.path == *path && own.node == node)
        else {
            return Vec::new();
        };
        let mut events = Vec::new();
        let record = state.find_data(&DataId::Path(found.path.clone()));
        if record.and_then(|record| record.find_backup_omission(node)).unwrap_or_default() != omission {
            events.push(Event::PathMeasured { path: found.path, node, omission: omission.to_owned() });
        }
        if omission.is_empty() {
            events.extend(place_stand_in(state, stack, path, node));
        }
        events
    })
}

fn place_stand_in(state: &State, stack: &str, path: &str, node: NodeId) -> Vec<Event> {
    let name: Arc<str> = name_stand_in(stack, path).into();
    let existing = state.volume(&name);
    let mut events = Vec::new();
    if existing.is_some_and(|volume| volume.removing || volume.hold.is_some()) {
        return events;
    }
    // A restored state knows a later stand-in only from the report of its node.
    if existing.is_none_or(|volume| volume.found) {
        let options = [("type", "none"), ("o", "bind"), ("device", path)];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let spec = VolumeSpec { options, ..VolumeSpec::default() };
        events.push(Event::VolumeRecorded { name: name.clone(), stack: Some(stack.into()), spec });
        events.push(Event::StandInCreated { name: name.clone() });
    }
    if existing.is_some_and(|volume| volume.data.is_on(node)) {
        return events;
    }
    // The path is on another node now, whose files may be other ones.
    if let Some(volume) = existing {
        let homes = volume.data.list_homes();
        events.extend(homes.map(|old| Event::VolumeUnplaced { name: name.clone(), node: old }));
        events.extend(backups::pause(volume));
    }
    events.push(Event::VolumePlaced { name, node });
    events
}

/// Returns the events with which the services of a stand-in go on with the files on `node`, after these were
/// restored or chosen. Slots whose nodes are still in the cluster stay there.
pub(super) fn bring_services(state: &State, volume: &Volume, node: NodeId) -> Vec<Event> {
    let Some((path, stack)) = volume.find_represented_path().zip(volume.stack.as_deref()) else {
        return Vec::new();
    };
    let mut events = Vec::new();
    for key in state.directories_of_stack(stack).filter(|key| Path::new(&*key.source).starts_with(path)) {
        let Some(directory) = state.directory(key) else { continue };
        if state.node(directory.node).is_none() {
            events.push(Event::DirectoryAssigned { key: key.clone(), node, evidence: directory.evidence });
        }
    }
    let data = DataId::parse(path);
    if state.find_data(&data).is_some_and(|record| record.find_waiting_task(node).is_some()) {
        events.push(accept_present(state, data, node));
    }
    events
}
