//! Sets the cluster's time back to the time of the controllers' clocks.
//!
//! The time in the replicated state normally never decreases. If the clocks were once wrong and far ahead,
//! the cluster's time stays ahead after they are corrected. The "lead" is this difference.

use std::time::Duration;

use tonic::Status;

use crate::{
    access::{Call, write_request::write},
    base::clock::millis,
    leader::LoopControl,
};
use wharf_model::ids::Timestamp;
use wharf_proto::v1::{ResetTimeRequest, ResetTimeResponse};
use wharf_replicated::command::Command;

/// Smallest lead of the cluster's time that is taken back. A smaller lead disappears within minutes.
const MIN_LEAD: Duration = Duration::from_secs(60);
/// Largest difference between the clocks of the controllers and of the client.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(300);

/// Sets the cluster's time back, and returns the lead that it had. Changes nothing if the lead is small.
pub(super) async fn reset(call: &Call, request: ResetTimeRequest) -> Result<ResetTimeResponse, Status> {
    let state = call.read_latest().await?.state;
    let controllers_time = read_clocks(call)?;
    // From within the cluster, clocks that are behind look the same as a cluster time that is ahead. The
    // client's clock is an independent reference.
    let difference = controllers_time.abs_diff(Timestamp(request.clock));
    if difference > MAX_CLOCK_DIFFERENCE {
        return Err(Status::failed_precondition(format!(
            "the clocks of the controllers and of this computer differ by {}; correct them first, for example with: \
             timedatectl set-ntp true",
            humantime::format_duration(Duration::from_secs(difference.as_secs()))
        )));
    }
    let lead = call.proposer.now().max(state.now()).duration_since(controllers_time);
    if lead < MIN_LEAD {
        return Ok(ResetTimeResponse::default());
    }
    // The change runs in a tokio task of its own. Otherwise, a client that disconnects would cancel it
    // halfway, with the leader's clock and the state at different times.
    let call = call.clone();
    let change = tokio::spawn(async move { set_back(&call, &request.request_id, lead).await });
    change.await.map_err(|error| Status::internal(format!("the request failed: {error}")))??;
    Ok(ResetTimeResponse { lead: millis(lead) })
}

/// Proposes the earlier time. The leader's background loops are paused first: they remember timestamps, and a
/// single command with the previous time would undo the change.
async fn set_back(call: &Call, request_id: &[u8], lead: Duration) -> Result<(), Status> {
    let _pause = call.extension::<LoopControl>().pause().await;
    let to = read_clocks(call)?;
    // Another request may have reset the time while this one waited for the pause.
    if call.published.state().now() <= to {
        return Ok(());
    }
    // From here on, new commands carry the earlier time.
    call.proposer.start_clock(to);
    let change = async {
        // This read gives commands that already carry the previous time a chance to enter the log first.
        call.read_latest().await?;
        write(call, request_id, Command::SetTimeBack { from: to.plus(lead), to }).await
    };
    let result = change.await;
    // The leader's clock is dropped also after a failure, so that it continues from the state's time in
    // either case.
    call.proposer.stop_clock();
    result.map(drop)
}

/// Returns the median of the controllers' clocks.
fn read_clocks(call: &Call) -> Result<Timestamp, Status> {
    let unknown = || Status::unavailable("the leader does not know the clocks of the other controllers yet");
    call.proposer.read_clocks().ok_or_else(unknown)
}
