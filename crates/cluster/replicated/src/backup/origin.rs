//! Finds out to whom a backup belongs. Clusters and stacks can share a repository, and the name of a volume
//! can be used again.

use super::older_backups;
use crate::{
    access::{Action, Rights, has_other_users},
    state::State,
};
use std::time::Duration;
use wharf_model::{
    BackupPolicy, RUN_STACK, Volume, find_volume_owner,
    ids::{Timestamp, VolumeId},
};

/// Time after a restore of the cluster for which the backups of the original stay in any case.
const INHERITANCE_DELAY: Duration = Duration::from_secs(30 * 24 * 3600);
/// Separates the stack of a backup from the path of a node's directory. It is stored in repositories.
const PATH_MARK: &str = ".bind.";
/// Separates the stack of a backup from the id of its volume. It is stored in repositories.
const ID_MARK: &str = ".volume-id.";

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
    /// Id of its volume; `None` if the backup is from below feature level 10.
    pub volume: Option<VolumeId>,
    /// True if a user has started it.
    pub by_hand: bool,
    /// Directory of a node that its volume has mounted; empty for other volumes.
    pub node_path: String,
}

/// Returns the text with which a new backup names the stack of its volume, its id, and its directory.
#[must_use]
pub fn describe_backup_owner(volume: &Volume) -> String {
    // A label can name a stack with any characters. Agents would drop the whole text for them.
    let is_plain = |stack: &&str| stack.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let stack = Some(find_volume_owner(volume)).filter(is_plain).unwrap_or_default();
    let id = volume.id.map(|id| format!("{ID_MARK}{id}")).unwrap_or_default();
    format_backup_owner(&format!("{stack}{id}"), volume.spec.find_node_path())
}

/// Returns the text with which a backup names its stack. The path of a node's directory follows in
/// hexadecimal, because agents store only plain characters.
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
    /// Returns a backup with what the result of [`describe_backup_owner`] says about it.
    #[must_use]
    pub fn with_owner(owner: &str) -> Self {
        let (owner, node_path) = parse_backup_owner(owner);
        let named = owner.rsplit_once(ID_MARK).and_then(|(stack, id)| Some((stack, Some(id.parse().ok()?))));
        let (stack, volume) = named.unwrap_or((&owner, None));
        StoredBackup { stack: stack.to_owned(), volume, node_path, ..StoredBackup::default() }
    }

    /// Returns whether this backup, which is stored under `name`, is of this volume and not of another one
    /// that has had the name. The cluster from which this one was restored may have made it.
    #[must_use]
    pub fn is_of(&self, state: &State, volume: &Volume, name: &str) -> bool {
        let is_same = match self.volume {
            Some(id) => volume.id == Some(id),
            None => older_backups::is_backup_of(self, volume, name),
        };
        is_same && list_cluster_names(state).contains(&self.cluster)
    }

    /// Returns whether this cluster has made the backup, which is stored under `name`, of this volume.
    #[must_use]
    pub fn is_own(&self, state: &State, volume: &Volume, name: &str) -> bool {
        list_cluster_names(state).first() == Some(&self.cluster) && self.is_of(state, volume, name)
    }

    /// Returns the stack whose users may have this backup: that of its volume while the cluster knows the
    /// volume, and otherwise the one that it was made for. It is empty if the backup names none.
    fn find_owner<'a>(&'a self, state: &'a State) -> &'a str {
        let volume = self.volume.and_then(|id| state.find_volume_by_id(id));
        match volume {
            Some(volume) if list_cluster_names(state).contains(&self.cluster) => find_volume_owner(volume),
            _ => &self.stack,
        }
    }

    /// Returns whether a user may take an action with this backup, which is stored under `name`. A role for
    /// the volume that has this name now does not count.
    #[must_use]
    pub fn is_allowed(&self, state: &State, rights: &Rights, action: Action, name: &str) -> bool {
        rights.is_admin()
            || match self.find_owner(state) {
                "" => older_backups::is_backup_allowed(rights, action, name),
                owner => rights.allows(action, owner),
            }
    }
}

/// Returns the ids of the `backups`, which are stored under `name`, that a user can mean by the latest one of
/// a volume.
///
/// * A volume that has backups of its own gets none that this cluster has made of a namesake. A restored
///   state may not know that its volume was replaced, so those of the original cluster still count.
/// * Not even an admin means the backup of another stack if the users of the volume must not read it. A
///   volume without a stack is meant for the stack with which its name begins.
#[must_use]
pub fn list_latest_candidates<'a>(
    state: &State,
    volume: &Volume,
    name: &str,
    backups: &'a [StoredBackup],
) -> Vec<&'a str> {
    let has_own = backups.iter().any(|backup| backup.is_of(state, volume, name));
    let cluster = list_cluster_names(state).into_iter().next();
    let stack = find_volume_owner(volume);
    let is_meant = |backup: &&StoredBackup| {
        let owner = backup.find_owner(state);
        let awaits_owner =
            stack == RUN_STACK && volume.name.strip_prefix(owner).is_some_and(|rest| rest.starts_with('_'));
        let is_replaced = has_own && cluster.as_ref() == Some(&backup.cluster);
        let is_closed = !owner.is_empty() && !awaits_owner && has_other_users(state, stack, owner);
        backup.is_of(state, volume, name) || !(is_replaced || is_closed)
    };
    backups.iter().filter(is_meant).map(|backup| backup.id.as_str()).collect()
}
