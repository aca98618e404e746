//! Conflicts in the copies of a project's paths: files that both a container and the project have changed.
//! An apply stops at a new conflict, and `wharf volume resolve` chooses a side.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use futures::{StreamExt, stream};
use tonic::Status;

use super::{Job, JobVolume, agent_job::AgentJob, locks::Resource};
use crate::leader::dispatcher::Sessions;
use wharf_model::{Volume, ids::NodeId};
use wharf_proto::{
    project::join_paths,
    v1::{
        FindConflicts, OpenVolume, ResolveConflicts, VolumeJobRequest, open_stream::What, volume_step::Step,
    },
};
use wharf_replicated::state::State;
use wharf_units::text::escape_value;

/// Longest time that an apply waits for the nodes. It is well below the timeout of clients.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of nodes that are asked at the same time.
const PARALLEL_CHECKS: usize = 32;
/// Largest number of files of a volume that an error names.
const MAX_NAMED_FILES: usize = 8;

/// Files that an apply would merge into a volume.
pub(crate) struct Delivery {
    pub(crate) volume: String,
    pub(crate) files: FindConflicts,
}

/// Returns the volume with this name if it is the copy of a project's path. In any other volume, the agent
/// would take a user's files for its own.
fn find_copy<'a>(state: &'a State, name: &str) -> Option<&'a Volume> {
    let volume = state.volume(name)?;
    (volume.spec.directory.is_some() && volume.spec.is_directory()).then_some(&**volume)
}

/// Returns the nodes that may have a written copy of a volume. A node reports a first write only after some
/// seconds, so the nodes of its tasks count, too.
fn list_nodes(state: &State, volume: &Volume) -> BTreeSet<NodeId> {
    let with_data = state.nodes_with_relevant_data(&volume.name).map(|node| node.id);
    let with_tasks = state.tasks_using_volume(&volume.name).filter_map(|task| task.node);
    volume.data.list_homes().chain(with_data).chain(with_tasks).collect()
}

fn has_reported_conflicts(state: &State, node: NodeId, volume: &str) -> bool {
    state.node(node).is_some_and(|node| node.volumes.conflicts.contains_key(volume))
}

/// Fails if a node would ignore a file of the deliveries, because a container has written it.
///
/// A node that is away or hangs must not keep a user from repairing the stack. It reports its conflicts as
/// problems after the merge.
pub(crate) async fn check_deliveries(
    sessions: &Sessions,
    state: &State,
    deliveries: &[Delivery],
) -> Result<(), Status> {
    let mut checks = Vec::new();
    for delivery in deliveries {
        let Some(volume) = find_copy(state, &delivery.volume) else { continue };
        for node in list_nodes(state, volume).into_iter().filter(|node| sessions.is_responding(*node)) {
            checks.push(find_conflicts(sessions, state, node, delivery));
        }
    }
    let answers = stream::iter(checks).buffer_unordered(PARALLEL_CHECKS);
    let answers: Vec<BTreeSet<(String, String)>> =
        answers.take_until(tokio::time::sleep(CHECK_TIMEOUT)).collect().await;
    let conflicts = Vec::from_iter(BTreeSet::from_iter(answers.into_iter().flatten()));
    if conflicts.is_empty() {
        return Ok(());
    }
    let by_volume = conflicts.chunk_by(|first, second| first.0 == second.0);
    let reasons = Vec::from_iter(by_volume.filter_map(|files| describe_conflicts(state, files)));
    Err(Status::failed_precondition(format!("{}; nothing was changed", reasons.join(". "))))
}

/// Returns the conflicts that a node finds, each as the name of the volume and a path in it.
async fn find_conflicts(
    sessions: &Sessions,
    state: &State,
    node: NodeId,
    Delivery { volume, files }: &Delivery,
) -> BTreeSet<(String, String)> {
    let asking = async {
        let what = What::Volume(OpenVolume { name: volume.clone(), ..OpenVolume::default() });
        let mut agent = AgentJob::open_job(sessions, node, &state.node_name(node), what).await?;
        agent.run(Step::FindConflicts(files.clone())).await
    };
    let reply = asking.await.unwrap_or_else(|error: anyhow::Error| {
        tracing::warn!(volume, error = format!("{error:#}"), "cannot look for conflicts before an apply");
        Default::default()
    });
    // A node can name only files of the delivery.
    let entries = files.listing.iter().flat_map(|listing| &listing.entries);
    let mut paths = BTreeSet::from_iter(entries.map(|entry| join_paths(&files.subpath, &entry.path)));
    reply.conflicts.into_iter().filter_map(|path| Some((volume.clone(), paths.take(&path)?))).collect()
}

/// Explains the conflicts of one volume.
fn describe_conflicts(state: &State, conflicts: &[(String, String)]) -> Option<String> {
    let (name, _) = conflicts.first()?;
    let source = &state.volume(name)?.spec.directory.as_ref()?.path;
    let named =
        conflicts.iter().take(MAX_NAMED_FILES).map(|(_, path)| escape_value(&join_paths(source, path)));
    let mut files = Vec::from_iter(named).join(", ");
    if conflicts.len() > MAX_NAMED_FILES {
        files = format!("{files} and {} more", conflicts.len() - MAX_NAMED_FILES);
    }
    Some(format!(
        "both the project and a container or an upload have changed {files}; choose a version, and apply again; to \
         use that of the project: wharf volume resolve {name} --keep project; to keep that in the volume: wharf \
         volume resolve {name} --keep container"
    ))
}

fn describe_no_conflicts(name: &str) -> String {
    format!("volume {name} has no file that both a container and its project have changed")
}

/// Returns the copies of the named volume that may have conflicts. A global service has a copy on each node.
pub(super) fn find_copies(
    state: &State,
    sessions: &Sessions,
    request: &VolumeJobRequest,
) -> Result<Vec<JobVolume>, Status> {
    let ([name], "") = (&request.names[..], request.node.as_str()) else {
        return Err(Status::invalid_argument("conflicts are resolved for one volume, on all its nodes"));
    };
    let mut copies = Vec::new();
    if let Some(volume) = find_copy(state, name) {
        // A node reports no conflicts of a volume that none of its tasks has.
        let nodes = list_nodes(state, volume).into_iter();
        let nodes =
            nodes.filter(|node| sessions.is_responding(*node) || has_reported_conflicts(state, *node, name));
        copies.extend(
            nodes.map(|node| JobVolume { is_elsewhere: true, ..JobVolume::new(state, volume, node) }),
        );
    }
    if copies.is_empty() {
        return Err(Status::failed_precondition(describe_no_conflicts(name)));
    }
    Ok(copies)
}

pub(super) async fn resolve(job: &Job, volumes: &[JobVolume], choice: ResolveConflicts) -> Result<()> {
    job.lock_resources(volumes.iter().map(|volume| Resource::Volume(volume.name.clone())).collect()).await;
    let state = job.core.published.state();
    let mut had_conflicts =
        volumes.iter().any(|volume| has_reported_conflicts(&state, volume.node, &volume.name));
    for volume in volumes {
        if !job.open(volume).await?.run(Step::ResolveConflicts(choice)).await?.conflicts.is_empty() {
            had_conflicts = true;
            job.send_awaits_apply();
        }
    }
    ensure!(had_conflicts, describe_no_conflicts(volumes.first().map_or("", |volume| volume.name.as_str())));
    Ok(())
}
