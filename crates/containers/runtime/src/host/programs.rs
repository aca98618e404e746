//! Finds programs of the host, and allows containers to execute the programs in a directory. Bind mounts keep
//! the flags of the source's mount, and Debian and Ubuntu mount `/run` with `noexec`.

use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::{FsFlags, statvfs};

use crate::client::SHIM_PATH;

/// Finds a program in the `PATH` of this process, or in the usual directories.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let own = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&own).chain(std::env::split_paths(SHIM_PATH));
    directories.map(|directory| directory.join(name)).find(|path| path.is_absolute() && path.is_file())
}

/// Allows the execution of the files in a directory whose file system may be mounted with `noexec`. It tries
/// in this order:
///
/// 1. Remount the directory without the flag, if it is a mount point.
/// 2. Bind-mount the directory on itself, and remount that.
/// 3. Mount an empty tmpfs on it. This is for a process that is root only in a user namespace, and so cannot
///    remove the flag. The tmpfs hides existing files, so callers write their files afterwards.
///
/// # Errors
/// If the directory cannot be mounted like this.
pub fn allow_programs(directory: &Path) -> io::Result<()> {
    let flags = statvfs(directory)?.flags();
    if !flags.contains(FsFlags::ST_NOEXEC) {
        return Ok(());
    }
    let mut kept_flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT;
    for (has, keep) in [(FsFlags::ST_NOSUID, MsFlags::MS_NOSUID), (FsFlags::ST_NODEV, MsFlags::MS_NODEV)] {
        kept_flags.set(keep, flags.contains(has));
    }
    let unchanged = None::<&Path>;
    let remount_without_noexec = || mount(unchanged, directory, unchanged, kept_flags, unchanged);
    // This succeeds if the directory is a mount point already.
    if remount_without_noexec().is_ok() {
        return Ok(());
    }
    mount(Some(directory), directory, unchanged, MsFlags::MS_BIND, unchanged)?;
    if remount_without_noexec().is_err() {
        unmount_programs(directory);
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("wharf"), directory, Some("tmpfs"), flags, Some("mode=0755"))?;
    }
    Ok(())
}

/// Unmounts what [`allow_programs`] may have mounted.
pub fn unmount_programs(directory: &Path) {
    // This fails if nothing is mounted, which is not an error here.
    let _ = umount2(directory, MntFlags::MNT_DETACH);
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn programs_can_be_executed_below_a_noexec_mount() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let dir = tempfile::tempdir().unwrap();
        let flags = MsFlags::MS_NOEXEC | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("test"), dir.path(), Some("tmpfs"), flags, None::<&str>).unwrap();
        let directory = dir.path().join("programs");
        let program = dir.path().join("programs/true");
        fs::create_dir(&directory).unwrap();
        fs::copy("/bin/busybox", &program).unwrap();
        fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
        let runs = || Command::new(&program).status().is_ok_and(|status| status.success());
        assert!(!runs());
        for _ in 0..2 {
            allow_programs(&directory).unwrap();
            assert!(runs(), "the directory keeps its content");
        }
        let flags = statvfs(&directory).unwrap().flags();
        assert!(flags.contains(FsFlags::ST_NOSUID | FsFlags::ST_NODEV));
        unmount_programs(&directory);
        assert!(!runs());
        unmount_programs(dir.path());
    }
}
