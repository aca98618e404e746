//! Lookups of digests, manifests and tags that also use a registry's mirrors and the cluster's pull-through
//! cache, because the registry itself may be unreachable from this machine.
//!
//! Most lookups ask the mirrors first (`ask_mirrors_first`), as a pull does. `probe_digest` and `probe_tags`
//! need current answers without using up a registry's rate limit for pulls, so they ask the registry first
//! (`ask_registry_first`). `tags` resolves the tags of deployments.

use std::time::Duration;

use tokio::time::timeout;

use crate::formats::digest::Digest;
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::registry::http::SHORT_REQUESTED_DELAY;
use crate::registry::{Credentials, FetchedManifest, ImageVariant, RegistryClient, RegistryError};

/// Timeout for resolving a tag in a mirror. It is short, because a caller is waiting and the registry itself
/// can also resolve the tag.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout for answers that a mirror may have to download first.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Place at which an image is requested: a mirror, the cache, or the registry itself.
#[derive(Debug, Clone)]
pub struct PullSource {
    /// Name of the image there.
    pub name: ImageName,
    /// Credentials for this place.
    pub credentials: Option<Credentials>,
}

impl RegistryClient {
    /// Returns the digest that a name refers to in the first mirror that answers, or else in the registry.
    pub(super) async fn resolve_with_mirrors(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Digest, RegistryError> {
        let resolve = |source: PullSource| async move {
            self.resolve_without_mirrors(&source.name, source.credentials.as_ref()).await
        };
        self.ask_mirrors_first(name, credentials, RESOLVE_TIMEOUT, resolve).await
    }

    /// Downloads the manifest or index that a name refers to now. Returns it with the place that has its
    /// blobs.
    pub async fn find_manifest(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<(FetchedManifest, PullSource), RegistryError> {
        let fetch = |source: PullSource| async move {
            Ok((self.fetch_manifest(&source.name, source.credentials.as_ref()).await?, source))
        };
        self.ask_mirrors_first(name, credentials, DOWNLOAD_TIMEOUT, fetch).await
    }

    /// Lists the tags that can be pulled from a name's repository.
    pub async fn find_tags(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<String>, RegistryError> {
        self.ask_mirrors_first(name, credentials, DOWNLOAD_TIMEOUT, |source| self.list_tags_at(name, source))
            .await
    }

    /// Lists the tags of the image `name` at one source: its own registry, a mirror or the cache.
    async fn list_tags_at(&self, name: &ImageName, source: PullSource) -> Result<Vec<String>, RegistryError> {
        let tags = self.list_tags(&source.name, source.credentials.as_ref()).await?;
        // A mirror that lacks the repository reports no tags, and so does the cache, which stores images by
        // digest. That says nothing about the registry, so it becomes an error, and the next source is asked.
        if tags.is_empty() && source.name.registry() != name.registry() {
            let registry = source.name.registry().to_owned();
            return Err(RegistryError::Protocol {
                registry,
                what: "it has no tags of the repository".to_owned(),
            });
        }
        Ok(tags)
    }

    /// Returns the digest that a name refers to now, without a request that counts as a pull. The registry
    /// itself is asked first, because a cache would download the manifest.
    pub async fn probe_digest(&self, name: &ImageName) -> Result<Digest, RegistryError> {
        let probe = |source: PullSource| async move {
            let credentials = source.credentials.as_ref();
            // What the cache remembers may be older than the image that runs, so it must ask the registry.
            let digest = if source.name.upstream().is_some() {
                self.revalidate(&source.name, credentials).await
            } else {
                self.resolve_within(&source.name, credentials, SHORT_REQUESTED_DELAY).await?
            };
            digest.ok_or_else(|| RegistryError::Protocol {
                registry: source.name.registry().to_owned(),
                what: "it names no digest in its answer to a HEAD request".to_owned(),
            })
        };
        self.ask_registry_first(name, DOWNLOAD_TIMEOUT, probe).await
    }

    /// Lists the tags of a name's repository. The registry itself is asked first, because a mirror may only
    /// have old ones.
    pub async fn probe_tags(&self, name: &ImageName) -> Result<Vec<String>, RegistryError> {
        // There is no overall time limit, because a list can have hundreds of pages. Each request has its own
        // timeout.
        self.ask_registry_first(name, Duration::MAX, |source| self.list_tags_at(name, source)).await
    }

    /// Describes the image that a platform would run, or returns `None` if there is none. This counts towards
    /// the registry's rate limit for pulls. The name should have a digest, because mirrors are asked first,
    /// and a mirror may resolve a tag to an outdated image.
    pub async fn probe_variant(
        &self,
        name: &ImageName,
        platform: &Platform,
    ) -> Result<Option<ImageVariant>, RegistryError> {
        // Without explicit credentials, the client uses those that are stored for the registry.
        let (top, source) = self.find_manifest(name, /* credentials */ None).await?;
        self.describe_variant(&source, top, platform).await
    }

    /// Returns the answer of the registry itself. Mirrors are only asked if it is unreachable, limits
    /// the rate, or has not answered in `time_limit`.
    async fn ask_registry_first<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        name: &ImageName,
        time_limit: Duration,
        ask: impl Fn(PullSource) -> F,
    ) -> Result<T, RegistryError> {
        let mirrors = self.list_mirrors(name);
        let credentials = self.stored_credentials(name.registry()).await;
        // Without mirrors there is no alternative, so giving up early would gain nothing.
        let limit = if mirrors.is_empty() { Duration::MAX } else { time_limit };
        let error = match timeout(limit, ask(PullSource { name: name.clone(), credentials })).await {
            Ok(Err(error)) if error.is_transient() => error,
            Ok(answer) => return answer,
            Err(_) => {
                let registry = name.registry().to_owned();
                let cause = "it does not respond in time".to_owned();
                RegistryError::Unreachable { registry, attempts: 1, cause }
            }
        };
        for mirror in mirrors {
            let credentials = self.stored_credentials(mirror.registry()).await;
            if let Ok(Ok(answer)) = timeout(time_limit, ask(PullSource { name: mirror, credentials })).await {
                return Ok(answer);
            }
        }
        // No mirror has answered either, so the registry's error is reported.
        Err(error)
    }

    /// Returns the first answer of a mirror within `mirror_timeout`, or else the answer of the registry
    /// itself. `credentials` are only for the registry itself.
    async fn ask_mirrors_first<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        mirror_timeout: Duration,
        ask: impl Fn(PullSource) -> F,
    ) -> Result<T, RegistryError> {
        let mut mirror_error = None;
        for mirror in self.list_mirrors(name) {
            let credentials = self.stored_credentials(mirror.registry()).await;
            match timeout(mirror_timeout, ask(PullSource { name: mirror, credentials })).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => mirror_error = Some(error),
                Err(_) => {}
            }
        }
        let credentials = self.credentials_or_stored(credentials, name).await;
        ask(PullSource { name: name.clone(), credentials })
            .await
            .map_err(|error| error.or_limit_of(mirror_error))
    }

    /// Returns the name of an image in the cluster's cache, if its tag is requested there.
    pub(super) fn find_name_in_cache(&self, name: &ImageName) -> Option<ImageName> {
        let has_mirrors = self.http.settings.read().mirrors.contains_key(name.registry());
        if has_mirrors || name.digest().is_some() { None } else { self.list_mirrors(name).pop() }
    }

    /// Returns the names of an image in its registry's mirrors, or in the cache.
    fn list_mirrors(&self, name: &ImageName) -> Vec<ImageName> {
        let mut sources = self.list_sources(name);
        sources.retain(|source| source.registry() != name.registry());
        sources
    }
}
