//! Finds problems of mounted paths that should be on one node, but exist on several (they are *split*), so
//! that containers on different nodes see different data.

use std::time::Duration;

use super::examiner::Examination;
use crate::access::views::convert_volume;
use wharf_cluster::{
    ids::Timestamp,
    model::{Binding, Service, Task, Volume},
    state::State,
};
use wharf_problems::{describe_split_path, find_conflict_problem, find_split_problem};

/// Time between two examinations of such a problem. A change of another object can end it.
const INTERVAL: Duration = Duration::from_secs(5);

/// Returns the volumes that bind a task to a node, each with the name of that node. Volumes that cannot be
/// moved come first.
pub(super) fn list_volume_homes<'a>(state: &'a State, task: &Task) -> Vec<(&'a str, &'a str)> {
    let names = state.volumes_of(task);
    let mut volumes = Vec::from_iter(names.iter().filter_map(|name| state.volume(name)));
    volumes.retain(|volume| volume.nodes.len() == 1 && !volume.is_shared() && volume.csi.is_none());
    volumes.sort_by(|first, second| {
        (first.spec.is_directory(), &first.name).cmp(&(second.spec.is_directory(), &second.name))
    });
    volumes.dedup_by(|first, second| first.name == second.name);
    let homes = volumes.into_iter();
    homes
        .filter_map(|volume| Some((&*volume.name, state.node(*volume.nodes.keys().next()?)?.name.as_str())))
        .collect()
}

impl Examination {
    /// Adds the problems of a volume that is a path of a project.
    pub(super) fn with_directory(mut self, state: &State, volume: &Volume, now: Timestamp) -> Self {
        if volume.removing {
            return self;
        }
        let Some(binding) = volume.find_binding() else { return self };
        let nodes = volume.nodes.len() + state.nodes_with_copies(volume).count();
        // During a move, both nodes have the data for a moment.
        let is_split = nodes > 1 && binding != Binding::PerNode && volume.moving.is_none();
        if state.find_declaring_stack(volume).is_some()
            && (is_split || !state.list_conflicts(volume).is_empty())
        {
            let view = convert_volume(state, volume);
            if is_split {
                self.problems.extend(find_split_problem(&view));
            }
            self.problems.extend(find_conflict_problem(&view));
            self.repeat_soon(now);
        }
        self
    }

    /// Adds the problem of a service whose absolute path is on another node for another service.
    pub(super) fn with_shared_paths(mut self, state: &State, service: &Service, now: Timestamp) -> Self {
        if let Some(split) = state.find_split_path(service) {
            self.problems.push(describe_split_path(&split, &state.node_name(split.node)));
            self.repeat_soon(now);
        }
        self
    }

    fn repeat_soon(&mut self, now: Timestamp) {
        self.repeat_by(now.plus(INTERVAL));
    }
}
