//! Selects the stacks that move, joins those that must move together, and checks the hosts.
//!
//! The containers of Docker and of Wharf cannot reach each other, and a copied volume is no longer the same
//! one. So stacks that share something form a group, which moves or stays as a whole.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::{Container, Network};
use crate::docker;
use crate::model::{Choices, ExternalNetwork, Group, Host, Plan, Proxy, Stack, Staying, Survey};
use crate::print::format_size;
use crate::surroundings;

pub(crate) fn arrange(
    survey: &Survey,
    choices: &Choices,
    stacks: Vec<Stack>,
    proxies: &[Proxy],
    staying: Vec<Staying>,
) -> Plan {
    let mut plan = Plan { staying, ..Plan::default() };
    for name in choices.projects.iter().filter(|name| !stacks.iter().any(|stack| has_name(stack, name))) {
        plan.refusals.push(match plan.staying.iter().find(|left| left.name == *name) {
            Some(left) => format!("{name} stays in Docker: {}", left.reason),
            None => format!("Docker has no project {name}: wharf adopt --plan lists the projects"),
        });
    }
    let mut postponed = Vec::new();
    for mut group in join(survey, stacks, proxies) {
        let names = Vec::from_iter(group.stacks.iter().map(|stack| stack.name.clone()));
        let is_named =
            choices.projects.iter().any(|name| group.stacks.iter().any(|stack| has_name(stack, name)));
        if !choices.projects.is_empty() && !is_named {
            let reason = "you have not named it".to_owned();
            plan.staying.extend(names.into_iter().map(|name| Staying { name, reason: reason.clone() }));
            continue;
        }
        let refusals = complete(survey, &mut group, proxies);
        if refusals.is_empty() {
            group.outage = crate::outage::estimate(survey, &group);
            plan.groups.push(group);
        } else if is_named {
            plan.refusals.extend(refusals);
        } else {
            postponed.push((names.join(", "), refusals));
        }
    }
    for (name, refusals) in postponed {
        // If nothing else moves, the command has failed.
        if plan.groups.is_empty() {
            plan.refusals.extend(refusals);
        } else {
            plan.blocked.extend(refusals.into_iter().map(|reason| Staying { name: name.clone(), reason }));
        }
    }
    for host in &survey.hosts {
        let refusals = check_host(host, &plan.groups);
        plan.refusals.extend(refusals);
    }
    surroundings::report_gaps(survey, &mut plan.groups);
    plan
}

fn has_name(stack: &Stack, name: &str) -> bool {
    stack.name == name || stack.containers.iter().any(|container| container.name == name)
}

/// Returns whether a container belongs to a stack, also as a task of Swarm.
pub(crate) fn contains(stack: &Stack, container: &Container) -> bool {
    let service = container.label("com.docker.swarm.service.id");
    stack.containers.iter().any(|own| own.id == container.id)
        || stack.swarm_services.iter().any(|own| own.id == service)
}

fn has_id(stack: &Stack, id: &str) -> bool {
    stack.containers.iter().any(|own| own.id == id) || stack.swarm_services.iter().any(|own| own.id == id)
}

/// Returns the things that would tie a stack to another one that has them too.
fn list_ties(survey: &Survey, stack: &Stack, proxies: &[Proxy]) -> BTreeSet<String> {
    let mut ties = BTreeSet::from([format!("the name {}", stack.name)]);
    ties.extend(stack.used_networks.iter().map(|name| format!("the network {name}")));
    ties.extend(stack.used_volumes.iter().map(|name| format!("the volume {name}")));
    for host in &survey.hosts {
        for container in host.containers.iter().filter(|found| found.is_running() && contains(stack, found)) {
            let endpoints = docker::list_endpoints(container).into_iter();
            ties.extend(endpoints.map(|(name, _)| format!("the network {name}")));
            ties.extend(docker::list_volumes(container).into_iter().map(|name| format!("the volume {name}")));
            let owners = docker::list_namespace_owners(host, container).into_iter().chain([container]);
            ties.extend(owners.map(|owner| format!("the namespaces of {} on {}", owner.name(), host.node)));
        }
    }
    // A proxy in the machine's network shares no network with the containers that it routes to.
    let is_tied =
        |proxy: &&Proxy| has_id(stack, &proxy.id) || proxy.routed.iter().any(|id| has_id(stack, id));
    ties.extend(proxies.iter().filter(is_tied).map(|proxy| format!("the proxy of {}", proxy.node)));
    ties
}

fn join(survey: &Survey, stacks: Vec<Stack>, proxies: &[Proxy]) -> Vec<Group> {
    let mut groups: Vec<(Group, BTreeSet<String>)> = Vec::new();
    for stack in stacks {
        let own = list_ties(survey, &stack, proxies);
        let (tied, apart): (Vec<_>, Vec<_>) =
            groups.into_iter().partition(|(_, ties)| !ties.is_disjoint(&own));
        groups = apart;
        let mut group = Group::default();
        let mut all = own.clone();
        for (other, ties) in tied {
            group.stacks.extend(other.stacks);
            group.shared.extend(other.shared);
            group.shared.extend(ties.intersection(&own).cloned());
            all.extend(ties);
        }
        group.stacks.push(stack);
        group.shared.sort();
        group.shared.dedup();
        groups.push((group, all));
    }
    groups.into_iter().map(|(group, _)| group).collect()
}

/// Adds a group's proxies and networks, and orders its stacks. Returns the reasons why it cannot move.
fn complete(survey: &Survey, group: &mut Group, proxies: &[Proxy]) -> Vec<String> {
    let mut refusals = Vec::new();
    let mut names = BTreeSet::new();
    let mut copies: BTreeMap<String, (String, String)> = BTreeMap::new();
    for stack in &mut group.stacks {
        let name = &stack.name;
        refusals.extend(stack.refusals.iter().map(|reason| format!("{name}: {reason}")));
        if !names.insert(name.clone()) {
            refusals
                .push(format!("two projects are called {name}: adopt one with --node, and rename the other"));
        }
        // Within a stack of Swarm, a name may have data on each node, so only earlier stacks count.
        stack.volumes.retain(|copy| match copies.get(&copy.name) {
            None => true,
            Some((node, source)) => {
                if *node != copy.node || *source != copy.source {
                    let (volume, other) = (&copy.name, &copy.node);
                    refusals
                        .push(format!("{name}: {node} and {other} both have a volume {volume}: rename one"));
                }
                false
            }
        });
        copies.extend(
            stack.volumes.iter().map(|copy| (copy.name.clone(), (copy.node.clone(), copy.source.clone()))),
        );
    }
    for proxy in proxies.iter().filter(|proxy| group.stacks.iter().any(|stack| has_id(stack, &proxy.id))) {
        refusals.extend(proxy.refusals.iter().cloned());
        group.proxies.push(proxy.clone());
    }
    check_neighbours(survey, group, &mut refusals);
    surroundings::check_group(survey, group, &mut refusals);
    order(group, &mut refusals);
    let external: BTreeSet<&String> =
        group.stacks.iter().flat_map(|stack| &stack.external_networks).collect();
    for name in external.into_iter().filter(|name| !group.stacks.iter().any(|stack| declares(stack, name))) {
        let network = survey.hosts.iter().find_map(|host| docker::find_network(host, name));
        let is_fixed = survey.hosts.iter().any(|host| docker::has_fixed_address(host, name));
        group.networks.push(ExternalNetwork {
            name: name.clone(),
            is_internal: network.is_some_and(|network| network.internal),
            subnet: network.and_then(Network::find_subnet).filter(|_| is_fixed).map(str::to_owned),
        });
    }
    refusals
}

fn declares(stack: &Stack, network: &str) -> bool {
    stack.used_networks.contains(network) && !stack.external_networks.contains(network)
}

/// Puts the stack that declares a network or has a volume before those that use it.
fn order(group: &mut Group, refusals: &mut Vec<String>) {
    let needs_network =
        |stack: &Stack, other: &Stack| stack.external_networks.iter().any(|name| declares(other, name));
    let needs_volume = |stack: &Stack, other: &Stack| {
        stack.name != other.name && other.volumes.iter().any(|copy| stack.used_volumes.contains(&copy.source))
    };
    let mut waiting = std::mem::take(&mut group.stacks);
    while !waiting.is_empty() {
        let has_networks = |stack: &Stack| !waiting.iter().any(|other| needs_network(stack, other));
        let has_volumes = |stack: &Stack| !waiting.iter().any(|other| needs_volume(stack, other));
        let best = waiting.iter().position(|stack| has_networks(stack) && has_volumes(stack));
        let Some(next) = best.or_else(|| waiting.iter().position(has_networks)) else {
            let names = Vec::from_iter(waiting.iter().map(|stack| stack.name.as_str())).join(", ");
            refusals
                .push(format!("{names} use each other's networks: declare one of these as external in all"));
            break;
        };
        group.stacks.push(waiting.remove(next));
    }
    group.stacks.extend(waiting);
}

/// Finds the running containers that stay in Docker, and share something with the group.
fn check_neighbours(survey: &Survey, group: &mut Group, refusals: &mut Vec<String>) {
    for host in &survey.hosts {
        for container in host.containers.iter().filter(|found| found.is_running()) {
            if group.stacks.iter().any(|stack| contains(stack, container)) {
                continue;
            }
            let name = container.name();
            let volumes = docker::list_volumes(container);
            let endpoints = docker::list_endpoints(container);
            for stack in &mut group.stacks {
                for copy in stack.volumes.iter().filter(|copy| copy.node == host.node) {
                    if volumes.contains(&copy.source.as_str()) {
                        let (stack, volume) = (&stack.name, &copy.source);
                        refusals.push(format!(
                            "{stack}: {name} stays in Docker, and uses the volume {volume}: stop it"
                        ));
                    }
                }
                if endpoints.iter().any(|(network, _)| stack.used_networks.contains(*network)) {
                    stack
                        .notes
                        .push(format!("{name} stays in Docker, and no longer shares a network with it"));
                }
            }
        }
    }
}

fn check_host(host: &Host, groups: &[Group]) -> Vec<String> {
    let node = &host.node;
    let stacks = Vec::from_iter(groups.iter().flat_map(|group| &group.stacks));
    let copies =
        Vec::from_iter(stacks.iter().flat_map(|stack| &stack.volumes).filter(|copy| copy.node == *node));
    let is_concerned = host.containers.iter().any(|found| stacks.iter().any(|stack| contains(stack, found)));
    let mut refusals = Vec::new();
    if !is_concerned && copies.is_empty() {
        return refusals;
    }
    for (option, what) in [("name=rootless", "is rootless"), ("name=userns", "uses user namespaces")] {
        if host.info.has_security_option(option) {
            refusals.push(format!(
                "Docker on {node} {what}, so its files would have other owners in Wharf: move the data by hand"
            ));
        }
    }
    let containers = stacks.iter().flat_map(|stack| &stack.containers);
    let layers = containers.filter_map(|container| host.layers.get(&container.id)).map(|layer| layer.bytes);
    let bytes = copies.iter().map(|copy| copy.bytes).chain(layers).fold(0, u64::saturating_add);
    // The volumes grow while they are copied.
    let needed = bytes.saturating_add(bytes / 20);
    if let Some(free) = host.free_bytes.filter(|free| *free < needed) {
        let (needed, free) = (format_size(needed), format_size(free));
        refusals.push(format!(
            "{node} needs {needed} for the copies, but has room for {free}, beside a reserve and another \
             copy for the way back: make room, or name fewer projects"
        ));
    }
    for container in host.containers.iter().filter(|found| found.is_running() && revives(found)) {
        let name = container.name();
        refusals.push(format!("{name} on {node} starts stopped containers, which would write too: stop it"));
    }
    refusals
}

/// Returns whether a container is a Watchtower that starts stopped containers.
fn revives(container: &Container) -> bool {
    let mut words = container.config.env.iter().chain(&container.config.cmd);
    let settings = [
        "--revive-stopped",
        "--revive-stopped=true",
        "WATCHTOWER_REVIVE_STOPPED=true",
        "WATCHTOWER_REVIVE_STOPPED=1",
    ];
    words.any(|word| settings.iter().any(|setting| setting.eq_ignore_ascii_case(word)))
}
