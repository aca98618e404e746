//! Reconciliation loop of one standby unit. The data of its volumes is in a btrfs of their own, the *store*,
//! whose subvolume `live` is what tasks use. A *plain* volume is in no unit.
//!
//! The leader assigns the roles in an *order*. The order's *epoch* rises when a role changes, and its phase
//! `Handover` asks the two nodes to swap their roles without losing data. The unit's `Record` contains the
//! latest order. Twice a second, `take_step` brings the disk in line with it:
//!
//! ```text
//! role in the record        step        work
//! just became the writer    promote     create `live` from the last received snapshot
//! writer                    write       move volumes into the store (attach) or out of it (detach),
//!                                       and send a snapshot (a round) to the standby
//! standby, or no role       step_back   move out or archive what this node has written; then accept
//!                                       rounds, or delete the unit
//! ```
//!
//! Each step is idempotent, so it can be repeated after an error or a crash. These fields of the record
//! matter most:
//!
//! * `volumes`: the unit's present volumes; `known`: all that it has ever had
//! * `own`: the known volumes that no other node has
//! * `copy`: the name of the last btrfs snapshot that was replicated completely
//! * `leftover`: set when this node has no role any more; it then keeps that snapshot as a *former* copy

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use wharf_cluster::ids::TaskId;
use wharf_cluster::model::StandbyPhase;
use wharf_cluster::standby::{find_round_time, format_kept_snapshot_name, format_replaced_snapshot_name};

use super::former::FormerCopy;
use super::placement::{Placement, TreeCopy, find_unit};
use super::sender::Rounds;
use super::store::delete;
use super::unit::{Record, Unit};
use super::{Claim, POLL_INTERVAL, Services, renew_lease, run_blocking};
use crate::error::format_error;
use crate::volumes::snapshots::Snapshots;

/// Time between two steps, unless the record changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time from the end of a round to the next one.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
/// Time after a failed copy into or out of the store. Each attempt loads the disk, and may restart the tasks.
const COPY_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Time between two checks whether the file of the store has to grow.
const GROW_INTERVAL: Duration = Duration::from_millis(250);

/// Time for which a standby waits for a round of a new epoch, before it puts its earlier copy aside. Users
/// can then start from that copy.
const FIRST_ROUND_TIME: Duration = Duration::from_secs(20);

/// State of the loop.
struct Duties {
    services: Arc<Services>,
    unit: Arc<Unit>,
    rounds: Rounds,
    next_round: Instant,
    /// Time and reason of the failure, if the last copy into or out of the store has failed.
    copy_failure: Option<(Instant, String)>,
    /// Epoch of the last step as the writer.
    seen_epoch: u64,
    /// Time since which this standby has a copy only of an earlier epoch.
    behind_since: Option<Instant>,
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
        next_round: Instant::now(),
        copy_failure: None,
        seen_epoch: 0,
        behind_since: None,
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
        if let Err(error) = run_blocking(move || blocking_unit.store.grow(0)).await {
            tracing::warn!(
                unit = unit.id,
                error = format_error(&error),
                "cannot resize the file of volumes with a standby"
            );
            sleep(ROUND_PAUSE).await;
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
            let result = self.take_step(&record).await;
            drop(disk);
            if self.is_finished {
                return;
            }
            unit.note_failure(&mut unit.status.lock().error, result.as_ref().err());
            let is_urgent = record.member.order().phase == StandbyPhase::Handover;
            // The next step follows a change of the record or the timeout, whichever comes first.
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
            let size_limits = &unit.read().size_limits;
            work(Placement { volumes, markers, store: &unit.store, unit: &unit.id, size_limits })
        })
        .await
    }

    /// Does what the node's role in `record` requires; see the table at the top.
    async fn take_step(&mut self, record: &Arc<Record>) -> Result<()> {
        // Brings the lease file in line with the record. `None` means that no renewal has been granted.
        self.unit.update_lease(/* granted */ None)?;
        self.unit.status.lock().blocking_tasks.clear();
        if record.member.is_writer() {
            self.unit.status.lock().can_receive = false;
        }
        let examine =
            |placement: Placement<'_>| Ok((placement.store.is_read_only(), placement.store.is_missing()));
        let (is_read_only, is_missing) = self.run_on_disk(examine).await?;
        if is_read_only {
            self.remount(record).await?;
        }
        if record.awaits_promotion {
            return self.promote(record).await;
        }
        if is_missing && !record.member.is_writer() && record.copy.is_some() && record.leftover.is_none() {
            self.forget_lost_copy().await?;
        }
        let contained = self.mount(record).await?;
        let result = if record.is_active_writer() {
            self.behind_since = None;
            if !contained.is_empty() {
                self.unit.compare_required_round(contained.clone()).await?;
            }
            // The standby may be away, so this does not wait for the failure of a round.
            if self.unit.read().lacks_required_round {
                self.report_users(&record.volumes);
            }
            self.unit.note_current_data();
            self.write(record, &contained).await
        } else {
            self.step_back(record, &contained).await
        };
        result.and(self.tend_former_copies().await)
    }

    /// Stops reporting a copy whose store is gone. The leader would promote a standby without data.
    async fn forget_lost_copy(&mut self) -> Result<()> {
        tracing::warn!(unit = self.unit.id, "the file with the copy of this standby is gone");
        let forgotten = self.unit.change(|record| {
            record.member.forget_copy();
            record.copy = None;
        });
        forgotten.await?;
        self.services.standbys.note_changed_copies();
        Ok(())
    }

    /// Shows new former copies as snapshots, and deletes those that are no longer wanted.
    async fn tend_former_copies(&mut self) -> Result<()> {
        let record = self.unit.read();
        for (key, former) in &record.former {
            let ancestors = self.unit.status.lock().safe_ancestors.clone();
            let superseded = ancestors.into_iter().filter(|(_, rounds)| rounds.contains(key));
            let superseded: BTreeSet<String> = superseded.map(|(name, _)| name).collect();
            let step = (record.clone(), key.clone(), former.clone());
            let remaining = self
                .run_on_disk(move |placement| placement.tend_kept(&step.0, &step.1, &step.2, &superseded))
                .await?;
            if remaining == former.volumes && former.volumes > 0 {
                continue;
            }
            let changed = self.unit.change(|record| {
                if remaining == 0 {
                    record.former.remove(key);
                } else {
                    record.former.insert(key.clone(), FormerCopy { volumes: remaining, ..former.clone() });
                }
            });
            changed.await?;
            self.services.standbys.note_changed_copies();
        }
        Ok(())
    }

    /// Mounts the store if it exists, and bind-mounts the volumes that this node may use at their `_data`
    /// directories. Returns all volumes that have their data in the store.
    async fn mount(&mut self, record: &Arc<Record>) -> Result<Vec<String>> {
        let record = record.clone();
        let mut bound = self.unit.status.lock().bound.clone();
        let mounting = self.run_on_disk(move |placement| {
            let contained: Vec<String> =
                record.known.iter().filter(|name| placement.contains(name)).cloned().collect();
            if placement.store.exists() {
                placement.store.mount()?;
            }
            bound.retain(|name| contained.contains(name));
            for name in &contained {
                // A node that is not the writer still uses the volumes that no other node has, until
                // `step_back` has moved them out.
                let is_used_here = record.own.contains(name) || record.is_active_writer();
                if is_used_here && bound.insert(name.clone()) {
                    placement.bind(name)?;
                }
            }
            Ok((contained, bound))
        });
        let (contained, bound) = mounting.await?;
        self.unit.status.lock().bound = bound;
        Ok(contained)
    }

    /// Mounts the store again after btrfs has made it read-only because of an error. Waits until the tasks
    /// that use it have ended.
    async fn remount(&mut self, record: &Record) -> Result<()> {
        let volumes = &self.services.standbys.volumes;
        let id = &self.unit.id;
        let contained = record.known.iter().filter(|name| find_unit(volumes, name).as_ref() == Some(id));
        let names: Vec<String> = contained.cloned().collect();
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

    /// Turns the last snapshot that this node has received as the standby into the data of the volumes.
    async fn promote(&mut self, record: &Arc<Record>) -> Result<()> {
        self.unit.status.lock().bound.clear();
        let step_record = record.clone();
        self.run_on_disk(move |placement| {
            let has_store = placement.store.exists();
            let copy = match step_record.copy.as_deref() {
                Some(copy) if has_store => copy,
                _ => return Err(io::Error::other("its copy is missing on this node")),
            };
            placement.store.mount()?;
            // An interrupted promotion may have left a `live`. No task has written to it, so it can be
            // deleted.
            delete(&placement.store.live())?;
            // All rounds in the store of a writer count as ancestors of its data.
            placement.store.keep_only(Some(copy))?;
            placement.store.create_live(Some(copy))?;
            step_record.known.iter().try_for_each(|name| placement.store.delete_staged(name))?;
            // If this node has a plain volume of the same name, `adopt` keeps its data as this snapshot.
            let snapshot = format_replaced_snapshot_name(step_record.written_epoch);
            step_record.volumes.iter().try_for_each(|name| placement.adopt(name, &snapshot))
        })
        .await?;
        tracing::info!(volumes = record.volumes.join(", "), "this node has become the writer of volumes");
        self.unit.change(|record| record.awaits_promotion = false).await
    }

    /// Takes one step as the writer. `contained` are the volumes whose data is in the store.
    ///
    /// If volumes have joined the unit, the step only moves them into the store. Otherwise, it moves out the
    /// volumes that have left, sets the size limit, and sends a round if one is due.
    async fn write(&mut self, record: &Arc<Record>, contained: &[String]) -> Result<()> {
        let order = record.member.order();
        let present: Vec<String> =
            contained.iter().filter(|name| record.volumes.contains(name)).cloned().collect();
        if present.iter().any(|name| !record.seen.contains(name)) {
            let is_wanted = |record: &Record, name: &String| {
                record.volumes.contains(name) && !record.removed.contains(name)
            };
            let noted = self.unit.change(|record| {
                let names = Vec::from_iter(present.iter().filter(|name| is_wanted(record, name)).cloned());
                record.seen.extend(names);
            });
            noted.await?;
        }
        let missing: Vec<String> =
            record.volumes.iter().filter(|name| !contained.contains(name)).cloned().collect();
        // The order that takes a removed volume out of the unit has not arrived yet.
        if missing.iter().any(|name| record.removed.contains(name)) {
            return Ok(());
        }
        // A missing volume is not new, but has vanished, if the leader says that it was copied before
        // (`was_copied`), or if this node has seen it. It must not be created again: the next round would
        // replace the standby's good copy with an empty volume.
        if let Some(name) =
            missing.iter().find(|name| record.expects_data(name) || record.seen.contains(*name))
        {
            bail!(
                "the data of volume {name} is missing on this node; to use its standby, or to start empty: \
                 wharf volume use {name} --node NODE"
            );
        }
        if !missing.is_empty() {
            let existing = missing.iter().filter(|name| record.existing_volumes.contains(name));
            self.services.standbys.check_present(&Vec::from_iter(existing.cloned()))?;
            return self.attach(missing).await;
        }
        if self.seen_epoch != order.epoch {
            // A former standby may also have stored a round whose confirmation was lost.
            self.unit.note_ancestors(present).await?;
            self.seen_epoch = order.epoch;
        }
        let leaving: Vec<String> =
            contained.iter().filter(|name| !record.volumes.contains(name)).cloned().collect();
        // A failure to detach or to set the limit must not stop the replication, so it is returned only after
        // the round.
        let detached = self.detach(leaving).await;
        self.delete_unused(record).await?;
        let limit = self.unit.find_limit();
        let limited = self.run_on_disk(move |placement| placement.store.set_limit(limit)).await;
        self.send_round(record).await?;
        detached?;
        limited
    }

    /// Deletes what is no longer needed: the data of interrupted restores, the directories of volumes that
    /// have been detached, and the scratch directory.
    async fn delete_unused(&mut self, record: &Arc<Record>) -> Result<()> {
        let record = record.clone();
        self.run_on_disk(move |placement| {
            for name in &record.known {
                placement.store.delete_staged(name)?;
            }
            for name in &record.known {
                if !record.volumes.contains(name) && !placement.contains(name) {
                    delete(&placement.store.live().join(name))?;
                }
            }
            placement.delete_scratch()
        })
        .await
    }

    /// Sends a round if it is due. The last round of a handover *seals* the writer: the standby then has all
    /// data, and this node writes no more.
    async fn send_round(&mut self, record: &Arc<Record>) -> Result<()> {
        let order = record.member.order();
        if order.standby.is_none() || record.member.is_sealed() {
            return Ok(());
        }
        // No task can start during a handover, so a round that begins without tasks contains the final data.
        let is_last = order.phase == StandbyPhase::Handover && self.report_users(&record.volumes).is_empty();
        if !is_last && Instant::now() < self.next_round {
            return Ok(());
        }
        let result = self.rounds.send(&self.services, &self.unit, record, is_last).await;
        self.next_round = Instant::now() + if result.is_ok() { ROUND_PAUSE } else { INTERVAL };
        self.unit.note_failure(&mut self.unit.status.lock().round_error, result.as_ref().err());
        if self.unit.read().is_outdated() {
            // Their writes would be lost if a person chooses the standby's data.
            self.report_users(&record.volumes);
        }
        if is_last && result.is_ok() {
            self.unit.change(|record| record.member.seal(order.version)).await?;
            self.services.standbys.sync_requested.notify_one();
        }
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
            self.run_on_disk(move |placement| {
                copies.into_iter().try_for_each(|(name, copy)| finish(placement, &name, copy))
            })
            .await
        };
        let result =
            work.await.with_context(|| format!("cannot move the data of {} on the node", names.join(", ")));
        self.copy_failure = result.as_ref().err().map(|error| (Instant::now(), format_error(error)));
        // A failed move may have unmounted a volume. Without its entry in `bound`, the next step mounts it
        // again.
        self.unit.status.lock().bound.retain(|name| !names.contains(name));
        if result.is_ok() {
            self.services.standbys.note_changed_copies();
        }
        result
    }

    /// Moves plain volumes into the store.
    async fn attach(&mut self, names: Vec<String>) -> Result<()> {
        // The leader expects no data of these volumes, so a person has accepted the loss of a former store.
        let joining = names.clone();
        self.run_on_disk(move |placement| {
            joining.iter().try_for_each(|name| placement.leave_lost_store(name))
        })
        .await?;
        let volumes = &self.services.standbys.volumes;
        // A volume that is still in another unit has to be detached from that unit first.
        ensure!(
            names.iter().all(|name| find_unit(volumes, name).is_none()),
            "its data is still with other volumes"
        );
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
        if names.is_empty() {
            return Ok(());
        }
        let begin = |placement: Placement<'_>, name: &str| placement.begin_detach(name);
        let finish = |placement: Placement<'_>, name: &str, copy: TreeCopy| placement.detach(name, copy);
        self.unit.status.lock().stuck.clear();
        let result = self.relocate(&names, begin, finish).await;
        if result.is_err() {
            self.unit.status.lock().stuck.extend(names);
        }
        result
    }

    /// Takes one step on a node that is not the writer. First empties `live`: volumes that no other node has
    /// become plain volumes, and the others are saved as volume snapshots. Then the node is ready to receive
    /// rounds, or removes the unit if it has no role in it.
    async fn step_back(&mut self, record: &Arc<Record>, contained: &[String]) -> Result<()> {
        self.unit.status.lock().left_out.clear();
        // The data in `live` stays, and has all that the last round has.
        if !contained.is_empty() && !record.member.is_sealed() {
            self.unit.change(|record| record.kept_copy.clone_from(&record.copy)).await?;
        }
        let (own, foreign): (Vec<String>, Vec<String>) =
            contained.iter().cloned().partition(|name| record.own.contains(name));
        self.detach(own).await?;
        self.give_up_volumes(record, foreign).await?;
        if record.leftover.is_some() {
            return self.remove().await;
        }
        let is_behind = !record.member.has_current_copy() && self.unit.read().find_unkept_copy().is_some();
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or_else(Instant::now));
        self.run_on_disk(|placement| {
            placement.store.mount()?;
            placement.store.set_limit(None)?;
            delete(&placement.store.live())?;
            placement.delete_scratch()
        })
        .await?;
        self.unit.status.lock().can_receive = true;
        if self.behind_since.is_some_and(|since| since.elapsed() > FIRST_ROUND_TIME) {
            self.unit.keep_copy().await?;
        }
        Ok(())
    }

    /// Removes volumes that another node has from this node, once their tasks have ended. Their data is first
    /// saved as a volume snapshot, because it may contain writes that the other node lacks.
    async fn give_up_volumes(&mut self, record: &Arc<Record>, names: Vec<String>) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let _closed = self.close(&names).await;
        // After a handover, the other node has all writes, so no snapshot is needed.
        let was_handed_over = |name: &&String| record.member.is_sealed() && record.volumes.contains(name);
        let written: Vec<String> = names.iter().filter(|name| !was_handed_over(name)).cloned().collect();
        let snapshot = format_kept_snapshot_name(record.written_epoch);
        let current_at = self.unit.status.lock().current_at;
        let time = record.copy.as_deref().and_then(find_round_time).max(current_at);
        let step_snapshot = snapshot.clone();
        let saved = self.run_on_disk(move |placement| {
            written.iter().try_for_each(|name| {
                placement.save(name, &placement.store.live().join(name), &step_snapshot)?;
                Snapshots::of(placement.volumes, name).set_time(&step_snapshot, time)
            })
        });
        // A copy on the node's own disk outlives the store. Without the space for it, the data stays there.
        if let Err(error) = saved.await {
            tracing::info!(error = format_error(&error), "keeping the data of a former writer in its store");
            self.run_on_disk(|placement: Placement<'_>| placement.delete_scratch()).await?;
            let former = FormerCopy { snapshot: snapshot.clone(), time, ..FormerCopy::default() };
            self.unit.keep(self.unit.store.live(), snapshot, former).await?;
        }
        self.run_on_disk(move |placement| names.iter().try_for_each(|name| placement.give_up(name))).await?;
        self.services.standbys.note_changed_copies();
        Ok(())
    }

    /// Puts the copy aside that this node has of a unit in which it has no role any more. Deletes the unit
    /// once its store has no former copy.
    async fn remove(&mut self) -> Result<()> {
        self.unit.keep_copy().await?;
        self.is_finished = self.unit.remove().await?;
        if self.is_finished {
            self.services.standbys.units.lock().remove(&self.unit.id);
            self.services.standbys.note_changed_copies();
        }
        Ok(())
    }
}
