//! The leader's in-memory view of the measurements that agents send periodically in their sessions.
//!
//! * `set_usage` stores a node's latest report: its resources, its clock, and the requests of its proxy for
//!   each route. The list of problems and rebalancing use these reports. A report expires after
//!   `LIFETIME`.
//! * `set_names` stores hashes of the names for which a node has a history, so that a query goes only to the
//!   nodes that may have data.
//!
//! The *outcomes* of a route are the times of its last success and of the consecutive failures since then
//! (the *streak*). Reports come from agents, so the sizes of all lists and names are limited here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{core::Extension, leader::dispatcher::Sessions};
use wharf_leader::rebalance::NodeReport;
use wharf_model::{
    MAX_MEASURED_TASKS,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_proto::{
    history::{
        FAILURE_STREAK, MAX_DIRECTORY_BYTES, MAX_LARGEST_CONTAINERS, MAX_LARGEST_VOLUMES, MAX_RECENT_ROUTES,
        MAX_STORED_NAMES, OUTCOME_LIFETIME, hash_typed_name,
    },
    v1::{ContainerFiles, NodeUse, RecentRoute, RecentUsage, RouteOutcomes, RouteRequests, StoredNames},
};
use wharf_replicated::state::State;

/// Time for which the measurements of a node count. In the largest clusters, agents send them every 25 s.
const LIFETIME: Duration = Duration::from_secs(90);
/// Largest number of disks of a node.
const MAX_DISKS: usize = 4;
/// Longest name of a disk, route or volume, and longest cause of a failure.
const MAX_NAME_LENGTH: usize = 1024;
/// Largest number of tasks per node for which rebalancing learns whether they have volumes of their own.
const MAX_REPORTED_TASKS: usize = 10_000;

/// Stack and name of a route.
type RouteName = (String, String);

/// Measurements of the last minutes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recent {
    /// Nodes that have reported recently.
    pub nodes: BTreeMap<NodeId, Arc<NodeUse>>,
    /// Sums of all nodes for the routes that have had requests, by their stack and name.
    pub routes: BTreeMap<RouteName, RouteRequests>,
    /// Merged outcomes of all nodes, for the routes with a recent failed request at some node.
    pub outcomes: BTreeMap<RouteName, RouteOutcomes>,
    /// Milliseconds by which the clock of each node is ahead of the controllers' clocks.
    pub clock_offsets: BTreeMap<NodeId, i64>,
    /// Bytes of the largest volumes of the nodes that have little space, by name.
    pub largest_volumes: BTreeMap<NodeId, BTreeMap<String, u64>>,
    /// Largest containers of these nodes.
    pub largest_containers: BTreeMap<NodeId, Vec<ContainerFiles>>,
}

impl Recent {
    /// Returns the routes with failed requests. Routes that have only counted errors, and no outcomes, are
    /// included too.
    pub(crate) fn list_failing_routes(
        &self,
    ) -> impl Iterator<Item = (&RouteName, RouteRequests, RouteOutcomes)> {
        let counted =
            self.routes.iter().filter(|(name, sums)| sums.errors > 0 && !self.outcomes.contains_key(*name));
        self.outcomes.keys().chain(counted.map(|(name, _)| name)).map(|name| {
            let requests = self.routes.get(name).copied().unwrap_or_default();
            (name, requests, self.outcomes.get(name).cloned().unwrap_or_default())
        })
    }
}

/// Reports of the agents during one term.
#[derive(Default)]
pub struct Reported {
    usage: Mutex<Measurements>,
    /// Sorted hashes of the names for which each node has data. A node without an entry may have data for any
    /// name.
    names: Mutex<BTreeMap<NodeId, Vec<u32>>>,
}

impl Extension<Sessions> for Reported {
    fn create(_: &Sessions) -> Self {
        Self::default()
    }
}

#[derive(Default)]
struct Measurements {
    /// Sums over all nodes. Each report updates them, so that a read need not add up all routes of all nodes.
    /// Their field `outcomes` stays empty: `merge_outcomes` computes it for each read.
    sums: Recent,
    /// Arrival time of each node's report, and its request counters, which are subtracted from `sums` when
    /// the report is replaced or expires.
    reports: BTreeMap<NodeId, (Instant, Vec<RecentRoute>)>,
    /// Each node's report for rebalancing.
    balance: BTreeMap<NodeId, NodeReport>,
    /// Time of each route's last successful request. It is kept when the node's report is removed. Otherwise,
    /// older failures at other nodes would be part of the streak again.
    successes: BTreeMap<RouteName, u64>,
    /// Outcomes that each node has reported, only for the routes that have had failed requests there.
    failures: BTreeMap<NodeId, Vec<(RouteName, RouteOutcomes)>>,
}

impl Measurements {
    /// Adds or subtracts the request counters of a node. The arithmetic wraps, so that subtracting a report
    /// with absurdly large numbers restores the correct sums.
    fn change_sums(&mut self, routes: &[RecentRoute], change: fn(u64, u64) -> u64) {
        for route in routes {
            let key = (route.stack.clone(), route.name.clone());
            let part = route.requests.unwrap_or_default();
            let old = self.sums.routes.remove(&key).unwrap_or_default();
            let new = RouteRequests {
                requests: change(old.requests, part.requests),
                errors: change(old.errors, part.errors),
                latest_requests: change(old.latest_requests, part.latest_requests),
                latest_errors: change(old.latest_errors, part.latest_errors),
                unanswered: change(old.unanswered, part.unanswered),
                latest_unanswered: change(old.latest_unanswered, part.latest_unanswered),
            };
            if new != RouteRequests::default() {
                self.sums.routes.insert(key, new);
            }
        }
    }

    /// Moves the outcomes from a node's report to `successes` and `failures`.
    fn take_outcomes(&mut self, node: NodeId, routes: &mut [RecentRoute]) {
        for route in routes {
            let Some(mut outcomes) = route.outcomes.take() else { continue };
            let name = (route.stack.clone(), route.name.clone());
            let has_failures = route.requests.is_some_and(|sums| sums.errors > 0 || sums.unanswered > 0);
            let success = self.successes.entry(name.clone()).or_default();
            *success = outcomes.last_success.max(*success);
            if has_failures || !outcomes.streak.is_empty() {
                outcomes.streak.truncate(FAILURE_STREAK);
                outcomes.cause = outcomes.cause.chars().take(MAX_NAME_LENGTH).collect();
                self.failures.entry(node).or_default().push((name, outcomes));
            }
        }
    }

    /// Joins the outcomes of all nodes. A success at any node ends the streak of the failures before it.
    fn merge_outcomes(&self) -> BTreeMap<RouteName, RouteOutcomes> {
        let mut merged = BTreeMap::<RouteName, RouteOutcomes>::new();
        for (name, part) in self.failures.values().flatten() {
            let combined = merged.entry(name.clone()).or_default();
            let last_success = self.successes.get(name).copied().unwrap_or(0);
            // Add this node's failures since the last success, and keep the newest `FAILURE_STREAK` of all.
            let mut streak = std::mem::take(&mut combined.streak);
            streak.extend(part.streak.iter().filter(|time| **time >= last_success));
            streak.sort_unstable();
            streak.drain(..streak.len().saturating_sub(FAILURE_STREAK));
            // The other fields describe the last failure, so they come from the node with the latest one.
            let latest = if part.last_failure >= combined.last_failure { part } else { &*combined };
            *combined = RouteOutcomes { last_success, streak, ..latest.clone() };
        }
        merged
    }

    /// Removes a node's report, and subtracts it from the sums.
    fn remove(&mut self, node: NodeId) {
        self.failures.remove(&node);
        self.sums.clock_offsets.remove(&node);
        self.sums.largest_volumes.remove(&node);
        self.sums.largest_containers.remove(&node);
        self.sums.nodes.remove(&node);
        self.balance.remove(&node);
        if let Some((_, routes)) = self.reports.remove(&node) {
            self.change_sums(&routes, u64::wrapping_sub);
        }
    }

    /// Removes the reports that are older than `LIFETIME`.
    fn expire(&mut self, now: Instant) {
        let expired = self.reports.iter().filter(|(_, (arrival, _))| now.duration_since(*arrival) > LIFETIME);
        let expired_nodes: Vec<NodeId> = expired.map(|(node, _)| *node).collect();
        for node in expired_nodes {
            self.remove(node);
        }
    }
}

impl Reported {
    /// Replaces the measurements of a node. `clocks` is the time of the controllers' clocks, if it is known.
    pub(crate) fn set_usage(&self, node: NodeId, usage: RecentUsage, clocks: Option<Timestamp>) {
        let mut machine = usage.node.unwrap_or_default();
        let mut routes = usage.routes;
        machine.disks.retain(|disk| disk.path.len() <= MAX_NAME_LENGTH);
        machine.disks.truncate(MAX_DISKS);
        routes.retain(|route| route.stack.len() + route.name.len() <= MAX_NAME_LENGTH);
        routes.truncate(MAX_RECENT_ROUTES);
        let mut measurements = self.usage.lock();
        measurements.remove(node);
        measurements.change_sums(&routes, u64::wrapping_add);
        measurements.take_outcomes(node, &mut routes);
        // A clock of 0 means that the agent has not sent its time. The wrapping difference, read as a signed
        // number, is negative if the node is behind.
        if let Some(clocks) = clocks
            && usage.clock > 0
        {
            measurements.sums.clock_offsets.insert(node, usage.clock.wrapping_sub(clocks.0).cast_signed());
        }
        let volumes = usage.largest_volumes.into_iter().filter(|(name, _)| name.len() <= MAX_NAME_LENGTH);
        let volumes = BTreeMap::from_iter(volumes.take(MAX_LARGEST_VOLUMES));
        if !volumes.is_empty() {
            measurements.sums.largest_volumes.insert(node, volumes);
        }
        let mut containers = usage.largest_containers;
        // The directory becomes an argument of a remedy, so it must not look like an option.
        containers
            .retain(|files| files.directory.starts_with('/') && files.directory.len() <= MAX_DIRECTORY_BYTES);
        containers.truncate(MAX_LARGEST_CONTAINERS);
        if !containers.is_empty() {
            measurements.sums.largest_containers.insert(node, containers);
        }
        measurements.sums.nodes.insert(node, Arc::new(machine));
        measurements.reports.insert(node, (Instant::now(), routes));
        // `size` is the node's total memory. A report without it is useless for rebalancing.
        if let Some(report) = usage.balance.filter(|report| report.size > 0) {
            let tasks =
                report.tasks.into_iter().take(MAX_MEASURED_TASKS).map(|(id, bytes)| (TaskId(id), bytes));
            let own_volumes =
                report.own_volumes.into_iter().take(MAX_REPORTED_TASKS).map(|(id, has)| (TaskId(id), has));
            let tasks = tasks.collect();
            let own_volumes = Arc::new(own_volumes.collect());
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
        // A success is kept only to cancel earlier failures. After `OUTCOME_LIFETIME`, the agents have
        // forgotten these, so the success can be dropped.
        let oldest = crate::base::clock::now().0.saturating_sub(OUTCOME_LIFETIME);
        measurements.successes.retain(|_, time| *time >= oldest);
        Recent { outcomes: measurements.merge_outcomes(), ..measurements.sums.clone() }
    }

    /// Replaces the names of which a node has measurements or logs.
    pub(crate) fn set_names(&self, node: NodeId, mut names: StoredNames) {
        // If the list is incomplete or too long, the entry is removed, so that the node is asked for every
        // name.
        if names.overflows || names.hashes.len() > MAX_STORED_NAMES {
            self.names.lock().remove(&node);
        } else {
            names.hashes.sort_unstable();
            self.names.lock().insert(node, names.hashes);
        }
    }

    /// Returns the nodes that may have measurements or logs with one of these names. Returns all nodes if
    /// `names` is empty.
    pub(super) fn select_nodes(&self, state: &State, names: &[String]) -> Vec<NodeId> {
        let wanted: BTreeSet<u32> = names.iter().map(|name| hash_typed_name(name)).collect();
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
    use crate::base::test_commands::execute;
    use wharf_model::NodeDescription;
    use wharf_proto::history::hash_name;
    use wharf_replicated::command::Command;

    #[test]
    fn each_node_counts_with_its_last_report_until_that_is_old() {
        let reported = Reported::default();
        let report = |node, requests| {
            let requests = Some(RouteRequests { requests, ..RouteRequests::default() });
            let route =
                RecentRoute { stack: "shop".to_owned(), name: "web".to_owned(), requests, outcomes: None };
            reported.set_usage(
                NodeId(node),
                RecentUsage { routes: vec![route], ..RecentUsage::default() },
                None,
            );
            reported.read_recent().routes.into_values().map(|sums| sums.requests).collect::<Vec<_>>()
        };
        assert_eq!([report(1, 5), report(2, 7), report(1, 1)], [[5], [12], [8]]);
        report(2, u64::MAX);
        assert_eq!(report(2, 3), [4]);
        reported.usage.lock().expire(Instant::now() + 2 * LIFETIME);
        assert_eq!(reported.read_recent(), Recent::default());
    }

    #[test]
    fn a_success_at_any_node_ends_the_failures_before_it() {
        let reported = Reported::default();
        let start = crate::base::clock::now().0;
        let report = |node, success: u64, failures: &[u64]| {
            let streak = failures.iter().map(|time| start + time).collect();
            let outcomes =
                Some(RouteOutcomes { last_success: start + success, streak, ..RouteOutcomes::default() });
            let route =
                RecentRoute { stack: "shop".to_owned(), name: "web".to_owned(), requests: None, outcomes };
            let usage = RecentUsage { routes: vec![route], clock: 5, ..RecentUsage::default() };
            reported.set_usage(NodeId(node), usage, Some(Timestamp(7)));
            reported
                .read_recent()
                .list_failing_routes()
                .map(|(.., outcomes)| outcomes.streak.len())
                .sum::<usize>()
        };
        assert_eq!([report(1, 0, &[1, 3, 5]), report(2, 0, &[2, 4]), report(3, 4, &[])], [3, 5, 2]);
        assert_eq!(report(3, 0, &[]), 2, "its agent has restarted");
        assert_eq!(reported.read_recent().clock_offsets[&NodeId(1)], -2);
    }

    #[test]
    fn nodes_are_asked_unless_they_are_known_to_lack_the_name() {
        let mut state = State::default();
        for hostname in ["a1", "a2", "a3", "a4"].map(str::to_owned) {
            let description = NodeDescription { hostname, ..NodeDescription::default() };
            execute(&mut state, Command::RegisterNode { description });
        }
        let nodes = Vec::from_iter(state.nodes().map(|node| node.id));
        let reported = Reported::default();
        for (node, name, overflows) in [(0, "blog", false), (1, "shop", false), (2, "blog", true)] {
            reported.set_names(
                nodes[node],
                StoredNames { hashes: vec![u32::MAX, hash_name(name), 0], overflows },
            );
        }
        assert_eq!(reported.select_nodes(&state, &["shop".to_owned()]), nodes[1..]);
        assert_eq!(reported.select_nodes(&state, &["shop/".to_owned()]), nodes[1..]);
        assert_eq!(reported.select_nodes(&state, &[]), nodes);
    }
}
