//! Finds the successor of a leader that has fallen silent.
//!
//! A machine that loses its power closes no connection, and the session's timeout is several times as long as
//! an election. A shorter timeout would end the sessions of a leader that is only slow. So the agent keeps
//! its session, and meanwhile asks another controller. Only the news of a later term ends the session early.

use wharf_identity::Dialer;
use wharf_proto::v1::NextLeaderRequest;

use super::exchange::create_client;

/// Returns the address of the leader of a term after `term`, if one of the `others` learns of such a leader
/// within a few seconds.
pub(super) async fn find_next_leader(others: Dialer, term: u64) -> Option<String> {
    // Errors do not matter, because the session still has its timeout.
    let connected = others.connect().await.ok()?;
    let response = create_client(connected.channel).wait_for_next_leader(NextLeaderRequest { term }).await;
    let leader = response.ok()?.into_inner().leader;
    (!leader.is_empty()).then_some(leader)
}
