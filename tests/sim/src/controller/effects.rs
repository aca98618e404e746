//! Effects of an event at a controller: messages, disk writes, snapshots, changes of the leadership and what
//! the replica has applied. [`World`] is the simulated cluster.

use super::ControllerEvent;
use crate::{
    checks::{Check, check_returning_tasks},
    net::{Machine, Packet},
    observed_replica::{ObservedReplica, ReplicaEvent},
    time::{MILLI, Micros},
    world::{World, trace},
};
use std::mem;
use wharf_controller::raft::{COMMIT_BROADCAST_DELAY, Effects, RaftStatus, Role, message};

/// Maximum number of writes in one transaction, as in the real writer.
const MAX_WRITES_PER_TRANSACTION: usize = 256;

impl World {
    /// Processes all effects of the last event at a controller. These can have further effects, so this is
    /// repeated until nothing more happens.
    pub fn process_effects(&mut self, controller: usize) {
        loop {
            let Some(process) = self.controllers[controller].process.as_mut() else { return };
            let effects = match process.core.poll() {
                Ok(effects) => effects,
                Err(error) => {
                    return self.record_violation(
                        Check::ReplicaStopped,
                        format!("controller {controller} stops: {error}"),
                    );
                }
            };
            let replica_events = process.replica_events.take();
            let results = process.results.take();
            let status = process.core.status();
            for event in replica_events {
                self.check_replica_event(controller, event);
            }
            self.apply_effects(controller, effects);
            self.schedule_commit_broadcast(controller);
            let mut has_acted = self.apply_status(controller, status) || !results.is_empty();
            for result in results {
                self.handle_core_result(controller, result);
            }
            has_acted |= self.run_leader(controller);
            if !has_acted || self.violation.is_some() {
                return;
            }
        }
    }

    /// Schedules a broadcast of the commit index. Cancels it if messages with new entries have already
    /// carried the index. The event of a cancelled broadcast still occurs, and is ignored because of its
    /// number.
    fn schedule_commit_broadcast(&mut self, controller: usize) {
        let number = self.next_number();
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        if !process.core.has_unsent_commit() {
            process.commit_broadcast = None;
        } else if process.commit_broadcast.is_none() {
            process.commit_broadcast = Some(number);
            let delay = Micros::try_from(COMMIT_BROADCAST_DELAY.as_micros()).unwrap_or(Micros::MAX);
            self.schedule_controller_event(controller, delay, ControllerEvent::BroadcastCommit(number));
        }
    }

    /// Checks what a replica has applied or published.
    fn check_replica_event(&mut self, controller: usize, event: ReplicaEvent) {
        let id = self.controllers[controller].id;
        match event {
            ReplicaEvent::Applied { index, term, command, outcome } => {
                match self.checks.history.check_applied(id, index, term, &command, &outcome) {
                    // Another replica has applied the command before, so its events were checked already.
                    Ok(None) => {}
                    Ok(Some(events)) => {
                        trace!(self, "index {index} is committed: {events:?}");
                        let Some(state) = self.checks.history.latest_state() else { return };
                        let checked = self.checks.tasks.apply_events(state, &events);
                        let checked = checked.and_then(|()| check_returning_tasks(state, &events));
                        let checked = checked.and(self.checks.rollouts.apply_events(state, &events));
                        let checked = checked.and(self.checks.releases.apply_events(state, &events));
                        let checked = checked.and(self.checks.runs.apply_events(state, &events));
                        self.checks.volumes.apply_events(state, &events);
                        self.checks.agents.apply_events(state, &events);
                        self.checks.writers.apply_events(state, &events);
                        self.checks.directories.apply_events(state, &events);
                        let joined = self.checks.joins.apply_events(&events);
                        self.record_check(checked.and(joined));
                    }
                    Err(violation) => self.record_check(Err(violation)),
                }
            }
            ReplicaEvent::Restored => {
                if let Some(process) = self.controllers[controller].process.as_mut() {
                    process.has_restored_snapshot = true;
                }
            }
            ReplicaEvent::Published { index, state } => {
                let process = self.controllers[controller].process.as_mut();
                // A restored state can differ anywhere, so all of it is compared.
                let compare_all =
                    process.is_some_and(|process| mem::take(&mut process.has_restored_snapshot));
                let checked = self.checks.history.check_published(id, index, &state, compare_all);
                self.record_check(checked);
            }
        }
    }

    /// Sends the messages of the Raft core, and schedules its disk writes and snapshot jobs.
    fn apply_effects(&mut self, controller: usize, effects: Effects<ObservedReplica>) {
        let Effects { messages, snapshots, writes, snapshot_job, restore_job, discard } = effects;
        for raft_message in &messages {
            if let Some(peer) = self.find_controller(raft_message.to) {
                let packet = Packet::Raft(message::encode(raft_message).into());
                self.send(Machine::Controller(controller), Machine::Controller(peer), packet);
            }
        }
        for snapshot in snapshots {
            self.send_snapshot(controller, snapshot);
        }
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        process.waiting_writes.extend(writes);
        process.discarded_snapshots.extend(discard);
        // There is only one transaction at a time.
        if process.current_writes.is_none() && !process.waiting_writes.is_empty() {
            let count = process.waiting_writes.len().min(MAX_WRITES_PER_TRANSACTION);
            process.current_writes = Some(process.waiting_writes.drain(..count).collect());
            let mean = self.controllers[controller].disk_delay;
            let delay = mean / 2 + self.rng.exponential(mean / 2);
            self.schedule_controller_event(controller, delay, ControllerEvent::WritesPersisted);
        }
        if let Some(job) = snapshot_job
            && let Some(process) = self.controllers[controller].process.as_mut()
        {
            process.snapshot_job = Some(job);
            let delay = self.rng.exponential(20 * MILLI);
            self.schedule_controller_event(controller, delay, ControllerEvent::SnapshotEncoded);
        }
        if let Some(job) = restore_job
            && let Some(process) = self.controllers[controller].process.as_mut()
        {
            process.restore_job = Some(job);
            let delay = self.rng.exponential(50 * MILLI);
            self.schedule_controller_event(controller, delay, ControllerEvent::SnapshotDecoded);
        }
    }

    /// Applies a new Raft status. Returns whether the leadership has changed.
    fn apply_status(&mut self, controller: usize, status: RaftStatus) -> bool {
        let id = self.controllers[controller].id;
        if status.role == Role::Leader {
            let checked = self.checks.history.check_leader(status.term, id);
            self.record_check(checked);
        }
        let Some(process) = self.controllers[controller].process.as_mut() else { return false };
        let previous = process.leadership;
        let leadership = previous.next(&status);
        process.leadership = leadership;
        process.was_member |= !status.voters.is_empty() && !status.is_removed();
        let was_removed = process.was_member && status.is_removed();
        process.status = status;
        if leadership != previous {
            trace!(self, "controller {controller}: {leadership:?}");
            self.handle_leadership_change(controller);
        }
        if was_removed {
            trace!(self, "controller {controller} was removed");
            self.controllers[controller].removed = true;
            self.stop_controller(controller);
        }
        leadership != previous
    }
}
