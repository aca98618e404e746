//! Sets the propagation of a container's bind mounts: whether mounts that are created below them on one side
//! appear on the other. libcontainer ignores this setting.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context, bail};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns};
use nix::sys::wait::WaitStatus;

use super::process::{fork_child, wait_for};

/// Returns the mount flags of a propagation option in the OCI spec.
pub(crate) fn parse_propagation(option: &str) -> Option<MsFlags> {
    Some(match option {
        "private" => MsFlags::MS_PRIVATE,
        "rprivate" => MsFlags::MS_PRIVATE | MsFlags::MS_REC,
        "shared" => MsFlags::MS_SHARED,
        "rshared" => MsFlags::MS_SHARED | MsFlags::MS_REC,
        "slave" => MsFlags::MS_SLAVE,
        "rslave" => MsFlags::MS_SLAVE | MsFlags::MS_REC,
        _ => return None,
    })
}

/// Sets the propagation of mount points in a created container, before it is started. A child process of the
/// shim enters the container's mount namespace for this.
pub(crate) fn set(pid: i32, mounts: &[(PathBuf, String)]) -> anyhow::Result<()> {
    if mounts.is_empty() {
        return Ok(());
    }
    // Exit codes of the child.
    const CANNOT_ENTER: i32 = 1;
    const CANNOT_SET: i32 = 2;
    let namespace = File::open(format!("/proc/{pid}/ns/mnt")).context("cannot open the mount namespace")?;
    let child = fork_child(|| {
        if setns(&namespace, CloneFlags::CLONE_NEWNS).is_err() {
            return CANNOT_ENTER;
        }
        // The container's root is the root of the namespace by now, so symbolic links cannot lead out of it.
        for (target, option) in mounts {
            let Some(flags) = parse_propagation(option) else { return CANNOT_SET };
            if mount(None::<&str>, target, None::<&str>, flags, None::<&str>).is_err() {
                return CANNOT_SET;
            }
        }
        0
    })
    .context("cannot fork")?;
    match wait_for(child)? {
        WaitStatus::Exited(_, 0) => Ok(()),
        WaitStatus::Exited(_, CANNOT_ENTER) => bail!("cannot enter the container's mount namespace"),
        _ => bail!("cannot set the propagation of the container's mounts"),
    }
}
