//! Keeps the releases of a removed stack for as long as its data stays. Its restore points need them, and the
//! next stack of that name continues them, so that a new image after `wharf down` is an update like any
//! other.

use super::{State, projects, releases::settle};
use crate::model::{POINT_LIFETIME, PointStep, Stack};
use imbl::OrdMap;
use std::sync::Arc;

impl State {
    /// Returns the stacks that can have restore points: the present ones, and the removed ones.
    pub fn list_point_owners(&self) -> impl Iterator<Item = &Arc<Stack>> {
        self.stacks.values().chain(self.removed_stacks.values())
    }

    /// Returns the stack with this name, or its record if it is removed.
    #[must_use]
    pub fn find_point_owner(&self, name: &str) -> Option<&Arc<Stack>> {
        self.stack(name).or_else(|| self.removed_stacks.get(name))
    }

    /// Returns the map that has the stack with this name, or else that of the removed stacks.
    pub(super) fn find_stack_records(&mut self, name: &str) -> &mut OrdMap<Arc<str>, Arc<Stack>> {
        if self.stacks.contains_key(name) { &mut self.stacks } else { &mut self.removed_stacks }
    }

    /// Returns the number of the next release of a stack, which need not exist.
    pub(crate) fn find_next_release(&self, name: &str) -> u64 {
        self.stack(name).or_else(|| self.find_continued_stack(name)).map_or(0, |stack| stack.version) + 1
    }

    /// Returns the removed stack whose releases a new stack of this name continues.
    pub(crate) fn find_continued_stack(&self, name: &str) -> Option<&Arc<Stack>> {
        self.removed_stacks.get(name).filter(|_| self.list_data_written_by(name).next().is_some())
    }

    /// Returns the stacks that were removed so recently that registries keep their images for a return.
    pub(super) fn list_recently_removed_stacks(&self) -> impl Iterator<Item = &Arc<Stack>> {
        self.removed_stacks.values().filter(|stack| stack.updated.plus(POINT_LIFETIME) > self.now)
    }
}

/// Keeps a stack that has just been removed, if a release has recorded that.
pub(super) fn keep(state: &mut State, mut stack: Arc<Stack>) {
    forget_those_without_data(state);
    if !stack.is_removed() {
        return;
    }
    let record = Arc::make_mut(&mut stack);
    record.version += 1;
    record.updated = state.now;
    record.volumes.clear();
    record.failed_build = None;
    for release in &mut record.releases {
        let step = match release.point.as_deref() {
            Some(point) if point.holds_versions() => PointStep::Cancelled,
            Some(point) if point.is_in_progress() => PointStep::Open,
            _ => continue,
        };
        let release = Arc::make_mut(release);
        if let Some(point) = release.point.as_mut().map(Arc::make_mut) {
            (point.step, point.since) = (step, state.now);
        }
        if release.is_watched() {
            settle(release, state.now);
        }
    }
    state.removed_stacks.insert(stack.name.as_str().into(), stack);
}

/// Forgets the removed stacks whose data is gone.
pub(super) fn forget_those_without_data(state: &mut State) {
    // The last tasks of a stack may report its first write.
    let is_void = |name: &&Arc<str>| {
        state.find_continued_stack(name).is_none() && state.removing_services_in(name).next().is_none()
    };
    for name in Vec::from_iter(state.removed_stacks.keys().filter(is_void).cloned()) {
        state.removed_stacks.remove(&name);
        projects::delete_unused(state, &name);
    }
}
