//! Reports of nodes about the volumes of relative paths, such as `./data` (see [`crate::directories`]).
//!
//! Such a volume starts with the files of the user's project. A *conflict* is a file that a container has
//! changed on the node, and that a newer version of the project has changed too.

use crate::{
    event::Event,
    handlers::rules::{Handler, Rules},
    state::State,
};
use std::collections::BTreeMap;
use wharf_model::{Binding, Volume, ids::NodeId, level::Level};

impl State {
    /// Returns whether a node's report of conflicts would change the state.
    #[must_use]
    pub fn are_conflicts_new(&self, node: NodeId, conflicts: &BTreeMap<String, Vec<String>>) -> bool {
        !derive_conflicts(self, node, conflicts).is_empty()
    }
}

/// Returns whether the volume of a relative path is assigned to `node`, which has reported data of it. A node
/// reports such a volume once a container has written to it.
///
/// A volume that only global services use (`PerNode`) is assigned to each such node. Any other one is
/// assigned only to the first node with data. Returns false for moving volumes, and for volumes of other
/// kinds.
pub(super) fn follows_data(state: &State, volume: &Volume, node: NodeId) -> bool {
    let is_first_with_data = || {
        !volume.data.has_home() && state.nodes_with_relevant_data(&volume.name).all(|other| other.id == node)
    };
    volume.moving.is_none()
        && volume.find_binding().is_some_and(|binding| binding == Binding::PerNode || is_first_with_data())
}

/// Replaces the recorded conflicts of a node. `conflicts` has the paths of the files, by the name of their
/// volume.
pub(crate) fn report_conflicts(node: NodeId, conflicts: &BTreeMap<String, Vec<String>>) -> Handler<'_> {
    Rules::for_controllers(Level::SEVENTH).with_events(move |state| derive_conflicts(state, node, conflicts))
}

/// Returns one event for each volume whose conflicts differ from the recorded ones. An empty list of paths
/// means that the conflicts are resolved.
fn derive_conflicts(state: &State, node: NodeId, conflicts: &BTreeMap<String, Vec<String>>) -> Vec<Event> {
    let Some(stored) = state.node(node).map(|node| &node.volumes.conflicts) else { return Vec::new() };
    let reported = conflicts.iter().filter(|(name, paths)| !paths.is_empty() && state.volume(name).is_some());
    let reported: BTreeMap<&str, &Vec<String>> =
        reported.map(|(name, paths)| (name.as_str(), paths)).collect();
    let resolved = stored.keys().filter(|name| !reported.contains_key(&***name));
    let resolved =
        resolved.map(|name| Event::VolumeConflictsChanged { name: name.clone(), node, paths: Vec::new() });
    let changed = reported.iter().filter(|(name, paths)| stored.get(**name) != Some(**paths));
    let changed = changed.map(|(name, paths)| Event::VolumeConflictsChanged {
        name: (*name).into(),
        node,
        paths: (*paths).clone(),
    });
    resolved.chain(changed).collect()
}
