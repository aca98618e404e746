//! Finds the problems of mounted paths:
//!
//! * A path is *split* if it should be on one node, but exists on several. Containers on different nodes then
//!   see different data.
//! * A path has a *conflict* if the project's new version of a file was not written, because a container has
//!   changed that file.

use std::time::Duration;

use super::examiner::Examination;
use crate::access::views::convert_volume;
use wharf_model::{Binding, Service, Volume, ids::Timestamp};
use wharf_problems::{
    describe_hidden_volume, describe_split_path, describe_superseded_data, find_conflict_problem,
    find_split_problem,
};
use wharf_replicated::{directories::list_unshared_volumes, state::State};

/// Time between two examinations of such a problem. It is polled, because a change of another object can end
/// it.
const INTERVAL: Duration = Duration::from_secs(5);

impl Examination {
    /// Adds the split and conflict problems of a volume, if it holds a relative path of a Compose project,
    /// such as `./data`, or superseded data of an image's `VOLUME`.
    pub(super) fn with_directory(mut self, state: &State, volume: &Volume, now: Timestamp) -> Self {
        if volume.removing {
            return self;
        }
        if let Some((used, mount)) = state.find_superseding_volume(volume)
            && let Some(node) = state.nodes_with_copies(volume).next()
        {
            self.problems.push(describe_superseded_data(&volume.name, &node.name, used, mount));
            self.repeat_soon(now);
        }
        // Only the volumes of such paths have a binding, which tells when they are assigned to a node.
        let Some(binding) = volume.find_binding() else { return self };
        let nodes_with_data = volume.data.count_homes() + state.nodes_with_copies(volume).count();
        // Data on several nodes is expected in two cases: `PerNode` volumes have it by design, and during a
        // move both nodes have it.
        let is_split = nodes_with_data > 1 && binding != Binding::PerNode && volume.moving.is_none();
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

    /// Adds a problem if the service mounts an absolute path to which another service of its stack writes on
    /// a different node, or if its rollback hides the data of a relative path.
    pub(super) fn with_shared_paths(mut self, state: &State, service: &Service, now: Timestamp) -> Self {
        if let Some(split) = state.find_split_path(service) {
            self.problems.push(describe_split_path(&split, &state.node_name(split.node)));
            self.repeat_soon(now);
            // Both problems have the same id.
            return self;
        }
        let hidden = list_unshared_volumes(state, service);
        let written =
            hidden.iter().find(|(volume, _)| state.nodes_with_volume_data(&volume.name).next().is_some());
        if let Some((volume, reader)) = written {
            self.problems.push(describe_hidden_volume(&service.name, &reader.name, &volume.name));
        }
        // The first write may still come.
        if !hidden.is_empty() {
            self.repeat_soon(now);
        }
        self
    }

    fn repeat_soon(&mut self, now: Timestamp) {
        self.repeat_by(now.plus(INTERVAL));
    }
}
