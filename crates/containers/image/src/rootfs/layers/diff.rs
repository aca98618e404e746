//! Writes the upper directory of an overlay, which contains a container's changes, as the tar archive of a
//! layer.
//!
//! Overlayfs and the OCI image spec mark deletions differently, so they are translated:
//!
//! * A deleted file is a *whiteout* device in overlayfs, and an empty file `.wh.NAME` in the archive.
//! * An *opaque* directory hides the same directory of the layers below. It has an attribute in overlayfs,
//!   and an empty file `.wh..wh..opq` in the archive.
//!
//! A directory is only written if it is new, has changed, or contains changes.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use wharf_files::if_exists;

use super::{ContainerView, check_depth, owner_or_mode_differs};
use crate::filesystem::fs_error::{Context, FsError};
use crate::formats::archive::writer::{Times, TreeWriter, read_image_attributes};
use crate::rootfs::file_copy::FileHandle;
use crate::rootfs::overlay::{is_opaque, is_whiteout};

/// Attributes that the kernel sets when it stores references to lower layers instead of content. A layer that
/// is created from such files would be incomplete.
const REFERENCE_ATTRIBUTES: [&str; 2] = ["trusted.overlay.redirect", "trusted.overlay.metacopy"];

/// Writes the contents of the overlay's directory `upper` over `lowers` (topmost first). Times later than
/// `latest_time` (in seconds since 1970) are set to `latest_time`, both in the archive and in `upper`. A
/// container may write to `upper` at the same time, so each file is accessed by its descriptor. Returns
/// whether there are any changes.
pub(super) fn archive(
    upper: &Path,
    lowers: &[PathBuf],
    latest_time: Option<i64>,
    view: &ContainerView,
    out: &mut impl Write,
) -> Result<bool, FsError> {
    let mut diff_writer = DiffWriter {
        root: upper,
        view,
        writer: TreeWriter::new(out, /* owner */ None, Times::NotAfter(latest_time))
            .with_id_maps(view.ids.clone()),
        pending: Vec::new(),
        has_changes: false,
        latest_time,
        depth: 0,
    };
    // `true` means that a link at the end of the path is followed.
    let root = FileHandle::open_local(upper, /* follow */ true).context("inspect", upper)?;
    // The root directory gets an entry only if its owner or mode differs from that in the topmost layer.
    if let Some(top_layer) = lowers.first() {
        let below = fs::metadata(top_layer).context("inspect", top_layer)?;
        if owner_or_mode_differs(&view.ids, root.metadata(), &below) {
            diff_writer.writer.add_open_file(&root, Path::new("./")).context("archive", upper)?;
            diff_writer.has_changes = true;
        }
    }
    diff_writer.write_directory(&root, Path::new(""), lowers)?;
    let has_changes = diff_writer.has_changes;
    diff_writer.writer.finish().context("archive", upper)?;
    Ok(has_changes)
}

struct DiffWriter<'a, W: Write> {
    /// Upper directory of the overlay.
    root: &'a Path,
    view: &'a ContainerView,
    writer: TreeWriter<W>,
    /// Directories on the way to the current one that are not in the archive yet, outermost first. An
    /// unchanged directory waits here, and is only written if a change turns up in it.
    pending: Vec<(PathBuf, FileHandle)>,
    /// A file or a whiteout was written to the archive.
    has_changes: bool,
    /// Latest time of a file, in seconds since 1970. Later times are replaced by it.
    latest_time: Option<i64>,
    /// Depth of the current directory.
    depth: usize,
}

impl<W: Write> DiffWriter<'_, W> {
    /// Writes the changes in the directory `name`. `lowers` holds the same directory in the layers below,
    /// topmost first.
    fn write_directory(
        &mut self,
        directory: &FileHandle,
        name: &Path,
        lowers: &[PathBuf],
    ) -> Result<(), FsError> {
        let directory_path = self.root.join(name);
        for file_name in directory.list_names().context("read", &directory_path)? {
            let child_name = name.join(&file_name);
            let child_path = directory_path.join(&file_name);
            // The contents of a mount do not belong to the root filesystem.
            if self.view.mounts.contains(&child_name) {
                continue;
            }
            let child = match directory.open_child(&file_name) {
                Ok(child) => child,
                // The file was removed in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(FsError::new("inspect", &child_path, error)),
            };
            if is_whiteout(child.metadata()) {
                self.write_pending()?;
                let mut whiteout = std::ffi::OsString::from(".wh.");
                whiteout.push(&file_name);
                self.writer
                    .add_empty_file(&child_name.with_file_name(whiteout))
                    .context("archive", &child_path)?;
                self.has_changes = true;
            } else if child.metadata().is_dir() {
                self.write_subdirectory(child, &child_name, lowers)?;
            } else {
                self.write_pending()?;
                self.write_file(&child_name, &child)?;
            }
        }
        Ok(())
    }

    /// Writes the directory `name` and the changes in it, or nothing if there are none. `lowers` holds its
    /// parent directory in the layers below.
    fn write_subdirectory(
        &mut self,
        child: FileHandle,
        name: &Path,
        lowers: &[PathBuf],
    ) -> Result<(), FsError> {
        let path = self.root.join(name);
        let file_name = name.file_name().unwrap_or_default();
        let mut lower_directories =
            find_lower_directories(lowers, Path::new(file_name)).context("read the layers below", &path)?;
        // An opaque directory needs a marker only if the layers have a directory to hide.
        let hides_layers =
            is_opaque(&child.path()).context("inspect", &path)? && !lower_directories.is_empty();
        let is_unchanged =
            !hides_layers && lower_directories.first().is_some_and(|below| self.is_unchanged(&child, below));
        let directory = child.try_clone().context("open", &path)?;
        self.pending.push((name.to_owned(), child));
        if !is_unchanged {
            // This writes the directory itself, after its pending parents.
            self.write_pending()?;
        }
        if hides_layers {
            self.writer.add_empty_file(&name.join(".wh..wh..opq")).context("archive", &path)?;
            // Everything in the directory is new, so there is nothing to compare it with.
            lower_directories.clear();
        }
        self.depth += 1;
        check_depth(self.depth).context("archive", &path)?;
        self.write_directory(&directory, name, &lower_directories)?;
        self.depth -= 1;
        // If the directory is still pending, nothing in it has changed, so it is left out.
        if self.pending.last().is_some_and(|(last, _)| last == name) {
            self.pending.pop();
        }
        Ok(())
    }

    /// Writes the parent directories of the next file, unless they are written already.
    fn write_pending(&mut self) -> Result<(), FsError> {
        for (name, file) in std::mem::take(&mut self.pending) {
            self.write_file(&name, &file)?;
        }
        Ok(())
    }

    /// Writes one entry of any type to the archive, and limits its time in the upper directory to
    /// `latest_time`.
    fn write_file(&mut self, name: &Path, file: &FileHandle) -> Result<(), FsError> {
        let path = self.root.join(name);
        let metadata = file.metadata();
        if metadata.is_file() || metadata.is_dir() {
            let mut names = xattr::list_deref(file.path()).context("read attributes of", &path)?;
            if let Some(name) =
                names.find(|name| REFERENCE_ATTRIBUTES.iter().any(|attribute| name == *attribute))
            {
                let cause = io::Error::other(format!("the kernel has set {}", name.display()));
                return Err(FsError::new("create a layer from", &path, cause));
            }
        }
        self.writer.add_open_file(file, name).context("archive", &path)?;
        self.has_changes = true;
        // A build reuses the upper directory as the unpacked layer, so the file must have the same time as in
        // the archive. Using its path is safe: `latest_time` is only set for builds, whose commands have
        // ended.
        if let Some(latest_time) = self.latest_time.filter(|latest_time| *latest_time < metadata.mtime()) {
            let time = Timespec { tv_sec: latest_time, tv_nsec: 0 };
            let times = Timestamps { last_access: time, last_modification: time };
            utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW).context("set the times of", &path)?;
        }
        Ok(())
    }

    /// Returns whether a directory has the same owner, mode, time and extended attributes as the directory
    /// `below`.
    fn is_unchanged(&self, file: &FileHandle, below: &Path) -> bool {
        fs::metadata(below).is_ok_and(|other| {
            !owner_or_mode_differs(&self.view.ids, file.metadata(), &other)
                && file.metadata().mtime() == other.mtime()
                && read_image_attributes(&file.path()).ok() == read_image_attributes(below).ok()
        })
    }
}

/// Returns the subdirectories `file_name` of `lowers` that an overlay merges, topmost first.
pub(super) fn find_lower_directories(lowers: &[PathBuf], file_name: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for lower in lowers {
        let path = lower.join(file_name);
        let Some(metadata) = if_exists(fs::symlink_metadata(&path))? else { continue };
        // A file or a whiteout hides everything in the layers below.
        if !metadata.is_dir() {
            break;
        }
        let hides_lower_layers = is_opaque(&path)?;
        found.push(path);
        if hides_lower_layers {
            break;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_nested_too_deeply_are_an_error() {
        let root = tempfile::tempdir().unwrap();
        let archive_nested = |depth: usize| {
            let upper = root.path().join(depth.to_string());
            fs::create_dir_all(upper.join("d/".repeat(depth))).unwrap();
            archive(&upper, &[], None, &ContainerView::default(), &mut Vec::new())
        };
        assert!(archive_nested(100).unwrap());
        assert!(archive_nested(300).unwrap_err().to_string().contains("directories are nested"));
    }
}
