//! Problems of stacks whose services run on different nodes, although they belong together.

use wharf_proto::v1::Problem;
use wharf_replicated::{feasibility::SplitPorts, state::SplitNetwork};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_apply, offer_restart},
};

/// Returns the problem of a stack that a bridge network cuts apart. `node` is the name of `split.node`.
#[must_use]
pub fn describe_split_network(split: &SplitNetwork<'_>, node: &str) -> Problem {
    let service = split.service.name.to_string();
    let other = &split.other.name;
    let title = format!("{service} does not reach {other}");
    let reason = format!(
        "Network {} has the driver bridge, and is separate on each node. {service} has a task on {node}, and {other} has \
         none. A new network of a stack connects all nodes. The change replaces the tasks, and keeps their volumes. \
         Stacks that use the network as external need the new name, too.",
        split.network.name
    );
    let remedy = offer_apply(&format!("To connect all nodes, {}, and run:", split.describe_remedy()));
    let severity = if split.is_needed() { Severity::Critical } else { Severity::Warning };
    let problem = create_problem(Kind::NetworkSplit, &service, severity, title, &reason, vec![remedy]);
    Problem { stack: other.stack.to_string(), service, ..problem }
}

/// Returns the problem of a stack whose ports at an address are on different nodes. `node` is the name of
/// `split.node`, and `volumes` are the volumes that bind the service's task to that node.
#[must_use]
pub fn describe_split_ports(split: &SplitPorts<'_>, node: &str, volumes: &[&str]) -> Problem {
    let service = split.service.name.to_string();
    let other = &split.other.name;
    let common = &split.common_node.name;
    let title = format!("{service} and {other} have their local ports on different nodes");
    let reason = format!(
        "A port at an address is open only on the node of its task. {service} runs on {node}, and {other} on {common}, \
         so no reverse proxy of one machine reaches both. If that is intended, give both a constraint for their node."
    );
    let remedies = if split.can_move {
        vec![offer_restart(&format!("To start it on {common}:"), &service)]
    } else if volumes.is_empty() {
        let text = format!("Stop {service}, copy the data of its bind mounts to {common}, and run:");
        vec![advise(&text, &["volume", "use", &format!("{service}.{}", split.task.slot), "--node", common])]
    } else {
        let moves = volumes.iter().map(|name| {
            advise(&format!("To move it with its data in {name}:"), &["volume", "move", name, "--to", common])
        });
        moves.collect()
    };
    let problem = create_problem(Kind::PortsSplit, &service, Severity::Warning, title, &reason, remedies);
    Problem { stack: other.stack.to_string(), service, ..problem }
}
