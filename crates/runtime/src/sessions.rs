//! Reads the process group and the session of a process. They show which processes a command in a container
//! has started.

use std::fs;

/// Returns the process group and session of a process, or `None` if it has exited.
pub(crate) fn read_group_and_session(pid: i32) -> Option<(i32, i32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Fields after the name in parentheses, which may contain any character: state, ppid, pgrp, session.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    // Zombies and dead processes.
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }
    let _parent = fields.next()?;
    let group = fields.next()?.parse().ok()?;
    let session = fields.next()?.parse().ok()?;
    Some((group, session))
}

/// Returns the start of a process in clock ticks since the machine's start, or `None` if there is no such
/// process.
pub(crate) fn read_start_time(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // `starttime` is field 22 in proc(5). The first field after the name is field 3, so the index is 19.
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}
