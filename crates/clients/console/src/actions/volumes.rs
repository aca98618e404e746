//! Backs up, restores and deletes volumes.
//!
//! The leader runs each backup, snapshot or restore as a volume job (a long operation, not a service), and
//! streams its progress. It cancels the job if the stream is dropped, so a background tokio task reads the
//! stream to its end, even if the browser leaves.

use std::time::Duration;

use tokio::{sync::mpsc, time::timeout};
use tonic::{Code, Status, Streaming};
use wharf_client::request_id;
use wharf_proto::v1::{
    Kind, NoArguments, RemoveVolumeRequest, SavedCopy, UndeleteVolumeRequest, Volume, VolumeJobProgress,
    VolumeJobRequest, volume_job_request::What,
};

use super::{Reply, check_typed_name};
use crate::{
    api::{Result, Visitor},
    pages::volume::render_copies,
    route::Fields,
};

/// Longest wait for the end of a job. After it, the page shows the job's progress.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a list. Another program can lock a repository for much longer.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

fn create_request(name: &str, what: What) -> VolumeJobRequest {
    VolumeJobRequest { names: vec![name.to_owned()], what: Some(what), ..VolumeJobRequest::default() }
}

/// Starts the job of a button.
pub(super) async fn start_job(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let name = form.get("name");
    let id = form.get("id").to_owned();
    let (what, noun) = match form.get("job") {
        // Backups are paused when the data of a volume was replaced. `resume` accepts the new data.
        "back-up" | "resume" => (What::CreateBackup(NoArguments {}), "backup"),
        "check" => (What::CheckRepository(NoArguments {}), "check of the backups"),
        "snapshot" => {
            (What::CreateSnapshot(jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string()), "snapshot")
        }
        // The remaining jobs select by a prefix of an id, and an empty prefix would match every id.
        _ if id.is_empty() => return Err(Status::invalid_argument("id: is missing; load the page again")),
        "restore-backup" => (What::RestoreBackup(id), "restore"),
        "restore-snapshot" => (What::RestoreSnapshot(id), "restore"),
        "remove-snapshot" => (What::RemoveSnapshot(id), "removal of the snapshot"),
        "cancel" => (What::CancelJob(id), "cancellation of the job"),
        _ => return Err(Status::invalid_argument("job: is unknown; load the page again")),
    };
    let request = VolumeJobRequest {
        resume: form.get("job") == "resume",
        includes_inner: true,
        ..create_request(name, what)
    };
    let progress = visitor.api().run_volume_job(request).await?.into_inner();
    let (note_sender, mut note_receiver) = mpsc::unbounded_channel();
    // After the timeout, the spawned reader keeps running, so the leader does not cancel the job.
    let reader = tokio::spawn(wait_for_end(progress, Some(note_sender)));
    let text = match timeout(REPLY_TIMEOUT, reader).await {
        Ok(Ok(result)) => {
            result?;
            format!("The {noun} of {name} is complete.")
        }
        _ => format!("The {noun} of {name} has begun. It goes on if you leave this page."),
    };
    // A note such as "leaving out NAME: REASON".
    let omission = note_receiver.try_recv().map(|note| format!(" It is {note}.")).unwrap_or_default();
    Ok(Reply::done(&(text + &omission)))
}

/// Reads the progress of a job until it is complete, and returns the snapshots or backups that it has listed.
/// If the job skips volumes, the note about them is sent to `omissions`.
pub(super) async fn wait_for_end(
    mut progress: Streaming<VolumeJobProgress>,
    omissions: Option<mpsc::UnboundedSender<String>>,
) -> Result<Vec<SavedCopy>> {
    let mut copies = Vec::new();
    while let Some(message) = progress.message().await? {
        if message.complete {
            return Ok(copies);
        }
        // Only the first message can have `volumes`, and only if the job's volumes differ from the requested
        // ones. Its note then says which were left out.
        if let Some(sender) = &omissions
            && !message.volumes.is_empty()
            && !message.note.is_empty()
        {
            // Sending fails if the page has its reply already. The note is then not shown.
            let _ = sender.send(message.note);
        }
        copies.extend(message.copies);
    }
    Err(Status::unavailable("lost the connection; the job is cancelled unless it was already complete"))
}

/// Lists the backups and the snapshots of a volume.
pub(super) async fn list_copies(visitor: &Visitor, name: &str) -> Result<Reply> {
    let volume: Volume = visitor.find(Kind::Volume, name).await?;
    let has_backups = volume.last_backup.is_some() || crate::pages::volume::find_policy(&volume).is_some();
    // A volume that was never used is on no node, so it has no snapshots.
    let is_on_node = !volume.homes.is_empty();
    let (backups, snapshots) = tokio::join!(
        read_list(visitor, name, has_backups.then_some(What::ListBackups(NoArguments {}))),
        read_list(visitor, name, is_on_node.then_some(What::ListSnapshots(NoArguments {}))),
    );
    Ok(Reply::Show(render_copies(&volume, &visitor.rights, &backups, &snapshots)))
}

/// Runs a job that lists backups or snapshots. Without `what`, returns an empty list and makes no call.
async fn read_list(visitor: &Visitor, name: &str, what: Option<What>) -> Result<Vec<SavedCopy>> {
    let Some(what) = what else { return Ok(Vec::new()) };
    let progress = visitor.api().run_volume_job(create_request(name, what)).await?.into_inner();
    let late = |_| Status::deadline_exceeded("there is no answer; load the page again to try once more");
    timeout(LIST_TIMEOUT, wait_for_end(progress, /* omissions */ None)).await.map_err(late)?
}

pub(super) async fn remove(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let name = check_typed_name(form)?.to_owned();
    let request = RemoveVolumeRequest { request_id: request_id(), name, ..RemoveVolumeRequest::default() };
    visitor.api().remove_volume(request).await?;
    Ok(Reply::Open("volumes".to_owned()))
}

pub(super) async fn undelete(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let (id, name) = (form.get("id").to_owned(), form.get("name").to_owned());
    let new_name = Some(form.get("as").trim()).filter(|new| *new != name).unwrap_or_default().to_owned();
    let wanted = if new_name.is_empty() { name.clone() } else { new_name.clone() };
    let request = UndeleteVolumeRequest { request_id: request_id(), id, name, new_name };
    if let Err(status) = visitor.api().undelete_volume(request).await {
        // The cluster's message about a taken name suggests a command-line option.
        if status.code() == Code::Aborted && visitor.find::<Volume>(Kind::Volume, &wanted).await.is_ok() {
            let message = format!("there is already a volume {wanted}; enter another name beside the button");
            return Err(Status::already_exists(message));
        }
        return Err(status);
    }
    Ok(Reply::Open("volumes".to_owned()))
}
