//! Registry settings that can change while images are pulled: mirrors, the cache, and credentials.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use crate::distribution::docker_config;
use crate::formats::reference::{ImageName, ImageNameError};
use crate::registry::http::is_loopback;
use crate::registry::{Credentials, RegistryClient, RevokedServers};

/// Settings for registries (`HOST` or `HOST:PORT`).
#[derive(Debug, Clone, Default)]
pub struct RegistrySettings {
    /// Registries that are accessed over plain HTTP.
    pub plain_http: HashSet<String>,
    /// Registries that have moved to another machine in a failover, each with the address of that machine.
    pub addresses: HashMap<String, String>,
    /// Mirrors of each registry, which are tried before the registry itself.
    pub mirrors: HashMap<String, Vec<String>>,
    /// Host of the cluster's pull-through cache. It acts as the mirror of every registry that has no mirrors.
    pub cache: Option<String>,
    /// Credentials for each registry, which are used if the caller gives none.
    pub logins: HashMap<String, Credentials>,
    /// Path of Docker's configuration. Its credentials take precedence over `logins`.
    pub docker_config: Option<PathBuf>,
    /// Registry for unqualified image names; Docker Hub if absent.
    pub default: Option<String>,
    /// Servers that are refused, although the CA of the client certificate has signed theirs.
    pub revoked: Option<RevokedServers>,
}

impl RegistryClient {
    /// Replaces the settings.
    pub fn update_settings(&self, settings: RegistrySettings) {
        self.http.certificate.set_revoked(settings.revoked.clone());
        *self.http.settings.write() = settings;
    }

    /// Finds out how a registry is reached, which its first request would otherwise have to wait for. The
    /// connection stays open for that request.
    pub async fn find_route(&self, registry: &str) {
        self.http.base_url(registry).await;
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
            // The cache runs on another machine, where a loopback address would mean that machine.
            None if is_loopback(name.registry()) => Vec::new(),
            None => match &settings.cache {
                Some(cache) if cache != name.registry() => name.through_cache(cache).into_iter().collect(),
                // There is no cache, or the image belongs to the registry that is the cache.
                _ => Vec::new(),
            },
        };
        sources.push(name.clone());
        sources
    }

    /// Returns the stored credentials for a registry: those in Docker's configuration, or else those in
    /// `logins`.
    pub async fn stored_credentials(&self, registry: &str) -> Option<Credentials> {
        let (login, config_path) = {
            let settings = self.http.settings.read();
            // The clients for local users of a node's Docker socket must not use the cluster's logins.
            let login = if self.http.ignores_logins { None } else { settings.logins.get(registry) };
            (login.cloned(), settings.docker_config.clone())
        };
        let Some(config_path) = config_path else { return login };
        let registry = registry.to_owned();
        let lookup =
            tokio::task::spawn_blocking(move || docker_config::read_credentials(&config_path, &registry))
                .await;
        match lookup {
            Ok(Ok(from_docker)) => from_docker.or(login),
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read registry credentials from Docker's configuration");
                login
            }
            Err(_) => login,
        }
    }
}
