//! Model of the messages about standbys: the leader's answers, renewals of leases, and rounds. A round takes
//! no time, and always has a new snapshot.

use super::{
    Cluster, VOLUMES,
    disk::Disk,
    machine::Machine,
    unit::{Unit, read_clocks},
};
use anyhow::{Context, Result, ensure};
use std::mem;
use wharf_leader::standby::{self, Planner, is_home, judge_leftover, list_safe_ancestors};
use wharf_model::{
    fencing::grants_lease,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::state::State;
use wharf_standby::{Arrival, Fact, Order, RoundBase, Step, Writer, name_round};

/// Returns the leader's order for `node`.
fn create_order(state: &State, planner: &mut Planner, unit: &standby::Unit<'_>, node: NodeId) -> Order {
    let roles = unit.record.order.clone();
    let existing = unit.volumes.iter().filter(|volume| state.expects_data_on(volume, roles.writer));
    Order {
        volumes: unit.volumes.iter().map(|volume| volume.name.to_string()).collect(),
        writer: Writer {
            was_copied: unit.record.was_copied,
            joining: unit.record.joining.iter().map(ToString::to_string).collect(),
            existing_volumes: existing.map(|volume| volume.name.to_string()).collect(),
            address: String::new(),
            standby_has_copy: unit.record.has_copy,
        },
        required_round: if roles.writer == node { planner.find_required_round(state, unit) } else { None },
        roles,
        ..Order::default()
    }
}

impl Machine {
    /// Sends the reports of all units to the leader, and stores its answers.
    pub(super) fn fetch_orders(&mut self, state: &State, planner: &mut Planner, now: Timestamp) {
        let (node, uptime) = (self.id, read_clocks(now).uptime);
        let own =
            Vec::from_iter(VOLUMES.into_iter().filter(|name| is_home(state, node, name)).map(str::to_owned));
        let mut ordered = state.list_standby_units();
        ordered.retain(|unit| unit.record.order.writer == node || unit.record.order.standby == Some(node));
        for (id, unit) in &mut self.units {
            let record = unit.read(&self.disk);
            planner.receive(state, node, id, unit.status.create_report(&record, uptime), now);
            let volumes = record.held.known.iter().filter_map(|name| state.volume(name));
            unit.status.safe_ancestors = volumes
                .map(|volume| (volume.name.to_string(), list_safe_ancestors(state, volume).to_vec()))
                .collect();
            if ordered.iter().all(|other| other.record.order.unit != *id)
                && let Some(verdict) =
                    judge_leftover(state, node, &record.wanted.volumes, /* hears_of_removals */ true)
            {
                unit.change(&mut self.disk).end_role(verdict, &own);
            }
        }
        for order in ordered.iter().map(|unit| create_order(state, planner, unit, node)) {
            let unit = self.units.entry(order.roles.unit.clone()).or_insert_with_key(Unit::new);
            if grants_lease(&order.roles, node) {
                unit.granted = Some(uptime);
            }
            unit.status.required_round = order.required_round.into();
            let record = unit.change(&mut self.disk);
            if record.member.order().version < order.roles.version {
                unit.status.round_error.clear();
            }
            record.follow(node, &order, &own);
        }
    }
}

/// One end of the link between a writer and its standby.
type End<'a> = (&'a mut Unit, &'a mut Disk);

impl Cluster {
    /// Lets a machine ask its standbys for leases, and send the rounds for which its passes wait.
    pub(super) fn send_rounds(&mut self, index: usize) {
        if self.machines[index].is_off || self.machines[index].is_downgraded {
            return;
        }
        let (now, uptime) = (self.now(), read_clocks(self.now()).uptime);
        let mut machine = mem::take(&mut self.machines[index]);
        let (users, is_connected) = (machine.list_users(), machine.is_connected());
        for unit in machine.units.values_mut() {
            let record = unit.read(&machine.disk);
            let other =
                self.machines.iter_mut().find(|other| Some(other.id) == record.member.order().standby);
            let other = other.filter(|other| is_connected && other.is_connected() && !other.is_downgraded);
            let mut standby = other.and_then(|other| Some((other.units.get_mut(&unit.id)?, &mut other.disk)));
            if let Some((other, disk)) = &mut standby
                && record.is_active_writer()
                && other.status.confirm(&other.read(disk), machine.id, uptime).is_ok()
            {
                unit.granted = Some(uptime);
            }
            let waiting = unit.waiting.take_if(|(_, step)| matches!(step, Step::SendRound { .. }));
            let Some((mut pass, _)) = waiting else { continue };
            // A slow round is not stored, and has no error.
            pass.observed.is_round_stored = Fact::Known(false);
            if !self.has_slow_rounds {
                let standby = standby.context("the standby does not answer");
                let sent = standby.and_then(|standby| send_round((unit, &mut machine.disk), standby, now));
                pass.observed.is_round_stored = Fact::Known(sent.is_ok());
                unit.status.round_error = sent.err().map(|error| error.to_string()).unwrap_or_default();
            }
            unit.run_pass(pass, /* first */ None, &mut machine.disk, &users, now);
        }
        self.machines[index] = machine;
    }
}

/// Carries the messages of a round, as the agent's `sender` and `receiver` show them.
fn send_round((writer, disk): End<'_>, (standby, standby_disk): End<'_>, now: Timestamp) -> Result<()> {
    let clocks = read_clocks(now);
    let order = writer.read(disk).member.order().clone();
    let (id, epoch) = (&order.unit, order.epoch);

    // Start and Offer
    let before = standby.read(standby_disk);
    standby.status.accept_round(&before, order.writer, epoch)?;
    ensure!(standby.waiting.is_none(), "the store of the standby is busy");
    let copies = standby_disk.open_store(id)?;
    copies.keep_only(before.held.copy.as_ref());
    let offer = copies.list_rounds().pop().unwrap_or_default();
    let own = disk.open_store(id)?.list_rounds();
    writer.change(disk).check_offer(epoch, &own, &offer, before.member.has_current_copy())?;
    writer.status.unchecked_until = None;

    // Begin, Data and End
    let has_round = !offer.is_empty();
    let common = own.contains(&offer).then_some(offer);
    let base = RoundBase::choose(own, common);
    let store = disk.open_store(id)?;
    store.keep_only(base.kept.as_ref());
    let name = name_round(now, &store.list_rounds(), now.0.wrapping_add(epoch));
    store.rounds.insert(name.clone(), store.live.clone());
    copies.rounds.insert(name.clone(), store.live.clone());
    let member = &mut writer.change(disk).member;
    if !member.needs_lease() {
        writer.granted = Some(clocks.uptime);
    }
    member.require_lease(epoch);

    // Done
    for write in before.plan_replacement(base.common.is_some(), has_round, now) {
        standby.write(write, standby_disk)?;
    }
    standby.status.observations.note_grant(clocks.uptime);
    let arrival = Arrival { writer: order.writer, epoch, name, offered: clocks };
    standby.change(standby_disk).store_round(&standby.status, &arrival, now)?;
    standby.status.note_arrival(&arrival, clocks.uptime);
    writer.change(disk).held.copy = Some(arrival.name);
    Ok(())
}
