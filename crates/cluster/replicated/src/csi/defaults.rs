//! Default settings for CSI drivers. In Kubernetes, the manifests of a driver supply them.

use std::collections::BTreeMap;
use wharf_model::{CsiOrigin, CsiScope, Volume, VolumeSpec};

/// File system of new disks. Without one, Ceph's driver makes ext2, which has no journal.
const DEFAULT_FS_TYPE: &str = "ext4";
/// Parameter that Ceph's drivers need for snapshots as well as for volumes.
const CLUSTER_OPTION: &str = "clusterID";

/// Returns the file system to request when a volume without `fs_type` is created, or an empty text to leave
/// it to the driver.
///
/// Only disks need a file system, but CSI does not tell disks from shared directories. So if the driver
/// rejects the file system, the agent repeats the request without it.
#[must_use]
pub fn choose_default_fs_type<'a>(volume: &'a Volume, origin: &CsiOrigin) -> &'a str {
    if *origin != CsiOrigin::Empty {
        // A volume that is restored from a snapshot contains the file system of the present volume.
        let handle = volume.csi.as_ref().and_then(|csi| csi.storage.handle.as_ref());
        return handle.map_or("", |handle| &handle.fs_type);
    }
    let spec = volume.spec.csi.as_deref();
    // A volume that several nodes use at once is taken for a shared directory.
    let may_be_disk = spec.is_none_or(|spec| spec.scope == CsiScope::Single);
    // Several drivers have an option such as `fsType`. A default in the request would override it.
    let is_chosen = spec.is_some_and(|spec| !spec.fs_type.is_empty())
        || volume.spec.options.keys().any(|key| key.to_ascii_lowercase().ends_with("fstype"));
    if may_be_disk && !is_chosen { DEFAULT_FS_TYPE } else { "" }
}

/// Returns the parameters for the snapshots of a volume. The volume's own `driver_opts` are not passed on,
/// except for `clusterID`, because drivers reject unknown parameters.
#[must_use]
pub fn choose_snapshot_options(spec: &VolumeSpec) -> BTreeMap<String, String> {
    let mut options = spec.csi.as_ref().map(|csi| csi.snapshot_options.clone()).unwrap_or_default();
    if let Some(cluster) = spec.options.get(CLUSTER_OPTION) {
        options.entry(CLUSTER_OPTION.to_owned()).or_insert_with(|| cluster.clone());
    }
    options
}
