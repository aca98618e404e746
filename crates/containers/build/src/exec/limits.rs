//! Limits for the builds of non-admin users: access to images and to the node's network, process priorities,
//! and separate caches for users who do not trust each other.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use wharf_image::registry::is_loopback;
use wharf_image::{Digest, ImageName};

use super::BuildSpec;
use crate::dockerfile::RunNetwork;

/// Limits for the build of a non-admin user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// Builds share the results of steps and their cache mounts only with builds of the same scope.
    pub cache_scope: String,
    /// Set if an admin has permitted the user to use the node's network.
    pub host_network: bool,
    /// Registries at a loopback address that an admin has configured.
    pub local_registries: Vec<String>,
    /// True if the user may read the images of `REGISTRY/REPOSITORY`. A key may end with a star.
    pub image_reads: BTreeMap<String, bool>,
}

impl UserLimits {
    /// Returns whether the user may read an image. The exact name decides, or else the longest key that
    /// matches.
    fn may_read(&self, name: &ImageName) -> bool {
        let (host, repository) = (name.registry(), name.repository());
        // `shop-*` is for names such as `shop-web`, and not for those of the stack `shop-eu`, such as
        // `shop-eu/web`.
        let shortest = repository.find('/').map_or(0, |slash| slash + 1);
        let prefixes = (shortest..=repository.len()).rev().filter_map(|end| repository.get(..end));
        let mut keys = std::iter::once(format!("{host}/{repository}"))
            .chain(prefixes.map(|prefix| format!("{host}/{prefix}*")));
        keys.find_map(|key| self.image_reads.get(&key).copied()).unwrap_or(true)
    }
}

impl BuildSpec {
    /// Checks that the build may read an image or a cache, even one that the node has already.
    pub(super) fn check_image_read(&self, name: &ImageName) -> Result<()> {
        let repository = name.repository();
        ensure!(
            self.limits.as_ref().is_none_or(|limits| limits.may_read(name)),
            "you may not use the image {repository}: that needs the role operate in the stack that its name \
             begins with; an admin can allow it: wharf permit add STACK pull:{repository}"
        );
        Ok(())
    }

    /// Checks that a command may use a network. Only the host network is restricted, because it gives access
    /// to the node's local services. A Dockerfile alone cannot request it. It needs both of these:
    ///
    /// * the user has asked for it, with `--allow network.host` or with `--network host` for the whole build;
    /// * the user is an admin, or has the permission for it.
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

    /// Checks that the build may call the registry of an image. Loopback addresses need no TLS, so any local
    /// service of the node would get the request.
    pub(super) fn check_registry(&self, name: &ImageName) -> Result<()> {
        let host = name.registry();
        let is_configured = |limits: &UserLimits| limits.local_registries.iter().any(|known| known == host);
        ensure!(
            !is_loopback(host)
                || self.may_use_host_network()
                || self.limits.as_ref().is_some_and(is_configured),
            "the registry {host} is on the node itself; an admin can configure it with wharf registry set, or \
             allow it: wharf permit add STACK host-network"
        );
        Ok(())
    }

    /// Checks that the commands of a non-admin user cannot get a higher scheduling priority than the
    /// processes of the node. The limits `rtprio` and `nice` would allow that.
    pub(super) fn check_ulimits(&self) -> Result<()> {
        if self.limits.is_none() {
            return Ok(());
        }
        for name in self.command_settings.ulimits.keys() {
            let lowercase_name = name.to_ascii_lowercase();
            if lowercase_name.ends_with("rtprio") || lowercase_name.ends_with("nice") {
                bail!("only admins may set the limit {name} for a build: remove it from --ulimit");
            }
        }
        Ok(())
    }

    /// Returns the file with the keys of SSH servers, given that of admins. A build can map any name to its
    /// own server, so a key counts only for the builds that also share its cache.
    pub(super) fn choose_known_hosts(&self, of_admins: &std::path::Path) -> std::path::PathBuf {
        match &self.limits {
            Some(limits) => of_admins.with_extension(Digest::of(limits.cache_scope.as_bytes()).hex()),
            None => of_admins.to_owned(),
        }
    }

    /// Returns the key under which this node stores the result of a step, or a cache mount. For non-admin
    /// users, the key includes their scope. By importing a cache, a user can store any result under any key.
    /// So without the scope, one user could poison the cache of others.
    pub(super) fn apply_cache_scope(&self, key: &Digest) -> Digest {
        match &self.limits {
            Some(limits) => Digest::of(format!("scope\0{key}\0{}", limits.cache_scope).as_bytes()),
            None => *key,
        }
    }
}
