//! Commands that register, describe, label and remove nodes.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{
    networks::encryption::switch_pairs,
    rules::{Handler, Rules},
    volumes::backups,
};
use crate::{
    event::Event,
    feasibility::NodeSubnets,
    state::{Rejection, State, volumes::standby_units::check_arbiter_removal},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AuditEntry, Availability, INGRESS_NETWORK, Node, NodeDescription, NodeState, NodeStatus, NodeVolumes,
    REBOOT_LABEL, RUN_STACK, RefusedCopy, Volume, ids::NodeId, level::Level, local_name::is_created_on,
};

/// Largest number of refused copies that a node remembers.
const MAX_REFUSED_COPIES: usize = 100;

pub(super) fn find_node(state: &State, id: NodeId) -> Result<&Arc<Node>, Rejection> {
    state.node(id).ok_or_else(|| Rejection::missing("node", id))
}

/// Adds a node that joins, with a new id and a unique name.
pub(crate) fn register(description: &NodeDescription) -> Handler<'_> {
    Rules::for_controllers(description.level()).with_effects(move |state| {
        // The second node with the same host name gets `NAME-2`.
        let hostname = if description.hostname.is_empty() { "node" } else { &description.hostname };
        let mut name = hostname.to_owned();
        let mut number = 2;
        while state.node_named(&name).is_some() {
            name = format!("{hostname}-{number}");
            number += 1;
        }
        let node = Node {
            id: NodeId(state.next_id()),
            name,
            labels: BTreeMap::new(),
            availability: Availability::Active,
            status: NodeStatus {
                state: NodeState::Unknown,
                since: state.now(),
                message: "joined; no session yet".to_owned(),
            },
            // A node must not claim the WireGuard key of another node.
            description: Arc::new(state.reject_foreign_keys(NodeId(state.next_id()), description)),
            joined: state.now(),
            volumes: NodeVolumes::default(),
            encrypts_outside_site: true,
            drain: None,
            refused_copies: Vec::new(),
            plain_peers: imbl::OrdSet::new(),
        };
        let id = node.id;
        let mut events = vec![Event::NodeRegistered { node }];
        // The new node also publishes the ports that are published on every node, so it needs a subnet of
        // their network.
        events.extend(NodeSubnets::new(state, state.networks_by_name()).assign_subnet(INGRESS_NETWORK, id));
        Ok(events)
    })
}

/// Removes a node. Its tasks become orphaned: they count as ended without a report of the agent. Its subnets
/// are released.
pub(crate) fn remove(id: NodeId, force: bool) -> Handler<'static> {
    let audit = move |state: &State| AuditEntry::new("node.remove", state.node_name(id));
    let handler = Rules::for_admins(Level::FIRST, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        if node.status.state == NodeState::Ready && !force {
            return Err(Rejection::Precondition(format!(
                "node {} is ready: drain it and stop its agent first, or remove it with --force",
                node.name
            )));
        }
        check_arbiter_removal(state, node)?;
        let message: Arc<str> = format!("node {} was removed", node.name).into();
        let mut events: Vec<Event> = state
            .load(id)
            .tasks
            .iter()
            .map(|task| Event::TaskEnded { id: *task, orphaned: true, message: message.clone() })
            .collect();
        let networks = state.networks().filter(|network| network.nodes.contains_key(&id));
        events.extend(
            networks.map(|network| Event::NodeSubnetReleased { name: network.name.clone(), node: id }),
        );
        events.extend(super::adoptions::forget_node(state, id));
        events.push(Event::NodeRemoved { node: id });
        events.extend(super::volumes::deleted::forget_node(state, id));
        Ok(events)
    });
    handler.add_events(Level::VOLUME_REMOVAL_WITH_NODE, move |state| finish_volume_removals(state, id))
}

/// Returns the events that remove the volumes which wait only for the node `id` to delete their data. The
/// node is being removed, so its report would never come.
fn finish_volume_removals(state: &State, id: NodeId) -> Vec<Event> {
    let is_only_here = |volume: &&Arc<Volume>| {
        // The homes include nodes that have left the cluster.
        let remaining = volume.data.list_homes().filter(|node| state.node(*node).is_some());
        volume.removing && remaining.eq([id])
    };
    let removed = state.volumes().filter(is_only_here);
    removed.map(|volume| Event::VolumeRemoved { name: volume.name.clone() }).collect()
}

/// Removes the node `old` and gives its name and labels to `new`. `volumes` is true if `new` has the data of
/// the volumes and bind mounts that are on `old`.
pub(crate) fn replace(old: NodeId, new: NodeId, volumes: bool) -> Handler<'static> {
    let audit = move |state: &State| {
        AuditEntry::new("node.replace", state.node_name(old))
            .with_detail(format!("by {}", state.node_name(new)))
    };
    let handler = Rules::for_admins(Level::FOURTH, audit).with_effects(move |state| {
        let old_node = find_node(state, old)?;
        let successor = find_node(state, new)?;
        if old == new {
            return Err(Rejection::Invalid(format!("node {} cannot replace itself", old_node.name)));
        }
        if old_node.status.state == NodeState::Ready {
            return Err(Rejection::Precondition(format!(
                "node {} is ready: drain it and stop its agent first, because its machine is still in use",
                old_node.name
            )));
        }
        check_no_local_objects(state, successor)?;
        // The node is not ready, so its removal needs no force.
        let force = false;
        let mut events = remove(old, force).derive_events(state)?;
        events.push(Event::NodeRenamed { node: new, name: old_node.name.clone() });
        // If both nodes have a label, the value of the new node stays.
        let mut labels = old_node.labels.clone();
        labels.extend(successor.labels.clone());
        if labels != successor.labels {
            events.push(Event::NodeLabelled { node: new, labels });
        }
        if !volumes {
            return Ok(events);
        }
        for volume in state.volumes().filter(|volume| volume.data.is_on(old)) {
            // If the new node reports no data of the volume, its backups are paused, so that backups of an
            // empty volume do not make the good ones expire.
            if !successor.volumes.has_data_of(&volume.name) {
                events.extend(backups::pause(volume));
            }
            events.push(Event::VolumePlaced { name: volume.name.clone(), node: new });
            events.push(Event::VolumeDeletedOnNode { name: volume.name.clone(), node: old });
        }
        events.extend(state.directories_on(old).map(|directory| Event::DirectoryAssigned {
            key: directory.key.clone(),
            node: new,
            evidence: directory.evidence,
        }));
        Ok(events)
    });
    handler.add_check(Level::VOLUME_COPIES, move |state| {
        let successor = find_node(state, new)?;
        let mut inherited = state.volumes().filter(|volume| volumes && volume.data.is_on(old));
        inherited.try_for_each(|volume| super::volumes::copies::check_successor(state, volume, successor))
    })
}

/// Fails if users of a node's Docker socket have created objects there. Their names contain the name of the
/// node, which changes when it replaces another node.
fn check_no_local_objects(state: &State, node: &Node) -> Result<(), Rejection> {
    let services = state.services_of(RUN_STACK).map(|service| &*service.name.service);
    let volumes = state.volumes().map(|volume| &*volume.name);
    let mut names = services.chain(volumes).chain(state.networks().map(|network| &*network.name));
    match names.find(|name| is_created_on(name, &node.name)) {
        None => Ok(()),
        Some(name) => Err(Rejection::Precondition(format!(
            "node {} gets another name, but has {name}, which users of its Docker socket have created: remove what they have \
             created there first",
            node.name
        ))),
    }
}

/// Records a refused copy of a node's machine, or its new address.
pub(crate) fn refuse_copy(id: NodeId, copy: &RefusedCopy) -> Handler<'_> {
    Rules::for_controllers(Level::REFUSED_COPIES).with_effects(move |state| {
        let mut copies = find_node(state, id)?.refused_copies.clone();
        if copies.contains(copy) {
            return Ok(Vec::new());
        }
        copies.retain(|known| known.process != copy.process);
        copies.push(copy.clone());
        if copies.len() > MAX_REFUSED_COPIES {
            copies.remove(0);
        }
        Ok(vec![Event::NodeCopiesSet { node: id, copies }])
    })
}

/// Forgets the refused copies of a node's machine. One that still runs is refused again if the node's agent
/// responds, and otherwise becomes the node.
pub(crate) fn forget_copies(id: NodeId) -> Handler<'static> {
    let audit = move |state: &State| AuditEntry::new("node.forget-copies", state.node_name(id));
    Rules::for_admins(Level::REFUSED_COPIES, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        if node.refused_copies.is_empty() {
            return Ok(Vec::new());
        }
        let mut events = vec![Event::NodeCopiesSet { node: id, copies: Vec::new() }];
        // The stamp would still keep an older disk out.
        if node.description.disk_stamp != 0 {
            let description = NodeDescription { disk_stamp: 0, ..NodeDescription::clone(&node.description) };
            events.push(Event::NodeDescribed { node: id, description: Arc::new(description) });
        }
        Ok(events)
    })
}

fn audit_availability(state: &State, id: NodeId, availability: Availability) -> AuditEntry {
    AuditEntry::new("node.set-availability", state.node_name(id)).with_detail(availability.to_string())
}

/// Sets the availability of a node. A drain takes all tasks at once, also if it was paced until now.
pub(crate) fn set_availability(id: NodeId, availability: Availability) -> Handler<'static> {
    let audit = move |state: &State| audit_availability(state, id, availability);
    let handler = Rules::for_admins(Level::FIRST, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        if node.availability == availability && node.drain.as_ref().is_none_or(|drain| drain.is_hurried) {
            return Ok(Vec::new());
        }
        Ok(vec![Event::AvailabilityChanged { node: id, availability, is_paced: false }])
    });
    // Otherwise a later drain would look like a reboot, and keep the node as a standby.
    handler.add_events(Level::REBOOT_ENDS_WITH_DRAIN, move |state| {
        let ends_reboot =
            |node: &&Arc<Node>| node.is_drained_for_reboot() && availability != Availability::Drained;
        Vec::from_iter(state.node(id).filter(ends_reboot).map(|node| {
            let mut labels = node.labels.clone();
            labels.remove(REBOOT_LABEL);
            Event::NodeLabelled { node: id, labels }
        }))
    })
}

/// Begins a paced drain. A drain that has begun already goes on as it is.
pub(crate) fn drain(id: NodeId) -> Handler<'static> {
    let availability = Availability::Drained;
    let audit = move |state: &State| audit_availability(state, id, availability);
    Rules::for_admins(Level::PACED_DRAINS, audit).with_effects(move |state| {
        if find_node(state, id)?.availability == availability {
            return Ok(Vec::new());
        }
        Ok(vec![Event::AvailabilityChanged { node: id, availability, is_paced: true }])
    })
}

pub(crate) fn set_labels<'a>(
    id: NodeId,
    set: &'a BTreeMap<String, String>,
    remove: &'a [String],
) -> Handler<'a> {
    let audit = move |state: &State| {
        AuditEntry::new("node.label", state.node_name(id))
            .with_names("keys", set.keys().chain(remove).map(String::as_str))
    };
    Rules::for_admins(Level::FIRST, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        let mut labels = node.labels.clone();
        for key in remove {
            labels.remove(key);
        }
        labels.extend(set.iter().map(|(key, value)| (key.clone(), value.clone())));
        if labels == node.labels {
            return Ok(Vec::new());
        }
        Ok(vec![Event::NodeLabelled { node: id, labels }])
    })
}

/// Stores the description that a node's agent has sent. If it claims the WireGuard key of another node, the
/// node keeps its previous keys.
pub(crate) fn describe(id: NodeId, description: &NodeDescription) -> Handler<'_> {
    let handler = Rules::for_controllers(description.level()).with_effects(move |state| {
        let description = state.reject_foreign_keys(id, description);
        if *find_node(state, id)?.description == description {
            return Ok(Vec::new());
        }
        Ok(vec![Event::NodeDescribed { node: id, description: Arc::new(description) }])
    });
    handler.add_events(Level::ENCRYPTION_WITHIN_SITE, move |state| {
        let is_ready = |peer: &Node| peer.status.state == NodeState::Ready;
        Vec::from_iter(switch_pairs(state, id, &description.working_tunnels, is_ready))
    })
}

/// Sets the connection states of nodes, each with a message. The leader proposes this by itself; an admin
/// proposes it to declare nodes down, which explains the audit entry.
pub(crate) fn set_states(nodes: &[(NodeId, NodeState, String)]) -> Handler<'_> {
    let audit = move |state: &State| {
        AuditEntry::merge(
            "node.down",
            nodes.iter().map(|(node, ..)| AuditEntry::new("", state.node_name(*node))),
        )
    };
    let handler = Rules::for_admins(Level::FIRST, audit).with_events(move |state| {
        // A ready node can have a message, for example about a full disk, which may change without its state.
        let is_new = |node: &Node, to: NodeState, message: &str| {
            node.status.state != to || (to == NodeState::Ready && node.status.message != message)
        };
        nodes
            .iter()
            .filter(|(id, to, message)| state.node(*id).is_some_and(|node| is_new(node, *to, message)))
            .map(|(id, to, message)| Event::NodeStateChanged {
                node: *id,
                state: *to,
                message: message.clone(),
            })
            .collect()
    });
    // A pair whose tunnels have worked while one of its nodes was away switches when that node returns.
    handler.add_events(Level::ENCRYPTION_WITHIN_SITE, move |state| {
        let is_ready = |node: &Node| {
            let change = nodes.iter().find(|(id, ..)| *id == node.id);
            change.map_or(node.status.state, |(_, to, _)| *to) == NodeState::Ready
        };
        let ready = nodes.iter().filter(|(_, to, _)| *to == NodeState::Ready);
        ready
            .filter_map(|(id, ..)| state.node(*id))
            .filter_map(|node| switch_pairs(state, node.id, &node.description.working_tunnels, is_ready))
            .collect()
    })
}
