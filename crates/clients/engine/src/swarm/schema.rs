//! Services in the format of the Docker Engine API. Clients read a service, change a field and send
//! everything back. The same fields as in Docker are omitted if they are empty.

mod container;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::json::{is_default, omit_defaults};
pub(super) use container::{AppArmor, ContainerSpec, Dns, FileReference, FileTarget, Privileges, Seccomp};

/// Settings of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ServiceSpec {
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) task_template: TaskSpec,
    pub(super) mode: Mode,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) update_config: Option<UpdateConfig>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) rollback_config: Option<UpdateConfig>,
    /// Older place for the networks of `task_template`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) networks: Vec<NetworkAttachment>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) endpoint_spec: Option<EndpointSpec>,
}

/// Marks a global service or job, which has no further settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Global {}

/// Settings for replacing tasks. Times are in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct UpdateConfig {
    pub(super) parallelism: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) delay: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) failure_action: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) monitor: i64,
    pub(super) max_failure_ratio: f64,
    pub(super) order: String,
}

/// Settings of a service's tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TaskSpec {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) container_spec: Option<ContainerSpec>,
    /// Settings of a plugin service, which Wharf rejects.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) plugin_spec: Option<Value>,
    /// Settings for the runtime `attachment`. Wharf rejects that runtime, and does not use this field.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) network_attachment_spec: Option<Value>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) resources: Option<Resources>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) restart_policy: Option<RestartPolicy>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) placement: Option<Placement>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) networks: Vec<NetworkAttachment>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) log_driver: Option<LogDriver>,
    /// Counter that clients increment to replace the tasks without another change.
    pub(super) force_update: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) runtime: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NamedResource {
    pub(super) kind: String,
    pub(super) value: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct DiscreteResource {
    pub(super) kind: String,
    pub(super) value: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Preference {
    pub(super) spread: Option<Spread>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Spread {
    /// Property of a node: `node.labels.zone`.
    pub(super) spread_descriptor: String,
}

omit_defaults! {
    /// Number of tasks. One of the fields is set.
    pub(super) struct Mode {
        pub(super) replicated: Option<Replicated>,
        pub(super) global: Option<Global>,
        pub(super) replicated_job: Option<ReplicatedJob>,
        pub(super) global_job: Option<Global>,
    }

    pub(super) struct Replicated {
        pub(super) replicas: Option<u64>,
    }

    pub(super) struct ReplicatedJob {
        pub(super) max_concurrent: Option<u64>,
        pub(super) total_completions: Option<u64>,
    }

    pub(super) struct EndpointSpec {
        pub(super) mode: String,
        pub(super) ports: Vec<Port>,
    }

    pub(super) struct Port {
        pub(super) name: String,
        pub(super) protocol: String,
        pub(super) target_port: u32,
        /// 0 means any free port.
        pub(super) published_port: u32,
        pub(super) publish_mode: String,
    }

    /// Network of a service.
    pub(super) struct NetworkAttachment {
        /// Id of the network. Requests may contain its name.
        pub(super) target: String,
        pub(super) aliases: Vec<String>,
        pub(super) driver_opts: BTreeMap<String, String>,
    }

    pub(super) struct Resources {
        pub(super) limits: Option<Amounts>,
        pub(super) reservations: Option<Amounts>,
    }

    /// Amounts of resources; 0 means none.
    pub(super) struct Amounts {
        #[serde(rename = "NanoCPUs")]
        pub(super) nano_cpus: i64,
        pub(super) memory_bytes: i64,
        /// Only for limits.
        pub(super) pids: i64,
        /// Only for reservations.
        pub(super) generic_resources: Vec<GenericResource>,
    }

    /// Reserved devices: a number of one kind, or a single one by its name.
    pub(super) struct GenericResource {
        pub(super) named_resource_spec: Option<NamedResource>,
        pub(super) discrete_resource_spec: Option<DiscreteResource>,
    }

    /// Restart policy. Times are in nanoseconds.
    pub(super) struct RestartPolicy {
        pub(super) condition: String,
        pub(super) delay: Option<i64>,
        /// 0 means unlimited.
        pub(super) max_attempts: Option<u64>,
        pub(super) window: Option<i64>,
    }

    pub(super) struct Placement {
        pub(super) constraints: Vec<String>,
        pub(super) preferences: Vec<Preference>,
        pub(super) max_replicas: u64,
        pub(super) platforms: Vec<Platform>,
    }

    pub(super) struct Platform {
        pub(super) architecture: String,
        #[serde(rename = "OS")]
        pub(super) os: String,
    }

    pub(super) struct LogDriver {
        pub(super) name: String,
        pub(super) options: BTreeMap<String, String>,
    }
}
