//! Refuses to publish a port that neither its service nor the firewall of a node admits. Only the leader
//! checks this before it proposes a command, so the rule needs no feature level.

use wharf_model::{
    ALLOW_LABEL, ClosedPorts, Node, NodeState, Port, PortMode, PortRange, RUN_STACK, ServiceName,
    ServiceSpec, Slot,
    ids::{NodeId, ServiceId},
    keywords::Keyword,
};
use wharf_replicated::{
    command::Command,
    state::{Candidate, Rejection, State, check_placement_rules},
};

/// Ports among which a free one may be chosen.
const FREE_PORTS: PortRange = PortRange { first: 1024, last: u16::MAX };

/// Checks the ports that a command newly opens to everybody against the firewalls that reject by default. A
/// rollback is never refused, because its ports have been open before.
///
/// # Errors
/// With the ways to admit the first such port.
pub fn check_firewalls(state: &State, command: &Command) -> Result<(), Rejection> {
    match command {
        Command::ApplyStack { spec, .. } => spec.services.iter().try_for_each(|(name, wanted)| {
            check_service(state, &ServiceName::new(&spec.name, name), wanted, /* node */ None)
        }),
        Command::ApplyService { service, spec, .. } => {
            check_service(state, service, spec, /* node */ None)
        }
        Command::Run { name, spec, node } => {
            check_service(state, &ServiceName::new(RUN_STACK, name), spec, *node)
        }
        _ => Ok(()),
    }
}

/// Checks the new ports of a service. `chosen` is the node of its only task, if that is known.
fn check_service(
    state: &State,
    name: &ServiceName,
    wanted: &ServiceSpec,
    chosen: Option<NodeId>,
) -> Result<(), Rejection> {
    let ports = wanted.list_unlimited_ports();
    if ports.is_empty() || state.is_being_adopted(&name.stack) {
        return Ok(());
    }
    // Only the template matters for the placement rules.
    let candidate = Candidate { template: &wanted.template, service: ServiceId(0), slot: Slot::Replica(1) };
    let publishes = |node: &Node, port: &Port| {
        let may_run =
            || chosen.map_or_else(|| check_placement_rules(candidate, node).is_ok(), |id| id == node.id);
        node.status.state != NodeState::Down && (port.mode == PortMode::Ingress || may_run())
    };
    for port in ports {
        let nodes = state.nodes().filter(|node| publishes(node, port));
        let closing = nodes.flat_map(|node| list_closed(node, port).map(move |closed| (node, closed)));
        // Naming the clients would not open a port that any node denies.
        let is_denied = |closed: &ClosedPorts| closed.is_denied && port.published.is_some();
        let closing = closing.min_by_key(|(_, closed)| !is_denied(closed));
        if let Some((node, closed)) = closing.filter(|_| !is_open(state, name, port)) {
            return Err(Rejection::Precondition(describe_refusal(name, port, &node.name, is_denied(closed))));
        }
    }
    Ok(())
}

/// Returns the closed ranges of a node that may contain a port.
fn list_closed<'a>(node: &'a Node, port: &'a Port) -> impl Iterator<Item = &'a ClosedPorts> {
    let numbers = port.published.map(PortRange::from).or(port.published_range).unwrap_or(FREE_PORTS);
    node.description.closed_ports.iter().filter(move |closed| {
        closed.protocol == port.protocol
            && closed.ports.first <= numbers.last
            && numbers.first <= closed.ports.last
    })
}

/// Returns whether the stack of the service `name` has opened a port already.
fn is_open(state: &State, name: &ServiceName, port: &Port) -> bool {
    state.services_of(&name.stack).filter(|service| !service.removing).any(|service| {
        service.spec.list_unlimited_ports().into_iter().any(|known| {
            let has_same_number = match port.published {
                Some(_) => known.published == port.published,
                // A service keeps the number that the cluster has chosen.
                None => service.name == *name && known.target == port.target,
            };
            known.protocol == port.protocol && has_same_number
        })
    })
}

fn describe_refusal(service: &ServiceName, port: &Port, node: &str, is_denied: bool) -> String {
    let protocol = port.protocol.keyword();
    let (subject, rule) = match port.published {
        Some(number) => (format!("port {number}/{protocol}"), format!("{number}/{protocol}")),
        None => (format!("a free port (to {})", port.target), format!("PORT/{protocol}")),
    };
    if is_denied {
        return format!(
            "service {service} would publish {subject}, which a rule in the firewall of node {node} denies. \
             Publish another port, or delete that rule and allow the port on that machine (ufw allow {rule}, \
             or firewall-cmd --add-port={rule})"
        );
    }
    format!(
        "service {service} would publish {subject}, which the firewall of node {node} does not admit. Allow it on \
         that machine (ufw allow {rule}, or firewall-cmd --add-port={rule}), or name its clients with \
         x-wharf-allow: [ADDRESS] or x-wharf-allow: everybody. With Docker's clients, set the label \
         {ALLOW_LABEL}=ADDRESS or {ALLOW_LABEL}=everybody"
    )
}
