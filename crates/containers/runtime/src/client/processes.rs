//! Lists and kills the processes of a container, and reads their resource usage. The processes are found by
//! their cgroup, or by their root directory on a node that has no cgroups for containers.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{cgroup, process_info};
use crate::api::Stats;
use crate::host::HostFacts;
use crate::layout::ShimConfig;

/// Longest wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the pids of a container's processes on the node.
pub(crate) fn list(host: &HostFacts, config: &ShimConfig) -> BTreeSet<i32> {
    match &config.process_root {
        Some(root) => list_with_root(root),
        None => cgroup::list_processes(host, &config.cgroup_path),
    }
}

/// Returns the resource usage of a container.
pub(crate) fn read_stats(host: &HostFacts, config: &ShimConfig) -> Stats {
    if config.process_root.is_none() && host.has_controller("memory") {
        return cgroup::read_stats(host, &config.cgroup_path);
    }
    // No cgroup counts the container's memory, so the values of its processes are added up.
    let processes: Vec<_> = list(host, config).into_iter().filter_map(process_info::read).collect();
    Stats {
        // Includes only running processes: without a cgroup, the CPU time of exited ones is unknown.
        cpu_nanos: processes
            .iter()
            .map(|process| u64::try_from(process.cpu.as_nanos()).unwrap_or(u64::MAX))
            .sum(),
        memory: processes.iter().map(|process| process.memory).sum(),
        pids: u64::try_from(processes.len()).unwrap_or(u64::MAX),
        ..Stats::default()
    }
}

/// Kills all processes of a container and waits until they have exited.
pub(crate) fn kill_all(host: &HostFacts, config: &ShimConfig) -> io::Result<()> {
    kill_listed(|| Ok(list(host, config)), &format!("processes of {}", config.id))
}

/// Kills the processes that `list` returns, until there are none. `what` names them in the error.
pub(super) fn kill_listed(list: impl Fn() -> io::Result<BTreeSet<i32>>, what: &str) -> io::Result<()> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        let pids = list()?;
        if pids.is_empty() {
            return Ok(());
        }
        send_kill(&pids);
        if Instant::now() > deadline {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{} {what} cannot be killed", pids.len()),
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Sends SIGKILL to processes, without waiting for their exit.
pub(crate) fn send_kill(pids: &BTreeSet<i32>) {
    for pid in pids {
        // Fails if the process has just exited.
        let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
    }
}

/// Returns the processes with this root directory. A process that has changed its root is missing, but the
/// kernel kills it with the container's first process, as both are in the same pid namespace.
fn list_with_root(root: &Path) -> BTreeSet<i32> {
    let Ok(root) = fs::metadata(root) else { return BTreeSet::new() };
    let has_this_root = |pid: &i32| {
        // Fails for processes of other users.
        fs::metadata(format!("/proc/{pid}/root/."))
            .is_ok_and(|own| (own.dev(), own.ino()) == (root.dev(), root.ino()))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(has_this_root).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_found_by_their_root() {
        let own = i32::try_from(std::process::id()).unwrap();
        assert!(list_with_root(Path::new("/")).contains(&own));
        assert!(
            list_with_root(Path::new("/proc")).is_empty() && list_with_root(Path::new("/none")).is_empty()
        );
    }
}
