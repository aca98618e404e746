//! Contexts: the clusters that the user can connect to. They are stored in the configuration directory:
//!
//! * `contexts/NAME.json` has the addresses and the credentials of a context.
//! * `settings.json` has the name of the current context, and the registry and the login of each context.
//! * `addresses/NAME.json` has the addresses that the cluster has last reported. They are not part of the
//!   settings, because any command may write them.

use crate::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};
use wharf_compose::find_similar;
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_identity::{ClientContext, Credentials};
use wharf_proto::display::format_error;

/// Name of the context that is used if none is selected.
pub const DEFAULT_CONTEXT: &str = "default";

/// Content of `settings.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Name of the current context.
    pub current: Option<String>,
    /// Registry of each context, as HOST:PORT. Images whose names contain no registry are pushed there.
    pub registries: BTreeMap<String, String>,
    /// Logins of the contexts whose certificates do not renew themselves.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: BTreeMap<String, SavedLogin>,
    /// Images that `wharf compose pull` has found and that are not applied yet, with their digests. The keys
    /// are `CONTEXT/STACK`, and then the names of the services.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pulled_images: BTreeMap<String, BTreeMap<String, String>>,
    /// Last machines of clusters, as `ssh` names them, whose uninstall has begun and not ended.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unfinished_uninstalls: BTreeSet<String>,
}

/// Login through which a context has got a short-lived certificate, which lasts some hours.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedLogin {
    /// Account id in the certificate that the login has produced. If the context's certificate has another
    /// id, this login is outdated.
    pub account: String,
    /// Name of the identity provider; `None` for a login with a token.
    pub provider: Option<String>,
}

impl Settings {
    /// Returns the saved login of a context, if `credentials` come from that login.
    pub fn find_login(&self, context: &str, credentials: &Credentials) -> Option<&SavedLogin> {
        self.logins.get(context).filter(|login| login.account == credentials.identity().id)
    }
}

/// Contexts in the configuration directory.
#[derive(Debug, Clone)]
pub struct Contexts {
    directory: PathBuf,
}

impl Contexts {
    /// Opens the configuration directory: `$WHARF_CONFIG_DIR`, `$XDG_CONFIG_HOME/wharf` or `~/.config/wharf`.
    ///
    /// # Errors
    /// If none of the environment variables is set.
    pub fn open() -> Result<Self> {
        if let Some(directory) = std::env::var_os("WHARF_CONFIG_DIR") {
            return Ok(Self::in_directory(directory.into()));
        }
        let config = std::env::var_os("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".config")));
        match config {
            Some(config) => Ok(Self::in_directory(config.join("wharf"))),
            None => Err(Error::new(
                ErrorKind::Invalid,
                "cannot find the configuration directory: set HOME or WHARF_CONFIG_DIR",
            )),
        }
    }

    /// Returns the contexts in this configuration directory.
    #[must_use]
    pub fn in_directory(directory: PathBuf) -> Self {
        Contexts { directory }
    }

    /// Returns the directory for the backups that the client writes by itself. It may not exist yet.
    #[must_use]
    pub fn locate_backups(&self) -> PathBuf {
        self.directory.join("backups")
    }

    fn path(&self, name: &str) -> Result<PathBuf> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_allowed) {
            return Err(Error::new(
                ErrorKind::Invalid,
                format!("\"{name}\" is not a valid context name: use letters, digits, - and _"),
            ));
        }
        Ok(self.directory.join("contexts").join(format!("{name}.json")))
    }

    /// Lists the names of all contexts.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn names(&self) -> Result<Vec<String>> {
        let Some(entries) = if_exists(fs::read_dir(self.directory.join("contexts")))? else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for entry in entries {
            let path = entry?.path();
            if let (Some(name), Some("json")) = (
                path.file_stem().and_then(|name| name.to_str()),
                path.extension().and_then(|extension| extension.to_str()),
            ) {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    /// Returns whether a context exists.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn contains(&self, name: &str) -> Result<bool> {
        Ok(self.path(name)?.exists())
    }

    /// Reads a context.
    ///
    /// # Errors
    /// If it does not exist or cannot be read.
    pub fn load(&self, name: &str) -> Result<ClientContext> {
        let path = self.path(name)?;
        if !path.exists() {
            let names = self.names()?;
            let similar = find_similar(name, names.iter().map(String::as_str));
            let hint = similar.map(|similar| format!("; did you mean {similar}?")).unwrap_or_default();
            return Err(Error::new(
                ErrorKind::NotFound,
                format!("there is no context \"{name}\" (wharf context ls lists the contexts){hint}"),
            ));
        }
        let mut context = ClientContext::load(&path).map_err(|error| Error::failed(format_error(&error)))?;
        // If the file is a copy of another context's file, it contains the name of that context.
        name.clone_into(&mut context.name);
        Ok(context)
    }

    /// Saves a context under its name.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, context: &ClientContext) -> Result<()> {
        let path = self.path(&context.name)?;
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        context.save(&path).map_err(|error| Error::failed(format_error(&error)))
    }

    fn reported_path(&self, name: &str) -> Result<PathBuf> {
        // This checks the name.
        self.path(name)?;
        Ok(self.directory.join("addresses").join(format!("{name}.json")))
    }

    /// Returns the addresses that the controllers of a context have last reported, if they are known.
    pub fn load_reported_addresses(&self, name: &str) -> Option<Vec<String>> {
        serde_json::from_slice(&fs::read(self.reported_path(name).ok()?).ok()?).ok()
    }

    /// Saves the addresses that the controllers of a context report.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_reported_addresses(&self, name: &str, addresses: &[String]) -> Result<()> {
        let path = self.reported_path(name)?;
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let text = serde_json::to_vec(addresses).map_err(io::Error::from)?;
        write_atomically(&path, &text, 0o600, Durability::None)?;
        Ok(())
    }

    /// Removes a context and its settings.
    ///
    /// # Errors
    /// If it does not exist or cannot be removed.
    pub fn remove(&self, name: &str) -> Result<()> {
        if if_exists(fs::remove_file(self.path(name)?))?.is_none() {
            return Err(Error::new(ErrorKind::NotFound, format!("there is no context \"{name}\"")));
        }
        if_exists(fs::remove_file(self.reported_path(name)?))?;
        self.update_settings(|settings| {
            settings.registries.remove(name);
            settings.logins.remove(name);
            if settings.current.as_deref() == Some(name) {
                settings.current = None;
            }
        })
    }

    /// Returns the name of the context to use: the given one, the current one, the one named `default`, or
    /// the only one.
    ///
    /// # Errors
    /// If there is no context, or none of several is selected.
    pub fn select(&self, given: Option<&str>) -> Result<String> {
        if let Some(name) = given {
            return Ok(name.to_owned());
        }
        if let Some(name) = self.settings()?.current {
            return Ok(name);
        }
        let mut names = self.names()?;
        if names.iter().any(|name| name == DEFAULT_CONTEXT) {
            return Ok(DEFAULT_CONTEXT.to_owned());
        }
        match names.len() {
            0 => Err(Error::new(
                ErrorKind::Invalid,
                "no context exists; create a cluster with wharf machine add USER@HOST, log in to one with wharf auth login, or add a controller's admin.json: wharf context add FILE",
            )),
            1 => Ok(names.remove(0)),
            _ => Err(Error::new(
                ErrorKind::Invalid,
                format!(
                    "several contexts exist ({}); select one with wharf context use NAME or --context NAME",
                    names.join(", ")
                ),
            )),
        }
    }

    /// Reads `settings.json`.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn settings(&self) -> Result<Settings> {
        let path = self.directory.join("settings.json");
        let Some(bytes) = if_exists(fs::read(&path))? else { return Ok(Settings::default()) };
        serde_json::from_slice(&bytes).map_err(|error| {
            Error::failed(format!("cannot read {}: {error}; correct or remove the file", path.display()))
        })
    }

    /// Changes the settings and saves them.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn update_settings(&self, change: impl FnOnce(&mut Settings)) -> Result<()> {
        let mut settings = self.settings()?;
        change(&mut settings);
        fs::create_dir_all(&self.directory)?;
        let text = serde_json::to_vec_pretty(&settings).map_err(io::Error::from)?;
        write_atomically(&self.directory.join("settings.json"), &text, 0o600, Durability::None)?;
        Ok(())
    }
}
