//! Finds Docker volume plugins as Docker does: by a socket `NAME.sock`, or by a file `NAME.spec` or
//! `NAME.json` with the plugin's address. Each of these can also be in a subdirectory `NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use wharf_model::{LOCAL_DRIVER, PluginScope};
use wharf_tls::http::prepare_client;

use super::client::{Plugin, PluginError, find_field};
use super::list_names;
use crate::error::format_error;

const EXTENSIONS: [&str; 3] = ["sock", "spec", "json"];
/// Time for a new plugin to describe itself.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest number of plugins of a node.
const MAX_PLUGINS: usize = 64;

/// Volume plugins of this node.
pub(crate) struct PluginList {
    directories: Vec<PathBuf>,
    /// Results of earlier probes, by the name of the plugin.
    probe_cache: BTreeMap<String, Probe>,
}

/// What a plugin has said about itself.
struct Probe {
    /// Modification time of the plugin's socket or file. The plugin is probed again when this time changes.
    modified: SystemTime,
    /// `None` if the plugin cannot be used for volumes.
    scope: Option<PluginScope>,
}

impl PluginList {
    pub(crate) fn new(directories: Vec<PathBuf>) -> Self {
        PluginList { directories, probe_cache: BTreeMap::new() }
    }

    /// Returns the scope of each usable volume plugin. Plugins that are new or whose file has changed are
    /// probed. A plugin that does not answer is left out, and is probed again by the next call.
    pub(crate) async fn read(&mut self) -> BTreeMap<String, PluginScope> {
        let files = self.directories.iter().flat_map(|path| list_names(path));
        let names: BTreeSet<String> = files.map(|file| strip_extension(&file).to_owned()).collect();
        let mut previous = std::mem::take(&mut self.probe_cache);
        // The name of the built-in driver cannot refer to a plugin.
        for name in names.into_iter().filter(|name| name != LOCAL_DRIVER).take(MAX_PLUGINS) {
            let file = find_file(&self.directories, &name);
            let Some(modified) = file.and_then(|file| file.metadata().ok()?.modified().ok()) else {
                continue;
            };
            let scope = match previous.remove(&name) {
                Some(cached) if cached.modified == modified => cached.scope,
                _ => match tokio::time::timeout(PROBE_TIMEOUT, self.probe(&name)).await {
                    Ok(Ok(scope)) => Some(scope),
                    Ok(Err(PluginError::Refused(reason))) => {
                        tracing::info!(plugin = name, reason, "a plugin is not used for volumes");
                        None
                    }
                    // The plugin may still be starting, so this result is not cached.
                    Ok(Err(PluginError::NoAnswer(_))) | Err(_) => continue,
                },
            };
            self.probe_cache.insert(name, Probe { modified, scope });
        }
        self.probe_cache.iter().filter_map(|(name, probe)| Some((name.clone(), probe.scope?))).collect()
    }

    /// Asks a plugin whether it provides volumes, and for their scope. Unlike in `connect`, an invalid file
    /// is a refusal, so that it is only read again when it has changed.
    async fn probe(&self, name: &str) -> Result<PluginScope, PluginError> {
        let file = find_file(&self.directories, name).ok_or_else(|| describe_missing(&self.directories))?;
        let plugin =
            read_plugin(&file).map_err(|error| PluginError::Refused(describe_invalid(&file, &error)))?;
        plugin.activate().await?;
        plugin.read_scope().await
    }
}

/// Returns the plugin's name for an entry of a plugin directory: `nfs.sock` and `nfs` both give `nfs`.
fn strip_extension(file: &str) -> &str {
    match file.rsplit_once('.') {
        Some((stem, extension)) if EXTENSIONS.contains(&extension) => stem,
        _ => file,
    }
}

/// Returns a client for the plugin with this name.
pub(super) fn connect(directories: &[PathBuf], name: &str) -> Result<Plugin, PluginError> {
    let file = find_file(directories, name).ok_or_else(|| describe_missing(directories))?;
    read_plugin(&file).map_err(|error| PluginError::NoAnswer(describe_invalid(&file, &error)))
}

fn describe_invalid(file: &Path, error: &anyhow::Error) -> String {
    format!("{}: {}", file.display(), format_error(error))
}

fn describe_missing(directories: &[PathBuf]) -> PluginError {
    let directories: Vec<String> = directories.iter().map(|path| path.display().to_string()).collect();
    PluginError::NoAnswer(format!("it is not in {}: check that the plugin runs", directories.join(", ")))
}

/// Returns the socket or file of a plugin. Names that could lead out of the directories are not looked up.
fn find_file(directories: &[PathBuf], name: &str) -> Option<PathBuf> {
    if name.contains('/') || name.starts_with('.') {
        return None;
    }
    let places = directories.iter().flat_map(|directory| [directory.clone(), directory.join(name)]);
    let mut files =
        places.flat_map(|place| EXTENSIONS.map(|extension| place.join(format!("{name}.{extension}"))));
    files.find(|file| file.exists())
}

/// Creates a client from the socket or the file of a plugin.
fn read_plugin(file: &Path) -> Result<Plugin> {
    let read = || fs::read_to_string(file);
    let (address, tls) = match file.extension().and_then(|extension| extension.to_str()) {
        Some("spec") => (read()?.trim().to_owned(), Value::Null),
        Some("json") => {
            let spec: Value = serde_json::from_str(&read()?)?;
            (
                find_field(&spec, "Addr").as_str().unwrap_or_default().to_owned(),
                find_field(&spec, "TLSConfig").clone(),
            )
        }
        _ => (format!("unix://{}", file.display()), Value::Null),
    };
    let builder = prepare_client(configure_tls(&tls)?).no_proxy().redirect(reqwest::redirect::Policy::none());
    let (builder, url) = match address.split_once("://") {
        Some(("unix", socket)) => (builder.unix_socket(socket), "http://plugin.moby.localhost".to_owned()),
        Some(("https", host)) => (builder, format!("https://{host}")),
        Some(("tcp" | "http", host)) => (builder, format!("http://{host}")),
        _ => bail!("the address must begin with unix://, tcp://, http:// or https://"),
    };
    let client = builder.build()?;
    Ok(Plugin { client, url: url.trim_end_matches('/').to_owned() })
}

/// Applies the `TLSConfig` of a plugin's JSON file. As in Docker, the plugin's certificate is verified only
/// if `CAFile` is set and `InsecureSkipVerify` is not.
fn configure_tls(tls: &Value) -> Result<ClientConfig> {
    let read = |field: &str| {
        let path = find_field(tls, field).as_str().filter(|path| !path.is_empty());
        path.map(|path| fs::read(path).with_context(|| format!("cannot read {path}"))).transpose()
    };
    let skips_verification = find_field(tls, "InsecureSkipVerify") == true;
    let builder = match read("CAFile")? {
        Some(pem) if !skips_verification => {
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(&pem) {
                roots.add(certificate.context("CAFile")?).context("CAFile")?;
            }
            wharf_tls::configure_client()?.with_root_certificates(roots)
        }
        _ => wharf_tls::configure_client_without_verification()?,
    };
    let mut config = match read("CertFile")?.zip(read("KeyFile")?) {
        Some((chain, key)) => {
            let chain =
                CertificateDer::pem_slice_iter(&chain).collect::<Result<_, _>>().context("CertFile")?;
            let key = PrivateKeyDer::from_pem_slice(&key).context("KeyFile")?;
            builder.with_client_auth_cert(chain, key).context("CertFile and KeyFile")?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
