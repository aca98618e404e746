//! The gate between a cluster and the outside world.
//!
//! A restored cluster has the channels, schedules, DNS zones, repositories and storage systems of its
//! original, which still runs if the restore is a drill. So it is *silent* until an admin *activates* it: it
//! runs its services, but uses none of these.
//!
//! Its containers have the original's settings, too. So those on nodes that joined after the restore are
//! *isolated*: they open no connections out of the cluster. Nodes from before it may serve a real site, and
//! are not.

use super::{Rejection, RejectionKind, State};
use wharf_model::{
    AddressRange, ContainerSpec, NetworkDriver, NetworkMode, Service, error::InvalidValue, ids::NodeId,
};

/// Command with which an admin activates a restored cluster.
pub const ACTIVATE_COMMAND: &str = "wharf restore --original-is-gone";

/// Label of a node with the addresses that its isolated containers may reach, or with `all`.
pub const OUTSIDE_LABEL: &str = "wharf.outside";

/// Parses a value of [`OUTSIDE_LABEL`]. Returns its ranges, sorted and without overlaps, or `None` for `all`.
///
/// # Errors
/// If an entry is not an address or a range.
pub fn parse_outside_label(text: &str) -> Result<Option<Vec<AddressRange>>, InvalidValue> {
    if text == "all" {
        return Ok(None);
    }
    let entries = text.split(',').map(|entry| entry.trim().parse::<AddressRange>());
    let mut ranges = entries.collect::<Result<Vec<_>, _>>()?;
    ranges.sort_unstable();
    // A range sorts before the ranges that it contains.
    ranges.dedup_by(|later, earlier| earlier.contains(later.first()));
    Ok(Some(ranges))
}

/// Returns why a silent cluster starts no task that can write to `storage`, which other machines share.
#[must_use]
pub fn describe_shared_writer(storage: &str) -> String {
    format!(
        "the original of this restored cluster may still write to {storage}, which is shared storage; if the \
         original is gone, run: {ACTIVATE_COMMAND}"
    )
}

impl State {
    /// Returns whether the cluster must not act on the outside world.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.cluster.as_ref().is_some_and(|info| info.is_silent)
    }

    /// Returns the only addresses outside of the cluster that the containers of a node may reach, or `None`
    /// if they are not isolated.
    #[must_use]
    pub fn find_isolation(&self, node: NodeId) -> Option<Vec<AddressRange>> {
        let restored = self.cluster.as_ref().filter(|info| info.is_silent)?.restores.last()?;
        let node = self.node(node).filter(|node| node.joined > *restored)?;
        match node.labels.get(OUTSIDE_LABEL).map(|text| parse_outside_label(text)) {
            Some(Ok(allowed)) => allowed,
            Some(Err(_)) | None => Some(Vec::new()),
        }
    }

    /// Returns whether a node's containers are isolated, but the packets of this one would bypass its filter.
    #[must_use]
    pub fn would_escape_isolation(&self, node: NodeId, container: &ContainerSpec) -> bool {
        let is_cni =
            |name: &str| self.network(name).is_some_and(|network| network.spec.driver == NetworkDriver::Cni);
        self.find_isolation(node).is_some()
            && (container.network_mode == NetworkMode::Host || container.network_names().any(is_cni))
    }

    /// Checks that the cluster may do what a request asks for. `action` completes "it does not".
    ///
    /// # Errors
    /// If the cluster is silent.
    pub fn check_active(&self, action: &str) -> Result<(), Rejection> {
        if !self.is_silent() {
            return Ok(());
        }
        let words = Vec::from_iter(ACTIVATE_COMMAND.split(' ').skip(1));
        Err(RejectionKind::SilentCluster.advise(self.level(), [words.as_slice()], |[command]| {
            format!(
                "this cluster was restored from a backup, so it does not {action} while its original may \
                 still run; if the original is gone, run: {command} (upgrade the client if it lacks that \
                 option)"
            )
        }))
    }

    /// Returns whether a silent cluster has open runs of a job from its backup. The original completes them.
    pub fn has_runs_of_original(&self, job: &Service) -> bool {
        let restored =
            self.cluster.as_ref().filter(|info| info.is_silent).and_then(|info| info.restores.last());
        restored.is_some_and(|at| job.executions.iter().any(|run| !run.has_ended() && run.started < *at))
    }
}
