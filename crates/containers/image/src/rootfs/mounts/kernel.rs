//! Mounts and unmounts overlays with the system calls of Linux. It prefers the new mount API (`fsopen`), and
//! falls back to `mount(2)`. For a container with a user namespace, it prefers ID-mapped mounts of the
//! layers, and falls back to changing the owners of all files.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount, move_mount, unmount,
};
use wharf_files::mount_table::read_mounts;

use crate::rootfs::mounts::{Mounter, OverlayMount, UserNamespace, user_namespace};
use crate::rootfs::overlay;

/// Name prefix of directories for trial mounts.
const TRIAL_PREFIX: &str = "overlay-trial-";

impl OverlayMount {
    /// Returns the deepest directory that contains all paths, and the mount with paths relative to it. The
    /// paths appear in the mount table, which many processes read for all containers, so short paths save
    /// time.
    ///
    /// The result has no user namespace, because the caller has dealt with it, and the mount itself does not
    /// use it.
    fn with_relative_paths(&self) -> (PathBuf, OverlayMount) {
        let other_paths = || self.lowers.iter().chain([&self.work, &self.target]);
        // The search goes up from the parent of `upper`.
        let directory = self
            .upper
            .ancestors()
            .skip(1)
            .filter(|ancestor| !ancestor.as_os_str().is_empty())
            .find(|ancestor| other_paths().all(|path| path.starts_with(ancestor)))
            .unwrap_or(Path::new("."));
        let relative_path = |path: &PathBuf| path.strip_prefix(directory).unwrap_or(path).to_owned();
        let relative = OverlayMount {
            lowers: self.lowers.iter().map(relative_path).collect(),
            upper: relative_path(&self.upper),
            work: relative_path(&self.work),
            target: relative_path(&self.target),
            user_namespace: None,
            is_volatile: self.is_volatile,
        };
        (directory.to_owned(), relative)
    }
}

/// Mounts in the mount namespace of this process.
#[derive(Debug, Clone, Copy, Default)]
pub struct KernelMounter;

impl Mounter for KernelMounter {
    fn mount_overlay(&self, overlay: &OverlayMount) -> io::Result<()> {
        let Some(user_namespace) = &overlay.user_namespace else { return mount_overlay_in_thread(overlay) };
        match mount_with_mapped_owners(overlay, user_namespace) {
            Err(error) if user_namespace::is_unsupported(&error) => {
                tracing::debug!(%error, "ID-mapped mounts are not supported; changing the owners of the files instead");
                mount_overlay_in_thread(overlay)?;
                user_namespace.change_owners(&overlay.target, Some(&overlay.upper))
            }
            result => result,
        }
    }

    fn unmount(&self, target: &Path) -> io::Result<()> {
        match unmount(target, UnmountFlags::NOFOLLOW) {
            // The mount is in use, so it is detached now, and the kernel releases it after its last user.
            Err(rustix::io::Errno::BUSY) => {
                Ok(unmount(target, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH)?)
            }
            // Nothing is mounted there, or the path does not exist.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => Ok(()),
            result => Ok(result?),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mount_points = read_mounts("self")?.into_iter().map(|entry| entry.mount_point);
        Ok(mount_points.filter(|mount_point| mount_point.starts_with(directory)).collect())
    }
}

/// Mounts an overlay over ID-mapped mounts of its layers. The overlay keeps working after these mounts are
/// removed.
fn mount_with_mapped_owners(overlay: &OverlayMount, user_namespace: &UserNamespace) -> io::Result<()> {
    let mount_directory = overlay.work.with_file_name("mapped");
    let remove_mounts = || -> io::Result<()> {
        for mount_point in fs::read_dir(&mount_directory)? {
            let mount_point = mount_point?.path();
            KernelMounter.unmount(&mount_point)?;
            fs::remove_dir(&mount_point)?;
        }
        fs::remove_dir(&mount_directory)
    };
    if mount_directory.exists() {
        // An interrupted attempt has left this directory.
        remove_mounts()?;
    }
    fs::create_dir(&mount_directory)?;
    let mount_all = || -> io::Result<()> {
        let mut lowers = Vec::with_capacity(overlay.lowers.len());
        for (number, lower) in overlay.lowers.iter().enumerate() {
            let mount_point = mount_directory.join(number.to_string());
            fs::create_dir(&mount_point)?;
            user_namespace.bind_read_only(lower, &mount_point)?;
            lowers.push(mount_point);
        }
        mount_overlay_in_thread(&OverlayMount { lowers, ..overlay.clone() })
    };
    let result = mount_all();
    remove_mounts()?;
    result
}

/// Mounts an overlay in a thread with its own working directory, so that the paths can be relative.
fn mount_overlay_in_thread(overlay: &OverlayMount) -> io::Result<()> {
    let (directory, overlay) = overlay.with_relative_paths();
    let thread = std::thread::Builder::new().name("mount".into()).spawn(move || -> io::Result<()> {
        // SAFETY: this flag only gives the calling thread its own working directory, root and umask; no
        // memory or file descriptor is affected, and the thread ends right after the mount.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::FS) }?;
        rustix::process::chdir(&directory)?;
        match mount_with_parameters(&overlay) {
            // `lowerdir+` requires Linux 6.5, and fsopen requires 5.2. A system call filter may deny fsopen.
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS | rustix::io::Errno::PERM) => {
                match mount_with_options(&overlay) {
                    // `volatile` requires Linux 5.10.
                    Err(error) if overlay.is_volatile && error.kind() == io::ErrorKind::InvalidInput => {
                        mount_with_options(&OverlayMount { is_volatile: false, ..overlay })
                    }
                    result => result,
                }
            }
            result => Ok(result?),
        }
    })?;
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the mount thread panicked")))
}

/// Mounts an overlay in `directory` as a test and returns the error if that fails. Overlays need root, a
/// kernel with overlayfs, and a supported file system, which must not be an overlay itself.
pub fn try_overlay(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let leftover = entry?.path();
        if leftover.file_name().is_some_and(|name| name.as_bytes().starts_with(TRIAL_PREFIX.as_bytes())) {
            // An interrupted attempt has left this directory.
            KernelMounter.unmount(&leftover.join("target"))?;
            fs::remove_dir_all(&leftover)?;
        }
    }
    let trial = tempfile::Builder::new().prefix(TRIAL_PREFIX).tempdir_in(directory)?;
    let create_directory = |name: &str| {
        let path = trial.path().join(name);
        fs::create_dir(&path).map(|()| path)
    };
    let overlay = OverlayMount {
        lowers: vec![create_directory("lower")?],
        upper: create_directory("upper")?,
        work: create_directory("work")?,
        target: create_directory("target")?,
        user_namespace: None,
        is_volatile: false,
    };
    KernelMounter.mount_overlay(&overlay)?;
    KernelMounter.unmount(&overlay.target)
}

/// Mounts with a separate parameter for each layer, so that the page size does not limit their number.
fn mount_with_parameters(overlay: &OverlayMount) -> rustix::io::Result<()> {
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "source", "overlay")?;
    if overlay::is_in_user_namespace() {
        // Only the host's root may use `trusted.*` attributes, so overlayfs is told to use `user.*`.
        fsconfig_set_flag(&context, "userxattr")?;
    }
    if overlay.is_volatile {
        fsconfig_set_flag(&context, "volatile")?;
    }
    for lower in &overlay.lowers {
        fsconfig_set_string(&context, "lowerdir+", lower.as_path())?;
    }
    fsconfig_set_string(&context, "upperdir", overlay.upper.as_path())?;
    fsconfig_set_string(&context, "workdir", overlay.work.as_path())?;
    fsconfig_create(&context)?;
    let mounted = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    move_mount(&mounted, "", CWD, overlay.target.as_path(), MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
}

/// Mounts with the older interface, which takes all options in one string of at most a page. Short paths
/// leave space for more layers.
fn mount_with_options(overlay: &OverlayMount) -> io::Result<()> {
    let mut options = b"lowerdir=".to_vec();
    for (i, lower) in overlay.lowers.iter().enumerate() {
        if i > 0 {
            options.push(b':');
        }
        escape(lower, &mut options);
    }
    for (key, path) in [(&b",upperdir="[..], &overlay.upper), (b",workdir=", &overlay.work)] {
        options.extend_from_slice(key);
        escape(path, &mut options);
    }
    if overlay::is_in_user_namespace() {
        options.extend_from_slice(b",userxattr");
    }
    if overlay.is_volatile {
        options.extend_from_slice(b",volatile");
    }
    let options = std::ffi::CString::new(options)?;
    Ok(mount("overlay", &overlay.target, "overlay", MountFlags::empty(), Some(options.as_c_str()))?)
}

/// Escapes a path in overlayfs's option string.
fn escape(path: &Path, out: &mut Vec<u8>) {
    for &b in path.as_os_str().as_bytes() {
        if matches!(b, b':' | b',' | b'\\') {
            out.push(b'\\');
        }
        out.push(b);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_paths_relative_to_the_common_parent() {
        let path = |name: &str| PathBuf::from("/store").join(name);
        let overlay = OverlayMount {
            lowers: vec![path("layers/2"), path("layers/1")],
            upper: path("containers/a/upper"),
            work: path("containers/a/work"),
            target: path("containers/a/rootfs"),
            user_namespace: None,
            is_volatile: false,
        };
        let (directory, relative) = overlay.with_relative_paths();
        assert_eq!(
            (directory, relative.upper),
            (PathBuf::from("/store"), PathBuf::from("containers/a/upper"))
        );
        assert_eq!(relative.lowers, [PathBuf::from("layers/2"), PathBuf::from("layers/1")]);
        let elsewhere = OverlayMount { target: "/mnt".into(), ..overlay };
        assert_eq!(elsewhere.with_relative_paths().1.target, PathBuf::from("mnt"));
    }

    #[test]
    fn escapes_separators_in_overlay_options() {
        let mut out = Vec::new();
        escape(Path::new("/a:b,c\\d"), &mut out);
        assert_eq!(out, b"/a\\:b\\,c\\\\d");
    }
}
