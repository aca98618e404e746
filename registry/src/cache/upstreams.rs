//! Decides which other registries (*upstreams*) the pull-through cache may pull from, and keeps the client
//! and the logins for them.
//!
//! * The registries in this registry's own settings are allowed for all clients.
//! * If the cluster has enabled a cache, its members may use any remote registry.
//! * Other clients may then use only the registries that the cluster has settings for, because they could
//!   otherwise make this registry connect to any machine.
//!
//! The cluster's logins are only kept in memory.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, MutexGuard};
use wharf_identity::CredentialsCell;
use wharf_image::registry::RegistryClient;
use wharf_image::{RegistryOptions, RegistrySettings};
use wharf_proto::v1::Registries;

use super::CacheSettings;
use super::name::{is_remote, local_prefix};
use crate::cluster::{Cluster, client_identity, fetch_registries};

/// Time for which the cluster's settings are used before they are requested again.
const SETTINGS_LIFETIME: Duration = Duration::from_secs(15);
/// Maximum time for requesting the settings, because clients wait for it. The connection, the call and the
/// controller's read take up to six round trips.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(3);

/// Other registries, with a client for them.
pub(super) struct Upstreams {
    client: RegistryClient,
    /// Registries that the settings of this registry allow.
    hosts: Vec<String>,
    docker_config: Option<PathBuf>,
    cluster: Option<(Cluster, Mutex<ClusterState>)>,
}

/// Latest settings of the cluster.
#[derive(Default)]
pub(super) struct ClusterState {
    has_cache: bool,
    /// Registries that the cluster has settings for.
    configured: HashSet<String>,
    /// The cluster's logins, by the prefix of the repositories that hold each registry's copies
    /// (`local_prefix`). `None` until a controller has responded.
    logins: Option<HashMap<String, wharf_image::Credentials>>,
    requested_at: Option<Instant>,
}

/// Login of the cluster for another registry.
pub(super) enum ClusterLogin {
    Absent,
    Present(wharf_image::Credentials),
    /// No controller has responded since this registry was started. Its store may contain private images.
    Unknown,
}

impl Upstreams {
    pub(super) fn new(settings: &CacheSettings) -> Self {
        let credentials = settings.cluster.as_ref().map(|cluster| cluster.credentials.get());
        let client = RegistryClient::new(RegistryOptions {
            identity: credentials.as_deref().map(client_identity),
            // There are no retries here, because the clients of this registry repeat their requests.
            attempts: 1,
            ..RegistryOptions::default()
        });
        let docker_config = settings.docker_config.clone();
        client
            .update_settings(RegistrySettings { docker_config: docker_config.clone(), ..Default::default() });
        let cluster = settings.cluster.clone().map(|cluster| (cluster, Mutex::default()));
        Upstreams { client, hosts: settings.upstreams.clone(), docker_config, cluster }
    }

    /// Returns the client for the registries. Its settings contain the credentials.
    pub(super) fn client(&self) -> &RegistryClient {
        &self.client
    }

    /// Returns the registries that the settings of this registry allow.
    pub(super) fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// Returns whether a client may use images of the registry `host`. `is_member` is set if the client is a
    /// member of the cluster.
    pub(super) async fn allows(&self, host: &str, is_member: bool) -> bool {
        if self.hosts.iter().any(|allowed| allowed == host) {
            return true;
        }
        let Some(state) = self.refresh().await else { return false };
        // `is_remote` excludes this machine and the metadata services of cloud providers.
        state.has_cache && (state.configured.contains(host) || (is_member && is_remote(host)))
    }

    /// Returns the cluster's login for the registry whose copies are in the repositories below `prefix`.
    pub(super) async fn find_cluster_login(&self, prefix: &str) -> ClusterLogin {
        let Some(state) = self.refresh().await else { return ClusterLogin::Absent };
        let Some(logins) = &state.logins else { return ClusterLogin::Unknown };
        logins.get(prefix).cloned().map_or(ClusterLogin::Absent, ClusterLogin::Present)
    }

    /// Returns the cluster's settings, after requesting them again if they are outdated. Returns `None` for a
    /// registry outside a cluster.
    pub(super) async fn refresh(&self) -> Option<MutexGuard<'_, ClusterState>> {
        let (cluster, state) = self.cluster.as_ref()?;
        let mut state = state.lock().await;
        if state.requested_at.is_none_or(|time| time.elapsed() >= SETTINGS_LIFETIME) {
            self.update(cluster, &mut state).await;
        }
        Some(state)
    }

    /// Requests the cluster's settings. If no controller responds, the previous settings stay in use.
    async fn update(&self, cluster: &Cluster, state: &mut ClusterState) {
        match tokio::time::timeout(SETTINGS_TIMEOUT, fetch_registries(&cluster.dialer)).await {
            Ok(Ok(registries)) => self.apply_settings(registries, state),
            Ok(Err(error)) => tracing::warn!(%error, "cannot update the settings for other registries"),
            Err(_) => tracing::warn!("cannot update the settings for other registries: timed out"),
        }
        state.requested_at = Some(Instant::now());
        self.renew_identity(&cluster.credentials);
    }

    /// Stores the cluster's settings in `state`, and passes them to the client.
    fn apply_settings(&self, registries: Registries, state: &mut ClusterState) {
        // `cache` is the address of the cluster's cache, or empty.
        state.has_cache = !registries.cache.is_empty();
        // `reaches` says how to reach some registries, for example without TLS.
        let with_options = registries.reaches.iter().map(|registry| &registry.host);
        let with_logins = registries.logins.iter().map(|login| &login.registry);
        state.configured = with_options.chain(with_logins).chain([&registries.default]).cloned().collect();
        let settings = convert_settings(registries, self.docker_config.clone());
        let logins = settings.logins.iter().map(|(host, login)| (local_prefix(host), login.clone()));
        state.logins = Some(logins.collect());
        self.client.update_settings(settings);
    }

    /// Uses the current certificate for new connections.
    fn renew_identity(&self, credentials: &CredentialsCell) {
        if let Err(error) = self.client.replace_identity(&client_identity(&credentials.get())) {
            tracing::warn!(%error, "cannot use the certificate of the cluster for other registries");
        }
    }
}

/// Converts the cluster's settings. Mirrors are not needed, because nodes use them directly.
fn convert_settings(cluster: Registries, docker_config: Option<PathBuf>) -> RegistrySettings {
    let plain_http = cluster.reaches.into_iter().filter(|registry| registry.plain_http);
    let logins = cluster.logins.into_iter().map(|login| {
        let password = String::from_utf8_lossy(&login.password).into_owned();
        (login.registry, wharf_image::Credentials { username: login.user, password })
    });
    RegistrySettings {
        plain_http: plain_http.map(|registry| registry.host).collect(),
        logins: logins.collect(),
        docker_config,
        ..RegistrySettings::default()
    }
}
