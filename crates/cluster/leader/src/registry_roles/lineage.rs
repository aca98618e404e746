//! Decides which stores of a registry may be overwritten.
//!
//! A *lineage* is a history of writes with ascending numbers. Whenever the primary may lack acknowledged
//! writes, for example after its start, it *forks*: it begins a new lineage, which records up to which write
//! it contains the earlier ones. A store becomes a standby only if the present lineage contains its writes.
//! Any other store has *diverged*, and keeps its data.

use std::time::Duration;

use wharf_model::{
    RegistryReplica, RegistryRoles, ReplicaReport, WRITES_PER_EPOCH, count_writes_before,
    planted_bugs::{self, Bug},
};

/// Largest number of epochs by which a report can advance the roles. Later failovers must be able to outrank
/// whatever a replica has claimed.
pub(super) const MAX_EPOCH_STEP: u64 = 1_000;
/// Largest number of earlier lineages that are remembered. The stores of older ones count as diverged.
const MAX_ANCESTORS: usize = 32;

/// Returns whether the present lineage contains every acknowledged write of the sender's store.
pub(super) fn is_copy(report: &ReplicaReport, roles: &RegistryRoles) -> bool {
    let Some(known) = &report.roles else { return false };
    let is_ancestor = |(lineage, last): &(String, u64)| *lineage == known.lineage && report.writes <= *last;
    (known.lineage == roles.lineage && known.epoch <= roles.epoch)
        || roles.guards.ancestors.iter().any(is_ancestor)
}

/// Returns whether the sender's store may have the only copy of an image.
pub(super) fn has_diverged(report: &ReplicaReport, roles: &RegistryRoles) -> bool {
    !report.is_empty && !is_copy(report, roles)
}

/// Returns the number up to which the sender's store has the writes of the present lineage.
pub(super) fn count_contained_writes(report: &ReplicaReport, roles: &RegistryRoles) -> u64 {
    if is_copy(report, roles) { report.writes } else { 0 }
}

/// Returns the roles of a lineage without ancestors and standbys. `former` are the roles that it replaces.
pub(super) fn start_lineage(
    report: &ReplicaReport,
    former: Option<&RegistryRoles>,
    epoch: u64,
    now: Duration,
) -> RegistryRoles {
    let mut roles = RegistryRoles {
        lineage: name_lineage(&report.replica, epoch, now),
        epoch,
        is_replicated: epoch > 0,
        primary: report.replica.clone(),
        ..RegistryRoles::default()
    };
    if let Some(former) = former {
        roles.version = former.version;
        roles.guards.identities.clone_from(&former.guards.identities);
    }
    if roles.is_replicated {
        raise_epoch(&mut roles, report);
    }
    roles
}

/// Begins a lineage that continues the store of `primary`. Only the standbys for which `stays` holds remain
/// listed. The others have to show that they have not diverged when they report again.
pub(super) fn fork(
    roles: &mut RegistryRoles,
    primary: &ReplicaReport,
    stays: impl Fn(&RegistryReplica) -> bool,
    now: Duration,
) {
    roles.standbys.retain(&stays);
    roles.in_sync.retain(stays);
    roles.guards.may_be_outdated = false;
    // Tests activate this bug to prove that the simulation detects it.
    if planted_bugs::is_active(Bug::RegistryLineageKept) {
        return;
    }
    let has_served_epoch = primary.roles.as_ref().is_some_and(|known| {
        known.primary == primary.replica && known.lineage == roles.lineage && known.epoch == roles.epoch
    });
    let last = if primary.is_empty {
        0
    } else if has_served_epoch {
        // It has taken over with all acknowledged writes of earlier epochs.
        primary.writes.max(count_writes_before(roles.epoch))
    } else {
        count_contained_writes(primary, roles)
    };
    let parent = std::mem::replace(&mut roles.lineage, name_lineage(&primary.replica, roles.epoch, now));
    let ancestors = &mut roles.guards.ancestors;
    ancestors.push((parent, last));
    for (_, contained) in ancestors.iter_mut() {
        *contained = last.min(*contained);
    }
    ancestors.drain(..ancestors.len().saturating_sub(MAX_ANCESTORS));
    raise_epoch(roles, primary);
}

/// Makes sure that the next epoch has higher write numbers than the primary's store, which may have diverged.
fn raise_epoch(roles: &mut RegistryRoles, primary: &ReplicaReport) {
    roles.epoch =
        (primary.writes / WRITES_PER_EPOCH).clamp(roles.epoch, roles.epoch.saturating_add(MAX_EPOCH_STEP));
}

/// The time makes the name unique, because a restored cluster repeats epochs and versions.
fn name_lineage(primary: &RegistryReplica, epoch: u64, now: Duration) -> String {
    format!("{:.40}/{epoch}/{}", primary.store, now.as_nanos())
}
