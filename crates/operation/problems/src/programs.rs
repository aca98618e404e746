//! Decides which of the programs that a node lacks are needed. Tasks and volumes can come to any node, for
//! example in a failover, so each node needs the programs of all features that the cluster uses.

use wharf_model::{Availability, Node};
use wharf_replicated::state::State;

/// Returns the package of each needed program that a node lacks, and a text with the effect and the remedy.
/// Only known names are returned, because the list comes from the node.
#[must_use]
pub fn list_needed_programs(state: &State, node: &Node) -> Vec<(&'static str, String)> {
    if node.availability == Availability::Drained {
        return Vec::new();
    }
    let lacks = |program: &str| node.description.missing_programs.iter().any(|missing| missing == program);
    let mut needed = Vec::new();
    if lacks("restic")
        && (state.cluster_repository().is_some()
            || state.volumes().any(|volume| state.active_backup_policy(volume).is_some()))
    {
        needed.push(("restic", "backups fail there"));
    }
    if lacks("git") && state.sources().next().is_some() {
        needed.push(("git", "its machine cannot fetch the Git repositories of stacks"));
    }
    if lacks("btrfs-progs") && state.volumes().any(|volume| volume.spec.standby.is_some()) {
        needed.push(("btrfs-progs", "it cannot keep volumes with a standby"));
    }
    let describe = |(program, effect): (&'static str, &str)| {
        let remedy = "install that package on its machine, or repeat wharf machine add for it";
        (program, format!("it lacks {program}, so {effect}: {remedy}"))
    };
    needed.into_iter().map(describe).collect()
}
