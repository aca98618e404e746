//! Services of a checked project.

use std::collections::BTreeMap;
use std::time::Duration;

use wharf_model::{
    AllowedSources, Condition, ContainerSpec, Dependency, ImagePolicy, LogDriver, PullPolicy, TrafficPolicy,
};

use super::{Build, Deploy, FileUse, Healthcheck, Mount, NetworkMode, Port, Tmpfs};

/// Prefix of a service's name in the keys that share its namespaces.
pub(crate) const SERVICE_PREFIX: &str = "service:";

/// Conditions of `depends_on` with their names in Compose files.
pub(crate) const CONDITIONS: [(&str, Condition); 3] = [
    ("service_started", Condition::Started),
    ("service_healthy", Condition::Healthy),
    ("service_completed_successfully", Condition::Completed),
];

/// Service of a [`Project`](super::Project).
#[derive(Debug, Clone, PartialEq)]
pub struct Service {
    /// Name within the project.
    pub name: String,
    /// Settings of the containers that the cluster gets unchanged. Settings that have their own field below,
    /// such as ports and mounts, have their defaults here.
    pub container: ContainerSpec,
    /// Settings for building the image with `wharf apply --build`.
    pub build: Option<Build>,
    /// True for `pull_policy: build` with a `build`: each apply builds the image, also without `--build`.
    pub always_builds: bool,
    /// Configs that are mounted as files.
    pub configs: Vec<FileUse>,
    /// Name under which Docker's API shows the container.
    pub container_name: Option<String>,
    /// Services that have to start first, with the conditions to wait for.
    pub depends_on: BTreeMap<String, Dependency>,
    /// Number, placement, resources and updates of tasks.
    pub deploy: Deploy,
    /// Ports that containers listen on, for information only.
    pub expose: Vec<String>,
    /// Health check. The default is the image's.
    pub healthcheck: Option<Healthcheck>,
    /// Log settings. The default is the node's.
    pub logging: Option<Logging>,
    /// Networks of the containers (`networks` or `network_mode`).
    pub network: NetworkMode,
    /// Platform of the image, such as `linux/amd64`. If absent, any node is allowed.
    pub platform: Option<String>,
    /// Published ports, one entry per port.
    pub ports: Vec<Port>,
    /// Rule for when the image is pulled. The default is [`PullPolicy::Missing`].
    pub pull_policy: Option<PullPolicy>,
    /// Path of the seccomp profile whose content is in `container`.
    pub seccomp_path: Option<String>,
    /// Secrets that are mounted as files.
    pub secrets: Vec<FileUse>,
    /// Time that the container has to stop before it is killed.
    pub stop_grace_period: Option<Duration>,
    /// File systems in memory (`tmpfs:`).
    pub tmpfs: Vec<Tmpfs>,
    /// Entries of `volumes:`.
    pub volumes: Vec<Mount>,
    /// Tasks that nodes prefer (`x-wharf-traffic`).
    pub traffic: TrafficPolicy,
    /// Whether a new image takes a restore point, if the file says so (`x-wharf-restore-point`).
    pub restore_point: Option<bool>,
    /// Addresses that may connect to the published ports (`x-wharf-allow`).
    pub allowed_sources: AllowedSources,
    /// Which new images the service gets, and when (`x-wharf-update`).
    pub image_policy: Option<ImagePolicy>,
}

/// Log settings of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Logging {
    /// Log driver. The default is the node's.
    pub driver: Option<LogDriver>,
    /// Size in bytes at which a log file is rotated.
    pub max_size: Option<u64>,
    /// Number of rotated log files.
    pub max_file: Option<u32>,
    /// All other options in a normalised form: sizes in bytes, addresses with a port.
    pub options: BTreeMap<String, String>,
}
