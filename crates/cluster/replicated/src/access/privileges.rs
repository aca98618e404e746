//! Finds the settings of containers, volumes and networks that reach beyond a stack. Most of them give root
//! on a node.
//!
//! Each such setting is a `Privilege`, written `KIND` or `KIND:VALUE`. A non-admin user may only use it if an
//! admin has given the stack a permit with a matching entry. This file lists the privileges of a spec, and
//! matches them against entries.

use super::connections::{CONNECT, parse_server};
use std::{fmt, path::Path};
use wharf_model::{
    CgroupNamespace, ContainerSpec, Devices, IpcMode, Isolation, KernelSettings, LogConfig, Mount, MountKind,
    NetworkDriver, NetworkMode, NetworkSpec, Port, PortRange, SIZE_OPTION, Seccomp, ServiceSpec, Submounts,
    Subnet, VolumeSpec, docker_socket::is_cluster_socket, error::InvalidValue, expand::has_placeholder,
    parse_priority,
};

/// All kinds of privileges: the word in a permit, the name of its value if it has one, and what it allows.
pub const PRIVILEGE_KINDS: [(&str, &str, &str); 37] = [
    ("all", "", "everything in this table, except the objects of other stacks"),
    ("privileged", "", "privileged containers, commands and hooks"),
    ("host-network", "", "the node's network, also in builds"),
    ("host-namespaces", "", "the node's PID, IPC, UTS, user or cgroup namespace"),
    ("unconfined", "", "another seccomp or AppArmor profile or none, and unmasked paths"),
    ("capability", "NAME", "a capability beyond Docker's default"),
    ("sysctl", "NAME", "a kernel parameter that may affect the node"),
    ("bind", "PATH", "a bind mount of exactly this path"),
    ("bind-ro", "PATH", "the same, read-only"),
    ("mount-propagation", "", "mounts that propagate between container and node"),
    ("volume-subpath", "", "a directory within a volume, which another container could replace with a link"),
    ("tmpfs-option", "NAME", "an unusual mount option of a tmpfs, such as dev"),
    ("device", "PATH", "a device of the node"),
    ("device-rules", "", "rules for the devices cgroup"),
    ("device-requests", "", "reserved devices, such as GPUs"),
    ("priority", "", "real-time scheduling, and protection from the OOM killer"),
    (HIGH_PRIORITY, "NUMBER", "services with a priority up to this number, which preempt other services"),
    ("runtime", "NAME", "another OCI runtime"),
    ("annotations", "", "annotations for the OCI runtime"),
    ("log-driver", "NAME", "a log driver that sends to a server"),
    ("port", "NUMBER", "a published port of Wharf or its proxies, or below 1024"),
    ("host", "NAME", "routes for this host name, or with *.DOMAIN for all names below a domain"),
    (CONNECT, "HOST", "controllers call this server, also HOST:PORT; * and *.DOMAIN allow public addresses"),
    ("csi-driver", "NAME", "a container that is a CSI driver"),
    ("volume-driver", "NAME", "volumes of a plugin or CSI driver"),
    ("volume-type", "TYPE", "volumes that mount a file system, such as nfs"),
    ("backup", "REPOSITORY", "backups in this repository; backup:cluster for that of the cluster"),
    ("subnet", "CIDR", "a network outside of the range that wharf network pool shows"),
    ("cni", "NAME", "a network of CNI plugins"),
    ("push", "REPOSITORY", "images of this name, which belongs to no stack of the user"),
    ("pull", "REPOSITORY", "images of another stack"),
    ("network", "NAME", "a network of another stack"),
    ("volume", "NAME", "a volume of another stack"),
    ("volume-id", "ID", "existing storage of a CSI driver, with x-wharf-id"),
    ("secret", "NAME", "a secret of another stack"),
    ("config", "NAME", "a config of another stack"),
    ("middleware", "NAME", "a middleware of another stack"),
];

/// Kind of the privilege to have a priority above 0.
const HIGH_PRIORITY: &str = "high-priority";
/// Kinds that name objects of other stacks.
const OBJECT_KINDS: [&str; 7] = ["pull", "network", "volume", "volume-id", "secret", "config", "middleware"];
/// Other kinds that give no root on a node. They take resources or names that others may need, or reach
/// servers.
const KINDS_WITHOUT_ROOT: [&str; 10] = [
    "device-requests",
    "priority",
    HIGH_PRIORITY,
    "log-driver",
    "port",
    "host",
    CONNECT,
    "backup",
    "subnet",
    "push",
];
/// Capabilities that containers have anyway.
const DEFAULT_CAPABILITIES: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Kernel parameters that only affect the container: the parameters that Kubernetes calls safe, and the
/// backlog of sockets.
const SAFE_SYSCTLS: [&str; 13] = [
    "kernel.shm_rmid_forced",
    "net.core.somaxconn",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];
const SAFE_TMPFS_OPTIONS: [&str; 17] = [
    "defaults",
    "rw",
    "ro",
    "exec",
    "noexec",
    "suid",
    "nosuid",
    "nodev",
    "size",
    "mode",
    "uid",
    "gid",
    "nr_inodes",
    "noatime",
    "nodiratime",
    "relatime",
    "strictatime",
];
/// Options of log drivers that name neither a server nor a file of the node.
const SAFE_LOG_OPTIONS: [&str; 10] = [
    "max-size",
    "max-file",
    "compress",
    "mode",
    "max-buffer-size",
    "tag",
    "labels",
    "labels-regex",
    "env",
    "env-regex",
];
/// Default ports of Wharf's own programs and tunnels. A container that publishes one would get their traffic.
const OWN_PORTS: [u16; 7] = [2376, 5000, 7400, 7480, 7481, 7482, 7483];

/// Setting or object that needs a permit, written as `privileged` or `bind:/srv/data`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Privilege {
    kind: &'static str,
    value: String,
}

impl Privilege {
    /// Creates a privilege of a kind in [`PRIVILEGE_KINDS`]. `value` is empty for kinds without one.
    #[must_use]
    pub fn new(kind: &'static str, value: impl Into<String>) -> Self {
        Privilege { kind, value: value.into() }
    }

    /// Returns whether an entry of a permit gives nothing on a node, and nothing that another stack could
    /// need: it is one exact host name, or the cluster's repository.
    #[must_use]
    pub fn is_harmless_entry(entry: &str) -> bool {
        entry == "backup:cluster" || entry.strip_prefix("host:").is_some_and(|name| !name.contains('*'))
    }

    /// Returns the word of its kind in [`PRIVILEGE_KINDS`].
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.kind
    }

    /// Returns the path of the node, if it is the privilege of a bind mount.
    #[must_use]
    pub fn find_bound_path(&self) -> Option<&Path> {
        matches!(self.kind, "bind" | "bind-ro").then(|| Path::new(&self.value))
    }

    /// Returns whether privileges of this kind can give root on a node.
    #[must_use]
    pub fn can_give_root(&self) -> bool {
        !KINDS_WITHOUT_ROOT.contains(&self.kind) && !OBJECT_KINDS.contains(&self.kind)
    }

    /// Checks an entry of a permit.
    ///
    /// # Errors
    /// When it could never allow anything.
    pub fn check_entry(entry: &str) -> Result<(), InvalidValue> {
        let (kind, value) = entry.split_once(':').unwrap_or((entry, ""));
        let Some((_, placeholder, _)) = PRIVILEGE_KINDS.iter().find(|(known, ..)| *known == kind) else {
            return Err(InvalidValue(format!(
                "{kind:.80?} is nothing that a permit allows; for the list, run: wharf permit add --help"
            )));
        };
        let kind_needs_value = !placeholder.is_empty();
        let has_value = !value.is_empty();
        match (kind_needs_value, has_value) {
            (false, true) => Err(InvalidValue(format!("{kind} has no value: write only {kind}"))),
            (true, false) => Err(InvalidValue(format!(
                "{kind} needs a value: write {kind}:{placeholder}, or {kind}:* for all"
            ))),
            _ if kind == CONNECT && parse_server(value).is_none() => Err(InvalidValue(format!(
                "{kind} needs a server: write {kind}:example.org, {kind}:10.0.0.5:8080, {kind}:*.example.org or {kind}:*"
            ))),
            _ if kind == HIGH_PRIORITY && value != "*" => parse_priority(value).map(drop),
            _ if is_path_kind(kind) && value != "*" && (value.ends_with('*') || !value.starts_with('/')) => {
                Err(InvalidValue(format!(
                    "{kind} needs an absolute path without a star, because containers can create links that lead out of a directory"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether an entry of a permit allows this privilege. Examples of entries:
    ///
    /// * `all` allows everything except the objects of other stacks.
    /// * `KIND:*` allows every value of the kind.
    /// * `host:*.example.org` allows the host names below this domain.
    /// * `high-priority:100` allows the priorities up to 100.
    /// * `bind:/srv/data` allows exactly this path.
    /// * `volume:shop_*` allows the values with this prefix, and `volume:shop_data` only this value.
    #[must_use]
    pub fn is_allowed_by(&self, entry: &str) -> bool {
        let (kind, value) = entry.split_once(':').unwrap_or((entry, ""));
        if kind == "all" {
            return !OBJECT_KINDS.contains(&self.kind);
        }
        // A permit for a writable bind mount includes the read-only mount of the same path.
        if kind != self.kind && (kind, self.kind) != ("bind", "bind-ro") {
            return false;
        }
        if let Some(domain) = value.strip_prefix('*').filter(|rest| kind == "host" && rest.starts_with('.')) {
            return self.value.ends_with(domain);
        }
        match value.strip_suffix('*') {
            Some("") => true,
            _ if kind == HIGH_PRIORITY => matches!(
                (parse_priority(&self.value), parse_priority(value)),
                (Ok(wanted), Ok(highest)) if wanted <= highest
            ),
            _ if is_path_kind(kind) => Path::new(value) == Path::new(&self.value),
            // If the value is a path, as for a backup repository, `..` could lead out of the prefix.
            Some(prefix) => self.value.starts_with(prefix) && !self.value.contains(".."),
            None => value == self.value,
        }
    }
}

fn is_path_kind(kind: &str) -> bool {
    matches!(kind, "bind" | "bind-ro" | "device")
}

impl fmt::Display for Privilege {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.value.is_empty() { f.write_str(self.kind) } else { write!(f, "{}:{}", self.kind, self.value) }
    }
}

/// Returns the privileges of a service or a run, with those of its hooks and steps. Checks, lists of missing
/// permits and plans all use this list.
#[must_use]
pub fn list_service_privileges(spec: &ServiceSpec) -> Vec<Privilege> {
    let mut found = list_container_privileges(&spec.template.container);
    // A priority above 0 preempts other services.
    let priority = spec.template.placement.priority;
    if priority > 0 {
        found.push(Privilege::new(HIGH_PRIORITY, priority.to_string()));
    }
    found
}

/// Returns the privileges of a container. All fields are listed, so that the compiler asks for a decision
/// about each new one.
pub(super) fn list_container_privileges(container: &ContainerSpec) -> Vec<Privilege> {
    #[rustfmt::skip]
    let ContainerSpec {
        cap_add, ulimits, sysctls, mounts, ports, network_mode, logging, runtime, isolation, devices, kernel_settings,
        annotations, hooks, csi_driver, initial_files,
        // These name other objects, which `objects` checks.
        networks: _, files: _, shared_namespaces: _, exec_in: _, socket_account: _,
        // These need no permit.
        image: _, entrypoint: _, command: _, environment: _, labels: _, user: _, working_dir: _, hostname: _, stop_signal: _,
        stop_grace_period: _, init: _, read_only: _, cap_drop: _, extra_hosts: _, healthcheck: _, block_io: _, dns: _,
        terminal: _, group_add: _, domainname: _, mac_address: _, pull_policy: _, lifecycle: _, joins_ingress: _,
        disposable_paths: _,
    } = container;
    let Isolation {
        privileged,
        // A set-user-id program gets no more than `user: root` does, which needs no permit either.
        no_new_privileges: _,
        seccomp,
        apparmor,
        has_unmasked_paths,
        ipc,
        host_pid,
        host_uts,
        host_users,
        cgroup,
    } = isolation;
    let Devices { nodes, rules, requests } = devices;
    let has_host_namespace =
        *host_pid || *host_uts || *host_users || *ipc == IpcMode::Host || *cgroup == CgroupNamespace::Host;
    // The ulimits `rtprio` and `nice` let processes raise their own scheduling priority.
    let has_priority = has_priority(kernel_settings)
        || ulimits
            .keys()
            .any(|name| ["rtprio", "nice"].iter().any(|limit| name.to_ascii_lowercase().contains(limit)));
    let mut all_hooks = hooks.pre_start.iter().chain(&hooks.post_start).chain(&hooks.pre_stop);
    let flags = [
        (*privileged || all_hooks.any(|hook| hook.privileged), "privileged"),
        (*network_mode == NetworkMode::Host, "host-network"),
        (has_host_namespace, "host-namespaces"),
        (*seccomp != Seccomp::Default || apparmor.is_some() || *has_unmasked_paths, "unconfined"),
        (!rules.is_empty(), "device-rules"),
        (!requests.is_empty(), "device-requests"),
        (has_priority, "priority"),
        (!annotations.is_empty(), "annotations"),
    ];
    let mut found: Vec<Privilege> =
        flags.iter().filter(|(is_set, _)| *is_set).map(|(_, kind)| Privilege::new(kind, "")).collect();
    let capabilities =
        cap_add.iter().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned());
    found.extend(
        capabilities
            .filter(|name| !DEFAULT_CAPABILITIES.contains(&name.as_str()))
            .map(|name| Privilege::new("capability", name)),
    );
    // In the node's network namespace, the parameters belong to the node, so none counts as safe.
    let is_safe =
        |name: &&String| SAFE_SYSCTLS.contains(&name.as_str()) && *network_mode != NetworkMode::Host;
    found.extend(sysctls.keys().filter(|name| !is_safe(name)).map(|name| Privilege::new("sysctl", name)));
    let is_filled = |mount: &Mount| initial_files.contains_key(&mount.target);
    found.extend(mounts.iter().flat_map(|mount| list_mount_privileges(mount, is_filled(mount))));
    found.extend(nodes.iter().map(|device| Privilege::new("device", &device.source)));
    found.extend(
        ports.iter().flat_map(list_reserved_ports).map(|port| Privilege::new("port", port.to_string())),
    );
    found.extend(runtime.iter().map(|name| Privilege::new("runtime", name)));
    found.extend(csi_driver.iter().map(|driver| Privilege::new("csi-driver", &driver.name)));
    found.extend(find_log_privilege(logging));
    found
}

/// Returns whether settings let a container take memory or CPU time before the programs of its node.
pub(super) fn has_priority(settings: &KernelSettings) -> bool {
    #[rustfmt::skip]
    let KernelSettings {
        oom_score_adj, oom_kill_disable, cpu_rt_period, cpu_rt_runtime,
        memory_swap: _, memory_swappiness: _, cpu_shares: _, cpu_period: _, cpu_quota: _, cpuset: _, shm_size: _,
    } = settings;
    *oom_score_adj < 0 || *oom_kill_disable || *cpu_rt_period != 0 || *cpu_rt_runtime != 0
}

/// Returns the privileges of a mount. `is_filled` is true if the node writes initial files to the source.
fn list_mount_privileges(mount: &Mount, is_filled: bool) -> Vec<Privilege> {
    match &mount.kind {
        MountKind::Project { source: _, version: _ } => Vec::new(),
        // A directory of the project is stored in a volume, and `objects` checks whose volume it is. Its
        // subpath needs no permit, because all agents that know such mounts keep links within the volume.
        MountKind::Directory(_) => Vec::new(),
        // The cluster's Docker socket needs no permit, because it only gives a container the rights of its
        // creator. A path with a placeholder does not qualify, because the placeholder's value can lead
        // anywhere, even if `..` follows it.
        MountKind::Bind { source, .. }
            if is_cluster_socket(Path::new(source)) && !has_placeholder(source) && !is_filled =>
        {
            Vec::new()
        }
        MountKind::Bind { source, propagation, submounts, create_host_path: _ } => {
            // Writable submounts and initial files both change the node's files, so they need the permit for
            // writing.
            let is_read_only = mount.read_only && *submounts != Submounts::Writable && !is_filled;
            let propagates =
                propagation.as_deref().is_some_and(|mode| !matches!(mode, "" | "private" | "rprivate"));
            let path = Privilege::new(if is_read_only { "bind-ro" } else { "bind" }, source);
            std::iter::once(path).chain(propagates.then(|| Privilege::new("mount-propagation", ""))).collect()
        }
        // A subpath needs a permit, because a container of the volume can replace it with a link. Stored logs
        // replay by this rule.
        MountKind::Volume { name: _, nocopy: _, subpath } => {
            if subpath.is_some() {
                vec![Privilege::new("volume-subpath", "")]
            } else {
                Vec::new()
            }
        }
        MountKind::Tmpfs { options, size: _, mode: _ } => {
            let names = options
                .iter()
                .flat_map(|list| list.split(','))
                .map(|option| option.split('=').next().unwrap_or_default());
            names
                .filter(|name| !SAFE_TMPFS_OPTIONS.contains(name))
                .map(|name| Privilege::new("tmpfs-option", name))
                .collect()
        }
    }
}

/// Returns the reserved ports that a published port or range includes: the ports below 1024, and Wharf's own
/// ports.
fn list_reserved_ports(port: &Port) -> impl Iterator<Item = u16> {
    let range = port.published.map(Into::into).or(port.published_range);
    let is_reserved = |number: &u16| (1..1024).contains(number) || OWN_PORTS.contains(number);
    range.into_iter().flat_map(PortRange::numbers).filter(is_reserved)
}

/// Returns the privilege that a log driver needs, unless it only writes to the node's usual logs. The node
/// opens the connections and the files of a log driver, so they could lead to its local services.
fn find_log_privilege(logging: &LogConfig) -> Option<Privilege> {
    let driver = logging.driver.as_deref().unwrap_or("default");
    let has_safe_options = logging.options.keys().all(|name| SAFE_LOG_OPTIONS.contains(&name.as_str()));
    let is_local = matches!(driver, "default" | "json-file" | "local" | "none" | "journald");
    (!is_local || !has_safe_options).then(|| Privilege::new("log-driver", driver))
}

/// Returns the privileges of a volume, without the privileges of its backups.
#[must_use]
pub fn list_volume_privileges(spec: &VolumeSpec) -> Vec<Privilege> {
    let VolumeSpec { options, driver, csi, labels: _, external: _, backup: _, directory: _, standby: _ } =
        spec;
    if !driver.is_empty() || csi.is_some() {
        let id = spec.find_existing_id().map(|id| Privilege::new("volume-id", id));
        return std::iter::once(Privilege::new("volume-driver", driver)).chain(id).collect();
    }
    if options.keys().all(|name| name == SIZE_OPTION) {
        return Vec::new();
    }
    // The options `type`, `device` and `o` are arguments of mount(2), as in Docker's `local` driver.
    let option = |name: &str| options.get(name).map_or("", String::as_str);
    // With these flags, the kernel ignores the type, and mounts the node's path `device` like a bind mount.
    let ignores_type =
        option("o").split(',').any(|flag| matches!(flag.trim(), "bind" | "rbind" | "move" | "remount"));
    let propagates =
        option("o").split(',').any(|flag| matches!(flag.trim(), "shared" | "rshared" | "slave" | "rslave"));
    let source = if ignores_type {
        Privilege::new("bind", option("device"))
    } else {
        Privilege::new("volume-type", option("type"))
    };
    std::iter::once(source).chain(propagates.then(|| Privilege::new("mount-propagation", ""))).collect()
}

/// Returns the privileges of a network. Nodes route its subnet to containers, which would get the traffic for
/// machines with such addresses.
pub(super) fn list_network_privileges(name: &str, spec: &NetworkSpec, pool: Subnet) -> Vec<Privilege> {
    #[rustfmt::skip]
    let NetworkSpec { driver, subnet, conf_list, internal: _, attachable: _, ipv6: _, encrypted: _, external: _, labels: _, mtu: _ } = spec;
    let mut found = Vec::new();
    // A subnet needs a permit unless it lies within the cluster's pool. A shorter prefix means a larger
    // subnet.
    if let Some(subnet) = subnet
        && (subnet.prefix() < pool.prefix() || !pool.overlaps(*subnet))
    {
        found.push(Privilege::new("subnet", subnet.to_string()));
    }
    if *driver == NetworkDriver::Cni {
        found.push(Privilege::new("cni", if conf_list.is_empty() { name } else { conf_list }));
    }
    found
}
