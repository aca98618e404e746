//! Sets kernel parameters of a container's network namespace through the machine's `/proc`.

use std::fs::{self, File};
use std::io;

use nix::sched::{CloneFlags, setns};

use crate::namespace_thread::run_on_new_thread;

/// Sets parameters such as `net.ipv4.ip_forward` in the network namespace of a created container.
pub(super) fn set_in_network(pid: i32, parameters: &[(String, String)]) -> io::Result<()> {
    if parameters.is_empty() {
        return Ok(());
    }
    run_on_new_thread(|| {
        setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        for (name, value) in parameters {
            // Every dot becomes a slash, so the path has no `..` that could lead out of `/proc/sys/net`.
            fs::write(format!("/proc/sys/{}", name.replace('.', "/")), value)
                .map_err(|error| io::Error::other(format!("{name}={value}: {error}")))?;
        }
        Ok(())
    })
}
