//! Health of the network paths to other nodes. A path is the tunnel to one node, either plain or encrypted.
//! It can break while the controllers still see both nodes as healthy, for example because of a firewall
//! between them.
//!
//! * `list_targets` lists the paths, and `Schedule` decides which of them are probed in each round.
//!   `paths/ping.rs` and `paths/forwarding.rs` send the probes.
//! * `UnreachableTasks` steers new connections away from the tasks behind broken paths.
//!
//! This module does no I/O. `router/paths.rs` drives it.

mod forwarding;
pub(super) mod ping;
pub(super) mod trial;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use imbl::OrdMap;
use wharf_model::ids::{NodeId, ServiceId, TaskId};

use super::mtu::calculate_network_mtu;
use super::path_fault::{Path, PathFault};
use super::rules::VXLAN_PORT;
use super::view::{ClusterView, TaskEndpoint, list_changes};
use super::wireguard::WIREGUARD_PORT;

/// Largest number of working paths whose check begins in one round. The limit keeps a node's cost from
/// growing with the cluster.
const CHECKS_PER_ROUND: usize = 10;
/// Largest number of broken paths whose check begins in one round. Broken paths have a separate limit, so
/// that they don't wait behind working paths and a repair is noticed soon.
const RECHECKS_PER_ROUND: usize = 5;
/// Rounds from the beginning of a path's check to the next one, unless there are too many paths.
const ROUNDS_PER_CHECK: u64 = 2;
/// Largest number of rounds by which the first checks of many new paths are postponed.
const MAX_SETUP_ROUNDS: usize = 10;
/// Factor by which these checks wait longer for a node without a running task. A task would show that the
/// node has created its tunnels.
const UNUSED_NODE_FACTOR: u64 = 3;
/// Number of failed checks in a row after which a path is reported to users. These checks take longer than
/// the controllers need to declare a node down, so a node that is simply down is not reported as a broken
/// path.
const FAILURES_TO_REPORT: u8 = 3;

/// Everything that the check of a path needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProbeTarget {
    /// The other node's own address in a network that uses the path.
    address: Ipv4Addr,
    /// Address in the other node's subnet of this network that is not assigned to containers.
    unused_address: Ipv4Addr,
    /// Address to which the tunnel sends, if the agent knows it.
    endpoint: Option<SocketAddr>,
    /// MTU of this node's link.
    link_mtu: u32,
    /// Largest packet of a container that fits through this link.
    max_size: u32,
    /// Result of the previous check.
    fault: Option<PathFault>,
}

/// Returns the paths that the node's networks use. If several networks use a path, the first network provides
/// the addresses to probe.
pub(super) fn list_targets(view: &ClusterView, link_mtu: u32) -> BTreeMap<Path, ProbeTarget> {
    let mut targets = BTreeMap::new();
    for network in view.networks.values() {
        for (node, peer) in &network.peers {
            let path = Path { node: *node, encrypted: network.encrypts(peer) };
            let port = if path.encrypted { WIREGUARD_PORT } else { VXLAN_PORT };
            targets.entry(path).or_insert_with(|| ProbeTarget {
                address: peer.subnet.network_address(),
                unused_address: peer.subnet.last_address(),
                endpoint: peer.way.has_fixed_endpoint().then(|| SocketAddr::new(peer.address, port)),
                link_mtu,
                // `false` leaves out IPv6's minimum MTU, which may be more than fits through the link.
                max_size: calculate_network_mtu(link_mtu, path.encrypted, /* ipv6 */ false),
                fault: view.path_faults.get(&path).copied(),
            });
        }
    }
    targets
}

/// Index of the tasks that are behind broken paths. The path to a lost node stays broken for a long time, so
/// the index is updated incrementally. Otherwise each change of one task would examine all tasks during that
/// time.
#[derive(Debug, Default)]
pub(super) struct UnreachableTasks {
    /// VNI and node of each peer that a network does not reach.
    broken: BTreeSet<(u32, NodeId)>,
    /// Id of this node, while its own network configuration is damaged and not yet repaired.
    pub(super) damaged_node: Option<NodeId>,
    /// Tasks of the view from which `cut_off` and `reached` were computed.
    tasks: OrdMap<TaskId, TaskEndpoint>,
    /// Tasks behind a broken path.
    cut_off: BTreeSet<TaskId>,
    /// Service and id of all other tasks.
    reached: BTreeSet<(ServiceId, TaskId)>,
}

impl UnreachableTasks {
    /// Returns a copy of the view in which the tasks behind a broken path or on the damaged node are moved to
    /// `starting_tasks`, which get no new connections of their service.
    ///
    /// A task is moved only if its service has a reachable task on another node. Otherwise it is still worth
    /// trying, because a firewall may drop only the probes.
    pub(super) fn avoid_broken_paths(&mut self, view: &ClusterView) -> ClusterView {
        let broken = list_broken_peers(view);
        if broken != self.broken {
            // Any task may be affected, so empty the index. `update_index` then examines all tasks.
            *self =
                UnreachableTasks { broken, damaged_node: self.damaged_node, ..UnreachableTasks::default() };
        }
        let mut usable = view.clone();
        if self.broken.is_empty() && self.damaged_node.is_none() {
            return usable;
        }
        self.update_index(&view.tasks);
        let cut_off = self.cut_off.iter().filter_map(|id| view.tasks.get_key_value(id));
        let on_damaged_node = self
            .damaged_node
            .iter()
            .flat_map(|node| view.tasks.iter().filter(move |(_, task)| task.node == *node));
        for (id, task) in cut_off.chain(on_damaged_node) {
            if self.has_alternative(task, view) {
                usable.tasks.remove(id);
                usable.starting_tasks.insert(*id, task.clone());
            }
        }
        usable
    }

    /// Returns whether a task's service has a reachable task on another node. Tasks behind a broken path
    /// don't count, so a damaged node prefers its own tasks to tasks that it cannot reach.
    fn has_alternative(&self, task: &TaskEndpoint, view: &ClusterView) -> bool {
        let whole_service = (task.service, TaskId(0))..=(task.service, TaskId(u64::MAX));
        let mut reachable = self.reached.range(whole_service);
        reachable.any(|(_, id)| view.tasks.get(id).is_some_and(|other| other.node != task.node))
    }

    /// Sorts the tasks that have changed since the previous call into `cut_off` and `reached`.
    fn update_index(&mut self, tasks: &OrdMap<TaskId, TaskEndpoint>) {
        let previous_tasks = std::mem::replace(&mut self.tasks, tasks.clone());
        for (id, task) in list_changes(&previous_tasks, tasks) {
            if let Some(old) = previous_tasks.get(&id) {
                self.cut_off.remove(&id);
                self.reached.remove(&(old.service, id));
            }
            let Some(task) = task else { continue };
            if task.addresses.keys().any(|vni| self.broken.contains(&(*vni, task.node))) {
                self.cut_off.insert(id);
            } else {
                self.reached.insert((task.service, id));
            }
        }
    }
}

/// Returns each node that a network does not reach, with the VNI of that network.
fn list_broken_peers(view: &ClusterView) -> BTreeSet<(u32, NodeId)> {
    let mut broken = BTreeSet::new();
    for (vni, network) in &view.networks {
        for path in view.path_faults.keys() {
            // The network may use the other path to this node, or not contain the node at all.
            if view.find_path_fault(network, path.node) == Some(PathFault::Broken) {
                broken.insert((*vni, path.node));
            }
        }
    }
    broken
}

/// Decides which paths are checked next.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    round: u64,
    paths: BTreeMap<Path, Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// First round in which the next check may begin.
    due: u64,
    /// First round in which the path is checked even if its node has no running task.
    end_of_setup: u64,
    is_running: bool,
    /// Number of failed checks in a row.
    failures: u8,
}

impl Schedule {
    /// Begins a round, and returns the paths to check in it: new paths first, then the paths that have waited
    /// longest. `task_nodes` has the node of each running task, and is read only while many paths are new.
    pub(super) fn begin_round(
        &mut self,
        paths: &BTreeSet<Path>,
        task_nodes: impl IntoIterator<Item = NodeId>,
    ) -> Vec<Path> {
        self.round += 1;
        self.paths.retain(|path, _| paths.contains(path));
        // When many nodes join a network at once, they need time to create their tunnels. An earlier check
        // would find broken paths, and keep connections away from healthy tasks.
        let new_paths = paths.len() - self.paths.len();
        let delay = (new_paths / CHECKS_PER_ROUND).min(MAX_SETUP_ROUNDS) as u64;
        let first_due = if delay == 0 { 0 } else { self.round + delay };
        let end_of_setup = self.round + delay * UNUSED_NODE_FACTOR;
        for path in paths {
            self.paths.entry(*path).or_insert(Progress {
                due: first_due,
                end_of_setup,
                ..Progress::default()
            });
        }
        let round = self.round;
        let used_nodes = LazyCell::new(|| BTreeSet::from_iter(task_nodes));
        let mut due: Vec<_> = self
            .paths
            .iter_mut()
            .filter(|(_, progress)| !progress.is_running && progress.due <= round)
            .filter(|(path, progress)| progress.end_of_setup <= round || used_nodes.contains(&path.node))
            .collect();
        due.sort_by_key(|(_, progress)| progress.due);
        let (broken, working): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, progress)| progress.failures > 0);
        let chosen =
            broken.into_iter().take(RECHECKS_PER_ROUND).chain(working.into_iter().take(CHECKS_PER_ROUND));
        let mut begun = Vec::new();
        for (path, progress) in chosen {
            progress.due = round + ROUNDS_PER_CHECK;
            progress.is_running = true;
            begun.push(*path);
        }
        begun
    }

    /// Records the end of a check.
    pub(super) fn end_check(&mut self, path: Path, is_broken: bool) {
        let rounds_for_all = (self.paths.len() / CHECKS_PER_ROUND) as u64;
        if let Some(progress) = self.paths.get_mut(&path) {
            progress.is_running = false;
            // While most paths wait for their setup, the rest must not be checked more often than later.
            if !is_broken {
                progress.due += rounds_for_all.saturating_sub(ROUNDS_PER_CHECK);
            }
            progress.failures = if is_broken { progress.failures.saturating_add(1) } else { 0 };
        }
    }

    /// Returns the nodes to which a path has been broken for long enough to tell users.
    pub(super) fn list_unreached_nodes(&self) -> BTreeSet<NodeId> {
        let broken = self.paths.iter().filter(|(_, progress)| progress.failures >= FAILURES_TO_REPORT);
        broken.map(|(path, _)| path.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::test_updates::RandomUpdates;

    #[test]
    fn the_avoided_tasks_do_not_depend_on_earlier_views() {
        let mut updates = RandomUpdates::new(3);
        let mut view = ClusterView::default();
        let mut detours = UnreachableTasks::default();
        view.path_faults =
            [2, 3].map(|node| (Path { node: NodeId(node), encrypted: false }, PathFault::Broken)).into();
        let mut avoided = 0;
        for step in 0..500 {
            view.apply_update(updates.create_update());
            let usable = detours.avoid_broken_paths(&view);
            assert_eq!(usable, UnreachableTasks::default().avoid_broken_paths(&view), "step {step}");
            let list_services = |view: &ClusterView| -> BTreeSet<ServiceId> {
                view.tasks.values().map(|task| task.service).collect()
            };
            assert_eq!(list_services(&usable), list_services(&view), "no service loses all tasks");
            avoided += view.tasks.len() - usable.tasks.len();
        }
        assert!(avoided > 0);
    }

    #[test]
    fn only_paths_that_appear_in_large_numbers_get_time_for_their_setup() {
        let create_path = |node| Path { node: NodeId(node), encrypted: false };
        let mut paths: BTreeSet<Path> = (0..30).map(create_path).collect();
        let mut schedule = Schedule::default();
        assert_eq!([(); 4].map(|()| schedule.begin_round(&paths, (0..30).map(NodeId)).len()), [0, 0, 0, 10]);
        paths.insert(create_path(99));
        assert_eq!(schedule.begin_round(&paths, [])[0], create_path(99));
    }

    #[test]
    fn a_node_without_a_running_task_gets_more_time_for_its_setup() {
        let paths: BTreeSet<Path> =
            (0..100).map(|node| Path { node: NodeId(node), encrypted: false }).collect();
        let mut schedule = Schedule::default();
        let mut checks = Vec::new();
        for round in 0..30 {
            for path in schedule.begin_round(&paths, [NodeId(7)]) {
                schedule.end_check(path, /* is_broken */ round == 20);
                checks.push((round, path.node.0));
            }
        }
        assert_eq!(checks, [(10, 7), (20, 7), (22, 7)]);
        assert_eq!(schedule.begin_round(&paths, []).len(), 10);
    }

    #[test]
    fn every_path_gets_its_turn_at_a_fixed_cost() {
        let paths: BTreeSet<Path> =
            (0..1000).map(|node| Path { node: NodeId(node), encrypted: false }).collect();
        let mut schedule = Schedule::default();
        let mut checked = BTreeSet::new();
        for _ in 0..110 {
            let round = schedule.begin_round(&paths, (0..1000).map(NodeId));
            assert!(round.len() <= 15, "{round:?}");
            for path in round {
                schedule.end_check(path, path.node == NodeId(7));
                checked.insert(path);
            }
        }
        assert_eq!(checked, paths);
        assert_eq!(schedule.list_unreached_nodes(), [NodeId(7)].into());
    }
}
