//! User namespaces of containers. The container's IDs 0, 1, 2, ... correspond to a contiguous range of host
//! IDs. ID-mapped mounts show files with translated owners, without changing the files.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::CWD;
#[cfg(target_os = "linux")]
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use walkdir::WalkDir;
#[cfg(target_os = "linux")]
use wharf_files::set_mount_attributes;

/// Extended attribute with the capabilities of a program.
const CAPABILITIES: &str = "security.capability";

/// User namespace that maps the IDs from 0 on to a range of host IDs.
#[derive(Debug, Clone)]
pub struct UserNamespace {
    /// Host ID of the container's ID 0.
    first_host_id: u32,
    /// Number of mapped IDs.
    count: u32,
    namespace: Arc<OwnedFd>,
}

impl PartialEq for UserNamespace {
    fn eq(&self, other: &Self) -> bool {
        (self.first_host_id, self.count) == (other.first_host_id, other.count)
    }
}

impl Eq for UserNamespace {}

impl UserNamespace {
    /// Creates a user namespace for a range of host IDs. The namespace exists as long as this value.
    ///
    /// # Errors
    /// If the kernel has no user namespaces, or this process may not map the range.
    #[cfg(target_os = "linux")]
    pub fn new(first_host_id: u32, count: u32) -> io::Result<Self> {
        Ok(UserNamespace {
            first_host_id,
            count,
            namespace: Arc::new(create_user_namespace(first_host_id, count)?),
        })
    }

    /// Translates an ID in the container to the host's ID. IDs from `count` on stay unchanged.
    #[must_use]
    pub fn to_host(&self, container_id: u32) -> u32 {
        if container_id < self.count { self.first_host_id + container_id } else { container_id }
    }

    /// Returns the host's ID of user and group 0.
    #[must_use]
    pub fn first_host_id(&self) -> u32 {
        self.first_host_id
    }

    /// Returns the number of mapped IDs.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Mounts the directory `source` at `target`, where files owned by 0 on disk are owned by the first host
    /// ID, and so on.
    ///
    /// # Errors
    /// If the kernel or the file system does not support ID-mapped mounts.
    #[cfg(target_os = "linux")]
    pub fn bind(&self, source: &Path, target: &Path) -> io::Result<()> {
        self.bind_with_attributes(source, target, 0)
    }

    /// Like [`UserNamespace::bind`], but read-only.
    #[cfg(target_os = "linux")]
    pub(crate) fn bind_read_only(&self, source: &Path, target: &Path) -> io::Result<()> {
        self.bind_with_attributes(source, target, libc::MOUNT_ATTR_RDONLY)
    }

    #[cfg(target_os = "linux")]
    fn bind_with_attributes(&self, source: &Path, target: &Path, attributes: u64) -> io::Result<()> {
        let tree = open_tree(CWD, source, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
        let namespace = self.namespace.as_raw_fd();
        let attr = libc::mount_attr {
            attr_set: libc::MOUNT_ATTR_IDMAP | attributes,
            attr_clr: 0,
            propagation: 0,
            userns_fd: u64::try_from(namespace).map_err(io::Error::other)?,
        };
        set_mount_attributes(tree.as_fd(), 0, &attr)?;
        Ok(move_mount(tree.as_fd(), "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }

    /// Changes the owners of everything in a directory to the host's IDs, for file systems without ID-mapped
    /// mounts.
    ///
    /// If the directory is an overlay, `upper` is its upper directory. The overlay is mounted again after a
    /// restart of the machine, and then the files in `upper` have the host's IDs already.
    ///
    /// # Errors
    /// If a file's owner cannot be changed.
    pub(crate) fn change_owners(&self, directory: &Path, upper: Option<&Path>) -> io::Result<()> {
        let is_in_upper = |path: &Path| {
            let (Some(upper), Ok(relative)) = (upper, path.strip_prefix(directory)) else { return false };
            fs::symlink_metadata(upper.join(relative)).is_ok()
        };
        // Files with several hard links that this call has changed, as (device and inode, new user, new
        // group).
        let mut changed_links = HashSet::new();
        for entry in WalkDir::new(directory).follow_links(false).same_file_system(true) {
            let entry = entry.map_err(io::Error::from)?;
            let metadata = entry.metadata().map_err(io::Error::from)?;
            let old_uid = metadata.uid();
            let old_gid = metadata.gid();
            let uid = self.to_host(old_uid);
            let gid = self.to_host(old_gid);
            if (uid, gid) == (old_uid, old_gid) {
                continue;
            }
            // An owner must not be translated twice. Normally, a translated ID is at least `count`, and
            // `to_host` leaves it alone. But if `first_host_id` is less than `count`, the two ranges overlap,
            // and an ID in the overlap can be either a container's or the host's.
            let is_ambiguous = |id: u32| (self.first_host_id..self.count).contains(&id);
            let has_ambiguous_owner = is_ambiguous(old_uid) || is_ambiguous(old_gid);
            let file = (metadata.dev(), metadata.ino());
            // Such an owner was translated already if this call has changed the file through another hard
            // link, or if the file is in `upper` from before a reboot.
            if has_ambiguous_owner
                && (changed_links.contains(&(file, old_uid, old_gid)) || is_in_upper(entry.path()))
            {
                continue;
            }
            if metadata.nlink() > 1 && !metadata.is_dir() {
                changed_links.insert((file, uid, gid));
            }
            // A file system without extended attributes has no capabilities, so an error does not matter.
            let capabilities =
                if metadata.is_file() { xattr::get(entry.path(), CAPABILITIES).ok().flatten() } else { None };
            lchown(entry.path(), Some(uid), Some(gid))?;
            // Changing the owner clears the capabilities and the set-user-ID and set-group-ID bits, so they
            // are restored.
            if let Some(capabilities) = capabilities {
                xattr::set(entry.path(), CAPABILITIES, &capabilities)?;
            }
            if metadata.mode() & 0o6000 != 0 && metadata.is_file() {
                fs::set_permissions(entry.path(), fs::Permissions::from_mode(metadata.mode() & 0o7777))?;
            }
        }
        Ok(())
    }
}

/// Returns whether an error means that ID-mapped mounts are not supported, rather than another failure.
pub(crate) fn is_unsupported(error: &io::Error) -> bool {
    // `ENOSYS`: the kernel is too old. `EPERM`: only the host's root can create such mounts. `EINVAL` and
    // `EOPNOTSUPP`: the file system does not support them, or overlayfs cannot use them as layers.
    let codes = [libc::ENOSYS, libc::EPERM, libc::EINVAL, libc::EOPNOTSUPP];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Creates a user namespace and returns its descriptor. A namespace needs a process until its descriptor is
/// open. So a child process creates it, reports success through a pipe, and then sleeps until it is killed.
#[cfg(target_os = "linux")]
fn create_user_namespace(first_host_id: u32, count: u32) -> io::Result<OwnedFd> {
    let (reader, writer) = io::pipe()?;
    let writing_end = writer.as_raw_fd();
    // SAFETY: between fork and _exit, the child only makes system calls, so locks that other threads held at
    // the fork do not matter.
    let child = unsafe { libc::fork() };
    if child < 0 {
        return Err(io::Error::last_os_error());
    }
    if child == 0 {
        // SAFETY: system calls that use only the child's own descriptors and a buffer of one byte.
        unsafe {
            let succeeded = [u8::from(libc::unshare(libc::CLONE_NEWUSER) == 0)];
            libc::write(writing_end, succeeded.as_ptr().cast(), 1);
            loop {
                libc::pause();
            }
        }
    }
    drop(writer);
    let namespace = map_and_open_namespace(child, &reader, first_host_id, count);
    // SAFETY: the process is a child of this process that was not waited for, so its PID cannot belong to
    // another process.
    unsafe {
        libc::kill(child, libc::SIGKILL);
        libc::waitpid(child, std::ptr::null_mut(), 0);
    }
    namespace
}

/// Waits until `child` reports through the pipe that it has created a user namespace. Then writes the ID maps
/// of that namespace, and opens it.
#[cfg(target_os = "linux")]
fn map_and_open_namespace(
    child: libc::pid_t,
    mut pipe: &io::PipeReader,
    first_host_id: u32,
    count: u32,
) -> io::Result<OwnedFd> {
    let mut succeeded = [0];
    io::Read::read_exact(&mut pipe, &mut succeeded)?;
    if succeeded != [1] {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "the kernel does not allow user namespaces"));
    }
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{child}/{map}"), format!("0 {first_host_id} {count}\n"))?;
    }
    fs::File::open(format!("/proc/{child}/ns/user")).map(OwnedFd::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rootfs::mounts::{KernelMounter, Mounter, OverlayMount};

    #[test]
    fn a_mount_shows_mapped_owners_without_changing_files() {
        assert!(rustix::process::geteuid().is_root(), "this test requires root");
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        let target = dir.path().join("target");
        for directory in [&source, &target] {
            fs::create_dir(directory).unwrap();
        }
        fs::write(source.join("root"), "").unwrap();
        fs::write(source.join("user"), "").unwrap();
        lchown(source.join("user"), Some(33), Some(34)).unwrap();
        let namespace = UserNamespace::new(500_000, 65_536).unwrap();
        namespace.bind(&source, &target).unwrap();
        let owner = |path: &Path| fs::metadata(path).map(|meta| (meta.uid(), meta.gid())).unwrap();
        assert_eq!(owner(&target.join("root")), (500_000, 500_000));
        assert_eq!(owner(&target.join("user")), (500_033, 500_034));
        assert_eq!(owner(&source.join("root")), (0, 0));
        rustix::mount::unmount(&target, rustix::mount::UnmountFlags::DETACH).unwrap();
        // `cap_net_bind_service=ep` in the kernel's format.
        let capabilities = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
        xattr::set(source.join("user"), CAPABILITIES, capabilities).unwrap();
        namespace.change_owners(&source, None).unwrap();
        assert_eq!(xattr::get(source.join("user"), CAPABILITIES).unwrap().unwrap(), capabilities);
        assert_eq!(owner(&source.join("user")), (500_033, 500_034));
        assert_eq!(namespace.to_host(70_000), 70_000);
    }

    #[test]
    fn owners_are_changed_once_if_the_ids_of_host_and_container_overlap() {
        assert!(rustix::process::geteuid().is_root(), "this test requires root");
        let dir = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let path = dir.path().join(name);
            fs::create_dir(&path).map(|()| path).unwrap()
        };
        let overlay = OverlayMount {
            lowers: vec![create("lower")],
            upper: create("upper"),
            work: create("work"),
            target: create("target"),
            user_namespace: None,
            is_volatile: false,
        };
        fs::write(overlay.lowers[0].join("user"), "").unwrap();
        lchown(overlay.lowers[0].join("user"), Some(1500), Some(1500)).unwrap();
        fs::hard_link(overlay.lowers[0].join("user"), overlay.lowers[0].join("link")).unwrap();
        let namespace = UserNamespace::new(1000, 65_536).unwrap();
        // The snapshotter creates the root directory with its final owner.
        lchown(&overlay.upper, Some(1000), Some(1000)).unwrap();
        KernelMounter.mount_overlay(&overlay).unwrap();
        // The second call is the call of a restarted machine.
        for _ in 0..2 {
            namespace.change_owners(&overlay.target, Some(&overlay.upper)).unwrap();
            let owner = |name: &str| fs::metadata(overlay.target.join(name)).unwrap().uid();
            assert_eq!(["", "user", "link"].map(owner), [1000, 2500, 2500]);
        }
        KernelMounter.unmount(&overlay.target).unwrap();
        // Without an overlay, both names belong to one file.
        namespace.change_owners(&overlay.lowers[0], None).unwrap();
        assert_eq!(fs::metadata(overlay.lowers[0].join("link")).unwrap().uid(), 2500);
    }
}
