//! Cache of the public keys (JWKS) with which OpenID Connect providers sign identity tokens.
//!
//! A token that no cached key verifies causes a new fetch, because the provider may have rotated its keys.
//! Anybody can send such tokens, so fetches are rate-limited: one at a time, with a pause in between, and all
//! logins that were waiting share the result.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use wharf_identity::oidc::{IdToken, KeySet, ProviderClient, ProviderError};
use wharf_model::Provider;

/// Longest use of fetched keys. A key that the provider has withdrawn is refused after this time.
const MAX_AGE: Duration = Duration::from_secs(10 * 60);
/// Shortest time between the starts of two fetches from a provider.
const FETCH_INTERVAL: Duration = Duration::from_secs(2);

/// Keys of all providers, by their names.
#[derive(Default)]
pub(crate) struct ProviderKeys(Mutex<BTreeMap<String, Arc<KeyCache>>>);

/// Keys of one provider.
#[derive(Default)]
struct KeyCache {
    issuer: String,
    ca_pem: String,
    /// Latest keys, and the start of their fetch. Logins with known keys do not wait for a fetch.
    keys: Mutex<Option<(Instant, Arc<KeySet>)>>,
    /// Locked during a fetch.
    fetches: tokio::sync::Mutex<Fetches>,
}

#[derive(Default)]
struct Fetches {
    /// Earliest start of the next fetch. A cancelled fetch counts, too.
    next: Option<Instant>,
    /// Start and result of the last finished fetch.
    last: Option<(Instant, Result<Arc<KeySet>, ProviderError>)>,
}

impl ProviderKeys {
    /// Checks that a provider has signed a token. If no known key fits, it fetches the keys once.
    pub(super) async fn check_signature(
        &self,
        name: &str,
        provider: &Provider,
        token: &IdToken,
    ) -> Result<(), Status> {
        let cache = self.find_cache(name, provider);
        let known = cache.keys.lock().clone();
        if known.is_some_and(|(fetched, keys)| fetched.elapsed() < MAX_AGE && keys.verifies(token)) {
            return Ok(());
        }
        // The status is not `unavailable`, because the controller that forwards the call would then repeat
        // it.
        let keys = cache.fetch_keys().await.map_err(|cause| {
            Status::failed_precondition(format!("the leader cannot get the keys of provider {name}: {cause}"))
        })?;
        if keys.verifies(token) {
            return Ok(());
        }
        Err(Status::unauthenticated(format!("no key of provider {name} has signed the identity token")))
    }

    /// Returns the cache of a provider. It is replaced by an empty one if the provider's issuer or CA has
    /// changed.
    fn find_cache(&self, name: &str, provider: &Provider) -> Arc<KeyCache> {
        let mut caches = self.0.lock();
        let cache = caches.entry(name.to_owned()).or_default();
        if cache.issuer != provider.issuer || cache.ca_pem != provider.ca_pem {
            *cache = Arc::new(KeyCache {
                issuer: provider.issuer.clone(),
                ca_pem: provider.ca_pem.clone(),
                ..KeyCache::default()
            });
        }
        cache.clone()
    }
}

impl KeyCache {
    /// Returns the result of a fetch that starts after this call.
    async fn fetch_keys(&self) -> Result<Arc<KeySet>, ProviderError> {
        let called = Instant::now();
        let mut fetches = self.fetches.lock().await;
        // While this call waited for the lock, another call may have made a fetch that is new enough.
        if let Some((_, result)) = fetches.last.as_ref().filter(|(started, _)| *started >= called) {
            return result.clone();
        }
        sleep_until(fetches.next.unwrap_or(called)).await;
        let started = Instant::now();
        fetches.next = Some(started + FETCH_INTERVAL);
        let result =
            ProviderClient::new(&self.issuer, &self.ca_pem)?.fetch_keys(&self.issuer).await.map(Arc::new);
        if let Ok(keys) = &result {
            *self.keys.lock() = Some((started, keys.clone()));
        }
        fetches.last = Some((started, result.clone()));
        result
    }
}
