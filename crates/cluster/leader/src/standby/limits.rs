//! Finds the ways in which a standby protects a service less than its user expects, or even harms it. Plans
//! and the list of problems show the same texts.

use super::{
    Unit,
    failover::{MIN_AUTOMATIC_LOSS, find_failover_obstacle},
};
use std::collections::BTreeSet;
use wharf_model::{Controller, Node, Volume, fencing::LEASE, ids::NodeId};
use wharf_replicated::state::State;

/// Smallest number of voters that have a majority after the loss of one.
const MIN_VOTERS: usize = 3;

/// Returns whether a controller is on the machine of a node.
fn is_on_machine(controller: &Controller, node: &Node) -> bool {
    let host = controller.address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
    controller.name == node.description.hostname || (!host.is_empty() && node.description.has_address(host))
}

/// Returns whether the controllers lose their majority together with the machines of these nodes.
#[must_use]
pub fn loses_quorum(state: &State, nodes: &BTreeSet<NodeId>) -> bool {
    let voters = || state.controllers().filter(|controller| controller.votes);
    let is_lost = |controller: &&Controller| {
        nodes.iter().filter_map(|id| state.node(*id)).any(|node| is_on_machine(controller, node))
    };
    let lost = voters().filter(is_lost).count();
    lost > 0 && 2 * lost >= voters().count()
}

/// Returns whether a standby has to release its writer from the lease when its machine shuts down, because
/// the leader may be away at the same time.
#[must_use]
pub fn must_release_writer(state: &State, standby: NodeId) -> bool {
    state.controllers().filter(|controller| controller.votes).count() < MIN_VOTERS
        || loses_quorum(state, &BTreeSet::from([standby]))
}

/// Returns the limits of the standby of a volume, each with its remedy.
#[must_use]
pub fn list_limits(state: &State, volume: &Volume) -> Vec<String> {
    let Some(policy) = volume.spec.standby else { return Vec::new() };
    // Without a standby, there is neither a lease nor a failover.
    if volume.removing || !volume.data.has_home() || state.explain_missing_standby(volume).is_some() {
        return Vec::new();
    }
    let unit = volume.standby.as_ref().and_then(|record| state.find_standby_unit(&record.order.unit));
    let arbiter = unit.as_ref().and_then(Unit::find_active_arbiter);
    let mut limits = Vec::from_iter(explain_few_controllers(state, arbiter));
    if policy.max_loss < MIN_AUTOMATIC_LOSS {
        limits.push(format!(
            "a failover waits for your consent, because max_loss includes the lease of {} s; set it to at least {}s",
            LEASE.as_secs(),
            MIN_AUTOMATIC_LOSS.0 / 1000
        ));
    }
    if let Some(obstacle) = unit.and_then(|unit| find_failover_obstacle(state, &unit)) {
        limits.push(format!("it would not fail over by itself, because {obstacle}"));
    }
    limits
}

fn explain_few_controllers(state: &State, arbiter: Option<NodeId>) -> Option<String> {
    let voters = state.controllers().filter(|controller| controller.votes).count();
    (1..MIN_VOTERS).contains(&voters).then(|| {
        if let Some(arbiter) = arbiter {
            return format!(
                "the cluster has fewer than {MIN_VOTERS} controllers. While one is away, nothing fails over, and a \
                 failover also needs {}, which renews the lease; add controllers, or remove x-wharf-standby",
                state.node_name(arbiter)
            );
        }
        format!(
            "the cluster has fewer than {MIN_VOTERS} controllers. While one is away, nothing fails over, and if the \
             standby is lost too, as in a crash of a machine with both, the tasks are killed after {} s; add \
             controllers, or remove x-wharf-standby",
            LEASE.as_secs()
        )
    })
}

/// Returns a text for each service of a volume that has written data which a failover would leave behind.
#[must_use]
pub fn list_uncopied_writes(state: &State, volume: &Volume) -> Vec<String> {
    let mut names = BTreeSet::new();
    for task in state.tasks_using_volume(&volume.name) {
        if task.is_wanted() && task.status.has_unkept_writes {
            names.extend(state.service(task.service).map(|service| service.name.to_string()));
        }
    }
    let describe = |name: String| {
        format!(
            "{name} has written to a VOLUME of its image, and would fail over without that data; mount a volume with \
             x-wharf-standby there, or list the path in x-wharf-disposable"
        )
    };
    names.into_iter().map(describe).collect()
}
