//! Moves a volume that has a standby (a replicated copy on another node), by handing it over to that standby.
//! This file only starts the handover and reports its result to the client. The leader's loop for standbys
//! does the work, even if the client disconnects.

use anyhow::anyhow;
use futures::FutureExt;
use tonic::Status;

use super::{VolumeMover, job::wait_for_state};
use wharf_model::StandbyPhase;
use wharf_replicated::state::State;

impl VolumeMover {
    /// Begins the handover, and sends its result in the background.
    pub(super) async fn start_handover(self) -> Result<(), Status> {
        self.core.proposer.propose(Some(self.request_id), self.create_command()).await?;
        tokio::spawn(async move {
            let to = self.find_node_name(self.to);
            self.client
                .send_note(format!("stopping its tasks, and sending the last changes to its standby {to}"));
            let check = |state: &State| {
                let volume = state.volume(&self.name);
                if volume.is_some_and(|volume| volume.data.is_on(self.to)) {
                    return Some(Ok(()));
                }
                // The volume is not on the new node. If the phase of the handover has ended nevertheless, it
                // has failed.
                let phase = volume.and_then(|volume| Some(volume.standby.as_ref()?.order.phase));
                if phase == Some(StandbyPhase::Handover) {
                    return None;
                }
                Some(Err(anyhow!("the handover has failed; the log of its node's agent has the reason")))
            };
            let result = self.run_until_cancelled(wait_for_state(&self.core, check).boxed()).await;
            self.client.send_result(result.map_err(|reason| {
                Status::aborted(format!(
                    "volume {} is not on {to} yet: {reason:#}; see wharf volume ls",
                    self.name
                ))
            }));
        });
        Ok(())
    }
}
