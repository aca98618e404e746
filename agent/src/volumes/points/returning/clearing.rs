//! Makes room for the files that a return takes from the backup.
//!
//! A point leaves files in a backup because the disk is tight. So the disk may not hold both the version that
//! a migration has left and the one that returns. The migrated files can then be *cleared* away, at the price
//! of the undo. The leader allows that only for data that has no confirmed write.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::io;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{AtFlags, syncfs, unlinkat};
use tonic::codegen::Bytes;
use wharf_files::{Durability, write_atomically};

use super::{MARGIN, REWRITING, Return, check_room};
use crate::volumes::points::PointError;
use crate::volumes::points::comparison::compare;
use crate::volumes::points::content::{Known, count_bytes};
use crate::volumes::points::live::{open_parent, to_path};
use crate::volumes::points::store::REWRITING_FILE;
use crate::volumes::room::{make_room, measure_disk};

impl Return<'_> {
    /// Makes room for a download, and changes no data. Fails with [`PointError::NoRoom`] if only
    /// [`Return::clear`] can make that room.
    pub(crate) fn prepare_download(&self, bytes: u64) -> io::Result<()> {
        let volumes = &self.store.volumes;
        if make_room(volumes, bytes).is_ok() || check_room(volumes, bytes, /* reserved */ 0).is_ok() {
            return Ok(());
        }
        let clearable: u64 = self.list_clearable()?.iter().map(|(_, bytes)| bytes).sum();
        check_room(volumes, bytes, clearable + self.store.measure_reserve(self.point))?;
        let missing = bytes.saturating_add(MARGIN).saturating_sub(measure_disk(volumes)?.0);
        Err(io::Error::other(PointError::NoRoom { missing, needed: bytes, reserve: MARGIN }))
    }

    /// After [`Return::set_aside`]: deletes files that go, the largest first, until a download fits.
    pub(crate) fn clear(&self, previous: &str, bytes: u64) -> io::Result<()> {
        let Return { store, live, .. } = *self;
        let _returning = store.locks.returning.lock();
        let _rewriting = REWRITING.lock();
        if self.find_previous(previous)?.is_none() {
            return Err(io::Error::other("the present data has not been set aside"));
        }
        let missing = bytes.saturating_add(MARGIN).saturating_sub(measure_disk(&store.volumes)?.0);
        if missing == 0 {
            return Ok(());
        }
        let mut files = self.list_clearable()?;
        check_room(&store.volumes, bytes, files.iter().map(|(_, bytes)| bytes).sum())?;
        files.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let mark = store.directory.join(REWRITING_FILE);
        write_atomically(&mark, previous.as_bytes(), 0o600, Durability::Full)?;
        let mut freed = 0;
        for (path, bytes) in files {
            // The download has directories, too.
            if freed >= missing + MARGIN {
                break;
            }
            let (parent, name) = open_parent(live.directory(), to_path(&path))?;
            unlinkat(parent, name, AtFlags::empty())?;
            freed += bytes;
        }
        Ok(syncfs(live.directory())?)
    }

    /// Returns the files that go and are the source of no other, with the space that each frees for the
    /// store.
    fn list_clearable(&self) -> io::Result<Vec<(Bytes, u64)>> {
        let Return { store, live, .. } = *self;
        let mut files = Vec::new();
        if !live.can_move {
            return Ok(files);
        }
        let point = store.read(self.point)?;
        let wanted: HashSet<&Bytes> = point.contents().map(|content| &content.hash).collect();
        let mut known = Known::load(store)?;
        compare(live, &point, &mut known, &mut |found, known| {
            let metadata = found.handle.metadata();
            if found.has_content
                && !found.stays
                && metadata.nlink() == 1
                && !wanted.contains(&known.hash(found.handle, &live.cancelled)?)
            {
                files.push((found.entry.path, count_bytes(metadata)));
            }
            Ok(())
        })?;
        Ok(files)
    }
}
