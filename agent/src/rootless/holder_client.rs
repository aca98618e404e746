//! Client for the holder, the process that keeps the namespaces of a rootless agent ([`super::holder`]).
//! Requests and responses are lines of JSON on a socket that exists as long as the holder runs. Their names
//! must not change, because a holder of an earlier version may still run.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use serde::{Deserialize, Serialize};
use wharf_model::AddressRange;

use super::holder::AGENT_CGROUP;
use super::host::find_cgroup;
use crate::host::subprocess::send_request;
use crate::network::forward::{PortForward, SourceLimit};

/// Name of the socket in the holder's directory.
pub(super) const SOCKET: &str = "holder.sock";

/// Request to the holder.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// List the forwarded ports.
    #[serde(rename = "Forwards")]
    ListForwards,
    /// Forward a port for everybody. Succeeds if it is forwarded already.
    #[serde(rename = "Open")]
    AddForward(PortForward),
    /// Forward a port for these addresses only. A holder of an earlier version does not answer.
    AddLimitedForward(PortForward, Vec<AddressRange>),
    /// Stop forwarding a port. Succeeds if it isn't forwarded.
    #[serde(rename = "Close")]
    RemoveForward(PortForward),
    /// Makes the holder exit.
    #[serde(rename = "End")]
    Stop,
}

/// Response of the holder.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    /// The request has succeeded.
    Done,
    /// The forwarded ports.
    Forwards(BTreeSet<PortForward>),
    /// Error number from the kernel.
    #[serde(rename = "Refused")]
    Failed(i32),
}

/// Client for the process that holds an agent's namespaces.
#[derive(Debug, Clone)]
pub(super) struct HolderClient {
    directory: PathBuf,
    pid: i32,
}

impl HolderClient {
    /// Connects to the holder with a socket in this directory, if it is running.
    pub(super) fn find(directory: &Path) -> Option<Self> {
        let stream = UnixStream::connect(directory.join(SOCKET)).ok()?;
        // The socket returns the credentials of the process that listens on it.
        let pid = getsockopt(&stream, PeerCredentials).ok()?.pid();
        Some(HolderClient { directory: directory.to_owned(), pid })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns whether the holder's network namespace differs from the namespace of this process.
    pub(super) fn has_own_network(&self) -> Result<bool> {
        let network_namespace = |process: &str| {
            let path = format!("/proc/{process}/ns/net");
            fs::metadata(&path).map(|file| file.ino()).with_context(|| format!("cannot read {path}"))
        };
        Ok(network_namespace(&self.pid.to_string())? != network_namespace("self")?)
    }

    /// Moves this process into the holder's cgroup, if that was created for the agent. Without root,
    /// processes can only be moved within a delegated part of the cgroup tree, which also contains the
    /// containers' cgroups.
    pub(super) fn join_cgroup(&self) -> Result<()> {
        let Some(group) = find_cgroup(&self.pid.to_string())?.filter(|path| path.ends_with(AGENT_CGROUP))
        else {
            return Ok(());
        };
        fs::write(group.join("cgroup.procs"), std::process::id().to_string()).with_context(|| {
            format!(
                "the agent cannot move from its cgroup to {}, next to those of this node's containers; start it from \
                 the same systemd unit or login session as the first time",
                group.display()
            )
        })
    }

    pub(super) async fn list_forwards(&self) -> io::Result<BTreeSet<PortForward>> {
        match self.request(&Request::ListForwards).await? {
            Response::Forwards(forwards) => Ok(forwards),
            Response::Done | Response::Failed(_) => {
                Err(io::Error::other("unexpected response of the holder of the agent's namespaces"))
            }
        }
    }

    /// Forwards a port, or changes its limit: the source addresses that may connect, or `None` for all. If
    /// the holder does not accept a limit, the port is closed, so that it is not left open to everybody.
    pub(super) async fn add_forward(&self, forward: PortForward, limit: SourceLimit) -> io::Result<()> {
        let Some(mut ranges) = limit else { return self.send(&Request::AddForward(forward)).await };
        // Leave out IPv6 ranges. The holder listens only on IPv4, and the size of a request is limited.
        ranges.retain(|range| range.first().is_ipv4());
        let Err(error) = self.send(&Request::AddLimitedForward(forward, ranges)).await else { return Ok(()) };
        self.remove_forward(forward).await?;
        Err(match error.raw_os_error() {
            Some(_) => error,
            // Without an error number, the holder has not answered. An older holder does that with a request
            // that it doesn't know.
            None => io::Error::new(
                io::ErrorKind::Unsupported,
                "the process `wharf-agent hold` is too old for x-wharf-allow: restart the machine",
            ),
        })
    }

    pub(super) async fn remove_forward(&self, forward: PortForward) -> io::Result<()> {
        self.send(&Request::RemoveForward(forward)).await
    }

    pub(super) async fn stop(&self) -> io::Result<()> {
        self.send(&Request::Stop).await
    }

    async fn send(&self, request: &Request) -> io::Result<()> {
        match self.request(request).await? {
            Response::Failed(code) => Err(io::Error::from_raw_os_error(code)),
            Response::Done | Response::Forwards(_) => Ok(()),
        }
    }

    async fn request(&self, request: &Request) -> io::Result<Response> {
        send_request(&self.directory.join(SOCKET), request).await
    }
}
