//! Prepares the files that a backup uploads (`volumes::points::Upload`). All methods block.

use std::io;
use std::path::PathBuf;

use wharf_proto::v1::VolumeReply;

use super::{JobFiles, Purpose, no_copy_error};
use crate::volumes::mirror::extras::Extras;
use crate::volumes::points::{Layout, Receipt, Upload};
use crate::volumes::removed::list_mounts_below;

/// Directory of the stage, beside the `_data` that restic reads.
const STAGE_DIR: &str = "staged";

/// Files from which a backup is made.
pub(in crate::worker) struct Source {
    /// Directory that has them in `_data`.
    pub(in crate::worker) directory: PathBuf,
    pub(in crate::worker) extras: Extras,
    /// True if some of them are those of the volume, which must not change.
    pub(in crate::worker) is_shared: bool,
}

impl JobFiles {
    /// Makes the next rounds those of a backup, and takes the first one. Returns the size of its changes, or
    /// 0 if it has failed.
    pub(in crate::worker) fn begin_upload(&mut self, allowance: u64) -> io::Result<u64> {
        self.allowance = Some(allowance);
        // The leader's own round reports a lasting error. A task may still be creating the volume.
        match self.run_upload_round(allowance, /* is_last */ false) {
            Ok(round) => Ok(round.bytes),
            Err(_) => self.delete_copy().map(|()| 0),
        }
    }

    pub(super) fn run_upload_round(&mut self, allowance: u64, is_last: bool) -> io::Result<VolumeReply> {
        if self.upload.is_none() {
            self.start_upload(allowance)?;
        } else if !is_last {
            self.find_data_to_save()?;
        }
        let bytes = self.upload.as_mut().ok_or_else(no_copy_error)?.run_round(is_last)?;
        Ok(VolumeReply { bytes, ..VolumeReply::default() })
    }

    fn start_upload(&mut self, allowance: u64) -> io::Result<()> {
        let (live, data) = (self.open_complete_data()?, self.find_data()?.canonicalize()?);
        self.create_directory(0, Purpose::Saving)?;
        let copy = self.copy.as_mut().ok_or_else(no_copy_error)?;
        copy.rename_for_backup()?;
        let directory = copy.directory().to_owned();
        // The backup of a directory in place always needs a copy.
        let is_in_place = self.is_in_place();
        let layout = Layout {
            alternative: if is_in_place { "" } else { "; a backup with \"programs: run\" needs no copy" },
            has_inner_mounts: list_mounts_below(&data)?.iter().any(|mount| *mount != data),
            stage: directory.join(STAGE_DIR),
            view: self.locate_files(directory.join("_data")),
        };
        let (upload, bytes) = Upload::begin(self.points(), live, layout, allowance)?;
        self.progress.expect_bytes(bytes);
        self.upload = Some(upload);
        Ok(())
    }

    /// Completes the view right after the pause.
    pub(super) fn finish_view(&mut self) -> io::Result<()> {
        let (upload, copy) = self.upload.as_ref().zip(self.copy.as_ref()).ok_or_else(no_copy_error)?;
        upload.finish()?;
        self.extras = None;
        self.extras = Some(Extras::collect(copy.directory(), upload.has_binary_names(), &self.cancelled)?);
        Ok(())
    }

    /// Returns the files for a backup: the view of a draft, a complete copy, or else the volume itself.
    pub(in crate::worker) fn prepare_upload(&mut self) -> io::Result<Source> {
        if let Some((upload, copy)) = self.upload.as_ref().zip(self.copy.as_ref()) {
            let extras = self.extras.take().ok_or_else(no_copy_error)?;
            return Ok(Source {
                directory: copy.directory().to_owned(),
                extras,
                is_shared: upload.is_streaming(),
            });
        }
        let directory = if self.copy.is_none() {
            self.find_data_to_save()?;
            // Without a receipt, restore points copy all files.
            self.receipt = self.open_complete_data().and_then(|live| Receipt::begin(&live)).ok();
            self.worker.volumes_dir().join(&self.name)
        } else {
            let mut copy = self.take_copy()?;
            copy.rename_for_backup()?;
            self.copy.insert(copy).directory().to_owned()
        };
        let extras = Extras::collect(&directory, /* has_binary_names */ true, &self.cancelled)?;
        Ok(Source { directory, extras, is_shared: false })
    }

    /// Names the files that have changed since the last round although they have no copy. The text is empty
    /// if there are none.
    pub(in crate::worker) fn describe_changes(&mut self) -> io::Result<String> {
        let Some(upload) = &mut self.upload else { return Ok(String::new()) };
        let changed = upload.find_changed()?;
        let Some(first) = changed.first() else { return Ok(String::new()) };
        let first = String::from_utf8_lossy(first);
        Ok(match changed.len() {
            1 => format!("/{} has changed meanwhile", first.escape_debug()),
            count => format!("{count} files have changed meanwhile, such as /{}", first.escape_debug()),
        })
    }

    /// Ends an upload that is confirmed as `backup`. A draft stays, because the backup of another volume may
    /// need a new moment.
    pub(in crate::worker) fn end_upload(&mut self, backup: &str) -> io::Result<()> {
        if let Err(error) = self.write_receipt(backup) {
            tracing::warn!(volume = self.name, %error, "cannot note the files of a backup, so restore points copy them");
        }
        if self.upload.is_some() { Ok(()) } else { self.delete_copy() }
    }

    fn write_receipt(&mut self, backup: &str) -> io::Result<()> {
        let receipt = match (self.receipt.take(), &self.upload) {
            (_, Some(upload)) => upload.create_receipt(),
            (Some(receipt), None) => receipt.finish(&self.open_complete_data()?)?,
            (None, None) => return Ok(()),
        };
        receipt.write(&self.points(), backup)
    }

    pub(in crate::worker) fn repeat_upload(&mut self, allowance: u64) -> io::Result<()> {
        self.upload.as_mut().map_or(Ok(()), |upload| upload.repeat(allowance))
    }
}
