//! The standby node's side of the replication of a standby unit. It answers the requests of the *writer*, the
//! node whose tasks use the volumes:
//!
//! * `Ask` renews the writer's lease, without which its tasks are killed.
//! * `Compare` asks for the digest of a snapshot (`comparison`).
//! * `Start` begins a *round*, which transfers one btrfs snapshot. It names the writer's *epoch*, a number
//!   that rises when the leader changes a role.
//!
//! ```text
//! writer                                standby
//! Start(epoch)                  ->
//!                               <-      Offer(snapshot that the standby has, or "")
//! Unchanged, or
//! Begin(name), Data..., End     ->      validates the stream, and runs `btrfs receive`
//!                               <-      Done, or Error
//! ```
//!
//! A round counts only when it is complete and durable. The unit's record then names the snapshot as its
//! `copy`. The record also has the leader's latest *order*, which assigns the roles.
//!
//! The times of the copy and of the last contact with the writer are kept twice: on the boot clock
//! (`read_clock`) for the reports to the leader, and on the wall clock (`now`) in the record, which outlives
//! a reboot. The leader estimates from them how many writes a failover would lose.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin};
use tokio::time::timeout;
use wharf_files::run_blocking;
use wharf_model::ids::NodeId;
use wharf_proto::v1::standby_frame::Frame;
use wharf_runtime::lease::read_clock;
use wharf_standby::{Arrival, Release};

use super::link::{LinkError, receive, send, send_offer};
use super::store::is_snapshot_name;
use super::stream::StreamFilter;
use super::unit::{Unit, read_clocks};
use crate::images::NodeLink;
use crate::tasks::task::now;

/// Largest number of bytes of the errors of `btrfs receive` that are read.
const MAX_ERROR_BYTES: u64 = 4096;
/// Longest wait for `btrfs receive`. A stream can block it for ever, by letting it open a named pipe.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

const STALLED: &str = "btrfs receive makes no progress";
const INVALID_STREAM: &str = "the writer has sent an invalid stream";

/// Answers the requests of a node, until one fails.
pub(super) async fn answer_writer(unit: Arc<Unit>, caller: NodeId, mut link: NodeLink) {
    while let Ok(request) = receive(&mut link).await {
        let is_release = matches!(request, Frame::Ask(_))
            && matches!(unit.status.lock().release, Some(Release::Stored | Release::Accepted));
        let result = match request {
            Frame::Ask(_) => confirm(&unit, caller),
            Frame::Release(_) => confirm(&unit, caller).map(|()| note_accepted_release(&unit)),
            Frame::Start(epoch) => receive_round(&unit, caller, epoch, &mut link).await,
            Frame::Compare(request) => super::comparison::answer(&unit, caller, &request, &mut link).await,
            _ => return,
        };
        let has_failed = result.is_err();
        let answer = match result {
            Ok(()) if is_release => Frame::Release(true),
            Ok(()) => Frame::Done(true),
            Err(error) => Frame::Error(unit.describe_failure(&error)),
        };
        if send(&mut link, answer).await.is_err() || has_failed {
            return;
        }
    }
}

fn note_accepted_release(unit: &Unit) {
    let mut status = unit.status.lock();
    if status.release == Some(Release::Stored) {
        status.release = Some(Release::Accepted);
    }
}

/// Renews the writer's lease by returning `Ok`, if this node is still its standby.
fn confirm(unit: &Arc<Unit>, caller: NodeId) -> Result<()> {
    // Reports take the same lock, so none can show a takeover without this grant.
    let mut status = unit.status.lock();
    let record = unit.read();
    status.confirm(&record, caller, read_clock())?;
    drop(status);
    // This runs in the background, because the lease must not wait for the disk.
    let unit = unit.clone();
    let now = now();
    if record.is_contact_outdated(now) {
        // If this fails, the next request retries it.
        tokio::spawn(async move { drop(unit.change(|record| record.held.contacted_at = Some(now)).await) });
    }
    Ok(())
}

/// Checks that `caller` may send a round, receives it under the lock of the unit's disk, and notes the
/// outcome for the reports.
async fn receive_round(unit: &Arc<Unit>, caller: NodeId, epoch: u64, link: &mut NodeLink) -> Result<()> {
    let check = || {
        let record = unit.read();
        unit.status.lock().accept_round(&record, caller, epoch)?;
        anyhow::Ok(record)
    };
    // The first check rejects other nodes without waiting for the lock. The second sees changes during the
    // wait.
    check()?;
    let _disk = unit.disk.lock().await;
    let base = check()?.held.copy.clone();
    let result = store_round(unit, caller, epoch, base, link).await;
    // If both nodes report an error, the leader shows the standby's. So a broken link is not reported here,
    // because it would hide the writer's reason for giving up.
    let own_error = result.as_ref().err().filter(|error| !error.is::<LinkError>());
    unit.note_failure(&mut unit.status.lock().round_error, own_error);
    result
}

/// Offers the snapshot `base` to the writer, receives the answer, and records the resulting copy.
async fn store_round(
    unit: &Arc<Unit>,
    caller: NodeId,
    epoch: u64,
    base: Option<String>,
    link: &mut NodeLink,
) -> Result<()> {
    let blocking_unit = unit.clone();
    // Delete the snapshots of older or failed rounds, and offer `base` only if it really exists.
    let base = run_blocking(move || -> std::io::Result<_> {
        blocking_unit.store.keep_only(base.as_deref())?;
        Ok(base.filter(|name| blocking_unit.store.has_snapshot(name)))
    })
    .await?;
    // The age of the copy counts from now, because the writer makes its snapshot only after it has received
    // the offer.
    let offered = read_clocks();
    let is_of_epoch = unit.read().member.has_current_copy();
    send_offer(link, base.clone().unwrap_or_default(), is_of_epoch).await?;
    let name = match unit.run_in_epoch(epoch, receive(link)).await? {
        Frame::Unchanged(_) => base.context("there is no copy yet")?,
        Frame::Begin(name) if is_snapshot_name(&name) && base.as_ref() != Some(&name) => {
            receive_snapshot(unit, epoch, &name, base, link).await?;
            unit.keep_copy_unless_continued(&name).await?;
            name
        }
        _ => bail!("the writer has sent an unexpected message"),
    };
    // A writer that has needed no lease so far has begun one just before the end of this round.
    unit.status.lock().observations.note_grant(read_clock());
    let arrival = Arrival { writer: caller, epoch, name, offered };
    unit.change(|record| record.store_round(&unit.status.lock(), &arrival, now())).await??;
    unit.status.lock().note_arrival(&arrival, read_clock());
    Ok(())
}

/// Receives the snapshot `name`, and makes it durable. After a failure, deletes every snapshot except `base`.
async fn receive_snapshot(
    unit: &Arc<Unit>,
    epoch: u64,
    name: &str,
    base: Option<String>,
    link: &mut NodeLink,
) -> Result<()> {
    let received = receive_stream(unit, epoch, name, link).await;
    let has_failed = received.is_err();
    let blocking_unit = unit.clone();
    let name = name.to_owned();
    let has_snapshot = run_blocking(move || -> std::io::Result<_> {
        let store = &blocking_unit.store;
        if has_failed {
            // The next round, or the tasks after a failover, may need the space.
            store.keep_only(base.as_deref())?;
            store.reclaim_space()?;
        }
        store.sync()?;
        Ok(store.has_snapshot(&name))
    })
    .await;
    // An error of the transfer is returned only now, because the cleanup has to free the space first. It
    // takes precedence over an error of the cleanup.
    received?;
    ensure!(has_snapshot?, INVALID_STREAM);
    Ok(())
}

/// Runs `btrfs receive` with the writer's stream. It is cancelled if the epoch ends.
async fn receive_stream(unit: &Unit, epoch: u64, name: &str, link: &mut NodeLink) -> Result<()> {
    let mut command = tokio::process::Command::from(unit.store.create_receiver());
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().context("cannot run btrfs receive")?;
    let result = unit.run_in_epoch(epoch, run_receiver(&mut child, name, link)).await;
    // The program must not write during the next step. This fails only if it has ended.
    let _ = child.kill().await;
    result
}

/// Feeds the stream to the process `btrfs receive`, and waits for its exit.
async fn run_receiver(child: &mut Child, name: &str, link: &mut NodeLink) -> Result<()> {
    let (stdin, stderr) =
        child.stdin.take().zip(child.stderr.take()).context("btrfs receive has no input")?;
    let has_read_all = feed_receiver(stdin, name, link).await?;
    let status = timeout(STALL_TIMEOUT, child.wait()).await.context(STALLED)??;
    // The program exits at its first error, so its few messages fit into the pipe, and can be read after the
    // exit.
    let mut errors = Vec::new();
    stderr.take(MAX_ERROR_BYTES).read_to_end(&mut errors).await?;
    let errors = String::from_utf8_lossy(&errors);
    ensure!(
        status.success() && has_read_all,
        "btrfs receive: {}",
        errors.trim().lines().next_back().unwrap_or_default()
    );
    Ok(())
}

/// Passes the checked stream to `btrfs receive`. Returns false if the program has ended early.
async fn feed_receiver(mut stdin: ChildStdin, name: &str, link: &mut NodeLink) -> Result<bool> {
    let mut filter = StreamFilter::new(name);
    loop {
        match receive(link).await? {
            Frame::Data(data) => {
                let commands = filter.push(&data).context(INVALID_STREAM)?;
                if timeout(STALL_TIMEOUT, stdin.write_all(&commands)).await.context(STALLED)?.is_err() {
                    return Ok(false);
                }
            }
            Frame::End(_) => return filter.finish().map(|()| true).context(INVALID_STREAM),
            _ => bail!("the writer has sent an unexpected message"),
        }
    }
}

#[cfg(test)]
mod tests {
    use wharf_model::{StandbyOrder, fencing::Leftover};

    use super::*;

    #[tokio::test]
    async fn a_dismissed_standby_renews_no_lease() {
        let directory = tempfile::tempdir().unwrap();
        let unit = Arc::new(Unit::new("1-1", directory.path(), &directory.path().join("leases")));
        let writer = NodeId(1);
        let standby = NodeId(2);
        let order = StandbyOrder { version: 1, writer, standby: Some(standby), ..StandbyOrder::default() };
        unit.change(|record| record.member.follow(standby, &order)).await.unwrap();
        confirm(&unit, writer).unwrap();
        unit.change(|record| record.end_role(Leftover::Keep, /* own */ &[])).await.unwrap();
        let refusal = confirm(&unit, writer).unwrap_err().to_string();
        assert_eq!(refusal, "it is not the standby of this writer, or is taking over");
    }
}
