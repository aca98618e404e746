//! End of a random test. After the failures, the cluster has to come to rest. Then users lift each cause for
//! which a task may wait, and everything has to run. A service keeps its settings unless its tasks fit on no
//! node, so a new version ends no other wait.

use super::final_state::{check_resting_service, check_running_service, describe_services, has_given_up};
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};
use wharf_leader::{
    orchestrator::{Scope, reconcile},
    scheduler::schedule,
};
use wharf_model::{Availability, NodeState, PortMode, Service, ServiceName, ServiceSpec};
use wharf_replicated::{command::Command, state::State};

/// Number of times that users change services. Lifting one cause can reveal another.
const MAX_LIFTS: usize = 20;

/// Changes of a service that lacks a node, the mildest first.
const CHANGES: [fn(&mut ServiceSpec); 3] = [
    |spec| spec.template.placement.max_replicas_per_node = 0,
    |spec| spec.template.container.ports.retain(|port| port.mode != PortMode::Host),
    // The data may have gone with its node.
    |spec| spec.template.container.mounts.clear(),
];

pub fn run(world: &mut World) {
    world.failing = false;
    // Half of the disconnected nodes return, and the others are declared down. All connected nodes are ready.
    for (index, node) in world.agents.keys().copied().enumerate().collect::<Vec<_>>() {
        if world.agents[&node].connected || index % 2 == 0 {
            world.return_node(node);
        } else {
            world.set_node(node, NodeState::Down);
        }
    }
    run_to_rest(world);
    make_nodes_fit(world);
    for _ in 0..MAX_LIFTS {
        run_to_rest(world);
        let Some(command) = restart_service(&world.state).or_else(|| change_stack(&world.state)) else {
            return world.state.services().for_each(|service| check_running_service(&world.state, service));
        };
        world.request(command).expect("users can lift each cause");
    }
    panic!("the causes of waits do not end:\n{}", describe_services(&world.state));
}

fn run_to_rest(world: &mut World) {
    // Agents report that they have deleted the removed volumes.
    for node in world.agents.keys().copied().collect::<Vec<_>>() {
        world.delete_volumes(node);
    }
    world.run_until_idle();
    let changes = reconcile(&world.state, &Scope::All, world.now, &world.limits);
    assert_eq!(
        (changes.commands, changes.later_reconciliations),
        (vec![], vec![]),
        "the orchestrators are idle"
    );
    assert_eq!(schedule(&world.state, world.now).commands(), [], "the scheduler is idle");
    world.state.services().for_each(|service| check_resting_service(&world.state, service));
    check_agents(world);
}

/// Adds a node. All nodes become ready, active and large, and join the zone that constraints name.
fn make_nodes_fit(world: &mut World) {
    let new = world.add_node(1_000_000_000_000, 1 << 30);
    let mut large = (*world.state.node(new).unwrap().description).clone();
    large.devices.iter_mut().for_each(|device| device.tasks = 100);
    for node in world.agents.keys().copied().collect::<Vec<_>>() {
        world.return_node(node);
        let mut description = large.clone();
        description.hostname.clone_from(&world.state.node(node).unwrap().description.hostname);
        world.propose(Command::DescribeNode { node, description }).unwrap();
        world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
        let set = BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
        world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
    }
}

/// Restarts a service whose rollout was paused, or whose restart policy has given up.
fn restart_service(state: &State) -> Option<Command> {
    let service = state.services().find(|service| {
        let is_rolling_out = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
        service.is_paused() || (!is_rolling_out && has_given_up(state, service))
    })?;
    Some(Command::RestartService { service: service.name.clone() })
}

/// Returns whether the scheduler has rejected all nodes for a task. A wait for another service is no reason
/// to change this one.
fn lacks_node(service: &Service) -> bool {
    service.unplaced.keys().any(|version| !service.waits.contains(version))
}

/// Drops the first kind of settings that name a missing service, or can keep a task from every node.
fn change_stack(state: &State) -> Option<Command> {
    let apply = |change: &dyn Fn(&Service, &mut ServiceSpec)| {
        let mut services = BTreeMap::new();
        let mut has_changed = false;
        for service in state.services() {
            let mut spec = (*service.spec).clone();
            change(service, &mut spec);
            has_changed |= spec != *service.spec;
            services.insert(service.name.service.to_string(), spec);
        }
        let spec = state.complete_spec(state.stack("shop").filter(|_| has_changed)?, services);
        Some(Command::ApplyStack { spec, expected_version: None })
    };
    let is_any_unplaced = state.services().any(|service| lacks_node(service));
    let untie = |service: &Service, spec: &mut ServiceSpec| {
        // An affinity also keeps other services away.
        if is_any_unplaced {
            spec.template.placement.affinities.clear();
        }
        let exists = |name: &str| state.service_named(&ServiceName::new("shop", name)).is_some();
        spec.depends_on.retain(|name, _| exists(name));
        // The owner of the namespaces may have fewer replicas.
        if !service.unplaced.is_empty() || !exists("web") {
            spec.template.container.shared_namespaces.ipc = None;
        }
    };
    apply(&untie).or_else(|| {
        CHANGES.into_iter().find_map(|change| {
            apply(&|service, spec| {
                if lacks_node(service) {
                    change(spec);
                }
            })
        })
    })
}

/// Checks that connected agents run exactly their assigned tasks.
fn check_agents(world: &World) {
    for agent in world.agents.values().filter(|agent| agent.connected) {
        let active: BTreeSet<_> =
            agent.tasks.iter().filter(|(_, state)| !state.is_final()).map(|(id, _)| *id).collect();
        let assigned: BTreeSet<_> = world.state.load(agent.node).tasks.iter().copied().collect();
        assert_eq!(active, assigned);
    }
}
