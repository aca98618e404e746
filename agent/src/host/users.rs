//! User namespaces of containers: the range of the node's ids that their users are mapped to, and the
//! permissions that these users need in the agent's directories.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, Result, bail};
use wharf_image::rootfs::mounts::UserNamespace;

/// Number of ids that a container gets by default.
const DEFAULT_COUNT: u32 = 65_536;
/// First id that `auto` considers as free. Tools that create user accounts assign ranges below it.
const FIRST_FREE_ID: u32 = 1 << 20;
/// User whose range `auto` takes, if `/etc/subuid` and `/etc/subgid` list a range for this user.
const DEFAULT_USER: &str = "wharf";

/// Value of `--userns-remap`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UsernsRemap {
    /// Use the range of `wharf` in `/etc/subuid` and `/etc/subgid`, or else the first range after all ranges
    /// in these files.
    Auto,
    /// Use the range of this user.
    User(String),
    /// Use this range.
    Range(SubIdRange),
}

/// Range of ids that a user may map in user namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubIdRange {
    first: u32,
    count: u32,
}

impl SubIdRange {
    /// Returns the first id.
    #[must_use]
    pub fn first(self) -> u32 {
        self.first
    }

    /// Returns the number of ids.
    #[must_use]
    pub fn count(self) -> u32 {
        self.count
    }

    fn new(first: u32, count: u32) -> Result<Self> {
        // The kernel uses the highest id for "no user", so every range ends before it.
        if first == 0 || count < 1000 || first.checked_add(count).is_none_or(|end| end == u32::MAX) {
            bail!("{first}:{count} is not valid: use at least 1000 ids, without the id 0");
        }
        Ok(SubIdRange { first, count })
    }
}

impl FromStr for UsernsRemap {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        if ["auto", "default"].contains(&text) {
            return Ok(UsernsRemap::Auto);
        }
        if let Some((first, count)) = text.split_once(':')
            && let (Ok(first), Ok(count)) = (first.parse(), count.parse())
        {
            return SubIdRange::new(first, count).map(UsernsRemap::Range);
        }
        if text.is_empty() || text.contains(':') {
            bail!("use auto, FIRST:COUNT, or the name of a user in /etc/subuid");
        }
        Ok(UsernsRemap::User(text.to_owned()))
    }
}

impl UsernsRemap {
    /// Creates a user namespace with the range of ids that this value selects on this machine.
    ///
    /// # Errors
    /// If there is no such range, or the kernel does not support user namespaces.
    pub fn create_user_namespace(&self) -> Result<UserNamespace> {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let range = self.choose_range(&read("/etc/subuid"), &read("/etc/subgid"))?;
        UserNamespace::new(range.first, range.count)
            .context("cannot create a user namespace, which --userns-remap needs")
    }

    /// Chooses the range. `subuid` and `subgid` are the contents of `/etc/subuid` and `/etc/subgid`.
    fn choose_range(&self, subuid: &str, subgid: &str) -> Result<SubIdRange> {
        match self {
            UsernsRemap::Range(range) => Ok(*range),
            UsernsRemap::User(name) => match (find_range(subuid, name), find_range(subgid, name)) {
                (Some(users), Some(groups)) if users == groups => Ok(users),
                (Some(_), Some(_)) => bail!(
                    "--userns-remap: the ranges of {name} in /etc/subuid and /etc/subgid must be the same"
                ),
                _ => bail!(
                    "--userns-remap: {name} has no range of at least 1000 ids in /etc/subuid and /etc/subgid: add one \
                     with usermod --add-subuids and --add-subgids, or give FIRST:COUNT"
                ),
            },
            UsernsRemap::Auto => match find_range(subuid, DEFAULT_USER) {
                Some(range) if find_range(subgid, DEFAULT_USER) == Some(range) => Ok(range),
                _ => {
                    let used = parse_ranges(subuid).chain(parse_ranges(subgid));
                    let first =
                        used.map(|(_, range)| range.first + range.count).max().unwrap_or(FIRST_FREE_ID);
                    SubIdRange::new(first.max(FIRST_FREE_ID), DEFAULT_COUNT)
                }
            },
        }
    }
}

/// Finds the range of a user in the content of `/etc/subuid` or `/etc/subgid`. Returns `None` if the user has
/// none that is valid.
pub(crate) fn find_range(table: &str, name: &str) -> Option<SubIdRange> {
    parse_ranges(table).find(|(owner, _)| *owner == name).map(|(_, range)| range)
}

/// Parses lines of the form `NAME:FIRST:COUNT`. Other lines are ignored, as by the tools that define the
/// format.
fn parse_ranges(table: &str) -> impl Iterator<Item = (&str, SubIdRange)> {
    table.lines().filter_map(|line| {
        let mut parts = line.trim().split(':');
        let name = parts.next()?;
        let first = parts.next()?.parse().ok()?;
        let count = parts.next()?.parse().ok()?;
        Some((name, SubIdRange::new(first, count).ok()?))
    })
}

/// Lets the container's root user, and no other user, pass through the agent's directories to what is mounted
/// below them.
///
/// # Errors
/// If a directory's permissions cannot be changed, or one of its parents does not let other users pass.
pub fn allow_traversal(user_namespace: &UserNamespace, directories: &[&Path]) -> Result<()> {
    for directory in directories {
        let changed = chown(directory, None, Some(user_namespace.first_host_id()))
            .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(0o710)));
        changed.with_context(|| format!("cannot change the permissions of {}", directory.display()))?;
        for parent in directory.ancestors().skip(1).filter(|parent| !directories.contains(parent)) {
            let meta = fs::metadata(parent).with_context(|| format!("cannot access {}", parent.display()))?;
            // The execute bit must be set for other users, or for the group of the container's root user.
            let can_traverse = meta.mode() & 0o001 != 0
                || (meta.gid() == user_namespace.first_host_id() && meta.mode() & 0o010 != 0);
            if !can_traverse {
                bail!(
                    "users of containers have no access to {0}: run chmod o+x {0}, or choose other directories with \
                     --data-dir and --run-dir",
                    parent.display()
                );
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_given_as_numbers_or_belongs_to_a_user_or_is_unused() {
        let table = "# people\nalice:100000:65536\nwharf:2000000:65536\nbroken\nzero:0:65536\n";
        let range = |text: &str, table: &str| {
            text.parse::<UsernsRemap>()
                .unwrap()
                .choose_range(table, table)
                .map(|range| (range.first, range.count))
                .ok()
        };
        assert_eq!(range("500000:2000", ""), Some((500_000, 2000)));
        assert_eq!(range("alice", table), Some((100_000, 65_536)));
        assert_eq!(range("bob", table), None);
        assert_eq!(range("zero", table), None);
        // `auto` takes the range of the user `wharf`, or else ids after all ranges in the table.
        assert_eq!(range("auto", table), Some((2_000_000, 65_536)));
        assert_eq!(range("auto", "alice:100000:65536\n"), Some((FIRST_FREE_ID, DEFAULT_COUNT)));
        assert_eq!(range("auto", "x:4000000:65536\n"), Some((4_065_536, DEFAULT_COUNT)));
        for wrong in ["", "0:65536", "5:5", "a:b", "4294967290:1000"] {
            assert!(wrong.parse::<UsernsRemap>().is_err(), "{wrong}");
        }
    }
}
