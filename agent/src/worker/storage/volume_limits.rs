//! Gives the volumes of a task their size limits before it starts.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::anyhow;

use super::mounts::MountError;
use crate::spec::volume_data_dir;
use crate::volumes::quota::{self, QuotaError};
use crate::volumes::standby::Standbys;

/// Creates the volumes that are missing, and sets their limits. `limits` contains bytes by the volumes'
/// names. `node` is the node's name, for messages. Blocks.
pub(in crate::worker) fn apply_all(
    volumes: &Path,
    standbys: &Standbys,
    limits: &BTreeMap<String, u64>,
    node: &str,
) -> Result<(), MountError> {
    for (name, bytes) in limits {
        let applied = match standbys.apply_limit(name) {
            // A volume that is replicated to a standby node has its limit in a file system of its own.
            Some(applied) => applied,
            None => quota::apply_limit(&volume_data_dir(volumes, name), *bytes),
        };
        applied.map_err(|error| {
            let is_permanent = !matches!(error, QuotaError::Io(_));
            let source = match error {
                QuotaError::CreatedWithoutLimit => anyhow!(
                    "{error}; to copy it to a directory with one: wharf volume snapshot {name} --name limit, then wharf \
                     volume restore {name} --snapshot limit"
                ),
                QuotaError::Unsupported(_) | QuotaError::Io(_) => error.into(),
            };
            MountError::Volume { node: node.to_owned(), name: name.clone(), source, is_permanent }
        })?;
    }
    Ok(())
}
