//! The leader's decisions about replicated volumes: chooses standbys, and decides when they replace the
//! writer.
//!
//! The *writer* of a standby unit is the node whose tasks use its volumes. It sends *rounds* of changes to
//! the *standby* node. The leader's *order* names both nodes and the phase. A *handover* is a planned switch
//! without loss, and a *takeover* is the failover from a lost writer.
//!
//! Both nodes of each unit report regularly. `decide` takes at most one step for each unit:
//!
//! * `Steady`: confirm the first copy; begin a takeover if the writer or its data is lost, and `failover`
//!   allows it; begin a handover if the writer is drained; replace an unusable standby or arbiter; record
//!   that the copy is too old (a *delay*).
//! * `Handover`: promote the standby when the writer has sent its last round; give up after errors or a
//!   timeout.
//! * `Takeover`: promote the standby when it and the arbiter have waited for the end of the writer's lease;
//!   give up if the writer is back, or the standby has lost its copy or left the cluster.
//!
//! Times are in the cluster's time. That can jump, so the end of a lease is measured by the *age of the
//! term*, on the leader's monotonic clock.

use super::{
    Unit,
    arbiter::choose_arbiter_step,
    choice::choose_standby,
    failover::{LostStores, find_failover_obstacle, find_max_age, is_loss_allowed},
    grouping::{awaits_other_choice, regroup},
    users::{list_unfenced_starts, list_unfenced_tasks, select_stoppable},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use wharf_model::{
    DelayCause, DesiredState, KnownRound, Node, NodeState, StandbyChange, StandbyDelay, StandbyOrder,
    StandbyPhase, StandbyStep, Volume,
    fencing::{FENCE_TIME, LEASE, Report},
    ids::{Millis, NodeId, TaskId, Timestamp},
    planted_bugs::{self, Bug},
};
use wharf_replicated::{command::Command, handlers::derive_events, state::State};

/// Words for a bad copy in the reason of a delay.
const BAD_COPY: &str = "the copy on the standby differs from the data";
/// Age up to which a report describes the present.
const FRESH_TIME: Duration = Duration::from_secs(3);
/// Shortest time between two records of a delay.
const DELAY_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which a handover is given up if its rounds fail.
const HANDOVER_ERROR_TIME: Duration = Duration::from_secs(20);
/// Time after which a handover is given up in any case.
const HANDOVER_TIME: Duration = Duration::from_secs(10 * 60);

/// Reports of the nodes during one term, and the decisions that follow from them.
#[derive(Debug)]
pub struct Planner {
    /// Beginning of the term. Other leaders have granted leases only before.
    started: Timestamp,
    /// Latest report about each unit of each of its nodes, with the time of its arrival.
    reports: BTreeMap<(Arc<str>, NodeId), (Timestamp, Report)>,
    /// Tasks that nodes have asked to stop since the last decision.
    blocking_tasks: BTreeSet<TaskId>,
    lost_stores: LostStores,
    /// Answers of the agents to the question whether they can be an arbiter.
    able_arbiters: BTreeMap<NodeId, bool>,
    term_age: Duration,
    /// Age of the term after which no other controller has granted a lease. Unknown before the first
    /// decision.
    alone_since: Option<Duration>,
    /// Age of the term at the last request of each node, which may have renewed its leases.
    requests: BTreeMap<NodeId, Duration>,
}

/// Writes that a takeover would lose.
struct LossEstimate {
    /// Time of the data in the standby's copy.
    copied: Timestamp,
    /// Time for which the writer may have written after that.
    loss: Millis,
}

/// Returns whether the writer is down or has left the cluster.
fn is_writer_lost(state: &State, order: &StandbyOrder) -> bool {
    state.node(order.writer).is_none_or(|writer| writer.status.state == NodeState::Down)
}

fn subtract(time: Timestamp, span: Duration) -> Timestamp {
    Timestamp(time.0.saturating_sub(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
}

fn has_state(node: Option<&Arc<Node>>, wanted: NodeState) -> bool {
    node.is_some_and(|node| node.status.state == wanted)
}

impl Planner {
    /// Begins a term.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Planner {
            started: now,
            reports: BTreeMap::new(),
            blocking_tasks: BTreeSet::new(),
            lost_stores: LostStores::default(),
            able_arbiters: BTreeMap::new(),
            term_age: Duration::ZERO,
            alone_since: None,
            requests: BTreeMap::new(),
        }
    }

    /// Records the age of the term. A leader that calls this must also call [`Planner::note_request`].
    pub fn note_term_age(&mut self, term_age: Duration) {
        self.term_age = term_age;
    }

    /// Records that a node asks for its orders. This must precede the read that decides on its leases, and
    /// that read must end within the term.
    pub fn note_request(&mut self, node: NodeId, term_age: Duration) {
        let latest = self.requests.entry(node).or_default();
        *latest = term_age.max(*latest);
    }

    /// Returns whether a node has asked for its orders after this age of the term.
    #[must_use]
    pub fn has_request_since(&self, node: NodeId, term_age: Duration) -> bool {
        self.requests.get(&node).is_some_and(|latest| *latest > term_age)
    }

    /// Records whether the agent of a node can be an arbiter.
    pub fn note_able_arbiter(&mut self, node: NodeId, is_able: bool) {
        self.able_arbiters.insert(node, is_able);
    }

    /// Records the report of a node. A node can have only its own tasks stopped.
    pub fn receive(&mut self, state: &State, node: NodeId, unit: &str, report: Report, now: Timestamp) {
        let is_own = |id: &TaskId| state.task(*id).is_some_and(|task| task.node == Some(node));
        self.blocking_tasks
            .extend(select_stoppable(state, &report.blocking_tasks).into_iter().filter(is_own));
        self.reports.insert((unit.into(), node), (now, report));
    }

    /// Returns whether a node has recently reported that it follows an order.
    #[must_use]
    pub fn is_followed(&self, order: &StandbyOrder, node: NodeId, now: Timestamp) -> bool {
        self.find_fresh(order, Some(node), now).is_some()
    }

    /// Returns the commands that are due. The state accepts each of them.
    pub fn decide(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        if self.alone_since.is_none() {
            self.alone_since = Some(self.term_age);
        }
        let units = state.list_standby_units();
        let mut ids: BTreeSet<&str> = units.iter().map(|unit| &*unit.record.order.unit).collect();
        ids.extend(state.volumes().filter_map(|volume| Some(&*volume.find_ended_order()?.unit)));
        self.reports.retain(|(unit, _), _| ids.contains(&**unit));
        self.lost_stores.update(state, &units, &self.reports, now);
        self.blocking_tasks.extend(units.iter().flat_map(|unit| list_unfenced_tasks(state, unit)));
        self.blocking_tasks.extend(list_unfenced_starts(state));
        let steps = units
            .iter()
            .filter_map(|unit| Some(unit.create_change(self.choose_step(state, unit, &units, now)?)));
        // A volume only changes its unit when its writer follows the current order. A new writer that left
        // the unit before it has processed its promotion would treat the data as a mere copy.
        // A writer that lacks data gets no larger unit, because the standby could not take over in the new
        // epoch. While a copy is known, its volumes do not leave either, because they would start empty.
        let may_change = |volume: &Volume| {
            self.may_end_epoch(state, volume, now)
                && !awaits_other_choice(state, volume)
                && volume.standby.as_ref().is_none_or(|record| {
                    let report = self.find_fresh(&record.order, Some(record.order.writer), now);
                    let is_leaving = || {
                        (state.find_standby_writer(volume).is_none()
                            && state.find_spare_copy(volume).is_none())
                            || planted_bugs::is_active(Bug::MergedWithoutData)
                    };
                    report.is_some_and(|report| {
                        !report.awaits_promotion && (!report.lacks_data || is_leaving())
                    })
                })
        };
        let changes: Vec<StandbyChange> = steps.chain(regroup(state, may_change)).collect();
        let rounds = Vec::from_iter(units.iter().filter_map(|unit| self.record_round(unit, &changes, now)));
        let mut commands: Vec<Command> =
            rounds.into_iter().chain(changes).map(|change| Command::Standby { change }).collect();
        commands.retain(|command| derive_events(state, command).is_ok());
        commands.extend(self.stop_blocking_tasks(state));
        commands
    }

    /// Returns the time of the last round that the writer's data must have. Without a copy that has this
    /// round, a person would have nothing to choose, so the writer goes on with any data.
    #[must_use]
    pub fn find_required_round(&self, state: &State, unit: &Unit<'_>) -> Option<Timestamp> {
        let round =
            self.find_reported_round(&unit.record.order).or_else(|| unit.record.known_round.clone())?;
        let mut spares = unit.volumes.iter().filter_map(|volume| state.find_spare_copy(volume));
        spares.any(|spare| spare.epoch >= round.epoch).then_some(round.time)
    }

    fn find_reported_round(&self, order: &StandbyOrder) -> Option<KnownRound> {
        let (_, report) = self.find_latest(order, order.standby)?;
        let time = report.round_time.filter(|_| report.epoch == order.epoch)?;
        Some(KnownRound { epoch: order.epoch, time })
    }

    /// Returns the change that stores the standby's last round, if the two nodes may not compare their data
    /// again: one of them is silent, or one of the `changes` ends the epoch. Healthy rounds write nothing.
    fn record_round(
        &self,
        unit: &Unit<'_>,
        changes: &[StandbyChange],
        now: Timestamp,
    ) -> Option<StandbyChange> {
        let order = &unit.record.order;
        let round = self.find_reported_round(order)?;
        let is_silent = |node: Option<NodeId>| self.find_fresh(order, node, now).is_none();
        let ends_epoch = |change: &StandbyChange| match change {
            StandbyChange::Step { unit: id, step, .. } => {
                *id == order.unit && matches!(step, StandbyStep::Choose(_) | StandbyStep::Promote { .. })
            }
            StandbyChange::Group { volumes } => unit.volumes.iter().any(|own| volumes.contains(&own.name)),
            StandbyChange::Leave { .. } => false,
        };
        let is_due =
            is_silent(order.standby) || is_silent(Some(order.writer)) || changes.iter().any(ends_epoch);
        (is_due && unit.record.known_round.as_ref() != Some(&round))
            .then(|| unit.create_change(StandbyStep::RecordRound(round)))
    }

    /// Stops the tasks that keep their nodes from moving data, or that no lease would stop.
    fn stop_blocking_tasks(&mut self, state: &State) -> Option<Command> {
        let blocking = std::mem::take(&mut self.blocking_tasks).into_iter().filter_map(|id| state.task(id));
        let wanted = blocking.filter(|task| task.is_wanted());
        let tasks: Vec<_> = wanted.map(|task| (task.id, DesiredState::Shutdown)).collect();
        (!tasks.is_empty()).then_some(Command::SetDesired { tasks })
    }

    fn find_latest(&self, order: &StandbyOrder, node: Option<NodeId>) -> Option<&(Timestamp, Report)> {
        self.reports.get(&(order.unit.clone(), node?))
    }

    /// Returns the latest report of a node, if it is recent and about this version of the order.
    fn find_fresh(&self, order: &StandbyOrder, node: Option<NodeId>, now: Timestamp) -> Option<&Report> {
        let (time, report) = self.find_latest(order, node)?;
        (report.version == order.version && now.duration_since(*time) < FRESH_TIME).then_some(report)
    }

    /// Returns whether the leader may give a volume a new epoch, or end its unit, of its own accord. A writer
    /// compares its disk with the standby's copy only within the epoch of that copy. Afterwards, tasks could
    /// start on older data, which only a person may choose.
    fn may_end_epoch(&self, state: &State, volume: &Volume, now: Timestamp) -> bool {
        let Some(record) = volume.standby.as_deref() else {
            // After a recovery, the nodes go on with their last order. `check_writer_known` has the result.
            let Some(order) = volume.find_ended_order() else { return true };
            let mut reports = volume.data.list_homes().filter_map(|id| self.find_latest(order, Some(id)));
            return !reports
                .any(|(time, report)| report.is_unchecked && now.duration_since(*time) < FRESH_TIME);
        };
        let order = &record.order;
        let can_compare = record.has_copy
            && has_state(order.standby.and_then(|id| state.node(id)), NodeState::Ready)
            && state.node(order.writer).is_some_and(|writer| writer.description.keeps_standbys);
        let report = self.find_fresh(order, Some(order.writer), now);
        (!can_compare || report.is_some_and(|report| !report.is_unchecked))
            && state.find_newer_copy(volume).is_none()
    }

    /// Returns whether the writer has last said that the copy differs, to this leader or an earlier one.
    fn has_bad_copy(&self, unit: &Unit<'_>) -> bool {
        let order = &unit.record.order;
        match self.find_latest(order, Some(order.writer)) {
            Some((_, report)) => report.epoch == order.epoch && report.has_bad_copy,
            // A delay from below level 9 has no cause until level 10 is reached, so it may be a bad copy.
            None => unit
                .record
                .delay
                .as_ref()
                .is_some_and(|delay| delay.cause.is_none_or(|cause| cause == DelayCause::BadCopy)),
        }
    }

    /// Returns whether the standby has released the writer from the lease.
    fn has_released(&self, order: &StandbyOrder, now: Timestamp) -> bool {
        self.find_fresh(order, order.standby, now).is_some_and(|report| report.has_released)
    }

    /// Returns whether the standby reports no copy of this epoch, for example because its disk was replaced.
    fn lacks_copy(&self, order: &StandbyOrder, now: Timestamp) -> bool {
        self.find_fresh(order, order.standby, now).is_some_and(|report| report.copy_age.is_none())
    }

    /// Returns the time of the data in the standby's copy.
    fn find_copy_time(&self, order: &StandbyOrder) -> Option<Timestamp> {
        let (time, report) = self.find_latest(order, order.standby)?;
        if report.epoch != order.epoch {
            return None;
        }
        Some(subtract(*time, report.copy_age?))
    }

    /// Estimates what a takeover would lose: the writes from the time of the copy to the end of the lease
    /// that the writer may have got with its last sign of life.
    fn estimate_loss(&self, state: &State, unit: &Unit<'_>, now: Timestamp) -> Option<LossEstimate> {
        let order = &unit.record.order;
        let copied = self.find_copy_time(order)?;
        // The writer may have reached only one source of its lease, so the latest contact counts.
        let find_contact = |node: Option<NodeId>| {
            let (time, report) = self.find_latest(order, node)?;
            Some(subtract(*time, report.silence?))
        };
        let seen_by_nodes =
            find_contact(order.standby).max(find_contact(unit.find_arbiter(state))).unwrap_or_default();
        let seen_by_leader = match self.find_latest(order, Some(order.writer)) {
            Some((time, _)) => *time,
            // An earlier leader may have heard the writer until this term began, or until the writer was
            // marked as down.
            None => {
                let down = state.node(order.writer).filter(|node| node.status.state == NodeState::Down);
                down.map_or(self.started, |node| node.status.since.min(self.started))
            }
        };
        // A writer without its data still answers, but writes nothing.
        let last_seen = self.lost_stores.find(unit, now).unwrap_or(seen_by_leader.max(seen_by_nodes));
        Some(LossEstimate { copied, loss: last_seen.duration_since(copied).saturating_add(LEASE).into() })
    }

    /// Returns `step` if the standby may take over by itself. Otherwise, records that the failover waits.
    fn allow_failover(
        &self,
        state: &State,
        unit: &Unit<'_>,
        estimate: &LossEstimate,
        step: StandbyStep,
        now: Timestamp,
    ) -> Option<StandbyStep> {
        let order = &unit.record.order;
        let standby = order.standby?;
        let failure = self.find_fresh(order, Some(standby), now).filter(|report| report.lacks_data);
        let is_bad = self.has_bad_copy(unit);
        if failure.is_none()
            && !is_bad
            && is_loss_allowed(unit, estimate.loss)
            && unit.check_promotable(state).is_ok()
            && find_failover_obstacle(state, unit).is_none()
        {
            let has_waited = unit.record.delay.as_ref().is_some_and(|stored| stored.loss.is_some());
            return Some(if has_waited { StandbyStep::RecordDelay(None) } else { step });
        }
        let writer = state.node_name(order.writer);
        let cause = if is_writer_lost(state, order) { "is lost" } else { "cannot use its data" };
        let reason = match failure {
            Some(report) => {
                format!("{writer} {cause}, and {} reports: {}", state.node_name(standby), report.error)
            }
            None => format!("{writer} {cause}"),
        };
        let reason = if is_bad { format!("{reason}, and {BAD_COPY}") } else { reason };
        let is_known = unit.record.delay.as_ref().is_some_and(|stored| {
            let is_same = stored.reason == reason || now.duration_since(stored.recorded) < DELAY_INTERVAL;
            stored.loss.is_some() && is_same
        });
        let delay = StandbyDelay {
            recorded: now,
            copied: Some(estimate.copied),
            loss: Some(estimate.loss),
            reason,
            cause: Some(choose_cause(is_bad, DelayCause::WriterLost)),
        };
        (!is_known).then_some(StandbyStep::RecordDelay(Some(delay)))
    }

    /// Returns the next step of a unit, if one is due. `all` are the units of the cluster.
    fn choose_step(
        &self,
        state: &State,
        unit: &Unit<'_>,
        all: &[Unit<'_>],
        now: Timestamp,
    ) -> Option<StandbyStep> {
        match unit.record.order.phase {
            StandbyPhase::Steady => self.choose_steady_step(state, unit, all, now),
            StandbyPhase::Handover => self.choose_handover_step(state, unit, now),
            StandbyPhase::Takeover => self.choose_takeover_step(state, unit, now),
        }
    }

    fn choose_steady_step(
        &self,
        state: &State,
        unit: &Unit<'_>,
        all: &[Unit<'_>],
        now: Timestamp,
    ) -> Option<StandbyStep> {
        let order = &unit.record.order;
        if !unit.record.has_copy && self.find_copy_time(order).is_some() {
            return Some(StandbyStep::ConfirmCopy);
        }
        // A new epoch shows that the standby cannot take over. Its data remains for a person to choose.
        if unit.record.has_copy && self.has_released(order, now) {
            return order.standby.map(StandbyStep::Choose);
        }
        let is_lost = is_writer_lost(state, order);
        if is_lost || self.lost_stores.find(unit, now).is_some() {
            // This writer sends no new copy. While the state promises one, it refuses every other choice.
            if unit.record.has_copy && self.lacks_copy(order, now) {
                return order.standby.map(StandbyStep::Choose);
            }
            // A takeover ends the lease of a writer that may be alive. So it begins only if it can succeed,
            // for which the standby has to report.
            let report = self.find_fresh(order, order.standby, now);
            return match report.and_then(|_| self.estimate_loss(state, unit, now)) {
                Some(estimate) => self.allow_failover(state, unit, &estimate, StandbyStep::TakeOver, now),
                None if is_lost => None,
                None => self.update_delay(state, unit, now),
            };
        }
        if is_handover_due(state, unit) {
            return Some(StandbyStep::HandOver);
        }
        if has_state(state.node(order.writer), NodeState::Ready)
            && let Some(node) = choose_standby(state, unit, all, now)
            && unit.volumes.iter().all(|volume| self.may_end_epoch(state, volume, now))
        {
            return Some(StandbyStep::Choose(node));
        }
        let is_able = |node: NodeId| self.able_arbiters.get(&node).copied();
        choose_arbiter_step(state, unit, is_able, self.is_followed(order, order.writer, now))
            .or_else(|| self.update_delay(state, unit, now))
    }

    fn choose_handover_step(&self, state: &State, unit: &Unit<'_>, now: Timestamp) -> Option<StandbyStep> {
        let order = &unit.record.order;
        // If the standby can no longer become the writer, the old writer resumes.
        if unit.check_promotable(state).is_err() {
            return Some(StandbyStep::Resume);
        }
        let report = self.find_fresh(order, Some(order.writer), now);
        // A sealed writer has sent its last round, so nothing is lost.
        if report.is_some_and(|report| report.is_sealed) {
            return Some(StandbyStep::Promote { copied: now, loss: Millis::ZERO });
        }
        let waited = now.duration_since(unit.record.since);
        let has_failed =
            report.is_some_and(|report| !report.error.is_empty()) && waited > HANDOVER_ERROR_TIME;
        (is_writer_lost(state, order) || has_failed || waited > HANDOVER_TIME).then_some(StandbyStep::Resume)
    }

    fn choose_takeover_step(&self, state: &State, unit: &Unit<'_>, now: Timestamp) -> Option<StandbyStep> {
        let record = unit.record;
        let order = &record.order;
        // A writer that is back resumes. Only a takeover that a user has forced goes on, as long as the
        // standby can still become the writer.
        let must_go_on = record.is_forced && unit.check_promotable(state).is_ok();
        let is_back = has_state(state.node(order.writer), NodeState::Ready)
            && self.lost_stores.find(unit, now).is_none();
        // A removed standby never reports again, and a person can choose other data only in a steady unit.
        let is_removed = order.standby.is_none_or(|id| state.node(id).is_none());
        let is_hopeless = is_removed || self.has_released(order, now) || self.lacks_copy(order, now);
        if (is_back && !must_go_on) || is_hopeless {
            return Some(StandbyStep::Resume);
        }
        // `has_fenced` covers the leases of the node and of all leaders. It comes later, but needs neither a
        // new agent nor a leader that has led for the whole wait.
        let have_others_ended = self.has_outlasted_grants(state, unit);
        for node in [order.standby?].into_iter().chain(unit.find_arbiter(state)) {
            let report = self.find_fresh(order, Some(node), now)?;
            let has_ended = report.has_fenced || (report.has_outlasted_grants && have_others_ended);
            if !has_ended || planted_bugs::is_active(Bug::TakeoverNeverEnds) {
                return None;
            }
        }
        let estimate = self.estimate_loss(state, unit, now)?;
        let step = StandbyStep::Promote { copied: estimate.copied, loss: estimate.loss };
        if record.is_forced { Some(step) } else { self.allow_failover(state, unit, &estimate, step, now) }
    }

    /// Returns whether the leases have ended for which neither the standby nor the arbiter answers.
    fn has_outlasted_grants(&self, state: &State, unit: &Unit<'_>) -> bool {
        let Some(alone_since) = self.alone_since else { return false };
        let requested = self.requests.get(&unit.record.order.writer).copied().unwrap_or_default();
        // Nobody knows the last grant of an arbiter that was removed from the cluster.
        let is_arbiter_removed = unit.record.arbiter.is_some() && unit.find_arbiter(state).is_none();
        !is_arbiter_removed && self.term_age >= requested.max(alone_since) + FENCE_TIME
    }

    /// Returns the step that records that the copy is too old and why, or that it is recent again.
    fn update_delay(&self, state: &State, unit: &Unit<'_>, now: Timestamp) -> Option<StandbyStep> {
        let record = unit.record;
        let order = &unit.record.order;
        let standby = state.node(order.standby?)?;
        let copied = self.find_copy_time(order);
        let age = now.duration_since(copied.unwrap_or(record.since.max(self.started)));
        let is_bad = self.has_bad_copy(unit);
        if !is_bad && age <= find_max_age(unit) {
            // A stored delay is only cleared when a report shows a recent copy. A new leader has no such
            // report yet.
            return (record.delay.is_some() && copied.is_some()).then_some(StandbyStep::RecordDelay(None));
        }
        let find_error = |node: NodeId| {
            let error = &self.find_fresh(order, Some(node), now)?.error;
            (!error.is_empty())
                .then(|| (DelayCause::NodeError(node), format!("{} reports: {error}", state.node_name(node))))
        };
        let obstacle = match standby.status.state {
            NodeState::Ready => find_error(standby.id).or_else(|| find_error(order.writer)),
            _ => Some((DelayCause::StandbyAbsent, format!("its standby {} does not answer", standby.name))),
        };
        let (cause, reason) = obstacle.unzip();
        let cause = Some(choose_cause(is_bad, cause.unwrap_or(DelayCause::SlowRound)));
        let slow =
            if record.has_copy { "the present round takes long" } else { "its first copy is being made" };
        let reason = match reason {
            Some(reason) if is_bad => {
                format!("{BAD_COPY}; {reason}")
            }
            Some(reason) => reason,
            None if is_bad => {
                format!("{BAD_COPY}, and is being replaced")
            }
            None => slow.to_owned(),
        };
        let last_copied = copied.or(record.delay.as_ref().and_then(|stored| stored.copied));
        let delay = StandbyDelay { recorded: now, copied: last_copied, loss: None, cause, reason };
        // The delay is stored again only if it has changed, and at most once in `DELAY_INTERVAL`. Each report
        // gives a slightly different time for the same copy, so a small difference does not count as a
        // change.
        let is_known = record.delay.as_ref().is_some_and(|stored| {
            let has_moved = copied
                .is_some_and(|time| time.duration_since(stored.copied.unwrap_or_default()) > DELAY_INTERVAL);
            let is_same = stored.reason == delay.reason && stored.cause == delay.cause && !has_moved;
            stored.loss.is_none() && (is_same || now.duration_since(stored.recorded) < DELAY_INTERVAL)
        });
        (!is_known).then_some(StandbyStep::RecordDelay(Some(delay)))
    }
}

/// Returns the cause to store with a delay. A later leader has to know of a bad copy, so that comes first.
fn choose_cause(has_bad_copy: bool, other: DelayCause) -> DelayCause {
    if has_bad_copy { DelayCause::BadCopy } else { other }
}

/// Returns whether a handover should begin: the writer has to give up its tasks, as in a drain, and all tasks
/// that write to the volumes have been told to stop. The orchestrator stops them in the order of their
/// dependencies.
fn is_handover_due(state: &State, unit: &Unit<'_>) -> bool {
    if !state.node(unit.record.order.writer).is_some_and(|writer| writer.must_release_tasks()) {
        return false;
    }
    let mut users = unit.volumes.iter().flat_map(|volume| state.tasks_using_volume(&volume.name));
    let has_writing_task = users.any(|task| {
        let service = state.service(task.service);
        task.is_wanted() && service.is_some_and(|service| service.writes_data(task.template_version))
    });
    !has_writing_task && unit.check_handover(state).is_ok()
}

/// Returns whether a volume is about to have its standby as its writer, by a handover.
pub(crate) fn is_being_handed_over(state: &State, volume: &Volume) -> bool {
    let unit = volume.standby.as_ref().and_then(|record| state.find_standby_unit(&record.order.unit));
    unit.is_some_and(|unit| {
        unit.record.order.phase == StandbyPhase::Handover || is_handover_due(state, &unit)
    })
}
