//! Finds the backups of a host path, which outlast its stand-in: while that volume is missing, and after it
//! was created again.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::{Context, Result};
use wharf_model::{
    BackupResult, DataId, Volume,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{
    access::Action,
    backup::{WrittenPath, list_cluster_names, list_nodes_with_restic, name_stand_in},
    command::Command,
    state::State,
    trust::choose_trusted_nodes,
};

use super::{
    Job, JobVolume,
    agent_job::find_step_failure,
    repositories::{self, Access},
    running::LIST,
};
use crate::{core::Core, leader::dispatcher::Sessions};
use wharf_proto::v1::StepFailure;

/// Returns the stack in a name that has the form of a stand-in's.
pub(super) fn parse_stack(name: &str) -> Option<&str> {
    name.split_once("_path.").map(|(stack, _)| stack)
}

/// Returns the volume for a job that lists the backups of the missing stand-in `name`. Its node gets the
/// password of the repository, so it must be trusted. That of the path comes first.
pub(super) fn find_missing(
    state: &State,
    sessions: &Sessions,
    name: &str,
    stack: &str,
    requested: Option<NodeId>,
) -> Result<JobVolume> {
    let mut homes = BTreeSet::new();
    for (data, record) in state.list_data() {
        if matches!(&data, DataId::Path(path) if name_stand_in(stack, path) == name) {
            homes.extend(record.list_homes());
        }
    }
    let with_restic = list_nodes_with_restic(state);
    let nodes = choose_trusted_nodes(state, |node| Some(with_restic.contains(&node.id)));
    let mut nodes = Vec::from_iter(nodes.iter().map(|node| node.id));
    nodes.retain(|node| sessions.is_responding(*node) && requested.is_none_or(|wanted| wanted == *node));
    let node = nodes.iter().find(|node| homes.contains(*node)).or(nodes.first()).with_context(|| {
        format!(
            "only a trusted node that responds can list the backups of {name}; see the nodes: wharf node ls"
        )
    })?;
    Ok(JobVolume::for_missing_stand_in(state, name, stack, *node))
}

/// Records the latest backup that earlier stand-ins have made of a path, if the present one has none.
pub(super) async fn recall_last(
    core: &Arc<Core>,
    sessions: &Arc<Sessions>,
    path: &WrittenPath,
) -> Result<()> {
    let name: Arc<str> = name_stand_in(&path.stack, &path.path).into();
    let is_new = |volume: &&Arc<Volume>| {
        volume.backups.is_stand_in && volume.backups.last_good.is_none() && volume.backups.failure.is_none()
    };
    let state = core.published.state();
    let Some(known) = state.volume(&name).filter(is_new) else { return Ok(()) };
    let volume = JobVolume::find(&state, known)?;
    // The job holds no volume and runs no command, so it needs no `Job::run`.
    let job = Job::for_schedule(core.clone(), sessions.clone(), LIST, std::slice::from_ref(&name));
    let mut agent = repositories::open(&job, &volume, Access::Read).await?;
    let mut backups = match repositories::read_list(&job, &mut agent, &volume, Action::Read).await {
        Err(error) if find_step_failure(&error) == StepFailure::NoRepository => return Ok(()),
        listed => listed?,
    };
    backups.retain(|backup| {
        let stored = repositories::convert(backup);
        *stored.stack == *path.stack && *stored.node_path == *path.path
    });
    // Numbers order only the backups of one cluster. Its present name comes first.
    let last = list_cluster_names(&state).into_iter().find_map(|cluster| {
        let own = backups.iter().filter(|backup| backup.cluster == cluster);
        own.max_by_key(|backup| (backup.number, backup.created))
    });
    let Some(last) = last else { return Ok(()) };
    // A user may be making a newer one.
    job.lock_resources(volume.list_resources().collect()).await;
    if core.published.state().volume(&name).filter(is_new).is_some() {
        let id = Some(last.id.as_str().into());
        let result = BackupResult { at: Timestamp(last.created), id, message: "".into(), warnings: None };
        let repository = volume.locate_repository()?;
        let command = Command::RecordBackup { name: name.to_string(), due: None, result, repository };
        core.proposer.propose_with_retry(command).await?;
    }
    Ok(())
}
