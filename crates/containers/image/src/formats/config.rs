//! Configuration of an image, a JSON document: the process to run, the layers of the root filesystem, and the
//! build history.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::formats::digest::Digest;
use crate::formats::manifest::{MAX_DOCUMENT_SIZE, null_as_default};
use crate::formats::platform::Platform;

/// Settings that a runtime needs to run the image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `user`, `uid`, `user:group` or `uid:gid`; empty means root.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Exposed ports: `80/tcp`, `53/udp`, ...
    #[serde(with = "set_of_empty_objects", skip_serializing_if = "Vec::is_empty")]
    pub exposed_ports: Vec<String>,
    /// Environment variables: `NAME=value`.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// First arguments of the command.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// Command, or its arguments if there is an entrypoint.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    /// Paths at which volumes are mounted.
    #[serde(with = "set_of_empty_objects", skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Working directory; empty means `/`.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub working_dir: String,
    /// Labels of the image.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Signal that stops the process; empty means SIGTERM.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    /// Docker extension: health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Healthcheck>,
    /// Docker extension: instructions for images that are built on this image.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub on_build: Vec<String>,
    /// Docker extension: shell that builds use for commands.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<String>,
}

/// Docker's health check. Durations are in nanoseconds; 0 means the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// `["NONE"]`, `["CMD", ...]` or `["CMD-SHELL", "..."]`; empty inherits the base image's check.
    #[serde(deserialize_with = "null_as_default")]
    pub test: Vec<String>,
    /// Interval between checks.
    #[serde(skip_serializing_if = "is_zero")]
    pub interval: u64,
    /// Timeout of one check.
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout: u64,
    /// Time after the start in which failures do not count.
    #[serde(skip_serializing_if = "is_zero")]
    pub start_period: u64,
    /// Interval between checks in the start period.
    #[serde(skip_serializing_if = "is_zero")]
    pub start_interval: u64,
    /// Consecutive failures until the container is unhealthy.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(n: &u64) -> bool {
    *n == 0
}

/// Complete configuration document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigFile {
    /// Docker extension, set only in an image that was committed from a container: the ID of that container's
    /// image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Build time, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// Author of the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// Processor architecture. Some old tools omit it.
    #[serde(default)]
    pub architecture: String,
    /// Operating system.
    #[serde(default)]
    pub os: String,
    /// Variant of the architecture.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
    /// Settings for running the image.
    #[serde(default, deserialize_with = "null_as_default")]
    pub config: ImageConfig,
    /// Uncompressed layers.
    pub rootfs: RootFs,
    /// Build steps.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<History>,
}

/// Layers, identified by the digests of their uncompressed archives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootFs {
    /// Type of the root filesystem, which is always `layers`.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// Digest of each layer's uncompressed archive (its "diff ID"), lowest layer first.
    #[serde(default, deserialize_with = "null_as_default")]
    pub diff_ids: Vec<Digest>,
}

/// Build step of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Time of the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// Command of the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// Comment on the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// Set if the step created no layer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub empty_layer: bool,
}

/// Errors in an image configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The document is not valid JSON or lacks required fields.
    #[error("not a valid image config: {0}")]
    Malformed(String),
    /// The image configuration and the manifest have different numbers of layers.
    #[error("the image config lists {config} layers, the manifest {manifest}")]
    LayerCount {
        /// Number of `diff_ids`.
        config: usize,
        /// Number of layers in the manifest.
        manifest: usize,
    },
}

impl ConfigFile {
    /// Parses a configuration blob.
    pub fn parse(bytes: &[u8]) -> Result<Self, ConfigError> {
        if bytes.len() as u64 > MAX_DOCUMENT_SIZE {
            return Err(ConfigError::Malformed(format!("more than {MAX_DOCUMENT_SIZE} bytes")));
        }
        serde_json::from_slice(bytes).map_err(|e| ConfigError::Malformed(e.to_string()))
    }

    /// Parses the configuration of an image and checks that it lists as many layers as the manifest.
    pub(crate) fn parse_for_manifest(bytes: &[u8], manifest_layers: usize) -> Result<Self, ConfigError> {
        let parsed = ConfigFile::parse(bytes)?;
        let config_layers = parsed.rootfs.diff_ids.len();
        if config_layers != manifest_layers {
            return Err(ConfigError::LayerCount { config: config_layers, manifest: manifest_layers });
        }
        Ok(parsed)
    }

    /// Returns the platform that the image is built for, if it is specified.
    pub fn platform(&self) -> Option<Platform> {
        if self.architecture.is_empty() {
            return None;
        }
        let os = if self.os.is_empty() { "linux".to_owned() } else { self.os.clone() };
        Some(
            Platform { os, architecture: self.architecture.clone(), variant: self.variant.clone() }
                .normalized(),
        )
    }

    /// Returns the chain ID of each layer, lowest first.
    pub fn chain_ids(&self) -> Vec<Digest> {
        let mut chain_ids: Vec<Digest> = Vec::with_capacity(self.rootfs.diff_ids.len());
        for diff_id in &self.rootfs.diff_ids {
            chain_ids.push(next_chain_id(&chain_ids, *diff_id));
        }
        chain_ids
    }
}

/// Returns the chain ID of a new layer, which identifies it together with all layers below it. `below` holds
/// the chain IDs of these layers, lowest first. As defined by the OCI image spec, the lowest layer has its
/// diff ID, and each other layer has `sha256(previous + " " + diff_id)`.
pub fn next_chain_id(below: &[Digest], diff_id: Digest) -> Digest {
    match below.last() {
        None => diff_id,
        Some(previous) => Digest::of(format!("{previous} {diff_id}").as_bytes()),
    }
}

/// Converts between a list of strings and the form in which Docker writes a set: an object whose values are
/// all empty, such as `{"80/tcp": {}}`.
mod set_of_empty_objects {
    use std::collections::BTreeMap;

    use serde::de::IgnoredAny;
    use serde::ser::SerializeMap;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(keys: &[String], serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(keys.len()))?;
        for key in keys {
            map.serialize_entry(key, &BTreeMap::<(), ()>::new())?;
        }
        map.end()
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
        let map = Option::<BTreeMap<String, IgnoredAny>>::deserialize(deserializer)?;
        Ok(map.unwrap_or_default().into_keys().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_docker_config() {
        let text = r#"{"architecture":"arm64","variant":"v8","os":"linux","created":"2024-01-01T00:00:00Z",
            "config":{"Hostname":"","Env":["PATH=/bin"],"Cmd":["sh"],"Entrypoint":null,"ExposedPorts":{"80/tcp":{}},
            "Volumes":{"/data":{}},"WorkingDir":"/w","Labels":null,"StopSignal":"SIGQUIT",
            "Healthcheck":{"Test":["CMD-SHELL","true"],"Interval":5000000000,"Retries":3}},
            "rootfs":{"type":"layers","diff_ids":[]},"history":[{"created_by":"x","empty_layer":true}]}"#;
        let file = ConfigFile::parse(text.as_bytes()).unwrap();
        assert_eq!(file.platform().unwrap().to_string(), "linux/arm64");
        assert_eq!(file.config.exposed_ports, ["80/tcp"]);
        assert_eq!(file.config.volumes, ["/data"]);
        assert_eq!(file.config.healthcheck.as_ref().unwrap().interval, 5_000_000_000);
        let again = ConfigFile::parse(&serde_json::to_vec(&file).unwrap()).unwrap();
        assert_eq!(again, file);
    }

    #[test]
    fn only_rootfs_is_required() {
        let file = ConfigFile::parse(br#"{"rootfs":{"diff_ids":null},"config":null}"#).unwrap();
        assert_eq!(file.platform(), None);
        assert!(ConfigFile::parse(b"{}").is_err());
        assert!(ConfigFile::parse(br#"{"rootfs":{"diff_ids":["sha256:xyz"]}}"#).is_err());
    }

    #[test]
    fn chain_ids_follow_the_spec() {
        let a = Digest::of(b"a");
        let b = Digest::of(b"b");
        let file =
            ConfigFile::parse(format!(r#"{{"rootfs":{{"diff_ids":["{a}","{b}"]}}}}"#).as_bytes()).unwrap();
        assert_eq!(file.chain_ids(), [a, Digest::of(format!("{a} {b}").as_bytes())]);
    }
}
