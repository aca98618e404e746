//! Finds plugins as Docker does: by a socket `NAME.sock`, or by a file `NAME.spec` or `NAME.json` with their
//! address. Each can also be in a directory `NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use wharf_cluster::model::{LOCAL_DRIVER, PluginScope};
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
    /// For each plugin that has answered: the modification time of its file, and its scope, or `None` if it
    /// provides no volumes. A plugin is probed again when its file changes.
    probe_cache: BTreeMap<String, (SystemTime, Option<PluginScope>)>,
}

impl PluginList {
    pub(crate) fn new(directories: Vec<PathBuf>) -> Self {
        PluginList { directories, probe_cache: BTreeMap::new() }
    }

    /// Returns the scope of each plugin that has answered since its file was created.
    pub(crate) async fn read(&mut self) -> BTreeMap<String, PluginScope> {
        let to_name = |file: String| {
            let stem = file.rsplit_once('.').filter(|(_, extension)| EXTENSIONS.contains(extension));
            stem.map_or(file.as_str(), |(stem, _)| stem).to_owned()
        };
        let names: BTreeSet<String> =
            self.directories.iter().flat_map(|path| list_names(path)).map(to_name).collect();
        let mut previous = std::mem::take(&mut self.probe_cache);
        for name in names.into_iter().filter(|name| name != LOCAL_DRIVER).take(MAX_PLUGINS) {
            let file = find_file(&self.directories, &name);
            let Some(time) = file.and_then(|file| file.metadata().ok()?.modified().ok()) else { continue };
            let scope = match previous.remove(&name).filter(|(known_time, _)| *known_time == time) {
                Some((_, scope)) => scope,
                None => match tokio::time::timeout(PROBE_TIMEOUT, self.probe(&name)).await {
                    Ok(Ok(scope)) => Some(scope),
                    Ok(Err(PluginError::Refused(reason))) => {
                        tracing::info!(plugin = name, reason, "a plugin is not used for volumes");
                        None
                    }
                    // The plugin may be starting.
                    Ok(Err(PluginError::NoAnswer(_))) | Err(_) => continue,
                },
            };
            self.probe_cache.insert(name, (time, scope));
        }
        self.probe_cache.iter().filter_map(|(name, (_, scope))| Some((name.clone(), (*scope)?))).collect()
    }

    async fn probe(&self, name: &str) -> Result<PluginScope, PluginError> {
        let file = find_file(&self.directories, name).ok_or_else(|| describe_missing(&self.directories))?;
        let plugin =
            read_plugin(&file).map_err(|error| PluginError::Refused(describe_invalid(&file, &error)))?;
        plugin.activate().await?;
        plugin.read_scope().await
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

/// Applies `TLSConfig`. As in Docker, the certificate of a plugin is only checked with `CAFile`.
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
