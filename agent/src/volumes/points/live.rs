//! The directory or single file of which points are taken. Containers control its content, so no symbolic
//! link in it is followed.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statx};
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::FileHandle;

use super::PointError;
use super::manifest::Entry;
use crate::volumes::mirror::description::{Description, IsKnown, describe_selected};

/// Location of a volume without mounts in it. Points store this text, so it never changes.
pub(crate) const WHOLE_VOLUME: &str = "the volume";

#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Live {
    directory: File,
    /// Name in `directory`, if the data is a single file.
    only: Option<Bytes>,
    /// What is mounted below the data, and where a path of the node leads. A point can return only to the
    /// same location.
    pub(crate) location: String,
    /// Text with which the leader names the stack and the id of the volume; may be empty.
    pub(crate) owner: String,
    /// True if the store can have reflinks of the files.
    pub(crate) can_clone: bool,
    /// True if files can be renamed between the data and the store.
    pub(crate) can_move: bool,
    /// True if deleted files keep their space, because a round of the standby has them.
    pub(crate) keeps_deleted: bool,
    /// True for the directory of a project that is used in place. An uploaded one has its files in `content`.
    pub(crate) is_in_place: bool,
    pub(super) cancelled: CancellationToken,
}

impl Live {
    /// Opens a directory or a single file by a path without symbolic links. `volumes` has the store.
    pub(crate) fn open(path: &Path, volumes: &Path, cancelled: CancellationToken) -> io::Result<Self> {
        let is_directory = if_exists(path.symlink_metadata())?.is_some_and(|found| found.is_dir());
        let (directory, only) = match path.parent().zip(path.file_name()) {
            Some((parent, name)) if !is_directory => (parent, Some(Bytes::copy_from_slice(name.as_bytes()))),
            _ => (path, None),
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = File::from(openat2(CWD, directory, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?);
        let mut live = Live {
            directory,
            only,
            location: String::new(),
            owner: String::new(),
            can_clone: false,
            can_move: false,
            keeps_deleted: false,
            is_in_place: false,
            cancelled,
        };
        let find_mount = |path: &Path| {
            let found = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
            Some((found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor))
        };
        live.can_move = find_mount(&live.root()) == find_mount(volumes);
        Ok(live)
    }

    /// Returns a path of the directory that stays valid whatever is renamed.
    pub(crate) fn root(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}/.", self.directory.as_raw_fd()))
    }

    pub(super) fn directory(&self) -> &File {
        &self.directory
    }

    pub(crate) fn is_single_file(&self) -> bool {
        self.only.is_some()
    }

    /// Calls `visit` for each file, with an entry without content. The flag says whether it needs one.
    pub(super) fn walk(
        &self,
        visit: &mut dyn FnMut(&FileHandle, Entry, bool) -> io::Result<()>,
    ) -> io::Result<()> {
        self.walk_except(None, visit)
    }

    /// Calls `visit` for each regular file, with the first of its paths. That costs one `statx` for each.
    pub(super) fn list_files(&self, visit: &mut dyn FnMut(&Metadata, &[u8])) -> io::Result<()> {
        let visit = RefCell::new(visit);
        let mut is_known = |file: &Metadata, path: &[u8]| {
            (visit.borrow_mut())(file, path);
            true
        };
        self.walk_except(Some(&mut is_known), &mut |handle, entry, has_content| {
            if has_content {
                (visit.borrow_mut())(handle.metadata(), &entry.path);
            }
            Ok(())
        })
    }

    /// Like [`Live::walk`], without the regular files that `is_known` accepts.
    pub(super) fn walk_except(
        &self,
        is_known: Option<IsKnown<'_>>,
        visit: &mut dyn FnMut(&FileHandle, Entry, bool) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut start = self.root();
        if let Some(name) = &self.only {
            start.push(OsStr::from_bytes(name));
            match if_exists(start.symlink_metadata())? {
                None => return Ok(()),
                Some(found) if found.is_dir() => return Err(io::Error::other("the file is now a directory")),
                Some(_) => {}
            }
        }
        // The walk turns errors into texts.
        let mut typed = None;
        let mut convert = |handle: &FileHandle, file: Description| -> io::Result<()> {
            if self.cancelled.is_cancelled() {
                return Err(io::Error::other("the job was cancelled"));
            }
            let path = self.only.clone().unwrap_or(file.path);
            let entry = Entry { path, file_type: file.file_type, attributes: file.attributes, content: None };
            match visit(handle, entry, file.size.is_some()) {
                Err(error) if PointError::find(&error).is_some() => Err(typed.insert(error).kind().into()),
                result => result,
            }
        };
        let walked = describe_selected(&start, is_known, &mut |_, _| Ok(true), &mut convert);
        typed.map_or(walked, Err)
    }
}

/// Opens the directory around `path` below a directory, and returns it with the name of the file. Follows no
/// symbolic link.
pub(super) fn open_parent<'a>(directory: &File, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    Ok((openat2(directory, Path::new(".").join(parent), flags, Mode::empty(), resolve)?, name))
}

/// Opens the regular file at `path` below a directory. Returns `None` if there is none, or only behind a
/// symbolic link.
pub(super) fn open_below(directory: &File, path: &Path) -> Option<FileHandle> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let opened = openat2(directory, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve).ok()?;
    FileHandle::new(opened).ok().filter(|file| file.metadata().is_file())
}

pub(super) fn to_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}
