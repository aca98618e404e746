//! Decides which tasks match the current template of their service, so that an update need not replace them.
//! A change of the placement rules alone replaces no task whose node still meets them.

use crate::state::{Candidate, State, check_placement_rules};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Service, Task,
    ids::{NodeId, TaskId},
};

/// Tasks of a service that match its current template.
#[derive(Clone, Debug)]
pub struct CurrentTasks<'a> {
    state: &'a State,
    service: &'a Service,
    /// Template versions that differ from the current one at most in their placement rules, including the
    /// current one.
    equivalent_versions: BTreeSet<u64>,
    /// Tasks of older versions that exceed the number that is now allowed per node.
    excess: BTreeSet<TaskId>,
}

impl<'a> CurrentTasks<'a> {
    /// Finds the tasks that match the current template of `service`.
    #[must_use]
    pub fn new(state: &'a State, service: &'a Service) -> Self {
        let versions = service.templates.keys().copied();
        let is_equivalent =
            |version: &u64| service.has_equivalent_templates(*version, service.template_version);
        let equivalent_versions = versions.filter(is_equivalent).collect();
        let mut current = CurrentTasks { state, service, equivalent_versions, excess: BTreeSet::new() };
        current.excess = current.find_excess();
        current
    }

    /// Returns whether a template version differs from the current one at most in its placement rules. This
    /// ignores the nodes of its tasks, which [`CurrentTasks::contains`] checks too.
    #[must_use]
    pub fn is_equivalent_version(&self, version: u64) -> bool {
        version == self.service.template_version || self.equivalent_versions.contains(&version)
    }

    /// Returns whether a task matches the current template and its node meets the placement rules.
    #[must_use]
    pub fn contains(&self, task: &Task) -> bool {
        let version = self.service.template_version;
        // Never `None`: the state always contains the current template.
        let Some(template) = self.service.templates.get(&version) else {
            return task.template_version == version;
        };
        if !self.is_equivalent_version(task.template_version) || self.excess.contains(&task.id) {
            return false;
        }
        let candidate = Candidate { template: &template.spec, service: self.service.id, slot: task.slot };
        match task.node.and_then(|node| self.state.node(node)) {
            Some(node) => check_placement_rules(candidate, node).is_ok() && !self.state.breaks_affinity(task),
            // The task has no node yet. The scheduler will choose one by the placement rules of the task's
            // own version, which may be outdated. So only a task of the current version matches.
            None => task.template_version == version,
        }
    }

    /// Finds the tasks of older versions that exceed the current `max_replicas_per_node`, which an update may
    /// have lowered. On each node, tasks of the current version are counted first, then those in the lowest
    /// slots, which `tasks_of` returns first.
    fn find_excess(&self) -> BTreeSet<TaskId> {
        let version = self.service.template_version;
        let max_per_node = self.service.spec.template.placement.max_replicas_per_node as usize;
        // 0 means unlimited. If only the current version is equivalent, no older task matches anyway.
        if max_per_node == 0 || self.equivalent_versions.len() < 2 {
            return BTreeSet::new();
        }
        let tasks = self.state.tasks_of(self.service.id).filter(|task| task.is_wanted());
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        let (newest, older): (Vec<_>, Vec<_>) = tasks.partition(|task| task.template_version == version);
        let mut excess = BTreeSet::new();
        for task in newest.into_iter().chain(older) {
            let Some(node) = task.node else { continue };
            let count = counts.entry(node).or_default();
            *count += 1;
            if *count > max_per_node && task.template_version != version {
                excess.insert(task.id);
            }
        }
        excess
    }
}
