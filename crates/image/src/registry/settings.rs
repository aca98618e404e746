//! Registry settings that can change while images are pulled: mirrors, the cache, and credentials.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use crate::distribution::docker_config;
use crate::formats::reference::{ImageName, ImageNameError};
use crate::registry::http::is_loopback;
use crate::registry::{Credentials, RegistryClient};

/// Settings for registries (`HOST` or `HOST:PORT`).
#[derive(Debug, Clone, Default)]
pub struct RegistrySettings {
    /// Registries that are accessed over plain HTTP.
    pub plain_http: HashSet<String>,
    /// Addresses of the registries that another machine serves after a failover.
    pub addresses: HashMap<String, String>,
    /// Mirrors of each registry, which are tried before the registry itself.
    pub mirrors: HashMap<String, Vec<String>>,
    /// Registry through which images of registries without mirrors are pulled first.
    pub cache: Option<String>,
    /// Default credentials of each registry.
    pub logins: HashMap<String, Credentials>,
    /// Path of Docker's configuration. Its credentials take precedence over `logins`.
    pub docker_config: Option<PathBuf>,
    /// Registry for unqualified image names; Docker Hub if absent.
    pub default: Option<String>,
}

impl RegistryClient {
    /// Replaces the settings.
    pub fn update_settings(&self, settings: RegistrySettings) {
        *self.http.settings.write() = settings;
    }

    /// Parses an image name. If it contains no registry, uses the default one.
    pub fn parse_name(&self, text: &str) -> Result<ImageName, ImageNameError> {
        match &self.http.settings.read().default {
            Some(default) => ImageName::parse_with_default(text, default),
            None => text.parse(),
        }
    }

    /// Returns the given credentials, or the stored ones for the image's registry.
    pub async fn credentials_or_stored(
        &self,
        given: Option<&Credentials>,
        name: &ImageName,
    ) -> Option<Credentials> {
        match given {
            Some(given) => Some(given.clone()),
            None => self.stored_credentials(name.registry()).await,
        }
    }

    /// Returns the names under which an image is requested: in the registry's mirrors or the cache, then in
    /// the registry itself.
    pub(crate) fn list_sources(&self, name: &ImageName) -> Vec<ImageName> {
        let settings = self.http.settings.read();
        // Invalid host names are skipped.
        let mut sources: Vec<ImageName> = match settings.mirrors.get(name.registry()) {
            Some(mirrors) => mirrors.iter().filter_map(|host| name.in_registry(host).ok()).collect(),
            // The cache cannot be used, because a loopback address would lead it to its own machine.
            None if is_loopback(name.registry()) => Vec::new(),
            None => {
                let cache = settings.cache.iter().filter(|cache| *cache != name.registry());
                cache.filter_map(|host| name.through_cache(host).ok()).collect()
            }
        };
        sources.push(name.clone());
        sources
    }

    /// Returns the stored credentials for a registry.
    pub async fn stored_credentials(&self, registry: &str) -> Option<Credentials> {
        let (stored, file) = {
            let settings = self.http.settings.read();
            let login = if self.http.ignores_logins { None } else { settings.logins.get(registry) };
            (login.cloned(), settings.docker_config.clone())
        };
        let Some(file) = file else { return stored };
        let registry = registry.to_owned();
        let found =
            tokio::task::spawn_blocking(move || docker_config::read_credentials(&file, &registry)).await;
        match found {
            Ok(Ok(found)) => found.or(stored),
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read registry credentials from Docker's configuration");
                stored
            }
            Err(_) => stored,
        }
    }
}
