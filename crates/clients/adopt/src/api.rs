//! Models of the answers of Docker's API, from Docker 20.10 on. They have the fields that Wharf reads.
//!
//! A field without `default` is required, so an answer that lacks it is an error, and never reads as empty.
//! The others are those that Docker omits, or writes as null, when they are empty. States and types are
//! strings, so that a value of a later Docker does not fail a survey.

#![allow(missing_docs, reason = "the fields have the names and meanings of Docker's reference")]

mod container;
mod host_config;
mod swarm;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Deref;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use container::*;
pub use host_config::*;
pub use swarm::*;

/// Labels or options, by their names.
pub type Pairs = BTreeMap<String, String>;

/// Returns the value of a label or an option. To Docker, one that is not set is empty.
#[must_use]
pub fn find_value<'a>(pairs: &'a Pairs, name: &str) -> &'a str {
    pairs.get(name).map_or("", String::as_str)
}

/// Parses an answer of Docker.
///
/// # Errors
/// If it is no JSON, lacks a required key, or has a value of another type.
pub fn parse<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    read(serde_json::from_str(text)?)
}

/// Does the same as [`parse`] for parsed JSON.
///
/// # Errors
/// If it lacks a required key, or has a value of another type.
pub fn read<T: DeserializeOwned>(mut json: Value) -> serde_json::Result<T> {
    remove_nulls(&mut json);
    serde_json::from_value(json)
}

/// To Go, null and a missing key are the same. Only `Mounts` must be told apart from a missing key, because a
/// container that seems to have none would move without its data.
fn remove_nulls(json: &mut Value) {
    match json {
        Value::Object(entries) => entries.retain(|key, value| {
            if key == "Mounts" && value.is_null() {
                *value = Value::Array(Vec::new());
            }
            remove_nulls(value);
            !value.is_null()
        }),
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Model with the whole answer, for those who store it or send it back to Docker with its unknown fields.
#[derive(Debug, Clone)]
pub struct Whole<T> {
    pub model: T,
    pub json: Value,
}

impl<T> Deref for Whole<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.model
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Whole<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        let model = serde_json::from_value(json.clone()).map_err(serde::de::Error::custom)?;
        Ok(Whole { model, json })
    }
}

/// `GET /version`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Version {
    pub api_version: String,
    #[serde(default, rename = "MinAPIVersion")]
    pub min_api_version: String,
    #[serde(default)]
    pub platform: Named,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Named {
    pub name: String,
}

/// `GET /info`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Info {
    pub name: String,
    pub docker_root_dir: String,
    #[serde(default)]
    pub cgroup_version: String,
    #[serde(default)]
    pub security_options: Vec<String>,
    #[serde(default)]
    pub swarm: SwarmInfo,
}

impl Info {
    /// Returns whether the engine has a security option, such as `name=userns`.
    #[must_use]
    pub fn has_security_option(&self, option: &str) -> bool {
        self.security_options.iter().any(|found| found.starts_with(option))
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SwarmInfo {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub control_available: bool,
}

/// `GET /images/ID/json`, or an entry of the list.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Image {
    pub id: String,
    #[serde(default)]
    pub repo_tags: Vec<String>,
    #[serde(default)]
    pub repo_digests: Vec<String>,
    #[serde(default)]
    pub config: Config,
    /// Only containerd's store has them, and only if the request asks for them.
    #[serde(default)]
    pub manifests: Vec<ImageManifest>,
}

impl Image {
    /// Returns whether a container runs this image, or its manifest under an earlier id.
    #[must_use]
    pub fn is_run_by(&self, container: &Container) -> bool {
        let running = container.image_manifest_descriptor.as_ref().map(|manifest| &manifest.digest);
        self.id == container.image
            || self.manifests.iter().any(|manifest| manifest.available && Some(&manifest.id) == running)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageManifest {
    #[serde(rename = "ID")]
    pub id: String,
    /// True if Docker has all its layers.
    pub available: bool,
}

/// `GET /volumes`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volumes {
    #[serde(default)]
    pub volumes: Vec<Whole<Volume>>,
}

/// `GET /volumes/NAME`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    pub name: String,
    pub driver: String,
    pub mountpoint: String,
    #[serde(default)]
    pub labels: Pairs,
    #[serde(default)]
    pub options: Pairs,
}

impl Volume {
    /// Returns whether the data is in Docker's own directory, not in a plugin or on a mounted file system.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.driver == "local" && find_value(&self.options, "device").is_empty()
    }
}

/// `GET /networks/ID`, or an entry of the list.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    pub id: String,
    pub name: String,
    pub driver: String,
    pub scope: String,
    pub internal: bool,
    #[serde(default)]
    pub attachable: bool,
    #[serde(default, rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    #[serde(default, rename = "IPAM")]
    pub ipam: Ipam,
    #[serde(default)]
    pub options: Pairs,
    #[serde(default)]
    pub labels: Pairs,
}

impl Network {
    /// Returns its IPv4 subnet.
    #[must_use]
    pub fn find_subnet(&self) -> Option<&str> {
        self.ipam.config.iter().map(|range| range.subnet.as_str()).find(|subnet| subnet.contains('.'))
    }

    /// Returns its IPv4 gateway. Docker may omit that if it is the first address of the subnet.
    #[must_use]
    pub fn find_gateway(&self) -> Option<Ipv4Addr> {
        self.ipam.config.iter().find_map(|range| range.gateway.parse().ok()).or_else(|| {
            let base: Ipv4Addr = self.find_subnet()?.split('/').next()?.parse().ok()?;
            base.to_bits().checked_add(1).map(Ipv4Addr::from_bits)
        })
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ipam {
    pub config: Vec<AddressRange>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AddressRange {
    pub subnet: String,
    pub gateway: String,
}
