//! Applies the steps of snapshots and restores to the data of a job. All methods block.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{JobFiles, can_clone, no_copy_error};
use crate::volumes::points::{Live, Loaded, Restore, WHOLE_VOLUME, describe_wrong_layout, expiry};
use crate::volumes::quota::{self, QuotaError};
use crate::volumes::standby::{exchange, has_lost_store, save_content};
use crate::worker::storage::named_volumes::IncomingVolume;

/// Held during each step of a restore, because the step of a former leader may still be running.
static RESTORING: Mutex<()> = Mutex::new(());

impl JobFiles {
    pub(in crate::worker) fn keep_snapshot(&mut self, name: &str) -> io::Result<()> {
        // The volume may have been moved or removed meanwhile.
        self.find_data()?;
        self.snapshots().check_is_free(name)?;
        self.draft.as_mut().ok_or_else(no_copy_error)?.keep_snapshot(name)
    }

    pub(in crate::worker) fn load_snapshot(&mut self, name: &str) -> io::Result<()> {
        let store = self.points();
        let loaded = match store.find_snapshot(name)? {
            Some(point) => Loaded::share(&store, &point, self.is_in_place())?,
            None => self.load_directory(name)?,
        };
        self.prepare_restore(loaded)
    }

    /// Loads a snapshot that is a directory.
    pub(super) fn load_directory(&self, name: &str) -> io::Result<Loaded> {
        let snapshots = self.snapshots();
        let loaded = Loaded::copy(&self.points(), self.open_source(snapshots.find_data(name)?)?)?;
        // Fails if the snapshot was removed during the copy, in which case the copy may lack files.
        snapshots.find(name)?;
        Ok(loaded)
    }

    /// Loads the job's copy, which has the files of a backup.
    pub(in crate::worker) fn load_download(&mut self) -> io::Result<()> {
        let copy = self.take_copy()?;
        let loaded = self.load_copy(copy)?;
        self.prepare_restore(loaded)
    }

    pub(super) fn load_copy(&self, copy: IncomingVolume) -> io::Result<Loaded> {
        let loaded = Loaded::take(&self.points(), &self.open_source(copy.directory().join("_data"))?);
        drop(copy);
        loaded
    }

    /// Opens the `_data` of a snapshot or a backup. Whoever has written it may have made it a link.
    fn open_source(&self, data: PathBuf) -> io::Result<Live> {
        let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.is_dir());
        if !is_directory(&data) {
            return Err(io::Error::other(format!(
                "its files are missing: {} is no directory",
                data.display()
            )));
        }
        let files = self.locate_files(data);
        if !is_directory(&files) {
            return Err(describe_wrong_layout());
        }
        let volumes = self.worker.volumes_dir();
        let mut source = Live::open(&files.canonicalize()?, volumes, self.cancelled.clone())?;
        source.can_clone = can_clone(&files, volumes);
        source.is_in_place = self.is_in_place();
        WHOLE_VOLUME.clone_into(&mut source.location);
        Ok(source)
    }

    fn prepare_restore(&mut self, loaded: Loaded) -> io::Result<()> {
        // The volume may have no data here. The next steps report what else is wrong with it.
        if Restore::find_interrupted(&self.points())?.is_none()
            && let Ok(live) = self.open_live()
        {
            self.check_no_inner_mounts()?;
            loaded.prepare(&live)?;
        }
        self.loaded = Some(loaded);
        Ok(())
    }

    /// Stores the loaded point as the data for the restore `snapshot`.
    pub(in crate::worker) fn keep_restore(&mut self, snapshot: &str) -> io::Result<()> {
        let _restoring = RESTORING.lock();
        let loaded = self.loaded.take().ok_or_else(no_copy_error)?;
        self.create_missing_directory()?;
        // The volume leaves a lost store only with the next step, because the restore may still be given up.
        if !has_lost_store(self.worker.volumes_dir(), &self.name) {
            self.check_is_directory()?;
        }
        self.check_no_inner_mounts()?;
        self.snapshots().check_is_free(snapshot)?;
        self.forget_earlier_restore()?;
        Restore::of(&self.points(), snapshot).keep(&loaded)
    }

    /// Gives the volume the restored data, unless it has this data already. The previous data becomes the
    /// snapshot `snapshot`.
    pub(in crate::worker) fn apply_restore(&mut self, snapshot: &str) -> io::Result<()> {
        // A leader that cannot record the restore has no step for this.
        if self.loaded.is_some() {
            self.keep_restore(snapshot)?;
        }
        let _restoring = self.begin_rewrite();
        if !self.continue_earlier_restore(snapshot)? {
            self.run_restore(&Restore::of(&self.points(), snapshot))?;
        }
        if let Err(error) = expiry::expire_snapshots(self.worker.volumes_dir(), &self.name, SystemTime::now())
        {
            tracing::warn!(volume = self.name, %error, "cannot remove expired snapshots; it is retried later");
        }
        self.worker.delete_removed_volumes();
        Ok(())
    }

    /// Gives the volume the data that it had before the restore `snapshot`, however far that has got.
    pub(in crate::worker) fn undo_restore(&mut self, snapshot: &str) -> io::Result<()> {
        let _restoring = self.begin_rewrite();
        self.undo_earlier_restore(snapshot)?;
        let store = self.points();
        let restore = Restore::of(&store, snapshot);
        if restore.has_begun()? {
            self.change_data(|| restore.undo(&self.open_live()?))?;
        }
        restore.discard()
    }

    /// Lets the step run to its end without its leader. No task could start on a part of the files.
    fn begin_rewrite(&mut self) -> parking_lot::MutexGuard<'static, ()> {
        self.cancelled = CancellationToken::new();
        RESTORING.lock()
    }

    pub(super) fn run_restore(&self, restore: &Restore<'_>) -> io::Result<()> {
        if !restore.is_done()? {
            restore.check_is_loaded()?;
            self.worker.standbys.forget_lost_store(&self.name)?;
            self.check_is_directory()?;
            self.check_no_inner_mounts()?;
            if self.data_dir().is_dir() {
                self.prepare_for_limit()?;
                self.change_data(|| restore.apply(&self.open_live()?))?;
            } else {
                let volume = self.worker.volumes_dir().join(&self.name);
                DirBuilder::new().recursive(true).mode(0o700).create(&volume)?;
                wharf_files::sync_parent(&volume)?;
                let scratch = self.create_scratch()?;
                restore.create(&scratch.directory().join("_data"), &self.data_dir())?;
            }
        }
        restore.finish()
    }

    /// Returns a temporary directory with an empty `_data` that can become the volume's.
    fn create_scratch(&self) -> io::Result<IncomingVolume> {
        let scratch = IncomingVolume::create(self.worker.volumes_dir(), &self.name)?;
        let data = scratch.directory().join("_data");
        if self.has_limit {
            quota::create_directory(&data).map_err(io::Error::other)?;
        } else {
            fs::create_dir(data)?;
        }
        Ok(scratch)
    }

    /// Moves the data to a directory that can have a size limit, if it needs one. The error of its tasks
    /// advises a restore for that.
    fn prepare_for_limit(&self) -> io::Result<()> {
        if !matches!(self.lift_limit(), Err(QuotaError::CreatedWithoutLimit)) {
            return Ok(());
        }
        let scratch = self.create_scratch()?;
        let copy = scratch.directory().join("_data");
        save_content(&self.data_dir(), copy.clone())?;
        self.worker.volume_users.run_if_unused(&self.name, || exchange(&copy, &self.data_dir()))
    }
}
