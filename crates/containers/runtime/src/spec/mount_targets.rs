//! Checks where the mounts of a container end up, when symbolic links of its image and of earlier mounts are
//! followed. It replays the mounts in order, and resolves each target as the kernel would.
//!
//! Three cases are rejected, because an image or a volume could use them against the node:
//!
//! * `/dev` is a link. After the mounts, OCI runtimes create files in `ROOTFS/dev` as root of the node, and
//!   would follow it.
//! * A target resolves to `/`. That mount would replace the root filesystem, and could bring such a link.
//! * A target is in `/proc`. That mount could present other files to the runtime as files of the kernel.
//!
//! The check also finds *nested* targets, whose path leads through an earlier bind mount. For example, with a
//! volume at `/data`, the target `/data/cache` is nested. Another container that shares the volume could
//! replace `cache` by a link after this check. `pin_nested_targets` in `client/bundle.rs` prevents that the
//! runtime follows such a link.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Component, Path, PathBuf};

use libcontainer::oci_spec::runtime::Mount as OciMount;

use super::error::SpecError;

/// Largest number of links in one path, as in Linux.
const MAX_LINKS: usize = 40;
/// Files in `/proc` that a mount may replace, as in Docker. LXCFS does that, to show a container its own
/// limits.
const REPLACEABLE_IN_PROC: [&str; 11] = [
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "net/dev",
    "slabinfo",
    "stat",
    "swaps",
    "sys/crypto/fips_enabled",
    "sys/kernel/ns_last_pid",
    "uptime",
];

/// Mounts with nested targets. All indexes refer to the list of mounts that was checked.
#[derive(Default)]
pub(crate) struct NestedTargets {
    /// Index of each mount with a nested target, and that target with its links resolved.
    pub(crate) targets: Vec<(usize, PathBuf)>,
    /// Indexes of the bind mounts that the nested targets lead through.
    pub(crate) parents: BTreeSet<usize>,
}

/// Checks the mounts, which are in the order in which the runtime makes them. Returns the nested targets.
///
/// # Errors
/// If `/dev` is a link, or a target leads to the root directory, into `/proc`, or through too many links.
pub(crate) fn check_mount_targets(rootfs: &Path, mounts: &[OciMount]) -> Result<NestedTargets, SpecError> {
    if rootfs.join("dev").is_symlink() {
        return Err(SpecError::field("image", "/dev is a symbolic link: make it a directory, or remove it"));
    }
    let root = MountPoint { path: PathBuf::from("/"), source: Some(rootfs), index: None };
    let mut tree = MountTree { mounts: vec![root] };
    let mut nested = NestedTargets::default();
    for (index, mount) in mounts.iter().enumerate() {
        let target = mount.destination();
        let refuse = |reason: &str| {
            SpecError::field(
                "volumes",
                format!("the target {} {reason}: choose another one", target.display()),
            )
        };
        let mut resolved = tree.resolve(target).ok_or_else(|| refuse("has too many symbolic links"))?;
        // Only a bind mount has a path as its source. Other mounts have a name such as `tmpfs`.
        let source = mount.source().as_deref().filter(|source| source.is_absolute());
        if resolved.path == Path::new("/") {
            return Err(refuse("is a symbolic link to the root of the container"));
        }
        if let Ok(file) = resolved.path.strip_prefix("/proc") {
            // The container's `/proc` itself is one of the mounts: a new procfs, or a bind mount of the
            // node's. Such a mount has only real files of the kernel.
            let mounts_procfs = mount.typ().as_deref() == Some("proc") || source == Some(Path::new("/proc"));
            let is_replaceable = REPLACEABLE_IN_PROC.iter().any(|allowed| file == Path::new(allowed));
            if !mounts_procfs && !is_replaceable {
                return Err(refuse("is in /proc"));
            }
        }
        if !resolved.crossed_mounts.is_empty() {
            nested.targets.push((index, resolved.path.clone()));
            nested.parents.append(&mut resolved.crossed_mounts);
        }
        tree.mounts.push(MountPoint { path: resolved.path, source, index: Some(index) });
    }
    Ok(nested)
}

/// Model of the container's file system while its mounts are replayed.
struct MountTree<'a> {
    /// The root filesystem, and then the mounts so far, in the order in which they are made.
    mounts: Vec<MountPoint<'a>>,
}

/// Result of following the links in a path of the container.
struct ResolvedPath {
    /// Path in the container, without links.
    path: PathBuf,
    /// Indexes of the bind mounts in which a component of the path was looked up.
    crossed_mounts: BTreeSet<usize>,
}

struct MountPoint<'a> {
    /// Path in the container, without links.
    path: PathBuf,
    /// Directory on the node; `None` for a new file system, which contains no links.
    source: Option<&'a Path>,
    /// Index in the spec's mounts; `None` for the root filesystem.
    index: Option<usize>,
}

/// Location on the node of a file in the container.
struct NodeFile<'a> {
    /// Index of the mount that contains the file; `None` for the root filesystem.
    mount_index: Option<usize>,
    /// Directory of that mount on the node.
    source: &'a Path,
    /// Path of the file below `source`.
    relative_path: &'a Path,
}

impl MountTree<'_> {
    /// Follows the links in a path of the container, one component at a time. Returns `None` if there are too
    /// many. For example, if `/var/run` is a link to `/run`, then `/var/run/app` resolves to `/run/app`.
    fn resolve(&self, path: &Path) -> Option<ResolvedPath> {
        let mut resolved = PathBuf::from("/");
        let mut crossed_mounts = BTreeSet::new();
        // Stack of the components that are still to be resolved.
        let mut remaining = list_components_reversed(path);
        let mut followed_links = 0;
        while let Some(name) = remaining.pop() {
            if name == ".." {
                resolved.pop();
                continue;
            }
            // An absolute path begins with the component `/`. Pushing that resets `resolved` to the root.
            resolved.push(name);
            // A mount point, or a file in a new file system, cannot be a link.
            let Some(file) = self.locate_on_node(&resolved) else { continue };
            // A bind mount of `/sys` needs no protection, because only the kernel makes links there.
            if let Some(index) = file.mount_index
                && file.source != Path::new("/sys")
            {
                crossed_mounts.insert(index);
            }
            if let Ok(link_target) = fs::read_link(file.source.join(file.relative_path)) {
                followed_links += 1;
                if followed_links > MAX_LINKS {
                    return None;
                }
                // Replaces the link's name by the components of its target, which are resolved next.
                resolved.pop();
                remaining.extend(list_components_reversed(&link_target));
            }
        }
        Some(ResolvedPath { path: resolved, crossed_mounts })
    }

    /// Finds a path of the container on the node. Its parents must not be links. Returns `None` for mount
    /// points, and for paths in new file systems.
    fn locate_on_node<'a>(&'a self, path: &'a Path) -> Option<NodeFile<'a>> {
        // A later mount covers earlier ones, so the last mount that contains the path counts.
        for mount in self.mounts.iter().rev() {
            let Ok(relative_path) = path.strip_prefix(&mount.path) else { continue };
            let is_mount_point = relative_path == Path::new("");
            if is_mount_point {
                return None;
            }
            return Some(NodeFile { mount_index: mount.index, source: mount.source?, relative_path });
        }
        None
    }
}

/// Returns the components of a path without `.`, the last one first: `/a/./b` gives `b`, `a`, `/`.
fn list_components_reversed(path: &Path) -> Vec<OsString> {
    let components = path.components().filter(|component| *component != Component::CurDir);
    components.rev().map(|component| component.as_os_str().to_owned()).collect()
}
