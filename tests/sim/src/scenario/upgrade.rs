//! A cluster rises from feature level 9 under faults, while an admin declares ranges private, users publish
//! databases, and machines start from older disks. The rules compare each state with the one before it.
//!
//! The nodes are one site without a VPN, so only the admin's ranges justify plain traffic.

use crate::{
    checks::{Check, Checked, ensure},
    faults::FaultKind,
    options::Options,
    rng::Rng,
    run::choose_options,
    time::{Micros, SECOND},
    trace::TraceMode,
    workload::Operation,
    world::World,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};
use wharf_model::{
    AddressRange, AllowedSources, FailureAction, Mode, Node, Port, PortMode, Service, ServiceSpec,
    SourceRule, StackSpec, ids::NodeId, level::Level,
};
use wharf_replicated::{
    command::Command,
    peer_paths::{Protection, choose_protection},
    state::State,
};

const FAULTS: &[FaultKind] = &[
    FaultKind::CrashLeader,
    FaultKind::IsolateLeader,
    FaultKind::TransferLeadership,
    FaultKind::IsolateNode,
    FaultKind::CrashAgent,
    FaultKind::Reboot,
    FaultKind::DeclareDown,
    FaultKind::RemoveNode,
];
const NODES: usize = 4;
const UPGRADE_SECOND: u64 = 30;
const FAULT_SECONDS: u64 = 100;
const DATABASE_PORT: u16 = 5432;
/// Stamp of the disk of each copy. The machines' own stamps are higher.
const OLD_STAMP: u64 = 1;

struct Scenario {
    world: World,
    rng: Rng,
    /// Ranges that the admin has ever declared.
    declared: BTreeSet<AddressRange>,
    /// Each node with the peers that it has reached through a tunnel.
    working_tunnels: BTreeSet<(NodeId, NodeId)>,
    /// For each machine, the time until which an older copy runs in its place.
    copy_ends: [Micros; NODES],
}

/// Runs a seed.
///
/// # Errors
/// If a rule is violated.
pub fn run_upgrade_scenario(seed: u64) -> Checked {
    let options = Options {
        controllers: 3,
        nodes: NODES,
        clients: 0,
        fault_interval: 5 * SECOND,
        fault_kinds: Some(FAULTS),
        max_clock_offset_millis: 100,
        level: Level::NINTH,
        has_schedules_and_moves: false,
        has_priorities: false,
        ..choose_options(seed)
    };
    let mut world = World::new(seed, options, TraceMode::Off);
    world.set_up();
    for (number, machine) in world.nodes.iter_mut().enumerate() {
        machine.description.address = format!("10.0.{}.{}", number % 2, number + 1);
        machine.description.limits_sources = true;
    }
    let mut scenario = Scenario {
        world,
        rng: Rng::new(seed),
        declared: BTreeSet::new(),
        working_tunnels: BTreeSet::new(),
        copy_ends: [0; NODES],
    };
    scenario.run()
}

impl Scenario {
    fn run(&mut self) -> Checked {
        for second in 0..FAULT_SECONDS {
            if second == UPGRADE_SECOND {
                self.request(Command::RaiseLevel { to: Level::NEWEST });
            }
            match self.rng.index(20) {
                0..=2 => self.apply("shop"),
                3 => self.apply(if second < UPGRADE_SECOND { "blog" } else { "wiki" }),
                4 | 5 if second > UPGRADE_SECOND => self.declare_ranges(),
                6 => self.start_copy(),
                _ => {}
            }
            self.step()?;
        }
        self.world.stop_faults();
        let deadline = self.world.now + self.world.options.recovery_time;
        loop {
            self.step()?;
            let Err(difference) = self.check_converged() else { return self.world.run_to_end() };
            ensure(self.world.now < deadline, Check::NotConverged, || difference)?;
        }
    }

    fn read_state(&self) -> State {
        self.world.checks.history.latest_state().cloned().unwrap_or_default()
    }

    fn request(&mut self, command: Command) {
        self.world.queue_operation(Operation::Command(Box::new(command)));
    }

    /// Applies a file that may publish a database, and may name its clients.
    fn apply(&mut self, stack: &str) {
        let mut db = ServiceSpec { mode: Mode::Replicated { replicas: 1 }, ..ServiceSpec::default() };
        db.template.container.image = format!("db:{}", self.rng.index(3));
        // A rollback may open an inherited port again, which `check_ports` would take for a new one.
        db.update.failure_action = FailureAction::Pause;
        let targets = [80].into_iter().chain(self.rng.chance(0.85).then_some(DATABASE_PORT));
        db.template.container.ports =
            targets.map(|target| Port { target, mode: PortMode::Ingress, ..Port::default() }).collect();
        if self.rng.chance(0.2) {
            let client = AddressRange::from(IpAddr::from([203, 0, 113, 7]));
            let sources = self.rng.pick([[client; 2], AddressRange::EVERYBODY]);
            let rule = SourceRule::new(SourceRule::ALL_PORTS, sources.into());
            db.allowed_sources = AllowedSources::new(vec![rule]).expect("the rule is valid");
        }
        let services = BTreeMap::from([("db".to_owned(), db)]);
        let spec = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
        self.request(Command::ApplyStack { spec, expected_version: None });
    }

    fn declare_ranges(&mut self) {
        let range =
            self.rng.pick([None, None, Some("10.0.0.0/24"), Some("10.0.1.0/24"), Some("10.0.0.0/16")]);
        let ranges = Vec::from_iter(range.map(|text| text.parse::<AddressRange>().expect("it is a range")));
        self.declared.extend(&ranges);
        self.request(Command::SetPrivateRanges { ranges });
    }

    /// Replaces a machine for some seconds by a copy that is older than what the cluster knows of it.
    fn start_copy(&mut self) {
        let node = self.rng.index(NODES);
        let state = self.read_state();
        let machine = &self.world.nodes[node];
        let known = machine.id.and_then(|id| state.node(id));
        if machine.agent.is_some() && known.is_some_and(|known| known.description.disk_stamp > OLD_STAMP) {
            self.world.stop_agent(node);
            self.world.nodes[node].description.disk_stamp = OLD_STAMP;
            self.copy_ends[node] = self.world.now + 8 * SECOND;
            self.world.start_agent(node);
        }
    }

    /// Lets an agent stamp its disk, try the tunnels to the peers that await encryption, and report both.
    fn run_agent(&mut self, state: &State, node: usize) {
        let (now, is_settling) = (self.world.now, self.world.is_settling);
        let machine = &mut self.world.nodes[node];
        let Some(own) = machine.id.and_then(|id| state.node(id)) else { return };
        if machine.agent.is_none() || now < self.copy_ends[node] || state.level() < Level::TENTH {
            return;
        }
        let before = machine.description.clone();
        // The stamps end with the faults, because each report could make up for a missed switch.
        machine.description.disk_stamp = OLD_STAMP + 1 + (now / SECOND).min(FAULT_SECONDS) / 20;
        machine.description.working_tunnels.clear();
        for peer in state.nodes().filter(|peer| choose_protection(state, own, peer) == Protection::Pending) {
            if is_settling || self.rng.chance(0.1) {
                self.working_tunnels.insert((own.id, peer.id));
            }
            if self.working_tunnels.contains(&(own.id, peer.id)) {
                machine.description.working_tunnels.push(peer.id);
            }
        }
        if machine.description != before {
            self.world.send_description(node);
        }
    }

    /// Lets a second pass, and checks each command of that time.
    fn step(&mut self) -> Checked {
        let state = self.read_state();
        (0..NODES).for_each(|node| self.run_agent(&state, node));
        let checked = self.world.checks.history.last_index();
        self.world.run_until(self.world.now + SECOND);
        let history = &self.world.checks.history;
        for index in checked..history.last_index() {
            if let (Some(before), Some(after)) = (history.state_at(index), history.state_at(index + 1)) {
                for (a, b) in list_pairs(after) {
                    self.check_pair(before, after, a, b)?;
                }
                after.services().try_for_each(|service| check_ports(before, after, service))?;
                after.nodes().try_for_each(|node| check_stamp(before, node))?;
            }
        }
        self.world.violation.take().map_or(Ok(()), Err)
    }

    fn check_pair(&self, before: &State, after: &State, a: &Node, b: &Node) -> Checked {
        let require = |holds: bool, fault: &str| {
            ensure(holds, Check::WrongProtection, || format!("nodes {} and {} {fault}", a.id, b.id))
        };
        let protection = choose_protection(after, a, b);
        require(protection == choose_protection(after, b, a), "disagree")?;
        let earlier = before.node(a.id).zip(before.node(b.id));
        let was_plain =
            earlier.is_some_and(|(a, b)| choose_protection(before, a, b) != Protection::WireGuard);
        let is_covered = |node: &Node| {
            let address: IpAddr = node.description.address.parse().expect("each machine has an address");
            after
                .private_ranges()
                .iter()
                .any(|range| self.declared.contains(range) && range.contains(address))
        };
        let has_reached = |from: &Node, to: &Node| self.working_tunnels.contains(&(from.id, to.id));
        match protection {
            Protection::Private => require(
                after.level() < Level::TENTH || (is_covered(a) && is_covered(b)),
                "are plain outside of the admin's ranges",
            ),
            Protection::Pending => require(was_plain, "are plain again"),
            Protection::WireGuard => require(
                !was_plain || (has_reached(a, b) && has_reached(b, a)),
                "switch before their tunnel has worked",
            ),
        }
    }

    fn check_converged(&mut self) -> Result<(), String> {
        let state = self.world.check_at_rest()?;
        if state.level() < Level::TENTH {
            return Err("the level has not risen".to_owned());
        }
        let pending =
            list_pairs(&state).find(|(a, b)| choose_protection(&state, a, b) == Protection::Pending);
        pending.map_or(Ok(()), |(a, b)| Err(format!("nodes {} and {} never switch", a.id, b.id)))
    }
}

fn list_pairs(state: &State) -> impl Iterator<Item = (&Node, &Node)> {
    let pairs = state.nodes().flat_map(move |a| state.nodes().map(move |b| (&**a, &**b)));
    pairs.filter(|(a, b)| a.id < b.id)
}

/// Returns the published ports of a service whose file names no clients.
fn list_unnamed_ports(service: &Service) -> Vec<u16> {
    let ports = service.spec.template.container.ports.iter();
    ports.filter(|_| service.spec.allowed_sources.is_empty()).map(|port| port.target).collect()
}

fn is_open(state: &State, service: &Service, port: u16) -> bool {
    state.find_effective_sources(service, service.template_version).find_limit(port).is_none()
}

/// Checks that a database without named clients is open to everybody if, and only if, it has been so since
/// before the upgrade. Other ports are always open.
fn check_ports(before: &State, after: &State, service: &Service) -> Checked {
    list_unnamed_ports(service).into_iter().try_for_each(|port| {
        let earlier = before.service(service.id);
        let was_open = earlier
            .is_some_and(|known| list_unnamed_ports(known).contains(&port) && is_open(before, known, port));
        let must_be_open = port != DATABASE_PORT || after.level() < Level::TENTH || was_open;
        ensure(is_open(after, service, port) == must_be_open, Check::WrongExposure, || {
            let fault = if must_be_open { "was closed" } else { "was opened to everybody" };
            format!("port {port} of {} {fault}", service.name)
        })
    })
}

fn check_stamp(before: &State, node: &Node) -> Checked {
    let earlier = before.node(node.id).map_or(0, |known| known.description.disk_stamp);
    // Each copy has a stamp. A late greeting from before the first stamp has none.
    let is_copy = (OLD_STAMP..earlier).contains(&node.description.disk_stamp);
    ensure(!is_copy, Check::DataLost, || format!("an older copy has become node {}", node.id))
}
