//! Limits of builds: use of the node's network, and separate caches for users who do not trust each other.

use anyhow::{Result, anyhow, bail, ensure};
use wharf_image::Digest;

use super::BuildSpec;
use crate::dockerfile::RunNetwork;

/// Limits for the build of a user who is no admin of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// Builds share the results of steps and their cache mounts only with builds of the same scope.
    pub cache_scope: String,
    /// Set if an admin allows the user the node's network.
    pub host_network: bool,
}

impl BuildSpec {
    /// Checks that a command may use a network. The node's network leads to its local services, so a foreign
    /// Dockerfile must not be able to choose it.
    pub(super) fn check_network(&self, network: RunNetwork) -> Result<()> {
        if network != RunNetwork::Host {
            return Ok(());
        }
        let settings = &self.command_settings;
        if !settings.allow_host_network && settings.network != RunNetwork::Host {
            bail!(
                "--network=host is not allowed: if you trust the Dockerfile, build with --allow network.host \
                        (in a Compose file: entitlements: [network.host])"
            );
        }
        ensure!(
            self.may_use_host_network(),
            "you may not use the node's network; an admin can allow it: wharf permit add STACK host-network"
        );
        Ok(())
    }

    /// Returns whether the user of the build has the right to reach the node's local services.
    pub(super) fn may_use_host_network(&self) -> bool {
        self.limits.as_ref().is_none_or(|limits| limits.host_network)
    }

    /// Checks that commands do not get a higher priority than the programs of the node.
    pub(super) fn check_ulimits(&self) -> Result<()> {
        let mut names = self.command_settings.ulimits.keys().filter(|_| self.limits.is_some());
        match names
            .find(|name| ["rtprio", "nice"].iter().any(|kind| name.to_ascii_lowercase().ends_with(kind)))
        {
            Some(name) => {
                Err(anyhow!("only admins may set the limit {name} for a build: remove it from --ulimit"))
            }
            None => Ok(()),
        }
    }

    /// Returns the name under which this node stores the result of a step, or a cache mount. Whoever builds
    /// can store any result under any key, by importing a cache.
    pub(super) fn apply_cache_scope(&self, key: &Digest) -> Digest {
        match &self.limits {
            Some(limits) => Digest::of(format!("scope\0{key}\0{}", limits.cache_scope).as_bytes()),
            None => *key,
        }
    }
}
