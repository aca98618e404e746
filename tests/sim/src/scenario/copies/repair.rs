//! What a person does to get the volumes going again, and when the cluster counts as healthy.

use super::{Cluster, NODES, TICK, VOLUMES, steps::Step};
use crate::checks::Check;
use wharf_model::{Availability, CopyRole, StandbyPhase};
use wharf_replicated::command::Command;

/// Number of ticks for which a person waits before each attempt to help. It suffices for a takeover.
const PATIENCE: u64 = 14;
/// Number of times that a person waits for a healthy cluster.
const ATTEMPTS: usize = 7;

impl Cluster {
    /// Ends all faults, and helps volumes that wait. The run fails unless the cluster becomes healthy.
    pub(super) fn repair(&mut self) {
        self.note("== repair");
        let now = self.now();
        (self.has_slow_rounds, self.has_key) = (false, true);
        if self.state.is_silent() {
            self.request(Command::ActivateCluster);
        }
        for index in 0..NODES {
            let machine = &mut self.machines[index];
            machine.switch_on(now);
            machine.is_isolated = false;
            let node = machine.id;
            if machine.is_downgraded {
                self.set_downgraded(index, false);
            }
            self.request(Command::SetAvailability { node, availability: Availability::Active });
        }
        for attempt in 0..ATTEMPTS {
            self.is_joined &= self.has_one_home();
            self.apply_stack();
            self.advance(2);
            for _ in 0..PATIENCE {
                self.advance(1);
                if self.is_healthy() {
                    return;
                }
                VOLUMES.into_iter().for_each(|name| self.remove_other_data(name));
            }
            self.note_copies();
            self.remove_one_offs();
            VOLUMES.into_iter().for_each(|name| self.help(name, /* may_force */ attempt > 0));
        }
        self.fail(Check::NotConverged, "the volumes get no task or no standby".to_owned());
    }

    /// Removes the one-off containers. One that waits for its volume prevents the choice of a copy.
    fn remove_one_offs(&mut self) {
        let runs = self.state.services().filter(|service| service.spec.run.is_some() && !service.removing);
        for service in Vec::from_iter(runs.map(|service| service.name.clone())) {
            self.request(Command::RemoveService { service, volumes: false });
        }
    }

    /// Tries the copies of a volume that waits, beginning with a random one. The product has to refuse each
    /// that is not the best. Only a volume without any copy is forced to start, because force would also end
    /// a needless wait.
    fn help(&mut self, name: &'static str, may_force: bool) {
        let Some(volume) = self.state.volume(name) else { return };
        // The product knows no age of other data that a node has under the volume's name.
        let copies = self.state.list_copies(volume).into_iter();
        let copies = copies.filter(|copy| copy.role == CopyRole::Live || copy.epoch > 0);
        let mut copies = Vec::from_iter(copies.map(|copy| (copy.node.id, copy.snapshot.to_owned())));
        let is_changing = self.has_standby_copy(name)
            && volume.standby.as_ref().is_some_and(|record| {
                let awaits_consent = record.delay.as_ref().is_some_and(|delay| delay.loss.is_some());
                (record.order.phase != StandbyPhase::Steady && !awaits_consent)
                    || self.now().0 < record.since.0 + 3 * TICK
            });
        // After a recovery, tasks may go on while the standby waits for a choice between two nodes with data.
        let awaits_choice = volume.standby.is_none() && self.state.nodes_with_copies(volume).next().is_some();
        if is_changing || (self.is_usable(name) && !awaits_choice) {
            return;
        }
        if may_force && copies.is_empty() {
            let index = self.rng.index(NODES);
            self.take(Step::ForceUse(name, index));
        } else {
            let first = self.rng.index(copies.len() + 1);
            copies.rotate_left(first);
            copies
                .iter()
                .any(|(node, snapshot)| self.use_copy(name, *node, snapshot, /* is_forced */ false));
        }
    }

    /// Returns whether the standby of a volume really has a copy of the present epoch.
    fn has_standby_copy(&self, name: &str) -> bool {
        let record = self.state.volume(name).and_then(|volume| volume.standby.as_deref());
        record.zip(self.find_standby(name)).is_some_and(|(record, standby)| {
            let stored = self.machines[standby].disk.records.get(&record.order.unit);
            stored.is_some_and(|stored| stored.member.has_current_copy())
        })
    }

    /// Deletes the other data of a volume that is protected again, as the manual advises.
    fn remove_other_data(&mut self, name: &'static str) {
        if !self.is_protected(name) {
            return;
        }
        let volume = self.state.volume(name).expect("it is protected");
        let others = self.state.nodes_with_copies(volume).filter_map(|node| self.find_index(node.id));
        for index in Vec::from_iter(others) {
            self.take(Step::RemoveCopy(name, index));
        }
    }

    /// Returns whether a task uses a volume. Guests may sleep, so it is enough that one of them could start.
    fn is_usable(&self, name: &'static str) -> bool {
        let is_offered = |home: usize| self.machines[home].offers(&self.state, name, self.now());
        self.accounts.get(name).is_some_and(|account| account.last_use == self.tick)
            || (self.is_left_to_guests && self.find_home(name).is_some_and(is_offered))
    }

    /// Returns whether a volume is usable and has a current standby.
    fn is_protected(&self, name: &'static str) -> bool {
        let record = self.state.volume(name).and_then(|volume| volume.standby.as_deref());
        let is_copied = record.is_some_and(|record| {
            record.has_copy && record.delay.is_none() && record.order.phase == StandbyPhase::Steady
        });
        is_copied && self.is_usable(name)
    }

    /// Returns whether each volume is protected and on one machine, and nothing is about to change.
    pub(super) fn is_healthy(&self) -> bool {
        let count_holders = |name| self.machines.iter().filter(|machine| machine.disk.has_data(name)).count();
        VOLUMES.into_iter().all(|name| self.is_protected(name) && count_holders(name) == 1)
            && (!self.is_joined || self.state.list_standby_units().len() == 1)
            && self.state.nodes().all(|node| node.volumes.to_delete.is_empty())
            && self.machines.iter().all(|machine| !machine.has_run())
    }
}
