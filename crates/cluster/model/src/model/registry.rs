//! Registries: how nodes connect to them and log in, and which registry an image name refers to.

use super::{Blob, is_default};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
pub use wharf_units::explicit_registry;

/// Registry of images whose names contain no registry, unless the cluster has another default.
pub const DOCKER_HUB: &str = "docker.io";
/// Repository that is requested to check whether a registry answers. It need not exist.
pub const PROBED_REPOSITORY: &str = "wharf-check";

/// Registry as stored by the cluster. A registry without settings is reached over TLS and without a login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// `HOST` or `HOST:PORT`, as in image names.
    pub host: Arc<str>,
    /// Mirrors of the registry. Nodes try them first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mirrors: Vec<String>,
    /// True if nodes connect to the registry over plain HTTP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plain_http: bool,
    /// True if images whose names contain no registry come from this one. At most one registry is the
    /// default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default: bool,
    /// True if nodes pull images of other registries through this one, which keeps copies. At most one
    /// registry is the cache.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache: bool,
    /// Login that nodes use.
    #[serde(default, skip_serializing_if = "is_default")]
    pub login: Option<RegistryLogin>,
    /// Replicas that serve this name. Only set for Wharf's own registry, if it has joined the cluster and
    /// stores its data in a directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub roles: Option<RegistryRoles>,
    /// Time of the last change.
    pub updated: Timestamp,
}

/// Process of Wharf's own registry with its store. The same process with another disk or address counts as
/// another replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RegistryReplica {
    /// `HOST:PORT` at which it listens.
    pub address: String,
    /// Random id of its store.
    pub store: String,
}

/// Primary and standbys of a registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryRoles {
    /// Identifies a history in which no acknowledged write was lost. A store of another lineage may have the
    /// only copy of an image, so it is never overwritten.
    pub lineage: String,
    /// Number of changes of the primary.
    pub epoch: u64,
    /// Number of changes of this record.
    pub version: u64,
    /// True if there has ever been a standby.
    pub is_replicated: bool,
    /// Replica that serves clients.
    pub primary: RegistryReplica,
    /// Replicas that copy the primary.
    pub standbys: BTreeSet<RegistryReplica>,
    /// Standbys that have every acknowledged write.
    pub in_sync: BTreeSet<RegistryReplica>,
    /// Part that only controllers know.
    #[serde(default, skip_serializing_if = "is_default")]
    pub guards: Box<RoleGuards>,
}

/// Facts against which the leader checks the reports of replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleGuards {
    /// For each address, the id in the certificate that may report about it.
    pub identities: BTreeMap<String, String>,
    /// Earlier lineages, the oldest first, each with its last write that the present lineage contains.
    pub ancestors: Vec<(String, u64)>,
    /// Standbys that have not shown the primary's last write since their start. Their disks may be old
    /// copies.
    pub unverified: BTreeSet<RegistryReplica>,
    /// True from a restore or recovery of the cluster until the replicas have reported: they may know later
    /// roles.
    pub may_be_outdated: bool,
}

impl RegistryRoles {
    /// Returns the roles as replicas know them.
    #[must_use]
    pub fn without_guards(&self) -> Self {
        RegistryRoles { guards: Box::default(), ..self.clone() }
    }

    /// Returns the primary, and then the standbys.
    pub fn replicas(&self) -> impl Iterator<Item = &RegistryReplica> {
        [&self.primary].into_iter().chain(&self.standbys)
    }
}

/// Credentials for a registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryLogin {
    /// User name.
    pub user: String,
    /// Password or access token, encrypted.
    pub password: Blob,
}

impl Registry {
    /// Creates a registry without settings.
    #[must_use]
    pub fn new(host: &str) -> Self {
        Registry { host: host.into(), ..Registry::default() }
    }

    /// Returns whether the registry has any setting.
    #[must_use]
    pub fn has_settings(&self) -> bool {
        !self.mirrors.is_empty()
            || self.plain_http
            || self.default
            || self.cache
            || self.login.is_some()
            || self.is_replicated()
    }

    /// Returns whether the registry has ever had a standby.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.roles.as_ref().is_some_and(|roles| roles.is_replicated)
    }

    /// Returns the address of the primary if it differs from the registry's name.
    #[must_use]
    pub fn moved_to(&self) -> Option<&str> {
        self.roles
            .as_ref()
            .map(|roles| roles.primary.address.as_str())
            .filter(|address| **address != *self.host)
    }
}

/// Returns the registry that an image comes from. [`qualify_image_name`] must have added the cluster's
/// default registry to the name, otherwise a name without a registry means Docker Hub.
#[must_use]
pub fn image_registry(image: &str) -> &str {
    match explicit_registry(image) {
        None | Some("index.docker.io" | "registry-1.docker.io") => DOCKER_HUB,
        Some(host) => host,
    }
}

/// Returns the name of an image without its registry: `ghcr.io/org/web:1` becomes `org/web:1`, and
/// `docker.io/library/nginx` becomes `nginx`.
#[must_use]
pub fn strip_registry(image: &str) -> &str {
    let path = explicit_registry(image).and_then(|host| image.get(host.len() + 1..)).unwrap_or(image);
    if image_registry(image) == DOCKER_HUB { path.strip_prefix("library/").unwrap_or(path) } else { path }
}

/// Adds the registry `default` to an image name that contains no registry.
#[must_use]
pub fn qualify_image_name<'a>(image: &'a str, default: &str) -> Cow<'a, str> {
    if image.is_empty() || default == DOCKER_HUB || explicit_registry(image).is_some() {
        Cow::Borrowed(image)
    } else {
        Cow::Owned(format!("{default}/{image}"))
    }
}

/// State of a replica, which it reports every second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Replica that sends the report.
    pub replica: RegistryReplica,
    /// Id in the certificate of the sender.
    pub identity: String,
    /// Last roles that have included the sender.
    pub roles: Option<RegistryRoles>,
    /// Number of the last write in its store. Later epochs have higher numbers.
    pub writes: u64,
    /// True if its store has neither images nor accounts.
    pub is_empty: bool,
    /// True until the process has received a decision.
    pub is_starting: bool,
    /// True if a change of the primary would interrupt no client.
    pub is_idle: bool,
    /// Standbys that a primary proposes as being in sync.
    pub in_sync: BTreeSet<RegistryReplica>,
}

/// Size of the range of write numbers in an epoch of a registry.
pub const WRITES_PER_EPOCH: u64 = 1 << 32;

/// Returns the number after which the writes of an epoch (the period of one primary) are counted. Each epoch
/// has its own range of numbers, so the writes of a new primary have higher numbers than any unacknowledged
/// writes of the former primary.
#[must_use]
pub fn count_writes_before(epoch: u64) -> u64 {
    epoch.saturating_mul(WRITES_PER_EPOCH)
}
