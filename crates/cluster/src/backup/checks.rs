//! Decides when repositories are checked, and whether a missing one may be created.

use super::{Repository, locate_repository};
use crate::{
    ids::{NodeId, Timestamp},
    level::Level,
    model::{NodeState, Volume},
    state::State,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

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

/// Returns the checks that have to start. The first one of a repository follows its first backup.
#[must_use]
pub fn find_due_checks(state: &State, now: Timestamp) -> Vec<DueCheck> {
    let mut checks: BTreeMap<_, (bool, Vec<Arc<str>>)> = BTreeMap::new();
    for volume in state.volumes().filter(|_| state.level() >= Level::SIXTH) {
        let policy = state.active_backup_policy(volume).filter(|policy| policy.schedule.is_some());
        let (Some(policy), Some(stack), Some(node)) = (policy, &volume.stack, find_ready_node(state, volume))
        else {
            continue;
        };
        let location = locate_repository(state, policy, &volume.name);
        let Some(location) = location.filter(|location| !volume.removing && volume.had_backup_in(location))
        else {
            continue;
        };
        let is_due = volume.backups.check.as_ref().is_none_or(|check| {
            now.duration_since(check.at) >= if check.failure.is_some() { RETRY_DELAY } else { INTERVAL }
        });
        let place = is_directory(&location).then_some(node);
        let (is_any_due, volumes) = checks.entry((stack, location, &policy.secrets, place)).or_default();
        *is_any_due |= is_due;
        volumes.push(volume.name.clone());
    }
    let due = checks.into_iter().filter(|(_, (is_due, _))| *is_due);
    due.map(|((stack, ..), (_, volumes))| DueCheck { stack: stack.clone(), volumes }).collect()
}

fn find_ready_node(state: &State, volume: &Volume) -> Option<NodeId> {
    let node = state.node(*volume.nodes.keys().next().filter(|_| volume.nodes.len() == 1)?)?;
    (node.status.state == NodeState::Ready).then_some(node.id)
}

/// Returns whether the cluster has made a backup in the repository that `volume` finds at a location. A
/// directory may be another directory on each node.
#[must_use]
pub fn is_repository_known(state: &State, volume: &Volume, location: &str) -> bool {
    let is_directory = is_directory(location);
    let shares_place = |other: &Volume| !is_directory || other.nodes.keys().eq(volume.nodes.keys());
    state.volumes().any(|other| shares_place(other) && other.had_backup_in(location))
}

fn is_directory(location: &str) -> bool {
    Repository::parse(location) == Ok(Repository::Directory)
}
