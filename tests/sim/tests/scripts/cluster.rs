//! The cluster of a script: the simulation's quick control plane, the search for problems, and the machines.
//! While time passes, it records what a user would see happen.

use crate::{
    controller::release_view::convert_releases, ledger::Start, machine::Machine, registry::Registry, text,
};
use anyhow::{Context, Result, anyhow};
use parking_lot::Mutex;
use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};
use wharf_controller::{
    features::problems::{Examiner, Facts, Measurements},
    replica::View,
};
use wharf_leader::routing::Routing;
use wharf_model::{
    NodeDescription, NodeState, Platform, ReleaseOutcome,
    ids::{NodeId, Timestamp},
};
use wharf_problems::{ProblemList, Timing};
use wharf_replicated::{
    command::Command,
    handlers::derive_events,
    state::{Rejection, State},
};
use wharf_sim::{
    features::platform::{Platform as _, QuickCluster},
    time::{MILLI, SECOND},
};
use wharf_units::format_duration;

/// Milliseconds without a command after which the cluster is at rest. A lost node is noticed sooner.
const REST_TIME: u64 = 10_000;
/// Longest wait for the cluster's rest.
const SETTLE_LIMIT: Duration = Duration::from_secs(600);
/// Largest number of milliseconds between two searches for problems.
const MAX_IDLE_TIME: u64 = 60_000;

/// State machine, orchestrators and scheduler. Its clones share them.
#[derive(Clone)]
pub struct ControlPlane(Arc<Mutex<QuickCluster>>);

impl ControlPlane {
    pub fn view(&self) -> View {
        let (state, index) = self.0.lock().read_state();
        View { index, state }
    }

    pub fn state(&self) -> Arc<State> {
        self.view().state
    }

    pub fn now(&self) -> Timestamp {
        self.0.lock().read_clock()
    }

    /// Executes a command, and the decisions that follow from it.
    pub fn execute(&self, command: Command) -> Result<(), Rejection> {
        derive_events(&self.state(), &command)?;
        self.0.lock().request(command);
        Ok(())
    }
}

pub struct Cluster {
    pub control: ControlPlane,
    pub registry: Registry,
    pub machines: BTreeMap<String, Machine>,
    pub problems: ProblemList,
    /// Starts of programs that write, oldest first.
    pub starts: Vec<Start>,
    examiner: Examiner,
    /// Last recorded state of each node and outcome of each release, by its description.
    seen: BTreeMap<String, String>,
    /// Number of commands at the last round, and the time at which it was first seen.
    last_change: (u64, Timestamp),
}

impl Cluster {
    pub fn new() -> Self {
        Cluster {
            control: ControlPlane(Arc::new(Mutex::new(QuickCluster::without_machines()))),
            registry: Registry::default(),
            machines: BTreeMap::new(),
            problems: ProblemList::default(),
            starts: Vec::new(),
            examiner: Examiner::default(),
            seen: BTreeMap::new(),
            last_change: (0, Timestamp(0)),
        }
    }

    /// Adds a node with 4 processors, whose agent can do everything else.
    pub fn add_node(&mut self, name: &str, memory: u64, keeps_points: bool) -> Result<()> {
        let node = self.register_node(name, memory, keeps_points)?;
        self.machines.insert(name.to_owned(), Machine::new(node));
        Ok(())
    }

    /// Replaces the state by an empty one. These machines are reset, and join it in this order.
    pub fn start_anew(&mut self, nodes: &[String]) -> Result<()> {
        let former = self.control.state();
        let mut machines = mem::take(&mut self.machines);
        *self.control.0.lock() = QuickCluster::without_machines();
        *self = Cluster {
            control: self.control.clone(),
            registry: self.registry.clone(),
            starts: mem::take(&mut self.starts),
            ..Cluster::new()
        };
        // The handlers keep their key.
        let id = former.cluster().context("the cluster was never founded")?.vault.clone();
        self.control.execute(Command::SetVault { id })?;
        for name in nodes {
            let (machine, known) =
                machines.remove(name).zip(former.find_node(name)).context("no such node")?;
            let node = self.register_node(name, known.description.memory, known.description.keeps_points)?;
            self.machines.insert(name.clone(), machine.reset(node));
        }
        Ok(())
    }

    fn register_node(&mut self, name: &str, memory: u64, keeps_points: bool) -> Result<NodeId> {
        let description = NodeDescription {
            hostname: name.to_owned(),
            address: format!("192.0.2.{}", self.machines.len() + 1),
            platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
            nano_cpus: 4_000_000_000,
            memory,
            runtimes: vec!["wharf".to_owned()],
            has_project_files: true,
            runs_pre_start: true,
            limits_sources: true,
            has_directories: true,
            keeps_standbys: true,
            keeps_points,
            ..NodeDescription::default()
        };
        anyhow::ensure!(!self.machines.contains_key(name), "node {name} exists already");
        self.control.execute(Command::RegisterNode { description })?;
        let node = self.control.state().find_node(name).context("the node has got another name")?.id;
        self.seen.insert(format!("node {name}"), "ready".to_owned());
        Ok(node)
    }

    pub fn find_machine(&mut self, name: &str) -> Result<&mut Machine> {
        self.machines.get_mut(name).with_context(|| format!("there is no node {name}"))
    }

    /// Lets time pass until nothing changes any more and all releases have their outcome. Returns the events.
    pub fn settle(&mut self) -> Result<String> {
        let mut events = self.run(SETTLE_LIMIT, Cluster::is_at_rest)?;
        if !self.is_at_rest() {
            events += &format!("  not at rest after {}\n", format_duration(SETTLE_LIMIT));
        }
        Ok(events)
    }

    /// Lets time pass. Returns the events.
    pub fn wait(&mut self, duration: Duration) -> Result<String> {
        self.run(duration, |_| false)
    }

    fn is_idle(&self) -> bool {
        self.control.now().millis_since(self.last_change.1) >= REST_TIME
            && !self.machines.values().any(Machine::is_busy)
    }

    fn is_at_rest(&self) -> bool {
        let state = self.control.state();
        let mut releases = state.stacks().flat_map(|stack| &stack.releases);
        self.is_idle() && releases.all(|release| release.outcome != ReleaseOutcome::Open)
    }

    fn run(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> Result<String> {
        let start = self.control.now();
        // The step may have changed only a machine, which the cluster has yet to notice.
        self.last_change.1 = start;
        let mut timeline = String::new();
        loop {
            let left = start.plus(limit).millis_since(self.control.now());
            if left == 0 || is_done(self) {
                return Ok(timeline);
            }
            let longest = if self.is_idle() { left.min(MAX_IDLE_TIME) * MILLI } else { SECOND };
            let checked = self.control.0.lock().pass_time(longest);
            checked.map_err(|violation| anyhow!("the simulation's check has failed: {violation:?}"))?;
            let time = format_duration(Duration::from_millis(self.control.now().millis_since(start)));
            for event in self.run_round()? {
                timeline += &format!("{time:>7}  {event}\n");
            }
        }
    }

    /// Lets each machine take a step and report it. Returns the events.
    fn run_round(&mut self) -> Result<Vec<String>> {
        let mut events = self.list_news();
        // All machines act on the same state, so that their order does not matter.
        let (state, now) = (self.control.state(), self.control.now());
        for machine in self.machines.values_mut() {
            machine.run_tasks(&state, &self.registry, now, &mut events);
            self.starts.append(&mut machine.starts);
        }
        for machine in self.machines.values_mut() {
            for command in machine.report(&self.control.state(), now) {
                self.control.execute(command).context("the report of a node was rejected")?;
            }
            machine.tidy_image_directories(&self.control.state());
        }
        events.extend(crate::points::take_steps(self)?);
        events.extend(self.list_news());
        self.find_problems();
        let commands = self.control.view().index;
        if commands != self.last_change.0 {
            self.last_change = (commands, now);
        }
        Ok(events)
    }

    /// Returns the states of nodes and the outcomes of releases that have changed since the last call.
    fn list_news(&mut self) -> Vec<String> {
        let state = self.control.state();
        let nodes = state.nodes().filter(|node| node.status.state != NodeState::Unknown);
        let mut present =
            Vec::from_iter(nodes.map(|node| (format!("node {}", node.name), node.status.state.to_string())));
        for stack in state.stacks() {
            for release in convert_releases(&state, stack, /* with_differences */ false) {
                let subject = format!("release {} of {}", release.number, stack.name);
                present.push((subject, text::describe_verdict(&release)));
            }
        }
        let is_news = |(subject, value): &(String, String)| {
            self.seen.insert(subject.clone(), value.clone()).as_ref() != Some(value) && value != "open"
        };
        present.into_iter().filter(is_news).map(|(subject, value)| format!("{subject} is {value}")).collect()
    }

    fn find_problems(&mut self) {
        let views = self.control.0.lock().list_leaders();
        for view in views {
            view.changes.iter().for_each(|change| self.examiner.observe(&view.state, change));
            let facts = Facts {
                routing: Arc::new(Routing::derive(&view.state)),
                state: view.state,
                controllers: Vec::new(),
                timing: Timing::default(),
                measurements: Some(Measurements::default()),
                has_connections: true,
                has_measurements: true,
                now: view.now,
            };
            if let Some(list) = self.examiner.examine(&facts) {
                self.problems = list;
            }
        }
    }
}
