//! Keeps services of a stack on one node if they bind-mount the same absolute path.
//!
//! If `app` writes to `/srv/media` and `web` mounts `/srv/media/public`, both mean the same files, so `web`
//! has to run on the node of `app`. The state records each written path as a *directory* of a slot, with its
//! node. A `DirectoryKey` names it: service, slot and path (`source`). Two paths *overlap* if they are equal,
//! or one contains the other.
//!
//! * `SharedPaths` is the placement filter.
//! * `State::find_split_path` finds services that already run apart from their data.
//!
//! Both exist from feature level 7 on.

use super::{Candidate, Reason, check_placement_rules};
use crate::{
    directories::list_outer_paths,
    ids::NodeId,
    level::Level,
    model::{DirectoryEvidence, DirectoryKey, Node, Service, Slot, SlotDirectory, expand::has_placeholder},
    planted_bugs::{self, Bug},
    state::State,
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

/// Directories of one service with one path.
type DirectoriesByNode = BTreeMap<NodeId, Arc<SlotDirectory>>;
/// Directories with one path, by the name of their service.
type Users = BTreeMap<Arc<str>, DirectoriesByNode>;
/// Directories of a stack, by their path.
type StackPaths = BTreeMap<Arc<str>, Users>;

/// Directories in the state, and the directories that the placements accepted so far will add.
#[derive(Clone, Debug)]
pub(super) struct SharedPaths<'a> {
    state: &'a State,
    /// Stacks are added when a task needs them.
    stacks: RefCell<BTreeMap<Arc<str>, StackPaths>>,
}

impl<'a> SharedPaths<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        SharedPaths { state, stacks: RefCell::default() }
    }

    /// Rejects `node` if another service of the stack has a directory that overlaps a path of `candidate`,
    /// but only on other nodes. This applies to the paths that the task only reads, and to written paths for
    /// which its slot has no directory yet.
    pub(super) fn check(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        let state = self.state;
        for key in self.list_new_keys(candidate).into_iter().chain(self.list_read_keys(candidate)) {
            let elsewhere = self
                .use_paths(&key, |paths| find_directory_elsewhere(state, paths, &key, candidate, node.id));
            if let Some(directory) = elsewhere {
                return Err(state.describe_directory(&directory, node));
            }
        }
        Ok(())
    }

    /// Records that `candidate` is placed on `node`.
    pub(super) fn add_placement(&mut self, candidate: Candidate<'_>, node: NodeId) {
        for key in self.list_new_keys(candidate) {
            let node_name = self.state.node_name(node).into();
            let directory =
                SlotDirectory { key: key.clone(), node, node_name, evidence: DirectoryEvidence::Placed };
            self.use_paths(&key, |paths| {
                add_user(paths.entry(key.source.clone()).or_default(), Arc::new(directory));
            });
        }
    }

    /// Returns the paths that `candidate` writes, and for which its slot has no directory yet.
    fn list_new_keys(&self, candidate: Candidate<'_>) -> Vec<DirectoryKey> {
        let state = self.state;
        let has_directories = candidate.template.container.data_directories().next().is_some();
        // Tests activate the planted bug to prove that the simulation detects it.
        if !has_directories
            || state.level() < Level::SHARED_PATHS
            || planted_bugs::is_active(Bug::DirectoriesIgnored)
        {
            return Vec::new();
        }
        let mut keys = state.data_directories(candidate);
        keys.retain(|key| state.directory(key).is_none() && !has_placeholder(&key.source));
        keys
    }

    /// Returns the paths that a replica only reads. They never become its directories. Global services and
    /// single containers (runs) are not constrained by what they read.
    fn list_read_keys(&self, candidate: Candidate<'_>) -> Vec<DirectoryKey> {
        let Slot::Replica(slot) = candidate.slot else { return Vec::new() };
        if self.state.level() < Level::SHARED_PATHS {
            return Vec::new();
        }
        let sources = candidate.template.container.list_read_directories();
        let keys = sources.filter(|source| !has_placeholder(source)).filter_map(|source| {
            let service = self.state.service(candidate.service).filter(|service| !service.is_run())?;
            Some(DirectoryKey { service: service.name.clone(), slot, source: source.into() })
        });
        keys.collect()
    }

    /// Calls `work` with the directories of the stack of `key`, which are read from the state on first use.
    fn use_paths<T>(&self, key: &DirectoryKey, work: impl FnOnce(&mut StackPaths) -> T) -> T {
        let mut stacks = self.stacks.borrow_mut();
        let paths = stacks.entry(key.service.stack.clone()).or_insert_with(|| {
            let mut paths = StackPaths::new();
            let keys = self.state.directories_of_stack(&key.service.stack);
            for directory in keys.filter_map(|key| self.state.directory(key)) {
                add_user(paths.entry(directory.key.source.clone()).or_default(), directory.clone());
            }
            paths
        });
        work(paths)
    }
}

/// Returns a directory of another service that overlaps the path of `key`, and whose node the candidate could
/// go to instead. Returns `None` if `node` itself has an overlapping directory.
fn find_directory_elsewhere(
    state: &State,
    paths: &StackPaths,
    key: &DirectoryKey,
    candidate: Candidate<'_>,
    node: NodeId,
) -> Option<Arc<SlotDirectory>> {
    if list_other_services(paths, &key.source, &key.service.service).any(|nodes| nodes.contains_key(&node)) {
        return None;
    }
    let mut directories =
        list_other_services(paths, &key.source, &key.service.service).flat_map(BTreeMap::values);
    directories.find(|other| could_join(state, candidate, other.node)).cloned()
}

/// Returns the directories that overlap `path`, for each service other than `own_service`.
fn list_other_services<'a>(
    paths: &'a StackPaths,
    path: &'a str,
    own_service: &'a str,
) -> impl Iterator<Item = &'a DirectoriesByNode> {
    let users = list_overlapping(paths, path).flatten();
    users.filter(move |(service, _)| ***service != *own_service).map(|(_, nodes)| nodes)
}

/// Returns the users of a path, and the users of the paths around and within it.
fn list_overlapping<'a>(paths: &'a StackPaths, path: &'a str) -> impl Iterator<Item = &'a Users> {
    // Paths that begin with `path` follow it in the sorted map. The slash tells `/srv/a/b` from `/srv/ab`.
    let longer = paths.range::<str, _>((Bound::Excluded(path), Bound::Unbounded));
    let inner = longer.map_while(move |(other, users)| Some((other.strip_prefix(path)?, users)));
    let inner = inner.filter(|(rest, _)| rest.starts_with('/')).map(|(_, users)| users);
    list_outer_paths(path).filter_map(|path| paths.get(path)).chain(inner)
}

fn add_user(users: &mut Users, directory: Arc<SlotDirectory>) {
    users
        .entry(directory.key.service.service.clone())
        .or_default()
        .entry(directory.node)
        .or_insert(directory);
}

/// Returns whether the placement rules of a task would let it run on `node`, where another service has the
/// path. If they keep it away, the user intends separate data, as for two database servers with the same
/// path.
fn could_join(state: &State, candidate: Candidate<'_>, node: NodeId) -> bool {
    state.service(candidate.service).is_some_and(|service| !state.has_affinities(service))
        && state.node(node).is_none_or(|node| check_placement_rules(candidate, node).is_ok())
}

/// Task whose absolute path has data of another service on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitPath<'a> {
    /// Slot and path of the task.
    pub key: DirectoryKey,
    /// Node on which it uses the path.
    pub node: NodeId,
    /// False if it only reads, so that it has no data there.
    pub is_writer: bool,
    /// Directory of the other service.
    pub other: &'a SlotDirectory,
}

impl State {
    /// Returns a path that a service mounts, while another service of its stack writes to an overlapping path
    /// only on other nodes. The service then does not see these files.
    #[must_use]
    pub fn find_split_path(&self, service: &Service) -> Option<SplitPath<'_>> {
        let container = &service.spec.template.container;
        // Each path that the service mounts, and whether it writes there.
        let written = container.data_directories().map(|source| (source, true));
        let sources = written.chain(container.list_read_directories().map(|source| (source, false)));
        let sources: BTreeSet<(&str, bool)> =
            sources.filter(|(source, _)| !has_placeholder(source)).collect();
        if sources.is_empty() || service.removing || service.is_run() || self.level() < Level::SHARED_PATHS {
            return None;
        }
        let paths = self.list_written_paths(&service.name.stack);
        sources.into_iter().find_map(|(source, is_writer)| {
            if is_writer {
                // Each replica of a writer has its own data, so it suffices if one of them is with the other
                // service.
                let directories = paths.get(source)?.get(&service.name.service)?;
                let slots_by_node =
                    directories.iter().map(|(node, directory)| (*node, directory.key.slot)).collect();
                return self.find_writer_apart(&paths, service, source, is_writer, &slots_by_node);
            }
            // Without a writer, the tasks need not be examined.
            list_overlapping(&paths, source).next()?;
            // Every reader needs the files, so each is checked alone.
            let mut readers = self.tasks_of(service.id).filter(|task| task.is_wanted() && !task.is_final());
            readers.find_map(|task| {
                let Slot::Replica(slot) = task.slot else { return None };
                self.find_writer_apart(
                    &paths,
                    service,
                    source,
                    is_writer,
                    &BTreeMap::from([(task.node?, slot)]),
                )
            })
        })
    }

    /// Finds another service that writes to a path which overlaps `source`, but on none of the nodes in
    /// `slots_by_node`. These are nodes on which `service` uses `source`, each with a slot that runs there.
    fn find_writer_apart(
        &self,
        paths: &StackPaths,
        service: &Service,
        source: &str,
        is_writer: bool,
        slots_by_node: &BTreeMap<NodeId, u32>,
    ) -> Option<SplitPath<'_>> {
        let (node, slot) = slots_by_node.first_key_value()?;
        // The placement rules are the same for all replicas, so any slot will do.
        let candidate =
            Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) };
        let apart = list_other_services(paths, source, &service.name.service)
            .filter(|nodes| !nodes.keys().any(|node| slots_by_node.contains_key(node)));
        let other = apart.flat_map(BTreeMap::values).find(|other| could_join(self, candidate, other.node))?;
        let key = DirectoryKey { service: service.name.clone(), slot: *slot, source: source.into() };
        Some(SplitPath { key, node: *node, is_writer, other: self.directory(&other.key)? })
    }

    /// Returns the directories that the services of a stack still mount, and that a node has confirmed to be
    /// on its own disk.
    fn list_written_paths(&self, stack: &str) -> StackPaths {
        let mut paths = StackPaths::new();
        for directory in self.directories_of_stack(stack).filter_map(|key| self.directory(key)) {
            let is_used = self.service_named(&directory.key.service).is_some_and(|user| {
                user.spec.template.container.data_directories().any(|source| *source == *directory.key.source)
            });
            if is_used && directory.evidence == DirectoryEvidence::Confirmed {
                add_user(paths.entry(directory.key.source.clone()).or_default(), directory.clone());
            }
        }
        paths
    }
}
