//! Latest measurements of all nodes, and the names of which each has older ones. Agents send both in their sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use wharf_cluster::{
    ids::{NodeId, TaskId},
    rebalance::{MAX_MEASURED_TASKS, NodeReport},
    state::State,
};
use wharf_proto::{
    history::{MAX_RECENT_ROUTES, MAX_STORED_NAMES, hash_name},
    v1::{NodeUse, RecentRoute, RecentUsage, RouteRequests, StoredNames},
};

/// Time for which the measurements of a node count. In the largest clusters, agents send them every 25 s.
const LIFETIME: Duration = Duration::from_secs(90);
/// Largest number of disks of a node, and longest name of a disk or route in bytes.
const MAX_DISKS: usize = 4;
const MAX_NAME_LENGTH: usize = 1024;
/// Largest number of tasks of a node that a rebalancing knows.
const MAX_REPORTED_TASKS: usize = 10_000;

/// Measurements of the last minutes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recent {
    /// Nodes that have reported recently.
    pub nodes: BTreeMap<NodeId, Arc<NodeUse>>,
    /// Sums of all nodes for the routes that have had requests, by their stack and name.
    pub routes: BTreeMap<(String, String), RouteRequests>,
}

/// Reports of the agents during one term.
#[derive(Default)]
pub struct Reported {
    usage: Mutex<Measurements>,
    /// Sorted hashes. Nodes that may have any name are missing.
    names: Mutex<BTreeMap<NodeId, Vec<u32>>>,
}

#[derive(Default)]
struct Measurements {
    /// Kept up to date with each report, so that reading costs nothing for each pair of a node and a route.
    sums: Recent,
    /// Time of each node's report, and its part of the sums.
    parts: BTreeMap<NodeId, (Instant, Vec<RecentRoute>)>,
    /// Older agents do not report this.
    balance: BTreeMap<NodeId, NodeReport>,
}

impl Measurements {
    /// Adds or subtracts the requests of a node. Sums wrap, so that they are right again after a report of absurd numbers.
    fn change_sums(&mut self, routes: &[RecentRoute], change: fn(u64, u64) -> u64) {
        for route in routes {
            let (key, part) = ((route.stack.clone(), route.name.clone()), route.requests.unwrap_or_default());
            let old = self.sums.routes.remove(&key).unwrap_or_default();
            let new = RouteRequests {
                requests: change(old.requests, part.requests),
                errors: change(old.errors, part.errors),
                latest_requests: change(old.latest_requests, part.latest_requests),
                latest_errors: change(old.latest_errors, part.latest_errors),
            };
            if new != RouteRequests::default() {
                self.sums.routes.insert(key, new);
            }
        }
    }

    fn remove(&mut self, node: NodeId) {
        self.sums.nodes.remove(&node);
        self.balance.remove(&node);
        if let Some((_, routes)) = self.parts.remove(&node) {
            self.change_sums(&routes, u64::wrapping_sub);
        }
    }

    fn expire(&mut self, now: Instant) {
        let old = self.parts.iter().filter(|(_, (at, _))| now.duration_since(*at) > LIFETIME);
        Vec::from_iter(old.map(|(node, _)| *node)).into_iter().for_each(|node| self.remove(node));
    }
}

impl Reported {
    /// Replaces the measurements of a node.
    pub(crate) fn set_usage(&self, node: NodeId, usage: RecentUsage) {
        let (mut machine, mut routes) = (usage.node.unwrap_or_default(), usage.routes);
        machine.disks.retain(|disk| disk.path.len() <= MAX_NAME_LENGTH);
        machine.disks.truncate(MAX_DISKS);
        routes.retain(|route| route.stack.len() + route.name.len() <= MAX_NAME_LENGTH);
        routes.truncate(MAX_RECENT_ROUTES);
        let mut measurements = self.usage.lock();
        measurements.remove(node);
        measurements.change_sums(&routes, u64::wrapping_add);
        measurements.sums.nodes.insert(node, Arc::new(machine));
        measurements.parts.insert(node, (Instant::now(), routes));
        if let Some(report) = usage.balance.filter(|report| report.size > 0) {
            let tasks =
                report.tasks.into_iter().take(MAX_MEASURED_TASKS).map(|(id, bytes)| (TaskId(id), bytes));
            let own_volumes =
                report.own_volumes.into_iter().take(MAX_REPORTED_TASKS).map(|(id, has)| (TaskId(id), has));
            let (tasks, own_volumes) = (tasks.collect(), Arc::new(own_volumes.collect()));
            measurements
                .balance
                .insert(node, NodeReport { size: report.size, used: report.used, tasks, own_volumes });
        }
    }

    /// Returns what the nodes have reported for rebalancing.
    pub(crate) fn read_balance_reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let mut measurements = self.usage.lock();
        measurements.expire(Instant::now());
        measurements.balance.clone()
    }

    /// Returns the measurements of the last minutes.
    #[must_use]
    pub fn read_recent(&self) -> Recent {
        let mut measurements = self.usage.lock();
        measurements.expire(Instant::now());
        measurements.sums.clone()
    }

    /// Replaces the names of which a node has measurements or logs.
    pub(crate) fn set_names(&self, node: NodeId, mut names: StoredNames) {
        if names.overflows || names.hashes.len() > MAX_STORED_NAMES {
            self.names.lock().remove(&node);
        } else {
            names.hashes.sort_unstable();
            self.names.lock().insert(node, names.hashes);
        }
    }

    /// Returns the nodes that may have measurements or logs with one of these names. Without names, these are all.
    pub(super) fn select_nodes(&self, state: &State, names: &[String]) -> Vec<NodeId> {
        let wanted: BTreeSet<u32> = names.iter().map(|name| hash_name(name)).collect();
        let mut stored = self.names.lock();
        stored.retain(|node, _| state.node(*node).is_some());
        let has_name = |hashes: &Vec<u32>| wanted.iter().any(|hash| hashes.binary_search(hash).is_ok());
        let nodes = state.nodes().map(|node| node.id);
        nodes.filter(|node| wanted.is_empty() || stored.get(node).is_none_or(has_name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_commands::execute;
    use wharf_cluster::{command::Command, model::NodeDescription};

    #[test]
    fn each_node_counts_with_its_last_report_until_that_is_old() {
        let reported = Reported::default();
        let report = |node, requests| {
            let requests = Some(RouteRequests { requests, ..RouteRequests::default() });
            let route = RecentRoute { stack: "shop".to_owned(), name: "web".to_owned(), requests };
            reported.set_usage(NodeId(node), RecentUsage { routes: vec![route], ..RecentUsage::default() });
            reported.read_recent().routes.into_values().map(|sums| sums.requests).collect::<Vec<_>>()
        };
        assert_eq!([report(1, 5), report(2, 7), report(1, 1)], [[5], [12], [8]]);
        report(2, u64::MAX);
        assert_eq!(report(2, 3), [4]);
        reported.usage.lock().expire(Instant::now() + 2 * LIFETIME);
        assert_eq!(reported.read_recent(), Recent::default());
    }

    #[test]
    fn nodes_are_asked_unless_they_are_known_to_lack_the_name() {
        let mut state = State::default();
        for hostname in ["a1", "a2", "a3", "a4"].map(str::to_owned) {
            let description = NodeDescription { hostname, ..NodeDescription::default() };
            execute(&mut state, Command::RegisterNode { description });
        }
        let (nodes, reported) = (Vec::from_iter(state.nodes().map(|node| node.id)), Reported::default());
        for (node, name, overflows) in [(0, "blog", false), (1, "shop", false), (2, "blog", true)] {
            reported.set_names(
                nodes[node],
                StoredNames { hashes: vec![u32::MAX, hash_name(name), 0], overflows },
            );
        }
        assert_eq!(reported.select_nodes(&state, &["shop".to_owned()]), nodes[1..]);
        assert_eq!(reported.select_nodes(&state, &[]), nodes);
    }
}
