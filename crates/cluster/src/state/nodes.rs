//! Nodes: their registration, descriptions, states and removal.

use super::{
    Rejection, State,
    domain::{Domain, advance_next_id, change, get_mut},
    handler::{Handler, Rules},
    history::Content,
    node_subnets::NodeSubnets,
    volumes::{backups, events::set_reported_volumes},
};
use crate::{
    event::Event,
    ids::NodeId,
    level::Level,
    local_name::is_created_on,
    model::{
        AuditEntry, Availability, INGRESS_NETWORK, Node, NodeDescription, NodeState, NodeStatus, NodeVolumes,
        RUN_STACK, RemovedNode, Volume,
    },
    orchestrator::ReconcileQueue,
    planted_bugs::{self, Bug},
};
use std::{collections::BTreeMap, sync::Arc};

/// Largest number of removed nodes that the state remembers.
const MAX_REMOVED_NODES: usize = 5000;

impl State {
    /// Returns the record of a node that was certainly removed from this cluster.
    #[must_use]
    pub fn find_removed_node(&self, id: NodeId) -> Option<&Arc<RemovedNode>> {
        self.removed_nodes.iter().rev().find(|node| node.id == id)
    }

    fn record_removal(&mut self, node: &Node) {
        if self.level < Level::SEVENTH {
            return;
        }
        let (name, address) = (node.name.clone(), node.description.address.clone());
        self.removed_nodes.push_back(Arc::new(RemovedNode { id: node.id, name, address }));
        if self.removed_nodes.len() > MAX_REMOVED_NODES {
            self.removed_nodes.pop_front();
        }
    }
}

pub(super) fn find_node(state: &State, id: NodeId) -> Result<&Arc<Node>, Rejection> {
    state.node(id).ok_or_else(|| Rejection::missing("node", id))
}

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
            id: NodeId(state.next_id),
            name,
            labels: BTreeMap::new(),
            availability: Availability::Active,
            status: NodeStatus {
                state: NodeState::Unknown,
                since: state.now(),
                message: "joined; no session yet".to_owned(),
            },
            description: Arc::new(state.reject_foreign_keys(NodeId(state.next_id), description)),
            joined: state.now(),
            volumes: NodeVolumes::default(),
            encrypts_outside_site: state.level() >= Level::SIXTH,
        };
        let id = node.id;
        let mut events = vec![Event::NodeRegistered { node }];
        // The new node also publishes the ports that are published on every node, so it needs a subnet of their
        // network.
        events.extend(NodeSubnets::new(state, &state.networks).assign_subnet(INGRESS_NETWORK, id));
        Ok(events)
    })
}

/// Removes a node. Its tasks become orphaned: they count as ended without a report of the agent. Its subnets are released.
pub(crate) fn remove(id: NodeId, force: bool) -> Handler<'static> {
    let audit = move |state: &State| AuditEntry::new("node.remove", state.node_name(id));
    Rules::for_admins(Level::FIRST, audit).with_effects(move |state| {
        let node = find_node(state, id)?;
        if node.status.state == NodeState::Ready && !force {
            return Err(Rejection::Precondition(format!(
                "node {} is ready: drain it and stop its agent first, or remove it with --force",
                node.name
            )));
        }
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
        events.push(Event::NodeRemoved { node: id });
        // Controllers of all versions must create the same events, so this begins when all of them support it.
        if state.level() >= Level::FOURTH {
            // No node is left that could report the deletion of these volumes.
            let is_only_here = |volume: &&Arc<Volume>| {
                // `volume.nodes` also contains nodes that have left the cluster.
                let remaining = volume.nodes.keys().filter(|node| state.node(**node).is_some());
                volume.removing && remaining.eq([&id])
            };
            let removed = state.volumes().filter(is_only_here);
            events.extend(removed.map(|volume| Event::VolumeRemoved { name: volume.name.clone() }));
        }
        Ok(events)
    })
}

/// Removes the node `old` and gives its name and labels to `new`. `volumes` is true if `new` has the data of the
/// volumes and bind mounts that are on `old`.
pub(crate) fn replace(old: NodeId, new: NodeId, volumes: bool) -> Handler<'static> {
    let audit = move |state: &State| {
        AuditEntry::new("node.replace", state.node_name(old))
            .with_detail(format!("by {}", state.node_name(new)))
    };
    Rules::for_admins(Level::FOURTH, audit).with_effects(move |state| {
        let (old_node, successor) = (find_node(state, old)?, find_node(state, new)?);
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
        let moved = state.volumes().filter(|volume| volumes && volume.nodes.contains_key(&old));
        for volume in moved {
            if !successor.volumes.holds(&volume.name) {
                events.extend(backups::pause(state, volume));
            }
            events.push(Event::VolumePlaced { name: volume.name.clone(), node: new });
            events.push(Event::VolumeDeletedOnNode { name: volume.name.clone(), node: old });
        }
        let moved = state.directories_on(old).filter(|_| volumes);
        events.extend(moved.map(|directory| Event::DirectoryAssigned {
            key: directory.key.clone(),
            node: new,
            evidence: directory.evidence,
        }));
        Ok(events)
    })
}

/// Fails if users of a node's Docker socket have created objects there. Their names contain the name of the node, which
/// changes when it replaces another one.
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

pub(crate) fn set_availability(id: NodeId, availability: Availability) -> Handler<'static> {
    let audit = move |state: &State| {
        AuditEntry::new("node.set-availability", state.node_name(id)).with_detail(availability.to_string())
    };
    Rules::for_admins(Level::FIRST, audit).with_effects(move |state| {
        if find_node(state, id)?.availability == availability {
            return Ok(Vec::new());
        }
        Ok(vec![Event::AvailabilityChanged { node: id, availability }])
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

pub(crate) fn describe(id: NodeId, description: &NodeDescription) -> Handler<'_> {
    Rules::for_controllers(description.level()).with_effects(move |state| {
        let description = state.reject_foreign_keys(id, description);
        if *find_node(state, id)?.description == description {
            return Ok(Vec::new());
        }
        Ok(vec![Event::NodeDescribed { node: id, description: Arc::new(description) }])
    })
}

pub(crate) fn set_states(nodes: &[(NodeId, NodeState, String)]) -> Handler<'_> {
    let audit = move |state: &State| {
        AuditEntry::merge(
            "node.down",
            nodes.iter().map(|(node, ..)| AuditEntry::new("", state.node_name(*node))),
        )
    };
    Rules::for_admins(Level::FIRST, audit).with_events(move |state| {
        // A ready node can have a message, for example about a full disk, which may change without its state. All controllers
        // must create the same events, so this begins when all of them support it.
        let has_new_message = |node: &Node, to: NodeState, message: &str| {
            state.level() >= Level::FOURTH && to == NodeState::Ready && node.status.message != message
        };
        let is_new =
            |node: &Node, to, message: &str| node.status.state != to || has_new_message(node, to, message);
        nodes
            .iter()
            .filter(|(id, to, message)| state.node(*id).is_some_and(|node| is_new(node, *to, message)))
            .map(|(id, to, message)| Event::NodeStateChanged {
                node: *id,
                state: *to,
                message: message.clone(),
            })
            .collect()
    })
}

/// Events about nodes.
pub(crate) struct Nodes;

impl Domain for Nodes {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::NodeRegistered { node } => {
                advance_next_id(state, node.id.0);
                state.node_names.insert(node.name.as_str().into(), node.id);
                state.index_node_labels(node.id, &node.labels);
                state.add_wireguard_keys(node.id, &node.description);
                state.nodes.insert(node.id, Arc::new(node.clone()));
            }
            Event::NodeRemoved { node } => {
                // Removes the node from the index `volume_holders`. This needs the node's record.
                set_reported_volumes(state, *node, None);
                if let Some(node) = state.nodes.remove(node) {
                    state.node_names.remove(node.name.as_str());
                    state.index_node_labels(node.id, &BTreeMap::new());
                    state.remove_wireguard_keys(node.id, &node.description);
                    state.record_removal(&node);
                }
            }
            Event::NodeRenamed { node: id, name } => {
                let Some(node) = get_mut(&mut state.nodes, id) else { return };
                let before = std::mem::replace(&mut node.name, name.clone());
                state.node_names.remove(before.as_str());
                state.node_names.insert(name.as_str().into(), *id);
            }
            Event::NodeDescribed { node: id, description } => {
                let Some(node) = get_mut(&mut state.nodes, id) else { return };
                let before = std::mem::replace(&mut node.description, description.clone());
                state.remove_wireguard_keys(*id, &before);
                state.add_wireguard_keys(*id, description);
            }
            Event::NodeStateChanged { node, state: to, message } => {
                let now = state.now;
                if let Some(node) = get_mut(&mut state.nodes, node) {
                    let since = if node.status.state == *to { node.status.since } else { now };
                    node.status = NodeStatus { state: *to, since, message: message.clone() };
                }
            }
            Event::AvailabilityChanged { node, availability } => {
                change(&mut state.nodes, node, |node| node.availability = *availability);
            }
            Event::NodeLabelled { node: id, labels } => {
                if let Some(node) = get_mut(&mut state.nodes, id) {
                    node.labels = labels.clone();
                    state.index_node_labels(*id, labels);
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let node = |id| state.node(id).map_or_else(String::new, |node| node.name.clone());
        Some(match event {
            Event::NodeRegistered { node } => {
                Content::new("node", &node.name, "joined", &node.description.address)
            }
            Event::NodeRemoved { node: id } => Content::new("node", node(*id), "removed", ""),
            Event::NodeRenamed { node: id, name } => {
                Content::new("node", name, "renamed", &format!("was {}", node(*id)))
            }
            Event::NodeStateChanged { node: id, state, message } => {
                Content::new("node", node(*id), &state.to_string(), message)
            }
            Event::AvailabilityChanged { node: id, availability } => {
                Content::new("node", node(*id), &availability.to_string(), "")
            }
            Event::NodeLabelled { node: id, .. } => Content::new("node", node(*id), "labelled", ""),
            // Below feature level 5, some controllers do not record this.
            Event::NodeDescribed { node: id, description } if state.level() >= Level::FIFTH => {
                let before = &state.node(*id)?.description;
                let has_changed = before.trouble != description.trouble;
                let action = match &*description.trouble {
                    "" => "recovered",
                    _ if description.shutting_down => "shutting down",
                    _ => "troubled",
                };
                has_changed.then(|| Content::new("node", node(*id), action, &description.trouble))?
            }
            _ => return None,
        })
    }

    fn is_repeatable(&self, _: &State, event: &Event) -> bool {
        matches!(event, Event::NodeStateChanged { .. } | Event::NodeDescribed { .. })
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        match event {
            // Deliberate bug, which only tests activate.
            Event::NodeStateChanged { .. } if planted_bugs::is_active(Bug::NodeLossIgnored) => {}
            Event::NodeRegistered { node } => queue.add_services_on(state, node.id),
            // All services are reconciled, because tasks may have failed on the node before it reported the
            // trouble.
            Event::NodeDescribed { description, .. } if !description.trouble.is_empty() => {
                queue.all = true;
                queue.needs_scheduling = true;
            }
            Event::NodeRemoved { node }
            | Event::NodeRenamed { node, .. }
            | Event::NodeDescribed { node, .. }
            | Event::NodeStateChanged { node, .. }
            | Event::AvailabilityChanged { node, .. }
            | Event::NodeLabelled { node, .. } => queue.add_services_on(state, *node),
            _ => {}
        }
    }
}

/// Restores a node of a snapshot and its entries in the indexes.
pub(super) fn restore(state: &mut State, node: Arc<Node>) {
    state.node_names.insert(node.name.as_str().into(), node.id);
    let held = node.volumes.held.iter().flat_map(|held| held.iter());
    held.for_each(|name| drop(state.volume_holders.insert((name.clone(), node.id))));
    state.index_node_labels(node.id, &node.labels);
    state.add_wireguard_keys(node.id, &node.description);
    state.nodes.insert(node.id, node);
}
