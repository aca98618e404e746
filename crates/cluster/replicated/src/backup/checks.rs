//! Decides when backup repositories are checked for damage, and whether a missing repository may be created.
//!
//! A repository is checked after its first backup, and then weekly. Volumes that reach the same repository in
//! the same way share one check.

use super::{Repository, defaults::find_group, find_backup_policy, locate_repository};
use crate::state::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use wharf_model::{
    NodeState, Volume,
    ids::{NodeId, Timestamp},
};

/// Delay after a check that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(24 * 3600);
/// Delay after a good check.
const INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

/// Check of a repository that volumes of one stack use. Other stacks have their own, because their secrets
/// may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueCheck {
    /// Name of the stack.
    pub stack: Arc<str>,
    /// Names of the volumes.
    pub volumes: Vec<Arc<str>>,
}

/// What volumes must have in common to share a check.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'a> {
    stack: &'a str,
    location: String,
    secrets: BTreeMap<String, String>,
    /// Only set for a repository in a directory, which may be a different directory on each node.
    node: Option<NodeId>,
}

/// Volumes that share a check.
#[derive(Default)]
struct Group {
    is_due: bool,
    volumes: Vec<Arc<str>>,
}

/// Returns the checks that have to start.
#[must_use]
pub fn find_due_checks(state: &State, now: Timestamp) -> Vec<DueCheck> {
    let mut groups: BTreeMap<GroupKey<'_>, Group> = BTreeMap::new();
    for volume in state.volumes() {
        let Some(key) = find_group_key(state, volume) else { continue };
        let group = groups.entry(key).or_default();
        group.is_due |= volume.backups.check.as_ref().is_none_or(|check| {
            let delay = if check.failure.is_some() { RETRY_DELAY } else { INTERVAL };
            now.duration_since(check.at) >= delay
        });
        group.volumes.push(volume.name.clone());
    }
    let due = groups.into_iter().filter(|(_, group)| group.is_due);
    due.map(|(key, group)| DueCheck { stack: key.stack.into(), volumes: group.volumes }).collect()
}

/// Returns `None` unless the volume has scheduled backups, a ready node, and a backup in its present
/// repository.
fn find_group_key<'a>(state: &State, volume: &'a Volume) -> Option<GroupKey<'a>> {
    volume.backups.last_good.as_ref()?;
    let policy = find_backup_policy(state, volume).filter(|policy| policy.schedule.is_some())?;
    let stack = find_group(volume);
    let node = find_ready_node(state, volume)?;
    let location = locate_repository(state, &policy, &volume.name)?;
    if volume.removing || !volume.had_backup_in(&location) {
        return None;
    }
    let node = is_directory(&location).then_some(node);
    Some(GroupKey { stack, location, secrets: policy.secrets.clone(), node })
}

/// Directory that the scheduled backups of a volume need on its node, and that has none of them yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UntriedDirectory {
    /// Name of the volume.
    pub volume: Arc<str>,
    /// Node of the volume.
    pub node: NodeId,
    /// Location of the volume's own repository, or of the cluster's.
    pub path: String,
}

/// Returns the directories whose absence would only show at the time of a schedule.
#[must_use]
pub fn list_untried_directories(state: &State) -> BTreeSet<UntriedDirectory> {
    state.volumes().filter_map(|volume| find_untried_directory(state, volume)).collect()
}

fn find_untried_directory(state: &State, volume: &Volume) -> Option<UntriedDirectory> {
    let policy = state.active_backup_policy(volume).filter(|policy| policy.schedule.is_some())?;
    let node = find_ready_node(state, volume)?;
    let is_tried = volume.backups.failure.is_some()
        || volume.had_backup_in(&locate_repository(state, policy, &volume.name)?);
    // The sections of the cluster's repository are created by their first backups.
    let path = if policy.uses_cluster_repository() {
        &state.cluster_repository()?.policy.repository
    } else {
        &policy.repository
    };
    let is_needed = volume.data.is_used() && !volume.removing && volume.csi.is_none() && is_directory(path);
    (is_needed && !is_tried).then(|| UntriedDirectory {
        volume: volume.name.clone(),
        node,
        path: path.clone(),
    })
}

/// Returns the node of a volume, if it has exactly one node, and that node is ready.
fn find_ready_node(state: &State, volume: &Volume) -> Option<NodeId> {
    if volume.data.count_homes() != 1 {
        return None;
    }
    let node = state.node(volume.data.list_homes().next()?)?;
    (node.status.state == NodeState::Ready).then_some(node.id)
}

/// Returns whether the cluster has made a backup of any volume in the repository that `volume` finds at
/// `location`. Such a repository must exist, so it is not created again if it is missing.
///
/// A repository in a directory may be another directory on each node, so there only volumes on the same nodes
/// count.
#[must_use]
pub fn is_repository_known(state: &State, volume: &Volume, location: &str) -> bool {
    let is_directory = is_directory(location);
    let shares_place = |other: &Volume| !is_directory || other.data.list_homes().eq(volume.data.list_homes());
    state.volumes().any(|other| shares_place(other) && other.had_backup_in(location))
}

fn is_directory(location: &str) -> bool {
    Repository::parse(location) == Ok(Repository::Directory)
}
