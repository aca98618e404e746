//! Records the results and the repositories of backups, and says whether the next one has to wait.

use super::{BackupHistory, BackupResult, Volume};
use crate::ids::Timestamp;
use std::time::Duration;

/// Largest number of attempts for one time of a schedule.
const MAX_ATTEMPTS: u32 = 3;
/// Delay between these attempts.
const RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// Largest number of repositories that a volume remembers.
const MAX_REPOSITORIES: usize = 16;

impl Volume {
    /// Returns whether the volume has its data, and nothing else works with it.
    pub fn can_be_saved_now(&self) -> bool {
        // A volume has a hold while another operation, such as a restore, keeps tasks from using it.
        let is_busy = self.removing || self.moving.is_some() || self.hold.is_some();
        self.data.is_used() && !self.data.is_displaced() && !is_busy
    }

    /// Returns the locations of the repositories that have got a backup of the volume.
    fn list_repositories(&self) -> impl Iterator<Item = &str> {
        let history = &self.backups;
        let assumed = self.assume_unnamed_repository();
        history.repositories.iter().chain(assumed).map(|location| location.trim_end_matches('/'))
    }

    /// Returns the repository of the present policy if the volume only has backups from before feature level
    /// 6, whose results did not name their repository.
    fn assume_unnamed_repository(&self) -> Option<&String> {
        let is_unnamed = self.backups.repositories.is_empty() && self.backups.last_good.is_some();
        if is_unnamed { Some(&self.spec.backup.as_ref()?.repository) } else { None }
    }

    /// Returns whether the repository at `location` has got a backup of the volume.
    pub fn had_backup_in(&self, location: &str) -> bool {
        self.list_repositories().any(|known| known == location.trim_end_matches('/'))
    }

    /// Remembers that a repository has got a backup of the volume. It becomes the first in the list, and the
    /// least recently used one is forgotten if the list is full.
    pub fn add_repository(&mut self, location: &str) {
        let location = location.trim_end_matches('/');
        let others = self.list_repositories().filter(|known| *known != location);
        let all = [location].into_iter().chain(others).take(MAX_REPOSITORIES);
        self.backups.repositories = all.map(str::to_owned).collect();
    }
}

impl BackupHistory {
    /// Returns whether backups are paused, or the next attempt after a failure is not due yet.
    pub fn has_to_wait(&self, now: Timestamp) -> bool {
        let failed_recently = |failure: &BackupResult| now.duration_since(failure.at) < RETRY_DELAY;
        self.paused || (self.attempts > 0 && self.failure.as_ref().is_some_and(failed_recently))
    }

    /// Adds the result of a backup. `due` is its time in the schedule, or `None` if a user has started it. A
    /// time in the schedule counts as handled after a success, or after `MAX_ATTEMPTS` failures.
    pub fn record(&mut self, due: Option<Timestamp>, result: BackupResult) {
        // Only a successful backup has an id.
        let is_good = result.id.is_some();
        if let Some(due) = due.filter(|due| *due > self.handled_until) {
            self.attempts += 1;
            if is_good || self.attempts >= MAX_ATTEMPTS {
                self.handled_until = due;
                self.attempts = 0;
            }
        }
        if is_good {
            self.last_good = Some(result);
            self.failure = None;
        } else {
            self.failure = Some(result);
        }
    }

    /// Returns the warning that the last good backup is on the disk that has the data.
    #[must_use]
    pub fn find_same_disk_warning(&self) -> Option<&str> {
        let warnings = self.last_good.as_ref()?.warnings.as_deref()?;
        Some(warnings.same_disk.as_str()).filter(|text| !text.is_empty())
    }
}
