//! Reads the process group and the session of a process. They show which processes a command in a container
//! has started.

use procfs::{FromRead, process::Stat};

/// Reads `/proc/PID/stat`. Returns `None` if there is no such process.
pub(crate) fn read_stat(pid: i32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

/// Returns the process group and session of a process, or `None` if it has exited.
pub(crate) fn read_group_and_session(pid: i32) -> Option<(i32, i32)> {
    let stat = read_stat(pid)?;
    // Zombies and dead processes.
    if matches!(stat.state, 'Z' | 'X') { None } else { Some((stat.pgrp, stat.session)) }
}

/// Returns the start of a process in clock ticks since the machine's start, or `None` if there is no such
/// process.
pub(crate) fn read_start_time(pid: i32) -> Option<u64> {
    read_stat(pid).map(|stat| stat.starttime)
}
