//! Volumes that are paths of projects: their nodes, and the files that both the project and a container have changed.

use crate::{
    access::find_volume_owner,
    event::Event,
    ids::NodeId,
    level::Level,
    model::{Binding, ContainerSpec, Volume},
    state::{
        State,
        handler::{Handler, Rules},
    },
};
use std::{collections::BTreeMap, sync::Arc};

impl State {
    /// Returns the volumes that are paths of a stack's project, also those that it no longer mounts.
    pub fn list_directory_volumes<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Arc<Volume>> {
        let prefix: Arc<str> = format!("{stack}_").into();
        let named =
            self.volumes.range(prefix.clone()..).take_while(move |(name, _)| name.starts_with(&*prefix));
        named
            .map(|(_, volume)| volume)
            .filter(move |volume| volume.spec.directory.is_some() && find_volume_owner(volume) == stack)
    }

    /// Returns a directory of a container that another node has, so that a task on `node` would only see a copy.
    #[must_use]
    pub fn find_directory_elsewhere(&self, container: &ContainerSpec, node: NodeId) -> Option<&Arc<Volume>> {
        let mut volumes = container.directory_mounts().filter_map(|mount| self.volume(&mount.volume));
        volumes.find(|volume| volume.is_directory_elsewhere(node))
    }

    /// Returns the files of a directory whose version in the project has not arrived, because a container has changed them.
    #[must_use]
    pub fn list_conflicts(&self, volume: &Volume) -> Vec<String> {
        let nodes = volume.nodes.keys().filter_map(|node| self.node(*node));
        let mut paths: Vec<String> =
            nodes.filter_map(|node| node.volumes.conflicts.get(&volume.name)).flatten().cloned().collect();
        paths.sort();
        paths.dedup();
        paths
    }

    /// Returns whether a node's report of conflicts would change the state.
    #[must_use]
    pub fn are_conflicts_new(&self, node: NodeId, conflicts: &BTreeMap<String, Vec<String>>) -> bool {
        !derive_conflicts(self, node, conflicts).is_empty()
    }
}

/// Returns whether a directory gets the node that has reported its data. A node reports it once a container has written to it.
pub(super) fn follows_data(state: &State, volume: &Volume, node: NodeId) -> bool {
    let is_first = || {
        volume.nodes.is_empty() && state.nodes_with_volume_data(&volume.name).all(|other| other.id == node)
    };
    volume.moving.is_none()
        && volume.find_binding().is_some_and(|binding| binding == Binding::PerNode || is_first())
}

/// Records all conflicts of a node.
pub(crate) fn report_conflicts(node: NodeId, conflicts: &BTreeMap<String, Vec<String>>) -> Handler<'_> {
    Rules::for_controllers(Level::SEVENTH).with_events(move |state| derive_conflicts(state, node, conflicts))
}

fn derive_conflicts(state: &State, node: NodeId, conflicts: &BTreeMap<String, Vec<String>>) -> Vec<Event> {
    let Some(known) = state.node(node).map(|node| &node.volumes.conflicts) else { return Vec::new() };
    let reported = conflicts.iter().filter(|(name, paths)| !paths.is_empty() && state.volume(name).is_some());
    let reported: BTreeMap<&str, &Vec<String>> =
        reported.map(|(name, paths)| (name.as_str(), paths)).collect();
    let ended = known.keys().filter(|name| !reported.contains_key(&***name));
    let ended =
        ended.map(|name| Event::VolumeConflictsChanged { name: name.clone(), node, paths: Vec::new() });
    let changed = reported.iter().filter(|(name, paths)| known.get(**name) != Some(**paths));
    let changed = changed.map(|(name, paths)| Event::VolumeConflictsChanged {
        name: (*name).into(),
        node,
        paths: (*paths).clone(),
    });
    ended.chain(changed).collect()
}
