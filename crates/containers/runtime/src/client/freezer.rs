//! Pauses and resumes all processes of a container, with the freezer of cgroup v1 or v2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::cgroup::cgroup_dir;
use crate::host::HostFacts;

/// Longest wait for all processes to pause. A process in an uninterruptible system call takes a while.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Control files of a cgroup's freezer.
enum Freezer {
    /// File `freezer.state` of the v1 controller.
    V1(PathBuf),
    /// Directory of the v2 cgroup.
    V2(PathBuf),
}

impl Freezer {
    fn find(host: &HostFacts, cgroup: &Path) -> Option<Self> {
        let v1 = host.controller_mount("freezer").filter(|mount| !mount.v2);
        if let Some(file) =
            v1.map(|mount| cgroup_dir(mount, cgroup).join("freezer.state")).filter(|file| file.exists())
        {
            return Some(Freezer::V1(file));
        }
        let mut v2 =
            host.cgroup_mounts.iter().filter(|mount| mount.v2).map(|mount| cgroup_dir(mount, cgroup));
        v2.find(|dir| dir.join("cgroup.freeze").exists()).map(Freezer::V2)
    }

    fn request(&self, frozen: bool) -> io::Result<()> {
        match self {
            Freezer::V1(file) => fs::write(file, if frozen { "FROZEN" } else { "THAWED" }),
            Freezer::V2(dir) => fs::write(dir.join("cgroup.freeze"), if frozen { "1" } else { "0" }),
        }
    }

    /// Returns `true` if all processes of the cgroup are paused.
    fn are_all_frozen(&self) -> io::Result<bool> {
        match self {
            Freezer::V1(file) => Ok(fs::read_to_string(file)?.trim() == "FROZEN"),
            Freezer::V2(dir) => {
                Ok(fs::read_to_string(dir.join("cgroup.events"))?.lines().any(|line| line == "frozen 1"))
            }
        }
    }

    /// Returns `true` if the cgroup is paused or about to be paused.
    fn is_freeze_requested(&self) -> io::Result<bool> {
        match self {
            Freezer::V1(file) => Ok(fs::read_to_string(file)?.trim() != "THAWED"),
            Freezer::V2(dir) => Ok(fs::read_to_string(dir.join("cgroup.freeze"))?.trim() == "1"),
        }
    }
}

/// Returns the directory of a cgroup in the hierarchy that can pause it.
pub(crate) fn find_directory(host: &HostFacts, cgroup: &Path) -> Option<PathBuf> {
    match Freezer::find(host, cgroup)? {
        Freezer::V1(file) => file.parent().map(Path::to_owned),
        Freezer::V2(directory) => Some(directory),
    }
}

/// Returns `true` if a cgroup's processes are paused or being paused.
pub(crate) fn is_frozen(host: &HostFacts, cgroup: &Path) -> bool {
    // A cgroup that no longer exists pauses no process.
    Freezer::find(host, cgroup).is_some_and(|freezer| freezer.is_freeze_requested().unwrap_or(false))
}

/// Pauses or resumes a cgroup's processes, and waits until all have changed their state.
pub(crate) fn set_frozen(host: &HostFacts, cgroup: &Path, frozen: bool) -> io::Result<()> {
    let none = || io::Error::new(io::ErrorKind::Unsupported, "this node has no cgroup freezer");
    let freezer = Freezer::find(host, cgroup).ok_or_else(none)?;
    let deadline = Instant::now() + FREEZE_TIMEOUT;
    loop {
        // In cgroup v1 the request has to be repeated, because a process that was being forked may have
        // escaped.
        freezer.request(frozen)?;
        if freezer.are_all_frozen()? == frozen {
            return Ok(());
        }
        if Instant::now() > deadline {
            // A partly paused container is of no use, so the processes that have paused already are resumed.
            freezer.request(/* frozen */ false)?;
            return Err(io::Error::new(io::ErrorKind::TimedOut, "some processes did not pause in time"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::{CgroupMode, CgroupMount};

    #[test]
    fn processes_are_paused_with_both_cgroup_versions() {
        let directory = tempfile::tempdir().unwrap();
        let mut host = HostFacts::for_test(CgroupMode::None);
        let mount = |name: &str, controllers: &[&str], v2| CgroupMount {
            controllers: controllers.iter().map(|c| (*c).to_owned()).collect(),
            path: directory.path().join(name),
            v2,
        };
        let cgroup = Path::new("/c");
        assert!(!is_frozen(&host, cgroup));
        assert_eq!(set_frozen(&host, cgroup, true).unwrap_err().kind(), io::ErrorKind::Unsupported);
        host.cgroup_mounts = vec![mount("unified", &[], true)];
        let unified = directory.path().join("unified/c");
        fs::create_dir_all(&unified).unwrap();
        fs::write(unified.join("cgroup.freeze"), "0\n").unwrap();
        // No kernel updates this file in the test, so it reports the paused state from the start.
        fs::write(unified.join("cgroup.events"), "populated 1\nfrozen 1\n").unwrap();
        set_frozen(&host, cgroup, true).unwrap();
        assert!(is_frozen(&host, cgroup));
        // On a hybrid host the v1 controller is used.
        host.cgroup_mounts.push(mount("freezer", &["freezer"], false));
        let freezer = directory.path().join("freezer/c");
        fs::create_dir_all(&freezer).unwrap();
        fs::write(freezer.join("freezer.state"), "THAWED\n").unwrap();
        assert!(!is_frozen(&host, cgroup));
        set_frozen(&host, cgroup, true).unwrap();
        assert!(is_frozen(&host, cgroup));
        set_frozen(&host, cgroup, false).unwrap();
        assert!(!is_frozen(&host, cgroup));
    }
}
