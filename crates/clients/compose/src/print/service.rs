//! Printed form of a service in the long syntax, for `wharf config`.
//!
//! `with` omits a value that is `None`, and `with_set` a default value. The `_text` variants print the value
//! as a string. `with_all` adds the keys of another mapping.

use wharf_model::{
    ContainerSpec, Dependency, DeviceNode, HealthTest, Hook, ImagePolicy, NetworkUse, Seccomp, Ulimit,
};

use super::{Mapping, Print, Value, print_as};
use crate::model::{
    Build, BuildContext, BuildNetwork, CONDITIONS, FileUse, Healthcheck, Logging, Mount, MountFrom,
    MountKind, NetworkMode, Port, SERVICE_PREFIX, Service, Tmpfs,
};
use crate::parse::kernel_settings::print_kernel_settings;

impl Print for Service {
    fn print(&self) -> Value {
        let container = &self.container;
        let pull_policy = if self.always_builds {
            Some("build".to_owned())
        } else {
            self.pull_policy.map(|policy| policy.to_string())
        };
        Mapping::default()
            .with_set("annotations", &container.annotations)
            .with_all(print_kernel_settings(container))
            .with("build", &self.build)
            .with_set("cap_add", &container.cap_add)
            .with_set("cap_drop", &container.cap_drop)
            .with("command", &container.command)
            .with_set("configs", &self.configs)
            .with("container_name", &self.container_name)
            .with_set("depends_on", &self.depends_on)
            .with("deploy", &self.deploy)
            .with("entrypoint", &container.entrypoint)
            .with_set("environment", &container.environment)
            .with_set("expose", &self.expose)
            .with("healthcheck", &self.healthcheck)
            .with("image", &container.image)
            .with_set("init", &container.init)
            .with_all(print_isolation(self))
            .with_set("labels", &container.labels)
            .with("logging", &self.logging)
            .with_all(print_names(container))
            .with_all(print_network_mode(&self.network))
            .with("platform", &self.platform)
            .with_set("ports", &self.ports)
            .with_set("post_start", &container.hooks.post_start)
            .with_set("pre_start", &container.hooks.pre_start)
            .with_set("pre_stop", &container.hooks.pre_stop)
            .with("pull_policy", &pull_policy)
            .with_set("read_only", &container.read_only)
            .with("runtime", &container.runtime)
            .with_set("secrets", &self.secrets)
            .with_set("stdin_open", &container.terminal.stdin_open)
            .with("stop_grace_period", &self.stop_grace_period)
            .with("stop_signal", &container.stop_signal)
            .with_set("sysctls", &container.sysctls)
            .with_set("tmpfs", &self.tmpfs)
            .with_set("tty", &container.terminal.tty)
            .with_set("ulimits", &container.ulimits)
            .with("user", &container.user)
            .with_set("volumes", &self.volumes)
            .with("working_dir", &container.working_dir)
            .with("x-wharf-allow", &self.allowed_sources)
            .with("x-wharf-csi", &container.csi_driver)
            .with_set("x-wharf-disposable", &Vec::from_iter(container.disposable_paths.iter().cloned()))
            .with("x-wharf-restore-point", &self.restore_point)
            .with_set_text("x-wharf-traffic", &self.traffic)
            .with("x-wharf-update", &self.image_policy)
            .into()
    }
}

impl Print for ImagePolicy {
    fn print(&self) -> Value {
        Mapping::default()
            .with("follow", &self.follow)
            .with("interval", &self.interval)
            .with_set("min_age", &self.min_age)
            .with_set("window", &self.window)
            .with_set("time_zone", &self.time_zone)
            .with_set("report_only", &self.report_only)
            .into()
    }
}

fn print_isolation(service: &Service) -> Mapping {
    let container = &service.container;
    let isolation = &container.isolation;
    let shared = &container.shared_namespaces;
    let seccomp = match isolation.seccomp {
        Seccomp::Default => None,
        Seccomp::Unconfined => Some("unconfined"),
        Seccomp::Profile(_) => service.seccomp_path.as_deref(),
    };
    let security = [
        isolation.no_new_privileges.map(|is_on| format!("no-new-privileges={is_on}")),
        seccomp.map(|profile| format!("seccomp={profile}")),
        isolation.apparmor.as_ref().map(|name| format!("apparmor={name}")),
        isolation.has_unmasked_paths.then(|| "systempaths=unconfined".to_owned()),
    ];
    let format_owner =
        |service: &Option<String>| service.as_ref().map(|name| format!("{SERVICE_PREFIX}{name}"));
    // A namespace is either shared with a service or has a mode, so each key is added at most once.
    Mapping::default()
        .with_set("privileged", &isolation.privileged)
        .with_set("security_opt", &security.into_iter().flatten().collect::<Vec<_>>())
        .with_set_text("ipc", &isolation.ipc)
        .with("ipc", &format_owner(&shared.ipc))
        .with_text("pid", isolation.host_pid.then_some("host"))
        .with("pid", &format_owner(&shared.pid))
        .with_text("uts", isolation.host_uts.then_some("host"))
        .with_text("userns_mode", isolation.host_users.then_some("host"))
        .with_set_text("cgroup", &isolation.cgroup)
        .with_set("devices", &container.devices.nodes)
        .with_set("device_cgroup_rules", &container.devices.rules)
        .with_set("group_add", &container.group_add)
}

fn print_names(container: &ContainerSpec) -> Mapping {
    Mapping::default()
        .with_set("dns", &container.dns.servers)
        .with_set("dns_opt", &container.dns.options)
        .with_set("dns_search", &container.dns.search)
        .with("domainname", &container.domainname)
        .with_set("extra_hosts", &format_hosts(&container.extra_hosts))
        .with("hostname", &container.hostname)
        .with("mac_address", &container.mac_address)
}

fn format_hosts(hosts: &[(String, String)]) -> Vec<String> {
    hosts.iter().map(|(name, address)| format!("{name}={address}")).collect()
}

fn print_network_mode(network: &NetworkMode) -> Mapping {
    let mode = match network {
        NetworkMode::Networks(networks) => return Mapping::default().with("networks", networks),
        NetworkMode::Bridge => "bridge",
        NetworkMode::Host => "host",
        NetworkMode::None => "none",
        NetworkMode::Service(name) => &format!("{SERVICE_PREFIX}{name}"),
    };
    Mapping::default().with("network_mode", mode)
}

impl Print for NetworkUse {
    fn print(&self) -> Value {
        // As in Compose, a network without settings is `null`.
        if *self == NetworkUse::default() {
            return Value::Null;
        }
        Mapping::default()
            .with_set("aliases", &self.aliases)
            .with_text("ipv4_address", self.address)
            .with_set("priority", &self.priority)
            .into()
    }
}

impl Print for Port {
    fn print(&self) -> Value {
        Mapping::default()
            .with("name", &self.name)
            .with("mode", &self.mode.to_string())
            .with_text("host_ip", self.host_ip)
            .with("target", &self.target)
            .with_text("published", self.published)
            .with("protocol", &self.protocol.to_string())
            .into()
    }
}

impl Print for Build {
    fn print(&self) -> Value {
        let network = (self.network != BuildNetwork::Default).then(|| self.network.as_str());
        let entitlements = Vec::from_iter(self.allow_host_network.then(|| Build::HOST_NETWORK.to_owned()));
        Mapping::default()
            .with_text("context", self.context.as_ref().or(self.repository.as_ref()))
            .with_set("additional_contexts", &self.additional_contexts)
            .with("dockerfile", &self.dockerfile)
            .with("dockerfile_inline", &self.dockerfile_inline)
            .with_set("args", &self.args)
            .with("target", &self.target)
            .with_set("labels", &self.labels)
            .with_set("tags", &self.tags)
            .with_set("secrets", &self.secrets)
            .with_set("ssh", &self.ssh)
            .with_set("cache_from", &self.cache_from)
            .with_set("cache_to", &self.cache_to)
            .with_set("platforms", &self.platforms)
            .with_text("network", network)
            .with_set("entitlements", &entitlements)
            .with_set("extra_hosts", &format_hosts(&self.extra_hosts))
            .with("shm_size", &self.shm_size)
            .with_set("ulimits", &self.ulimits)
            .with_set("no_cache", &self.no_cache)
            .with_set("pull", &self.pull)
            .into()
    }
}

impl Print for BuildContext {
    fn print(&self) -> Value {
        match self {
            BuildContext::Directory(path) => path.print(),
            BuildContext::Image(name) => format!("{}{name}", Self::IMAGE).print(),
            BuildContext::Service(name) => format!("{}{name}", Self::SERVICE).print(),
        }
    }
}

impl Print for Dependency {
    fn print(&self) -> Value {
        let condition = CONDITIONS.into_iter().find(|(_, condition)| *condition == self.condition);
        Mapping::default()
            .with_text("condition", condition.map(|(keyword, _)| keyword))
            .with("required", &self.required)
            .with_set("restart", &self.restart)
            .into()
    }
}

impl Print for Hook {
    fn print(&self) -> Value {
        Mapping::default()
            .with("image", &self.image)
            .with_set("command", &self.command)
            .with("user", &self.user)
            .with_set("privileged", &self.privileged)
            .with("working_dir", &self.working_dir)
            .with_set("environment", &self.environment)
            .into()
    }
}

impl Print for Healthcheck {
    fn print(&self) -> Value {
        let is_disabled = self.test == HealthTest::Disabled;
        let test = if is_disabled { Vec::new() } else { self.test.to_words() };
        Mapping::default()
            .with_set("disable", &is_disabled)
            .with_set("test", &test)
            .with("interval", &self.interval)
            .with("timeout", &self.timeout)
            .with("retries", &self.retries)
            .with("start_period", &self.start_period)
            .with("start_interval", &self.start_interval)
            .into()
    }
}

impl Print for Logging {
    fn print(&self) -> Value {
        let mut options = self.options.clone();
        options.extend(self.max_size.map(|size| ("max-size".to_owned(), size.to_string())));
        options.extend(self.max_file.map(|files| ("max-file".to_owned(), files.to_string())));
        Mapping::default().with_text("driver", self.driver).with_set("options", &options).into()
    }
}

impl Print for DeviceNode {
    fn print(&self) -> Value {
        Mapping::default()
            .with("source", &self.source)
            .with("target", &self.target)
            .with("permissions", &self.permissions)
            .into()
    }
}

print_as!(Ulimit, |limit| Mapping::default().with("soft", &limit.soft).with("hard", &limit.hard));

impl Print for FileUse {
    fn print(&self) -> Value {
        Mapping::default()
            .with("source", &self.source)
            .with("target", &self.target)
            .with_text("uid", self.uid)
            .with_text("gid", self.gid)
            .with("mode", &self.mode.map(format_mode))
            .into()
    }
}

impl Print for Mount {
    fn print(&self) -> Value {
        let options = Mapping::default();
        let (kind, source, options) = match &self.kind {
            MountKind::Bind { source, propagation, create_host_path, submounts } => {
                let options = options
                    .with_text("propagation", *propagation)
                    .with("create_host_path", create_host_path)
                    .with_set_text("recursive", submounts);
                ("bind", Some(source), options)
            }
            MountKind::Volume { source, nocopy, subpath } => {
                ("volume", source.as_ref(), options.with_set("nocopy", nocopy).with("subpath", subpath))
            }
            MountKind::Tmpfs { size, mode } => {
                ("tmpfs", None, options.with_text("size", *size).with("mode", &mode.map(format_mode)))
            }
        };
        Mapping::default()
            .with("type", kind)
            .with_text("source", source)
            .with("target", &self.target)
            .with_set("read_only", &self.read_only)
            // The section with the options has the name of the type.
            .with(kind, &options)
            .with_text("x-wharf-from", self.from.map(MountFrom::keyword))
            .into()
    }
}

fn format_mode(mode: u32) -> String {
    format!("0{mode:o}")
}

impl Print for Tmpfs {
    fn print(&self) -> Value {
        let mut options = self.flags.clone();
        options.extend(self.size.map(|size| format!("size={size}")));
        options.extend(self.mode.map(|mode| format!("mode={mode:o}")));
        options.extend(self.uid.map(|uid| format!("uid={uid}")));
        options.extend(self.gid.map(|gid| format!("gid={gid}")));
        if options.is_empty() {
            self.target.print()
        } else {
            format!("{}:{}", self.target, options.join(",")).print()
        }
    }
}
