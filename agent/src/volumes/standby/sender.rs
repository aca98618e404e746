//! The writer node's side of the replication of a standby unit. It has two independent jobs.
//!
//! `ask_standby` asks the standby node every second to renew the lease, without which the writer's tasks are
//! killed.
//!
//! `Rounds::send` transfers one btrfs snapshot (a *round*):
//!
//! ```text
//! writer                                standby
//! Start(epoch)                  ->
//!                               <-      Offer(snapshot that the standby has, or "")
//! Unchanged, or
//! Begin(name), Data..., End     ->      (the output of `btrfs send`, relative to the offered snapshot)
//!                               <-      Done
//! ```
//!
//! The *epoch* is a number that rises when the leader changes the writer or the standby. Until the standby
//! has a complete round of the present epoch, it cannot take over, and the writer needs no lease. So the
//! writer starts to depend on the lease (`Unit::require_lease`) before it sends `End`.

use std::convert::Infallible;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::ReaderStream;
use wharf_files::run_blocking;
use wharf_model::DataId;
use wharf_proto::v1::standby_frame::Frame;
use wharf_runtime::lease::read_clock;
use wharf_standby::{Record, RoundBase};

use super::Services;
use super::comparison::Comparisons;
use super::fallback::StreamFailures;
use super::link::{Offer, WriterLink, receive, receive_done, receive_offer, send};
use super::store::Store;
use super::unit::Unit;
use crate::error::format_error;
use crate::images::NodeLink;
use crate::volumes::points;

/// Time between two requests for the lease, and the longest time for one.
pub(super) const ASK_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest number of bytes of a stream in one message.
const CHUNK_SIZE: usize = 64 << 10;
/// Longest time without a message while `btrfs send` prints nothing.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Renews the lease at the standby. This has a link of its own, so that it never waits behind a round.
/// With `may_change`, it also stores a release.
pub(super) async fn ask_standby(services: &Services, unit: &Unit, may_change: bool) -> Infallible {
    let mut link = WriterLink::default();
    loop {
        // A granted lease counts from this time. The clock is read before the record, so that a request which
        // still goes to a former standby has a time before the first round to the new standby. Its answer
        // then cannot extend the lease that begins with that round.
        let sent_at = read_clock();
        let record = unit.read();
        if record.is_active_writer() && record.member.order().standby.is_some() {
            let ask = async {
                let link = link.open(services, &record).await?;
                send(link, Frame::Ask(true)).await?;
                let answer = receive(link).await?;
                let is_release = matches!(answer, Frame::Release(_));
                ensure!(
                    is_release || matches!(answer, Frame::Done(_)),
                    "the standby has sent an unexpected message"
                );
                unit.update_lease(Some(sent_at))?;
                anyhow::Ok(is_release)
            };
            let answer = match timeout(ASK_TIMEOUT, ask).await.context("it does not answer") {
                Ok(Ok(true)) if may_change => {
                    store_release(services, unit, &record, &mut link, sent_at).await
                }
                Ok(Ok(_)) => Ok(()),
                Err(error) | Ok(Err(error)) => Err(error),
            };
            if let Err(error) = answer {
                tracing::debug!(
                    unit = unit.id,
                    error = format_error(&error),
                    "the standby has not renewed the lease"
                );
                link.close();
            }
        } else {
            link.close();
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Stores the release that has answered a request of the time `sent_at`, and tells the standby.
async fn store_release(
    services: &Services,
    unit: &Unit,
    record: &Record,
    link: &mut WriterLink,
    sent_at: Duration,
) -> Result<()> {
    // This has no timeout, because a cancelled change could leave the disk ahead of the record in memory.
    unit.accept_release(record.member.order().epoch, sent_at).await?;
    let tell = async {
        let link = link.open(services, record).await?;
        send(link, Frame::Release(true)).await?;
        receive_done(link).await
    };
    timeout(ASK_TIMEOUT, tell).await.context("it does not answer")?
}

/// State that a writer keeps between its rounds.
#[derive(Default)]
pub(super) struct Rounds {
    link: WriterLink,
    /// Result of the previous round; `None` if that round has failed.
    last: Option<SentSnapshot>,
    failures: StreamFailures,
    /// `None` before the first round.
    comparisons: Option<Comparisons>,
}

/// Snapshot that the standby has stored.
struct SentSnapshot {
    epoch: u64,
    name: String,
    /// Number of the btrfs transaction up to which the snapshot has all changes.
    transaction: u64,
    /// False if the agent of the standby is too old for comparisons.
    can_compare: bool,
}

impl Rounds {
    /// Brings the copy of the standby up to date. After a success, it has all that was written before this
    /// call. The last round of a handover also compares both sides.
    pub(super) async fn send(
        &mut self,
        services: &Services,
        unit: &Arc<Unit>,
        record: &Record,
        is_last: bool,
    ) -> Result<()> {
        let epoch = record.member.order().epoch;
        if self.comparisons.take_if(|comparisons| comparisons.epoch != epoch).is_some() {
            self.failures = StreamFailures::default();
        }
        let comparisons = self.comparisons.get_or_insert_with(|| Comparisons::new(epoch));
        let is_due = comparisons.is_due(self.last.as_ref().map(|last| last.name.as_str()), Instant::now());
        // The sample of a handover can miss a known difference whose repair has failed.
        if is_last && !comparisons.is_repaired && unit.status.lock().bad_copy_epoch == Some(epoch) {
            comparisons.needs_repair = true;
        }
        let is_repair = comparisons.needs_repair;
        // Without `last`, the round sends a new snapshot even if nothing seems to have changed.
        let last = self.last.take().filter(|last| {
            let needs_snapshot = is_last || comparisons.needs_repair || (is_due && last.can_compare);
            last.epoch == epoch && !needs_snapshot
        });
        let round = async {
            let link = self.link.open(services, record).await?;
            let sent = send_round(unit, link, epoch, last, &mut self.failures, &mut comparisons.needs_repair)
                .await?;
            comparisons.is_repaired |= is_repair;
            if sent.can_compare && is_last {
                comparisons.check_last(unit, link, &sent.name).await?;
            } else if sent.can_compare
                && let Err(error) = comparisons.advance(unit, link, is_due.then(|| sent.name.clone())).await
            {
                // The round itself has succeeded, and another comparison follows.
                tracing::warn!(
                    unit = unit.id,
                    error = format_error(&error),
                    "cannot compare volumes with their standby"
                );
                self.link.close();
            }
            anyhow::Ok(sent)
        };
        match round.await {
            Ok(sent) => {
                self.last = Some(sent);
                Ok(())
            }
            Err(error) => {
                self.link.close();
                Err(error)
            }
        }
    }
}

/// What a round has to send.
struct RoundPlan {
    /// Snapshot that both nodes have, so that only the difference from it is sent.
    base: Option<String>,
    /// False if it is certain that the standby already has all writes.
    has_changed: bool,
}

/// Deletes all snapshots except the one that the standby has offered, and plans the round. `transaction` is
/// the transaction of the offered snapshot, if it is known. Blocks.
fn prepare_round(store: &Store, offer: String, transaction: Option<u64>) -> io::Result<RoundPlan> {
    let common = store.has_snapshot(&offer).then_some(offer);
    let RoundBase { common: base, kept } = RoundBase::choose(store.list_rounds()?, common);
    store.keep_only(kept.as_deref())?;
    let has_changed = match transaction {
        Some(transaction) => store.has_changed_since(transaction)?,
        None => true,
    };
    Ok(RoundPlan { base, has_changed })
}

/// Takes the snapshot of a round, but never in the middle of a return. The mark of a return stays on this
/// node, so a standby would start on the mixed files. Blocks.
fn capture_round(unit: &Unit) -> io::Result<(String, u64)> {
    let _rewriting = unit.rewriting.lock();
    for name in &unit.read().wanted.volumes {
        let points = points::Store::of(&unit.volumes, &DataId::Volume(name.as_str().into()));
        if points.find_unfinished_return().is_some() {
            return Err(io::Error::other(format!("volume {name} has only a part of its restored files")));
        }
    }
    unit.store.create_snapshot()
}

/// Runs one round, and returns the snapshot that the standby has afterwards. `last` is the result of the
/// previous round in this epoch. Waits for the standby are cancelled if the epoch ends (`run_in_epoch`).
async fn send_round(
    unit: &Arc<Unit>,
    link: &mut NodeLink,
    epoch: u64,
    last: Option<SentSnapshot>,
    failures: &mut StreamFailures,
    needs_repair: &mut bool,
) -> Result<SentSnapshot> {
    let begun_at = read_clock();
    let start = async {
        send(link, Frame::Start(epoch)).await?;
        receive_offer(link).await
    };
    // The standby counts the age of its copy from its offer, so the snapshot must be made after the offer has
    // arrived.
    let Offer { snapshot: offer, is_of_epoch, stream_version } = unit.run_in_epoch(epoch, start).await?;
    let blocking_unit = unit.clone();
    let own = run_blocking(move || blocking_unit.store.list_rounds()).await?;
    unit.change(|record| record.check_offer(epoch, &own, &offer, is_of_epoch)).await??;
    // An outdated writer stays unchecked, so that the leader keeps the epoch until the state knows why.
    unit.status.lock().unchecked_until = None;
    let last = last.filter(|last| last.name == offer);
    let blocking_unit = unit.clone();
    let transaction = last.as_ref().map(|last| last.transaction);
    let RoundPlan { base, has_changed } =
        run_blocking(move || prepare_round(&blocking_unit.store, offer, transaction)).await?;
    if !has_changed && let Some(last) = last {
        // This round also ends a release.
        unit.require_lease(epoch, begun_at).await?;
        send(link, Frame::Unchanged(true)).await?;
        unit.run_in_epoch(epoch, receive_done(link)).await?;
        return Ok(last);
    }
    let is_replacement = *needs_repair || failures.needs_full_stream(Instant::now());
    // A full stream shows no descent, so the standby puts `base` aside until it is named as an ancestor. The
    // snapshot must have that list, because it may be the last one of a handover.
    if is_replacement && base.is_some() {
        let names = unit.read().wanted.volumes.clone();
        unit.note_ancestors(names).await?;
    }
    let blocking_unit = unit.clone();
    let (name, transaction) = run_blocking(move || capture_round(&blocking_unit)).await?;
    *needs_repair = false;
    // Both nodes keep `base` until a full stream has arrived. That stream has version 1, in case the newer
    // version is what fails.
    let (parent, version) = if is_replacement { (None, 1) } else { (base.as_deref(), stream_version) };
    let transfer = async {
        unit.run_in_epoch(epoch, send_stream(unit, link, &name, parent, version)).await?;
        unit.require_lease(epoch, begun_at).await?;
        send(link, Frame::End(true)).await?;
        unit.run_in_epoch(epoch, receive_done(link)).await
    };
    transfer.await.inspect_err(|_| failures.note(is_replacement, Instant::now()))?;
    *failures = StreamFailures::default();
    unit.change(|record| record.held.copy = Some(name.clone())).await?;
    Ok(SentSnapshot { epoch, name, transaction, can_compare: stream_version > 0 })
}

/// Sends `Begin` and the output of `btrfs send`, but not `End`.
async fn send_stream(
    unit: &Unit,
    link: &mut NodeLink,
    name: &str,
    base: Option<&str>,
    version: u32,
) -> Result<()> {
    send(link, Frame::Begin(name.to_owned())).await?;
    let mut command = tokio::process::Command::from(unit.store.create_sender(name, base, version));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().context("cannot run btrfs send")?;
    let stdout = child.stdout.take().context("btrfs send has no output")?;
    let mut chunks = ReaderStream::with_capacity(stdout, CHUNK_SIZE);
    loop {
        let data = match timeout(KEEPALIVE_INTERVAL, chunks.next()).await {
            Ok(Some(chunk)) => chunk?,
            Ok(None) => break,
            // An empty message is a keepalive.
            Err(_) => Default::default(),
        };
        send(link, Frame::Data(data)).await?;
    }
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "btrfs send: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
