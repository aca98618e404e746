//! Size limits of directories, which the file system enforces: project quotas on XFS and ext4, and quota
//! groups on btrfs. All functions block.
//!
//! A file counts towards a limit only if it was created after its directory got a project or became a
//! subvolume. So the directory is prepared while it is still empty.

mod btrfs;
mod project;

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use parking_lot::Mutex;
use thiserror::Error;
use wharf_files::if_exists;

/// Magic numbers of file systems.
const BTRFS: u32 = 0x9123_683e;
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;

/// Keeps two threads from creating the same directory, and two directories from getting the same project id.
static CHANGES: Mutex<()> = Mutex::new(());

/// Reason why a directory has no limit.
#[derive(Debug, Error)]
pub(crate) enum QuotaError {
    /// The node cannot enforce limits. Contains the cause and the next step.
    #[error("its size cannot be limited, because {0}")]
    Unsupported(&'static str),
    #[error("its data is in a directory that was created without a limit")]
    CreatedWithoutLimit,
    #[error("cannot limit its size: {0}")]
    Io(#[source] io::Error),
}

impl From<io::Error> for QuotaError {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::EPERM) => QuotaError::Unsupported(
                "the agent may not set quotas; run it as root, or remove size from the volume's driver_opts",
            ),
            _ => QuotaError::Io(error),
        }
    }
}

/// Way in which a file system limits directories.
#[derive(Clone, Copy)]
enum Method {
    /// The directory has its own project id (XFS and ext4).
    Project,
    /// The directory is a subvolume (btrfs).
    Subvolume,
}

impl Method {
    /// Returns the method for new directories in `parent`, if its file system enforces limits now.
    fn find(parent: &File) -> Result<Self, QuotaError> {
        // The type is signed on some platforms.
        match rustix::fs::fstatfs(parent).map_err(io::Error::from)?.f_type as u32 {
            BTRFS => btrfs::check_enabled(parent).map(|()| Method::Subvolume),
            EXT4 => project::check_enforced(parent, project::EXT4_HINT).map(|()| Method::Project),
            XFS => project::check_enforced(parent, project::XFS_HINT).map(|()| Method::Project),
            _ => Err(QuotaError::Unsupported(
                "the file system of the agent's volumes has no quotas for directories; store them on XFS, ext4 or btrfs, \
                 or remove size from the volume's driver_opts",
            )),
        }
    }

    fn create(self, parent: &File, directory: &Path) -> io::Result<()> {
        match self {
            Method::Project => {
                fs::create_dir(directory)?;
                project::assign(&File::open(directory)?)?;
            }
            Method::Subvolume => btrfs::create_subvolume(parent, directory.file_name().unwrap_or_default())?,
        }
        fs::set_permissions(directory, Permissions::from_mode(0o755))
    }

    /// Sets the limit of a directory. Returns false if the directory is missing, or was not prepared by
    /// `create`.
    fn set_limit(self, parent: &File, directory: &Path, bytes: u64) -> io::Result<bool> {
        let Some(directory) = if_exists(File::open(directory))? else { return Ok(false) };
        match self {
            Method::Project => project::set_limit(parent, &directory, bytes),
            Method::Subvolume => btrfs::set_limit(&directory, bytes),
        }
    }
}

/// Creates an empty directory that can get a limit later. It has none yet, so a copy to it never fails
/// halfway.
pub(crate) fn create_directory(directory: &Path) -> Result<(), QuotaError> {
    let _guard = CHANGES.lock();
    let parent = open_parent(directory)?;
    Ok(Method::find(&parent)?.create(&parent, directory)?)
}

/// Sets the limit of a directory, which is created if it is missing.
pub(crate) fn apply_limit(directory: &Path, bytes: u64) -> Result<(), QuotaError> {
    let _guard = CHANGES.lock();
    let parent = open_parent(directory)?;
    let method = Method::find(&parent)?;
    if method.set_limit(&parent, directory, bytes)? {
        return Ok(());
    }
    // The directory is missing, or was created without a quota. If it is empty, create it again with a quota.
    match fs::remove_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
            return Err(QuotaError::CreatedWithoutLimit);
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => method.create(&parent, directory)?,
    }
    if method.set_limit(&parent, directory, bytes)? { Ok(()) } else { Err(QuotaError::CreatedWithoutLimit) }
}

fn open_parent(directory: &Path) -> io::Result<File> {
    let parent = directory.parent().unwrap_or(directory);
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    File::open(parent)
}

/// Converts the result of a system call.
fn check_result(result: impl Into<i64>) -> io::Result<()> {
    if result.into() < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
