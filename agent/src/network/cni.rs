//! Networks that CNI plugins create (<https://www.cni.dev/docs/spec/>). The node's administrator installs
//! configuration lists. The plugins of a list run for each container that joins the network, and again when
//! it leaves. The agent records what the plugins have added. These records survive a restart of the machine,
//! because plugins store allocated addresses permanently as well.
//!
//! In this file, a *connection* is a container's membership in one such network.

mod list;
mod plugin;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_model::ids::TaskId;

use super::view::CniNetwork;
use list::PluginList;
pub use list::PluginLists;
use plugin::{Command, PluginConfig, PluginRun};

/// Directories of configuration lists, plugins and records.
#[derive(Debug, Clone, Default)]
pub struct CniOptions {
    /// Directory of the configuration lists, `*.conflist`.
    pub list_dir: PathBuf,
    /// Directories of the plugins. The first one that contains a plugin is used.
    pub plugin_dirs: Vec<PathBuf>,
    /// Directory of the records of what plugins have added.
    pub record_dir: PathBuf,
}

/// Reasons why a container cannot join a CNI network.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum CniError {
    /// The node has no configuration list for the network.
    #[error("this node has no plugins for it: no *.conflist in {} is named {name:?}", directory.display())]
    MissingList { name: String, directory: PathBuf },
    /// A plugin is not installed.
    #[error("the plugin {name} is not in {directories}; install it (Debian: containernetworking-plugins)")]
    MissingPlugin { name: String, directories: String },
    /// A plugin failed.
    #[error("plugin {name}: {cause}")]
    PluginFailed { name: String, cause: String },
    /// The container has just left the network, and the plugins have yet to finish.
    #[error("the plugins are still removing the previous connection")]
    Disconnecting,
    /// A record cannot be read or written.
    #[error("cannot access {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Runs the plugins of configuration lists.
#[derive(Debug)]
pub(super) struct CniRunner {
    options: CniOptions,
    /// Connections that exist, or are being created or removed, by task and VNI (the cluster's number for the
    /// network). An entry keeps `connect` and `remove_leftovers` from running plugins for that connection.
    active: Mutex<BTreeSet<(TaskId, u32)>>,
}

/// Record of what plugins have added, or were about to add.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// Copy of the configuration list, so that the same plugins remove the connection even if the file has
    /// changed.
    list: PluginList,
    /// Name of the interface inside the container.
    interface: String,
    /// Values for `runtimeConfig`, from which each plugin gets the values that it supports.
    runtime: Value,
    /// Result of the last plugin; null before any plugin ran.
    result: Value,
}

/// Container that plugins run for.
struct Container<'a> {
    task: TaskId,
    /// Network namespace of the container. `None` when leftovers are removed, because the namespace may no
    /// longer exist.
    netns: Option<&'a Path>,
}

impl CniRunner {
    /// Creates the runner, with the connections that a previous agent process made.
    pub(super) fn new(options: CniOptions, active: impl Iterator<Item = (TaskId, u32)>) -> Self {
        CniRunner { options, active: Mutex::new(active.collect()) }
    }

    /// Connects a container to a network. Returns the container's address in the network, if it has one.
    /// After an error, the worker repeats the call for a running container.
    pub(super) async fn connect(
        &self,
        task: TaskId,
        netns: &Path,
        vni: u32,
        network: &CniNetwork,
    ) -> Result<Option<Ipv4Addr>, CniError> {
        // The plugins may still be removing a previous connection of the same task.
        if !self.active.lock().insert((task, vni)) {
            return Err(CniError::Disconnecting);
        }
        let container = Container { task, netns: Some(netns) };
        let added = self.add(&container, vni, network).await;
        if added.is_err() {
            // The CNI specification requires a removal after a failure, because the plugins that ran before
            // the failed one have made changes.
            self.remove_or_log(&container, vni).await;
        }
        added
    }

    /// Runs the plugins of a network, and records what they add.
    async fn add(
        &self,
        container: &Container<'_>,
        vni: u32,
        network: &CniNetwork,
    ) -> Result<Option<Ipv4Addr>, CniError> {
        // A plugin may have failed to remove an earlier connection.
        self.remove(container, vni).await?;
        let used_interfaces = self.plugin_interfaces(container.task)?;
        let mut record = Record {
            list: PluginList::find(&self.options.list_dir, &network.list)?,
            // `eth0` is the container's link to the node, so plugins get `eth1` and higher numbers.
            interface: (1..)
                .map(|number| format!("eth{number}"))
                .find(|name| !used_interfaces.contains(name))
                .unwrap_or_default(),
            // Plugins may assign addresses only from this node's part of the network, without its first
            // address (the node's own) and its last one (broadcast).
            runtime: json!({ "ipRanges": [[{
                "subnet": network.subnet.to_string(),
                "rangeStart": Ipv4Addr::from_bits(network.node_subnet.gateway().to_bits() + 1),
                "rangeEnd": Ipv4Addr::from_bits(network.node_subnet.last_address().to_bits() - 1),
            }]] }),
            result: Value::Null,
        };
        let path = self.record_path(container.task, vni);
        // The record is written before the plugins run, so that everything that they add is removed later in
        // any case.
        write_record(&path, &record)?;
        for plugin in &record.list.plugins {
            // Each plugin receives the result of the previous one from the record.
            if let Some(result) = self.run_plugin(Command::Add, container, &record, plugin).await? {
                record.result = result;
            }
        }
        write_record(&path, &record)?;
        Ok(plugin::find_container_address(&record.result))
    }

    /// Disconnects a container from a network. If a plugin fails, [`CniRunner::remove_leftovers`] retries.
    pub(super) async fn disconnect(&self, task: TaskId, netns: &Path, vni: u32) {
        self.remove_or_log(&Container { task, netns: Some(netns) }, vni).await;
    }

    /// Tries again to remove connections whose removal failed, and removes connections from before a restart
    /// of the machine.
    pub(super) async fn remove_leftovers(&self) {
        let records = match self.list_records() {
            Ok(records) => records,
            Err(error) => return tracing::warn!(%error, "cannot list the connections of network plugins"),
        };
        for (task, vni) in records {
            // A record without an active connection is a leftover.
            if self.active.lock().insert((task, vni)) {
                self.remove_or_log(&Container { task, netns: None }, vni).await;
            }
        }
    }

    /// Removes a connection and its entry in `active`. After a failure, its record stays for
    /// `remove_leftovers`.
    async fn remove_or_log(&self, container: &Container<'_>, vni: u32) {
        let task = container.task;
        if let Err(error) = self.remove(container, vni).await {
            tracing::warn!(%task, %error, "a network plugin cannot remove a connection: retrying later");
        }
        self.active.lock().remove(&(task, vni));
    }

    /// Runs the plugins of a recorded connection in reverse order, and deletes the record.
    async fn remove(&self, container: &Container<'_>, vni: u32) -> Result<(), CniError> {
        let path = self.record_path(container.task, vni);
        let Some(record) = read_record(&path)? else { return Ok(()) };
        for plugin in record.list.plugins.iter().rev() {
            self.run_plugin(Command::Del, container, &record, plugin).await?;
        }
        fs::remove_file(&path).map_err(|source| CniError::Io { path, source })
    }

    async fn run_plugin(
        &self,
        command: Command,
        container: &Container<'_>,
        record: &Record,
        plugin: &PluginConfig,
    ) -> Result<Option<Value>, CniError> {
        let config = record.list.plugin_config(plugin, &record.runtime, &record.result);
        let run =
            PluginRun { command, netns: container.netns, interface: &record.interface, config: &config };
        run.run(&container.task.to_string(), &self.options.plugin_dirs).await
    }

    fn record_path(&self, task: TaskId, vni: u32) -> PathBuf {
        self.options.record_dir.join(format!("{task}-{vni}.json"))
    }

    /// Returns the task and VNI of every record.
    fn list_records(&self) -> Result<BTreeSet<(TaskId, u32)>, CniError> {
        let directory = &self.options.record_dir;
        let failed = |source| CniError::Io { path: directory.clone(), source };
        let Some(entries) = if_exists(fs::read_dir(directory)).map_err(failed)? else {
            return Ok(BTreeSet::new());
        };
        let key = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let (task, vni) = name.strip_suffix(".json")?.split_once('-')?;
            Some((task.parse().ok()?, vni.parse().ok()?))
        };
        Ok(entries.flatten().filter_map(key).collect())
    }

    /// Returns the names of a container's interfaces that plugins have added.
    fn plugin_interfaces(&self, task: TaskId) -> Result<BTreeSet<String>, CniError> {
        let keys = self.list_records()?;
        let mut interfaces = BTreeSet::new();
        for (_, vni) in keys.range((task, 0)..=(task, u32::MAX)) {
            if let Some(record) = read_record(&self.record_path(task, *vni))? {
                interfaces.insert(record.interface);
            }
        }
        Ok(interfaces)
    }
}

fn write_record(path: &Path, record: &Record) -> Result<(), CniError> {
    let written = serde_json::to_vec(record).map_err(io::Error::from).and_then(|bytes| {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        write_atomically(path, &bytes, 0o600, Durability::Full)
    });
    written.map_err(|source| CniError::Io { path: path.to_owned(), source })
}

/// Reads a record. Returns `None` if the file is missing or incomplete. An incomplete file means that the
/// machine lost power while it was written, before plugins had added anything.
fn read_record(path: &Path) -> Result<Option<Record>, CniError> {
    let bytes = if_exists(fs::read(path)).map_err(|source| CniError::Io { path: path.to_owned(), source })?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}
