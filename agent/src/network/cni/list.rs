//! CNI configuration lists, and the configuration that each plugin gets from its list.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::CniError;
use super::plugin::PluginConfig;

/// Network configuration list: the plugins of a network in the order in which they run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct PluginList {
    #[serde(rename = "cniVersion")]
    pub(super) version: String,
    pub(super) name: String,
    pub(super) plugins: Vec<PluginConfig>,
}

impl PluginList {
    /// Finds the list with this name. If several lists have this name, the first one by file name is used.
    pub(super) fn find(directory: &Path, name: &str) -> Result<PluginList, CniError> {
        let lists = read_lists(directory).into_values().filter_map(Result::ok);
        let missing = || CniError::MissingList { name: name.to_owned(), directory: directory.to_owned() };
        lists.into_iter().find(|list| list.name == name).ok_or_else(missing)
    }

    /// Returns the configuration for a plugin: its own part of the list and the keys that the specification
    /// adds ("Deriving execution configuration from plugin configuration"). `runtime` contains values for
    /// `runtimeConfig`, of which the plugin gets the values that its `capabilities` name. `previous` is the
    /// result of the plugin before it in the list, or null.
    pub(super) fn plugin_config(&self, plugin: &PluginConfig, runtime: &Value, previous: &Value) -> Value {
        let mut config = plugin.0.clone();
        config.insert("cniVersion".to_owned(), self.version.clone().into());
        config.insert("name".to_owned(), self.name.clone().into());
        let capabilities = config.remove("capabilities");
        let is_supported =
            |name: &str| capabilities.as_ref().and_then(|all| all.get(name)) == Some(&Value::Bool(true));
        let mut runtime_config = Map::new();
        if let Some(values) = runtime.as_object() {
            for (name, value) in values.iter().filter(|(name, _)| is_supported(name)) {
                runtime_config.insert(name.clone(), value.clone());
            }
        }
        if !runtime_config.is_empty() {
            config.insert("runtimeConfig".to_owned(), runtime_config.into());
        }
        if !previous.is_null() {
            config.insert("prevResult".to_owned(), previous.clone());
        }
        config.into()
    }
}

/// Reads all lists in a directory, ordered by file name.
fn read_lists(directory: &Path) -> BTreeMap<PathBuf, io::Result<PluginList>> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "conflist"));
    let read = |path: &Path| Ok(serde_json::from_slice(&fs::read(path)?)?);
    files.map(|path| (path.clone(), read(&path))).collect()
}

/// Reads the names of a node's configuration lists repeatedly, and logs each invalid file once.
#[derive(Debug)]
pub struct PluginLists {
    directory: PathBuf,
    /// Invalid files and their errors.
    invalid: BTreeMap<PathBuf, String>,
}

impl PluginLists {
    /// Creates a reader for a directory, which need not exist.
    pub fn new(directory: PathBuf) -> Self {
        PluginLists { directory, invalid: BTreeMap::new() }
    }

    /// Returns the names of the current lists. An invalid file is logged once.
    pub fn names(&mut self) -> Vec<String> {
        let mut names = Vec::new();
        let mut invalid = BTreeMap::new();
        for (path, list) in read_lists(&self.directory) {
            match list {
                Ok(list) if names.contains(&list.name) => {}
                Ok(list) => names.push(list.name),
                Err(error) => drop(invalid.insert(path, error.to_string())),
            }
        }
        // Only errors that the previous call has not seen are logged.
        for (path, error) in invalid.iter().filter(|(path, error)| self.invalid.get(*path) != Some(*error)) {
            tracing::warn!(path = %path.display(), error, "invalid configuration list of network plugins");
        }
        self.invalid = invalid;
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_plugin_gets_the_runtime_values_that_it_supports() {
        let text = r#"{"cniVersion": "1.0.0", "name": "lan", "plugins": [
            {"type": "macvlan", "master": "eth1", "capabilities": {"ipRanges": true, "mac": false}}, {"type": "tuning"}]}"#;
        let list: PluginList = serde_json::from_str(text).unwrap();
        let runtime = json!({"ipRanges": [[]], "mac": "x"});
        let common = |kind: &str| json!({"cniVersion": "1.0.0", "name": "lan", "type": kind});
        let mut first = common("macvlan");
        first["master"] = json!("eth1");
        first["runtimeConfig"] = json!({"ipRanges": [[]]});
        assert_eq!(list.plugin_config(&list.plugins[0], &runtime, &Value::Null), first);
        let mut second = common("tuning");
        second["prevResult"] = json!({"ips": []});
        assert_eq!(list.plugin_config(&list.plugins[1], &runtime, &json!({"ips": []})), second);
    }

    #[test]
    fn lists_are_found_by_the_name_inside_the_file() {
        let directory = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("1.conflist", "{"),
            ("2.conflist", r#"{"cniVersion": "1.0.0", "name": "lan", "plugins": []}"#),
            ("3.conflist", r#"{"cniVersion": "0.4.0", "name": "lan", "plugins": []}"#),
        ] {
            fs::write(directory.path().join(file), text).unwrap();
        }
        assert_eq!(PluginList::find(directory.path(), "lan").unwrap().version, "1.0.0");
        let missing = PluginList::find(directory.path(), "wan").unwrap_err().to_string();
        assert!(missing.ends_with(r#"is named "wan""#), "{missing}");
        let mut lists = PluginLists::new(directory.path().to_owned());
        assert_eq!(lists.names(), ["lan"]);
        fs::write(
            directory.path().join("1.conflist"),
            r#"{"cniVersion": "1.0.0", "name": "wan", "plugins": []}"#,
        )
        .unwrap();
        assert_eq!(lists.names(), ["wan", "lan"]);
        assert_eq!(PluginLists::new(directory.path().join("absent")).names(), [""; 0]);
    }
}
