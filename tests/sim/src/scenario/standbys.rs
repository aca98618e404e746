//! A volume with a standby on three nodes, with the real state, planner and rules of the nodes. Messages are
//! late, lost or reordered, links fail in one direction, agents pause, machines and the leader restart, and
//! clocks drift. With an even seed, the third node is an arbiter.
//!
//! Tasks are not simulated: a node counts as a writer whenever its shim would let a container run.

pub mod leases;
pub mod requests;

use crate::{
    checks::{Check, Checked, Violation},
    recording,
    rng::Rng,
};
use std::time::Duration;
use wharf_leader::standby::Planner;
use wharf_model::{
    Failover, NodeDescription, NodeState, StandbyOrder, StandbyPhase, StandbyPolicy, VolumeSpec,
    fencing::{Report, grants_lease},
    ids::{Millis, NodeId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    event::Event,
    state::State,
};
use wharf_standby::{Arbitration, Member, Observations};

const VOLUME: &str = "shop_data";
const NODES: usize = 3;
/// Index of the leader among the ends of links.
const LEADER: usize = NODES;

// All times are in milliseconds.
const TICK: u64 = 100;
const MAX_DELAY: u64 = 2_000;
/// Time without a message after which the leader declares a node as down.
const NODE_TIMEOUT: u64 = 5_000;
/// Time that a shim needs to end a container.
const KILL_TIME: u64 = 500;
/// Beside the lease, this allows a copy of 30 seconds.
const MAX_LOSS: u64 = 46_000;
const FAULT_TIME: u64 = 600_000;
/// Time in which the cluster has to settle. It includes the longest fault.
const CALM_TIME: u64 = 200_000;

/// Changes of the writer in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Switches {
    /// Number of those that may have lost writes.
    pub failovers: usize,
    /// Number of those with a last round.
    pub handovers: usize,
}

/// Part of the cluster that is lost for good.
#[derive(Clone, Copy, Debug)]
pub enum Outage {
    /// All controllers.
    Controllers,
    /// The node with the copy.
    Standby,
}

#[derive(Clone, Debug)]
enum Message {
    /// Requests and their answers carry the writer's time of the request.
    Sync(Duration, Report),
    /// The node is the arbiter that the writer is to ask.
    Order(Duration, StandbyOrder, Option<NodeId>),
    /// Has the order if the receiver is the arbiter.
    Arbitrate(Duration, Option<StandbyOrder>),
    Ask(Duration),
    AskArbiter(Duration),
    Confirmed(Duration),
    /// `last` is the version of the handover whose last round this is.
    Start {
        epoch: u64,
        last: Option<u64>,
    },
    /// `offered` is the standby's time of the offer.
    Offer {
        epoch: u64,
        last: Option<u64>,
        offered: Duration,
    },
    /// `data` is the real time of the snapshot.
    End {
        epoch: u64,
        last: Option<u64>,
        offered: Duration,
        data: u64,
    },
    Sealed(u64),
}

#[derive(Default)]
struct Node {
    id: NodeId,
    member: Member,
    observations: Observations,
    granted: Option<Duration>,
    /// Node that it asks as a writer.
    arbiter: Option<NodeId>,
    arbitration: Option<Arbitration>,
    /// Answers to requests up to this time change `arbitration` no more. A real agent has one at a time.
    answered: Duration,
    /// Thousandths of a real second that its clock needs for a second.
    clock_rate: u64,
    off_until: u64,
    paused_until: u64,
    /// Real times of the data in its copy, and of its last write.
    copy: u64,
    last_write: u64,
    /// Real time of its last message at the leader.
    heard: u64,
    /// Orders up to this version let it write no more, because the volume has left it without a failover.
    vacated_version: u64,
}

impl Node {
    fn read_clock(&self, now: u64) -> Duration {
        Duration::from_millis(now * self.clock_rate / 1000)
    }

    fn may_write(&self, now: u64) -> bool {
        let deadline = self.member.find_deadline(self.granted);
        let has_tasks = self.member.order().version > self.vacated_version;
        has_tasks && now >= self.off_until && self.read_clock(now.saturating_sub(KILL_TIME)) < deadline
    }

    fn restart(&mut self, now: u64) {
        let time = self.read_clock(now);
        let report = self.member.report(&mut self.observations, time);
        self.observations = Observations::default();
        self.granted = None;
        self.arbitration = None;
        self.answered = time;
        report.copy_age.into_iter().for_each(|age| self.observations.note_copy(time, age));
        report.silence.into_iter().for_each(|age| self.observations.note_contact(time, age));
    }
}

struct Run {
    rng: Rng,
    now: u64,
    state: State,
    /// `None` while there is no leader.
    planner: Option<Planner>,
    leaderless_until: u64,
    leading_since: u64,
    nodes: Vec<Node>,
    /// End of the fault of each link, by sender and receiver.
    cut_until: [[u64; NODES + 1]; NODES + 1],
    /// Time of the arrival, sender, receiver and content.
    messages: Vec<(u64, usize, usize, Message)>,
    has_faults: bool,
    has_arbiters: bool,
    /// True once a user has asked for a failover, which `max_loss` does not limit.
    accepts_any_loss: bool,
    switches: Switches,
}

fn require(holds: bool, check: Check, describe: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { check, detail: describe() }) }
}

impl Run {
    /// Starts a cluster whose volume has a copy on its standby.
    fn start(seed: u64, has_arbiters: bool) -> Result<Self, Violation> {
        let mut run = Run {
            rng: Rng::new(seed),
            now: 10_000,
            state: State::default(),
            planner: None,
            leaderless_until: 0,
            leading_since: 0,
            nodes: Vec::new(),
            cut_until: Default::default(),
            messages: Vec::new(),
            has_faults: false,
            has_arbiters,
            accepts_any_loss: false,
            switches: Switches::default(),
        };
        run.execute(Command::RaiseLevel { to: Level::NEWEST })?;
        for number in 0..NODES {
            let description = NodeDescription {
                hostname: format!("a{number}"),
                keeps_standbys: true,
                ..NodeDescription::default()
            };
            run.execute(Command::RegisterNode { description })?;
        }
        for node in run.state.nodes() {
            run.nodes.push(Node {
                id: node.id,
                clock_rate: run.rng.pick([970, 1000, 1030]),
                ..Node::default()
            });
        }
        let spec = VolumeSpec {
            standby: Some(StandbyPolicy { max_loss: Millis(MAX_LOSS) }),
            ..VolumeSpec::default()
        };
        run.execute(Command::CreateVolume { name: VOLUME.to_owned(), spec, node: Some(run.nodes[0].id) })?;
        run.advance(20_000)?;
        run.check_settled()?;
        Ok(run)
    }

    fn find_order(&self) -> Option<StandbyOrder> {
        Some(self.state.volume(VOLUME)?.standby.as_ref()?.order.clone())
    }

    fn find_index(&self, id: Option<NodeId>) -> Option<usize> {
        self.nodes.iter().position(|node| Some(node.id) == id)
    }

    fn find_standby(&self) -> Option<usize> {
        self.find_index(self.find_order()?.standby)
    }

    fn execute(&mut self, command: Command) -> Checked {
        let standby = self.find_standby();
        let envelope = Envelope { at: Timestamp(self.now), request: None, command, audit: None };
        let (_, events) = recording::execute(&mut self.state, &envelope);
        for event in events {
            if let Event::StandbyPromoted { from, failover, .. } = event {
                let (from, to) = self.find_index(Some(from)).zip(standby).expect("both nodes exist");
                self.check_promotion(from, to, failover.as_deref())?;
            }
        }
        Ok(())
    }

    fn check_promotion(&mut self, from: usize, to: usize, failover: Option<&Failover>) -> Checked {
        let writer = &self.nodes[from];
        let copy = self.nodes[to].copy;
        let Some(failover) = failover else {
            self.switches.handovers += 1;
            let describe =
                || format!("a handover has the data of {copy}, and not that of {}", writer.last_write);
            return require(copy >= writer.last_write, Check::DataLost, describe);
        };
        self.switches.failovers += 1;
        // The report about the copy needs time, and the standby's clock drifts.
        let slack = MAX_DELAY + 2 * TICK + (self.now - copy) / 25;
        let real_loss = writer.last_write.saturating_sub(copy);
        let reported = failover.count_lost_seconds() * 1000;
        let is_true = real_loss <= reported + slack && failover.copied.0 <= copy + slack;
        let describe = || format!("{failover:?} has the data of {copy}, and loses {real_loss}");
        require(is_true && (reported <= MAX_LOSS || self.accepts_any_loss), Check::DataLost, describe)
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let is_lost = self.cut_until[from][to] > self.now || (self.has_faults && self.rng.chance(0.05));
        let delay = if self.has_faults && self.rng.chance(0.1) { self.rng.range(0..=MAX_DELAY) } else { 0 };
        if !is_lost {
            self.messages.push((self.now + delay, from, to, message));
        }
    }

    fn advance(&mut self, time: u64) -> Checked {
        for _ in 0..time / TICK {
            self.now += TICK;
            if self.has_faults && self.rng.chance(0.005) {
                self.cause_fault()?;
            }
            self.deliver()?;
            self.lead()?;
            (0..NODES).for_each(|index| self.run_agent(index));
            let writers: Vec<usize> =
                (0..NODES).filter(|index| self.nodes[*index].may_write(self.now)).collect();
            require(writers.len() <= 1, Check::TwoWriters, || {
                format!("nodes {writers:?} may write at {}", self.now)
            })?;
            for node in &mut self.nodes {
                if node.may_write(self.now) && node.member.order().phase != StandbyPhase::Handover {
                    node.last_write = self.now;
                }
            }
        }
        Ok(())
    }

    fn cause_fault(&mut self) -> Checked {
        let order = self.find_order().unwrap_or_default();
        let random = self.rng.index(NODES);
        let node = if let Some(writer) = self.find_index(Some(order.writer))
            && self.rng.chance(0.5)
        {
            writer
        } else {
            random
        };
        let other = self.rng.index(NODES + 1);
        let until = self.now + self.rng.range(1_000..=60_000);
        match self.rng.index(8) {
            0 => self.cut_until[node][other] = until,
            1 => self.cut_until[other][node] = until,
            2 => (self.cut_until[node][LEADER], self.cut_until[LEADER][node]) = (until, until),
            3 => (0..=NODES).for_each(|other| {
                self.cut_until[node][other] = until;
                self.cut_until[other][node] = until;
            }),
            4 => self.nodes[node].paused_until = until,
            5 => {
                self.nodes[node].restart(self.now);
                self.nodes[node].off_until = until;
            }
            6 => (self.planner, self.leaderless_until) = (None, until),
            _ => {
                if let Some(to) = order.standby
                    && self.planner.is_some()
                {
                    return self.execute(Command::MoveVolume { name: VOLUME.to_owned(), to });
                }
            }
        }
        Ok(())
    }

    /// Reads the leader's clock. It runs as fast as it may, which shortens the wait of a takeover.
    fn read_term_age(&self) -> Duration {
        Duration::from_millis((self.now - self.leading_since) * 103 / 100)
    }

    fn lead(&mut self) -> Checked {
        if self.planner.is_none() && self.now >= self.leaderless_until {
            self.planner = Some(Planner::new(Timestamp(self.now)));
            self.leading_since = self.now;
            self.nodes.iter_mut().for_each(|node| node.heard = self.now);
        }
        let term_age = self.read_term_age();
        let Some(planner) = &mut self.planner else { return Ok(()) };
        planner.note_term_age(term_age);
        let mut commands = planner.decide(&self.state, Timestamp(self.now));
        for node in self.nodes.iter().filter(|node| self.now - node.heard > NODE_TIMEOUT) {
            commands.extend(self.create_state_change(node.id, NodeState::Down));
        }
        commands.into_iter().try_for_each(|command| self.execute(command))
    }

    fn create_state_change(&self, id: NodeId, to: NodeState) -> Option<Command> {
        let is_new = self.state.node(id)?.status.state != to;
        is_new.then(|| Command::SetNodeStates { nodes: vec![(id, to, String::new())] })
    }

    fn run_agent(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if self.now < node.off_until.max(node.paused_until) || !self.now.is_multiple_of(500) {
            return;
        }
        let time = node.read_clock(self.now);
        let order = node.member.order().clone();
        let report = node.member.report(&mut node.observations, time);
        let report = node.arbitration.as_ref().map_or(report, |arbitration| arbitration.report(time));
        let arbiter = node.arbiter;
        let sends_rounds = !node.member.is_sealed();
        let is_writer = node.member.is_writer();
        self.send(index, LEADER, Message::Sync(time, report));
        if let Some(arbiter) = self.find_index(arbiter)
            && is_writer
        {
            self.send(index, arbiter, Message::AskArbiter(time));
        }
        if let Some(standby) = self.find_index(order.standby)
            && is_writer
        {
            self.send(index, standby, Message::Ask(time));
            if sends_rounds && self.now.is_multiple_of(2_000) {
                let last = (order.phase == StandbyPhase::Handover).then_some(order.version);
                self.send(index, standby, Message::Start { epoch: order.epoch, last });
            }
        }
    }

    fn deliver(&mut self) -> Checked {
        let now = self.now;
        let nodes = &self.nodes;
        let is_due = |(time, _, to, _): &mut (u64, usize, usize, Message)| {
            *time <= now && nodes.get(*to).is_none_or(|node| node.paused_until <= now)
        };
        for (_, from, to, message) in self.messages.extract_if(.., is_due).collect::<Vec<_>>() {
            match message {
                Message::Sync(sent, report) => self.answer_sync(from, sent, report)?,
                _ if self.nodes[to].off_until > now => {}
                message => {
                    if let Some(answer) = self.handle(from, to, message) {
                        self.send(to, from, answer);
                    }
                }
            }
        }
        Ok(())
    }

    fn answer_sync(&mut self, from: usize, sent: Duration, report: Report) -> Checked {
        let id = self.nodes[from].id;
        let order = self.find_order();
        let term_age = self.read_term_age();
        let Some(planner) = &mut self.planner else { return Ok(()) };
        planner.note_request(id, term_age);
        planner.note_able_arbiter(id, self.has_arbiters);
        if let Some(order) = &order {
            planner.receive(&self.state, id, &order.unit, report, Timestamp(self.now));
        }
        self.nodes[from].heard = self.now;
        let arbiter = self.state.volume(VOLUME).and_then(|volume| volume.standby.as_ref()?.arbiter);
        if self.has_arbiters {
            let is_arbiter = arbiter.is_some_and(|arbiter| arbiter.node == id);
            self.send(LEADER, from, Message::Arbitrate(sent, order.clone().filter(|_| is_arbiter)));
        }
        if let Some(order) = order.filter(|order| order.writer == id || order.standby == Some(id)) {
            let active = arbiter.filter(|arbiter| !arbiter.is_dismissed).map(|arbiter| arbiter.node);
            self.send(LEADER, from, Message::Order(sent, order, active));
        }
        self.create_state_change(id, NodeState::Ready).map_or(Ok(()), |command| self.execute(command))
    }

    /// Lets a node handle a message, and returns its answer.
    fn handle(&mut self, from: usize, to: usize, message: Message) -> Option<Message> {
        let caller = self.nodes.get(from).map(|node| node.id).unwrap_or_default();
        let node = &mut self.nodes[to];
        let time = node.read_clock(self.now);
        let renew = |node: &mut Node, sent: Duration| node.granted = node.granted.max(Some(sent));
        match message {
            Message::Sync(..) => {}
            Message::Order(sent, order, arbiter) => {
                if grants_lease(&order, node.id) {
                    renew(node, sent);
                }
                if order.version >= node.member.order().version {
                    node.arbiter = arbiter;
                }
                node.member.follow(node.id, &order);
            }
            Message::Arbitrate(sent, _) if sent <= node.answered => {}
            Message::Arbitrate(sent, order) => {
                node.answered = sent;
                let previous = node.arbitration.take();
                node.arbitration = order.map(|order| {
                    let mut arbitration = previous.unwrap_or_else(|| Arbitration::new(order.clone(), time));
                    arbitration.follow(&order, time);
                    arbitration
                });
            }
            Message::AskArbiter(sent) => {
                return node.arbitration.as_mut()?.grant(caller, time).then_some(Message::Confirmed(sent));
            }
            Message::Ask(sent) => {
                if node.member.order().writer == caller {
                    node.observations.note_contact(time, Duration::ZERO);
                }
                if node.member.confirms(caller) {
                    node.observations.note_grant(time);
                    return Some(Message::Confirmed(sent));
                }
            }
            Message::Confirmed(sent) => renew(node, sent),
            Message::Start { epoch, last } => {
                return node.member.accepts_round(caller, epoch).then_some(Message::Offer {
                    epoch,
                    last,
                    offered: time,
                });
            }
            Message::Offer { epoch, last, offered } => {
                if !node.member.needs_lease() && node.member.order().epoch == epoch {
                    node.granted = node.granted.max(Some(time));
                }
                return node.member.require_lease(epoch).then_some(Message::End {
                    epoch,
                    last,
                    offered,
                    data: self.now,
                });
            }
            // Real rounds follow each other.
            Message::End { data, .. } if data <= node.copy => {}
            Message::End { epoch, last, offered, data } => {
                if node.member.store_round(caller, epoch) {
                    node.observations.note_grant(time);
                    node.copy = data;
                    node.observations.note_copy(offered, Duration::ZERO);
                    node.observations.note_contact(time, Duration::ZERO);
                    return last.map(Message::Sealed);
                }
            }
            Message::Sealed(version) => node.member.seal(version),
        }
        None
    }

    fn check_settled(&self) -> Checked {
        let record = self.state.volume(VOLUME).and_then(|volume| volume.standby.as_deref());
        let is_settled = record.is_some_and(|record| {
            let writer = self.find_index(Some(record.order.writer));
            let is_healthy =
                record.has_copy && record.delay.is_none() && record.order.phase == StandbyPhase::Steady;
            is_healthy && writer.is_some_and(|index| self.nodes[index].may_write(self.now))
        });
        require(is_settled, Check::NotConverged, || format!("{record:?} at {}", self.now))
    }
}

/// Simulates random faults, and then lets the cluster settle.
///
/// # Errors
/// If there are two writers, more is lost than was reported, or the volume has no writer and standby in the
/// end.
pub fn run_standby_scenario(seed: u64) -> Result<Switches, Violation> {
    let mut run = Run::start(seed, seed.is_multiple_of(2))?;
    run.has_faults = true;
    run.advance(FAULT_TIME)?;
    run.has_faults = false;
    run.advance(CALM_TIME)?;
    run.check_settled()?;
    Ok(run.switches)
}

/// Simulates a loss that must not affect the writer.
///
/// # Errors
/// If the writer has to stop.
///
/// # Panics
/// If the volume has no standby.
pub fn run_standby_outage(outage: Outage) -> Checked {
    let mut run = Run::start(1, /* has_arbiters */ false)?;
    let standby = run.find_standby().expect("the cluster has settled");
    match outage {
        Outage::Standby => run.nodes[standby].off_until = u64::MAX,
        Outage::Controllers => (run.planner, run.leaderless_until) = (None, u64::MAX),
    }
    for _ in 0..CALM_TIME / TICK {
        run.advance(TICK)?;
        require(run.nodes[0].may_write(run.now), Check::WantedTaskStopped, || {
            format!("{outage:?} at {}", run.now)
        })?;
    }
    Ok(())
}

/// Returns the time from a power cut of the writer until another node may write.
///
/// # Errors
/// If there are two writers, or no failover.
pub fn measure_standby_failover(seed: u64) -> Result<Duration, Violation> {
    let mut run = Run::start(seed, seed.is_multiple_of(2))?;
    let cut = run.now;
    run.nodes[0].off_until = u64::MAX;
    while !run.nodes.iter().any(|node| node.may_write(run.now)) {
        run.advance(TICK)?;
        require(run.now < cut + CALM_TIME, Check::NotConverged, || "nothing fails over".to_owned())?;
    }
    Ok(Duration::from_millis(run.now - cut))
}
