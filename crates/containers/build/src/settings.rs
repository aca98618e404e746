//! Settings of a build that the client sends to the node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::dockerfile::RunNetwork;

/// Settings that apply to all commands of a build.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandSettings {
    /// Network for `RUN` instructions that do not set one.
    pub network: RunNetwork,
    /// Allows `RUN --network=host`, like BuildKit's entitlement `network.host`. It is also allowed if
    /// `network` is [`RunNetwork::Host`].
    pub allow_host_network: bool,
    /// Additional entries of `/etc/hosts`, as host name and address. The address `host-gateway` means the
    /// node.
    pub hosts: Vec<(String, String)>,
    /// Size of `/dev/shm` in bytes.
    pub shm_size: Option<u64>,
    /// Resource limits by name, as soft and hard value. -1 means unlimited.
    pub ulimits: BTreeMap<String, (i64, i64)>,
}

/// Selects the steps of a build whose results are exported to a cache image in a registry (`--cache-to`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheMode {
    /// All steps.
    #[default]
    Max,
    /// Only steps whose layers are part of the image.
    Min,
}

impl CacheMode {
    /// Parses the description of a cache image, and returns the image's name and the mode. There are two
    /// forms:
    ///
    /// * `NAME` has the mode [`CacheMode::Max`].
    /// * `type=registry,ref=NAME[,mode=min|max]` has the mode [`CacheMode::Min`] by default, as in BuildKit.
    ///
    /// # Errors
    /// If the second form has another type than `registry`, an invalid mode, an unsupported field, or no
    /// name.
    pub fn parse_image(text: &str) -> anyhow::Result<(&str, CacheMode)> {
        if !text.contains('=') {
            return Ok((text, CacheMode::Max));
        }
        let invalid = |reason: &str| anyhow::anyhow!("{reason}");
        let mut name = None;
        let mut mode = CacheMode::Min;
        for field in text.split(',') {
            match field.split_once('=') {
                Some(("type", "registry")) => {}
                Some(("type", _)) => {
                    return Err(invalid("only registries can store caches; write type=registry"));
                }
                Some(("ref", value)) => name = Some(value).filter(|value| !value.is_empty()),
                Some(("mode", "min")) => mode = CacheMode::Min,
                Some(("mode", "max")) => mode = CacheMode::Max,
                Some(("mode", _)) => return Err(invalid("mode must be min or max")),
                // The cache is always an image manifest with OCI media types, so these options change
                // nothing.
                Some(("image-manifest" | "oci-mediatypes", "true")) => {}
                _ => return Err(invalid(&format!("{field} is not supported"))),
            }
        }
        name.map(|name| (name, mode)).ok_or_else(|| invalid("ref=NAME is missing"))
    }
}
