//! The points that users see as snapshots. They have all their content on the node.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use tokio_util::sync::CancellationToken;
use wharf_files::{if_exists, sync_parent};
use wharf_proto::convert::check_snapshot_name;

use super::draft::Draft;
use super::live::to_path;
use super::loading::change_layout;
use super::manifest::{Entry, Manifest};
use super::returning::select_entries;
use super::rewrite::{Rewrite, Source};
use super::roles::Role;
use super::store::{REWRITING_FILE, Store};
use crate::volumes::room::make_room;

/// Snapshot in a store.
pub(crate) struct SnapshotPoint {
    pub(crate) name: String,
    /// Milliseconds since the Unix epoch.
    pub(crate) created: u64,
    /// See `Live::owner`.
    pub(crate) owner: String,
    /// True if a restore has left it.
    pub(crate) expires: bool,
}

impl Draft {
    /// After the last round of a draft with all files on the node: stores it as a snapshot.
    pub(crate) fn keep_snapshot(&mut self, name: &str) -> io::Result<()> {
        self.keep(&Role::Snapshot.name_point(name)).map(drop)
    }
}

impl Store {
    /// Returns the names of the volumes that have a store, among those of other stores.
    pub(crate) fn list_keys(volumes: &Path) -> io::Result<Vec<String>> {
        let stores = Store::list_all(volumes)?.into_iter();
        Ok(stores.filter_map(|store| Some(store.directory.file_name()?.to_str()?.to_owned())).collect())
    }

    pub(crate) fn list_snapshots(&self) -> io::Result<Vec<SnapshotPoint>> {
        let mut snapshots = Vec::new();
        for point in self.list_names()? {
            let Some((role, name)) = Role::split(&point) else { continue };
            if self.is_snapshot(role, name)? {
                // A damaged snapshot stays in the list, so that a user can remove it.
                let header = self.find_header(&point).ok().flatten().unwrap_or_default();
                snapshots.push(SnapshotPoint {
                    name: name.to_owned(),
                    created: header.summary.created,
                    owner: header.owner,
                    expires: role == Role::Replaced,
                });
            }
        }
        Ok(snapshots)
    }

    /// The data that a restore sets aside is whole only after that restore.
    fn is_snapshot(&self, role: Role, name: &str) -> io::Result<bool> {
        Ok(match role {
            Role::Snapshot => true,
            Role::Replaced => {
                !self.has_point(&Role::Loaded.name_point(name))?
                    && !self.has_mark(REWRITING_FILE, &role.name_point(name))?
            }
            Role::Loading | Role::Loaded => false,
        })
    }

    /// Returns the name of a snapshot's point, if it exists.
    pub(crate) fn find_snapshot(&self, name: &str) -> io::Result<Option<String>> {
        check_snapshot_name(name).map_err(io::Error::other)?;
        for role in [Role::Snapshot, Role::Replaced] {
            let point = role.name_point(name);
            if self.has_point(&point)? && self.is_snapshot(role, name)? {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    /// Removes a snapshot, and returns whether it has existed. A restore of it does not need it any more.
    pub(crate) fn remove_snapshot(&self, name: &str) -> io::Result<bool> {
        let _returning = self.locks.returning.lock();
        self.find_snapshot(name)?.map_or(Ok(false), |point| self.discard(&point).map(|()| true))
    }

    /// Copies `path` of a point, with its parents, to the new directory `target` on the disk of the store.
    /// That has the layout of a backup's `_data`.
    pub(crate) fn export(&self, point: &str, path: &Path, target: &Path) -> io::Result<()> {
        let Manifest { entries, .. } = change_layout(self.read(point)?, /* is_in_place */ false)?;
        // The reader follows links, which can lead to any other file.
        let is_link_on_path =
            |entry: &Entry| entry.file_type.mode == libc::S_IFLNK && path.starts_with(to_path(&entry.path));
        let path = if entries.iter().any(is_link_on_path) { Path::new("") } else { path };
        let entries = select_entries(&entries, path);
        self.write_files(&entries, target, &mut |_| false)
    }

    /// Writes entries to an empty directory on the disk of the store. `may_move` says which of the store's
    /// files can leave it for that.
    pub(super) fn write_files(
        &self,
        entries: &[Entry],
        target: &Path,
        may_move: &mut dyn FnMut(u64) -> bool,
    ) -> io::Result<()> {
        let mut rewrite = Rewrite::default();
        let mut copied_bytes = 0;
        // Of several entries with one source, only the last can take it.
        for entry in entries.iter().rev() {
            let Some(content) = entry.content.as_ref().filter(|content| content.size > 0) else { continue };
            let file = self.locate_file(content.file);
            let source = if may_move(content.file) { Source::Move(file) } else { Source::Copy(file) };
            // A content without a hash is a reflink, and so is its copy.
            if matches!(source, Source::Copy(_)) && !content.hash.is_empty() {
                copied_bytes += content.bytes;
            }
            rewrite.sources.insert(entry.path.clone(), source);
        }
        make_room(&self.volumes, copied_bytes)?;
        rewrite.apply(entries, target, &CancellationToken::new())
    }

    /// Moves all points to `target`, unless an interrupted attempt has done that.
    pub(crate) fn move_out(&self, target: &Path) -> io::Result<()> {
        if !target.exists() && if_exists(fs::rename(&self.directory, target))?.is_some() {
            sync_parent(target)?;
        }
        Ok(())
    }

    /// Replaces all points by those that [`Store::move_out`] has put at `source`, if there are any.
    pub(crate) fn move_in(&self, source: &Path) -> io::Result<()> {
        if !source.exists() {
            return Ok(());
        }
        if !self.list_snapshots()?.is_empty() {
            return Err(io::Error::other("another volume with this name has snapshots on the node"));
        }
        self.remove_all()?;
        DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(&self.directory))?;
        fs::rename(source, &self.directory)?;
        sync_parent(&self.directory)
    }
}
