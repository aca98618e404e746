//! Resolves a tag to the digest that it has now.
//!
//! The cluster's cache remembers a tag for a while, and keeps answering while the registry fails. That suits
//! a pull, but it would hide an image that was just pushed. So the registry itself is asked first. The
//! mirrors that an admin has declared stand for the registry, and keep their precedence.

use std::pin::pin;
use std::time::Duration;

use reqwest::{Method, header};
use tokio::time::{sleep, timeout};

use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::registry::{Credentials, RegistryClient, RegistryError};

/// Time after which the cache is told to ask the registry too. Some machines reach it only through the cache.
const HEAD_START: Duration = Duration::from_secs(1);
/// Time after which a digest that the cache remembers is better than none. With tokens and a redirect, a tag
/// takes six answers. Some clients wait only 10 seconds in all.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(6);
/// Further time for the registry if the name server is slow.
const SLOW_LOOKUP_TIME: Duration = Duration::from_secs(10);
/// Longest wait for a digest that the cache remembers.
const CACHE_TIMEOUT: Duration = Duration::from_secs(3);

/// Digest that a tag refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedTag {
    /// Digest of the manifest or index.
    pub digest: Digest,
    /// Set if only the cache has answered, from its memory. The tag may have moved since.
    pub is_unconfirmed: bool,
    /// Set if the digest is unconfirmed because of the registry's rate limit.
    pub is_rate_limited: bool,
}

impl RegistryClient {
    /// Returns the digest that a name refers to now. If the registry fails, returns the digest that the
    /// cluster's cache remembers, marked as unconfirmed.
    pub async fn resolve_tag(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<ResolvedTag, RegistryError> {
        let confirm = |digest| ResolvedTag { digest, is_unconfirmed: false, is_rate_limited: false };
        let Some(cached) = self.find_name_in_cache(name) else {
            return self.resolve_with_mirrors(name, credentials).await.map(confirm);
        };
        let credentials = self.credentials_or_stored(credentials, name).await;
        let cache_credentials = self.stored_credentials(cached.registry()).await;
        let mut directly = Box::pin(self.resolve_without_mirrors(name, credentials.as_ref()));
        let ask_through_cache = || Box::pin(self.revalidate(&cached, cache_credentials.as_ref()));
        let ask_through_cache_later = async {
            sleep(HEAD_START).await;
            ask_through_cache().await
        };
        let mut failure = None;
        let ask_registry = async {
            let answer = tokio::select! {
                answer = &mut directly => answer,
                Some(digest) = ask_through_cache_later => Ok(digest),
            };
            match answer {
                Ok(_) | Err(RegistryError::NotFound { .. }) => Some(answer),
                // The cache may have a login, a certificate or a route that this machine lacks.
                Err(error) => {
                    failure = Some(error);
                    ask_through_cache().await.map(Ok)
                }
            }
        };
        let answer = {
            let mut ask_registry = pin!(ask_registry);
            match timeout(REGISTRY_TIMEOUT, &mut ask_registry).await {
                Err(_) if self.has_slow_name_server() => timeout(SLOW_LOOKUP_TIME, ask_registry).await,
                answer => answer,
            }
        };
        if let Ok(Some(answer)) = answer {
            return answer.map(confirm);
        }
        let remembered = Box::pin(self.ask_cache(&cached, cache_credentials.as_ref(), "max-stale"));
        let is_rate_limited = matches!(failure, Some(RegistryError::RateLimited { .. }));
        match (timeout(CACHE_TIMEOUT, remembered).await, failure) {
            (Ok(Some(digest)), _) => Ok(ResolvedTag { digest, is_unconfirmed: true, is_rate_limited }),
            (_, Some(error)) => Err(error),
            (_, None) => directly.await.map(confirm),
        }
    }

    /// Returns the digest that a name refers to, also if only the cache remembers it. This suits a pull.
    pub async fn resolve_digest(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Digest, RegistryError> {
        Ok(Box::pin(self.resolve_tag(name, credentials)).await?.digest)
    }

    /// Returns whether the lookup of a host's name is slow now, or was so recently.
    #[must_use]
    pub fn has_slow_name_server(&self) -> bool {
        self.http.names.is_slow()
    }

    /// Makes the cache ask the registry about a tag. Returns `None` if either of them fails.
    pub(super) async fn revalidate(
        &self,
        cached: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Option<Digest> {
        self.ask_cache(cached, credentials, "no-cache").await
    }

    /// Asks the cache for the digest of a tag. `control` is the value of the header `Cache-Control`.
    async fn ask_cache(
        &self,
        cached: &ImageName,
        credentials: Option<&Credentials>,
        control: &str,
    ) -> Option<Digest> {
        let mut spec = self.manifest_request(Method::HEAD, cached, &cached.manifest_reference()).await;
        spec.headers.push((header::CACHE_CONTROL, control.to_owned()));
        let response = self.http.send(cached, credentials, &spec).await.ok()?;
        response.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok()
    }
}
