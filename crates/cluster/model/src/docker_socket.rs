//! Paths of Docker's sockets in bind mounts. Containers that mount the socket of a Docker daemon get an
//! endpoint of the Docker Engine API that Wharf serves.

use std::path::{Component, Path, PathBuf};

/// Source of a bind mount that gives a container the endpoint of the cluster. Each node replaces it by a
/// socket of its agent.
pub const CLUSTER_SOCKET: &str = "/run/wharf/cluster.sock";

/// Name and value of the label with which an admin chooses the nodes for containers that mount
/// [`CLUSTER_SOCKET`].
pub const SOCKET_NODE_LABEL: (&str, &str) = ("wharf.cluster-socket", "allow");

/// Path at which programs look for the socket of a Docker daemon.
const DOCKER_SOCKET: &str = "/run/docker.sock";

/// Returns whether the source of a bind mount is [`CLUSTER_SOCKET`], however it is written. Controllers call
/// this function to refuse the mount to users of a node's socket, and agents to insert their own socket. So
/// no spelling passes the check of a controller and still gets the socket from an agent.
///
/// For a directory that contains the socket, such as `/run`, this returns `false`: monitoring programs mount
/// `/` or `/run`. Such a mount gives the users of a node's socket nothing new, because they have the rights
/// of root on the node.
#[must_use]
pub fn is_cluster_socket(source: &Path) -> bool {
    is_same_path(source, CLUSTER_SOCKET)
}

/// Returns whether the source of a bind mount is the socket of a Docker daemon, `/var/run/docker.sock`.
#[must_use]
pub fn is_docker_socket(source: &Path) -> bool {
    is_same_path(source, DOCKER_SOCKET)
}

/// Returns whether `source` is another spelling of `expected`, an absolute path without links. Only the text
/// is examined, not the file system.
fn is_same_path(source: &Path, expected: &str) -> bool {
    let mut path = PathBuf::from("/");
    for component in source.components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => {
                path.pop();
            }
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    // `/var/run` is a link to `/run`.
    let path = match path.strip_prefix("/var/run") {
        Ok(rest) => Path::new("/run").join(rest),
        Err(_) => path,
    };
    source.is_absolute() && path == Path::new(expected)
}
