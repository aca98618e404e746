//! Finds out to whom a backup belongs. Clusters and stacks can share a repository, and the name of a volume
//! can be used again.

use super::legacy;
use crate::{
    access::{Action, Rights},
    ids::Timestamp,
    model::{BackupPolicy, Volume},
    state::State,
};
use std::time::Duration;

/// Time after a restore of the cluster for which the backups of the original stay in any case.
const INHERITANCE_DELAY: Duration = Duration::from_secs(30 * 24 * 3600);
/// Separates the stack of a backup from the path of a node's directory. It is stored in repositories.
const PATH_MARK: &str = ".bind.";

/// Backup in a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBackup {
    /// Id in the repository.
    pub id: String,
    /// Time of the data. Repositories store whole seconds.
    pub at: Timestamp,
    /// One of the [names](list_cluster_names) of the cluster that has made it.
    pub cluster: String,
    /// Stack of its volume at that time; empty if the backup does not name one.
    pub stack: String,
    /// True if a user has started it.
    pub by_hand: bool,
    /// Directory of a node that its volume has mounted; empty for other volumes.
    pub node_path: String,
}

/// Returns the text with which a backup names its stack. The path of a node's directory follows in
/// hexadecimal, because agents store only plain characters. So even an older agent passes the path on.
#[must_use]
pub fn format_backup_owner(stack: &str, node_path: Option<&str>) -> String {
    let Some(path) = node_path else { return stack.to_owned() };
    let digits = Vec::from_iter(path.bytes().map(|byte| format!("{byte:02x}"))).concat();
    format!("{stack}{PATH_MARK}{digits}")
}

/// Reads the result of [`format_backup_owner`]. Returns the stack, and the path or an empty text.
#[must_use]
pub fn parse_backup_owner(owner: &str) -> (String, String) {
    let parse = |(stack, digits): (&str, &str)| {
        let read_byte = |start: usize| u8::from_str_radix(digits.get(start..start + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(read_byte).collect::<Option<_>>()?;
        let path = String::from_utf8(bytes).ok().filter(|path| path.starts_with('/'))?;
        Some((stack.to_owned(), path))
    };
    owner.rsplit_once(PATH_MARK).and_then(parse).unwrap_or_else(|| (owner.to_owned(), String::new()))
}

/// Returns the names under which a cluster has made backups, the present one first. The first name was the
/// cluster's id. After each restore, the name is `ID-TIME`, because the original cluster may still run and
/// use the same repositories.
#[must_use]
pub fn list_cluster_names(state: &State) -> Vec<String> {
    let Some(cluster) = state.cluster() else { return Vec::new() };
    let restored = cluster.restores.iter().rev().map(|at| format!("{}-{}", cluster.id, at.0));
    restored.chain([cluster.id.clone()]).collect()
}

/// Returns the former names of a restored cluster, if the rules of `policy` also apply to their backups.
///
/// A drill must not delete the backups of the original. So the cluster must not be silent, and none of
/// `backups` may be from the original since the restore, for `INHERITANCE_DELAY`: it has the same schedule.
#[must_use]
pub fn list_inherited_names(
    state: &State,
    policy: &BackupPolicy,
    backups: &[StoredBackup],
    now: Timestamp,
) -> Vec<String> {
    let Some(restored) = state.cluster().and_then(|cluster| cluster.restores.last().copied()) else {
        return Vec::new();
    };
    let former: Vec<String> = list_cluster_names(state).into_iter().skip(1).collect();
    let is_alive = backups.iter().any(|backup| backup.at > restored && former.contains(&backup.cluster));
    let is_gone = policy.schedule.is_some() && now.duration_since(restored) >= INHERITANCE_DELAY && !is_alive;
    if is_gone && !state.is_silent() { former } else { Vec::new() }
}

impl StoredBackup {
    /// Returns whether this cluster has made the backup of this volume, and not of an earlier one with its
    /// name.
    #[must_use]
    pub fn is_own(&self, state: &State, volume: &Volume) -> bool {
        list_cluster_names(state).first() == Some(&self.cluster) && self.is_since_creation(volume)
    }

    /// Returns whether the backup is not older than the volume. It compares whole seconds, because
    /// repositories store no milliseconds.
    #[must_use]
    pub fn is_since_creation(&self, volume: &Volume) -> bool {
        self.at.0 / 1_000 >= volume.created.0 / 1_000
    }

    /// Returns whether a user may take an action with this backup of the volume `name`.
    ///
    /// The caller checks the user's role for the present volume, which suffices for that volume's own
    /// backups. A backup of an earlier volume with this name, or of another cluster, also needs the role in
    /// the stack that it was made for.
    #[must_use]
    pub fn is_allowed(&self, state: &State, rights: &Rights, action: Action, name: &str) -> bool {
        let is_of_present_volume = state.volume(name).is_some_and(|volume| self.is_since_creation(volume))
            && list_cluster_names(state).contains(&self.cluster);
        if rights.is_admin() || is_of_present_volume {
            return true;
        }
        if !self.stack.is_empty() {
            return rights.allows(action, &self.stack);
        }
        legacy::is_backup_allowed(rights, action, name)
    }
}
