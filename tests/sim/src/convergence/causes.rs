//! Commands with which users lift the causes for which a task may wait. A wait that outlasts them has no
//! cause. A service keeps its settings unless its tasks fit on no node, so a new version ends no other wait.

use crate::checks::has_given_up;
use std::collections::BTreeMap;
use wharf_model::{Availability, NodeDescription, NodeState, PortMode, Service, TaskTemplate};
use wharf_replicated::{command::Command, state::State};

/// Bytes of memory that suffice for all tasks.
const MEMORY: u64 = 1 << 30;
const NANO_CPUS: u64 = 1_000_000_000_000;

type Lift = fn(&State) -> Vec<Command>;

/// The mildest ones come first.
const LIFTS: [(&str, Lift); 5] = [
    ("make all nodes fit", make_nodes_fit),
    ("restart what was paused or has given up", restart_services),
    ("drop rules of placement", |state| change_templates(state, drop_rules)),
    ("drop host ports", |state| change_templates(state, drop_host_ports)),
    ("drop mounts", |state| change_templates(state, drop_mounts)),
];

/// Returns the name and the commands of the first lift that has something to do.
pub(super) fn choose_lift(state: &State) -> Option<(&'static str, Vec<Command>)> {
    LIFTS.into_iter().map(|(name, lift)| (name, lift(state))).find(|(_, commands)| !commands.is_empty())
}

/// Gives a machine room for all tasks. Returns whether it was smaller.
pub(super) fn enlarge(description: &mut NodeDescription) -> bool {
    let was_small = description.memory < MEMORY;
    (description.memory, description.nano_cpus) = (MEMORY, NANO_CPUS);
    was_small
}

/// Removes the lost nodes. The others become active and large, and join the zone that constraints name.
fn make_nodes_fit(state: &State) -> Vec<Command> {
    let mut commands = Vec::new();
    for known in state.nodes() {
        let node = known.id;
        if known.status.state == NodeState::Down {
            commands.push(Command::RemoveNode { node, force: true });
            continue;
        }
        let mut description = (*known.description).clone();
        if enlarge(&mut description) {
            commands.push(Command::DescribeNode { node, description });
        }
        if known.availability != Availability::Active {
            commands.push(Command::SetAvailability { node, availability: Availability::Active });
        }
        if known.labels.get("zone").is_none_or(|zone| zone != "a") {
            let set = BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
            commands.push(Command::SetNodeLabels { node, set, remove: Vec::new() });
        }
    }
    commands
}

fn restart_services(state: &State) -> Vec<Command> {
    let needs_restart = |service: &Service| {
        let is_rolling_out = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
        service.is_paused() || (!is_rolling_out && has_given_up(state, service))
    };
    let services = state.services().filter(|service| needs_restart(service));
    services.map(|service| Command::RestartService { service: service.name.clone() }).collect()
}

/// Returns whether the scheduler has rejected all nodes for a task. A wait for another service is no reason
/// to change this one.
fn lacks_node(service: &Service) -> bool {
    service.unplaced.keys().any(|version| !service.waits.contains(version))
}

/// Applies each stack that `change` alters, if some service lacks a node. Its last argument tells whether
/// that is the template's own service.
fn change_templates(state: &State, change: fn(&mut TaskTemplate, bool)) -> Vec<Command> {
    if !state.services().any(|service| lacks_node(service)) {
        return Vec::new();
    }
    let mut commands = Vec::new();
    for stack in state.stacks() {
        let mut services = BTreeMap::new();
        let mut has_changed = false;
        for service in state.services_of(&stack.name).filter(|service| !service.removing) {
            let mut spec = (*service.spec).clone();
            change(&mut spec.template, lacks_node(service));
            has_changed |= spec != *service.spec;
            services.insert(service.name.service.to_string(), spec);
        }
        if has_changed {
            let spec = state.complete_spec(stack, services);
            commands.push(Command::ApplyStack { spec, expected_version: None });
        }
    }
    commands
}

/// An affinity also keeps other services away.
fn drop_rules(template: &mut TaskTemplate, lacks_node: bool) {
    template.placement.affinities.clear();
    if lacks_node {
        template.placement.max_replicas_per_node = 0;
    }
}

fn drop_host_ports(template: &mut TaskTemplate, lacks_node: bool) {
    template.container.ports.retain(|port| !lacks_node || port.mode != PortMode::Host);
}

/// The data may have gone with its node, or be on several nodes.
fn drop_mounts(template: &mut TaskTemplate, lacks_node: bool) {
    if lacks_node {
        template.container.mounts.clear();
    }
}
