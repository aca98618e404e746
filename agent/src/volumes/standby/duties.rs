//! Reconciliation loop of one standby unit. Twice a second, it executes the steps of a [`Pass`], which bring
//! the disk in line with the unit's record. `wharf_standby` chooses these steps, and says what each one does.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use wharf_files::run_blocking;
use wharf_model::{StandbyPhase, ids::TaskId};
use wharf_standby::{DiskStep, Event, Fact, Observed, Pass, Record, Step, StoreState};

use super::placement::{Placement, TreeCopy, find_unit};
use super::sender::Rounds;
use super::unit::{Unit, read_clocks};
use super::{Claim, POLL_INTERVAL, Services, renew_lease};
use crate::error::format_error;

/// Time between two passes, unless the record changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// Further time after the file of the store could not be resized.
const GROW_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time after a failed copy into or out of the store. Each attempt loads the disk, and may restart the tasks.
const COPY_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Time between two checks whether the file of the store has to grow.
const GROW_INTERVAL: Duration = Duration::from_millis(250);

/// State of the loop.
struct Duties {
    services: Arc<Services>,
    unit: Arc<Unit>,
    rounds: Rounds,
    /// Time and reason of the failure, if the last copy into or out of the store has failed.
    copy_failure: Option<(Instant, String)>,
    /// Keeps tasks and jobs away, from `Step::Close` on.
    closed: Option<Claim>,
    /// Set when the unit has been deleted from this node.
    is_finished: bool,
}

/// Runs the loop for a unit, until the unit has been deleted from this node. Beside it, the writer's lease is
/// renewed at the standby and the arbiter, and the store is enlarged.
pub(super) async fn run(services: Arc<Services>, unit: Arc<Unit>) {
    let duties = Duties {
        services: services.clone(),
        unit: unit.clone(),
        rounds: Rounds::default(),
        copy_failure: None,
        closed: None,
        is_finished: false,
    };
    // The renewal has a tokio task of its own, because the duties can block theirs on a busy disk. It ends
    // with this function.
    let mut renewal = JoinSet::new();
    renewal.spawn(renew_lease(services.clone(), unit.clone(), /* may_change */ true));
    tokio::select! {
        () = Box::pin(duties.run()) => {}
        never = keep_growing(&unit) => match never {},
        never = Box::pin(services.standbys.save_former_copies(&unit)) => match never {},
    }
}

/// Keeps the size of the store in line with its data and with the node's disk.
async fn keep_growing(unit: &Arc<Unit>) -> Infallible {
    loop {
        let blocking_unit = unit.clone();
        let grow = move || blocking_unit.store.grow(/* bytes */ 0, blocking_unit.find_limit());
        if let Err(error) = run_blocking(grow).await.map_err(anyhow::Error::from) {
            tracing::warn!(
                unit = unit.id,
                error = format_error(&error),
                "cannot resize the file of volumes with a standby"
            );
            sleep(GROW_RETRY_DELAY).await;
        }
        sleep(GROW_INTERVAL).await;
    }
}

impl Duties {
    async fn run(mut self) {
        let unit = self.unit.clone();
        let mut records = unit.subscribe();
        loop {
            let disk = unit.disk.lock().await;
            let record = records.borrow_and_update().clone();
            let result = self.run_pass(&record).await;
            drop(disk);
            if self.is_finished {
                return;
            }
            unit.note_failure(&mut unit.status.lock().error, result.as_ref().err());
            let is_urgent = record.member.order().phase == StandbyPhase::Handover;
            // The next pass follows a change of the record or the timeout, whichever comes first.
            let _ = timeout(if is_urgent { POLL_INTERVAL } else { INTERVAL }, records.changed()).await;
        }
    }

    /// Runs blocking work on the unit's store and volumes.
    async fn run_on_disk<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(Placement<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let standbys = self.services.standbys.clone();
        let unit = self.unit.clone();
        run_blocking(move || {
            let volumes = &standbys.volumes;
            let markers = &standbys.markers;
            let size_limits = &unit.read().wanted.size_limits;
            work(Placement { volumes, markers, store: &unit.store, unit: &unit.id, size_limits })
        })
        .await
        .map_err(anyhow::Error::from)
    }

    async fn run_pass(&mut self, record: &Arc<Record>) -> Result<()> {
        let mut pass = Pass::new(record.clone());
        loop {
            let step = pass.next_step(&self.unit.read(), &mut self.unit.status.lock(), read_clocks());
            let Some(step) = step else { break };
            if let Err(error) = self.execute(step, record, &mut pass.observed).await {
                pass.note_failure(error);
            }
        }
        self.closed = None;
        pass.finish()
    }

    /// Executes a step of the pass that follows `record`.
    async fn execute(&mut self, step: Step, record: &Record, observed: &mut Observed) -> Result<()> {
        let unit = self.unit.clone();
        match step {
            Step::UpdateLease => unit.update_lease(/* granted */ None)?,
            Step::ExamineStore => {
                let examined = self.run_on_disk(|Placement { store, .. }| {
                    let is_read_only = store.is_read_only();
                    Ok(StoreState { exists: store.exists(), is_missing: store.is_missing(), is_read_only })
                });
                observed.store = Fact::Known(examined.await?);
            }
            Step::ListContained(names) => {
                let listed = self.run_on_disk(move |placement| {
                    Ok(names.into_iter().filter(|name| placement.contains(name)).collect())
                });
                observed.contained = Fact::Known(listed.await?);
            }
            Step::ReadLineage(names) => {
                observed.lineage = Fact::Known(run_blocking(move || unit.store.read_lineage(&names)).await?);
            }
            Step::FindRound(round) => observed.has_round = Fact::Known(unit.store.has_snapshot(&round)),
            Step::ReportUsers(names) => {
                observed.has_users = Fact::Known(!self.report_users(&names).is_empty());
            }
            Step::Close(names) => self.closed = Some(self.close(&names).await),
            Step::Reopen => self.closed = None,
            Step::Remount(names) => self.remount(names).await?,
            Step::Attach(names) => self.attach(names).await?,
            Step::Detach(names) => self.detach(names).await?,
            Step::Disk(work) => self.execute_on_disk(work).await?,
            Step::Write(write) => unit.write(write).await?,
            Step::NoteCurrentData => {
                let (latest, has_lease) = (unit.read(), unit.has_lease());
                unit.status.lock().note_current_data(&latest, has_lease, read_clocks());
            }
            Step::NoteAncestors(names) => unit.note_ancestors(names).await?,
            Step::SendRound { is_last } => {
                let result = self.rounds.send(&self.services, &unit, record, is_last).await;
                unit.note_failure(&mut unit.status.lock().round_error, result.as_ref().err());
                observed.is_round_stored = Fact::Known(result.is_ok());
            }
            Step::Tend(tending) => {
                let tended = self.run_on_disk(move |placement| placement.tend_kept(&tending));
                observed.remaining = Fact::Known(tended.await?);
            }
            Step::Remove => self.remove().await?,
            Step::Announce(event) => self.announce(event, record),
        }
        Ok(())
    }

    async fn execute_on_disk(&mut self, work: Vec<DiskStep>) -> Result<()> {
        self.run_on_disk(move |placement| work.into_iter().try_for_each(|step| placement.execute(step))).await
    }

    fn announce(&self, event: Event, record: &Record) {
        match event {
            Event::CopyLost => {
                tracing::warn!(unit = self.unit.id, "the file with the copy of this standby is gone");
            }
            Event::Promoted => {
                let volumes = record.wanted.volumes.join(", ");
                tracing::info!(volumes, "this node has become the writer of volumes");
            }
            Event::Sealed => self.services.standbys.sync_requested.notify_one(),
            Event::SaveFailed(error) => {
                tracing::info!(
                    error = format_error(&error),
                    "keeping the data of a former writer in its store"
                );
            }
            Event::CopiesChanged => self.services.standbys.note_changed_copies(),
        }
    }

    /// Mounts the store again after btrfs has made it read-only because of an error. Waits until the tasks
    /// that use it have ended.
    async fn remount(&mut self, mut names: Vec<String>) -> Result<()> {
        let volumes = &self.services.standbys.volumes;
        let id = &self.unit.id;
        names.retain(|name| find_unit(volumes, name).as_ref() == Some(id));
        let _closed = self.close(&names).await;
        self.unit.status.lock().bound.clear();
        // `Rounds` detects changes by the transaction number of the last round. After a remount, btrfs reuses
        // the numbers that it had not committed, so that round is forgotten.
        self.rounds = Rounds::default();
        let is_read_only = self.run_on_disk(move |placement| {
            names.iter().try_for_each(|name| placement.unbind(name))?;
            placement.store.unmount()?;
            placement.store.mount()?;
            Ok(placement.store.is_read_only())
        });
        ensure!(!is_read_only.await?, "its btrfs is read-only after an error; see the kernel's log: dmesg");
        tracing::warn!(unit = self.unit.id, "mounted a btrfs again that had become read-only");
        Ok(())
    }

    /// Returns the tasks that use these volumes, and lists them in the next report, so that the leader stops
    /// them.
    fn report_users(&self, names: &[String]) -> Vec<TaskId> {
        let tasks: BTreeSet<TaskId> =
            names.iter().flat_map(|name| (self.services.list_users)(name)).collect();
        let tasks = Vec::from_iter(tasks);
        self.unit.status.lock().blocking_tasks.clone_from(&tasks);
        tasks
    }

    /// Waits until no job and no task uses these volumes. New ones are blocked until the result is dropped.
    async fn close(&mut self, names: &[String]) -> Claim {
        let claim = loop {
            if let Some(claim) = self.services.standbys.close(names) {
                break claim;
            }
            sleep(POLL_INTERVAL).await;
        };
        while let Some(task) = self.report_users(names).first().copied() {
            self.unit.status.lock().error =
                format!("its data cannot be moved on the node until task {task} has ended");
            sleep(POLL_INTERVAL).await;
        }
        claim
    }

    /// Moves the data of volumes into the store or out of it. For each volume, `begin` copies most of the
    /// data while its tasks run, and `finish` copies the rest after they have ended.
    ///
    /// For `COPY_RETRY_DELAY` after a failure, this function only returns that failure again.
    async fn relocate(
        &mut self,
        names: &[String],
        begin: fn(Placement<'_>, &str) -> io::Result<TreeCopy>,
        finish: fn(Placement<'_>, &str, TreeCopy) -> io::Result<()>,
    ) -> Result<()> {
        if let Some((failed_at, reason)) = &self.copy_failure
            && failed_at.elapsed() < COPY_RETRY_DELAY
        {
            bail!("{reason}");
        }
        let work = async {
            let owned_names = names.to_vec();
            let copies: Vec<(String, TreeCopy)> = self
                .run_on_disk(move |placement| {
                    placement.store.mount()?;
                    owned_names
                        .into_iter()
                        .map(|name| begin(placement, &name).map(|copy| (name, copy)))
                        .collect()
                })
                .await?;
            let _closed = self.close(names).await;
            let _completing = loop {
                if let Some(claim) = self.services.standbys.claim_completion(names) {
                    break claim;
                }
                sleep(POLL_INTERVAL).await;
            };
            self.run_on_disk(move |placement| {
                copies.into_iter().try_for_each(|(name, copy)| finish(placement, &name, copy))
            })
            .await
        };
        let result =
            work.await.with_context(|| format!("cannot move the data of {} on the node", names.join(", ")));
        self.copy_failure = result.as_ref().err().map(|error| (Instant::now(), format_error(error)));
        // A failed move may have unmounted a volume. Without its entry in `bound`, the next pass mounts it
        // again.
        self.unit.status.lock().bound.retain(|name| !names.contains(name));
        if result.is_ok() {
            self.services.standbys.note_changed_copies();
        }
        result
    }

    /// Moves plain volumes into the store.
    async fn attach(&mut self, names: Vec<String>) -> Result<()> {
        let begin = |placement: Placement<'_>, name: &str| placement.begin_attach(name);
        let finish = |placement: Placement<'_>, name: &str, copy: TreeCopy| placement.attach(name, copy);
        let result = self.relocate(&names, begin, finish).await;
        // After a failure, the volumes are `left_out`: `Standbys::admit` lets tasks use them without a
        // standby. The exception is a volume with a size limit that the node's own disk cannot enforce
        // (`limit_outside`). Its tasks wait, and show this error.
        let failed = if result.is_err() { names } else { Vec::new() };
        let left_out: BTreeSet<String> = self
            .run_on_disk(move |placement| {
                Ok(failed.into_iter().filter(|name| placement.limit_outside(name)).collect())
            })
            .await?;
        self.unit.status.lock().left_out = left_out;
        result
    }

    /// Moves volumes out of the store, so that they become plain volumes.
    async fn detach(&mut self, names: Vec<String>) -> Result<()> {
        let begin = |placement: Placement<'_>, name: &str| placement.begin_detach(name);
        let finish = |placement: Placement<'_>, name: &str, copy: TreeCopy| placement.detach(name, copy);
        self.unit.status.lock().stuck.clear();
        let result = self.relocate(&names, begin, finish).await;
        if result.is_err() {
            self.unit.status.lock().stuck.extend(names);
        }
        result
    }

    async fn remove(&mut self) -> Result<()> {
        self.is_finished = self.unit.remove().await?;
        if self.is_finished {
            self.services.standbys.units.lock().remove(&self.unit.id);
            self.services.standbys.note_changed_copies();
        }
        Ok(())
    }
}
