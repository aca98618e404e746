//! State of this node in one standby unit, with its locks and files.
//!
//! * The `Record` is durable. A change takes effect only after it is on the disk.
//! * The `Status` is in memory: mounts and errors, which go into the reports to the leader.
//! * The *lease* prevents two writers. It is a deadline in a file, which the shims of the unit's tasks
//!   enforce by killing their containers. The leader or the standby renews it. It is unlimited until the
//!   first round (snapshot transfer) of an epoch ends, because the standby cannot take over without a copy.
//!
//! The rules for the deadline are in `wharf_standby::Member`. Its times are on the clock that starts
//! with the machine (`read_clock`). The *store* is the btrfs that has the volumes' data, in its subvolume
//! `live`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::watch;
use wharf_files::{if_exists, run_blocking, sync_parent};
use wharf_model::fencing::LEASE;
use wharf_proto::v1::StandbyReport;
use wharf_runtime::lease::{read_clock, read_deadline, write_deadline};
use wharf_standby::{Clocks, Record, Removal, Status, Write};

use super::UNITS_DIR;
use super::record_file::{read_record, write_record};
use super::store::{Store, delete};
use crate::error::format_error;
use crate::tasks::task::now;

pub(super) fn read_clocks() -> Clocks {
    Clocks { uptime: read_clock(), wall: now() }
}

/// File with the deadline that shims enforce.
struct LeaseFile {
    path: PathBuf,
    /// Time from which the lease counts: when the latest renewal request that succeeded was sent.
    granted: Option<Duration>,
    /// Deadline that this agent has last written to the file.
    written: Option<Duration>,
}

pub(super) struct Unit {
    pub(super) id: String,
    pub(super) store: Store,
    /// Held while the content of the store changes.
    pub(super) disk: tokio::sync::Mutex<()>,
    /// Held during a return to a point, and while a round takes its snapshot.
    pub(super) rewriting: Mutex<()>,
    /// Directory of the node's volumes.
    pub(super) volumes: PathBuf,
    pub(super) status: Mutex<Status>,
    record: watch::Sender<Arc<Record>>,
    /// Held while the record is written. True once the unit was removed from the node.
    is_removed: tokio::sync::Mutex<bool>,
    lease: Mutex<LeaseFile>,
}

impl Unit {
    /// Returns a unit without an order.
    pub(super) fn new(id: &str, volumes: &Path, leases: &Path) -> Self {
        Unit {
            id: id.to_owned(),
            store: Store::new(volumes.join(UNITS_DIR).join(id)),
            disk: tokio::sync::Mutex::default(),
            rewriting: Mutex::default(),
            volumes: volumes.to_owned(),
            status: Mutex::default(),
            record: watch::Sender::default(),
            is_removed: tokio::sync::Mutex::default(),
            lease: Mutex::new(LeaseFile { path: leases.join(id), granted: None, written: None }),
        }
    }

    /// Reads a unit from the disk. Returns `None` if it has no record.
    pub(super) fn load(id: &str, volumes: &Path, leases: &Path) -> io::Result<Option<Self>> {
        let mut unit = Unit::new(id, volumes, leases);
        let Some(bytes) = read_record(unit.store.directory())? else {
            return Ok(None);
        };
        let record: Record = serde_json::from_slice(&bytes)?;
        let now = read_clocks();
        *unit.status.get_mut() = Status::restore(&record, now);
        // Recover the time of the last renewal from the deadline in the lease file.
        let lease = unit.lease.get_mut();
        lease.granted = match read_deadline(&lease.path) {
            // No round can have been completed under an unlimited deadline, so the standby cannot have begun
            // to take over. It is therefore safe to count the lease from now.
            Some(Duration::MAX) => Some(now.uptime),
            Some(deadline) => deadline.checked_sub(LEASE),
            None => None,
        };
        unit.record.send_replace(Arc::new(record));
        Ok(Some(unit))
    }

    pub(super) fn read(&self) -> Arc<Record> {
        self.record.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Record>> {
        self.record.subscribe()
    }

    /// Changes the record, and updates the lease file to match. The change has an effect only once it is
    /// durable.
    pub(super) async fn change<T>(&self, edit: impl FnOnce(&mut Record) -> T) -> Result<T> {
        let is_removed = self.is_removed.lock().await;
        ensure!(!*is_removed, "the node has just deleted its copy");
        let before = self.read();
        let mut record = Record::clone(&before);
        let result = edit(&mut record);
        if record != *before {
            let directory = self.store.directory().to_owned();
            let bytes = serde_json::to_vec(&record)?;
            let save = move || {
                if !directory.exists() {
                    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
                    sync_parent(&directory)?;
                }
                write_record(&directory, &bytes)
            };
            run_blocking(save).await.context("cannot store the state of the standby")?;
            self.record.send_replace(Arc::new(record));
        }
        self.update_lease(/* granted */ None)?;
        Ok(result)
    }

    /// Executes a write. The caller holds `disk`.
    pub(super) async fn write(self: &Arc<Self>, write: Write) -> Result<()> {
        match write {
            Write::Keep(source, key) => {
                let unit = self.clone();
                Ok(run_blocking(move || unit.store.keep(&source, &key)).await?)
            }
            Write::Record(change) => self.change(|record| change.apply(record, &self.status.lock())).await,
        }
    }

    /// Writes the deadline that follows from the record to the lease file. After a renewal, `granted` is the
    /// time at which its request was sent. With `None`, the lease is not extended.
    pub(super) fn update_lease(&self, granted: Option<Duration>) -> Result<()> {
        let mut lease = self.lease.lock();
        let record = self.read();
        // Renewals can arrive out of order, so the latest time wins. `None` is less than any time.
        lease.granted = lease.granted.max(granted);
        let deadline = record.find_deadline(lease.granted);
        if lease.written != Some(deadline) {
            let written = fs::create_dir_all(wharf_files::parent(&lease.path));
            let written = written.and_then(|()| write_deadline(&lease.path, deadline));
            written.with_context(|| format!("cannot write {}", lease.path.display()))?;
            lease.written = Some(deadline);
        }
        Ok(())
    }

    /// Makes the writer depend on the lease from now on. This must happen before the standby receives the end
    /// of a round, because the standby can take over afterwards. Fails if the epoch has ended, or if the
    /// standby has released this writer since the round began at `begun_at`. It would refuse that round, and
    /// may have left without renewing the lease again.
    pub(super) async fn require_lease(&self, epoch: u64, begun_at: Duration) -> Result<()> {
        let now = read_clock();
        {
            let mut status = self.status.lock();
            ensure!(status.released_at.is_none_or(|time| time < begun_at), "the standby shuts down");
            status.lease_required_at = Some(now);
        }
        let record = self.read();
        // The lease has been unlimited so far, and may never have been renewed. It is counted from now, or
        // the change below would end it at once.
        if !record.member.needs_lease() && record.member.order().epoch == epoch {
            self.update_lease(Some(now))?;
        }
        ensure!(self.change(|record| record.member.require_lease(epoch)).await?, "the standby has changed");
        Ok(())
    }

    /// Checks that a task may start with a volume of this unit, and returns the lease file that its shim has
    /// to enforce.
    pub(super) fn admit(&self, name: &str) -> Result<PathBuf> {
        let record = self.read();
        let status = self.status.lock();
        let lease = self.lease.lock();
        status.admit(&record, name, lease.written.unwrap_or_default(), read_clock())?;
        Ok(lease.path.clone())
    }

    /// Returns whether tasks may run on this node at present.
    pub(super) fn has_lease(&self) -> bool {
        self.lease.lock().written.is_some_and(|deadline| deadline > read_clock())
    }

    /// Returns the sum of the size limits of the volumes in the store, if all of them have a limit.
    pub(super) fn find_limit(&self) -> Option<u64> {
        self.status.lock().find_limit(&self.read())
    }

    /// Returns the text of a failure on this node, for users.
    pub(super) fn describe_failure(&self, error: &anyhow::Error) -> String {
        let text = format_error(error);
        // The programs of btrfs report this cause only as text, and with paths that mean nothing to a user.
        if text.contains("No space left on device") {
            return format!("its disk is full: free some space for {}", self.store.directory().display());
        }
        text
    }

    /// Stores the failure of some work for the reports, or clears it after a success. Logs a new failure.
    pub(super) fn note_failure(&self, stored_error: &mut String, failure: Option<&anyhow::Error>) {
        let error = failure.map(|error| self.describe_failure(error)).unwrap_or_default();
        if !error.is_empty() && error != *stored_error {
            tracing::warn!(unit = self.id, error, "cannot keep the standby of volumes");
        }
        *stored_error = error;
    }

    /// Returns the unit's report for the leader.
    pub(super) fn create_report(&self) -> StandbyReport {
        let mut status = self.status.lock();
        let record = self.read();
        let report = status.create_report(&record, read_clock());
        StandbyReport { unit: self.id.clone(), volumes: record.wanted.volumes.clone(), ..report.into() }
    }

    /// Runs `work`, and cancels it with an error if the epoch changes or this node loses its role.
    pub(super) async fn run_in_epoch<T>(
        &self,
        epoch: u64,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut records = self.subscribe();
        let ended = async {
            // This cannot fail, because `self` has the sender.
            let _ = records
                .wait_for(|record| record.member.order().epoch != epoch || record.find_leftover().is_some())
                .await;
        };
        tokio::select! {
            result = work => result,
            () = ended => bail!("the standby has changed"),
        }
    }

    /// Deletes the unit's store, record and lease, unless the node has a role in it again, or the store has a
    /// copy that must stay. Returns whether they were deleted.
    pub(super) async fn remove(self: &Arc<Self>) -> Result<bool> {
        let mut is_removed = self.is_removed.lock().await;
        let removal = self.read().judge_removal();
        let unit = self.clone();
        if removal != Removal::All {
            if removal == Removal::Store && self.store.exists() {
                run_blocking(move || unit.store.destroy()).await?;
            }
            return Ok(false);
        }
        run_blocking(move || -> io::Result<_> {
            unit.store.destroy()?;
            delete(unit.store.directory())?;
            if_exists(fs::remove_file(&unit.lease.lock().path)).map(drop)
        })
        .await?;
        *is_removed = true;
        Ok(true)
    }
}
