//! Containers of a service's tasks, in the format of the Docker Engine API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    containers::{Healthcheck, MountRequest, Ulimit},
    json::{deserialize_words, is_default, omit_defaults},
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::swarm) struct Privileges {
    pub(in crate::swarm) credential_spec: Option<Value>,
    #[serde(rename = "SELinuxContext")]
    pub(in crate::swarm) selinux_context: Option<SelinuxContext>,
    #[serde(skip_serializing_if = "is_default")]
    pub(in crate::swarm) seccomp: Option<Seccomp>,
    #[serde(skip_serializing_if = "is_default")]
    pub(in crate::swarm) app_armor: Option<AppArmor>,
    pub(in crate::swarm) no_new_privileges: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::swarm) struct SelinuxContext {
    pub(in crate::swarm) disable: bool,
    pub(in crate::swarm) user: String,
    pub(in crate::swarm) role: String,
    #[serde(rename = "Type")]
    pub(in crate::swarm) kind: String,
    pub(in crate::swarm) level: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::swarm) struct FileTarget {
    pub(in crate::swarm) name: String,
    #[serde(rename = "UID")]
    pub(in crate::swarm) uid: String,
    #[serde(rename = "GID")]
    pub(in crate::swarm) gid: String,
    pub(in crate::swarm) mode: u32,
}

omit_defaults! {
    /// Settings of a container. Fields with their default value are omitted, as by Docker.
    pub(in crate::swarm) struct ContainerSpec {
        pub(in crate::swarm) image: String,
        pub(in crate::swarm) labels: BTreeMap<String, String>,
        /// Replaces the image's entrypoint and command.
        #[serde(deserialize_with = "deserialize_words")]
        pub(in crate::swarm) command: Option<Vec<String>>,
        /// Replaces the image's command.
        #[serde(deserialize_with = "deserialize_words")]
        pub(in crate::swarm) args: Option<Vec<String>>,
        pub(in crate::swarm) hostname: String,
        pub(in crate::swarm) env: Vec<String>,
        pub(in crate::swarm) dir: String,
        pub(in crate::swarm) user: String,
        pub(in crate::swarm) groups: Vec<String>,
        pub(in crate::swarm) privileges: Option<Privileges>,
        pub(in crate::swarm) init: Option<bool>,
        pub(in crate::swarm) stop_signal: String,
        #[serde(rename = "TTY")]
        pub(in crate::swarm) tty: bool,
        pub(in crate::swarm) open_stdin: bool,
        pub(in crate::swarm) read_only: bool,
        pub(in crate::swarm) mounts: Vec<MountRequest>,
        /// Time between the stop signal and `SIGKILL`, in nanoseconds.
        pub(in crate::swarm) stop_grace_period: Option<i64>,
        pub(in crate::swarm) healthcheck: Option<Healthcheck>,
        /// Entries of the file `/etc/hosts`: `10.0.0.1 name`.
        pub(in crate::swarm) hosts: Vec<String>,
        #[serde(rename = "DNSConfig")]
        pub(in crate::swarm) dns_config: Option<Dns>,
        pub(in crate::swarm) secrets: Vec<FileReference>,
        pub(in crate::swarm) configs: Vec<FileReference>,
        pub(in crate::swarm) isolation: String,
        pub(in crate::swarm) sysctls: BTreeMap<String, String>,
        pub(in crate::swarm) capability_add: Vec<String>,
        pub(in crate::swarm) capability_drop: Vec<String>,
        pub(in crate::swarm) ulimits: Vec<Ulimit>,
        pub(in crate::swarm) oom_score_adj: i64,
    }

    pub(in crate::swarm) struct Seccomp {
        /// `default`, `unconfined` or `custom`.
        pub(in crate::swarm) mode: String,
        /// Custom profile in base64.
        pub(in crate::swarm) profile: String,
    }

    pub(in crate::swarm) struct AppArmor {
        /// `default` or `disabled`.
        pub(in crate::swarm) mode: String,
    }

    pub(in crate::swarm) struct Dns {
        pub(in crate::swarm) nameservers: Vec<String>,
        pub(in crate::swarm) search: Vec<String>,
        pub(in crate::swarm) options: Vec<String>,
    }

    /// Secret or config in a container. The fields for the other kind are absent.
    pub(in crate::swarm) struct FileReference {
        pub(in crate::swarm) file: Option<FileTarget>,
        /// Set for a config that the container does not see, such as credentials of Windows.
        pub(in crate::swarm) runtime: Option<Value>,
        #[serde(rename = "SecretID")]
        pub(in crate::swarm) secret_id: String,
        pub(in crate::swarm) secret_name: String,
        #[serde(rename = "ConfigID")]
        pub(in crate::swarm) config_id: String,
        pub(in crate::swarm) config_name: String,
    }
}
