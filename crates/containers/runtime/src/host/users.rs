//! User namespaces. The processes of a rootless agent, and the processes of an unprivileged LXC container,
//! are root only in a user namespace. The kernel denies them operations on resources that belong to the
//! initial namespace.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

/// `NS_GET_USERNS` of `<linux/nsfs.h>`: returns the user namespace that owns another namespace.
const NS_GET_USERNS: libc::Ioctl = 0xb701;
/// Largest group id that the kernel accepts in `net.ipv4.ping_group_range`.
const LAST_GROUP: u32 = i32::MAX as u32;

/// User namespace other than the initial one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserNamespace {
    /// The user namespace also owns the network namespace of the process.
    pub owns_network: bool,
    /// The namespace belongs to a rootless agent, not to a whole machine in a container.
    pub is_rootless: bool,
}

impl UserNamespace {
    /// Returns the namespace of this process, or `None` for the initial one.
    pub(super) fn detect() -> io::Result<Option<Self>> {
        let map = fs::read_to_string("/proc/self/uid_map")?;
        Ok((!is_identity_map(&map)).then(|| UserNamespace {
            owns_network: owns_network_namespace().unwrap_or(false),
            is_rootless: is_rootless_map(&map),
        }))
    }
}

/// Returns `true` if this process is not in the initial user namespace.
pub(crate) fn is_in_user_namespace() -> bool {
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !is_identity_map(&map))
}

/// Returns `true` if this process is in the user namespace of a rootless agent.
#[must_use]
pub fn is_rootless() -> bool {
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| is_rootless_map(&map))
}

/// Returns `true` if a `uid_map` maps root to a single id, which is the user who has started a rootless
/// agent. In a system container such as LXC, root is instead the first id of a range.
fn is_rootless_map(map: &str) -> bool {
    // A line is `FIRST_INNER_ID FIRST_OUTER_ID COUNT`.
    map.lines().any(|line| matches!(Vec::from_iter(line.split_whitespace())[..], ["0", _, "1"]))
}

/// Returns `true` if a map assigns every id to itself.
fn is_identity_map(map: &str) -> bool {
    map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Returns `true` if the user namespace of this process owns its network namespace.
fn owns_network_namespace() -> io::Result<bool> {
    let network = File::open("/proc/self/ns/net")?;
    // SAFETY: takes plain numbers and returns a new descriptor or an error.
    let owner = unsafe { libc::ioctl(network.as_raw_fd(), NS_GET_USERNS) };
    if owner < 0 {
        // The owner is an outer namespace, which is not visible from here.
        return Ok(false);
    }
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    let owner = File::from(unsafe { OwnedFd::from_raw_fd(owner) });
    Ok(owner.metadata()?.ino() == fs::metadata("/proc/self/ns/user")?.ino())
}

/// Returns the value of `net.ipv4.ping_group_range` that allows all groups to send pings. The kernel rejects
/// groups that do not exist in this user namespace.
#[must_use]
pub fn choose_ping_group_range() -> String {
    let map = fs::read_to_string("/proc/self/gid_map").unwrap_or_default();
    format!("0 {}", find_last_group(&map))
}

/// Returns the highest group id in a `gid_map`, as far as the kernel accepts it for pings.
fn find_last_group(map: &str) -> u32 {
    let last_of_range = |line: &str| {
        let mut fields = line.split_whitespace().map(str::parse::<u32>);
        let (Some(Ok(first)), Some(Ok(_)), Some(Ok(count))) = (fields.next(), fields.next(), fields.next())
        else {
            return None;
        };
        first.checked_add(count.checked_sub(1)?)
    };
    map.lines().filter_map(last_of_range).max().unwrap_or(LAST_GROUP).min(LAST_GROUP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_are_parsed() {
        let identity = "         0          0 4294967295\n";
        let part = "         0       1000          1\n         1     100000      65536\n";
        assert!(is_identity_map(identity) && !is_identity_map(part) && !is_identity_map(""));
        // The second map of LXC passes one user of the host through.
        let of_lxc = ["0 100000 65536\n", "0 100000 1000\n1000 1000 1\n1001 101001 64535\n"];
        assert!(
            is_rootless_map(part) && !is_rootless_map(identity) && !of_lxc.into_iter().any(is_rootless_map)
        );
        assert_eq!(
            (find_last_group(identity), find_last_group(part), find_last_group("")),
            (LAST_GROUP, 65_536, LAST_GROUP)
        );
    }
}
