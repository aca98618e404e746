//! Plans the mounts that the embedded runtime sees while it creates a container (`shim/mount_view.rs` enters
//! them).
//!
//! The machine's mount table has two entries for each container. For a new container, the kernel would copy
//! the whole table, and libcontainer would read it several times. So the runtime starts in an empty mount
//! namespace, with only the paths that it needs.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};

use libcontainer::oci_spec::runtime::Spec;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, pivot_root};

use crate::layout::{MountView, ShimConfig};
use crate::namespace_thread::run_on_new_thread;

/// Directories of the kernel, which the runtime always needs.
const KERNEL_DIRECTORIES: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Mount namespace with nothing but an empty root directory. It keeps no file system of the machine busy.
#[derive(Debug)]
pub(super) struct EmptyNamespace(File);

impl EmptyNamespace {
    /// Creates the namespace. `directory` is any existing directory. It serves as a mount point only inside
    /// the new namespace.
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        run_on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
            let namespace = File::open("/proc/thread-self/ns/mnt")?;
            mount(Some("tmpfs"), directory, Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>)?;
            chdir(directory)?;
            // This puts the old root on top of the new one, from where it is unmounted: see pivot_root(2).
            pivot_root(".", ".")?;
            umount2(".", MntFlags::MNT_DETACH)?;
            Ok(EmptyNamespace(namespace))
        })
    }

    /// Returns the view for the container with this bundle, or `None` if it needs all mounts of the machine.
    pub(super) fn plan_view(&self, spec: &Spec, config: &ShimConfig, bundle: &Path) -> Option<MountView> {
        let linux = spec.linux().as_ref()?;
        // Hooks are programs of the machine, so they need its file systems. A shared root needs the machine's
        // root, through which its mounts propagate.
        if spec.hooks().is_some() || linux.rootfs_propagation().as_deref() == Some("shared") {
            return None;
        }
        let sources = spec.mounts().iter().flatten().filter_map(|mount| mount.source().as_deref());
        // The sources of other mounts than bind mounts are names such as `tmpfs`.
        let sources = sources.filter(|source| source.is_absolute());
        let devices = linux.devices().iter().flatten().map(|device| device.path().as_path());
        let namespaces =
            linux.namespaces().iter().flatten().filter_map(|namespace| namespace.path().as_deref());
        let needed = [bundle, &config.oci_root, spec.root().as_ref()?.path()]
            .into_iter()
            .chain(sources)
            .chain(devices)
            .chain(namespaces.filter(|path| !path.starts_with("/proc")));
        let namespace = format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()).into();
        Some(MountView { namespace, paths: select_paths(needed, |path| path.canonicalize().ok())? })
    }
}

/// Returns the paths to mount into the empty namespace, so that each `needed` path leads to the same file as
/// on the machine. `resolve` follows the links in an existing path.
///
/// Returns `None` if that cannot be guaranteed:
///
/// * a path contains `..`;
/// * a path below `/dev`, `/proc` or `/sys` is a link to somewhere else;
/// * one path lies below another, where a link or a later mount could make a difference.
fn select_paths<'a>(
    needed: impl Iterator<Item = &'a Path>,
    resolve: impl Fn(&Path) -> Option<PathBuf>,
) -> Option<Vec<PathBuf>> {
    let is_of_kernel = |path: &Path| KERNEL_DIRECTORIES.iter().any(|directory| path.starts_with(directory));
    let mut paths = KERNEL_DIRECTORIES.map(PathBuf::from).to_vec();
    for path in needed {
        if path.components().any(|component| component == Component::ParentDir) {
            return None;
        }
        if !is_of_kernel(path) {
            paths.push(path.to_owned());
        } else if resolve(path).is_some_and(|target| !is_of_kernel(&target)) {
            return None;
        }
    }
    paths.sort();
    paths.dedup();
    let has_nested_paths = paths.windows(2).any(|pair| pair[1].starts_with(&pair[0]));
    // With cgroup v1, libcontainer parses the mount table up to each hierarchy, 14 times.
    paths.sort_by_key(|path| path != Path::new("/sys"));
    if has_nested_paths { None } else { Some(paths) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(needed: &[&str]) -> Option<Vec<PathBuf>> {
        let resolve = |path: &Path| (path == Path::new("/dev/log")).then(|| "/run/journal/socket".into());
        select_paths(needed.iter().map(Path::new), resolve)
    }

    #[test]
    fn each_path_is_mounted_once_beside_those_of_the_kernel() {
        let expected = ["/sys", "/dev", "/proc", "/srv/a", "/srv/a-b"].map(PathBuf::from);
        assert_eq!(select(&["/srv/a-b", "/srv/a", "/sys/fs/cgroup/new", "/srv/a/"]).unwrap(), expected);
    }

    #[test]
    fn paths_that_depend_on_others_need_all_mounts() {
        for needed in [&["/"][..], &["/srv/a", "/srv/a-b", "/srv/a/b"], &["/srv/../etc"], &["/dev/log"]] {
            assert_eq!(select(needed), None, "{needed:?}");
        }
    }
}
