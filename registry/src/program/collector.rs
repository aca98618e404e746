//! Starts garbage collections: for `wharf-registry gc`, and at intervals while the registry is running.
//!
//! A collection must keep immutable tags, and the images that the cluster's services use. `wharf-registry gc`
//! is a separate process without the arguments of the serving registry. That registry therefore writes its
//! patterns of immutable tags and the ID of its cluster to the store, where every collection reads them.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use wharf_units::format_utc;

use super::args::{GcArgs, RetentionArgs, ServeArgs, StoreArgs};
use super::membership;
use crate::options::{Given, StoreOptions, load_immutable_tags};
use crate::replication::{Replication, is_standby};
use crate::{
    Cluster, ClusterImages, GarbageOptions, GarbageStats, Limits, Location, RepoName, RetentionRule, Storage,
    StorageError, fetch_images_in_use, find_recently_used, forget_unused,
};

/// Kind of the records that contain the IDs of the clusters whose registries serve the store.
const CLUSTERS: &str = "clusters";
/// Default interval for members of a cluster. Other registries collect garbage only if the user sets an
/// interval.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Defaults of `--gc-grace` and `--cache-ttl`. A replica with these values inherits those of its predecessor.
const DEFAULT_GRACE: Duration = Duration::from_secs(24 * 60 * 60);
const DEFAULT_CACHE_TTL: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Maximum delay of the first collection. Without it, a registry that restarts often would never collect
/// garbage.
const MAX_FIRST_DELAY: Duration = Duration::from_secs(10 * 60);

/// Runs `wharf-registry gc`.
pub(crate) async fn run(args: GcArgs) -> Result<()> {
    let storage = Storage::open_shared(&args.store.location(), Limits::default()).await?;
    storage.set_immutable_tags(load_immutable_tags(&storage).await?);
    let cluster = membership::load(&args.store.data_dir)?;
    if cluster.as_ref().is_some_and(|cluster| is_standby(&storage, cluster)) {
        bail!("this store is a standby: collect garbage on the primary, which wharf registry ls shows");
    }
    let grace = args.grace.into();
    let found = collect(&storage, cluster.as_ref(), &args.retention, grace, args.dry_run).await?;
    let verb = if args.dry_run { "would delete" } else { "deleted" };
    println!("{verb}: {found}");
    Ok(())
}

/// Stores the ID of the cluster that the serving registry is a member of. `check_clusters` then refuses
/// collections that cannot ask this cluster's controllers which images its services use.
pub(crate) async fn store_cluster(
    storage: &Storage,
    location: &Location,
    cluster: Option<&Cluster>,
) -> Result<()> {
    let own_cluster = cluster.map(cluster_record_name);
    if let Some(name) = &own_cluster {
        storage.create_record(CLUSTERS, name, Bytes::new()).await?;
    }
    // Only one registry can serve a directory. So records of other clusters are from clusters that this
    // registry has left, and are removed. A bucket may be shared with registries of other clusters.
    if matches!(location, Location::Directory(_)) {
        for (name, _) in storage.records(CLUSTERS).await? {
            if Some(&name) != own_cluster.as_ref() {
                storage.remove_record(CLUSTERS, &name).await?;
            }
        }
    }
    Ok(())
}

/// Returns the name of a cluster's record: its ID in lower case, because names of records cannot contain
/// upper-case letters.
fn cluster_record_name(cluster: &Cluster) -> String {
    cluster.credentials.get().identity().cluster.to_ascii_lowercase()
}

/// Fails if the store has a record of a cluster that this process is not a member of. Services of that
/// cluster may use images of the store, and this process cannot ask which ones.
async fn check_clusters(storage: &Storage, cluster: Option<&Cluster>) -> Result<()> {
    let own_cluster = cluster.map(cluster_record_name);
    let clusters = storage.records(CLUSTERS).await?;
    if let Some((other, _)) = clusters.into_iter().find(|(name, _)| Some(name) != own_cluster.as_ref()) {
        bail!(
            "nothing was deleted, because services of the cluster {other} may use images of this store: use the \
             --data-dir of a registry that has joined this cluster. If the cluster does not exist any more, delete the \
             object _records/{CLUSTERS}/{other} from the store"
        );
    }
    Ok(())
}

/// Runs `wharf-registry untagged`: prints the digest, the size in bytes and the time of the push of each
/// image.
pub(crate) async fn list_untagged(repository: &RepoName, store: &StoreArgs) -> Result<()> {
    let storage = Storage::open_shared(&store.location(), Limits::default()).await?;
    for image in storage.untagged(repository).await? {
        println!("{} {} {}", image.digest, image.size, format_utc(image.pushed));
    }
    Ok(())
}

/// Returns the interval between collections, or `None` if they are turned off.
pub(crate) fn choose_interval(args: &ServeArgs, cluster: Option<&Cluster>) -> Option<Duration> {
    let default = if cluster.is_some() { DEFAULT_INTERVAL } else { Duration::ZERO };
    let interval: Duration = args.gc_interval.map_or(default, Into::into);
    if interval.is_zero() { None } else { Some(interval) }
}

/// Returns the options of the replica at `address` that its successors inherit.
pub(crate) fn list_store_options(args: &ServeArgs, address: &str) -> StoreOptions {
    let by = || address.to_owned();
    let give_time = |value: Duration| Given { value, by: by() };
    let rules: Vec<String> = args.retention.retention.iter().map(ToString::to_string).collect();
    StoreOptions {
        immutable_tags: (!args.immutable_tags.is_empty())
            .then(|| Given { value: args.immutable_tags.clone(), by: by() }),
        retention: (!rules.is_empty()).then(|| Given { value: rules, by: by() }),
        gc_interval: args.gc_interval.map(|time| give_time(*time)),
        gc_grace: (*args.gc_grace != DEFAULT_GRACE).then(|| give_time(*args.gc_grace)),
        cache_ttl: (*args.retention.cache_ttl != DEFAULT_CACHE_TTL)
            .then(|| give_time(*args.retention.cache_ttl)),
    }
}

/// Returns `own` with the rules and times of `options` in place of its own.
fn apply_options(own: &RetentionArgs, options: &StoreOptions) -> Result<RetentionArgs> {
    let mut args = own.clone();
    if let Some(rules) = &options.retention {
        args.retention =
            rules.value.iter().map(|rule| rule.parse::<RetentionRule>()).collect::<Result<_, _>>()?;
    }
    if let Some(ttl) = &options.cache_ttl {
        args.cache_ttl = ttl.value.into();
    }
    Ok(args)
}

/// Collects garbage at intervals. Never returns.
pub(crate) async fn run_at_intervals(
    storage: Arc<Storage>,
    cluster: Option<Cluster>,
    replication: Option<Arc<Replication>>,
    retention: RetentionArgs,
    grace: Duration,
    interval: Duration,
) {
    let dry_run = false;
    tokio::time::sleep(interval.min(MAX_FIRST_DELAY)).await;
    loop {
        // Only the primary collects garbage. A standby copies the primary's deletions.
        while replication.as_ref().is_some_and(|replication| !replication.may_serve()) {
            tokio::time::sleep(interval.min(MAX_FIRST_DELAY)).await;
        }
        let options = replication.as_ref().map(|replication| replication.options()).unwrap_or_default();
        let inherited_interval = options.gc_interval.as_ref().map_or(interval, |given| given.value);
        if inherited_interval.is_zero() {
            tokio::time::sleep(interval).await;
            continue;
        }
        let grace = options.gc_grace.as_ref().map_or(grace, |given| given.value);
        let collected = match apply_options(&retention, &options) {
            Ok(retention) => collect(&storage, cluster.as_ref(), &retention, grace, dry_run).await,
            Err(error) => Err(error),
        };
        match collected {
            Ok(stats) => tracing::info!(%stats, "collected garbage"),
            // Only one replica at a time can collect garbage in a shared store.
            Err(error)
                if matches!(error.downcast_ref::<StorageError>(), Some(StorageError::CollectionRunning)) =>
            {
                tracing::debug!("another replica is collecting garbage");
            }
            Err(error) => tracing::warn!("cannot collect garbage; trying again later: {error:#}"),
        }
        tokio::time::sleep(inherited_interval).await;
    }
}

/// Collects garbage once. Deletes nothing if a cluster may use images and its controllers do not respond.
async fn collect(
    storage: &Storage,
    cluster: Option<&Cluster>,
    retention: &RetentionArgs,
    grace: Duration,
    dry_run: bool,
) -> Result<GarbageStats> {
    let now = SystemTime::now();
    check_clusters(storage, cluster).await?;
    let ClusterImages { mut in_use, expired } = match cluster {
        Some(cluster) => fetch_images_in_use(&cluster.dialer).await.context(
            "nothing was deleted, because the cluster does not report which images its services use",
        )?,
        // Services run only in a cluster.
        None => ClusterImages::default(),
    };
    // Cached images have no tags that would keep them. Their records contain the last use.
    let cache_ttl = retention.cache_ttl.into();
    // Cached images of other registries have no tags that would keep them, so those that were used recently
    // count as in use.
    in_use.extend(find_recently_used(storage, cache_ttl, now).await?);
    let options = GarbageOptions { grace, dry_run, retention: retention.retention.clone(), in_use, expired };
    let stats = storage.collect_garbage(&options, now).await?;
    // The images without a recent use were just deleted, so their records are not needed any more.
    if !dry_run {
        forget_unused(storage, cache_ttl, now).await?;
    }
    Ok(stats)
}
