//! Decides which backups of a volume are deleted after a new one.
//!
//! The rules are the same as in `restic forget`: `daily: 7` keeps the newest backup of each of the last seven
//! days that have a backup. A backup stays if any rule keeps it.

use super::StoredBackup;
use std::{cmp::Reverse, collections::BTreeSet, time::Duration};
use wharf_model::{BackupPolicy, ids::Timestamp};

/// Time for which a manual backup stays, even if no rule keeps it.
const MIN_AGE: Duration = Duration::from_secs(24 * 3600);

/// Returns the backups that no rule of `policy` keeps, the oldest first. `own` are the backups that this
/// cluster has made of the volume.
///
/// If the policy has a schedule, the rules neither count nor delete manual backups, because users make those
/// for a purpose. Without a schedule, the rules apply to manual backups, but each stays for at least
/// `MIN_AGE`.
#[must_use]
pub fn find_expired<'a>(
    policy: &BackupPolicy,
    own: impl IntoIterator<Item = &'a StoredBackup>,
    now: Timestamp,
) -> Vec<&'a StoredBackup> {
    // Without rules, all backups are kept.
    if policy.keep.is_empty() {
        return Vec::new();
    }
    let mut backups: Vec<_> =
        own.into_iter().filter(|backup| !backup.by_hand || policy.schedule.is_none()).collect();
    // Newest first. A date in the future is from before the cluster's time was set back, so it sorts last.
    backups.sort_by_key(|backup| (backup.at > now, Reverse(backup.at)));
    let mut kept = BTreeSet::new();
    for (rule, count) in &policy.keep {
        let mut periods = BTreeSet::new();
        // `insert` returns true only for the first backup of each period, which is the newest.
        let newest_of_periods = backups.iter().filter(|backup| periods.insert(format_period(rule, backup)));
        kept.extend(newest_of_periods.take(*count as usize).map(|backup| &backup.id));
    }
    let is_recent_manual = |backup: &StoredBackup| backup.by_hand && now.duration_since(backup.at) < MIN_AGE;
    backups
        .into_iter()
        .rev()
        .filter(|backup| !kept.contains(&backup.id) && !is_recent_manual(backup))
        .collect()
}

/// Returns the name of the period of `rule` in which a backup was made, such as `2024 05` for `monthly`. For
/// the rule `last`, each backup is a period of its own.
fn format_period(rule: &str, backup: &StoredBackup) -> String {
    let format = match rule {
        "hourly" => "%F %H",
        "daily" => "%F",
        "weekly" => "%G %V",
        "monthly" => "%Y %m",
        "yearly" => "%Y",
        _ => return backup.id.clone(),
    };
    let time = jiff::Timestamp::from_millisecond(backup.at.0.cast_signed());
    time.map_or_else(|_| backup.id.clone(), |time| time.strftime(format).to_string())
}
