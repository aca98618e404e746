//! Mapping of user and group IDs between a container's user namespace and the host. Files that are copied
//! into or out of a container keep their owner as seen in the container.

use std::fs;
use std::io;

/// ID that the kernel shows for unmapped users and groups.
const OVERFLOW_ID: u32 = 65_534;

/// Mapping of user and group IDs between a container and the host. Without ranges, as for a container without
/// a user namespace, each ID is mapped to itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdMaps {
    users: Vec<IdRange>,
    groups: Vec<IdRange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IdRange {
    /// First ID in the container.
    container_start: u32,
    /// First ID on the host.
    host_start: u32,
    count: u32,
}

impl IdMaps {
    /// Creates the mapping of a container whose users and groups are `count` IDs of the host from
    /// `first_host_id` on.
    #[must_use]
    pub fn of_range(first_host_id: u32, count: u32) -> Self {
        let range = vec![IdRange { container_start: 0, host_start: first_host_id, count }];
        IdMaps { users: range.clone(), groups: range }
    }

    /// Reads the mapping of a running container's process, relative to the user namespace of this process.
    /// The result always has ranges, because the OCI runtime writes the mapping before it starts the
    /// container's program.
    pub(super) fn of_process(pid: i32) -> io::Result<Self> {
        let read =
            |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).map(|text| parse_ranges(&text));
        Ok(IdMaps { users: read("uid_map")?, groups: read("gid_map")? })
    }

    /// Translates an owner on the host to IDs in the container. Unmapped IDs become `nobody`.
    #[must_use]
    pub fn to_container(&self, (user, group): (u32, u32)) -> (u32, u32) {
        (self.find_user(user).unwrap_or(OVERFLOW_ID), self.find_group(group).unwrap_or(OVERFLOW_ID))
    }

    /// Returns the container's ID of a user of the host, if it is mapped.
    pub(super) fn find_user(&self, id: u32) -> Option<u32> {
        find_container_id(&self.users, id)
    }

    /// Returns the container's ID of a group of the host, if it is mapped.
    pub(super) fn find_group(&self, id: u32) -> Option<u32> {
        find_container_id(&self.groups, id)
    }

    /// Translates an owner in the container to IDs on the host. Returns `None` if an ID is not mapped.
    #[must_use]
    pub fn to_host(&self, (user, group): (u32, u32)) -> Option<(u32, u32)> {
        let map_id = |ranges: &[IdRange], id: u32| {
            if ranges.is_empty() {
                return Some(id);
            }
            let found = ranges.iter().find(|r| id >= r.container_start && id - r.container_start < r.count);
            found.map(|r| r.host_start + (id - r.container_start))
        };
        Some((map_id(&self.users, user)?, map_id(&self.groups, group)?))
    }
}

fn find_container_id(ranges: &[IdRange], id: u32) -> Option<u32> {
    if ranges.is_empty() {
        return Some(id);
    }
    let found = ranges.iter().find(|r| id >= r.host_start && id - r.host_start < r.count);
    found.map(|r| r.container_start + (id - r.host_start))
}

/// Parses the content of `/proc/PID/uid_map` or `gid_map`. Each line has three numbers: the first ID in the
/// container, the first ID on the host, and the count.
fn parse_ranges(text: &str) -> Vec<IdRange> {
    let range = |line: &str| {
        let mut numbers = line.split_whitespace().map(str::parse::<u32>);
        let mut next = || numbers.next()?.ok();
        Some(IdRange { container_start: next()?, host_start: next()?, count: next()? })
    };
    text.lines().filter_map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_ids_in_both_directions() {
        let maps = IdMaps {
            users: parse_ranges("0 100000 65536\n"),
            groups: parse_ranges("0 200000 10\n 10 5 1\n"),
        };
        assert_eq!(maps.to_host((0, 0)), Some((100_000, 200_000)));
        assert_eq!(maps.to_host((33, 10)), Some((100_033, 5)));
        assert_eq!(maps.to_host((65_536, 0)), None);
        assert_eq!(maps.to_container((100_033, 5)), (33, 10));
        assert_eq!(maps.to_container((0, 0)), (OVERFLOW_ID, OVERFLOW_ID));
        let range = IdMaps::of_range(700_000, 65_536);
        assert_eq!((range.to_host((0, 5)), range.to_host((65_536, 0))), (Some((700_000, 700_005)), None));
        let same = IdMaps { users: parse_ranges("0 0 4294967295"), groups: parse_ranges("") };
        assert_eq!((same.to_container((7, 8)), same.to_host((7, 8))), ((7, 8), Some((7, 8))));
        assert_eq!(parse_ranges("nonsense\n1 2"), []);
    }
}
