//! Finds the user and group IDs for the names in `--chown` and `USER`, with the files of the root file
//! system.

use anyhow::{Context, Result, bail};

use crate::tree::{Content, FileTree, NodeKind};

/// Largest size in bytes of `/etc/passwd` and `/etc/group`. These files come from any image, and are read
/// into memory.
const MAX_ACCOUNT_FILE_SIZE: u64 = 4 << 20;

/// Returns the user and group ID of `user` or `user:group`, given as names or numbers.
pub(super) fn resolve_owner(text: &str, tree: &FileTree<'_>) -> Result<(u32, u32)> {
    let (user, group) = match text.split_once(':') {
        Some((user, group)) if !group.is_empty() => (user, Some(group)),
        Some((user, _)) => (user, None),
        None => (text, None),
    };
    // As in Docker, a numeric user has the group with the same number by default.
    let (uid, default_gid) = match user.parse::<u32>() {
        Ok(uid) => (uid, uid),
        // `:group` has root as its user.
        Err(_) if user.is_empty() => (0, 0),
        Err(_) => {
            let fields = find_entry(tree, "etc/passwd", user)?;
            // A line has the format `name:password:UID:GID:...`.
            let number = |position: usize| fields.get(position).and_then(|field| field.parse().ok());
            let found = number(2).zip(number(3));
            found
                .with_context(|| format!("the user {user:?} has no valid IDs in /etc/passwd of the image"))?
        }
    };
    let Some(group) = group else { return Ok((uid, default_gid)) };
    let gid = match group.parse::<u32>() {
        Ok(gid) => gid,
        Err(_) => {
            let fields = find_entry(tree, "etc/group", group)?;
            // A line has the format `name:password:GID:members`.
            let found = fields.get(2).and_then(|field| field.parse().ok());
            found
                .with_context(|| format!("the group {group:?} has no valid ID in /etc/group of the image"))?
        }
    };
    Ok((uid, gid))
}

/// Returns the user and group ID for the directory that `WORKDIR` creates after `USER`. An unknown user
/// counts as root, and an unknown group as the user's default group: Docker accepts a `USER` that does not
/// exist until a command runs.
pub(super) fn resolve_user_or_root(text: &str, tree: &FileTree<'_>) -> (u32, u32) {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let (uid, gid) = resolve_owner(user, tree).unwrap_or((0, 0));
    if group.is_empty() {
        return (uid, gid);
    }
    // With an empty user, only the group is looked up.
    match resolve_owner(&format!(":{group}"), tree) {
        Ok((_, found_gid)) => (uid, found_gid),
        Err(_) => (uid, gid),
    }
}

/// Returns the fields of the line for `name` in `/etc/passwd` or `/etc/group`.
fn find_entry(tree: &FileTree<'_>, file: &str, name: &str) -> Result<Vec<String>> {
    let missing_error = || format!("{name:?} is not in /{file} of the image: use a number");
    let found = tree.resolve(file).with_context(|| format!("/{file}"))?;
    let path = match found {
        Some((_, node)) => match node.kind {
            NodeKind::File(Content::File(path, _)) => path,
            _ => bail!(missing_error()),
        },
        None => bail!(missing_error()),
    };
    let size = std::fs::metadata(&path).with_context(|| format!("/{file}"))?.len();
    if size > MAX_ACCOUNT_FILE_SIZE {
        bail!("/{file} of the image has {size} bytes, at most {MAX_ACCOUNT_FILE_SIZE} are allowed");
    }
    let bytes = std::fs::read(&path).with_context(|| format!("/{file}"))?;
    let text = String::from_utf8_lossy(&bytes);
    let line = text.lines().find(|line| line.split(':').next() == Some(name)).with_context(missing_error)?;
    Ok(line.split(':').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_of_the_image_are_found() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("etc")).unwrap();
        std::fs::write(directory.path().join("etc/passwd"), "root:x:0:0\nme:x:7:8::/:/bin/sh\n").unwrap();
        std::fs::write(directory.path().join("etc/group"), "us:x:9:me\n").unwrap();
        let tree = FileTree::Directory(directory.path().to_owned());
        for (user, wanted) in [
            ("", (0, 0)),
            ("me", (7, 8)),
            ("me:us", (7, 9)),
            ("me:5", (7, 5)),
            ("me:none", (7, 8)),
            ("12", (12, 12)),
            ("12:us", (12, 9)),
            ("none", (0, 0)),
            ("none:5", (0, 5)),
        ] {
            assert_eq!(resolve_user_or_root(user, &tree), wanted, "{user}");
        }
        assert!(resolve_owner("none", &tree).is_err());
    }
}
