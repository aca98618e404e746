//! Checks the requests of admins about the cluster's repository, and starts their jobs.

use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::{Call, ResponseStream, agent_errors};
use crate::{
    audit,
    propose::parse_request_id,
    volume_jobs::{Job, StateWork},
};
use wharf_cluster::level::Level;
use wharf_proto::{
    convert::convert_cluster_repository,
    v1::{BackupJobRequest, VolumeJobProgress, backup_job_request::What},
};

/// Starts a job. The returned stream shows the progress.
pub(super) async fn start_job(
    call: &Call,
    request: BackupJobRequest,
) -> Result<ResponseStream<VolumeJobProgress>, Status> {
    let core = &call.core;
    let sessions = core.dispatcher.current_sessions().ok_or_else(agent_errors::not_leader_error)?;
    let (request_id, state) = (parse_request_id(&request.request_id)?, core.published.state());
    if state.level() < Level::SEVENTH {
        return Err(Status::failed_precondition(format!(
            "a repository for the cluster needs feature level {}: upgrade all controllers",
            Level::SEVENTH
        )));
    }
    let (work, location) = match request.what {
        Some(What::SetRepository(new)) => {
            let repository =
                core.vault.encrypt_repository(&state, convert_cluster_repository(&new)?, &new)?;
            (StateWork::SetRepository(Box::new(repository)), new.repository)
        }
        Some(What::RemoveRepository(_)) => (StateWork::RemoveRepository, String::new()),
        Some(What::CreateBackup(_)) => (StateWork::CreateBackup, String::new()),
        Some(What::ListBackups(_)) => (StateWork::ListBackups, String::new()),
        None => {
            return Err(Status::invalid_argument("what: is missing, or not supported by this controller"));
        }
    };
    // The state leaves the controllers even if the settings are not stored in the end.
    if matches!(work, StateWork::SetRepository(_) | StateWork::CreateBackup) {
        call.record_decision(audit::describe("cluster.backup", location), Ok(())).await?;
    }
    let (client, stream) = mpsc::unbounded_channel();
    let running = core.volume_jobs.add(&state, work.name_kind(), Vec::new(), None);
    let job = Job::new(core.clone(), sessions, running, Some((client, call.rights().clone())));
    tokio::spawn(work.run(job, call.clone(), request_id));
    Ok(Box::pin(UnboundedReceiverStream::new(stream)))
}
