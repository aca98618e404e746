//! Compares the copy of a standby with the data of its writer, from time to time and in each handover.
//!
//! ```text
//! writer                                standby
//! Compare(snapshot)             ->      starts to read the snapshot, unless it has done that
//!                               <-      Digest(empty while it reads), Done
//! ```
//!
//! Both nodes read in the background, and the writer asks again after each round, so the copy stays recent.
//! If the digests differ, the writer reports that, and replaces the copy with a full stream.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::time::{Instant, sleep};
use wharf_files::run_blocking;
use wharf_model::ids::NodeId;
use wharf_proto::v1::standby_frame::Frame;
use wharf_proto::v1::{StandbyComparison, StandbyDigest};

use super::digest::{Reading, Scope};
use super::link::{receive, receive_done, send};
use super::unit::Unit;
use crate::images::NodeLink;

/// The pause after a comparison is this multiple of its duration, within the bounds below.
const PAUSE_FACTOR: u32 = 200;
const MIN_PAUSE: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// Shortest pause while the data does not change. The snapshots of a comparison write to the disks of both
/// nodes, which would otherwise never rest.
const IDLE_PAUSE: Duration = Duration::from_secs(3600);
/// Longest time for the comparison of a handover, and the time between its requests.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
const HANDOVER_INTERVAL: Duration = Duration::from_millis(50);

/// Result of a comparison.
enum Verdict {
    /// Both sides are equal. The writer has read for this time.
    Equal(Duration),
    /// The copy differs, or cannot be read. The writer has read for this time.
    Different(Duration),
    /// The writer cannot read its own data, for this reason. The copy may be the better one, so it stays.
    Unreadable(String),
}

/// The writer's comparisons in one epoch.
pub(super) struct Comparisons {
    pub(super) epoch: u64,
    due: Instant,
    /// Snapshot that both nodes are reading.
    running: Option<String>,
    /// Snapshot that the last comparison of all data has found equal, and the time of that result.
    verified: Option<(String, Instant)>,
    /// True from a failed comparison until a full stream begins. If that fails, rounds go on as usual, and
    /// the next comparison asks for another.
    pub(super) needs_repair: bool,
    /// True if a repair has arrived since the last failed comparison.
    pub(super) is_repaired: bool,
}

impl Comparisons {
    pub(super) fn new(epoch: u64) -> Self {
        Comparisons {
            epoch,
            due: Instant::now() + MIN_PAUSE,
            running: None,
            verified: None,
            needs_repair: false,
            is_repaired: false,
        }
    }

    /// Returns whether a comparison should begin. It needs a new snapshot, which also checks that no round
    /// has overlooked a write. `copy` is the snapshot of the last round, whose name changes with the data.
    pub(super) fn is_due(&self, copy: Option<&str>, now: Instant) -> bool {
        let verified = self.verified.as_ref().filter(|(snapshot, _)| copy == Some(snapshot.as_str()));
        self.running.is_none()
            && now >= self.due
            && verified.is_none_or(|(_, time)| now >= *time + IDLE_PAUSE)
    }

    /// Continues the present comparison, or begins one of `new_snapshot`. An error makes the link unusable.
    pub(super) async fn advance(
        &mut self,
        unit: &Arc<Unit>,
        link: &mut NodeLink,
        new_snapshot: Option<String>,
    ) -> Result<()> {
        let Some(snapshot) = self.running.take().or(new_snapshot) else { return Ok(()) };
        self.due = Instant::now() + MIN_PAUSE;
        match poll(unit, link, self.epoch, &snapshot, Scope::All).await? {
            Some(verdict) => {
                self.verified = matches!(verdict, Verdict::Equal(_)).then(|| (snapshot, Instant::now()));
                self.conclude(unit, &verdict, Scope::All);
            }
            None => self.running = Some(snapshot),
        }
        Ok(())
    }

    /// Compares the last snapshot of a handover, and fails if the copy differs.
    pub(super) async fn check_last(
        &mut self,
        unit: &Arc<Unit>,
        link: &mut NodeLink,
        snapshot: &str,
    ) -> Result<()> {
        self.running = None;
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        loop {
            if let Some(verdict) = poll(unit, link, self.epoch, snapshot, Scope::Sample).await? {
                self.conclude(unit, &verdict, Scope::Sample);
                ensure!(
                    !self.needs_repair,
                    "the comparison before the handover has failed, so the copy is replaced first"
                );
                return Ok(());
            }
            // Each further attempt would take as long, so a node with a slow disk could never be drained.
            if Instant::now() >= deadline {
                tracing::warn!(unit = unit.id, "the handover goes on, because its comparison takes too long");
                return Ok(());
            }
            sleep(HANDOVER_INTERVAL).await;
        }
    }

    fn conclude(&mut self, unit: &Unit, verdict: &Verdict, scope: Scope) {
        let find_pause = |duration: Duration| (duration * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        let mut status = unit.status.lock();
        let pause = match verdict {
            Verdict::Equal(duration) => {
                tracing::debug!(unit = unit.id, "the copy on the standby equals the data");
                status.bad_copy_epoch = None;
                find_pause(*duration)
            }
            Verdict::Different(duration) => {
                tracing::warn!(unit = unit.id, "the copy differs from the data, and is being replaced");
                self.needs_repair = true;
                self.is_repaired = false;
                // The first repair is checked at once. If it has not helped, full streams must not follow
                // each other without a pause.
                let is_repeated = status.bad_copy_epoch.replace(self.epoch) == Some(self.epoch);
                if is_repeated { find_pause(*duration) } else { Duration::ZERO }
            }
            Verdict::Unreadable(error) => {
                tracing::warn!(
                    unit = unit.id,
                    error,
                    "cannot read volumes to compare them with their standby"
                );
                MAX_PAUSE
            }
        };
        // A sample does not postpone the comparison of all data.
        if scope == Scope::All {
            self.due = Instant::now() + pause;
        }
    }
}

async fn read_own(unit: &Arc<Unit>, snapshot: &str, scope: Scope) -> Result<Option<Reading>> {
    let (unit, snapshot) = (unit.clone(), snapshot.to_owned());
    Ok(run_blocking(move || unit.store.scan(&snapshot, scope)).await?)
}

/// Lets both nodes read a snapshot. Returns `None` while one of them does.
async fn poll(
    unit: &Arc<Unit>,
    link: &mut NodeLink,
    epoch: u64,
    snapshot: &str,
    scope: Scope,
) -> Result<Option<Verdict>> {
    let own = read_own(unit, snapshot, scope).await?;
    let request =
        StandbyComparison { epoch, snapshot: snapshot.to_owned(), is_sample: scope == Scope::Sample };
    send(link, Frame::Compare(request)).await?;
    let Frame::Digest(other) = receive(link).await? else {
        bail!("the standby has sent an unexpected message")
    };
    receive_done(link).await?;
    let Some(Reading { digest, duration }) = own else { return Ok(None) };
    Ok(match digest {
        Err(error) => Some(Verdict::Unreadable(error)),
        Ok(_) if !other.is_finished => None,
        Ok(digest) if other.digest[..] == digest.as_bytes()[..] => Some(Verdict::Equal(duration)),
        Ok(_) => Some(Verdict::Different(duration)),
    })
}

/// Answers `Compare` on the standby.
pub(super) async fn answer(
    unit: &Arc<Unit>,
    caller: NodeId,
    request: &StandbyComparison,
    link: &mut NodeLink,
) -> Result<()> {
    let record = unit.read();
    let is_accepted = record.find_leftover().is_none() && record.member.accepts_round(caller, request.epoch);
    ensure!(is_accepted, "it is not the standby of this writer");
    let scope = if request.is_sample { Scope::Sample } else { Scope::All };
    let disk = unit.disk.lock().await;
    let reading = read_own(unit, &request.snapshot, scope).await?;
    drop(disk);
    let mut answer = StandbyDigest { is_finished: reading.is_some(), ..StandbyDigest::default() };
    match reading.map(|reading| reading.digest) {
        Some(Ok(digest)) => answer.digest = digest.as_bytes().to_vec().into(),
        Some(Err(error)) => tracing::warn!(unit = unit.id, error, "cannot read the copy of volumes"),
        None => {}
    }
    send(link, Frame::Digest(answer)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_data_is_compared_once_an_hour() {
        let start = Instant::now();
        let comparisons = Comparisons { verified: Some(("a".to_owned(), start)), ..Comparisons::new(1) };
        let is_due = |copy, minutes: u64| comparisons.is_due(copy, start + Duration::from_secs(60 * minutes));
        assert_eq!([0, 5, 59, 60].map(|minutes| is_due(Some("a"), minutes)), [false, false, false, true]);
        // The data has changed, or a round has failed.
        for copy in [Some("b"), None] {
            assert_eq!([0, 5].map(|minutes| is_due(copy, minutes)), [false, true]);
        }
    }
}
