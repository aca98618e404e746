//! Read-only overlay that shows the stage of a backup above the volume.
//!
//! An overlay keeps the list of a directory while somebody has it open, and remembers the files that it has
//! looked up. So the view does not show files that programs create later, and still shows those that they
//! delete or rename. Linux promises neither: [`View::probe`] tests the first, and a backup checks the second
//! at its end.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::resource::{Resource, getrlimit};
use rustix::fs::{Mode, OFlags, RawDir, ResolveFlags, openat2};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::codegen::Bytes;

/// Without `xino`, files keep their inode numbers, by which restic recognises them. The other options keep
/// the kernel from following attributes that a container has set.
const OPTIONS: &str = "xino=off,index=off,metacopy=off,redirect_dir=nofollow";
/// Omitted argument of `mount`.
const NONE: Option<&str> = None;

/// Directories that all views together may keep open: half of the agent's limit.
static OPEN_DIRECTORIES: LazyLock<Semaphore> = LazyLock::new(|| {
    let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or_default();
    Semaphore::new((limit / 2).min(1 << 24) as usize)
});

/// Mounted view. Dropping it unmounts it.
pub(super) struct View {
    path: PathBuf,
    directories: Vec<OwnedFd>,
}

impl View {
    /// Reserves descriptors for the directories of a view.
    pub(super) fn reserve(directories: usize) -> Option<SemaphorePermit<'static>> {
        OPEN_DIRECTORIES.try_acquire_many(u32::try_from(directories).ok()?).ok()
    }

    /// Shows only the staged files at `path`.
    pub(super) fn bind(stage: &Path, path: &Path) -> io::Result<Self> {
        mount(Some(stage), path, NONE, MsFlags::MS_BIND, NONE)?;
        Ok(View { path: path.to_owned(), directories: Vec::new() })
    }

    /// Shows the staged files above the volume at `path`, with the present lists of `directories`. All of
    /// them must be staged, because an overlay keeps only the lists that it has merged.
    pub(super) fn overlay(
        stage: &Path,
        volume: &Path,
        path: &Path,
        directories: &[Bytes],
    ) -> io::Result<Self> {
        // Descriptors need no escaping in the options.
        let (top, bottom) = (File::open(stage)?, File::open(volume)?);
        let options = format!(
            "lowerdir=/proc/self/fd/{}:/proc/self/fd/{},{OPTIONS}",
            top.as_raw_fd(),
            bottom.as_raw_fd()
        );
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        mount(Some("wharf-backup"), path, Some("overlay"), flags, Some(options.as_str()))?;
        let mut view = View { path: path.to_owned(), directories: Vec::with_capacity(directories.len()) };
        let root = File::open(path)?;
        let mut buffer = [MaybeUninit::<u8>::uninit(); 512];
        for directory in directories {
            let directory = open_below(&root, directory, OFlags::RDONLY | OFlags::DIRECTORY)?;
            // The first read makes the whole list.
            RawDir::new(&directory, &mut buffer).next().transpose()?;
            view.directories.push(directory);
        }
        Ok(view)
    }

    /// Fails unless this node can mount an overlay of the volume that hides new files. The stage must be
    /// empty.
    pub(super) fn probe(stage: &Path, volume: &Path, path: &Path) -> io::Result<()> {
        let _view = View::overlay(stage, volume, path, &[Bytes::new()])?;
        let new = tempfile::NamedTempFile::new_in(stage)?;
        for entry in fs::read_dir(path)? {
            if Some(entry?.file_name().as_os_str()) == new.path().file_name() {
                return Err(io::Error::other("it shows files that are created later"));
            }
        }
        Ok(())
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.directories.clear();
        if let Err(error) = umount2(&self.path, MntFlags::MNT_DETACH) {
            tracing::warn!(path = %self.path.display(), %error, "cannot unmount the files of a backup");
        }
    }
}

/// Opens a path below `root`, and follows no link.
fn open_below(root: &File, path: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
    let path = Path::new(".").join(OsStr::from_bytes(path));
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    Ok(openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)?)
}
