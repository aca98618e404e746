//! Transitions of a record for what nodes observe, and for what makes their observations obsolete.

use super::{CopyState, DataRecord, DataWriter, MAX_DATA_WRITERS, NoticeKind};
use crate::ids::{NodeId, TaskId, Timestamp};

/// Report of a node about its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataObservation {
    /// This task waits, because the data that was there is not there.
    Missing(TaskId),
    /// The node remembers written data from before this cluster, with its last use.
    Found(Timestamp),
    /// The missing data is back.
    Returned,
    /// This task has started without the written files, which were deleted while no service had them.
    StartedEmpty(TaskId),
    /// A task has started with the data, and nothing has been written.
    Unwritten,
    /// A task has started with a writable mount of data that is written, or may be.
    Writer {
        /// The task.
        writer: DataWriter,
        /// True if its node has seen a write.
        is_written: bool,
    },
}

impl DataRecord {
    /// Returns whether `node` has found its copy unwritten.
    pub fn is_unwritten_on(&self, node: NodeId) -> bool {
        self.copies.get(&node).is_some_and(|copy| copy.state == CopyState::Unwritten)
    }

    /// Returns whether no task other than `task` may have written to the copy on `node`.
    pub fn has_no_writer_but(&self, node: NodeId, task: TaskId) -> bool {
        !self.has_earlier_writers
            && self.writers.iter().all(|writer| writer.node != node || writer.task == task)
    }

    /// Returns the last use of data that `node` has brought into this cluster, unless a task has had it
    /// since.
    pub fn find_earlier_use(&self, node: NodeId) -> Option<Timestamp> {
        let CopyState::Found(used) = self.copies.get(&node)?.state else { return None };
        Some(used)
    }

    /// Records an observation of `node`. None of them undoes a known write, or changes a home.
    pub fn observe(&mut self, node: NodeId, observation: &DataObservation) {
        let state = self.copies.get(&node).map_or(CopyState::Present, |copy| copy.state);
        let next = match (observation, state) {
            (DataObservation::Missing(task), CopyState::Missing(earlier)) => {
                CopyState::Missing(earlier.max(*task))
            }
            (
                DataObservation::Missing(task),
                CopyState::Present | CopyState::Unwritten | CopyState::Found(_),
            ) => CopyState::Missing(*task),
            (DataObservation::Unwritten, CopyState::Present) if !self.is_written => {
                self.writers.retain(|writer| writer.node != node);
                CopyState::Unwritten
            }
            (DataObservation::Found(used), CopyState::Found(other)) => CopyState::Found(other.max(*used)),
            (DataObservation::Found(used), CopyState::Present | CopyState::Unwritten) => {
                CopyState::Found(*used)
            }
            (DataObservation::Returned, CopyState::Missing(_))
            | (DataObservation::Writer { .. }, CopyState::Unwritten | CopyState::Found(_)) => {
                CopyState::Present
            }
            _ => state,
        };
        self.change_copy(node, |copy| copy.state = next);
        self.is_written |= matches!(observation, DataObservation::Found(_));
        if let DataObservation::StartedEmpty(task) = observation
            && self.empty_start < Some(*task)
        {
            self.empty_start = Some(*task);
            self.dismissed.remove(&NoticeKind::StartedEmpty);
        }
        if let DataObservation::Writer { writer, is_written } = observation {
            self.is_written |= is_written;
            self.add_writer(writer);
        }
    }

    /// Adds a writer in place of the earlier task of its slot. A repeated or older one changes nothing.
    fn add_writer(&mut self, writer: &DataWriter) {
        // Each run has a new name, and they must not push the services out.
        let is_replaced = |known: &DataWriter| {
            (known.is_run() && writer.is_run())
                || (known.service == writer.service
                    && known.slot == writer.slot
                    && known.target == writer.target)
        };
        if self.writers.iter().any(|known| is_replaced(known) && known.task >= writer.task) {
            return;
        }
        self.has_earlier_writers |= self.writers.iter().any(is_replaced);
        self.writers.retain(|known| !is_replaced(known));
        let position = self.writers.partition_point(|known| known.task <= writer.task);
        self.writers.insert(position, writer.clone());
        if self.writers.len() > MAX_DATA_WRITERS {
            // Many replicas of one service must not push another service out either.
            let writers = &self.writers;
            let has_later = |index: &usize| {
                writers[index + 1..].iter().any(|later| later.service == writers[*index].service)
            };
            let dropped = (0..writers.len()).find(has_later).unwrap_or(0);
            self.writers.remove(dropped);
        }
        if !writer.is_run() {
            self.dismissed.remove(&NoticeKind::LeftBehind);
        }
    }

    /// Records that the copy on `node` is again as these `writers` have left it.
    pub fn restore_writers(&mut self, node: NodeId, writers: &[DataWriter]) {
        self.writers.retain(|writer| writer.node != node);
        for writer in writers {
            self.add_writer(writer);
        }
    }

    /// Records that a person has accepted what `node` has in place of the missing data. The writers stay,
    /// because it may be a copy of their data.
    pub fn accept_present(&mut self, node: NodeId, number: u64) {
        self.change_copy(node, |copy| {
            if matches!(copy.state, CopyState::Missing(_)) {
                copy.state = CopyState::Present;
                copy.acceptance = Some(number);
            }
        });
    }

    /// Stops relying on findings of unwritten data, because something other than a task may write to it.
    pub fn forget_unwritten(&mut self) {
        let nodes = Vec::from_iter(self.copies.keys().copied().filter(|node| self.is_unwritten_on(*node)));
        for node in nodes {
            self.change_copy(node, |copy| copy.state = CopyState::Present);
        }
    }

    /// Lets the writers follow a volume that has one home, as after a move, a failover or a restore.
    pub fn follow_home(&mut self) {
        let homes = Vec::from_iter(self.list_homes().take(2));
        if let [home] = homes[..] {
            for writer in &mut self.writers {
                writer.node = home;
            }
        }
    }
}
