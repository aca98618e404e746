//! Model of a merged, interpolated and checked project.
//!
//! Settings have the types of [`wharf_model`]. The types here contain what only Compose has: keys
//! that refer to other entries of the files, builds, and the difference between an absent value and a
//! default, which `wharf config` shows.

mod build;
mod deploy;
mod health;
mod mount;
mod network;
mod port;
mod service;
mod stored_files;

use std::collections::BTreeMap;

use indexmap::IndexMap;
use wharf_model::{BackupPolicy, CsiSpec, LOCAL_DRIVER};

pub use build::{Build, BuildContext, BuildNetwork};
pub use deploy::{Deploy, DeployMode, DeviceRequest, RestartPolicy, UpdateConfig};
pub use health::Healthcheck;
pub use mount::{Mount, MountFrom, MountKind, Tmpfs};
pub use network::{Network, NetworkMode};
pub use port::Port;
pub(crate) use port::parse_port_range;
pub(crate) use service::{CONDITIONS, SERVICE_PREFIX};
pub use service::{Logging, Service};
pub use stored_files::{FileUse, Origin, StoredFile};

/// Content of the Compose files of one stack.
#[derive(Debug, Clone, PartialEq)]
pub struct Project {
    /// Name of the project, which is also the name of the stack.
    pub name: String,
    /// Services by name, in the order of the files.
    pub services: IndexMap<String, Service>,
    /// Networks by key, in the order of the files. `default` exists only if a service uses it.
    pub networks: IndexMap<String, Network>,
    /// Named volumes by key, in the order of the files.
    pub volumes: IndexMap<String, Volume>,
    /// Secrets by key, in the order of the files.
    pub secrets: IndexMap<String, StoredFile>,
    /// Configs by key, in the order of the files.
    pub configs: IndexMap<String, StoredFile>,
    /// Env files that SOPS has encrypted. In the project, marks such as `<encrypted:NAME>` stand for their
    /// values.
    pub encrypted: crate::EncryptedVariables,
}

/// Named volume of the project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volume {
    /// Name in the cluster: the value of `name:`, or `<project>_<key>`, or the key of an external volume.
    pub name: String,
    /// Volume driver, if the file sets one: `local` or the name of a plugin.
    pub driver: Option<String>,
    /// Options of the driver. For `local`, these are `type`, `o` and `device` of the volume's mount.
    pub driver_opts: BTreeMap<String, String>,
    /// Set if the volume is not managed by the project.
    pub external: bool,
    /// Labels of the volume.
    pub labels: BTreeMap<String, String>,
    /// Settings for backups. Their secrets are named by their keys in the project.
    pub backup: Option<BackupPolicy>,
    /// Settings for a copy on a second node.
    pub standby: Option<wharf_model::StandbyPolicy>,
    /// `false` if restore points leave the volume out (`x-wharf-restore-point`).
    pub restore_point: Option<bool>,
    /// Settings for a CSI driver (`x-cluster-spec`). Their secrets are named by their keys in the project.
    pub csi: Option<CsiSpec>,
}

impl Volume {
    /// Returns the name of the volume's plugin, or `None` for the driver `local`.
    #[must_use]
    pub fn plugin(&self) -> Option<&str> {
        self.driver.as_deref().filter(|driver| *driver != LOCAL_DRIVER)
    }

    /// Creates a volume with default settings.
    pub(crate) fn named(name: String) -> Self {
        Volume { name, ..Volume::default() }
    }
}
