//! Lets tasks wait with their mounts and their start while the writers of their data are paused. A task that
//! restarts would otherwise spoil the copy, also that for the update which is to end its crashes.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use wharf_model::ids::TaskId;

use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest time for which a pause waits for tasks that have passed. Its final check notices slower ones.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Each side adds its own entry before it reads those of the other, so one always sees the other.
#[derive(Default)]
pub(in crate::worker) struct StartGate {
    /// Names of volumes, and absolute paths.
    closed: Mutex<Vec<Weak<String>>>,
    passing: Mutex<Vec<Weak<TaskId>>>,
}

fn add_entry<T>(entries: &Mutex<Vec<Weak<T>>>, value: T) -> Arc<T> {
    let entry = Arc::new(value);
    let mut entries = entries.lock();
    entries.retain(|other| other.strong_count() > 0);
    entries.push(Arc::downgrade(&entry));
    entry
}

fn has_entry<T>(entries: &Mutex<Vec<Weak<T>>>, is_wanted: impl Fn(&T) -> bool) -> bool {
    entries.lock().iter().filter_map(Weak::upgrade).any(|entry| is_wanted(&entry))
}

fn is_user(task: &TaskAssignment, volume: &str) -> bool {
    if volume.starts_with('/') {
        return task
            .writes_path(|path: &Path| path.starts_with(volume) || Path::new(volume).starts_with(path));
    }
    task.container.iter().flat_map(|spec| &spec.mounts).any(|mount| mount.volume_name() == Some(volume))
}

impl Worker {
    /// Waits until no data of a task is paused. A new pause then waits until the result is dropped.
    pub(in crate::worker) async fn pass_start_gate(&self, task: &TaskAssignment) -> Arc<TaskId> {
        loop {
            let entry = add_entry(&self.start_gate.passing, task.id);
            if !has_entry(&self.start_gate.closed, |volume: &String| is_user(task, volume)) {
                return entry;
            }
            drop(entry);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Holds the tasks of a volume or a path back until the result is dropped.
    pub(super) async fn close_start_gate(&self, volume: &str) -> Arc<String> {
        let entry = add_entry(&self.start_gate.closed, volume.to_owned());
        let start = Instant::now();
        while self.has_passing_user(volume) && start.elapsed() < MAX_WAIT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        entry
    }

    fn has_passing_user(&self, volume: &str) -> bool {
        self.assignments().into_iter().any(|task| {
            is_user(&task, volume) && has_entry(&self.start_gate.passing, |id: &TaskId| *id == task.id)
        })
    }
}
