//! API calls with which admins read and set the cluster's backup repository, and create and list backups of
//! the cluster's state. They check the request and start the job (`state_backups`).

use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::RunningJobs;
use crate::{
    access::{Call, ResponseStream, audit},
    core::propose::parse_request_id,
    features::volume_jobs::{Job, StateWork},
    leader::dispatcher::require_sessions,
};
use wharf_model::{BackupPolicy, DefaultBackups};
use wharf_proto::{
    convert::convert_cluster_repository,
    v1::{self, BackupJobRequest, VolumeJobProgress, backup_job_request::What},
};

/// Returns the settings of the repository, without its key and its credentials.
pub(crate) async fn read_repository(
    call: &Call,
    _: v1::GetClusterRepositoryRequest,
) -> Result<v1::ClusterRepository, Status> {
    let state = call.read_latest().await?.state;
    let Some(repository) = state.cluster_repository() else { return Ok(v1::ClusterRepository::default()) };
    Ok(v1::ClusterRepository {
        policy: Some((&repository.policy).into()),
        last_backup: repository.history.last_good.as_ref().map(Into::into),
        failed_backup: repository.history.failure.as_ref().map(Into::into),
        volume_schedule: match &repository.default_backups {
            DefaultBackups::On { schedule, .. } => Some(schedule.into()),
            DefaultBackups::Undecided | DefaultBackups::Off => None,
        },
    })
}

/// Starts a job. The returned stream shows the progress.
pub(crate) async fn start_job(
    call: &Call,
    request: BackupJobRequest,
) -> Result<ResponseStream<VolumeJobProgress>, Status> {
    let core = &call.core;
    let sessions = require_sessions(core)?;
    let request_id = parse_request_id(&request.request_id)?;
    let state = core.published.state();
    let choice = request.default_backups.map(|choice| convert_choice(call, choice)).transpose()?;
    // `location` is the address of a new repository, for the audit log.
    let (work, location) = match request.what {
        Some(What::SetRepository(new)) => {
            let repository =
                core.vault.encrypt_repository(&state, convert_cluster_repository(&new)?, &new)?;
            (StateWork::SetRepository(Box::new(repository), choice), new.repository)
        }
        Some(What::KeepRepository(_)) => {
            let choice = choice.ok_or_else(|| Status::invalid_argument("default_backups: is missing"))?;
            (StateWork::SetDefaultBackups(choice), String::new())
        }
        Some(What::RemoveRepository(_)) => (StateWork::RemoveRepository, String::new()),
        Some(What::CreateBackup(_)) => (StateWork::CreateBackup, String::new()),
        Some(What::ListBackups(_)) => (StateWork::ListBackups, String::new()),
        None => {
            return Err(Status::invalid_argument("what: is missing, or not supported by this controller"));
        }
    };
    // Audited now, because the job uploads the state even if the new settings are not stored in the end.
    if matches!(work, StateWork::SetRepository(..) | StateWork::CreateBackup) {
        call.record_decision(audit::describe("cluster.backup", location), Ok(())).await?;
    }
    let (client, stream) = mpsc::unbounded_channel();
    let running = core.extension::<RunningJobs>().add(
        &state,
        work.describe_job_kind(),
        Vec::new(),
        /* stack */ None,
    );
    let job = Job::new(core.clone(), sessions, running, Some((client, call.rights().clone())));
    tokio::spawn(work.run(job, call.clone(), request_id));
    Ok(Box::pin(UnboundedReceiverStream::new(stream)))
}

fn convert_choice(call: &Call, choice: v1::DefaultBackups) -> Result<DefaultBackups, Status> {
    let policy =
        BackupPolicy::try_from(v1::BackupPolicy { schedule: choice.schedule, ..Default::default() })?;
    let since = call.core.proposer.now();
    Ok(policy.schedule.map_or(DefaultBackups::Off, |schedule| DefaultBackups::On { schedule, since }))
}
