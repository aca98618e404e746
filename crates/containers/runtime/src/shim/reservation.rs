//! Memory reservations on cgroup v2. The kernel protects no more memory of a group than its ancestors reserve
//! (Documentation/admin-guide/cgroup-v2.rst, memory.low), so each ancestor must reserve the sum of its child
//! groups.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};

const MEMORY_LOW: &str = "memory.low";
const UNLIMITED: &str = "max";

/// Returns `true` if a group reserves memory.
pub(super) fn has_reservation(group: &Path) -> bool {
    read_reservation(group) != 0
}

/// Sets the reservation of each ancestor of a group to the sum of its child groups, from the bottom up.
///
/// `group` is the group's directory, such as `/sys/fs/cgroup/wharf/web/1`, and `cgroup_path` is its path
/// below the root of the hierarchy, here `/wharf/web/1`. This example updates `web` and `wharf`. The root and
/// the groups above it are managed by other programs, and stay unchanged.
///
/// # Errors
/// If the kernel rejects a value.
pub(super) fn update_parents(group: &Path, cgroup_path: &Path) -> io::Result<()> {
    // Subtracts the two components that are not updated: the leading `/` and the group itself.
    let depth = cgroup_path.components().count().saturating_sub(2);
    for parent in group.ancestors().skip(1).take(depth) {
        // The file is missing on cgroup v1, and where the memory controller is not enabled.
        if !parent.join(MEMORY_LOW).exists() {
            break;
        }
        // Other shims update the same parent. Under the lock, the last one to write has seen all changes.
        let lock = Flock::lock(File::open(parent)?, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
        let children = fs::read_dir(parent)?.flatten().filter(|entry| entry.path().is_dir());
        let sum = children.fold(0u64, |sum, child| sum.saturating_add(read_reservation(&child.path())));
        let text = if sum == u64::MAX { UNLIMITED.to_owned() } else { sum.to_string() };
        fs::write(parent.join(MEMORY_LOW), text)?;
        drop(lock);
    }
    Ok(())
}

fn read_reservation(group: &Path) -> u64 {
    match fs::read_to_string(group.join(MEMORY_LOW)).unwrap_or_default().trim() {
        UNLIMITED => u64::MAX,
        number => number.parse().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_reserve_the_sum_of_their_children() {
        let root = tempfile::tempdir().unwrap();
        let group = |path: &str, low: &str| {
            fs::create_dir_all(root.path().join(path)).unwrap();
            fs::write(root.path().join(path).join(MEMORY_LOW), low).unwrap();
        };
        let low = |path: &str| fs::read_to_string(root.path().join(path).join(MEMORY_LOW)).unwrap();
        for (path, reservation) in [("", "77"), ("wharf", "0\n"), ("wharf/n1", "0\n"), ("wharf/n2", "5\n")] {
            group(path, reservation);
        }
        group("wharf/n1/a", "100\n");
        group("wharf/n1/b", "0\n");
        group("wharf/n1/c", "20\n");
        let c = root.path().join("wharf/n1/c");
        update_parents(&c, Path::new("/wharf/n1/c")).unwrap();
        assert_eq!((low("wharf/n1"), low("wharf"), low("")), ("120".into(), "125".into(), "77".into()));
        assert!(has_reservation(&c) && !has_reservation(&root.path().join("wharf/n1/b")));
        fs::remove_dir_all(&c).unwrap();
        update_parents(&c, Path::new("/wharf/n1/c")).unwrap();
        assert_eq!((low("wharf/n1"), low("wharf")), ("100".into(), "105".into()));
        group("wharf/n1/a", "max\n");
        update_parents(&c, Path::new("/wharf/n1/c")).unwrap();
        assert_eq!(low("wharf"), "max");
    }
}
