//! Starts and stops the programs that connect the network namespace of a rootless agent to the machine's
//! network: `pasta` or `slirp4netns`.

use std::fs;
use std::io::Read;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, pipe2};

use crate::network::wireguard::WIREGUARD_PORT;

/// Network device that both programs create in the namespace.
const DEVICE: &str = "tap0";
/// Address for DNS queries from inside the namespace. They are forwarded to the machine's own name server.
pub(super) const NAME_SERVER: &str = "10.0.2.3";
/// File with the process id of the program. The name must not change, because the program may have been
/// started by an agent of an older version.
const PID_FILE: &str = "outlet.pid";

/// Program that connects a network namespace to the machine's network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uplink {
    /// The faster program, from the package `passt`. It also forwards ports that programs in the namespace
    /// itself listen on.
    Pasta,
    /// The older and slower program.
    Slirp4netns,
}

impl Uplink {
    /// Returns the name of the program.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Uplink::Pasta => "pasta",
            Uplink::Slirp4netns => "slirp4netns",
        }
    }

    /// Connects the network namespace of the process `pid`. The program keeps running when this process
    /// exits. Its own process id is stored in `directory`, so that [`stop`] finds it.
    ///
    /// With `pasta`, traffic from containers on other nodes arrives at the machine's WireGuard port, if this
    /// port is free. `slirp4netns` forwards no ports of the machine.
    pub(super) fn start(self, pid: i32, directory: &Path) -> Result<()> {
        let pid_file = directory.join(PID_FILE);
        match self {
            Uplink::Pasta => start_pasta(pid, &pid_file),
            Uplink::Slirp4netns => start_slirp4netns(pid, &pid_file),
        }
    }
}

/// Starts `pasta`, which moves to the background when it is ready. Containers cannot reach the machine's
/// 127.0.0.1. Processes in the namespace itself can, as with any agent.
fn start_pasta(pid: i32, pid_file: &Path) -> Result<()> {
    let device = format!("--ns-ifname={DEVICE}");
    let name_server = format!("--dns-forward={NAME_SERVER}");
    // This checks whether the port is free. Otherwise `pasta` would share it with the agent of another user
    // and receive that agent's packets.
    let udp_ports = match UdpSocket::bind((Ipv4Addr::UNSPECIFIED, WIREGUARD_PORT)) {
        Ok(_) => format!("--udp-ports={WIREGUARD_PORT}"),
        Err(error) => {
            tracing::warn!(
                port = WIREGUARD_PORT, %error,
                "containers on this node and on other nodes cannot reach each other: the port is in use"
            );
            "--udp-ports=none".to_owned()
        }
    };
    let output = Command::new("pasta")
        .args(["--config-net", "--quiet", "--ipv4-only", "--mtu=65520", &device, &name_server])
        // The same addresses as with `slirp4netns`.
        .args(["--address=10.0.2.100", "--netmask=24", "--gateway=10.0.2.2", "--no-map-gw"])
        .args(["--tcp-ports=auto", &udp_ports, "--tcp-ns=auto", "--udp-ns=none", "--pid"])
        .arg(pid_file)
        .arg(pid.to_string())
        .stdin(Stdio::null())
        .output()
        .context("cannot start pasta")?;
    if !output.status.success() {
        let messages = String::from_utf8_lossy(&output.stderr);
        // The last line has the reason, unless it is only about syslog.
        let last =
            messages.lines().rfind(|line| !line.contains("syslog")).unwrap_or("no reason given").trim();
        bail!("pasta cannot connect the agent's network: {last}");
    }
    Ok(())
}

/// Starts `slirp4netns`, which stays in the foreground and reports when it is ready.
fn start_slirp4netns(pid: i32, pid_file: &Path) -> Result<()> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe")?;
    let descriptor = writer.as_raw_fd();
    let mut command = Command::new("slirp4netns");
    command
        .args([
            "--configure",
            "--mtu=65520",
            "--disable-host-loopback",
            "--ready-fd",
            &descriptor.to_string(),
        ])
        .args([&pid.to_string(), DEVICE])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);
    // SAFETY: between fork and exec, this only calls fcntl, on a descriptor that stays open until the child
    // has started.
    unsafe {
        command.pre_exec(move || {
            let writer = std::os::fd::BorrowedFd::borrow_raw(descriptor);
            // Without the flag close-on-exec, `slirp4netns` inherits this end of the pipe.
            fcntl(writer, FcntlArg::F_SETFD(FdFlag::empty()))?;
            Ok(())
        });
    }
    let child = command.spawn().context("cannot start slirp4netns")?;
    drop(writer);
    let mut status = Vec::new();
    // The program closes its end of the pipe after writing to it.
    fs::File::from(reader).read_to_end(&mut status).context("cannot read from slirp4netns")?;
    ensure!(
        !status.is_empty(),
        "slirp4netns cannot connect the agent's network; run slirp4netns -c {pid} {DEVICE} to see the reason"
    );
    fs::write(pid_file, child.id().to_string())
        .with_context(|| format!("cannot write {}", pid_file.display()))
}

/// Returns whether the network namespace of a process is connected. The device exists only while the program
/// runs.
pub(super) fn is_connected(pid: i32) -> bool {
    let devices = fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
    devices.lines().any(|line| line.trim_start().starts_with(&format!("{DEVICE}:")))
}

/// Stops the program that connects this process's network, if it is running.
pub(super) fn stop(directory: &Path) -> Result<()> {
    let path = directory.join(PID_FILE);
    let Some(pid) = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<i32>().ok()) else {
        return Ok(());
    };
    // The process id may have been reused by another program, which must not be stopped.
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    if !["pasta", "passt", "slirp4netns"].iter().any(|program| name.starts_with(program)) {
        return Ok(());
    }
    match kill(Pid::from_raw(pid), Signal::SIGTERM) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot stop {} ({pid})", name.trim())),
    }
}
