//! Frees a writer from its lease where that lease could only harm.
//!
//! If the controllers have no majority without the writer's machine, nothing can fail over when that machine
//! is lost. A lease would then only kill healthy tasks: after a crash of the other machine, or during a slow
//! restart of the agent. So the leader *waives* it. There are still never two writers, because:
//!
//! 1. After a waiver, the standby takes over only if the writer has stored the revocation, or if a person has
//!    removed its node and asks for the takeover. Each takeover revokes the waiver.
//! 2. The order gets a new version when the leader learns of that, so the wait of a takeover begins again.
//! 3. A new epoch has no waiver. Its first round shows that the writer knows that (rule 4 of `member`).

use super::{Report, Unit, limits::loses_quorum};
use crate::{
    error::Obstacle,
    ids::NodeId,
    level::Level,
    model::{Node, StandbyStep},
    state::State,
};
use std::collections::BTreeSet;

/// Returns whether a healthy writer on this node gets a waiver.
pub(super) fn deserves_waiver(state: &State, writer: NodeId) -> bool {
    state.level() >= Level::LEASE_WAIVERS && loses_quorum(state, &BTreeSet::from([writer]))
}

impl Unit<'_> {
    /// Returns the writer, if it is in the cluster and may run without a lease.
    pub(crate) fn find_unleased_writer<'a>(&self, state: &'a State) -> Option<&'a Node> {
        if self.record.may_lack_lease {
            state.node(self.record.order.writer).map(|node| &**node)
        } else {
            None
        }
    }

    /// Checks that the end of a lease would stop the writer.
    pub(crate) fn check_lease(&self, state: &State) -> Result<(), Obstacle> {
        match self.find_unleased_writer(state) {
            Some(Node { name, .. }) => Err(Obstacle(format!(
                "the controllers need the machine of {name}, so its tasks run without a lease (if they are \
                 stopped for good: wharf node rm {name})"
            ))),
            None if self.record.may_lack_lease => Err(Obstacle(
                "the removed writer had no lease, so make sure that its containers have stopped".to_owned(),
            )),
            None => Ok(()),
        }
    }
}

/// Returns the step that waives the lease of a steady unit, or ends the waiver. `report` is the writer's
/// report about the present order.
pub(super) fn choose_waiver_step(state: &State, unit: &Unit<'_>, report: &Report) -> Option<StandbyStep> {
    let order = &unit.record.order;
    let is_deserved = deserves_waiver(state, order.writer);
    if order.waives_lease {
        // A writer that has lost its data can fail over, because its machine still runs.
        let has_failed = report.lacks_data && !report.error.is_empty();
        (!is_deserved || has_failed).then_some(StandbyStep::RevokeWaiver)
    } else if unit.record.may_lack_lease {
        Some(StandbyStep::ForgetWaiver)
    } else {
        (is_deserved && !report.lacks_data).then_some(StandbyStep::WaiveLease)
    }
}
