//! Corrects the last backup of a volume in a restored cluster. Its state lacks the backups that the original
//! has made after the backup of the state, and learns of one when a user restores it.

use super::{Job, JobVolume};
use wharf_model::{BackupResult, ids::Timestamp};
use wharf_proto::v1::SavedCopy;
use wharf_replicated::command::Command;

/// Records each of the `loaded` backups that is later than the last known one, and precedes the restore of
/// the cluster.
pub(super) async fn record(job: &Job, volumes: &[JobVolume], loaded: &[SavedCopy]) {
    let state = job.core.published.state();
    let Some(restored) = state.cluster().and_then(|cluster| cluster.restores.last().copied()) else { return };
    // A backup of another volume, or from another repository, says nothing about this volume's own backups.
    for volume in volumes.iter().filter(|volume| volume.source == volume.name && !volume.is_policy_requested)
    {
        let Some(backup) = loaded.iter().find(|backup| backup.volume == volume.name) else { continue };
        let at = Timestamp(backup.created);
        let last = state.volume(&volume.name).and_then(|known| known.backups.last_good.as_ref());
        if at < restored
            && last.is_none_or(|last| last.at < at && last.id.as_deref() != Some(backup.id.as_str()))
        {
            let result =
                BackupResult { at, id: Some(backup.id.as_str().into()), message: "".into(), warnings: None };
            let command = Command::RecordBackup {
                name: volume.name.clone(),
                due: None,
                result,
                repository: String::new(),
            };
            // After a failure, the earlier date stays until the next backup. The restore does not need it.
            let _ = job.core.proposer.propose_with_retry(command).await;
        }
    }
}
