//! Detaches the process from its agent, and drops all privileges.

use std::{
    fs::File,
    io::Write,
    os::unix::fs::{OpenOptionsExt, chown, chroot},
    path::Path,
};

use anyhow::Context;
use nix::{
    sys::{
        prctl::set_no_new_privs,
        resource::{Resource, getrlimit, setrlimit},
    },
    unistd::{Gid, Uid, dup2_stderr, dup2_stdout, setgroups, setresgid, setresuid, setsid},
};

/// User and group id that no account has: systemd leaves this range unassigned.
const UNUSED_ID: u32 = 1_900_000_080;

/// Changes the root directory to `directory`, and switches to an unprivileged user. Then it prints `ready`,
/// for which the agent waits, and redirects its output to `errors.log`.
///
/// # Errors
/// If a step fails, usually because the process is not root.
pub fn confine(directory: &Path) -> anyhow::Result<()> {
    // In a session of its own, the process survives the agent.
    setsid().context("cannot create a session")?;
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)
        .context("cannot raise the limit for connections")?;
    let enter = || {
        chown(directory, Some(UNUSED_ID), Some(UNUSED_ID))
            .and_then(|()| chroot(directory))
            .and_then(|()| std::env::set_current_dir("/"))
    };
    enter().with_context(|| format!("cannot enter {}", directory.display()))?;
    let user = Uid::from_raw(UNUSED_ID);
    let group = Gid::from_raw(UNUSED_ID);
    let change_user = || {
        setgroups(&[])
            .and_then(|()| setresgid(group, group, group))
            .and_then(|()| setresuid(user, user, user))
    };
    change_user().and_then(|()| set_no_new_privs()).context("cannot give up the rights of root")?;
    // Only panics are written to this file. A failure to open it is ignored, because a full disk must not
    // keep the proxy from starting.
    let errors = File::options().append(true).create(true).mode(0o600).open("errors.log");
    writeln!(std::io::stdout(), "ready")?;
    if let Ok(errors) = errors {
        dup2_stdout(&errors).and_then(|()| dup2_stderr(&errors))?;
    }
    Ok(())
}
