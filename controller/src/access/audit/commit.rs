//! Commits audit entries and uses of certificates, at once or from the `AuditQueue`. The leader proposes them
//! to Raft, and a follower sends them to the leader.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::AuditQueue;
use crate::{base::clock, core::Core};
use wharf_codec::encode_command;
use wharf_proto::v1::{CommitRecordRequest, audit_api_client::AuditApiClient};
use wharf_replicated::command::{Command, Envelope};

/// Shortest time between two writes of the queue.
const QUEUE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the leader's response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before another attempt while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Commits `RecordAudit` or `RecordCertificate`. If the leader changes meanwhile, the command can be
/// committed twice.
///
/// # Errors
/// When no leader commits it in time.
pub(super) async fn commit(core: &Core, command: Command) -> Result<(), Status> {
    let deadline = core.leader_timeout.deadline();
    loop {
        let attempt = timeout(ATTEMPT_TIMEOUT, commit_once(core, command.clone())).await;
        match attempt.unwrap_or_else(|_| Err(Status::unavailable("the leader does not respond"))) {
            Err(status) if status.code() == Code::Unavailable && Instant::now() + RETRY_DELAY < deadline => {
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

/// Makes one attempt. `Unavailable` means that another attempt may succeed.
async fn commit_once(core: &Core, command: Command) -> Result<(), Status> {
    let current = *core.leadership.borrow();
    if current.leading {
        return Ok(core.proposer.propose(/* request */ None, command).await.map(drop)?);
    }
    // A controller that was just elected names itself as the leader before it is `leading`, and must not call
    // itself.
    let leader = current
        .leader
        .filter(|leader| *leader != core.id.0)
        .ok_or_else(|| Status::unavailable("no leader is known"))?;
    let channel = core.peers.channel(leader)?;
    let command = encode_command(&Envelope { at: clock::now(), request: None, command, audit: None }).into();
    match AuditApiClient::new(channel).commit_record(CommitRecordRequest { command }).await {
        Ok(_) => Ok(()),
        // The disks are full. `record_allowed` recognizes that by this code, so it is passed on.
        Err(status) if status.code() == Code::ResourceExhausted => Err(status),
        Err(status) => {
            Err(Status::unavailable(format!("the leader has not confirmed it: {}", status.message())))
        }
    }
}

/// Commits the queue for ever.
pub(crate) async fn commit_queued(core: Arc<Core>) {
    loop {
        core.extension::<AuditQueue>().added.notified().await;
        empty_queue(&core).await;
        sleep(QUEUE_INTERVAL).await;
    }
}

/// Commits the queue before the controller stops, unless that takes long.
pub(crate) async fn commit_before_stop(core: &Core) {
    if timeout(QUEUE_INTERVAL, empty_queue(core)).await.is_err() {
        tracing::warn!("cannot write the last entries of the audit log");
    }
}

/// Commits everything in the queue. What fails is put back for the next call.
async fn empty_queue(core: &Core) {
    for command in core.extension::<AuditQueue>().take_commands() {
        if let Err(status) = commit(core, command.clone()).await {
            tracing::debug!(reason = status.message(), "cannot write the audit log; retrying");
            core.extension::<AuditQueue>().put_back(command);
        }
    }
}
