//! Opens directories below a root directory without following links, on systems that lack `openat2`.

use std::os::fd::OwnedFd;

use rustix::fs::{FileType, Mode, OFlags, openat};
use rustix::io::Errno;

use crate::filesystem::entries::{file_type, stat_entry};

/// Opens the directory at `path` below `root`, one component at a time. The errors imitate `openat2`: `LOOP`
/// if a component is a symbolic link, and `XDEV` if it is `..`.
pub(crate) fn open_directory_beneath(root: &OwnedFd, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = openat(root, ".", flags, Mode::empty())?;
    for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
        if name == b".." {
            return Err(Errno::XDEV);
        }
        // With `NOFOLLOW`, systems return different errors for a link. So after an error, the entry is
        // inspected, and a link always gives `LOOP`.
        directory = openat(&directory, name, flags, Mode::empty()).map_err(|error| {
            let found = stat_entry(&directory, name).ok().flatten();
            if found.is_some_and(|stat| file_type(&stat) == FileType::Symlink) { Errno::LOOP } else { error }
        })?;
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use rustix::fs::{ResolveFlags, fstat};

    use super::*;
    use crate::filesystem::root_path::open_resolved;

    #[test]
    fn finds_and_rejects_the_same_as_the_kernel() {
        let top = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(top.path().join("a/b")).unwrap();
        std::fs::write(top.path().join("a/file"), "").unwrap();
        for (target, link) in [("b", "a/inside"), ("../..", "a/outside"), ("none", "a/broken")] {
            std::os::unix::fs::symlink(target, top.path().join(link)).unwrap();
        }
        let root = OwnedFd::from(std::fs::File::open(top.path()).unwrap());
        let read_inode = |directory: OwnedFd| fstat(directory).unwrap().st_ino;
        let paths = ". a a//./b/ a/none a/file a/file/x a/inside a/inside/x a/outside a/broken .. a/../..";
        for path in paths.split(' ').chain([""]) {
            let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
            let expected = open_resolved(&root, path, OFlags::DIRECTORY, resolve).map(read_inode);
            let found = open_directory_beneath(&root, path.as_bytes(), OFlags::RDONLY).map(read_inode);
            assert_eq!(found, expected, "{path}");
        }
    }
}
