//! Options that decide what a store keeps, such as `--immutable-tags`. They are recorded in the store, which
//! standbys copy, so they survive a failover.
//!
//! A primary uses its own option if it has one. Otherwise it inherits the recorded one, unless it has
//! recorded that itself: then the option was removed from its command line.

use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::{Pattern, Storage};

/// Kind of the records.
const SETTINGS: &str = "settings";
/// Name of the record with all options.
const OPTIONS: &str = "options";
/// Name of the record with the patterns of immutable tags that are in force.
const IMMUTABLE_TAGS: &str = "immutable-tags";

/// Value of an option.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Given<T> {
    pub(crate) value: T,
    /// Address of the replica that has the option on its command line.
    pub(crate) by: String,
}

/// Options that are not left at their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoreOptions {
    pub(crate) immutable_tags: Option<Given<Vec<Pattern>>>,
    /// Rules as on the command line.
    pub(crate) retention: Option<Given<Vec<String>>>,
    pub(crate) gc_interval: Option<Given<Duration>>,
    pub(crate) gc_grace: Option<Given<Duration>>,
    pub(crate) cache_ttl: Option<Given<Duration>>,
}

impl StoreOptions {
    /// Returns the options of a new primary at `address` that has these options itself, and applies its
    /// immutable tags to the store.
    pub(crate) async fn inherit(&self, storage: &Storage, address: &str) -> Result<StoreOptions> {
        let content = storage.record(SETTINGS, OPTIONS).await?;
        let recorded = content.map(|content| serde_json::from_slice::<StoreOptions>(&content)).transpose();
        let recorded =
            recorded.with_context(|| format!("cannot read _records/{SETTINGS}/{OPTIONS} in the store"))?;
        let recorded = recorded.unwrap_or_default();
        let options = self.merge(recorded.clone(), address);
        let patterns = options.immutable_tags.clone().map(|given| given.value).unwrap_or_default();
        storage.set_immutable_tags(patterns.clone());
        let record = async {
            if options != recorded {
                storage.put_record(SETTINGS, OPTIONS, serde_json::to_vec(&options)?.into()).await?;
            }
            store_immutable_tags(storage, &patterns).await
        };
        // A registry with a full disk has to serve, so that users can delete images.
        if let Err(error) = record.await {
            tracing::warn!("cannot record the options for the standbys: {error:#}");
        }
        Ok(options)
    }

    fn merge(&self, recorded: StoreOptions, address: &str) -> StoreOptions {
        let own = self.clone();
        StoreOptions {
            immutable_tags: choose(own.immutable_tags, recorded.immutable_tags, address),
            retention: choose(own.retention, recorded.retention, address),
            gc_interval: choose(own.gc_interval, recorded.gc_interval, address),
            gc_grace: choose(own.gc_grace, recorded.gc_grace, address),
            cache_ttl: choose(own.cache_ttl, recorded.cache_ttl, address),
        }
    }
}

fn choose<T>(own: Option<Given<T>>, recorded: Option<Given<T>>, address: &str) -> Option<Given<T>> {
    own.or(recorded.filter(|given| given.by != address))
}

/// Stores the patterns of the serving registry, so that `wharf-registry gc` also keeps its immutable tags.
pub(crate) async fn store_immutable_tags(storage: &Storage, patterns: &[Pattern]) -> Result<()> {
    let content = serde_json::to_vec(patterns).context("cannot encode the patterns of immutable tags")?;
    Ok(storage.put_record(SETTINGS, IMMUTABLE_TAGS, content.into()).await?)
}

pub(crate) async fn load_immutable_tags(storage: &Storage) -> Result<Vec<Pattern>> {
    let Some(content) = storage.record(SETTINGS, IMMUTABLE_TAGS).await? else { return Ok(Vec::new()) };
    serde_json::from_slice(&content).context("cannot read the patterns of immutable tags in the store")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, Location};

    #[tokio::test]
    async fn an_option_lasts_until_its_replica_starts_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::Directory(directory.path().to_owned());
        let storage = Storage::open(&location, Limits::default()).await.unwrap();
        let patterns: Vec<Pattern> = vec!["v*".parse().unwrap()];
        let immutable_tags = Some(Given { value: patterns.clone(), by: "a".to_owned() });
        let first = StoreOptions { immutable_tags, ..StoreOptions::default() };
        first.inherit(&storage, "a").await.unwrap();

        let none = StoreOptions::default();
        assert_eq!(none.inherit(&storage, "b").await.unwrap(), first);
        assert_eq!(load_immutable_tags(&storage).await.unwrap(), patterns);
        assert_eq!(none.inherit(&storage, "a").await.unwrap(), none);
        assert_eq!(none.inherit(&storage, "b").await.unwrap(), none);
    }
}
