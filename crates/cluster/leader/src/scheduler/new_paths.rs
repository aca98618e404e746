//! Places only one task with a host path that no node has looked at yet.
//!
//! Tasks that share a directory belong on one node, and those that share a file or a network file system are
//! better spread. Only a node can tell these apart. It does so when it has prepared the first task, so the
//! others wait for that.

use super::{cluster_view::ClusterView, group::Group};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    expand::has_placeholder,
    planted_bugs::{self, Bug},
};
use wharf_replicated::state::host_paths::PathKind;

/// Stacks and paths that have got their first task in this call of the scheduler.
pub(super) type NewPaths = BTreeSet<(Arc<str>, String)>;

/// Returns whether the paths of other tasks can decide where the tasks of a group run.
fn follows_paths(group: &Group<'_>) -> bool {
    !group.service.is_run() && !group.service.spec.mode.is_global()
}

/// Returns a path of the group whose report its tasks have to wait for.
pub(super) fn find_unreported<'a>(group: &Group<'a>, view: &ClusterView<'_>) -> Option<&'a str> {
    if !follows_paths(group) {
        return None;
    }
    let (stack, container) = (&group.service.name.stack, &group.template.container);
    let is_awaited = |source: &&str| match view.find_path_kind(stack, source) {
        _ if planted_bugs::is_active(Bug::PathAwaitedInVain) => true,
        None => view.new_paths.contains(&(stack.clone(), (*source).to_owned())),
        Some(kind) => kind == PathKind::Awaited,
    };
    let sources = container.data_directories().chain(container.list_read_directories());
    sources.filter(|source| !has_placeholder(source)).find(is_awaited)
}

/// Records that a task of the group was placed. Returns true if it is the first one with one of its paths.
pub(super) fn add_task(group: &Group<'_>, view: &mut ClusterView<'_>) -> bool {
    let stack = &group.service.name.stack;
    let mut is_first = false;
    for source in group.template.container.data_directories().filter(|source| !has_placeholder(source)) {
        if follows_paths(group) && view.find_path_kind(stack, source).is_none() {
            view.new_paths.insert((stack.clone(), source.to_owned()));
            is_first = true;
        }
    }
    is_first
}
