//! Finds and kills the shim of a container and the shim's helper processes. All of them have the container's
//! bundle as their working directory. They must be killed if the shim hangs or was killed: helper processes
//! that are not in the container's cgroup yet would otherwise run or wait forever.

use std::fs;
use std::io;
use std::path::Path;

/// Kills all processes with this working directory and waits until they have exited.
pub(crate) fn kill_all(dir: &Path) -> io::Result<()> {
    super::processes::kill_listed(|| Ok(list(dir)?.into_iter().collect()), "processes")
}

/// Returns the processes with this working directory: a container's shim and its helpers.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<i32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        // An exited process that was not reaped yet has no working directory.
        if fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd == dir) {
            found.push(pid);
        }
    }
    Ok(found)
}
