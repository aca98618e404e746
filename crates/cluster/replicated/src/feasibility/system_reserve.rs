//! Keeps new reservations out of the memory and processor time that a node keeps for its system.
//!
//! The reserve limits growth, and never takes a service down: a slot that has had its reservation on a node
//! may use a reserve for its next task. So a reserve can be introduced or raised on a full node.

use super::{Candidate, Reason};
use crate::state::{NodeLoad, State};
use wharf_model::{Node, Reservation, Slot, Task};

/// Selects the CPUs or the memory.
type Amount = fn(Reservation) -> u64;

/// Resources, each with the reason for a node that lacks it.
const RESOURCES: [(Amount, Reason); 2] =
    [(|amounts| amounts.nano_cpus, Reason::Cpus), (|amounts| amounts.memory, Reason::Memory)];

/// Returns whether a node with `load` has room for `needed` outside of its system reserve.
#[must_use]
pub fn spares_reserve(needed: Reservation, node: &Node, load: &NodeLoad) -> bool {
    !RESOURCES.into_iter().any(|(amount, _)| needs_reserve(amount, needed, node, load))
}

/// Rejects a task that would need the reserve for more than its slot has had before.
pub(super) fn check(
    state: &State,
    candidate: Candidate<'_>,
    needed: Reservation,
    node: &Node,
    load: &NodeLoad,
) -> Result<(), Reason> {
    for (amount, reason) in RESOURCES {
        if needs_reserve(amount, needed, node, load) && !has_had_place(state, candidate, node, amount) {
            return Err(reason);
        }
    }
    Ok(())
}

fn needs_reserve(amount: Amount, needed: Reservation, node: &Node, load: &NodeLoad) -> bool {
    let capacity = amount(node.description.find_task_capacity());
    amount(needed) > 0 && amount(load.reserved).saturating_add(amount(needed)) > capacity
}

/// Returns whether `candidate` follows a task that has reserved at least as much on a node.
fn has_had_place(state: &State, candidate: Candidate<'_>, node: &Node, amount: Amount) -> bool {
    let Candidate { template, service, slot } = candidate;
    let wanted = amount(template.resources.reservations);
    let had_enough = |task: &Task| {
        task.node.is_some()
            && state.template_of(task).is_some_and(|own| amount(own.resources.reservations) >= wanted)
    };
    // After a change of the mode, it follows the tasks of the former mode on this node.
    let follows_former_mode = || match slot {
        Slot::Replica(_) => state.slot_tasks(service, Slot::Node(node.id)).any(|task| had_enough(task)),
        Slot::Node(_) => state
            .tasks_of(service)
            .take_while(|task| matches!(task.slot, Slot::Replica(_)))
            .any(|task| task.node == Some(node.id) && had_enough(task)),
    };
    // Sleep removes the tasks of a service.
    let is_waking = || {
        state.service(service).is_some_and(|own| own.scaling.has_slept)
            && !state.tasks_of(service).any(|task| task.is_wanted() && task.node.is_some())
    };
    state.slot_tasks(service, slot).any(|task| had_enough(task)) || follows_former_mode() || is_waking()
}
