//! Part of `wharf machine add`: finds machines that earlier commands have added, so that a cluster which
//! grows by single machines is offered its controllers, too.

use crate::{facts::Machine, members::Members, redundancy::list_candidates};

/// Logs in to `count` machines that could get a controller. `named` are the ids of the nodes that the command
/// names. Returns fewer machines if the cluster lacks them, or a login fails.
pub(super) async fn inspect(members: &Members, named: &[String], count: usize) -> Vec<Machine> {
    let mut candidates = list_candidates(members);
    candidates.retain(|(node, _)| !named.contains(&node.id));
    let mut machines = Vec::new();
    if candidates.len() < count {
        return machines;
    }
    for (node, destination) in candidates.into_iter().take(count) {
        match Machine::inspect(destination, &[]).await {
            Ok(machine) if members.find_node(&machine.facts) == Some(node) => machines.push(machine),
            Ok(machine) => {
                eprintln!(
                    "warning: no controller for {}: it is not the machine of its node",
                    machine.shell.name
                );
            }
            Err(failure) => eprintln!("warning: no controller for {}", failure.message),
        }
    }
    machines
}
