//! Starts the encryption process (`wireguard/process.rs`), a WireGuard in user space, and sends requests to
//! it.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result};
use wharf_files::if_exists;

use super::{EncryptionOptions, create_directory, failed};
use crate::error::format_error;
use crate::host::subprocess::{send_request, start};
use crate::network::NetworkError;
use crate::network::wireguard::{Key, Request, SOCKET};

/// Client for the encryption process, which is used if the kernel has no WireGuard or if relays are involved.
#[derive(Debug)]
pub(super) struct ProcessClient<'a>(pub(super) &'a EncryptionOptions);

impl ProcessClient<'_> {
    /// Sends a request to the process if it is running. Returns the node's public key.
    pub(super) async fn send_if_running(&self, request: &Request) -> Option<Key> {
        self.send(request).await.ok()
    }

    /// Starts the process and sends a request to it. Returns the node's public key.
    ///
    /// # Errors
    /// If the process cannot be started or cannot create its device.
    pub(super) async fn start_and_send(
        &self,
        node_address: Ipv4Addr,
        request: &Request,
    ) -> Result<Key, NetworkError> {
        self.start_process(node_address).await.map_err(|error| failed(format_error(&error)))?;
        self.send(request).await.map_err(|error| failed(error.to_string()))
    }

    async fn send(&self, request: &Request) -> io::Result<Key> {
        send_request(&self.0.directory.join(SOCKET), request).await
    }

    /// Starts the process and waits until it accepts requests, or returns the reason why it cannot be
    /// started.
    async fn start_process(&self, node_address: Ipv4Addr) -> Result<()> {
        let EncryptionOptions { program, directory, tunnel_address, .. } = self.0;
        create_empty_directory(directory).with_context(|| format!("{}", directory.display()))?;
        let node_address = node_address.to_string();
        let tunnel_address = tunnel_address.to_string();
        let args =
            [OsStr::new("encrypt"), directory.as_os_str(), node_address.as_ref(), tunnel_address.as_ref()];
        // Dropping the handle does not end the process, which has to outlive the agent.
        start(program.as_deref(), args).await.map(drop)
    }
}

/// Creates an empty directory. Files of a previous process, such as its socket, are deleted.
fn create_empty_directory(directory: &Path) -> io::Result<()> {
    if_exists(fs::remove_dir_all(directory))?;
    create_directory(directory)
}
