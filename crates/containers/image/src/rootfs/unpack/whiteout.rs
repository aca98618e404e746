//! Converts whiteouts, the entries of a layer that delete files of the layers below, to overlayfs's format.
//!
//! | entry in the archive | meaning | result in the layer's directory |
//! |---|---|---|
//! | `dir/.wh.NAME` | `dir/NAME` is deleted | a character device `dir/NAME` with the number 0 |
//! | `dir/.wh..wh..opq` | `dir` is *opaque*: its lower contents are hidden | an extended attribute of `dir` |

use std::os::fd::OwnedFd;

use rustix::fs::{Dir, FileType, Mode, OFlags, XattrFlags, fsetxattr, makedev, mknodat};
use rustix::io::Errno;

use crate::filesystem::entries::{file_type, stat_entry};
use crate::filesystem::root_path::open_in_root;
use crate::formats::archive::Entry;
use crate::rootfs::overlay;
use crate::rootfs::unpack::UnpackError;
use crate::rootfs::unpack::directory::{LayerDirectory, UnpackResult};
use crate::rootfs::unpack::name::{EntryName, join_name};

/// Name prefix of whiteouts.
pub(super) const PREFIX: &[u8] = b".wh.";
/// Name of the entry that hides everything in its directory in the layers below.
pub(super) const OPAQUE: &[u8] = b".wh..wh..opq";
/// Name prefix of the internal files of aufs, a former storage driver of Docker. They are ignored.
const AUFS_PREFIX: &[u8] = b".wh..wh.";

impl LayerDirectory<'_> {
    /// Applies an entry whose file name starts with `.wh.`. `hidden` is the rest of that name. A layer
    /// without layers below has nothing to hide, so it gets no marks.
    pub(super) fn apply_whiteout(
        &mut self,
        entry: &Entry,
        name: &EntryName,
        hidden: &[u8],
    ) -> UnpackResult<()> {
        if name.file_name == OPAQUE {
            self.open_or_create_directory(&name.directory, &entry.path)?;
            if name.directory.is_empty() {
                // The root cannot be marked. `LayerDirectory::finish` calls `hide_lower_roots` instead.
                self.root_is_opaque = true;
                return Ok(());
            }
            return if self.below.exist { self.make_opaque(&name.directory, entry) } else { Ok(()) };
        }
        if name.file_name.starts_with(AUFS_PREFIX) {
            return Ok(());
        }
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(UnpackError::entry(&entry.path, "a whiteout without a file name"));
        }
        if !self.below.exist {
            return Ok(());
        }
        let parent = self.open_or_create_directory(&name.directory, &entry.path)?;
        match stat_entry(&parent, hidden) {
            // This layer has the name too. A whiteout only applies to the layers below, so the file remains.
            // A directory would be merged with theirs, so it becomes opaque. Any other file hides theirs by
            // itself.
            Ok(Some(stat)) if file_type(&stat) == FileType::Directory => {
                self.make_opaque(&join_name(&name.directory, hidden), entry)
            }
            Ok(Some(_)) => Ok(()),
            Ok(None) => create_whiteout(&parent, hidden).map_err(|e| self.error(entry, e)),
            Err(e) => Err(self.error(entry, e)),
        }
    }

    /// Hides the contents of a directory in the layers below.
    pub(super) fn make_opaque(&self, path: &[u8], entry: &Entry) -> UnpackResult<()> {
        self.set_opaque(path).map_err(|e| self.error(entry, e))
    }

    fn set_opaque(&self, path: &[u8]) -> Result<(), Errno> {
        let directory = self.open_directory(path, OFlags::RDONLY)?;
        fsetxattr(&directory, overlay::opaque_attribute(), b"y", XattrFlags::empty())
    }

    /// Hides every entry in the roots of the layers below, because overlayfs ignores the opaque attribute of
    /// the root.
    pub(super) fn hide_lower_roots(&self, lower_roots: &[OwnedFd]) -> Result<(), Errno> {
        for lower in lower_roots {
            for found in Dir::read_from(open_in_root(lower, ".", OFlags::RDONLY | OFlags::DIRECTORY)?)? {
                let found = found?;
                let name = found.file_name().to_bytes();
                if matches!(name, b"." | b"..") {
                    continue;
                }
                // The same three cases as for a whiteout entry with this name.
                match stat_entry(&self.root, name)? {
                    None => create_whiteout(&self.root, name)?,
                    Some(stat) if file_type(&stat) == FileType::Directory => self.set_opaque(name)?,
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }
}

fn create_whiteout(parent: &OwnedFd, name: &[u8]) -> Result<(), Errno> {
    mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), makedev(0, 0))
}
