//! Two volumes with a standby on four nodes, whose users give all commands about nodes, volumes and recovery,
//! and whose disks return older or empty. State, orchestrators, scheduler, the planner of standbys and the
//! nodes' decisions (`wharf_standby`) are the real ones. Messages are never late: [`super::standbys`] tests
//! the lease.
//!
//! * `ledger`: the rules that are checked
//! * `stories`: the course of a run; `steps`: its commands and faults; `repair`: what a person does
//!   afterwards
//! * `machine`: an agent and its containers; `unit`: executes the steps of a unit; `disk`: the model of its
//!   disk; `network`: the model of its messages
//! * `guests`: other stacks that use the volumes, which [`crate::features`] provides

mod disk;
mod guests;
mod ledger;
mod machine;
mod network;
mod repair;
mod steps;
mod stories;
mod unit;

pub(crate) use guests::{Guests, Moment};

use crate::{
    checks::{Check, Violation},
    recording,
    rng::Rng,
};
use ledger::{Account, Writes, format_writes};
use machine::Machine;
use std::{collections::BTreeMap, sync::Arc};
use wharf_controller::leader::decide::{Orchestrator, Scheduler};
use wharf_leader::standby::Planner;
use wharf_model::{
    NodeState, VolumeSpec,
    ids::{NodeId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    event::Event,
    handlers::derive_events,
    state::{Outcome, State},
};

/// Number of the kinds of stories. The remainder of a seed by this number is the kind of its first story.
pub const STORY_KINDS: u64 = 19;

pub(crate) const VOLUMES: [&str; 2] = ["shop_a", "shop_b"];
const NODES: usize = 4;
/// Time of the first tick. It is realistic, because the ids of a recovered state depend on it.
const START: u64 = 1_800_000_000_000;
/// Milliseconds between two ticks.
const TICK: u64 = 2_000;
/// Number of ticks after which a silent node is down.
const NODE_TIMEOUT: u64 = 3;
/// Number of decisions of the orchestrators and the scheduler in one tick.
const MAX_DECISIONS: usize = 4;

/// Amount of what a run has tested.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    /// Number of the failovers of volumes.
    pub failovers: usize,
    /// Number of the refused choices of empty or older data.
    pub refusals: usize,
    /// Number of the disks that have returned older or empty, or have gone with their node.
    pub damaged_disks: usize,
    /// Number of the recoveries and restores of the cluster.
    pub recoveries: usize,
    /// Number of the deleted volumes that have come back.
    pub undeletions: usize,
}

/// All that a new leader begins afresh.
struct Leader {
    planner: Planner,
    orchestrator: Orchestrator,
    scheduler: Scheduler,
    /// Events that the loops for the guests have not seen yet.
    events: Vec<Event>,
}

impl Leader {
    fn new(now: Timestamp) -> Self {
        let (orchestrator, scheduler) = Default::default();
        Leader { planner: Planner::new(now), orchestrator, scheduler, events: Vec::new() }
    }
}

struct Cluster {
    rng: Rng,
    tick: u64,
    state: Arc<State>,
    backup: Option<Arc<State>>,
    leader: Leader,
    machines: Vec<Machine>,
    /// True while no round arrives, although leases are renewed.
    has_slow_rounds: bool,
    /// True if the volumes have `x-wharf-standby`.
    has_key: bool,
    /// True if a service uses both volumes.
    is_joined: bool,
    guests: Option<Guests>,
    /// True if the volumes' own stack has no replicas, so that no task uses them while the guests sleep.
    is_left_to_guests: bool,
    accounts: BTreeMap<&'static str, Account>,
    history: Vec<String>,
    /// First violation. Time stands still from then on.
    violation: Option<Violation>,
    coverage: Coverage,
}

const fn find_time(tick: u64) -> Timestamp {
    Timestamp(START + tick * TICK)
}

impl Cluster {
    /// Creates a cluster with both volumes on its first node.
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster {
            rng: Rng::new(seed),
            tick: 0,
            state: Arc::default(),
            backup: None,
            leader: Leader::new(find_time(0)),
            machines: Vec::new(),
            has_slow_rounds: false,
            has_key: true,
            is_joined: false,
            guests: None,
            is_left_to_guests: false,
            accounts: BTreeMap::new(),
            history: Vec::new(),
            violation: None,
            coverage: Coverage::default(),
        };
        let id = "simulated".to_owned();
        let tokens = BTreeMap::new();
        cluster.request(Command::InitCluster { id, ca_cert: String::new(), ca_key: String::new(), tokens });
        cluster.request(Command::RaiseLevel { to: Level::NEWEST });
        let (name, address) = ("c1".to_owned(), "c1:7400".to_owned());
        cluster.request(Command::AddController { name, address, level: Level::NEWEST });
        for index in 0..NODES {
            let machine = cluster.register(index);
            cluster.machines.push(machine);
        }
        cluster.advance(1);
        let node = Some(cluster.machines[0].id);
        for name in VOLUMES {
            cluster.request(Command::CreateVolume {
                name: name.to_owned(),
                spec: VolumeSpec::default(),
                node,
            });
        }
        cluster
    }

    fn now(&self) -> Timestamp {
        find_time(self.tick)
    }

    fn find_index(&self, id: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    fn find_account(&mut self, name: &'static str) -> &mut Account {
        self.accounts.entry(name).or_default()
    }

    /// Returns the writes that any machine has of a volume.
    fn collect_writes(&self, name: &str, with_user_snapshots: bool) -> Writes {
        self.machines
            .iter()
            .fold(0, |all, machine| all | machine.disk.collect_writes(name, with_user_snapshots))
    }

    fn note(&mut self, text: &str) {
        if self.violation.is_none() {
            self.history.push(format!("{:3} {text}", self.tick));
        }
    }

    /// Adds the homes and all copies to the history.
    fn note_copies(&mut self) {
        for name in VOLUMES {
            let homes = self.state.volume(name).into_iter().flat_map(|volume| volume.data.list_homes());
            let homes = Vec::from_iter(homes.map(|id| self.state.node_name(id))).join(", ");
            let copies = self.machines.iter().enumerate().flat_map(|(index, machine)| {
                let copies = machine.disk.list_writes(name).into_iter();
                copies.map(move |(kind, writes)| format!("m{index} {kind} {}", format_writes(writes)))
            });
            let copies = Vec::from_iter(copies).join("; ");
            self.note(&format!("      {name} on {homes}: {copies}"));
        }
    }

    fn fail(&mut self, check: Check, detail: String) {
        self.note_copies();
        self.violation.get_or_insert(Violation { check, detail });
    }

    fn execute(&mut self, command: Command) -> Outcome {
        let envelope = Envelope { at: self.now(), request: None, command, audit: None };
        let (outcome, events) = recording::execute(Arc::make_mut(&mut self.state), &envelope);
        for event in &events {
            self.leader.orchestrator.observe(&self.state, event);
            self.leader.scheduler.observe(&self.state, event);
            if let Event::StandbyPromoted { name, failover: Some(failover), .. } = event
                && let Some(account) = self.accounts.get_mut(&**name)
            {
                account.accept_failover(failover);
                self.coverage.failovers += 1;
            }
        }
        if self.guests.is_some() {
            self.leader.events.extend(events);
        }
        outcome
    }

    /// Executes a command, and returns whether it was accepted.
    fn request(&mut self, command: Command) -> bool {
        let Err(rejection) = self.execute(command) else { return true };
        self.note(&format!("  rejected: {rejection}"));
        false
    }

    /// Executes the report of a node, if it changes something.
    fn report(&mut self, command: Command) {
        if derive_events(&self.state, &command).is_ok_and(|events| !events.is_empty()) {
            self.request(command);
        }
    }

    fn advance(&mut self, ticks: u64) {
        for _ in 0..ticks {
            if self.violation.is_some() {
                return;
            }
            self.tick += 1;
            let now = self.now();
            (0..self.machines.len()).for_each(|index| self.run_session(index));
            for machine in &mut self.machines {
                machine.sync_standbys(&self.state, &mut self.leader.planner, now);
            }
            (0..self.machines.len()).for_each(|index| self.send_rounds(index));
            for command in self.leader.planner.decide(&self.state, now) {
                if let Command::Standby { change } = &command {
                    self.note(&format!("  leader: {change:?}"));
                }
                self.request(command);
            }
            (0..self.machines.len()).for_each(|index| self.run_containers(index));
            self.serve_guests();
            self.orchestrate();
            for name in VOLUMES {
                let existing = self.collect_writes(name, /* with_user_snapshots */ true);
                if let Err(reason) = self.find_account(name).check_kept(existing) {
                    self.fail(Check::DataLost, format!("{name}: {reason}"));
                }
            }
        }
    }

    /// Does what the session of a node does, apart from its tasks.
    fn run_session(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let node = machine.id;
        let is_connected = machine.is_connected();
        if is_connected {
            machine.heard = self.tick;
        }
        let wanted = if is_connected { NodeState::Ready } else { NodeState::Down };
        let is_certain = is_connected || self.tick >= machine.heard + NODE_TIMEOUT;
        if is_certain && self.state.node(node).is_some_and(|known| known.status.state != wanted) {
            self.request(Command::SetNodeStates { nodes: vec![(node, wanted, String::new())] });
        }
        if is_connected {
            let now = self.now();
            for command in self.machines[index].report_volumes(&self.state, now) {
                self.report(command);
            }
        }
    }

    fn run_containers(&mut self, index: usize) {
        let tick = self.tick;
        let reports = self.machines[index].run_containers(&self.state, tick);
        if !reports.is_empty() {
            self.request(Command::ReportTasks { reports });
        }
        for (name, ignores_stores) in self.machines[index].list_open_volumes() {
            let known = self.collect_writes(name, /* with_user_snapshots */ false);
            let data = self.machines[index].disk.open(name, ignores_stores);
            let account = self.accounts.entry(name).or_default();
            if let Err(reason) = account.check_start(data.writes, known) {
                self.fail(Check::DataLost, format!("{name} on m{index}: {reason}"));
                return;
            }
            account.write(&mut data.writes, tick);
        }
    }

    fn orchestrate(&mut self) {
        let now = self.now();
        for _ in 0..MAX_DECISIONS {
            // Their commands can conflict with each other, which is not worth a line of the history.
            if self.leader.orchestrator.is_due(now) {
                for command in self.leader.orchestrator.decide(&self.state, now) {
                    self.execute(command).ok();
                }
            }
            if self.leader.scheduler.is_due(now) {
                for command in self.leader.scheduler.decide(&self.state, now) {
                    self.execute(command).ok();
                }
            }
        }
    }
}

/// Simulates the commands and faults of a seed.
///
/// # Errors
/// If a confirmed write is lost, a task starts without it, or the cluster does not recover. The error has the
/// seed and the history.
pub fn run_copy_scenario(seed: u64) -> Result<Coverage, Violation> {
    run_with_guests(seed, None)
}

/// Like [`run_copy_scenario`], with other stacks that use the volumes.
pub(crate) fn run_with_guests(seed: u64, guests: Option<Guests>) -> Result<Coverage, Violation> {
    let mut cluster = Cluster::new(seed);
    cluster.run(seed, guests);
    let Some(Violation { check, detail }) = cluster.violation else { return Ok(cluster.coverage) };
    let history = cluster.history.join("\n");
    let legend = format!("A tick has {TICK} ms, write N is made in tick 2N, and mN is machine N");
    Err(Violation { check, detail: format!("seed {seed}: {detail}\n{legend}:\n{history}") })
}
