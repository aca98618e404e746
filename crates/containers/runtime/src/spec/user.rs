//! Resolves user and group names with `/etc/passwd` and `/etc/group` of a container's root filesystem.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use super::error::SpecError;
use super::rootfs::open_in_root;

/// Largest part of `passwd` and `group` that is read, in bytes.
const MAX_FILE_SIZE: u64 = 4 * 1024 * 1024;

/// User as described by the container's own files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedUser {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Groups that list the user as a member. Empty if a group was given.
    pub additional_gids: Vec<u32>,
    /// Home directory, if the user is listed.
    pub home: Option<String>,
}

/// Resolves `text` (`name|uid[:group|gid]`, or empty for root) with the root filesystem's `/etc/passwd` and
/// `/etc/group`. Numeric ids need not be listed there.
///
/// # Errors
/// If a name is not listed, or a number is out of range.
pub fn resolve_user(rootfs: &Path, text: &str) -> Result<ResolvedUser, SpecError> {
    let (name, group) = match text.split_once(':') {
        Some((name, group)) => (name, Some(group)),
        None => (text, None),
    };
    let name = if name.is_empty() { "0" } else { name };
    let entry = find_user(&read_lines(rootfs, "etc/passwd")?, name);
    let mut user = match (entry, name.parse::<u32>()) {
        (Some(entry), _) => entry,
        // As in Docker, an id that is not listed gets the group 0.
        (None, Ok(uid)) => PasswdEntry { name: None, uid, gid: 0, home: None },
        (None, Err(_)) => {
            let reason = format!("unable to find user {name}: no matching entries in passwd file");
            return Err(SpecError::field("user", reason));
        }
    };
    // For `setresuid`, the largest id means "no change", so the process would stay root.
    if user.uid == u32::MAX {
        return Err(SpecError::field("user", format!("user id {} is out of range", user.uid)));
    }
    let groups = read_lines(rootfs, "etc/group")?;
    let mut additional_gids = Vec::new();
    match group.filter(|g| !g.is_empty()) {
        Some(group) => user.gid = find_group("user", &groups, group)?,
        None => {
            if let Some(name) = &user.name {
                additional_gids = find_memberships(&groups, name, user.gid);
            }
        }
    }
    Ok(ResolvedUser { uid: user.uid, gid: user.gid, additional_gids, home: user.home })
}

/// Resolves a group with the root filesystem's `/etc/group`. A numeric id need not be listed there. `field`
/// is the name of the setting for errors.
///
/// # Errors
/// If a name is not listed, or a number is out of range.
pub(crate) fn resolve_group(rootfs: &Path, field: &'static str, name: &str) -> Result<u32, SpecError> {
    find_group(field, &read_lines(rootfs, "etc/group")?, name)
}

/// Returns the supplementary groups of a process: its primary group, and then `additional`. The primary group
/// is included so that running a setgid program cannot drop it, which would bypass permissions that deny
/// access to that group.
pub(crate) fn add_primary_group(gid: u32, additional: &[u32]) -> Vec<u32> {
    let others = additional.iter().copied().filter(|other| *other != gid);
    std::iter::once(gid).chain(others).collect()
}

/// Sets `HOME` if it is missing or empty, as Docker does. This also protects the node. Without `HOME`,
/// libcontainer would ask the C library for it, inside the container but still with the privileges of the
/// node's root, and the library would open the image's files and load its NSS modules.
pub(crate) fn ensure_home(env: &mut Vec<String>, find_home: impl FnOnce() -> Option<String>) {
    let is_home = |entry: &String| entry.split('=').next() == Some("HOME");
    // If the variable is set several times, the last entry counts.
    let has_value = env.iter().rfind(|entry| is_home(entry)).is_some_and(|entry| entry.len() > "HOME=".len());
    if !has_value {
        env.retain(|entry| !is_home(entry));
        env.push(format!("HOME={}", find_home().as_deref().unwrap_or("/")));
    }
}

struct PasswdEntry {
    /// `None` for a numeric id that `/etc/passwd` does not list.
    name: Option<String>,
    uid: u32,
    gid: u32,
    home: Option<String>,
}

/// Finds a user in lines of the form `name:password:uid:gid:comment:home:shell`. A matching name has priority
/// over a matching id.
fn find_user(lines: &[String], name: &str) -> Option<PasswdEntry> {
    let parse = |line: &String| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let uid: u32 = fields.nth(1)?.parse().ok()?;
        let gid: u32 = fields.next()?.parse().ok()?;
        let home = fields.nth(1).filter(|h| !h.is_empty()).map(str::to_owned);
        Some(PasswdEntry { name: Some(name), uid, gid, home })
    };
    let by_name = lines.iter().filter_map(parse).find(|u| u.name.as_deref() == Some(name));
    let number = name.parse::<u32>().ok();
    by_name.or_else(|| lines.iter().filter_map(parse).find(|u| Some(u.uid) == number))
}

struct GroupEntry<'a> {
    name: &'a str,
    gid: u32,
    /// Names of users, separated by commas.
    members: &'a str,
}

/// Parses a line of the form `name:password:gid:members`.
fn parse_group(line: &str) -> Option<GroupEntry<'_>> {
    let mut fields = line.split(':');
    let name = fields.next()?;
    let gid = fields.nth(1)?.parse().ok()?;
    Some(GroupEntry { name, gid, members: fields.next().unwrap_or("") })
}

/// Finds a group by name or id in the lines of `/etc/group`. `field` is the name of the setting for errors.
fn find_group(field: &'static str, lines: &[String], name: &str) -> Result<u32, SpecError> {
    let by_name = lines.iter().filter_map(|l| parse_group(l)).find(|group| group.name == name);
    match (by_name, name.parse::<u32>()) {
        (Some(group), _) => Ok(group.gid),
        // For the kernel, the largest id means "no change".
        (None, Ok(gid)) if gid != u32::MAX => Ok(gid),
        _ => Err(SpecError::field(
            field,
            format!("unable to find group {name}: no matching entries in group file"),
        )),
    }
}

/// Returns the groups that list `user` as a member, without the group `primary`.
fn find_memberships(lines: &[String], user: &str, primary: u32) -> Vec<u32> {
    let groups = lines.iter().filter_map(|line| parse_group(line));
    groups
        .filter(|group| group.gid != primary && group.members.split(',').any(|member| member.trim() == user))
        .map(|group| group.gid)
        .collect()
}

fn read_lines(rootfs: &Path, path: &str) -> Result<Vec<String>, SpecError> {
    let Some(file) = open_in_root(rootfs, path)? else { return Ok(Vec::new()) };
    let reader = BufReader::new(file.take(MAX_FILE_SIZE));
    // Lines with invalid UTF-8 are ignored.
    Ok(reader.split(b'\n').map_while(Result::ok).filter_map(|l| String::from_utf8(l).ok()).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn rootfs() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        fs::write(
            dir.path().join("etc/passwd"),
            "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102:Web:/srv:/bin/false\n7:x:300:300::/:\nbroken\n",
        )
        .unwrap();
        let group = "root:x:0:\nweb:x:102:\nlogs:x:200:web,other\nwww:x:33:web\n";
        fs::write(dir.path().join("etc/group"), group).unwrap();
        dir
    }

    #[test]
    fn names_are_resolved_with_groups_and_home() {
        let root = rootfs();
        let user = resolve_user(root.path(), "web").unwrap();
        let expected =
            ResolvedUser { uid: 101, gid: 102, additional_gids: vec![200, 33], home: Some("/srv".into()) };
        assert_eq!(user, expected);
        assert_eq!(resolve_user(root.path(), "").unwrap().home.as_deref(), Some("/root"));
    }

    #[test]
    fn numbers_need_not_be_listed() {
        let root = rootfs();
        let user = resolve_user(root.path(), "5000:6000").unwrap();
        assert_eq!((user.uid, user.gid), (5000, 6000));
        assert_eq!(resolve_user(root.path(), "101").unwrap().gid, 102, "a listed uid brings its group");
        assert_eq!(resolve_user(root.path(), "web:logs").unwrap().gid, 200);
        assert_eq!(resolve_user(root.path(), "7").unwrap().uid, 300, "a name wins over a number");
    }

    #[test]
    fn errors_contain_unknown_names() {
        let root = rootfs();
        assert!(resolve_user(root.path(), "nobody").unwrap_err().to_string().contains("nobody"));
        assert!(resolve_user(root.path(), "web:nogroup").unwrap_err().to_string().contains("nogroup"));
        assert!(resolve_user(root.path(), "-1").is_err());
        assert_eq!(resolve_group(root.path(), "group_add", "logs").unwrap(), 200);
        assert_eq!(resolve_group(root.path(), "group_add", "4711").unwrap(), 4711);
        assert!(
            resolve_group(root.path(), "group_add", "wheel").unwrap_err().to_string().contains("group_add")
        );
        assert!(resolve_user(root.path(), "4294967295").is_err());
    }

    #[test]
    fn the_primary_group_is_also_a_supplementary_group() {
        assert_eq!(add_primary_group(7, &[]), [7]);
        assert_eq!(add_primary_group(7, &[5, 7, 9]), [7, 5, 9]);
    }

    #[test]
    fn numeric_ids_work_without_passwd() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(resolve_user(dir.path(), "12").unwrap().gid, 0);
        assert!(resolve_user(dir.path(), "web").is_err());
    }

    #[test]
    fn symlinks_cannot_lead_out_of_the_root() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        symlink("/etc/passwd", dir.path().join("etc/group")).unwrap();
        symlink("../../../../../../../../etc/passwd", dir.path().join("etc/passwd")).unwrap();
        // Both links lead to the root filesystem's own `etc/passwd`, which is a loop, and not to the host's.
        assert!(resolve_user(dir.path(), "root").is_err());
    }
}
