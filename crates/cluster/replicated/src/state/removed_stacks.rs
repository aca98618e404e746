//! Keeps the releases of a removed stack for as long as its data stays. Its restore points need them, and the
//! next stack of that name continues them, so that a new image after `wharf down` is an update like any
//! other.
//!
//! Without data, the record is *shortened*: it has version 0, and only the release of the removal. That tells
//! the next apply which files, variables and protections it leaves out.

use super::{State, projects, releases::settle};
use imbl::OrdMap;
use std::sync::Arc;
use wharf_model::{POINT_LIFETIME, PointStep, Release, Stack};

/// Largest number of shortened records. The oldest one goes first.
const MAX_SHORTENED: usize = 100;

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
        let record = self.removed_stacks.get(name).filter(|record| !is_shortened(record))?;
        self.list_data_written_by(name).next().map(|_| record)
    }

    /// Returns the release that has removed a stack, if that is remembered.
    pub(super) fn find_removal(&self, name: &str) -> Option<&Release> {
        self.removed_stacks.get(name)?.releases.last().map(Arc::as_ref)
    }

    /// Returns the stacks that were removed so recently that registries keep their images for a return.
    pub(super) fn list_recently_removed_stacks(&self) -> impl Iterator<Item = &Arc<Stack>> {
        self.removed_stacks.values().filter(|stack| stack.updated.plus(POINT_LIFETIME) > self.now)
    }
}

/// Keeps a stack that has just been removed, if a release has recorded that.
pub(super) fn keep(state: &mut State, mut stack: Arc<Stack>) {
    shorten_those_without_data(state);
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
    let name = Arc::<str>::from(stack.name.as_str());
    state.removed_stacks.insert(name.clone(), stack);
    let may_write = state.removing_services_in(&name).any(|own| own.writes_data(own.template_version));
    if !may_write && state.find_continued_stack(&name).is_none() {
        shorten(state, &name);
    }
}

/// Shortens the records of the removed stacks whose data is gone.
pub(super) fn shorten_those_without_data(state: &mut State) {
    // The last tasks of a stack may report its first write.
    let is_void = |name: &Arc<str>| {
        state.find_continued_stack(name).is_none() && state.removing_services_in(name).next().is_none()
    };
    let void = state.removed_stacks.iter().filter(|(name, record)| !is_shortened(record) && is_void(name));
    for name in Vec::from_iter(void.map(|(name, _)| name.clone())) {
        shorten(state, &name);
        projects::delete_unused(state, &name);
    }
}

fn is_shortened(record: &Stack) -> bool {
    record.version == 0
}

/// Shortens the record of a stack. Without a project, nothing can be left out, so the record is forgotten.
fn shorten(state: &mut State, name: &Arc<str>) {
    let Some(mut stack) = state.removed_stacks.remove(name) else { return };
    let removal = stack.releases.last().filter(|last| !last.earlier_project.is_empty());
    let Some(removal) = removal.cloned() else { return };
    let record = Arc::make_mut(&mut stack);
    record.version = 0;
    record.releases = std::iter::once(removal).collect();

    let others = || state.removed_stacks.iter().filter(|(_, other)| is_shortened(other));
    let oldest =
        others().min_by_key(|(_, other)| other.updated).filter(|_| others().count() >= MAX_SHORTENED);
    if let Some(oldest) = oldest.map(|(oldest, _)| oldest.clone()) {
        state.removed_stacks.remove(&oldest);
        projects::delete_unused(state, &oldest);
    }
    state.removed_stacks.insert(name.clone(), stack);
}
