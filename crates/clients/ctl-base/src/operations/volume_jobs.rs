//! Follows a snapshot, a backup or a restore until its end.

use crate::{
    client::is_transient,
    failure::{Failure, Result},
};
use wharf_proto::v1::SavedCopy;

/// Result of a job.
#[derive(Default)]
pub struct JobResult {
    /// Names of all volumes of the job, if the controller has added project directories that lie within the
    /// named ones.
    pub volumes: Option<Vec<String>>,
    /// Snapshots or backups that the job has listed, created or restored.
    pub copies: Vec<SavedCopy>,
    /// True if the choice about a conflict takes effect with the next apply.
    pub awaits_apply: bool,
}

/// Prints the notes of a job that has started, and returns its result.
pub async fn follow_job(
    mut progress: tonic::Streaming<wharf_proto::v1::VolumeJobProgress>,
) -> Result<JobResult> {
    const CONNECTION_LOST: &str = "lost the connection; the job is cancelled unless it was already complete";
    let mut result = JobResult::default();
    loop {
        match progress.message().await {
            Ok(Some(message)) if message.complete => return Ok(result),
            Ok(Some(message)) => {
                if !message.note.is_empty() {
                    eprintln!("{}", message.note);
                }
                if !message.volumes.is_empty() {
                    result.volumes = Some(message.volumes);
                }
                result.copies.extend(message.copies);
                result.awaits_apply |= message.awaits_apply;
            }
            Ok(None) => return Err(Failure::failed(CONNECTION_LOST)),
            Err(status) if is_transient(&status) => {
                return Err(Failure::failed(format!("{}; {CONNECTION_LOST}", status.message())));
            }
            Err(status) => {
                let cause = Box::new(wharf_proto::v1::Cause::read(&status));
                return Err(Failure { cause, ..Failure::failed(status.message()) });
            }
        }
    }
}
