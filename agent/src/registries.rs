//! Access to registries: mirrors and credentials from the agent's own options, which take precedence, and
//! from the cluster.
//!
//! The cluster's settings are stored in the same tmpfs as the secrets. An agent that restarts can read them
//! even if no controller is reachable, and they are lost when the machine is switched off.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_image::registry::{RegistryClient, RevokedServers};
use wharf_image::{Credentials, RegistrySettings};
use wharf_proto::v1::{self, RegistryLogin};

/// Settings for registries, which are passed to the registry client.
pub struct RegistryAccess {
    client: RegistryClient,
    /// The agent's own options.
    options: RegistrySettings,
    /// File that stores the cluster's settings.
    file: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    cluster_settings: v1::Registries,
    /// Logins that clients have sent with single requests, such as a pull, by a local id.
    temporary_logins: BTreeMap<u64, Vec<RegistryLogin>>,
    last_login_id: u64,
}

impl RegistryAccess {
    /// Combines the agent's own `options` with the cluster's settings, if an earlier agent process has stored
    /// these in `directory`. This directory must be in a tmpfs.
    pub fn open(client: RegistryClient, options: RegistrySettings, directory: &Path) -> Arc<Self> {
        let file = directory.join("registries");
        let cluster_settings = if_exists(fs::read(&file))
            .and_then(|bytes| Ok(v1::Registries::decode(bytes.unwrap_or_default().as_slice())?));
        let cluster_settings = cluster_settings.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the stored registry settings; a controller sends them again");
            v1::Registries::default()
        });
        let state = Mutex::new(State { cluster_settings, ..State::default() });
        let registries = Arc::new(RegistryAccess { client, options, file, state });
        registries.apply(&registries.state.lock());
        registries
    }

    /// Replaces the cluster's settings.
    pub fn update(&self, cluster_settings: v1::Registries) {
        let mut state = self.state.lock();
        if state.cluster_settings == cluster_settings {
            return;
        }
        if let Err(error) = self.write(&cluster_settings) {
            tracing::warn!(%error, "cannot store registry settings: they are lost when the agent restarts");
        }
        state.cluster_settings = cluster_settings;
        self.apply(&state);
    }

    /// Adds logins until the returned value is dropped.
    pub fn add_temporary_logins(self: &Arc<Self>, logins: Vec<RegistryLogin>) -> TemporaryLogins {
        let mut state = self.state.lock();
        state.last_login_id += 1;
        let login_id = state.last_login_id;
        if !logins.is_empty() {
            state.temporary_logins.insert(login_id, logins);
            self.apply(&state);
        }
        TemporaryLogins { registries: self.clone(), login_id }
    }

    fn apply(&self, state: &State) {
        self.client.update_settings(merge_settings(&self.options, state));
    }

    fn write(&self, cluster_settings: &v1::Registries) -> io::Result<()> {
        write_atomically(&self.file, &cluster_settings.encode_to_vec(), 0o600, Durability::None)
    }
}

/// Logins that are removed when this is dropped.
pub struct TemporaryLogins {
    registries: Arc<RegistryAccess>,
    login_id: u64,
}

impl Drop for TemporaryLogins {
    fn drop(&mut self) {
        let mut state = self.registries.state.lock();
        if state.temporary_logins.remove(&self.login_id).is_some() {
            self.registries.apply(&state);
        }
    }
}

/// Merges the settings. The agent's own options take precedence over temporary logins, which take precedence
/// over the cluster's settings. The exception is the address to which a registry has failed over: the
/// cluster's value always applies.
fn merge_settings(options: &RegistrySettings, state: &State) -> RegistrySettings {
    let mut merged = options.clone();
    // Each entry has the connection settings of one registry.
    for registry in &state.cluster_settings.reaches {
        if registry.plain_http {
            merged.plain_http.insert(registry.host.clone());
        }
        if !registry.address.is_empty() {
            merged.addresses.insert(registry.host.clone(), registry.address.clone());
        }
        if !registry.mirrors.is_empty() {
            merged.mirrors.entry(registry.host.clone()).or_insert_with(|| registry.mirrors.clone());
        }
    }
    // The first login for a registry wins.
    for login in state.temporary_logins.values().flatten().chain(&state.cluster_settings.logins) {
        let password = String::from_utf8_lossy(&login.password).into_owned();
        let credentials = Credentials { username: login.user.clone(), password };
        merged.logins.entry(login.registry.clone()).or_insert(credentials);
    }
    // `default` is the registry of images whose names contain none, and `cache` is the pull-through cache. In
    // the cluster's settings, an empty text means that there is none.
    let non_empty = |host: &String| Some(host.clone()).filter(|host| !host.is_empty());
    merged.default = merged.default.or_else(|| non_empty(&state.cluster_settings.default));
    merged.cache = merged.cache.or_else(|| non_empty(&state.cluster_settings.cache));
    let ids = state.cluster_settings.revoked.clone();
    merged.revoked = Some(RevokedServers { ids, read_id: wharf_identity::read_registry_id });
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use wharf_image::RegistryOptions;
    use wharf_proto::v1::RegistryReach;

    fn login(registry: &str) -> RegistryLogin {
        RegistryLogin {
            registry: registry.to_owned(),
            user: "ann".to_owned(),
            password: b"hunter2".to_vec().into(),
        }
    }

    #[tokio::test]
    async fn the_clusters_settings_are_stored_and_the_agents_options_take_precedence() {
        let directory = tempfile::tempdir().unwrap();
        let options = RegistrySettings {
            mirrors: [("docker.io".to_owned(), vec!["own.lan".to_owned()])].into(),
            ..RegistrySettings::default()
        };
        let client = RegistryClient::new(RegistryOptions::default());
        let registries = RegistryAccess::open(client.clone(), options.clone(), directory.path());
        let reach = |host: &str| RegistryReach {
            host: host.to_owned(),
            mirrors: vec!["m.lan".to_owned()],
            plain_http: true,
            address: String::new(),
        };
        registries.update(v1::Registries {
            default: "r.lan".to_owned(),
            reaches: vec![reach("docker.io"), reach("r.lan")],
            logins: vec![login("r.lan")],
            cache: "cache.lan".to_owned(),
            revoked: Vec::new(),
        });
        let merged = merge_settings(&options, &registries.state.lock());
        assert_eq!((&*merged.mirrors["docker.io"][0], &*merged.mirrors["r.lan"][0]), ("own.lan", "m.lan"));
        assert_eq!(merged.cache.as_deref(), Some("cache.lan"));
        assert_eq!(client.parse_name("app").unwrap().registry(), "r.lan");
        let file = fs::metadata(directory.path().join("registries")).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);

        // A restarted agent reads the stored settings, and replaces them when the cluster sends others.
        let client = RegistryClient::new(RegistryOptions::default());
        let registries = RegistryAccess::open(client.clone(), options, directory.path());
        assert!(client.stored_credentials("r.lan").await.is_some());
        registries.update(v1::Registries::default());
        assert!(client.stored_credentials("r.lan").await.is_none());
        assert_eq!(client.parse_name("app").unwrap().registry(), "docker.io");
    }

    #[tokio::test]
    async fn temporary_logins_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let client = RegistryClient::new(RegistryOptions::default());
        let registries = RegistryAccess::open(client.clone(), RegistrySettings::default(), directory.path());
        let first = registries.add_temporary_logins(vec![login("r.lan")]);
        let second = registries.add_temporary_logins(vec![login("r.lan"), login("s.lan")]);
        drop(second);
        assert!(
            client.stored_credentials("r.lan").await.is_some()
                && client.stored_credentials("s.lan").await.is_none()
        );
        drop(first);
        assert!(client.stored_credentials("r.lan").await.is_none());
        assert!(!directory.path().join("registries").exists(), "temporary logins are not stored");
    }
}
