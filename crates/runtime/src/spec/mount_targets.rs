//! Checks where the mounts of a container end up, when symbolic links of its image and of earlier mounts are
//! followed. It replays the mounts in order, and resolves each target as the kernel would.
//!
//! Three cases are rejected, because an image or a volume could use them against the node:
//!
//! * `/dev` is a link. After the mounts, OCI runtimes create files in `ROOTFS/dev` as root of the node, and
//!   would follow it.
//! * A target resolves to `/`. That mount would replace the root filesystem, and could bring such a link.
//! * A target is in `/proc`. That mount could present other files to the runtime as files of the kernel.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Component, Path, PathBuf};

use libcontainer::oci_spec::runtime::Mount as OciMount;

use super::error::SpecError;

/// Largest number of links in one path, as in Linux.
const MAX_LINKS: usize = 40;
/// Files in `/proc` that may be replaced, as in Docker. LXCFS does that.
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

/// Targets that lead through a mounted directory. Another container may change its links after the check.
#[derive(Default)]
pub(crate) struct NestedTargets {
    /// Index of each such mount, and its target without links.
    pub(crate) targets: Vec<(usize, PathBuf)>,
    /// Indexes of the mounts that they lead through.
    pub(crate) parents: BTreeSet<usize>,
}

/// Checks the mounts, which are in the order in which the runtime makes them.
///
/// # Errors
/// If `/dev` is a link, or a target leads to the root directory or into `/proc`.
pub(crate) fn check_mount_targets(rootfs: &Path, mounts: &[OciMount]) -> Result<NestedTargets, SpecError> {
    if rootfs.join("dev").is_symlink() {
        return Err(SpecError::field("image", "/dev is a symbolic link: make it a directory, or remove it"));
    }
    let mut tree =
        MountTree(vec![MountPoint { path: PathBuf::from("/"), source: Some(rootfs), index: None }]);
    let mut nested = NestedTargets::default();
    for (index, mount) in mounts.iter().enumerate() {
        let target = mount.destination();
        let refuse = |reason: &str| {
            SpecError::field(
                "volumes",
                format!("the target {} {reason}: choose another one", target.display()),
            )
        };
        let mut parents = BTreeSet::new();
        let place =
            tree.resolve(target, &mut parents).ok_or_else(|| refuse("has too many symbolic links"))?;
        // The sources of other mounts than bind mounts are names such as `tmpfs`.
        let source = mount.source().as_deref().filter(|source| source.is_absolute());
        if place == Path::new("/") {
            return Err(refuse("is a symbolic link to the root of the container"));
        }
        if let Ok(file) = place.strip_prefix("/proc") {
            let is_proc = mount.typ().as_deref() == Some("proc") || source == Some(Path::new("/proc"));
            if !is_proc && !REPLACEABLE_IN_PROC.iter().any(|allowed| file == Path::new(allowed)) {
                return Err(refuse("is in /proc"));
            }
        }
        if !parents.is_empty() {
            nested.targets.push((index, place.clone()));
            nested.parents.append(&mut parents);
        }
        tree.0.push(MountPoint { path: place, source, index: Some(index) });
    }
    Ok(nested)
}

/// Mounts that a container has so far, in the order in which they are made.
struct MountTree<'a>(Vec<MountPoint<'a>>);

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
    /// Follows the links in a path of the container. Returns `None` if there are too many. Adds the indexes
    /// of the bind mounts on the way to `parents`.
    fn resolve(&self, path: &Path, parents: &mut BTreeSet<usize>) -> Option<PathBuf> {
        let list_names = |path: &Path| -> Vec<OsString> {
            let names = path.components().filter(|component| *component != Component::CurDir);
            names.rev().map(|component| component.as_os_str().to_owned()).collect()
        };
        let mut resolved = PathBuf::from("/");
        // Stack of the remaining components, the next one last.
        let mut rest = list_names(path);
        let mut links = 0;
        while let Some(name) = rest.pop() {
            if name == ".." {
                resolved.pop();
                continue;
            }
            // The name `/` replaces the path.
            resolved.push(name);
            let Some(file) = self.locate_on_node(&resolved) else { continue };
            // `/sys` needs no protection, because only the kernel makes links there.
            if let Some(index) = file.mount_index
                && file.source != Path::new("/sys")
            {
                parents.insert(index);
            }
            if let Ok(target) = fs::read_link(file.source.join(file.relative_path)) {
                links += 1;
                if links > MAX_LINKS {
                    return None;
                }
                resolved.pop();
                rest.extend(list_names(&target));
            }
        }
        Some(resolved)
    }

    /// Finds a path of the container on the node. Its parents must not be links. Returns `None` for mount
    /// points, and for paths in new file systems.
    fn locate_on_node<'a>(&'a self, path: &'a Path) -> Option<NodeFile<'a>> {
        // A later mount covers earlier ones.
        let mut mounts = self.0.iter().rev();
        let (mount, relative_path) =
            mounts.find_map(|mount| Some((mount, path.strip_prefix(&mount.path).ok()?)))?;
        if relative_path == Path::new("") {
            return None;
        }
        Some(NodeFile { mount_index: mount.index, source: mount.source?, relative_path })
    }
}
