//! Keeps a restore from replacing the files in a directory of a node unasked.
//!
//! A volume with `o: bind`, or a project's directory in place, can outlive its node: on a file server, or on
//! a disk that a new machine has got. Its files are then newer than any backup, and during a drill the
//! original cluster still uses them.

use anyhow::{Context, Result};

use super::{Job, capture::OpenVolume};
use wharf_proto::v1::{NoArguments, volume_step::Step};
use wharf_units::CommandLine;

/// Refusal of a restore, which clients recognize by `Cause::keeps_files`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct KeptFiles(String, pub(super) [CommandLine; 2]);

/// Fails if a node finds files in the directory of a volume that has to keep them.
pub(super) async fn check(job: &Job, agents: &mut [OpenVolume<'_>]) -> Result<()> {
    let state = job.core.published.state();
    for OpenVolume { volume, agent } in agents.iter_mut().filter(|open| open.volume.keeps_files) {
        let (name, node) = (&volume.name, &volume.node_name);
        let Some(path) = state.volume(name).and_then(|known| known.spec.find_node_path()) else { continue };
        let reply = agent.run(Step::FindFiles(NoArguments {})).await;
        if !reply.with_context(|| format!("volume {name}"))?.has_files {
            continue;
        }
        let caution = if state.is_silent() { "; in a drill, the original may still use them" } else { "" };
        let keep = CommandLine::wharf(["volume", "use", name, "--node", node]);
        let replace = CommandLine::wharf(["volume", "restore", name, "--backup", "latest", "--node", node]);
        let message = format!(
            "{path} on {node} has files, which were kept{caution}; to start with these files: {keep}; to replace \
             them by the backup: {replace}"
        );
        return Err(KeptFiles(message, [keep, replace]).into());
    }
    Ok(())
}
