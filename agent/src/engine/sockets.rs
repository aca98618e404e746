//! Opens the sockets of the Docker Engine API. They are kept in systemd's file descriptor store while the
//! agent restarts: clients wait, and containers that have mounted a socket can continue to use it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::os::unix::net::{UnixListener as BlockingListener, UnixStream};
use std::path::{Path, PathBuf};

use nix::unistd::Group;
use sd_notify::NotifyState;
use tokio::net::UnixListener;
use wharf_engine::bind_socket;

use super::cluster_socket;
use crate::settings::Settings;

/// Members of this group may use the socket of the node, and so have root privileges on the node.
const SOCKET_GROUP: &str = "wharf";
/// Names of the sockets among the file descriptors that systemd stores.
const NODE_FD_NAME: &str = "docker";
const CLUSTER_FD_NAME: &str = "docker-cluster";

/// Open sockets. One that cannot be opened is absent, because the node works without it.
pub(crate) struct Sockets {
    /// Socket of the API for the containers of this node, with its path.
    pub(super) node: Option<(PathBuf, UnixListener)>,
    /// Socket of the API for the whole cluster, which controllers serve. Containers that were created with
    /// that API can mount it.
    pub(super) cluster: Option<UnixListener>,
}

impl Sockets {
    /// Opens the sockets. `run_dir` is the agent's run directory, which must exist.
    pub(crate) fn open(settings: &Settings, run_dir: &Path, is_rootless: bool) -> Self {
        let mut stored = StoredSockets::receive();
        let mut open = |name: &'static str, path: &Path, group: Option<u32>| {
            let opened = stored.open(name, path, group);
            opened
                .inspect_err(|error| {
                    tracing::error!(
                        socket = %path.display(), %error,
                        "cannot serve the Docker Engine API; choose another path with --docker-socket"
                    );
                })
                .ok()
        };
        let node = settings.docker_socket.as_ref().and_then(|path| {
            // Containers mount the socket by this path.
            let path = std::path::absolute(path).ok()?;
            // A rootless agent's socket is only for its own user.
            let group = if is_rootless { None } else { find_group() };
            if let Err(error) = prepare_directory(&path, run_dir, group) {
                tracing::warn!(socket = %path.display(), %error, "cannot prepare the directory of Docker's socket");
            }
            let listener = open(NODE_FD_NAME, &path, group)?;
            Some((path, listener))
        });
        // Only containers use the other socket, so no group of the node gets access to it.
        Sockets { node, cluster: open(CLUSTER_FD_NAME, &cluster_socket(run_dir), /* group */ None) }
    }
}

/// Returns the id of the group that may use the socket, if it exists.
fn find_group() -> Option<u32> {
    Some(Group::from_name(SOCKET_GROUP).ok().flatten()?.gid.as_raw())
}

/// Makes the directory of a socket accessible:
///
/// * A directory other than the run directory is created if it is missing.
/// * The run directory is usually private to its owner. It then gets the mode 0710, so that members of
///   `group` can open the socket, but cannot list the directory.
fn prepare_directory(socket: &Path, run_dir: &Path, group: Option<u32>) -> io::Result<()> {
    let Some(directory) = socket.parent() else { return Ok(()) };
    if directory.canonicalize().ok().as_deref() != Some(run_dir) {
        return DirBuilder::new().recursive(true).mode(0o755).create(directory);
    }
    // If containers run in a user namespace, the directory already belongs to the group of their root user,
    // which needs access to it. It is then left unchanged.
    let is_private = fs::metadata(directory)?.permissions().mode() & 0o077 == 0;
    if is_private && let Some(group) = group {
        chown(directory, None, Some(group))?;
        fs::set_permissions(directory, Permissions::from_mode(0o710))?;
    }
    Ok(())
}

/// Sockets that systemd has kept since the previous agent stopped.
struct StoredSockets(BTreeMap<String, BlockingListener>);

impl StoredSockets {
    /// Receives the sockets from systemd. Called once, because each descriptor has a single owner.
    fn receive() -> Self {
        let descriptors = match sd_notify::listen_fds_with_names() {
            Ok(descriptors) => descriptors,
            Err(error) => {
                tracing::warn!(%error, "cannot receive sockets from systemd");
                return StoredSockets(BTreeMap::new());
            }
        };
        let own = |(descriptor, name): (RawFd, String)| {
            // SAFETY: systemd passes these descriptors to this process, and nothing else in it uses them.
            let descriptor = unsafe { OwnedFd::from_raw_fd(descriptor) };
            (name, BlockingListener::from(descriptor))
        };
        StoredSockets(descriptors.map(own).collect())
    }

    /// Returns the stored socket if clients still reach it at `path`. Otherwise, creates it and lets systemd
    /// store it.
    fn open(&mut self, name: &'static str, path: &Path, group: Option<u32>) -> io::Result<UnixListener> {
        if let Some(listener) = self.0.remove(name) {
            if is_reachable(&listener, path) {
                listener.set_nonblocking(true)?;
                return UnixListener::from_std(listener);
            }
            // Otherwise, systemd would keep the old socket beside the new one, under the same name.
            sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)])?;
        }
        let listener = bind_socket(path, group)?;
        // Does nothing if the agent was not started by systemd.
        let stored = sd_notify::notify_with_fds(
            &[NotifyState::FdStore, NotifyState::FdName(name)],
            &[listener.as_fd()],
        );
        if let Err(error) = stored {
            tracing::debug!(%error, "systemd does not keep a socket");
        }
        Ok(listener)
    }
}

/// Returns whether a client that connects to `path` reaches this listener.
fn is_reachable(listener: &BlockingListener, path: &Path) -> bool {
    // `bind_socket` binds `docker.sock.new` and then renames it to `docker.sock`. The listener still reports
    // the first name, so the extension is removed for the comparison.
    let address = listener.local_addr().ok();
    let created_at = address.as_ref().and_then(|address| address.as_pathname());
    created_at.is_some_and(|name| name.with_extension("") == path) && UnixStream::connect(path).is_ok()
}
