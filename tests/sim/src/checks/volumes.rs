//! Checks of volumes that move between nodes: containers only use the latest data, never on two machines at
//! the same time, and that data is never deleted. Each container writes when it starts and when it ends.

use super::{Check, Checked, ensure};
use crate::{volumes::VolumeCopy, workload::is_moved_volume};
use std::collections::BTreeMap;
use wharf_model::ids::TaskId;
use wharf_replicated::{event::Event, state::State};

/// Data of the volumes that move.
#[derive(Debug, Default)]
pub struct Volumes {
    /// Volume of each task that has one.
    users: BTreeMap<TaskId, String>,
    /// Number of writes to each volume.
    writes: BTreeMap<String, u64>,
    /// Machines of the running containers that use a volume.
    running: BTreeMap<TaskId, usize>,
    /// Number of moves that were completed.
    pub moves: u64,
}

impl Volumes {
    /// Records the events of a command, which led to `state`.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) {
        for event in events {
            match event {
                Event::TaskPlaced { id, .. } => {
                    let volumes = state.task(*id).map(|task| state.volumes_of(task)).unwrap_or_default();
                    let volume = volumes.into_iter().find(|name| is_moved_volume(name));
                    self.users.extend(volume.map(|name| (*id, name.into_owned())));
                }
                Event::VolumeDeletionRequested { copied_by_move: None, .. } => self.moves += 1,
                _ => {}
            }
        }
    }

    /// Lets a container that starts write to its volume. `copies` is the data on its machine.
    ///
    /// # Errors
    /// If a container on another machine uses the volume, or this machine lacks the latest data.
    pub fn check_container_start(
        &mut self,
        machine: usize,
        task: TaskId,
        copies: &mut BTreeMap<String, VolumeCopy>,
    ) -> Checked {
        let Some(name) = self.users.get(&task) else { return Ok(()) };
        let is_elsewhere =
            |(other, on): &(&TaskId, &usize)| **on != machine && self.users.get(other) == Some(name);
        let other = self.running.iter().find(is_elsewhere);
        ensure(other.is_none(), Check::TwoWriters, || {
            format!("task {task} uses {name} on machine {machine} at the same time as {other:?}")
        })?;
        self.running.insert(task, machine);
        self.write(machine, task, copies)
    }

    /// Lets a container that ends write to its volume.
    ///
    /// # Errors
    /// If its machine lacks the latest data.
    pub fn check_container_end(
        &mut self,
        machine: usize,
        task: TaskId,
        copies: &mut BTreeMap<String, VolumeCopy>,
    ) -> Checked {
        self.running.remove(&task);
        self.write(machine, task, copies)
    }

    /// Records that a machine has lost its power, so its containers have ended without another write.
    pub fn record_reboot(&mut self, machine: usize) {
        self.running.retain(|_, on| *on != machine);
    }

    fn write(&mut self, machine: usize, task: TaskId, copies: &mut BTreeMap<String, VolumeCopy>) -> Checked {
        let Some(name) = self.users.get(&task) else { return Ok(()) };
        let copy = copies.entry(name.clone()).or_default();
        let latest = self.writes.entry(name.clone()).or_default();
        ensure(copy.writes == *latest, Check::DataLost, || {
            format!("task {task} finds {} of {latest} writes to {name} on machine {machine}", copy.writes)
        })?;
        *latest += 1;
        copy.writes = *latest;
        Ok(())
    }

    /// Returns whether a copy has all writes to its volume.
    #[must_use]
    pub fn is_latest(&self, name: &str, copy: &VolumeCopy) -> bool {
        copy.writes == self.writes.get(name).copied().unwrap_or(0)
    }

    /// Records a copy that a move has stored. It brings the data back if an operator has deleted the original
    /// meanwhile.
    pub fn record_copy(&mut self, name: &str, writes: u64) {
        self.writes.entry(name.to_owned()).or_insert(writes);
    }

    /// Records that an operator has deleted the data of a volume together with its node.
    pub fn forget(&mut self, name: &str) {
        self.writes.remove(name);
    }
}
