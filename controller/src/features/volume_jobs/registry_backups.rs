//! Backs up the images and accounts of the cluster's registry, without which a restored cluster could not
//! start the services that it has built. The agent on the machine of the registry's primary reads its store.
//!
//! Each backup follows a backup of the state, so that it has all images of that state, and gets the same
//! time, so that the same rules keep both.

use anyhow::{Context, Result, bail};

use super::{
    Job,
    agent_job::AgentJob,
    repositories::{self, Access},
};
use wharf_model::{ClusterRepository, RegistryReplica, ids::NodeId};
use wharf_problems::describe_failed_registry_backup;
use wharf_proto::v1::{NoArguments, UploadBackup, volume_step::Step};
use wharf_replicated::{
    backup::{REGISTRY_TAG, Section},
    state::State,
    trust::choose_trusted_nodes,
};

/// Stores the registry, and returns a remark or an empty text. The error is the warning about a failure.
pub(super) async fn store_registry(
    job: &Job,
    repository: &ClusterRepository,
    upload: UploadBackup,
) -> Result<String, String> {
    upload_registry(job, repository, upload).await.map_err(|reason| {
        let warning = describe_failed_registry_backup(&format!("{reason:#}"));
        job.send_note(format!("warning: {warning}"));
        warning
    })
}

/// Returns a warning if no agent can read the registry's store, which the user may have chosen by running it
/// elsewhere. Otherwise, the text is empty.
async fn upload_registry(job: &Job, repository: &ClusterRepository, upload: UploadBackup) -> Result<String> {
    let state = job.core.published.state();
    let own = state.registries().filter(|registry| registry.cache || registry.default);
    let primary = own.filter_map(|registry| Some((registry.cache, &registry.roles.as_ref()?.primary)));
    let Some((_, primary)) = primary.max_by_key(|(is_cache, _)| *is_cache) else { return Ok(String::new()) };
    let (mut agent, node) = match find_store(job, &state, primary).await {
        Ok(found) => found,
        Err(reason) => {
            let warning =
                format!("the images of registry {} are not in the backup: {reason:#}", primary.address);
            job.send_note(format!("warning: {warning}"));
            return Ok(warning);
        }
    };
    job.running.begin_step("storing the images of the registry");
    job.send_note(format!("storing the images of the registry on {}", state.node_name(node)));
    let request = job.core.vault.unlock_section(&state, repository, Section::Registry, node)?;
    // The section of the state has shown that the repository is not lost.
    agent.run(Access::Create.create_step(request)).await?;
    let cluster = upload.cluster.clone();
    agent.run(Step::UploadRegistry(upload)).await?;
    agent.run(Step::CheckRepository(NoArguments {})).await?;
    // As for the state, old backups that cannot be deleted do not spoil the new one.
    let deleted =
        repositories::delete_expired_in_section(job, &mut agent, &repository.policy, &cluster, REGISTRY_TAG);
    Ok(deleted
        .await
        .err()
        .map(|reason| format!("old backups of the registry stay: {reason:#}"))
        .unwrap_or_default())
}

/// Starts a job on the node that has the store of a replica. The node gets the password for all images, so it
/// must be trusted.
async fn find_store(job: &Job, state: &State, replica: &RegistryReplica) -> Result<(AgentJob, NodeId)> {
    let (host, _) = replica.address.rsplit_once(':').context("its address has no port")?;
    let nodes = choose_trusted_nodes(state, |node| {
        let is_there = node.description.has_address(host) || node.description.hostname == host;
        (is_there && job.sessions.is_responding(node.id)).then_some(())
    });
    let Some(node) = nodes.first().map(|node| node.id) else {
        bail!("no trusted node responds on its machine");
    };
    let name = state.node_name(node);
    let mut agent = AgentJob::open(&job.sessions, state, node, &name, REGISTRY_TAG, &job.running).await?;
    agent.run(Step::FindRegistry(replica.store.clone())).await?;
    Ok((agent, node))
}
