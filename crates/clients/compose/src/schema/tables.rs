//! Keys of the Compose specification. Each `Shape` describes one kind of mapping:
//!
//! * `keys` are the supported keys, each written as `key(NAME, KIND, MERGE)`.
//! * `unsupported` keys are errors (`unsupported_with_hint`), or have no effect and cause a warning
//!   (`ignored`). Users see the text as a hint.
//!
//! Both lists must be sorted by name. The test `tables_are_sorted_and_unique` checks this, and `merge_keys`
//! relies on it. `tests/compose/references.rs` derives `docs/compose-keys.md` and `docs/compose.schema.json`
//! from these tables.
//!
//! The [`super::Kind`] says which keys are checked inside of the value:
//!
//! | kind | value | example |
//! |---|---|---|
//! | `Value` | usually a scalar or a list of scalars; not checked here | `image`, `dns` |
//! | `Free` | has keys that the user chooses; not checked either | `labels` |
//! | `Object(&S)` | a mapping with the keys of `S` | `deploy` |
//! | `Named(&S)` | a mapping from the user's names to mappings with the keys of `S` | `services` |
//! | `List(&S)` | a list of mappings with the keys of `S`, or of short forms | `ports` |
//! | `ObjectOrList(&S)` | one mapping with the keys of `S`, or a list of them | `x-wharf-route` |
//!
//! The `Merge` rule applies if two files, or a service and the one that it extends, both set the key:
//!
//! | rule | result | use it for |
//! |---|---|---|
//! | `Replace` | the later value | scalars, and lists that are one value, such as `command` |
//! | `Deep` | both mappings, merged key by key | `Object` and `Named` |
//! | `Keyed` | the entries of both; the later value of a name wins | `Free` with `KEY=VALUE` pairs |
//! | `Append` | both lists | lists in which repetitions may stay |
//! | `Unique` | both lists, without repeated texts | sets, such as `cap_add` |
//! | `Targets` | both lists; a later item replaces those with its target | mounts and devices |
//! | `Files` | like `Targets`; an item without a target is known by its source | secrets and configs |
//! | `Ports` | both lists; a later item replaces those with its address, ports and protocol | `ports` |
//! | `Logging` | like `Deep`, but only the later value if the drivers differ | `logging` |
//!
//! For a new key, choose the kind by the form of its value. Take the rule that the Compose specification
//! gives, or else the one from the last column. If a `Keyed` value may be a list of pairs, `normalise.rs`
//! must also convert it to a mapping, because two lists would only be appended.

use super::Kind::{Free, List, Named, Object, ObjectOrList, Value};
use super::Merge::{Append, Deep, Files, Keyed, Logging, Ports, Replace, Targets, Unique};
use super::pre_start::STEP;
use super::route::ROUTE;
use super::{Key, Shape, Unsupported, ignored, key, merge_keys, unsupported_with_hint};
use crate::parse::kernel_settings;

/// Compose file.
pub static ROOT: Shape = Shape {
    keys: &[
        key("configs", Named(&STORED_FILE), Deep),
        key("include", List(&INCLUDE), Append),
        key("name", Value, Replace),
        key("networks", Named(&NETWORK), Deep),
        key("secrets", Named(&STORED_FILE), Deep),
        key("services", Named(&SERVICE), Deep),
        key("version", Value, Replace),
        key("volumes", Named(&VOLUME), Deep),
    ],
    unsupported: &[
        unsupported_with_hint(
            "jobs",
            "move each job to services, with deploy.x-wharf-schedule for fixed times, or deploy.x-wharf-parameters for runs on request",
        ),
        ignored("models", "Wharf does not run AI models: run them separately"),
    ],
};

static INCLUDE: Shape = Shape {
    keys: &[
        key("env_file", Value, Append),
        key("path", Value, Append),
        key("project_directory", Value, Replace),
    ],
    unsupported: &[],
};

static NETWORK: Shape = Shape {
    keys: &[
        key("attachable", Value, Replace),
        key("driver", Value, Replace),
        key("driver_opts", Free, Keyed),
        key("enable_ipv4", Value, Replace),
        key("enable_ipv6", Value, Replace),
        key("external", Value, Replace),
        key("internal", Value, Replace),
        key("ipam", Object(&IPAM), Deep),
        key("labels", Free, Keyed),
        key("name", Value, Replace),
    ],
    unsupported: &[],
};

static IPAM: Shape = Shape {
    keys: &[key("config", List(&IPAM_CONFIG), Replace), key("driver", Value, Replace)],
    unsupported: &[ignored("options", "nodes always assign the addresses")],
};

static IPAM_CONFIG: Shape = Shape {
    keys: &[key("gateway", Value, Replace), key("ip_range", Value, Replace), key("subnet", Value, Replace)],
    unsupported: &[ignored("aux_addresses", "the cluster cannot reserve addresses for other uses")],
};

/// Network of a service.
static NETWORK_USE: Shape = Shape {
    keys: &[
        key("aliases", Value, Unique),
        key("gw_priority", Value, Replace),
        key("ipv4_address", Value, Replace),
        key("ipv6_address", Value, Replace),
        key("priority", Value, Replace),
    ],
    unsupported: &[
        ignored("driver_opts", "nodes configure the interfaces of containers"),
        ignored("interface_name", "interfaces are named eth0, eth1 and so on"),
        ignored("link_local_ips", "containers only have addresses of their networks"),
        ignored("mac_address", "set mac_address on the service: it applies to all networks"),
    ],
};

static VOLUME: Shape = Shape {
    keys: &[
        key("driver", Value, Replace),
        key("driver_opts", Free, Keyed),
        key("external", Value, Replace),
        key("labels", Free, Keyed),
        key("name", Value, Replace),
        key("x-cluster-spec", Object(&CLUSTER_SPEC), Deep),
        key("x-wharf-backup", Object(&BACKUP), Deep),
        key("x-wharf-restore-point", Value, Replace),
        key("x-wharf-standby", Object(&STANDBY), Deep),
    ],
    unsupported: &[],
};

/// Swarm's settings of a CSI volume.
static CLUSTER_SPEC: Shape = Shape {
    keys: &[
        key("access_mode", Object(&ACCESS_MODE), Deep),
        key("accessibility_requirements", Object(&TOPOLOGY_REQUIREMENT), Deep),
        key("capacity_range", Object(&CAPACITY_RANGE), Deep),
        key("secrets", List(&VOLUME_SECRET), Replace),
        key("x-wharf-id", Value, Replace),
        key("x-wharf-snapshot-opts", Free, Keyed),
    ],
    unsupported: &[
        ignored("availability", "to stop the use of a volume, scale its services to 0"),
        ignored("group", "services name their volumes"),
    ],
};

static ACCESS_MODE: Shape = Shape {
    keys: &[
        key("mount_volume", Object(&CSI_MOUNT), Deep),
        key("scope", Value, Replace),
        key("sharing", Value, Replace),
    ],
    unsupported: &[unsupported_with_hint("block_volume", "use mount_volume: containers get a file system")],
};

static CSI_MOUNT: Shape =
    Shape { keys: &[key("fs_type", Value, Replace), key("mount_flags", Value, Replace)], unsupported: &[] };

static TOPOLOGY_REQUIREMENT: Shape = Shape {
    keys: &[key("preferred", List(&TOPOLOGY), Replace), key("requisite", List(&TOPOLOGY), Replace)],
    unsupported: &[],
};

static TOPOLOGY: Shape = Shape { keys: &[key("segments", Free, Keyed)], unsupported: &[] };

static CAPACITY_RANGE: Shape = Shape {
    keys: &[key("limit_bytes", Value, Replace), key("required_bytes", Value, Replace)],
    unsupported: &[],
};

static VOLUME_SECRET: Shape =
    Shape { keys: &[key("key", Value, Replace), key("secret", Value, Replace)], unsupported: &[] };

static CSI_DRIVER: Shape =
    Shape { keys: &[key("name", Value, Replace), key("role", Value, Replace)], unsupported: &[] };

static STANDBY: Shape = Shape { keys: &[key("max_loss", Value, Replace)], unsupported: &[] };

static BACKUP: Shape = Shape {
    keys: &[
        key("keep", Object(&BACKUP_KEEP), Deep),
        key("programs", Value, Replace),
        key("repository", Value, Replace),
        key("schedule", Value, Replace),
        key("secrets", Object(&BACKUP_SECRETS), Deep),
        key("time_zone", Value, Replace),
    ],
    unsupported: &[],
};

static BACKUP_KEEP: Shape = Shape {
    keys: &[
        key("daily", Value, Replace),
        key("hourly", Value, Replace),
        key("last", Value, Replace),
        key("monthly", Value, Replace),
        key("weekly", Value, Replace),
        key("yearly", Value, Replace),
    ],
    unsupported: &[],
};

static BACKUP_SECRETS: Shape = Shape {
    keys: &[
        key("access_key", Value, Replace),
        key("known_hosts", Value, Replace),
        key("password", Value, Replace),
        key("secret_key", Value, Replace),
        key("ssh_key", Value, Replace),
    ],
    unsupported: &[],
};

/// Secret or config.
static STORED_FILE: Shape = Shape {
    keys: &[
        key("content", Value, Replace),
        key("environment", Value, Replace),
        key("external", Value, Replace),
        key("file", Value, Replace),
        key("labels", Free, Keyed),
        key("name", Value, Replace),
    ],
    unsupported: &[
        ignored("driver", "the cluster always stores the content"),
        ignored("driver_opts", "the cluster always stores the content"),
        ignored("template_driver", "templates in the content are not expanded"),
    ],
};

/// Secret or config of a service.
static FILE_USE: Shape = Shape {
    keys: &[
        key("gid", Value, Replace),
        key("mode", Value, Replace),
        key("source", Value, Replace),
        key("target", Value, Replace),
        key("uid", Value, Replace),
    ],
    unsupported: &[],
};

static DEPENDENCY: Shape = Shape {
    keys: &[
        key("condition", Value, Replace),
        key("required", Value, Replace),
        key("restart", Value, Replace),
    ],
    unsupported: &[],
};

static HOOK: Shape = Shape {
    keys: &[
        key("command", Value, Replace),
        key("environment", Free, Keyed),
        key("privileged", Value, Replace),
        key("user", Value, Replace),
        key("working_dir", Value, Replace),
    ],
    unsupported: &[],
};

/// Keys of a service.
pub(crate) static SERVICE: Shape = Shape { keys: &ALL_SERVICE_KEYS, unsupported: SERVICE_UNSUPPORTED };

/// The keys below and those of `parse/kernel_settings.rs`, in alphabetical order.
const ALL_SERVICE_KEYS: [Key; SERVICE_KEYS.len() + kernel_settings::KEYS.len()] =
    merge_keys(SERVICE_KEYS, kernel_settings::KEYS);

const SERVICE_KEYS: &[Key] = &[
    key("annotations", Free, Keyed),
    key("attach", Value, Replace),
    key("blkio_config", Object(&BLKIO), Deep),
    key("build", Object(&BUILD), Deep),
    key("cap_add", Value, Unique),
    key("cap_drop", Value, Unique),
    key("cgroup", Value, Replace),
    key("command", Value, Replace),
    key("configs", List(&FILE_USE), Files),
    key("container_name", Value, Replace),
    key("cpus", Value, Replace),
    key("depends_on", Named(&DEPENDENCY), Deep),
    key("deploy", Object(&DEPLOY), Deep),
    key("develop", Free, Replace),
    key("device_cgroup_rules", Value, Unique),
    key("devices", List(&DEVICE), Targets),
    key("dns", Value, Unique),
    key("dns_opt", Value, Unique),
    key("dns_search", Value, Unique),
    key("domainname", Value, Replace),
    key("entrypoint", Value, Replace),
    key("env_file", List(&ENV_FILE), Append),
    key("environment", Free, Keyed),
    key("expose", Value, Unique),
    key("extends", Object(&EXTENDS), Replace),
    key("extra_hosts", Free, Unique),
    key("gpus", List(&DEVICE_REQUEST), Append),
    key("group_add", Value, Unique),
    key("healthcheck", Object(&HEALTHCHECK), Deep),
    key("hostname", Value, Replace),
    key("image", Value, Replace),
    key("init", Value, Replace),
    key("ipc", Value, Replace),
    key("label_file", Value, Append),
    key("labels", Free, Keyed),
    key("links", Value, Unique),
    key("logging", Object(&LOGGING), Logging),
    key("mac_address", Value, Replace),
    key("mem_limit", Value, Replace),
    key("mem_reservation", Value, Replace),
    key("network_mode", Value, Replace),
    key("networks", Named(&NETWORK_USE), Deep),
    key("pid", Value, Replace),
    key("pids_limit", Value, Replace),
    key("platform", Value, Replace),
    key("ports", List(&PORT), Ports),
    key("post_start", List(&HOOK), Append),
    key("pre_start", List(&STEP), Append),
    key("pre_stop", List(&HOOK), Append),
    key("privileged", Value, Replace),
    key("profiles", Value, Unique),
    key("provider", Free, Replace),
    key("pull_policy", Value, Replace),
    key("read_only", Value, Replace),
    key("restart", Value, Replace),
    key("runtime", Value, Replace),
    key("scale", Value, Replace),
    key("secrets", List(&FILE_USE), Files),
    key("security_opt", Value, Unique),
    key("stdin_open", Value, Replace),
    key("stop_grace_period", Value, Replace),
    key("stop_signal", Value, Replace),
    key("sysctls", Free, Keyed),
    key("tmpfs", Value, Targets),
    key("tty", Value, Replace),
    key("ulimits", Named(&ULIMIT), Deep),
    key("user", Value, Replace),
    key("userns_mode", Value, Replace),
    key("uts", Value, Replace),
    key("volumes", List(&MOUNT), Targets),
    key("volumes_from", Value, Unique),
    key("working_dir", Value, Replace),
    key("x-wharf-allow", Value, Replace),
    key("x-wharf-csi", Object(&CSI_DRIVER), Replace),
    key("x-wharf-disposable", Value, Unique),
    key("x-wharf-restore-point", Value, Replace),
    key("x-wharf-route", ObjectOrList(&ROUTE), Replace),
    key("x-wharf-traffic", Value, Replace),
    key("x-wharf-update", Object(&IMAGE_POLICY), Deep),
];

const SERVICE_UNSUPPORTED: &[Unsupported] = &[
    ignored("cgroup_parent", "set the parent cgroup with --cgroup-parent of the agent"),
    ignored("cpu_count", "it applies only to Windows: use cpus to limit processor time"),
    ignored("cpu_percent", "it applies only to Windows: use cpus to limit processor time"),
    ignored("credential_spec", "it applies only to Windows"),
    ignored("external_links", "use extra_hosts with the address of the other container, or share a network"),
    ignored("isolation", "it applies only to Windows"),
    ignored("models", "Wharf does not run AI models: set the variables that refer to them"),
    ignored("pull_refresh_after", "use pull_policy to choose when images are pulled"),
    ignored(
        "storage_opt",
        "the size of a container's file system is not limited: use a tmpfs with a size for files that may grow",
    ),
    ignored(
        "use_api_socket",
        "mount /var/run/docker.sock for access to the Docker API; registry logins are not passed",
    ),
];

static BUILD: Shape = Shape {
    keys: &[
        key("additional_contexts", Free, Keyed),
        key("args", Free, Keyed),
        key("cache_from", Value, Unique),
        key("cache_to", Value, Unique),
        key("context", Value, Replace),
        key("dockerfile", Value, Replace),
        key("dockerfile_inline", Value, Replace),
        key("entitlements", Value, Unique),
        key("extra_hosts", Free, Unique),
        key("labels", Free, Keyed),
        key("network", Value, Replace),
        key("no_cache", Value, Replace),
        key("platforms", Value, Unique),
        key("pull", Value, Replace),
        key("secrets", List(&FILE_USE), Files),
        key("shm_size", Value, Replace),
        key("ssh", Free, Keyed),
        key("tags", Value, Unique),
        key("target", Value, Replace),
        key("ulimits", Named(&ULIMIT), Deep),
    ],
    unsupported: &[
        ignored("isolation", "it applies only to Windows"),
        ignored("no_cache_filter", "use no_cache to run all steps again"),
        ignored("privileged", "build commands are never privileged: a step that needs more privileges fails"),
        ignored("provenance", "Wharf does not create attestations"),
        ignored("sbom", "Wharf does not create attestations"),
    ],
};

static BLKIO: Shape = Shape {
    keys: &[
        key("device_read_bps", List(&DEVICE_RATE), Append),
        key("device_read_iops", List(&DEVICE_RATE), Append),
        key("device_write_bps", List(&DEVICE_RATE), Append),
        key("device_write_iops", List(&DEVICE_RATE), Append),
        key("weight", Value, Replace),
        key("weight_device", List(&DEVICE_WEIGHT), Append),
    ],
    unsupported: &[],
};

static DEVICE_RATE: Shape =
    Shape { keys: &[key("path", Value, Replace), key("rate", Value, Replace)], unsupported: &[] };

static DEVICE_WEIGHT: Shape =
    Shape { keys: &[key("path", Value, Replace), key("weight", Value, Replace)], unsupported: &[] };

static DEVICE: Shape = Shape {
    keys: &[key("permissions", Value, Replace), key("source", Value, Replace), key("target", Value, Replace)],
    unsupported: &[],
};

static ENV_FILE: Shape = Shape {
    keys: &[key("format", Value, Replace), key("path", Value, Replace), key("required", Value, Replace)],
    unsupported: &[],
};

static EXTENDS: Shape =
    Shape { keys: &[key("file", Value, Replace), key("service", Value, Replace)], unsupported: &[] };

static HEALTHCHECK: Shape = Shape {
    keys: &[
        key("disable", Value, Replace),
        key("interval", Value, Replace),
        key("retries", Value, Replace),
        key("start_interval", Value, Replace),
        key("start_period", Value, Replace),
        key("test", Value, Replace),
        key("timeout", Value, Replace),
    ],
    unsupported: &[],
};

static LOGGING: Shape =
    Shape { keys: &[key("driver", Value, Replace), key("options", Free, Deep)], unsupported: &[] };

static PORT: Shape = Shape {
    keys: &[
        key("host_ip", Value, Replace),
        key("mode", Value, Replace),
        key("name", Value, Replace),
        key("protocol", Value, Replace),
        key("published", Value, Replace),
        key("target", Value, Replace),
    ],
    unsupported: &[ignored("app_protocol", "published ports forward all data unchanged")],
};

static MOUNT: Shape = Shape {
    keys: &[
        key("bind", Object(&BIND), Deep),
        key("read_only", Value, Replace),
        key("source", Value, Replace),
        key("target", Value, Replace),
        key("tmpfs", Object(&TMPFS), Deep),
        key("type", Value, Replace),
        key("volume", Object(&MOUNT_VOLUME), Deep),
        key("x-wharf-from", Value, Replace),
    ],
    unsupported: &[
        ignored("consistency", "it applies only to Docker Desktop"),
        ignored("image", "containers cannot mount images"),
    ],
};

static BIND: Shape = Shape {
    keys: &[
        key("create_host_path", Value, Replace),
        key("propagation", Value, Replace),
        key("recursive", Value, Replace),
    ],
    unsupported: &[ignored("selinux", "label the files on nodes that use SELinux")],
};

static TMPFS: Shape =
    Shape { keys: &[key("mode", Value, Replace), key("size", Value, Replace)], unsupported: &[] };

static MOUNT_VOLUME: Shape = Shape {
    keys: &[key("nocopy", Value, Replace), key("subpath", Value, Replace)],
    unsupported: &[ignored("labels", "set labels on the volume at the top level")],
};

static ULIMIT: Shape =
    Shape { keys: &[key("hard", Value, Replace), key("soft", Value, Replace)], unsupported: &[] };

static CANARY: Shape = Shape {
    keys: &[
        key("auto_promote", Value, Replace),
        key("blue_green", Value, Replace),
        key("duration", Value, Replace),
        key("min_requests", Value, Replace),
        key("share", Value, Replace),
    ],
    unsupported: &[],
};

static DEPLOY: Shape = Shape {
    keys: &[
        key("endpoint_mode", Value, Replace),
        key("labels", Free, Keyed),
        key("mode", Value, Replace),
        key("placement", Object(&PLACEMENT), Deep),
        key("replicas", Value, Replace),
        key("resources", Object(&RESOURCES), Deep),
        key("restart_policy", Object(&RESTART_POLICY), Deep),
        key("rollback_config", Object(&UPDATE_CONFIG), Deep),
        key("update_config", Object(&UPDATE_CONFIG), Deep),
        key("x-wharf-canary", Object(&CANARY), Deep),
        key("x-wharf-parameters", Value, Unique),
        key("x-wharf-scale", Object(&SCALE), Deep),
        key("x-wharf-schedule", Object(&SCHEDULE), Deep),
    ],
    unsupported: &[],
};

static IMAGE_POLICY: Shape = Shape {
    keys: &[
        key("follow", Value, Replace),
        key("interval", Value, Replace),
        key("min_age", Value, Replace),
        key("report_only", Value, Replace),
        key("time_zone", Value, Replace),
        key("window", Value, Replace),
    ],
    unsupported: &[],
};

static SCALE: Shape = Shape {
    keys: &[
        key("cooldown", Value, Replace),
        key("cpus", Value, Replace),
        key("max", Value, Replace),
        key("memory", Value, Replace),
        key("min", Value, Replace),
        key("requests", Value, Replace),
    ],
    unsupported: &[],
};

static SCHEDULE: Shape = Shape {
    keys: &[
        key("cron", Value, Replace),
        key("overlap", Value, Replace),
        key("start_deadline", Value, Replace),
        key("suspended", Value, Replace),
        key("time_zone", Value, Replace),
    ],
    unsupported: &[],
};

static PLACEMENT: Shape = Shape {
    keys: &[
        key("constraints", Value, Unique),
        key("max_replicas_per_node", Value, Replace),
        key("preferences", List(&PREFERENCE), Append),
        key("x-wharf-affinity", List(&AFFINITY), Append),
        key("x-wharf-priority", Value, Replace),
        key("x-wharf-strategy", Value, Replace),
    ],
    unsupported: &[],
};

static AFFINITY: Shape = Shape {
    keys: &[key("far", Value, Replace), key("near", Value, Replace), key("required", Value, Replace)],
    unsupported: &[],
};

static PREFERENCE: Shape = Shape { keys: &[key("spread", Value, Replace)], unsupported: &[] };

static RESOURCES: Shape = Shape {
    keys: &[key("limits", Object(&LIMITS), Deep), key("reservations", Object(&RESERVATIONS), Deep)],
    unsupported: &[],
};

static LIMITS: Shape = Shape {
    keys: &[key("cpus", Value, Replace), key("memory", Value, Replace), key("pids", Value, Replace)],
    unsupported: &[],
};

static RESERVATIONS: Shape = Shape {
    keys: &[
        key("cpus", Value, Replace),
        key("devices", List(&DEVICE_REQUEST), Append),
        key("memory", Value, Replace),
    ],
    unsupported: &[
        ignored("generic_resources", "use devices to reserve resources of nodes"),
        ignored("pids", "use limits.pids to limit the number of processes"),
    ],
};

/// Device request of a task.
static DEVICE_REQUEST: Shape = Shape {
    keys: &[
        key("capabilities", Value, Append),
        key("count", Value, Replace),
        key("device_ids", Value, Append),
        key("driver", Value, Replace),
        key("x-wharf-share", Value, Replace),
    ],
    unsupported: &[ignored("options", "device drivers get no options")],
};

static RESTART_POLICY: Shape = Shape {
    keys: &[
        key("condition", Value, Replace),
        key("delay", Value, Replace),
        key("max_attempts", Value, Replace),
        key("window", Value, Replace),
    ],
    unsupported: &[],
};

static UPDATE_CONFIG: Shape = Shape {
    keys: &[
        key("delay", Value, Replace),
        key("failure_action", Value, Replace),
        key("max_failure_ratio", Value, Replace),
        key("monitor", Value, Replace),
        key("order", Value, Replace),
        key("parallelism", Value, Replace),
        key("x-wharf-start-deadline", Value, Replace),
    ],
    unsupported: &[],
};
