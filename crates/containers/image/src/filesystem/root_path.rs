//! Opens paths below a root directory. Links and `..` cannot lead out of this directory.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::path::Arg;

/// Opens `path` as if `root` were `/`: links and `..` cannot lead out of it.
///
/// # Errors
/// Errors of `openat2(2)`.
pub fn open_in_root(root: impl AsFd, path: impl Arg, flags: OFlags) -> Result<OwnedFd, Errno> {
    open_resolved(root, path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
}

/// Opens `path` below `root` with the given `openat2` flags.
pub(crate) fn open_resolved(
    root: impl AsFd,
    path: impl Arg,
    flags: OFlags,
    resolve: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    let root = root.as_fd();
    let flags = flags | OFlags::CLOEXEC;
    path.into_with_c_str(|path| {
        let path = if path.is_empty() { c"." } else { path };
        loop {
            // For a path with `..`, `openat2` returns EAGAIN if anything on the machine was renamed or
            // mounted during the call, because it then cannot rule out an escape. The call is simply
            // repeated.
            match openat2(root, path, flags, Mode::empty(), resolve) {
                Err(Errno::AGAIN) => {}
                opened => return opened,
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn opens_a_path_while_other_files_are_moved() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("root");
        let moving = directory.path().join("moving");
        std::fs::create_dir_all(root.join("a")).unwrap();
        std::fs::create_dir_all(root.join("etc")).unwrap();
        std::os::unix::fs::symlink("../../../../../../../../../../../../../../etc", root.join("a/up"))
            .unwrap();
        std::fs::create_dir(&moving).unwrap();
        let root = std::fs::File::open(&root).unwrap();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let other = moving.with_extension("other");
                while !done.load(Ordering::Relaxed) {
                    std::fs::rename(&moving, &other).unwrap();
                    std::fs::rename(&other, &moving).unwrap();
                }
            });
            // Repeated, so that some attempts coincide with a move.
            let found = (0..50_000).try_for_each(|_| open_in_root(&root, "a/up", OFlags::PATH).map(drop));
            done.store(true, Ordering::Relaxed);
            found.unwrap();
        });
    }
}
