//! Decides which host paths get the default backups.
//!
//! The leader has the node of each path measure it. A small one gets a *stand-in*: a volume of its stack
//! with `o: bind` that no file declares. So it has the backups, restores and permits of such a volume, while
//! the services keep their bind mounts.

use super::{
    Coverage, Omission, assess_coverage, find_backup_policy,
    older_backups::{covers_unwritten_paths, list_path_homes},
};
use crate::{
    access::{Privilege, is_permitted, to_backup_privilege},
    state::State,
};
use std::{collections::BTreeSet, path::Path, sync::Arc};
use wharf_model::{
    BackupPolicy, DataId, DataRecord, DirectoryEvidence, PREVIEW_MARK, Service, ServiceName, Volume,
    expand::has_placeholder, ids::NodeId,
};

/// Largest number of characters of a path in the name of its stand-in.
const MAX_NAMED_LENGTH: usize = 80;

/// Host path that the services of a stack write on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenPath {
    /// Name of the stack.
    pub stack: Arc<str>,
    /// Normalized path.
    pub path: Arc<str>,
    /// Node with the files.
    pub node: NodeId,
}

/// Returns the name of a stand-in, such as `shop_path.srv.db`. It is stored, so it must never change.
#[must_use]
pub fn name_stand_in(stack: &str, path: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let readable: String =
        path.chars().take(MAX_NAMED_LENGTH).map(|c| if is_plain(c) { c } else { '.' }).collect();
    if path.len() <= MAX_NAMED_LENGTH && path.chars().all(|c| is_plain(c) || c == '/') {
        return format!("{stack}_path{readable}");
    }
    // FNV-1a tells the paths apart. No plain path gives two dots in a row.
    let hash = path.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{stack}_path{readable}..{hash:016x}")
}

/// Returns the stack of a host path whose stand-in has the name `name`, if no volume of that name leads to
/// the path. A restore into a mere namesake would leave the path as it is.
#[must_use]
pub fn find_stack_without_stand_in(state: &State, name: &str) -> Option<Arc<str>> {
    // A volume that a stack declares is meant to be another one.
    let is_meant = |volume: &Arc<Volume>| {
        volume.spec.find_node_path().is_some() || (volume.stack.is_some() && !volume.found)
    };
    if state.volume(name).is_some_and(is_meant) {
        return None;
    }
    for (data, record) in state.list_data() {
        let DataId::Path(path) = data else { continue };
        let mut stacks = record.list_writers().iter().map(|writer| &writer.service.stack);
        if let Some(stack) = stacks.find(|stack| name_stand_in(stack, &path) == name) {
            return Some(Arc::clone(stack));
        }
    }
    for service in state.services() {
        let stack = &service.name.stack;
        for path in service.spec.template.container.list_writable_directories() {
            if name_stand_in(stack, path) == name {
                return Some(Arc::clone(stack));
            }
        }
    }
    None
}

/// Returns the paths that get the default backups if their nodes find them small, the outer ones first.
#[must_use]
pub fn list_paths_to_measure(state: &State) -> Vec<WrittenPath> {
    let mut paths = Vec::new();
    for usage in list_usages(state) {
        if let Ok(node) = usage.find_node(state) {
            paths.push(WrittenPath { stack: usage.stack, path: usage.path, node });
        }
    }
    paths
}

/// Returns the paths that the default backups leave out, each with a user and the reason. A stand-in speaks
/// for itself.
pub(crate) fn list_omitted_paths(state: &State) -> Vec<(Arc<str>, &Service, Omission)> {
    let usages = list_usages(state);
    let mut omitted = list_unwritten_mounts(state, &usages);
    for usage in usages {
        if usage.stand_in.is_some_and(|volume| assess_coverage(state, volume) != Coverage::Unconcerned) {
            continue;
        }
        let omission = match usage.find_node(state) {
            Ok(node) => usage.record.find_backup_omission(node).map(|_| Omission::Measured(node)),
            Err(omission) => Some(omission),
        };
        if let Some((writer, omission)) = usage.writers.first().zip(omission) {
            omitted.push((usage.path.clone(), *writer, omission));
        }
    }
    omitted
}

/// Returns the mounted paths that tie no slot to a node, so that no node measures them. Global services are
/// left out, because they read what belongs to each node.
fn list_unwritten_mounts<'a>(
    state: &'a State,
    usages: &[Usage<'_>],
) -> Vec<(Arc<str>, &'a Service, Omission)> {
    let mut omitted = Vec::new();
    if state.find_default_backups().is_none() || !covers_unwritten_paths(state) {
        return omitted;
    }
    let saved = list_saved_directories(state);
    let is_known = |path: &str| {
        let of_volumes = saved.iter().filter_map(|volume| volume.spec.find_node_path());
        of_volumes
            .chain(usages.iter().map(|usage| &*usage.path))
            .any(|outer| Path::new(path).starts_with(outer))
    };
    for service in state.services() {
        let container = &service.spec.template.container;
        let has_paths =
            container.data_directories().chain(container.list_read_directories()).next().is_some();
        if !has_paths || service.removing || service.is_run() || service.spec.mode.is_global() {
            continue;
        }
        let mut present =
            state.tasks_of(service.id).filter(|task| task.template_version == service.template_version);
        let Some(task) = present.find(|task| task.status.has_started()) else { continue };
        for mount in state.list_task_data(task) {
            let DataId::Path(path) = mount.data else { continue };
            let may_get_usage = mount.is_writable
                && (has_varying_path(service)
                    || !state.list_path_homes(&service.name.stack, &path).is_empty());
            if !may_get_usage && !is_known(&path) {
                omitted.push((path, &**service, Omission::Unwritten));
            }
        }
    }
    omitted
}

/// Returns the volumes with backups that mount a directory of a node.
fn list_saved_directories(state: &State) -> Vec<&Arc<Volume>> {
    let is_saved = |volume: &&Arc<Volume>| {
        volume.spec.find_node_path().is_some() && find_backup_policy(state, volume).is_some()
    };
    state.volumes().filter(is_saved).collect()
}

/// Returns the services that have written a path, the latest first, each with its node. For an unwritten
/// directory, these are the services that could write it: a person may have put files there.
fn list_path_users<'a>(
    state: &'a State,
    path: &str,
    record: &'a DataRecord,
) -> Vec<(&'a ServiceName, NodeId)> {
    if record.is_written() {
        let writers = record.list_writers().iter().rev().filter(|writer| !writer.is_run());
        return writers.map(|writer| (&writer.service, writer.node)).collect();
    }
    if !covers_unwritten_paths(state) {
        return Vec::new();
    }
    let directories = state.list_directories_at(path).filter_map(|found| state.directory(&found.key));
    let confirmed = directories.filter(|found| found.evidence == DirectoryEvidence::Confirmed);
    confirmed.map(|found| (&found.key.service, found.node)).collect()
}

/// Returns the services of a stack that mount exactly this path for writing.
pub(super) fn list_path_writers<'a>(state: &'a State, stack: &str, path: &str) -> Vec<&'a Arc<Service>> {
    let is_writer = |service: &&Arc<Service>| {
        let mut sources = service.spec.template.container.list_writable_directories();
        !service.removing && sources.any(|source| Path::new(source) == Path::new(path))
    };
    state.services_of(stack).filter(is_writer).collect()
}

/// Use of a writable path by one stack.
struct Usage<'a> {
    stack: Arc<str>,
    path: Arc<str>,
    record: &'a DataRecord,
    writers: Vec<&'a Service>,
    stand_in: Option<&'a Volume>,
}

/// Returns the paths that services can write, unless the backups of another volume contain them.
fn list_usages(state: &State) -> Vec<Usage<'_>> {
    let mut usages = Vec::new();
    if state.find_default_backups().is_none() {
        return usages;
    }
    let saved = list_saved_directories(state);
    for (data, record) in state.list_data() {
        let DataId::Path(path) = data else { continue };
        let mut stacks = BTreeSet::new();
        for (service, node) in list_path_users(state, &path, record) {
            let stack = &service.stack;
            if stack.contains(PREVIEW_MARK) || stacks.contains(stack) {
                continue;
            }
            let mut writers = list_path_writers(state, stack, &path);
            if writers.is_empty() {
                writers.extend(state.service_named(service).filter(|own| has_varying_path(own)));
            }
            let stand_in = state.volume(&name_stand_in(stack, &path)).map(|volume| &**volume);
            let stand_in = stand_in.filter(|volume| volume.find_represented_path() == Some(&*path));
            let contains_path = |volume: &&Arc<Volume>| {
                volume.spec.find_node_path().is_some_and(|outer| Path::new(&*path).starts_with(outer))
                    && volume.data.is_on(node)
                    && (!volume.backups.is_stand_in || volume.stack.as_ref() == Some(stack))
            };
            if writers.is_empty() || (stand_in.is_none() && saved.iter().any(contains_path)) {
                continue;
            }
            stacks.insert(stack);
            let writers = writers.into_iter().map(|service| &**service).collect();
            usages.push(Usage { stack: stack.clone(), path: path.clone(), record, writers, stand_in });
        }
    }
    usages
}

fn has_varying_path(service: &Service) -> bool {
    service.spec.template.container.data_directories().any(has_placeholder)
}

impl Usage<'_> {
    /// Returns the node that has to measure the path, or why no size would give it backups.
    fn find_node(&self, state: &State) -> Result<NodeId, Omission> {
        let homes = list_path_homes(state, &self.stack, &self.path);
        if homes.len() > 1 {
            return Err(Omission::SeveralNodes);
        }
        let id = *homes.first().ok_or(Omission::NoHome)?;
        // The data of a node that has left the cluster is a problem of its own.
        let node = state.node(id).ok_or(Omission::NoHome)?;
        let is_allowed = self.stand_in.is_some_and(|volume| volume.backups.is_chosen_by_admin)
            || self.writers.iter().any(|service| service.spec.author.is_admin());
        let lacks = |privilege: Privilege| !is_allowed && !is_permitted(state, &self.stack, &privilege);
        let namesake = state.volume(&name_stand_in(&self.stack, &self.path));
        if !state.is_trusted(node) {
            Err(Omission::Untrusted(id))
        } else if lacks(to_backup_privilege(&BackupPolicy::default())) {
            Err(Omission::RepositoryPermit)
        } else if lacks(Privilege::new("bind", &*self.path)) {
            Err(Omission::PathPermit)
        } else if !node.description.keeps_points {
            Err(Omission::OldAgent(id))
        } else if self.stand_in.is_none() && namesake.is_some_and(|volume| !volume.found) {
            Err(Omission::NameTaken)
        } else {
            Ok(id)
        }
    }
}
