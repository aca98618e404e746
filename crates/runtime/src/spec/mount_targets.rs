//! Checks where the mounts of a container end up, when links of its image and of earlier mounts are followed.
//!
//! After the mounts, OCI runtimes create files in `ROOTFS/dev` as root of the node, and follow a link at this
//! path. So `/dev` must be no link, and no mount may replace the root filesystem, with which it could bring
//! one. Mounts in `/proc` could present other files to the runtime as files of the kernel.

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
    let mut tree = MountTree(vec![(PathBuf::from("/"), Some(rootfs))]);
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
        tree.0.push((place, source));
    }
    Ok(nested)
}

/// Mount points in a container, each with its directory on the node. A new file system has none, and no
/// links.
struct MountTree<'a>(Vec<(PathBuf, Option<&'a Path>)>);

impl MountTree<'_> {
    /// Follows the links in a path of the container. Returns `None` if there are too many. Adds the indexes
    /// of the bind mounts on the way to `parents`.
    fn resolve(&self, path: &Path, parents: &mut BTreeSet<usize>) -> Option<PathBuf> {
        let list_names = |path: &Path| -> Vec<OsString> {
            let names = path.components().filter(|component| *component != Component::CurDir);
            names.rev().map(|component| component.as_os_str().to_owned()).collect()
        };
        let mut resolved = PathBuf::from("/");
        let mut rest = list_names(path);
        let mut links = 0;
        while let Some(name) = rest.pop() {
            if name == ".." {
                resolved.pop();
                continue;
            }
            // The name `/` replaces the path.
            resolved.push(name);
            let Some((position, source, below)) = self.find_source(&resolved) else { continue };
            // The first entry is the root filesystem. Only the kernel makes links in `/sys`.
            parents.extend(position.checked_sub(1).filter(|_| source != Path::new("/sys")));
            if let Ok(target) = fs::read_link(source.join(below)) {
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

    /// Returns the position and the source of the mount that contains a path whose parents are not links, and
    /// the rest of the path. Returns `None` for mount points and in new file systems.
    fn find_source<'a>(&self, path: &'a Path) -> Option<(usize, &Path, &'a Path)> {
        let mut mounts = self.0.iter().enumerate().rev();
        let (position, source, below) = mounts.find_map(|(position, (place, source))| {
            Some((position, *source, path.strip_prefix(place).ok()?))
        })?;
        Some((position, source.filter(|_| below != Path::new(""))?, below))
    }
}
