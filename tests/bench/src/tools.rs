//! Finds the peers, their clients and the files of images, which one script installs in the directory
//! `target`.

use anyhow::{Result, ensure};
use std::path::{Path, PathBuf};

// Each of these is a path below `target`.
pub const CADDY: &str = "peers/usr/bin/caddy";
pub const CURRENT_DOCKERD: &str = "current-dockerd/complete";
pub const DOCKER: &str = "docker-clients/bin/docker";
pub const DOCKER_PYTHON: &str = "docker-clients/python/bin/python";
pub const DOCKER_REGISTRY: &str = "peers/usr/bin/docker-registry";
pub const ETCD: &str = "peers/usr/bin/etcd";
pub const HAPROXY: &str = "peers/usr/sbin/haproxy";
pub const NEWEST_CLIENTS: &str = "newest-docker-clients/complete";
pub const NGINX: &str = "peers/usr/sbin/nginx";
pub const NOMAD: &str = "nomad/bin/nomad";
pub const WRK: &str = "peers/usr/bin/wrk";

/// Returns the path of a file or directory below `target`, which may be missing.
pub fn locate(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target").join(name)
}

/// Returns the path of a file or directory below `target`, or says how to install it.
pub fn find(name: &str) -> Result<PathBuf> {
    let path = locate(name);
    ensure!(
        path.exists(),
        "this benchmark needs target/{name}; to install all peers and images, run: \
         sudo tools/scripts/install-peers"
    );
    Ok(path)
}
