//! Starts `wharf-shim` from a read-only mount, so that a container cannot overwrite the program (the attack
//! of CVE-2019-5736 on runc).
//!
//! A container's first process begins as a fork of the shim. If its command is `/proc/self/exe`, or a script
//! with this interpreter, the container's processes can open the shim's file through `/proc`. File
//! permissions do not stop a root process from writing to it, but a read-only mount does.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::CWD;
use rustix::mount::{OpenTreeFlags, open_tree};

use super::SHIM_PATH;

/// Mount of the program's file. It is attached nowhere, and ends with the last process that uses it.
#[derive(Debug)]
pub(super) struct ShimProgram {
    mount: OwnedFd,
    path: PathBuf,
}

impl ShimProgram {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let mounted = open_tree(CWD, path, flags).map_err(io::Error::from).and_then(make_read_only);
        let mount = mounted.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot mount {} read-only: {error}", path.display()))
        })?;
        Ok(ShimProgram { mount, path: path.to_owned() })
    }

    /// Returns a command that runs the program, without the agent's environment.
    pub(super) fn create_command(&self) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.mount.as_raw_fd()));
        command.arg0(&self.path).env_clear().env("PATH", SHIM_PATH);
        command
    }
}

fn make_read_only(mount: OwnedFd) -> io::Result<OwnedFd> {
    wharf_files::make_mounts_read_only(mount.as_fd())?;
    Ok(mount)
}
