//! Restores the processes of a checkpoint in a new container. The runtime has created the container as for a
//! start, with its cgroups, limits and mount points, and with an init process that waits for the start. CRIU
//! replaces this init process by the restored processes.
//!
//! In a *move*, the checkpoint comes from a running container on another node, which this one is to replace.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;

use anyhow::Context;
use libcontainer::oci_spec::runtime::Spec;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, dup};

use super::embedded;
use super::process::{reset_signals, wait_for};
use crate::checkpoint::Connections;
use crate::criu::{Criu, PIPES};
use crate::layout::{CONFIG, RUNTIME_PID, RestoreConfig, ShimConfig, read_json};

/// Replaces the waiting process `init_pid`, and returns the pid of the new first process. It is a child of
/// the shim, which inherits it when CRIU exits.
pub(super) fn restore(
    config: &ShimConfig,
    checkpoint: &RestoreConfig,
    init_pid: i32,
    stdio: &[OwnedFd; 3],
) -> anyhow::Result<i32> {
    // Inodes of the pipes that were stdin, stdout and stderr when the checkpoint was made.
    let old_pipe_inodes: [Option<u64>; 3] =
        read_json(&checkpoint.directory.join(PIPES))?.context("the checkpoint is incomplete")?;
    let spec: Spec = read_json(Path::new(CONFIG))?.context("config.json is missing")?;
    let pid_file = std::env::current_dir()?.join(RUNTIME_PID);
    let mut criu = Criu::new(&checkpoint.criu, &["restore"], &checkpoint.directory);
    criu.command.arg("--restore-detached").arg("--pidfile").arg(&pid_file);
    let is_move = checkpoint.moved.is_some();
    if is_move {
        // Until the move is committed, the original may still continue on the old node. The two must never
        // run at the same time, so the restored processes stay stopped.
        criu.command.arg("--leave-stopped");
    }
    for (destination, source) in &checkpoint.mounts {
        criu.supply_mount(destination, source);
    }
    // CRIU gives the processes this shim's pipes in place of the old ones. `inherited` keeps the descriptors
    // open until CRIU has run.
    let mut inherited = Vec::new();
    for (pipe, inode) in stdio.iter().zip(old_pipe_inodes) {
        let Some(inode) = inode else { continue };
        // Unlike the original, this descriptor stays open across exec.
        let pipe = dup(pipe)?;
        criu.command.arg("--inherit-fd").arg(format!("fd[{}]:pipe:[{inode}]", pipe.as_raw_fd()));
        inherited.push(pipe);
    }
    join_cgroups(&mut criu, checkpoint)?;
    // The next two calls on `criu` open the container's cgroup and network namespaces through /proc, so the
    // init process must still live.
    criu.enter_namespace(init_pid, "cgroup")?;
    let connections = if is_move { Connections::Keep } else { Connections::Close };
    criu.set_container(&spec, init_pid, connections)?;
    // The open descriptors now keep the namespaces. The init process ends before the restore, so that the
    // container never has two first processes.
    kill(Pid::from_raw(init_pid), Signal::SIGKILL)?;
    wait_for(Pid::from_raw(init_pid))?;
    criu.run()?;
    let pid = fs::read_to_string(pid_file)?.trim().parse().context("CRIU wrote no pid")?;
    embedded::adopt_process(config, pid)?;
    Ok(pid)
}

/// Makes CRIU run in the container's cgroups. The restored processes inherit them, and their memory counts
/// from the first page.
fn join_cgroups(criu: &mut Criu, checkpoint: &RestoreConfig) -> io::Result<()> {
    // The runtime uses only some of the hierarchies.
    let paths =
        checkpoint.cgroups.iter().map(|cgroup| cgroup.join("cgroup.procs")).filter(|path| path.exists());
    let mut procs_files: Vec<File> =
        paths.map(|path| File::options().write(true).open(path)).collect::<io::Result<_>>()?;
    // SAFETY: runs between fork and exec of a single-threaded process and only makes system calls.
    unsafe {
        criu.command.pre_exec(move || {
            reset_signals();
            // Writing the pid 0 moves the writing process into the cgroup.
            procs_files.iter_mut().try_for_each(|file| file.write_all(b"0"))
        });
    }
    Ok(())
}
