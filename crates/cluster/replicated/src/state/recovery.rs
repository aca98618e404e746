//! Prepares a state for a cluster that continues with a single controller, after all others were lost or from
//! a backup.

use super::{State, history::Content};
use crate::replay;
use std::sync::Arc;
use wharf_model::{
    Controller, NodeState,
    ids::{ControllerId, Timestamp},
};

/// Number of ids that a recovery skips at least. A leader may have assigned ids that this state does not
/// contain, but far fewer. The step equals only a second of [`IDS_PER_MILLISECOND`]: with a larger one,
/// recoveries would run ahead of the time, and a later restore of an older backup would repeat their ids.
const ID_STEP: u64 = 1 << 32;
/// Start of the time that [`IDS_PER_MILLISECOND`] counts: 2026-01-01T00:00:00Z in milliseconds since the Unix
/// epoch.
const ID_TIME_ORIGIN: Timestamp = Timestamp(1_767_225_600_000);
/// Ids reserved per millisecond: far more than a cluster assigns.
const IDS_PER_MILLISECOND: u64 = 1 << 22;

/// Controller that continues with a recovered state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryController {
    /// Controller that was a member and still exists.
    Survivor(ControllerId),
    /// New controller, with a state from a backup.
    New {
        /// Name of the controller.
        name: String,
        /// Address of the controller, as `host:port`.
        address: String,
    },
}

impl State {
    /// Makes `controller` the only controller and returns its id, or `None` if `controller` is a
    /// [`RecoveryController::Survivor`] that is not a member. New ids start far above those in use: agents
    /// may have tasks that this state does not contain, and their ids must not be reused.
    pub fn recover_with(&mut self, controller: &RecoveryController, at: Timestamp) -> Option<ControllerId> {
        let survivor = match controller {
            RecoveryController::Survivor(id) => Some(self.controllers.get(id)?.clone()),
            RecoveryController::New { .. } => None,
        };
        let before = self.clone();
        self.now = self.now.max(at);
        self.skip_ids(at);
        let first_new_id = self.next_id;
        self.await_volume_reports(/* is_restore */ survivor.is_none());
        super::volumes::copies::expect_present_data(self);
        // Replicated volumes and registries may have failed over since this state was written, so what it
        // says about their standbys cannot be trusted.
        crate::state::volumes::standby_events::forget_units(self);
        super::registries::forget_in_sync_standbys(self);
        super::points::distrust_points(self);
        // Users may have logged out of the console since this state was written.
        self.console_sessions.clear();
        let (controller, action, message) = match (survivor, controller) {
            (None, RecoveryController::New { name, address }) => {
                let id = ControllerId(self.next_id);
                self.next_id = self.next_id.saturating_add(1);
                let joined = self.now;
                if let Some(cluster) = &mut self.cluster {
                    cluster.restores.push(joined);
                    cluster.is_silent = true;
                }
                let created =
                    Controller { id, name: name.clone(), address: address.clone(), joined, votes: true };
                (created, "restored", "from a backup, with a new controller")
            }
            // The controller may have been demoted. It must vote now, because there is no other voter.
            (Some(survivor), _) => (
                Controller { votes: true, ..survivor },
                "recovered",
                "one controller continues without the others",
            ),
            // Not reached: an unknown survivor has ended the function above.
            (None, RecoveryController::Survivor(_)) => return None,
        };
        let removed: Vec<Controller> =
            self.controllers.values().filter(|other| other.id != controller.id).cloned().collect();
        for lost in removed {
            self.history.push(self.now, Content::new("controller", lost.name, "removed", &lost.address));
        }
        let cluster = self.cluster.as_ref().map(|info| info.id.clone()).unwrap_or_default();
        self.history.push(self.now, Content::new("cluster", cluster, action, message));
        self.limit_history();
        let id = controller.id;
        self.controllers = [(id, controller)].into_iter().collect();
        replay::recovery::undo_newer_steps(self, &before, first_new_id);
        Some(id)
    }

    /// Marks the nodes that have to report their volumes, because some may have been created or moved after
    /// this state was written. A backup can be so old that the nodes which were down in it count, too.
    fn await_volume_reports(&mut self, is_restore: bool) {
        let expected = self.nodes.values().filter(|node| is_restore || node.status.state != NodeState::Down);
        let expected: Vec<_> = expected.map(|node| node.id).collect();
        for id in expected {
            if let Some(node) = self.nodes.get_mut(&id) {
                Arc::make_mut(node).volumes.awaits_report = true;
            }
        }
    }

    /// Moves the next id beyond all ids that may have been assigned since this state was written: by a large
    /// step, and by the number possible in the time that has passed. So if the same backup is restored twice,
    /// the second cluster does not reuse the ids of the first one.
    fn skip_ids(&mut self, at: Timestamp) {
        // A round number keeps the names short that contain an epoch.
        let next_step = self.next_id.div_ceil(IDS_PER_MILLISECOND).saturating_mul(IDS_PER_MILLISECOND);
        let next_step = next_step.saturating_add(ID_STEP);
        let by_time = at.millis_since(ID_TIME_ORIGIN).saturating_mul(IDS_PER_MILLISECOND);
        self.next_id = next_step.max(by_time);
    }
}
