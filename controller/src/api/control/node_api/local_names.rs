//! Translates the names that users write at a node's own Docker socket into the names in the cluster's state.
//!
//! Users of two nodes can both create a volume `data`, so the cluster stores each object under a name that
//! includes the creating node (see [`wharf_model::local_name`]). Such an object is the node's "own". The
//! socket also shows cluster-wide objects that are on the node, so a name can be ambiguous. The node's own
//! object then has precedence.

use std::sync::Arc;

use wharf_model::{
    RUN_STACK, Service, ServiceName, Volume,
    ids::NodeId,
    is_declared,
    local_name::{creating_node, is_created_on, local_name, stored_name},
};
use wharf_proto::v1::GetRequest;
use wharf_replicated::state::State;

/// Returns the name in the cluster of an object that users of a node create.
pub(in crate::api::control) fn own_name(state: &State, node: NodeId, name: &str) -> String {
    stored_name(name, &state.node_name(node))
}

/// Returns whether users of a node have created the object with this name.
pub(super) fn is_own(state: &State, node: NodeId, name: &str) -> bool {
    is_created_on(name, &state.node_name(node))
}

/// Returns whether users of another node have created the object with this name.
pub(super) fn is_of_other_node(state: &State, node: NodeId, name: &str) -> bool {
    creating_node(name).is_some() && !is_own(state, node, name)
}

/// Returns the container that a node's socket shows under this name.
pub(in crate::api::control) fn find_container<'a>(
    state: &'a State,
    node: NodeId,
    name: &str,
) -> Option<&'a Arc<Service>> {
    let find = |name: &str| state.service_named(&ServiceName::new(RUN_STACK, name));
    let is_on_node = |service: &&Arc<Service>| state.tasks_of(service.id).any(|task| task.node == Some(node));
    find(&own_name(state, node, name)).or_else(|| find(name).filter(is_on_node))
}

/// Replaces the names of containers in a request to read objects by their cluster-wide names.
pub(super) fn use_stored_names(state: &State, node: NodeId, request: &mut GetRequest) {
    for name in request.names.iter_mut().chain([&mut request.service]) {
        let container = name.strip_prefix(RUN_STACK).and_then(|rest| rest.strip_prefix('/'));
        if let Some(service) = container.and_then(|container| find_container(state, node, container)) {
            *name = service.name.to_string();
        }
    }
}

/// Returns the stored name of the volume that users of a node call `name`. The first match wins:
///
/// 1. `name` itself, if it already includes a node;
/// 2. the node's own volume;
/// 3. a volume that this machine's users created while the node had another name;
/// 4. the cluster-wide volume `name`, even if it is on another node, so that users do not get an empty volume
///    after their data was moved or lost;
/// 5. the name for a new volume of the node.
pub(super) fn find_volume_name(state: &State, node: NodeId, name: &str) -> String {
    let own = own_name(state, node, name);
    if creating_node(name).is_some() {
        return name.to_owned();
    }
    if state.volume(&own).is_some() {
        return own;
    }
    let existing = find_volume_from_earlier_name(state, node, name).or_else(|| state.volume(name));
    existing.map_or(own, |volume| volume.name.to_string())
}

/// Returns the volume that this machine's users created as `name` while the node had another name. A machine
/// that joins again can get a new node name, but its disk still has the data of its users.
fn find_volume_from_earlier_name<'a>(state: &'a State, node: NodeId, name: &str) -> Option<&'a Arc<Volume>> {
    let hostname = state.node(node).map(|node| node.description.hostname.as_str());
    // The node in a stored name may be an earlier name of this machine if it is the machine's host name, or
    // if no present node has that name.
    let may_be_from_this_machine = |volume_name: &str| {
        let Some(creator) = creating_node(volume_name) else { return false };
        Some(creator) == hostname || !state.nodes().any(|other| is_created_on(volume_name, &other.name))
    };
    state.volumes().find(|volume| {
        local_name(&volume.name) == name
            && may_be_from_this_machine(&volume.name)
            && has_data(state, node, volume)
    })
}

/// Returns whether containers of a node's users may use a volume. They may use any volume on this node.
/// Another volume must meet all of these conditions:
///
/// * it is on no node yet, or it is shared by all nodes (a network file system)
/// * no stack's Compose file declares it
/// * the users of another node have not created it
pub(super) fn may_use_volume(state: &State, node: NodeId, volume: &Volume) -> bool {
    if volume.data.is_on(node) {
        return true;
    }
    let fits_any_node = !volume.data.has_home() || volume.is_shared();
    fits_any_node && !is_declared(volume.stack.as_deref()) && !is_of_other_node(state, node, &volume.name)
}

fn has_data(state: &State, node: NodeId, volume: &Volume) -> bool {
    state.nodes_with_volume_data(&volume.name).any(|holder| holder.id == node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_commands::execute;
    use wharf_model::{NodeDescription, VolumeSpec};
    use wharf_replicated::command::Command;

    fn create_volume(state: &mut State, name: &str, node: Option<NodeId>, kind: &str) {
        let options = [("type".to_owned(), kind.to_owned())].into();
        let spec = VolumeSpec { options, ..VolumeSpec::default() };
        execute(state, Command::CreateVolume { name: name.to_owned(), spec, node });
    }

    #[test]
    fn each_node_has_its_own_volumes_and_those_of_the_cluster_on_it() {
        let mut state = State::default();
        for hostname in ["a1", "a2"] {
            let description = NodeDescription { hostname: hostname.to_owned(), ..NodeDescription::default() };
            execute(&mut state, Command::RegisterNode { description });
        }
        let [first, second] = ["a1", "a2"].map(|name| state.node_named(name).unwrap().id);
        create_volume(&mut state, "data", Some(first), "");
        create_volume(&mut state, "media", Some(first), "nfs");
        create_volume(&mut state, "unused", None, "");
        let names = |state: &State, node| {
            ["data", "media", "unused", "data@a1"].map(|name| find_volume_name(state, node, name))
        };
        assert_eq!(names(&state, first), ["data", "media", "unused", "data@a1"]);
        assert_eq!(names(&state, second), names(&state, first));
        assert_eq!(find_volume_name(&state, second, "new"), "new@a2");
        let may_use = |state: &State, node, name| may_use_volume(state, node, state.volume(name).unwrap());
        assert!(may_use(&state, first, "data") && !may_use(&state, second, "data"));
        assert!(may_use(&state, second, "media") && may_use(&state, second, "unused"));
        // Own volumes have precedence.
        create_volume(&mut state, "data@a1", Some(first), "");
        assert_eq!(find_volume_name(&state, first, "data"), "data@a1");
        assert!(!may_use(&state, second, "data@a1"));

        // The machine of `a1` has joined again, while its old record exists.
        let description = NodeDescription { hostname: "a1".to_owned(), ..NodeDescription::default() };
        execute(&mut state, Command::RegisterNode { description });
        let again = state.node_named("a1-2").unwrap().id;
        assert_eq!(find_volume_name(&state, again, "logs"), "logs@a1-2");
        create_volume(&mut state, "logs@a1", Some(first), "");
        let held = Some(vec!["logs@a1".to_owned()]);
        execute(&mut state, Command::ReportVolumes { node: again, held });
        assert_eq!(find_volume_name(&state, again, "logs"), "logs@a1");
    }
}
