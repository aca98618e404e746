//! Keeps the list of problems up to date incrementally, without I/O or a clock.
//!
//! The cluster is divided into `Part`s, such as a node, a service or a volume. Events and timers put parts
//! into the queue. The leader's loop (`rounds`) calls `Examiner::examine` for each round, which takes parts
//! from the queue until its budget is used up, and replaces the recorded problems of each part. A new leader
//! examines all parts once, and marks its list as incomplete until then.

use std::sync::Arc;
use std::time::Duration;

use super::{
    queue::{Part, Queue},
    routes::RouteIndex,
    services::{AGE_INTERVAL, examine_service, find_absent_node},
    splits::examine_stack,
};
use crate::{
    access::views::{convert_node, listings::list_certificates},
    features::history::Recent,
    replica::Change,
};
use wharf_diagnosis::{
    announce_failovers, find_excess_names, find_plain_traffic, find_record_problem, find_source_problems,
    find_target_problem,
};
use wharf_leader::routing::{Routing, addresses::list_managed_hosts};
use wharf_model::{
    Volume,
    ids::{NodeId, Timestamp},
    planted_bugs::{self, Bug},
};
use wharf_problems::{
    Disk, Kind, LargeContainer, ProblemList, ProblemTracker, Timing, describe_proxy_failure,
    find_backup_problem, find_certificate_problems, find_clock_problem, find_controller_problems,
    find_disk_problem, find_incomplete_adoption, find_missing_data_problem, find_node_problem,
    find_overdue_time, find_refused_copies, find_timing_problems, warn_about_volume_data,
};
use wharf_proto::v1::{self, Problem};
use wharf_replicated::{access::Rights, state::State};

/// Amount of work after which a round ends, counted in examined tasks. With this limit, the problem of a lost
/// node does not wait for the examination of a million tasks.
const ROUND_BUDGET: usize = 50_000;
/// Fixed cost of examining one part, counted in tasks like `ROUND_BUDGET`.
const PART_COST: usize = 20;
/// Time between two examinations of the certificates, which expire.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two examinations of a node that lacks a program, which any stack may come to need.
const PROGRAM_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two examinations of a node that awaits encryption. Its problem also depends on its peers and
/// their networks.
const PLAIN_TRAFFIC_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two examinations of missing data, for which tasks and backups may cease to wait.
const MISSING_DATA_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two examinations of the data without backups, which depends on tasks, permits and trust.
const UNSAVED_DATA_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest observation from which the growth of a disk is extrapolated. A build or a restore can write for
/// minutes, and would cause a false alarm with a shorter one.
const MIN_TREND_SECONDS: u64 = 1800;

/// Input of one round.
#[expect(missing_docs, reason = "only fields whose names do not tell enough have a comment")]
pub struct Facts {
    pub state: Arc<State>,
    pub routing: Arc<Routing>,
    pub controllers: Vec<v1::Controller>,
    /// The controllers' clocks, and the time without a leader before this term.
    pub timing: Timing,
    /// `None` in most rounds, because they are read only every few seconds.
    pub measurements: Option<Measurements>,
    /// True once agents and controllers have had the time to connect to this leader.
    pub has_connections: bool,
    /// True once agents have had the time to send their measurements.
    pub has_measurements: bool,
    pub now: Timestamp,
}

/// Reports of the agents that are not replicated.
#[derive(Default)]
pub struct Measurements {
    /// Recent resource usage of the nodes, and recent results of the requests to the proxy's routes.
    pub recent: Recent,
    pub(super) proxy_failures: Vec<(NodeId, String)>,
    /// Problems that background tasks have found: of registries, of removed nodes, and by the simulated loss
    /// of each node.
    pub(super) observed: Vec<Problem>,
}

/// Result of the examination of a part.
#[derive(Default)]
pub(super) struct Examination {
    pub(super) problems: Vec<Problem>,
    /// Time at which the result may change without an event.
    pub(super) deadline: Option<Timestamp>,
    /// Number of examined tasks.
    pub(super) tasks: usize,
}

impl Examination {
    /// Makes sure that the part is examined again at `time` or earlier.
    pub(super) fn repeat_by(&mut self, time: Timestamp) {
        self.deadline = Some(self.deadline.map_or(time, |deadline| deadline.min(time)));
    }
}

impl From<Vec<Problem>> for Examination {
    fn from(problems: Vec<Problem>) -> Self {
        Examination { problems, ..Examination::default() }
    }
}

/// State of the search for problems during one term.
#[derive(Default)]
pub struct Examiner {
    pub(super) queue: Queue,
    /// Latest problems of each part, from which the list is compiled.
    tracker: ProblemTracker<Part>,
    routes: RouteIndex,
    /// Number of examinations that remain until every part has been examined once.
    unexamined: usize,
    /// Completeness of the last returned list.
    completeness: Completeness,
}

/// Flags of a `ProblemList` that tell which facts it includes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Completeness {
    is_complete: bool,
    has_measurements: bool,
}

impl Examiner {
    /// Records a change for the next round. `state` includes it.
    pub fn observe(&mut self, state: &State, change: &Change) {
        self.queue.observe(state, change);
    }

    /// Runs one round. Returns the list, unless it is certainly the same as before.
    pub fn examine(&mut self, facts: &Facts) -> Option<ProblemList> {
        self.fill_queue(facts);
        self.tracker.record(Part::Controllers, examine_controllers(facts));
        if let Some(measurements) = &facts.measurements {
            let problems = self.examine_measurements(facts, measurements);
            self.tracker.record(Part::Measurements, problems);
        }
        self.examine_queued_parts(facts);
        let completeness = Completeness {
            is_complete: facts.has_connections && self.unexamined == 0,
            has_measurements: facts.has_measurements,
        };
        if completeness == self.completeness && !self.tracker.has_changed(facts.now) {
            return None;
        }
        self.completeness = completeness;
        let mut list = self.tracker.compile(facts.now);
        list.is_complete = completeness.is_complete;
        list.has_measurements = completeness.has_measurements;
        Some(list)
    }

    /// Examines parts from the queue, until the queue is empty or the round's budget is used up.
    fn examine_queued_parts(&mut self, facts: &Facts) {
        let mut cost = 0;
        while cost < ROUND_BUDGET
            && let Some(part) = self.queue.take_next()
        {
            // An object that is gone has an empty result, which clears its problems and its timer.
            let Examination { problems, deadline, tasks } =
                self.examine_part(facts, &part).unwrap_or_default();
            // The problems of a route depend on the tasks of its services.
            if let Part::Service(id) = part {
                for name in self.routes.list_routes_of(id) {
                    self.queue.add(Part::Route(name.clone()));
                }
            }
            cost += PART_COST + tasks;
            // Nodes are added at the front of the queue, so examining a node does not show that the pass over
            // all parts has advanced.
            if !matches!(part, Part::Node(_)) {
                self.unexamined = self.unexamined.saturating_sub(1);
            }
            self.queue.set_timer(&part, deadline);
            if problems.is_empty() && planted_bugs::is_active(Bug::ProblemsKept) {
                continue;
            }
            self.tracker.record(part, problems);
        }
        // The loop has not counted the nodes. No more parts can be unexamined than are queued.
        self.unexamined = self.unexamined.min(self.queue.len());
    }

    /// Queues the parts whose timers have expired, and the parts that changes of routes or nodes affect. It
    /// queues all parts at the start of the term, and after events were missed.
    fn fill_queue(&mut self, Facts { state, routing, now, .. }: &Facts) {
        let queue = &mut self.queue;
        queue.add_due(*now);
        let needs_all = std::mem::take(&mut queue.needs_all);
        let has_new_routes = self.routes.update(state, routing);
        if has_new_routes {
            add_all_routes(queue, &self.routes);
            queue.add(Part::Certificates);
        }
        let has_node_changed = std::mem::take(&mut queue.has_node_changed);
        if has_node_changed || has_new_routes || needs_all {
            // The loss of the last proxy, or its return, affects all routes.
            let have_proxies_changed = self.routes.update_proxies(state);
            if have_proxies_changed {
                add_all_routes(queue, &self.routes);
            }
        }
        // A global service has a task on each node, so a change of any node can affect it.
        if has_node_changed {
            for service in state.services().filter(|service| service.spec.mode.is_global()) {
                queue.add(Part::Service(service.id));
            }
        }
        // Parts that have problems are examined again: their objects may be gone, or the cause may be
        // different now.
        if has_node_changed || has_new_routes || needs_all {
            for part in self.tracker.list_parts() {
                let may_be_affected = match part {
                    // `examine` handles these two without the queue.
                    Part::Controllers | Part::Measurements => false,
                    Part::Route(_) => true,
                    _ => needs_all || has_node_changed,
                };
                if may_be_affected {
                    queue.add(part.clone());
                }
            }
        }
        if needs_all {
            let objects = (state.nodes().map(|node| Part::Node(node.id)))
                .chain(state.services().map(|service| Part::Service(service.id)))
                .chain(state.stacks().map(|stack| Part::Stack(stack.name.as_str().into())))
                .chain(state.volumes().map(|volume| Part::Volume(volume.name.clone())))
                .chain(
                    state
                        .list_data()
                        .filter(|(_, record)| record.is_missing())
                        .map(|(data, _)| Part::Data(data)),
                )
                .chain(state.sources().map(|source| Part::Source(source.name.clone())))
                .chain(state.targets().map(|target| Part::Target(target.spec.name.clone())));
            for part in objects {
                queue.add(part);
            }
            queue.add(Part::Certificates);
            queue.add(Part::UnsavedData);
            self.unexamined = queue.len();
        }
    }

    /// Finds the problems of one part. Returns `None` if its object is gone.
    fn examine_part(&self, facts: &Facts, part: &Part) -> Option<Examination> {
        let Facts { state, routing, now, .. } = facts;
        Some(match part {
            // `examine` handles these two without the queue.
            Part::Controllers | Part::Measurements => return None,
            Part::Certificates => {
                // The cluster's time (`now`) can be ahead of the controllers' clocks. A certificate must not
                // appear expired because of that.
                let real_time = facts.timing.clocks.map_or(*now, |clocks| clocks.min(*now));
                let listed = list_certificates(state, routing, &Rights::ADMIN, real_time).certificates;
                let hosts = list_managed_hosts(state, routing);
                let of_records = (hosts.iter())
                    .filter_map(|host| find_record_problem(host, &state.host_records(&host.name)?.status))
                    .chain(find_excess_names(&hosts));
                let problems = listed.iter().flat_map(find_certificate_problems).chain(of_records).collect();
                let deadline = (!listed.is_empty()).then(|| now.plus(CERTIFICATE_INTERVAL));
                Examination { problems, deadline, tasks: listed.len() }
            }
            Part::UnsavedData => {
                state.find_default_backups()?;
                // A silent cluster makes no backups, and says so.
                let problems = if state.is_silent() {
                    Vec::new()
                } else {
                    wharf_problems::find_unsaved_data_problems(state)
                };
                Examination { problems, deadline: Some(now.plus(UNSAVED_DATA_INTERVAL)), tasks: 0 }
            }
            Part::Node(id) => {
                let mut problem = find_node_problem(&convert_node(state, state.node(*id)?));
                if let Some(problem) = &mut problem {
                    announce_failovers(problem, state, *id);
                    warn_about_volume_data(problem, state, *id);
                }
                let problems = Vec::from_iter(
                    problem
                        .into_iter()
                        .chain(find_incomplete_adoption(state, *id))
                        .chain(find_refused_copies(state, *id))
                        .chain(find_plain_traffic(state, *id)),
                );
                let mut examination = Examination::from(problems).with_failovers(state, *id, *now);
                if !state.node(*id)?.description.missing_programs.is_empty() {
                    examination.repeat_by(now.plus(PROGRAM_INTERVAL));
                }
                if !state.node(*id)?.plain_peers.is_empty() {
                    examination.repeat_by(now.plus(PLAIN_TRAFFIC_INTERVAL));
                }
                examination
            }
            Part::Service(id) => {
                let service = state.service(*id)?;
                let has_route = self.routes.list_routes_of(*id).next().is_some();
                examine_service(state, service, has_route, *now).with_shared_paths(state, service, *now)
            }
            Part::Stack(name) => examine_stack(state, name, *now),
            Part::Route(name) => self.routes.examine(state, name, *now),
            Part::Volume(name) => {
                let volume = state.volume(name)?;
                examine_volume(state, volume, *now)
                    .with_directory(state, volume, *now)
                    .with_standby(state, volume, *now)
            }
            Part::Data(data) => {
                let mut examination =
                    Examination::from(Vec::from_iter(find_missing_data_problem(state, data)));
                if state.find_data(data)?.is_missing() {
                    examination.repeat_by(now.plus(MISSING_DATA_INTERVAL));
                }
                examination
            }
            Part::Source(name) => find_source_problems(state, state.source(name)?).into(),
            Part::Target(name) => Vec::from_iter(find_target_problem(state.target(name)?)).into(),
        })
    }

    /// Finds the problems that the agents' measurements show: full disks, wrong clocks, failed proxies and
    /// failing routes. Adds the problems that the background tasks have found.
    fn examine_measurements(&self, facts: &Facts, measurements: &Measurements) -> Vec<Problem> {
        let state = &facts.state;
        let recent = &measurements.recent;
        let of_disks = recent.nodes.iter().filter_map(|(id, usage)| {
            let disks = usage.disks.iter().map(|disk| Disk {
                path: &disk.path,
                size: disk.size,
                available: disk.available,
                hourly_growth: if disk.observed >= MIN_TREND_SECONDS { disk.growth } else { 0 },
            });
            let volumes = recent.largest_volumes.get(id).cloned().unwrap_or_default();
            let reported = recent.largest_containers.get(id).into_iter().flatten();
            let containers =
                Vec::from_iter(reported.filter_map(|files| LargeContainer::find(state, *id, files)));
            find_disk_problem(&state.node(*id)?.name, disks, &volumes, &containers)
        });
        let of_clocks = recent
            .clock_offsets
            .iter()
            .filter_map(|(id, offset)| find_clock_problem(&state.node(*id)?.name, *offset));
        let of_proxies = measurements.proxy_failures.iter().filter_map(|(id, reason)| {
            // A failure is ignored if the node's proxy has no port to listen on.
            let node = state.node(*id).filter(|node| !facts.routing.list_ports(state, node).is_empty())?;
            Some(describe_proxy_failure(&node.name, reason))
        });
        let of_routes = recent.list_failing_routes().filter_map(|((stack, name), requests, outcomes)| {
            let name = format!("{stack}/{name}");
            let is_listed = self.tracker.is_listed_alone(Kind::RouteErrors, &name, facts.now);
            self.routes.examine_requests(state, &name, (&requests, &outcomes), is_listed, facts.now)
        });
        of_disks
            .chain(of_clocks)
            .chain(of_proxies)
            .chain(of_routes)
            .chain(measurements.observed.iter().cloned())
            .collect()
    }
}

fn add_all_routes(queue: &mut Queue, routes: &RouteIndex) {
    for name in routes.list_names() {
        queue.add(Part::Route(name.clone()));
    }
}

/// Finds the problems of the controllers, of their clocks, and of the backups of the replicated state.
fn examine_controllers(facts: &Facts) -> Vec<Problem> {
    let mut problems = find_controller_problems(&facts.controllers);
    problems.extend(find_timing_problems(facts.timing, facts.now));
    problems.extend(wharf_problems::find_trust_problem(&facts.state));
    problems.extend(wharf_problems::find_undecided_backups(&facts.state));
    if facts.state.is_silent() {
        problems.push(wharf_problems::describe_silent_cluster());
    } else if let Some(repository) = facts.state.cluster_repository() {
        problems.extend(wharf_problems::find_state_backup_problem(repository, facts.now));
    }
    problems
}

/// Finds failed and overdue backups of a volume.
fn examine_volume(state: &State, volume: &Volume, now: Timestamp) -> Examination {
    if let Some(problem) = wharf_problems::find_ended_backups_problem(state, volume, now) {
        return Examination { problems: vec![problem], deadline: Some(now.plus(AGE_INTERVAL)), tasks: 0 };
    }
    if wharf_replicated::backup::find_backup_policy(state, volume).is_none() {
        return Examination::default();
    }
    let overdue =
        find_overdue_time(volume).or_else(|| wharf_problems::find_overdue_default_time(state, volume));
    let overdue = if state.is_silent() { None } else { overdue };
    let mut view = crate::access::views::convert_backups(state, volume);
    // A problem without a stack is for everybody, so a volume that no stack declares needs its owner.
    wharf_replicated::access::find_volume_owner(volume).clone_into(&mut view.stack);
    let mut problem = find_backup_problem(&view, overdue.is_some_and(|time| time <= now), now);
    // If the volume's node is down or drained, name that node as the cause.
    let absence = find_absent_node(state, volume.data.list_homes());
    if let (Some(problem), Some(absence)) = (&mut problem, absence) {
        absence.explain(problem);
    }
    // Examine the volume again when its backup becomes overdue, or when the age in the problem's text is
    // outdated.
    let age_deadline = problem.is_some().then(|| now.plus(AGE_INTERVAL));
    let deadlines = [overdue.filter(|time| *time > now), age_deadline];
    Examination {
        problems: Vec::from_iter(problem),
        deadline: deadlines.into_iter().flatten().min(),
        tasks: 0,
    }
}
