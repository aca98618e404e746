//! Lists the changes of a container's root filesystem compared with the layers of its image (`docker diff`).
//!
//! It walks the container's directory (`upper`), and looks each name up in the layers (`lowers`). In an
//! overlay, `upper` has only changed files: a *whiteout* marks a deleted file, and an *opaque* directory
//! hides the same directory of the layers. On a node without overlayfs, `upper` is a full copy, so metadata
//! has to be compared, and a missing file is a deleted one.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use wharf_files::if_exists;

use super::diff::find_lower_directories;
use super::{check_depth, owner_or_mode_differs};
use crate::rootfs::file_copy::{FileHandle, IdMaps};
use crate::rootfs::overlay::{is_opaque, is_whiteout};

/// Maximum number of changes in one list.
const MAX_CHANGES: usize = 1_000_000;

/// Type of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// The file exists in a layer, with other content or attributes. Also set for a directory with changed
    /// contents.
    Changed,
    /// The file exists in no layer.
    Added,
    /// The file exists in a layer, but was deleted.
    Deleted,
}

/// Changed file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Type of the change.
    pub kind: ChangeKind,
    /// Path without a leading slash.
    pub path: PathBuf,
}

/// Comparison of a root filesystem with its layers.
pub(super) struct Comparison<'a> {
    /// The root filesystem is a copy, which contains all files. Otherwise it is the upper directory of an
    /// overlay, which contains only changes.
    pub is_copy: bool,
    /// Translates file owners to the container's IDs.
    pub ids: &'a IdMaps,
    /// Mount points to skip.
    pub excluded: &'a BTreeSet<PathBuf>,
}

impl Comparison<'_> {
    /// Lists the changes in `upper` compared with the layers `lowers`, which are given topmost first.
    pub(super) fn list_changes(&self, upper: &Path, lowers: &[PathBuf]) -> io::Result<Vec<Change>> {
        let mut found = Vec::new();
        let root = FileHandle::open_local(upper, /* follow */ true)?;
        self.compare_directory(&root, Path::new(""), lowers, self.is_copy, 0, &mut found)?;
        Ok(found)
    }

    /// Adds the changes in one directory to `found`. `name` is its path in the root filesystem, `lowers` are
    /// the same directory in the layers, and `depth` is the number of directories above it.
    ///
    /// `is_complete` means that the directory lists all files that the container sees in it: it belongs to a
    /// full copy, or is opaque. Files that only exist in the layers then count as deleted.
    fn compare_directory(
        &self,
        directory: &FileHandle,
        name: &Path,
        lowers: &[PathBuf],
        is_complete: bool,
        depth: usize,
        found: &mut Vec<Change>,
    ) -> io::Result<()> {
        check_depth(depth)?;
        let mut names: BTreeSet<OsString> = directory.list_names()?.into_iter().collect();
        if is_complete {
            for lower in lowers {
                for entry in fs::read_dir(lower)? {
                    names.insert(entry?.file_name());
                }
            }
        }
        for file_name in names {
            let path = name.join(&file_name);
            if self.excluded.contains(&path) {
                continue;
            }
            if found.len() >= MAX_CHANGES {
                return Err(io::Error::other(format!("more than {MAX_CHANGES} files have changed")));
            }
            let below = find_in_layers(lowers, &file_name)?;
            // A whiteout counts as a missing file.
            let child =
                if_exists(directory.open_child(&file_name))?.filter(|child| !is_whiteout(child.metadata()));
            match (child, below) {
                (None, Some(_)) => found.push(Change { kind: ChangeKind::Deleted, path }),
                (None, None) => {}
                (Some(child), below) if child.metadata().is_dir() => {
                    self.compare_subdirectory(&child, &path, lowers, below.as_ref(), depth, found)?;
                }
                (Some(_), None) => found.push(Change { kind: ChangeKind::Added, path }),
                (Some(child), Some(below)) => {
                    // An overlay copies a file up only to change it. A full copy also has the unchanged
                    // files.
                    if !self.is_copy || self.differs(&child, &below) {
                        found.push(Change { kind: ChangeKind::Changed, path });
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds a directory and the changes in it, or nothing if there are none. `below` is the metadata of the
    /// file with the same name in the layers, if there is one.
    fn compare_subdirectory(
        &self,
        child: &FileHandle,
        path: &Path,
        lowers: &[PathBuf],
        below: Option<&Metadata>,
        depth: usize,
        found: &mut Vec<Change>,
    ) -> io::Result<()> {
        // The directory is listed before its entries. If it turns out to be unchanged, it is removed again
        // below.
        let own_index = found.len();
        let kind = if below.is_some() { ChangeKind::Changed } else { ChangeKind::Added };
        found.push(Change { kind, path: path.to_owned() });
        let file_name = path.file_name().unwrap_or_default();
        let is_directory_in_layers = below.is_some_and(Metadata::is_dir);
        let lower_directories = if is_directory_in_layers {
            find_lower_directories(lowers, Path::new(file_name))?
        } else {
            Vec::new()
        };
        let is_complete = self.is_copy || is_opaque(&child.path())?;
        self.compare_directory(child, path, &lower_directories, is_complete, depth + 1, found)?;
        // An unchanged directory can be in `upper` too: overlayfs copies it up when a mount point is created
        // in it.
        let has_same_attributes = below
            .is_some_and(|below| below.is_dir() && !owner_or_mode_differs(self.ids, child.metadata(), below));
        let has_changed_entries = found.len() > own_index + 1;
        if has_same_attributes && !has_changed_entries {
            found.truncate(own_index);
        }
        Ok(())
    }

    /// Returns whether a file in a copy differs from the one in the layers. Files in a copy start with the
    /// times of the layers, so changed data shows in the size or the time.
    fn differs(&self, file: &FileHandle, below: &Metadata) -> bool {
        let upper = file.metadata();
        owner_or_mode_differs(self.ids, upper, below)
            || upper.len() != below.len()
            || upper.rdev() != below.rdev()
            || (upper.mtime(), upper.mtime_nsec()) != (below.mtime(), below.mtime_nsec())
    }
}

/// Returns the metadata of the file `file_name` in the topmost of the layers' directories `lowers` that has
/// this name. Returns `None` if none has it, or if that entry is a whiteout.
fn find_in_layers(lowers: &[PathBuf], file_name: &OsStr) -> io::Result<Option<Metadata>> {
    for lower in lowers {
        if let Some(found) = if_exists(fs::symlink_metadata(lower.join(file_name)))? {
            return Ok((!is_whiteout(&found)).then_some(found));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    fn format_changes(is_copy: bool, upper: &Path, lowers: &[PathBuf], excluded: &[&str]) -> String {
        let excluded = excluded.iter().map(PathBuf::from).collect();
        let comparison = Comparison { is_copy, ids: &IdMaps::default(), excluded: &excluded };
        let format_change = |change: &Change| {
            let letter = match change.kind {
                ChangeKind::Changed => 'C',
                ChangeKind::Added => 'A',
                ChangeKind::Deleted => 'D',
            };
            format!("{letter} {}", change.path.display())
        };
        comparison
            .list_changes(upper, lowers)
            .unwrap()
            .iter()
            .map(format_change)
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn write(root: &Path, files: &[&str]) {
        for file in files {
            let path = root.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, file).unwrap();
        }
    }

    #[test]
    fn lists_changes_in_an_overlay() {
        let root = tempfile::tempdir().unwrap();
        let [upper, top, bottom] = ["upper", "top", "bottom"].map(|name| root.path().join(name));
        write(&top, &["etc/hosts", "etc/passwd", "gone/a"]);
        write(&bottom, &["etc/hosts", "etc/old", "opt/a", "opt/b", "gone/b"]);
        write(&upper, &["etc/passwd", "etc/new", "opt/b", "opt/c", "mnt/volume/x", "etc/hosts"]);
        let create_whiteout = |path: &str| {
            mknodat(CWD, upper.join(path), FileType::CharacterDevice, Mode::empty(), makedev(0, 0)).unwrap();
        };
        create_whiteout("etc/old");
        create_whiteout("gone");
        // No layer contains this file, so its whiteout is not a change.
        create_whiteout("etc/never");
        xattr::set(upper.join("opt"), "trusted.overlay.opaque", b"y").unwrap();
        let lowers = [top, bottom];
        assert_eq!(
            format_changes(false, &upper, &lowers, &["etc/hosts", "mnt/volume"]),
            "C etc, A etc/new, D etc/old, C etc/passwd, D gone, A mnt, C opt, D opt/a, C opt/b, A opt/c"
        );
        // A directory that was only copied up for a mount point is not a change.
        let other = root.path().join("other");
        write(&other, &["etc/hosts"]);
        assert_eq!(format_changes(false, &other, &lowers, &["etc/hosts"]), "");
    }

    #[test]
    fn lists_changes_in_a_copy() {
        let root = tempfile::tempdir().unwrap();
        let [copy, lower] = ["copy", "lower"].map(|name| root.path().join(name));
        write(&lower, &["a/same", "a/other", "a/gone", "b/c"]);
        write(&copy, &["a/same", "a/new", "b/c"]);
        fs::write(copy.join("a/other"), "longer than it was").unwrap();
        for path in ["a/same", "b/c"] {
            let time = fs::metadata(lower.join(path)).unwrap().modified().unwrap();
            fs::File::open(copy.join(path)).unwrap().set_modified(time).unwrap();
        }
        assert_eq!(format_changes(true, &copy, &[lower], &[]), "C a, D a/gone, A a/new, C a/other");
    }
}
