//! Places a task where the data of its absolute paths is, if its slot has no directory for them yet.
//!
//! The state records each written path as a *directory* of a slot, with its node. A `DirectoryKey` names it:
//! service, slot and path (`source`). Two paths *overlap* if they are equal, or one contains the other. A
//! task goes to the first of these that its placement rules allow:
//!
//! 1. the other services of its stack that write an overlapping path. If `app` writes to `/srv/media` and
//!    `web` mounts `/srv/media/public`, both mean the same files
//! 2. the data that the same slot has left under another name of service or stack
//! 3. the other replicas of its service, or the data that they have left
//! 4. the node on which the slot had other paths, which the user may have moved there
//!
//! A path with placeholders is different for each slot, so only the second rule applies to it.
//!
//! `State::find_split_path` finds services that already run apart from their data.

use super::{Candidate, Reason, check_placement_rules};
use crate::{
    access::may_author_read,
    directories::list_outer_paths,
    state::{State, host_paths::PathKind},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};
use wharf_model::{
    DirectoryEvidence, DirectoryKey, Node, Service, Slot, SlotDirectory,
    expand::has_placeholder,
    ids::NodeId,
    planted_bugs::{self, Bug},
};

/// Directories of one service with one path.
type DirectoriesByNode = BTreeMap<NodeId, Arc<SlotDirectory>>;
/// Directories with one path, by the name of their service.
type Users = BTreeMap<Arc<str>, DirectoriesByNode>;
/// Directories of a stack, by their path.
type StackPaths = BTreeMap<Arc<str>, Users>;

type PathKinds = BTreeMap<Arc<str>, PathKind>;

/// Directories in the state, and the directories that the placements accepted so far will add.
#[derive(Clone, Debug)]
pub(crate) struct SharedPaths<'a> {
    state: &'a State,
    /// Stacks are added when a task needs them.
    stacks: RefCell<BTreeMap<Arc<str>, StackPaths>>,
    /// Results of `State::classify_paths`, by stack.
    kinds: RefCell<BTreeMap<Arc<str>, PathKinds>>,
    /// Results of `State::list_left_directories`.
    left: RefCell<BTreeMap<DirectoryKey, Vec<Arc<SlotDirectory>>>>,
}

impl<'a> SharedPaths<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        SharedPaths { state, stacks: RefCell::default(), kinds: RefCell::default(), left: RefCell::default() }
    }

    /// Rejects `node` if the data of a path of `candidate` is on other nodes. This applies to the paths that
    /// the task only reads, and to written paths for which its slot has no directory yet.
    pub(super) fn check(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        let state = self.state;
        for (key, is_writer) in self.list_keys(candidate) {
            if self.check_other_services(&key, candidate, node)? || self.is_free(&key) {
                continue;
            }
            let homes = self.list_own_homes(&key, candidate, is_writer);
            if let Some(home) = homes.first().filter(|_| homes.iter().all(|home| home.node != node.id)) {
                // Those who see the reason need not know the other stack, and choose a node for their own
                // slot.
                let is_replica = home.key.service == key.service && home.key.source == key.source;
                let key = if is_replica || !is_writer && home.key.service.stack == key.service.stack {
                    home.key.clone()
                } else {
                    key
                };
                return Err(state.describe_directory(&SlotDirectory { key, ..(**home).clone() }, node));
            }
        }
        self.check_placeholders(candidate, node)
    }

    /// Rejects `node` by the first rule of the module comment. Returns whether another service has the path
    /// there.
    pub(crate) fn check_other_services(
        &self,
        key: &DirectoryKey,
        candidate: Candidate<'_>,
        node: &Node,
    ) -> Result<bool, Reason> {
        self.use_paths(key, |paths| {
            let list = || list_other_services(paths, &key.source, &key.service.service);
            if list().any(|nodes| nodes.contains_key(&node.id)) {
                return Ok(true);
            }
            match list()
                .flat_map(BTreeMap::values)
                .find(|other| could_join(self.state, candidate, other.node))
            {
                Some(directory) => Err(self.state.describe_directory(directory, node)),
                None => Ok(false),
            }
        })
    }

    /// Rejects `node` if the slot has left the data of a path with placeholders on other nodes.
    fn check_placeholders(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        let state = self.state;
        if !candidate.template.container.data_directories().any(has_placeholder) {
            return Ok(());
        }
        let mut keys = state.data_directories(candidate);
        keys.retain(|key| has_placeholder(&key.source) && state.directory(key).is_none());
        for key in keys {
            let mut cache = self.left.borrow_mut();
            let homes = cache.entry(key.clone()).or_insert_with(|| {
                let mut left = state.list_left_directories(&key, candidate);
                left.retain(|found| found.key.slot == key.slot && found.key.source == key.source);
                if left.is_empty() {
                    left.extend(state.find_expanded_directory(&key).cloned());
                }
                left
            });
            if homes.iter().all(|home| home.node != node.id)
                && let Some(home) = homes.iter().find(|home| is_allowed(state, candidate, home.node))
            {
                return Err(state.describe_directory(&SlotDirectory { key, ..(**home).clone() }, node));
            }
        }
        Ok(())
    }

    /// Returns the directories to which the rules 2 to 4 of the module comment lead a task.
    fn list_own_homes(
        &self,
        key: &DirectoryKey,
        candidate: Candidate<'_>,
        is_writer: bool,
    ) -> Vec<Arc<SlotDirectory>> {
        let state = self.state;
        let keep_allowed = |mut directories: Vec<Arc<SlotDirectory>>| {
            directories.retain(|found| is_allowed(state, candidate, found.node));
            directories
        };
        let mut cache = self.left.borrow_mut();
        let left = cache.entry(key.clone()).or_insert_with(|| state.list_left_directories(key, candidate));
        let mut left = keep_allowed(left.clone());
        if !is_writer {
            // A reader could not choose another node, because it gets no directory.
            left.retain(|found| found.key.service.stack == key.service.stack);
            return left;
        }
        let replicas = self.use_paths(key, |paths| {
            let own = paths.get(&key.source).and_then(|users| users.get(&key.service.service));
            Vec::from_iter(own.into_iter().flat_map(BTreeMap::values).cloned())
        });
        // If the service has moved its data since it took it over, what is left is an old copy.
        if replicas.iter().any(|own| left.iter().all(|found| found.node != own.node)) {
            left.clear();
        }
        let of_slot = Vec::from_iter(left.iter().filter(|found| found.key.slot == key.slot).cloned());
        // Replicas that an earlier version has spread have separate data, and so does a further one.
        let is_shared = replicas.len() < 2 && state.shares_paths_among_replicas(candidate);
        let shared = if replicas.is_empty() { left } else { keep_allowed(replicas) };
        if !of_slot.is_empty() {
            of_slot
        } else if is_shared && !shared.is_empty() {
            shared
        } else {
            keep_allowed(state.list_former_directories(key, &candidate.template.container))
        }
    }

    /// Returns what the stack knows about a path, or `None` if no task has written there.
    pub(super) fn find_kind(&self, stack: &Arc<str>, source: &str) -> Option<PathKind> {
        let mut kinds = self.kinds.borrow_mut();
        kinds.entry(stack.clone()).or_insert_with(|| self.state.classify_paths(stack)).get(source).copied()
    }

    /// Returns whether a node has found that a path ties no task to it.
    fn is_free(&self, key: &DirectoryKey) -> bool {
        self.find_kind(&key.service.stack, &key.source) == Some(PathKind::Free)
    }

    /// Returns whether a directory draws the other tasks of its stack.
    fn is_shared(&self, directory: &SlotDirectory) -> bool {
        let DirectoryKey { service, source, .. } = &directory.key;
        let is_local = || directory.evidence == DirectoryEvidence::Confirmed || !self.is_free(&directory.key);
        self.state.is_writing_path(service, source) && is_local()
    }

    /// Records that `candidate` is placed on `node`.
    pub(super) fn add_placement(&mut self, candidate: Candidate<'_>, node: NodeId) {
        for key in self.list_new_keys(candidate) {
            if !self.is_free(&key) {
                self.add_directory(&key, node);
            }
        }
    }

    pub(crate) fn add_directory(&self, key: &DirectoryKey, node: NodeId) {
        let node_name = self.state.node_name(node).into();
        let directory =
            SlotDirectory { key: key.clone(), node, node_name, evidence: DirectoryEvidence::Placed };
        self.use_paths(key, |paths| {
            add_user(paths.entry(key.source.clone()).or_default(), Arc::new(directory));
        });
    }

    /// Returns the paths that may draw `candidate` to a node, and whether it writes to each.
    pub(crate) fn list_keys(&self, candidate: Candidate<'_>) -> impl Iterator<Item = (DirectoryKey, bool)> {
        let written = self.list_new_keys(candidate).into_iter().map(|key| (key, true));
        written.chain(self.list_read_keys(candidate).into_iter().map(|key| (key, false)))
    }

    /// Returns the paths that `candidate` writes, and for which its slot has no directory yet.
    pub(crate) fn list_new_keys(&self, candidate: Candidate<'_>) -> Vec<DirectoryKey> {
        let state = self.state;
        let has_directories = candidate.template.container.data_directories().next().is_some();
        // Tests activate the planted bug to prove that the simulation detects it.
        if !has_directories || planted_bugs::is_active(Bug::DirectoriesIgnored) {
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
        let sources = candidate.template.container.list_read_directories();
        let keys = sources.filter(|source| !has_placeholder(source)).filter_map(|source| {
            let service = self.state.service(candidate.service).filter(|service| !service.is_run())?;
            Some(DirectoryKey { service: service.name.clone(), slot, source: source.into() })
        });
        keys.collect()
    }

    /// Calls `work` with the directories of the stack of `key`, which are read from the state on first use.
    fn use_paths<T>(&self, key: &DirectoryKey, work: impl FnOnce(&mut StackPaths) -> T) -> T {
        let stack = &key.service.stack;
        self.read_stack(stack, |directory| self.is_shared(directory));
        work(self.stacks.borrow_mut().entry(stack.clone()).or_default())
    }

    /// Reads the directories of a stack that `is_shared` selects, unless the stack has been read already.
    pub(crate) fn read_stack(&self, stack: &Arc<str>, is_shared: impl Fn(&SlotDirectory) -> bool) {
        self.stacks.borrow_mut().entry(stack.clone()).or_insert_with(|| {
            let mut paths = StackPaths::new();
            let keys = self.state.directories_of_stack(stack);
            for directory in keys.filter_map(|key| self.state.directory(key)).filter(|found| is_shared(found))
            {
                add_user(paths.entry(directory.key.source.clone()).or_default(), directory.clone());
            }
            paths
        });
    }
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
        && is_allowed(state, candidate, node)
}

/// Returns whether the placement rules of a task allow `node`. They say nothing about one that has left.
fn is_allowed(state: &State, candidate: Candidate<'_>, node: NodeId) -> bool {
    state.node(node).is_none_or(|node| check_placement_rules(candidate, node).is_ok())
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
    /// Returns the unused directories with the data of `key`'s path that the author of `candidate` may know
    /// about.
    pub(crate) fn list_left_directories(
        &self,
        key: &DirectoryKey,
        candidate: Candidate<'_>,
    ) -> Vec<Arc<SlotDirectory>> {
        self.list_unused_directories(key, |stack| may_author_read(self, candidate, stack))
    }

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
        if sources.is_empty() || service.removing || service.is_run() {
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
                user.spec
                    .template
                    .container
                    .list_writable_directories()
                    .any(|source| *source == *directory.key.source)
            });
            if is_used && directory.evidence == DirectoryEvidence::Confirmed {
                add_user(paths.entry(directory.key.source.clone()).or_default(), directory.clone());
            }
        }
        paths
    }
}
