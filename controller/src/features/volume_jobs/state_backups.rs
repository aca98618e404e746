//! Backs up the cluster's replicated state to the cluster's restic repository.
//!
//! Controllers run without privileges and often lack restic, so the agent of a trusted node runs restic for
//! them. The leader encrypts the state before it sends it to that node, with a key that no node has.

use std::sync::Arc;

use anyhow::{Context, Error, Result, anyhow, bail};
use bytes::Bytes;
use futures::FutureExt;
use tonic::Status;

use super::{
    Job,
    agent_job::{AgentJob, find_agent_reason},
    backups::describe_failure,
    locks::Resource,
    registry_backups::store_registry,
    repositories::{self, Access},
    running::LIST,
    sharing::{read_last_warning, warn_if_same_disk, warn_if_unshared},
};
use crate::{
    access::Call,
    core::Core,
    features::disaster::backup_file::{create_header, write_backup},
    leader::dispatcher::Sessions,
};
use wharf_model::{
    BackupHistory, BackupPolicy, BackupResult, BackupWarnings, ClusterRepository, DefaultBackups,
    ids::{NodeId, RequestId, Timestamp},
};
use wharf_proto::v1::{NoArguments, OpenRepository, UploadBackup, volume_step::Step};
use wharf_replicated::{
    backup::{
        SET_REPOSITORY_COMMAND, STATE_TAG, Section, choose_default_backups, list_cluster_names,
        list_nodes_with_restic,
    },
    command::Command,
    event::Event,
    state::{State, apply},
    trust::choose_trusted_nodes,
};

/// Largest number of nodes that try to open the repository. Each may wait a minute for its server.
const MAX_NODES: usize = 3;
/// Largest number of bytes of the state in one step.
const CHUNK_SIZE: usize = 256 << 10;

/// Request of an admin.
pub(crate) enum StateWork {
    /// Without a choice of the default backups, the present one stays.
    SetRepository(Box<ClusterRepository>, Option<DefaultBackups>),
    SetDefaultBackups(DefaultBackups),
    RemoveRepository,
    CreateBackup,
    ListBackups,
}

impl StateWork {
    /// Returns the word for the job in the list of jobs.
    pub(crate) fn describe_job_kind(&self) -> &'static str {
        match self {
            StateWork::SetRepository(..) => "change of the repository",
            StateWork::CreateBackup => "backup of the state",
            StateWork::SetDefaultBackups(_) => "change of settings",
            StateWork::RemoveRepository => "removal",
            StateWork::ListBackups => LIST,
        }
    }

    /// Does the work, and sends the result to the client of `job`.
    pub(crate) async fn run(self, job: Job, call: Call, request: RequestId) {
        let work = match self {
            StateWork::SetRepository(repository, choice) => {
                set_repository(&job, &call, request, *repository, choice).boxed()
            }
            StateWork::SetDefaultBackups(choice) => set_default_backups(&job, &call, request, choice).boxed(),
            StateWork::RemoveRepository => remove_repository(&job, &call, request).boxed(),
            StateWork::CreateBackup => create(&job, /* due */ None).boxed(),
            StateWork::ListBackups => list(&job).boxed(),
        };
        job.run(work).await;
    }
}

/// Makes the backup for a time of the schedule, and records its result.
pub(crate) async fn run_due_state_backup(core: Arc<Core>, sessions: Arc<Sessions>, due: Timestamp) {
    let job = Job::for_schedule(core, sessions, "scheduled backup of the state", &[]);
    job.run(create(&job, Some(due)).boxed()).await;
    // A cancelled job has recorded no result. Record a failure, or the backup would still be due and begin
    // again at once.
    if let Err(reason) = job.running.check_not_cancelled() {
        record(&job, Some(due), describe_failure(&job, &reason), /* node */ None).await;
    }
}

/// Makes a backup with the new settings, and stores them only if it succeeds. So a mistake in them cannot end
/// working backups.
async fn set_repository(
    job: &Job,
    call: &Call,
    request: RequestId,
    mut repository: ClusterRepository,
    choice: Option<DefaultBackups>,
) -> Result<()> {
    job.core.published.state().check_active("make backups")?;
    job.lock_resources([Resource::StateBackups].into()).await;
    // The schedule begins now. The node of the previous settings is tried first.
    repository.history = BackupHistory { handled_until: job.core.proposer.now(), ..BackupHistory::default() };
    repository.node = job.core.published.state().cluster_repository().and_then(|previous| previous.node);
    repository.default_backups =
        choose_default_backups(&job.core.published.state(), choice, job.core.proposer.now());
    let stored = store(job, Arc::new(repository.clone()), Access::Create).await;
    let (result, node) =
        stored.context("the cluster's settings were not changed, because the first backup has failed")?;
    repository.history.last_good = Some(result);
    repository.node = Some(node);
    record_settings(job, call, request, repository).await
}

async fn set_default_backups(
    job: &Job,
    call: &Call,
    request: RequestId,
    choice: DefaultBackups,
) -> Result<()> {
    job.lock_resources([Resource::StateBackups].into()).await;
    let mut repository = Arc::unwrap_or_clone(find_repository(job)?);
    repository.default_backups =
        choose_default_backups(&job.core.published.state(), Some(choice), job.core.proposer.now());
    record_settings(job, call, request, repository).await
}

/// Stores the settings, and tells the client what they mean for volumes.
async fn record_settings(
    job: &Job,
    call: &Call,
    request: RequestId,
    repository: ClusterRepository,
) -> Result<()> {
    let note = match &repository.default_backups {
        DefaultBackups::On { schedule, .. } => format!(
            "each written volume is saved at \"{}\" (UTC) and kept for 7 days and 4 weeks, unless its file says otherwise",
            schedule.cron
        ),
        DefaultBackups::Undecided | DefaultBackups::Off => {
            "only the volumes with a schedule in x-wharf-backup are saved".to_owned()
        }
    };
    let command = Command::SetClusterRepository { repository: Some(Arc::new(repository)) };
    call.propose(request, command).await.map_err(|status| convert_status(&status))?;
    job.send_note(note);
    Ok(())
}

async fn remove_repository(job: &Job, call: &Call, request: RequestId) -> Result<()> {
    job.lock_resources([Resource::StateBackups].into()).await;
    let command = Command::SetClusterRepository { repository: None };
    call.propose(request, command).await.map(drop).map_err(|status| convert_status(&status))
}

/// Makes a backup, and records its result. `due` is its time in the schedule, or `None` if a user has started
/// it.
async fn create(job: &Job, due: Option<Timestamp>) -> Result<()> {
    job.core.published.state().check_active("make backups")?;
    job.lock_resources([Resource::StateBackups].into()).await;
    // `Access::Write` requires that the repository exists. It has had its first backup, so creating it again
    // would hide the loss of its content.
    match store(job, find_repository(job)?, Access::Write).await {
        Ok((result, node)) => {
            record(job, due, result, Some(node)).await;
            Ok(())
        }
        Err(reason) => {
            record(job, due, describe_failure(job, &reason), /* node */ None).await;
            Err(reason)
        }
    }
}

async fn list(job: &Job) -> Result<()> {
    let repository = find_repository(job)?;
    let BackupPolicy { repository: location, schedule, keep, .. } = &repository.policy;
    let rules: Vec<String> = keep.iter().map(|(rule, count)| format!("{rule}={count}")).collect();
    let cron = schedule.as_ref().map_or("", |schedule| schedule.cron.as_str());
    job.send_note(format!("repository {location}, schedule {cron}, keep {}", rules.join(",")));
    let (mut agent, _) = open(job, &repository, Access::Write).await?;
    job.send_copies(agent.run(Step::ListBackups(STATE_TAG.to_owned())).await?.copies);
    Ok(())
}

fn find_repository(job: &Job) -> Result<Arc<ClusterRepository>> {
    let repository = job.core.published.state().cluster_repository().cloned();
    repository
        .with_context(|| format!("the cluster has no repository; to give it one: {SET_REPOSITORY_COMMAND}"))
}

/// Uploads the state, deletes old backups, and checks the repository. Returns the result, and the node that
/// has done the work.
async fn store(
    job: &Job,
    repository: Arc<ClusterRepository>,
    access: Access,
) -> Result<(BackupResult, NodeId)> {
    let (mut agent, node) = open(job, &repository, access).await?;
    let state = job.core.published.state();
    let location = Section::State.locate(&repository.policy.repository);
    job.send_note(format!("storing the state in {location} on {}", state.node_name(node)));
    let cluster = list_cluster_names(&state).into_iter().next().unwrap_or_default();
    let at = job.core.proposer.now();
    let mut encrypted = encrypt_state(&job.core, repository.clone()).await?;
    while !encrypted.is_empty() {
        let chunk = encrypted.split_to(encrypted.len().min(CHUNK_SIZE));
        agent.run(Step::AppendState(chunk)).await?;
    }
    let upload = UploadBackup {
        cluster: cluster.clone(),
        at: at.0,
        by_hand: job.rights.is_some(),
        ..UploadBackup::default()
    };
    let copies = agent.run(Step::Upload(upload.clone())).await?.copies;
    let id = copies.first().context("the agent has not named the backup")?.id.clone();
    // Check the repository before deleting anything, so that a damaged repository does not lose its older
    // backups as well.
    job.running.begin_step("checking the repository");
    let checked = agent.run(Step::CheckRepository(NoArguments {})).await;
    checked.with_context(|| format!("backup {id} was stored, but the repository has failed its check"))?;
    let deleted = repositories::describe_deletion(
        repositories::delete_expired_in_section(job, &mut agent, &repository.policy, &cluster, STATE_TAG)
            .await,
    );
    if !deleted.is_empty() {
        job.send_note(deleted.clone());
    }
    let unshared = warn_if_unshared(job, &location, node, &id).await;
    let unshared = unshared.unwrap_or_else(|| read_last_warning(&repository.history));
    let same_disk = warn_if_same_disk(job, &agent, &repository.policy.repository, node);
    // A failure must not cost the cluster its backups of the state, so it is a warning, which becomes a
    // problem.
    let (images, registry_failure) = match Box::pin(store_registry(job, &repository, upload)).await {
        Ok(images) => (images, String::new()),
        Err(failure) => (String::new(), failure),
    };
    let parts = [&unshared, &same_disk, &images, &registry_failure, &deleted].map(String::as_str);
    let message = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("; ").into();
    let warnings = Some(Arc::new(BackupWarnings { unshared, registry_failure, same_disk }));
    job.send_copies(copies);
    Ok((BackupResult { at, id: Some(id.into()), message, warnings }, node))
}

/// Returns the encrypted backup file of the latest state.
async fn encrypt_state(core: &Core, repository: Arc<ClusterRepository>) -> Result<Bytes> {
    let view = core.read_latest().await.map_err(|status| convert_status(&status))?;
    let key = core.vault.read_repository_key(&view.state, &repository)?;
    let header = create_header(core, &view.state, view.index).map_err(|status| convert_status(&status))?;
    let mut state = State::clone(&view.state);
    // The first backup is made before the new settings are stored. Add them to the copy of the state, because
    // a cluster that is restored from it needs them to restore its volumes.
    if state.cluster_repository() != Some(&repository) {
        apply(&mut state, &Event::ClusterRepositorySet { repository: Some(repository) });
    }
    let encrypt = move || -> Result<Bytes> {
        let mut file = Vec::new();
        write_backup(&mut file, &header, &state)?;
        Ok(key.encrypt_state(&file)?.into())
    };
    tokio::task::spawn_blocking(encrypt).await?
}

/// Starts the job of a node that can open the repository.
async fn open(job: &Job, repository: &ClusterRepository, access: Access) -> Result<(AgentJob, NodeId)> {
    let state = job.core.published.state();
    let mut failures = Vec::new();
    for node in choose_nodes(&state, &job.sessions, repository) {
        match open_on(job, repository, access, node).await {
            Ok(agent) => return Ok((agent, node)),
            Err(error) => failures.push(NodeFailure {
                node: state.node_name(node),
                message: format!("{error:#}"),
                reason: find_agent_reason(&error),
            }),
        }
    }
    if failures.is_empty() {
        bail!("no trusted node responds, and only those store the state; to list the nodes: wharf get nodes");
    }
    Err(anyhow!(merge_failures(&failures)))
}

/// Error of a node that has tried to open the repository.
struct NodeFailure {
    node: String,
    /// Whole message, which names the node.
    message: String,
    /// Reason that the node's agent has given, if it has answered.
    reason: Option<String>,
}

/// Joins the errors of nodes. A reason that several nodes have given appears once.
fn merge_failures(failures: &[NodeFailure]) -> String {
    let mut groups: Vec<(&NodeFailure, Vec<&str>)> = Vec::new();
    for failure in failures {
        match groups.iter_mut().find(|(first, _)| first.reason.is_some() && first.reason == failure.reason) {
            Some((_, nodes)) => nodes.push(&failure.node),
            None => groups.push((failure, vec![&failure.node])),
        }
    }
    let texts = groups.iter().map(|(first, nodes)| match &first.reason {
        Some(reason) if nodes.len() > 1 => format!("nodes {}: {reason}", nodes.join(", ")),
        _ => first.message.clone(),
    });
    Vec::from_iter(texts).join("; ")
}

async fn open_on(
    job: &Job,
    repository: &ClusterRepository,
    access: Access,
    node: NodeId,
) -> Result<AgentJob> {
    let state = job.core.published.state();
    let name = state.node_name(node);
    job.running.begin_step(&format!("opening {} on {name}", repository.policy.repository));
    let request = job.core.vault.unlock_section(&state, repository, Section::State, node)?;
    let request = OpenRepository { recreate_command: SET_REPOSITORY_COMMAND.to_owned(), ..request };
    // Agents treat the state like a volume with the name `STATE_TAG`.
    let mut agent = AgentJob::open(&job.sessions, &state, node, &name, STATE_TAG, &job.running).await?;
    agent.run(access.create_step(request)).await?;
    Ok(agent)
}

/// Returns the nodes to try. They must be trusted, because another node could claim a backup that it has not
/// stored.
///
/// The node of the last backup comes first, because the repository may be a directory on that node. Nodes
/// that are known to have restic come next.
fn choose_nodes(state: &State, sessions: &Sessions, repository: &ClusterRepository) -> Vec<NodeId> {
    let with_restic = list_nodes_with_restic(state);
    let nodes = choose_trusted_nodes(state, |node| {
        sessions
            .is_responding(node.id)
            .then(|| (repository.node == Some(node.id), with_restic.contains(&node.id)))
    });
    nodes.iter().take(MAX_NODES).map(|node| node.id).collect()
}

async fn record(job: &Job, due: Option<Timestamp>, result: BackupResult, node: Option<NodeId>) {
    // If this fails, the next leader repeats a backup that is due.
    let _ = job.core.proposer.propose_with_retry(Command::RecordStateBackup { due, result, node }).await;
}

fn convert_status(status: &Status) -> Error {
    anyhow!("{}", status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_errors_of_nodes_appear_once() {
        let failures =
            [("a2", "refused"), ("a3", "full"), ("a1", "refused")].map(|(node, reason)| NodeFailure {
                node: node.to_owned(),
                message: format!("node {node}: {reason}"),
                reason: Some(reason.to_owned()),
            });
        assert_eq!(merge_failures(&failures), "nodes a2, a1: refused; node a3: full");
    }
}
