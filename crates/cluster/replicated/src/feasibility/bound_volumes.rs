//! Places a new volume with `o: bind` on the node on which an earlier volume has written its directory, as
//! after a stack was renamed. The same rule for bind mounts is in `shared_paths`.

use super::{Candidate, Reason, check_placement_rules};
use crate::{
    access::{find_volume_owner, may_author_read},
    state::State,
};
use std::path::Path;
use wharf_model::{DataId, Node, Slot, Volume};

/// Rejects `node` for a volume without a node, if the data of its directory was left on another one.
pub(super) fn check(
    state: &State,
    volume: &Volume,
    candidate: Candidate<'_>,
    node: &Node,
) -> Result<(), Reason> {
    match find_left_home(state, volume, candidate) {
        Some(home) if home.id != node.id => Err(Reason::Volume(format!(
            "the directory of volume {name} has data on {} (to start with another directory: wharf volume use {name} \
             --node NODE)",
            home.name,
            name = volume.name
        ))),
        _ => Ok(()),
    }
}

fn find_left_home<'a>(state: &'a State, volume: &Volume, candidate: Candidate<'_>) -> Option<&'a Node> {
    let path = Path::new(volume.spec.find_node_path()?);
    let is_new = !volume.data.has_home() && volume.find_origin().is_none();
    let Slot::Replica(slot) = candidate.slot else { return None };
    if !is_new {
        return None;
    }
    let service = &state.service(candidate.service)?.name;
    // What the slot or the node itself has under these names comes first.
    if state.directories_of(service, slot).any(|own| Path::new(&*own.key.source) == path)
        || state.nodes_with_relevant_data(&volume.name).next().is_some()
    {
        return None;
    }
    let mut left = Vec::new();
    for other in state.volumes().filter(|other| other.spec.find_node_path().map(Path::new) == Some(path)) {
        let users = state.services_using_volume(&other.name);
        // This stack may be a copy of that one, for tests.
        if users.iter().any(|user| user.stack != service.stack && state.service_named(user).is_some()) {
            return None;
        }
        let is_offered = other.data.count_homes() == 1
            && state.may_be_written(&DataId::Volume(other.name.clone()))
            && may_author_read(state, candidate, find_volume_owner(other));
        if is_offered {
            left.extend(other.data.find_last_writer());
        }
    }
    let home = state.node(left.into_iter().max_by_key(|writer| writer.task)?.node)?;
    check_placement_rules(candidate, home).is_ok().then_some(&**home)
}
