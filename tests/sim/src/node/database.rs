//! Writes to the database of a simulated agent, and the work that continues once they are durable.

use super::{FlushPurpose, NodeEvent};
use crate::{
    agent_disk::Write,
    time::{MILLI, Micros},
    world::World,
};

/// Interval of database flushes that nothing waits for.
const FLUSH_INTERVAL: Micros = 500 * MILLI;

impl World {
    /// Writes to an agent's database and schedules a flush.
    pub fn write(&mut self, node: usize, write: Write) {
        self.nodes[node].disk.write(write);
        let Some(agent) = self.nodes[node].agent.as_ref() else { return };
        if !agent.flushes.values().any(|(_, purpose)| matches!(purpose, FlushPurpose::Periodic)) {
            self.flush_after(node, FLUSH_INTERVAL, FlushPurpose::Periodic);
        }
    }

    /// Flushes an agent's database and continues with `purpose`.
    pub fn flush(&mut self, node: usize, purpose: FlushPurpose) {
        let delay = self.rng.exponential(self.options.agent_disk_delay);
        self.flush_after(node, delay, purpose);
    }

    /// Schedules the end of a flush.
    fn flush_after(&mut self, node: usize, delay: Micros, purpose: FlushPurpose) {
        let number = self.next_number();
        let machine = &mut self.nodes[node];
        // The flush covers all writes that are not durable yet.
        let covered = machine.disk.write_count();
        let Some(agent) = machine.agent.as_mut() else { return };
        agent.flushes.insert(number, (covered, purpose));
        self.schedule_node_event(node, delay, NodeEvent::Flushed(number));
    }

    /// Marks the writes of a flush as durable, and continues with its purpose.
    pub(super) fn complete_flush(&mut self, node: usize, number: u64) {
        let machine = &mut self.nodes[node];
        let Some(agent) = machine.agent.as_mut() else { return };
        let Some((covered, purpose)) = agent.flushes.remove(&number) else { return };
        // A periodic flush starts at the end of its delay, so it covers all writes until now. Other flushes
        // start at once, and their delay is the time that the disk needs, so they cover only earlier writes.
        let covered =
            if matches!(purpose, FlushPurpose::Periodic) { machine.disk.write_count() } else { covered };
        machine.disk.mark_flushed(covered);
        // Other flushes do not have to cover these writes again.
        for (remaining_writes, _) in agent.flushes.values_mut() {
            *remaining_writes = remaining_writes.saturating_sub(covered);
        }
        match purpose {
            FlushPurpose::Periodic => {}
            FlushPurpose::Assignment => self.apply_assignment(node),
            FlushPurpose::Cleanup(task) => self.finish_cleanup(node, task),
        }
    }
}
