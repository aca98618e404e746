//! Remembers who has started each command in a container, and kills the commands of an owner. The records are
//! files in the container's directory, because commands outlive the agent.
//!
//! A command leads a session, which identifies the processes that it leaves behind. A daemon that has left
//! both its session and its parent is not found.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use wharf_files::{Durability, if_exists};

use super::exec::list_descendants;
use super::{ContainerManager, io_error, processes};
use crate::api::RuntimeError;
use crate::layout;
use crate::sessions::{read_group_and_session, read_start_time};

/// Subdirectory with one file for each command, named after its pid.
const DIRECTORY: &str = "commands";
/// Largest number of rounds in which a command's processes are listed and stopped. Several rounds are needed,
/// because a process can fork between the listing and the signal.
const MAX_SEARCHES: usize = 16;

#[derive(Serialize, Deserialize)]
struct Record {
    owner: String,
    pid: i32,
    /// Start of the command in clock ticks; `None` if it had exited already. It distinguishes a later process
    /// with the same pid.
    started: Option<u64>,
}

/// Records the owner of a command that has just been started.
pub(super) fn record_owner(container_dir: &Path, pid: i32, owner: &str) -> Result<(), RuntimeError> {
    let dir = container_dir.join(DIRECTORY);
    let record = Record { owner: owner.to_owned(), pid, started: read_start_time(pid) };
    let write = || {
        fs::create_dir_all(&dir)?;
        layout::write_json_atomically(&dir.join(format!("{pid}.json")), &record, Durability::None)
    };
    write().map_err(|error| io_error("cannot record the owner of a command in", &dir, error))
}

/// Lists the owners of commands that have processes, and removes the records of the others.
pub(super) fn list_owners(inner: &ContainerManager, id: &str) -> Result<Vec<String>, RuntimeError> {
    let mut owners = BTreeSet::new();
    for (path, record) in read_records(inner, id)? {
        let is_running = record.started.is_some() && read_start_time(record.pid) == record.started;
        if is_running || !list_processes(inner, id, &record)?.is_empty() {
            owners.insert(record.owner);
        } else {
            // If this fails, the file is removed with the container's directory.
            let _ = fs::remove_file(path);
        }
    }
    Ok(owners.into_iter().collect())
}

/// Kills the processes of an owner's commands. All of them first receive SIGSTOP, so that a script cannot
/// start its next step when its current child is killed.
pub(super) fn kill_commands(inner: &ContainerManager, id: &str, owner: &str) -> Result<(), RuntimeError> {
    let send = |pids: &BTreeSet<i32>, signal| {
        for pid in pids {
            // Fails if the process has just exited.
            let _ = kill(Pid::from_raw(*pid), signal);
        }
    };
    for (_, record) in read_records(inner, id)?.iter().filter(|(_, record)| record.owner == owner) {
        let mut stopped = BTreeSet::new();
        for _ in 0..MAX_SEARCHES {
            // This fails only if the container was removed.
            let found = list_processes(inner, id, record).unwrap_or_default();
            if found.is_subset(&stopped) {
                break;
            }
            send(&found, Signal::SIGSTOP);
            stopped.extend(found);
        }
        send(&stopped, Signal::SIGKILL);
    }
    Ok(())
}

fn read_records(inner: &ContainerManager, id: &str) -> Result<Vec<(PathBuf, Record)>, RuntimeError> {
    // A container that does not exist has no commands.
    let Ok(dir) = inner.dir(id).map(|dir| dir.join(DIRECTORY)) else { return Ok(Vec::new()) };
    let Some(entries) =
        if_exists(fs::read_dir(&dir)).map_err(|error| io_error("cannot read", &dir, error))?
    else {
        return Ok(Vec::new());
    };
    // Files with another extension are temporary files that are still being written.
    let paths = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "json"));
    Ok(paths.filter_map(|path| layout::read_json(&path).ok()?.map(|record| (path, record))).collect())
}

/// Returns the container's processes in the session of a command, and their descendants.
fn list_processes(
    inner: &ContainerManager,
    id: &str,
    record: &Record,
) -> Result<BTreeSet<i32>, RuntimeError> {
    // If another process has this pid now, the command's session has ended: the kernel does not reuse a pid
    // while a session has it as its id.
    if read_start_time(record.pid).is_some_and(|started| Some(started) != record.started) {
        return Ok(BTreeSet::new());
    }
    let all = processes::list(&inner.config.host, &inner.shim_config(id)?);
    let in_session = all
        .into_iter()
        .filter(|pid| read_group_and_session(*pid).is_some_and(|(_, session)| session == record.pid));
    Ok(in_session.flat_map(|pid| list_descendants(pid).into_iter().chain([pid])).collect())
}
