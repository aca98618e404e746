//! Finds out whether a repository in a directory is shared between nodes: other nodes look for the backup
//! that was just stored there. They only read file names, so they need neither restic nor the password.

use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{Job, agent_job::AgentJob};
use wharf_model::{BackupHistory, ids::NodeId};
use wharf_problems::{describe_unshared_repository, read_backup_warnings};
use wharf_proto::v1::{FindBackup, OpenVolume, open_stream::What, volume_step::Step};
use wharf_replicated::{
    backup::{Repository, list_nodes_with_restic},
    trust::choose_trusted_nodes,
};

/// Largest number of nodes that look for a backup.
const MAX_NODES: usize = 3;
/// Time for a node to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Each job of an agent needs the name of a volume, although this job uses none.
const PROBE_VOLUME: &str = "wharf-repository-probe";

/// Warns the client if other nodes do not find the backup `id` that `writer` has stored. Returns the warning,
/// which is empty if all is well. Returns `None` if no node can tell, because all fail or are too old.
pub(super) async fn warn_if_unshared(job: &Job, location: &str, writer: NodeId, id: &str) -> Option<String> {
    let state = job.core.published.state();
    if Repository::parse(location) != Ok(Repository::Directory) || state.nodes().all(|node| node.id == writer)
    {
        return Some(String::new());
    }
    // Nodes that make backups are the most likely to have the mount.
    let with_restic = list_nodes_with_restic(&state);
    let nodes = choose_trusted_nodes(&state, |node| {
        (node.id != writer && job.sessions.is_responding(node.id)).then(|| with_restic.contains(&node.id))
    });
    let mut probes = FuturesUnordered::new();
    for node in nodes.iter().take(MAX_NODES) {
        let node = node.id;
        probes.push(async move { (node, timeout(PROBE_TIMEOUT, has_backup(job, node, location, id)).await) });
    }
    let mut others = Vec::new();
    while let Some((node, answer)) = probes.next().await {
        match answer {
            Ok(Ok(true)) => return Some(String::new()),
            Ok(Ok(false)) => others.push(state.node_name(node)),
            _ => {}
        }
    }
    if others.is_empty() {
        return None;
    }
    others.sort();
    let warning = describe_unshared_repository(location, &state.node_name(writer), &others);
    job.send_note(format!("warning: {warning}"));
    Some(warning)
}

/// Warns the client if `agent` has found the repository on the disk of the data. Returns the warning, which
/// is empty if all is well.
pub(super) fn warn_if_same_disk(job: &Job, agent: &AgentJob, location: &str, node: NodeId) -> String {
    if !agent.shares_disk {
        return String::new();
    }
    let warning = format!(
        "the repository {} is on the same disk as the data of node {}, so both are lost together: use another \
         machine, with SFTP or S3",
        wharf_units::text::quote_word(location),
        job.core.published.state().node_name(node)
    );
    job.send_note(format!("warning: {warning}"));
    warning
}

/// Returns the warning of the last backup, which stays until a node has found a backup.
pub(super) fn read_last_warning(history: &BackupHistory) -> String {
    history.last_good.as_ref().map(read_backup_warnings).unwrap_or_default().unshared
}

async fn has_backup(job: &Job, node: NodeId, location: &str, id: &str) -> Result<bool> {
    let name = job.core.published.state().node_name(node);
    let what = What::Volume(OpenVolume { name: PROBE_VOLUME.to_owned(), ..OpenVolume::default() });
    let mut agent = AgentJob::open_job(&job.sessions, node, &name, what).await?;
    let request = FindBackup { directory: location.to_owned(), id: id.to_owned() };
    Ok(!agent.run(Step::FindBackup(request)).await?.copies.is_empty())
}
