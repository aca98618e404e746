//! Runs a CNI plugin: a program that connects a container to a network, or disconnects it.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::CniError;
use crate::network::filter::run_with_input;

/// Longest time that a plugin may take. Some wait for a DHCP server.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Configuration of one plugin in a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct PluginConfig(pub(super) Map<String, Value>);

/// Operation that a plugin performs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    Add,
    Del,
}

/// Input for a run of a plugin.
pub(super) struct PluginRun<'a> {
    pub(super) command: Command,
    /// Network namespace of the container, or `None` if it may no longer exist.
    pub(super) netns: Option<&'a Path>,
    /// Name of the interface inside the container.
    pub(super) interface: &'a str,
    /// Configuration of the plugin. Its key `type` is the name of the program.
    pub(super) config: &'a Value,
}

impl PluginRun<'_> {
    /// Runs the plugin for the container with this id and returns its result, if it has one. The program is
    /// the first one with the plugin's name in `directories`.
    pub(super) async fn run(
        &self,
        container: &str,
        directories: &[PathBuf],
    ) -> Result<Option<Value>, CniError> {
        let name = self.config["type"].as_str().unwrap_or_default();
        // The name must not contain a path, which could refer to any program.
        let program = directories
            .iter()
            .map(|directory| directory.join(name))
            .find(|path| !name.contains('/') && path.is_file());
        let path = std::env::join_paths(directories).unwrap_or_default();
        let program = program.ok_or_else(|| CniError::MissingPlugin {
            name: name.to_owned(),
            directories: path.to_string_lossy().into_owned(),
        })?;
        let failed = |cause: String| CniError::PluginFailed { name: name.to_owned(), cause };
        let operation = match self.command {
            Command::Add => "ADD",
            Command::Del => "DEL",
        };
        let mut command = tokio::process::Command::new(program);
        command
            .env("CNI_COMMAND", operation)
            .env("CNI_CONTAINERID", container)
            .env("CNI_NETNS", self.netns.unwrap_or(Path::new("")))
            .env("CNI_IFNAME", self.interface)
            .env("CNI_PATH", path);
        let output = timeout(TIMEOUT, run_with_input(&mut command, &self.config.to_string())).await;
        let output = output
            .map_err(|_| failed(format!("it took longer than {TIMEOUT:?}")))?
            .map_err(|error| failed(format!("cannot run it: {error}")))?;
        let response = serde_json::from_slice::<Value>(&output.stdout).ok();
        if output.status.success() {
            return Ok(response);
        }
        // A plugin reports its error in the key `msg`. Without that, the last line of its log is used.
        let cause =
            response.as_ref().and_then(|response| response["msg"].as_str()).filter(|text| !text.is_empty());
        let log = String::from_utf8_lossy(&output.stderr);
        let last = log.lines().last().unwrap_or("it failed without a message");
        Err(failed(cause.unwrap_or(last).to_owned()))
    }
}

/// Returns the first IPv4 address that a plugin's result assigns to the container, if there is one. In the
/// result, `interface` is an index into `interfaces`:
///
/// ```text
/// {"interfaces": [{"name": "eth1", "sandbox": "/run/netns/a"}],
///  "ips": [{"interface": 0, "address": "10.0.0.5/24"}]}
/// ```
pub(super) fn find_container_address(result: &Value) -> Option<Ipv4Addr> {
    // Plugins also list interfaces of the node. Only interfaces inside the container have a `sandbox`. An
    // address without an interface belongs to the container.
    let is_inside = |ip: &&Value| match ip["interface"].as_u64().and_then(|index| usize::try_from(index).ok())
    {
        Some(index) => result["interfaces"][index]["sandbox"].as_str().is_some_and(|path| !path.is_empty()),
        None => true,
    };
    let mut ips = result["ips"].as_array().into_iter().flatten().filter(is_inside);
    ips.find_map(|ip| ip["address"].as_str()?.split('/').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_addresses_inside_the_container_are_returned() {
        let result = json!({
            "interfaces": [{"name": "cni0"}, {"name": "eth1", "sandbox": "/run/netns/a"}],
            "ips": [
                {"interface": 0, "address": "10.1.0.1/16"},
                {"interface": 1, "address": "fd00::2/64"},
                {"interface": 1, "address": "10.1.0.2/16"},
            ],
        });
        assert_eq!(find_container_address(&result), Some(Ipv4Addr::new(10, 1, 0, 2)));
        assert_eq!(
            find_container_address(&json!({"ips": [{"address": "10.1.0.3/16"}]})),
            Some(Ipv4Addr::new(10, 1, 0, 3))
        );
        assert_eq!(find_container_address(&Value::Null), None);
    }
}
