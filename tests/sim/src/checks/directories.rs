//! Check that the data of a bind mount is never replaced by an empty directory: the containers of a slot that
//! use the same directory run on one machine.

use super::{Check, Checked, ensure};
use std::collections::BTreeMap;
use wharf_model::{DirectoryKey, Slot, ids::TaskId};
use wharf_replicated::{event::Event, state::State};

/// Directories that containers use through bind mounts.
#[derive(Debug, Default)]
pub struct Directories {
    /// Directories of the placed tasks.
    tasks: BTreeMap<TaskId, Vec<DirectoryKey>>,
    /// Machine with the data of each directory.
    machines: BTreeMap<DirectoryKey, usize>,
}

impl Directories {
    /// Records the events of a command, which led to `state`.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) {
        for event in events {
            let Event::TaskPlaced { id, .. } = event else { continue };
            let Some(task) = state.task(*id) else { continue };
            let (Some(service), Some(template)) = (state.service(task.service), state.template_of(task))
            else {
                continue;
            };
            // Global services use the directories of each node.
            let Slot::Replica(slot) = task.slot else { continue };
            let sources = template.container.data_directories();
            let key =
                |source: &str| DirectoryKey { service: service.name.clone(), slot, source: source.into() };
            self.tasks.insert(*id, sources.map(key).collect());
        }
    }

    /// Checks a container that starts.
    ///
    /// # Errors
    /// If another machine has the data of its directories.
    pub fn check_container_start(&mut self, machine: usize, task: TaskId) -> Checked {
        for key in self.tasks.get(&task).into_iter().flatten() {
            let owner = *self.machines.entry(key.clone()).or_insert(machine);
            ensure(owner == machine, Check::EmptyDirectory, || {
                format!("task {task} starts on machine {machine}, but {key:?} is on {owner}")
            })?;
        }
        Ok(())
    }
}
