//! Registry settings of the cluster, for commands that access registries from this machine: the default
//! registry for unqualified image names, mirrors, and registries without TLS.
//!
//! A user can also choose a registry for a context, the stored connection to a cluster. Images without a
//! registry in their names are pushed there.

use crate::{
    client::{Client, into_registries, list_request},
    failure::{Failure, Result},
};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};
use wharf_client::images::{PreferredRegistry, Reason, Resolver, Unresolved, find_default_registry};
use wharf_image::RegistrySettings;
use wharf_model::{PROBED_REPOSITORY, qualify_image_name};
use wharf_proto::v1::{Kind, Registry};

/// Checks that the cluster can reach a registry or its mirror, by asking for an image that need not exist. A
/// denied request also proves that the registry is reachable, so it is a success.
pub async fn check_registry(client: &Client, host: &str) -> std::result::Result<(), Unresolved> {
    match client.has_image(&format!("{host}/{PROBED_REPOSITORY}")).await {
        Err(cause) if cause.reason != Reason::Denied => Err(cause),
        _ => Ok(()),
    }
}

/// Registries that are configured in the cluster, by host.
#[derive(Clone, Debug, Default)]
pub struct Registries(BTreeMap<String, Registry>);

impl From<Vec<Registry>> for Registries {
    fn from(listed: Vec<Registry>) -> Self {
        Registries(listed.into_iter().map(|registry| (registry.host.clone(), registry)).collect())
    }
}

impl Registries {
    /// Fetches the registries from the cluster.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn fetch(client: &Client) -> Result<Self> {
        Ok(into_registries(client.get(&list_request(Kind::Registry)).await?).into())
    }

    /// Returns the settings of all registries.
    pub fn list(&self) -> impl Iterator<Item = &Registry> + Clone {
        self.0.values()
    }

    /// Returns the registry for image names without a registry.
    pub fn default_registry(&self) -> &str {
        find_default_registry(self.0.values())
    }

    /// Adds the default registry to an image name without a registry, unless the default is Docker Hub.
    pub fn qualify_image<'a>(&self, image: &'a str) -> Cow<'a, str> {
        qualify_image_name(image, self.default_registry())
    }

    /// Returns the name of an image in the context's registry. Returns `None` if the image name has a
    /// registry, or if the context has no registry other than the default one.
    pub fn qualify_with_context_registry(&self, client: &Client, image: &str) -> Option<String> {
        let host = client.registry.as_deref()?;
        let default_registry = self.default_registry();
        PreferredRegistry { host, default_registry, built: BTreeSet::new() }.format_full_image_name(image)
    }

    /// Returns the failure for a registry that does not say whether it has an image.
    pub fn describe_failed_check(&self, image: &str, registry: &str, cause: &Unresolved) -> Failure {
        Failure::failed(format!(
            "cannot check whether {image} is in the registry {registry}: {cause}; try again, or write the image with its \
             registry: {registry}/{image} or {}/{image}",
            self.default_registry()
        ))
    }

    /// Returns whether the cluster is logged in to a registry.
    pub fn has_login(&self, host: &str) -> bool {
        self.0.get(host).is_some_and(|registry| !registry.user.is_empty())
    }

    /// Returns the settings for a registry client.
    pub fn settings(&self) -> RegistrySettings {
        let without_tls = self.0.values().filter(|registry| registry.plain_http);
        let with_mirrors = self.0.values().filter(|registry| !registry.mirrors.is_empty());
        let replicated = self.0.values().filter(|registry| !registry.primary.is_empty());
        RegistrySettings {
            // After a failover, the primary replica of a registry has another address than the registry's
            // name.
            addresses: replicated.map(|registry| (registry.host.clone(), registry.primary.clone())).collect(),
            plain_http: without_tls.map(|registry| registry.host.clone()).collect(),
            mirrors: with_mirrors.map(|registry| (registry.host.clone(), registry.mirrors.clone())).collect(),
            cache: self.0.values().find(|registry| registry.cache).map(|registry| registry.host.clone()),
            default: Some(self.default_registry().to_owned()),
            ..RegistrySettings::default()
        }
    }
}
