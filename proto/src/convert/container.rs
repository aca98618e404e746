//! Conversion of container specs between messages and the cluster's model.

use super::keywords::parse_keyword;
use super::{Invalid, files, lines, namespaces, network, volumes};
use crate::{
    limits::{self, reject_if},
    project, v1,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    BlockIo, ContainerSpec, Devices, Dns, HealthCheck, HealthTest, Hooks, Isolation, KernelSettings,
    Lifecycle, LogConfig, Mount, MountKind, Port, PortMode, PortRange, PullPolicy, Submounts, Terminal,
    Ulimit, ids::Millis, keywords::Keyword,
};

impl TryFrom<v1::ContainerSpec> for ContainerSpec {
    type Error = Invalid;

    fn try_from(mut message: v1::ContainerSpec) -> Result<Self, Invalid> {
        check_image(&message)?;
        check_text_lengths(&message)?;
        lines::check_container(&message)?;
        // This removes references such as `service:db` from the modes of the message. The code below parses
        // the keywords that remain.
        let shared_namespaces = namespaces::take_service_references(&mut message)?;
        let mounts = message.mounts.into_iter().map(convert_mount).collect::<Result<Vec<_>, _>>()?;
        check_initial_files(&message.initial_files, &mounts)?;
        let ports = message.ports.into_iter().map(convert_port).collect::<Result<Vec<_>, _>>()?;
        Ok(ContainerSpec {
            image: message.image,
            entrypoint: message.entrypoint.map(|list| list.items),
            command: message.command.map(|list| list.items),
            environment: message.environment,
            labels: message.labels,
            user: message.user,
            working_dir: message.working_dir,
            hostname: message.hostname,
            stop_signal: message.stop_signal,
            stop_grace_period: limits::check_duration("stop_grace_period", message.stop_grace_period)?,
            init: message.init,
            read_only: message.read_only,
            cap_add: message.cap_add,
            cap_drop: message.cap_drop,
            ulimits: message
                .ulimits
                .into_iter()
                .map(|(name, limit)| (name, Ulimit { soft: limit.soft, hard: limit.hard }))
                .collect(),
            sysctls: message.sysctls,
            extra_hosts: convert_extra_hosts(message.extra_hosts)?,
            mounts,
            ports,
            network_mode: parse_keyword("network_mode", &message.network_mode)?,
            healthcheck: message.healthcheck.map(convert_health_check).transpose()?,
            logging: message.logging.map_or_else(LogConfig::default, |config| LogConfig {
                // Smaller values are raised to 4 KiB and one file.
                max_size: config.max_size.max(4096),
                max_file: config.max_file.max(1),
                driver: config.driver,
                options: config.options,
            }),
            runtime: message.runtime,
            isolation: message.isolation.map(Isolation::try_from).transpose()?.unwrap_or_default(),
            devices: message.devices.map(Devices::try_from).transpose()?.unwrap_or_default(),
            kernel_settings: message
                .kernel_settings
                .map(KernelSettings::try_from)
                .transpose()?
                .unwrap_or_default(),
            block_io: message.block_io.map(BlockIo::try_from).transpose()?.unwrap_or_default(),
            dns: message.dns.map(Dns::try_from).transpose()?.unwrap_or_default(),
            terminal: message.terminal.map(Terminal::from).unwrap_or_default(),
            group_add: message.group_add,
            annotations: message.annotations,
            domainname: message.domainname,
            mac_address: message.mac_address.as_deref().map(parse_mac_address).transpose()?,
            pull_policy: parse_keyword("pull_policy", &message.pull_policy)?,
            files: files::convert_file_uses(message.files)?,
            hooks: message.hooks.map(Hooks::try_from).transpose()?.unwrap_or_default(),
            networks: network::convert_network_uses(message.networks)?,
            shared_namespaces,
            exec_in: message.exec_in,
            lifecycle: message.lifecycle.map(Lifecycle::try_from).transpose()?,
            csi_driver: message.csi_driver.map(TryInto::try_into).transpose()?,
            // Only controllers set these two fields, so a spec in a message does not have them.
            socket_account: wharf_model::Principal::default(),
            joins_ingress: false,
            initial_files: message.initial_files,
            disposable_paths: convert_disposable_paths(message.disposable_paths)?,
        })
    }
}

fn convert_disposable_paths(paths: Vec<String>) -> Result<BTreeSet<String>, Invalid> {
    let field = "x-wharf-disposable";
    reject_if(paths.len() > wharf_model::MAX_IMAGE_VOLUMES, field, "has too many paths")?;
    for path in &paths {
        limits::check_text(field, path)?;
        reject_if(!path.starts_with('/'), field, "needs absolute paths")?;
    }
    Ok(paths.into_iter().collect())
}

/// Checks `initial_files`, which maps the target of a bind mount to a version of the uploaded files of the
/// Compose project. A node that lacks the mount's source creates it from these files.
fn check_initial_files(initial_files: &BTreeMap<String, String>, mounts: &[Mount]) -> Result<(), Invalid> {
    for (target, version) in initial_files {
        let is_bind_mount_at_target =
            |mount: &Mount| mount.target == *target && matches!(mount.kind, MountKind::Bind { .. });
        let is_valid = project::is_id(version) && mounts.iter().any(is_bind_mount_at_target);
        reject_if(!is_valid, "initial_files", "needs the target of a bind mount, and a version")?;
    }
    Ok(())
}

/// Checks that a spec has either an image or `exec_in`.
///
/// With `exec_in`, the task runs a command in the container of that service, and has no container of its own.
/// Such a spec must have no image, so that agents which do not know `exec_in` reject it.
fn check_image(message: &v1::ContainerSpec) -> Result<(), Invalid> {
    let has_steps = message.hooks.as_ref().is_some_and(|hooks| !hooks.pre_start.is_empty());
    let would_skip_steps = has_steps && (message.exec_in.is_some() || message.lifecycle.is_some());
    reject_if(would_skip_steps, "pre_start", "cannot be combined with exec_in or a lifecycle")?;
    let Some(service) = &message.exec_in else {
        return reject_if(message.image.is_empty(), "image", "must not be empty");
    };
    limits::check_name("exec_in", service)?;
    let has_command = message.command.as_ref().is_some_and(|command| !command.items.is_empty());
    let has_container_settings = !message.image.is_empty()
        || !message.mounts.is_empty()
        || !message.ports.is_empty()
        || !message.networks.is_empty()
        || message.lifecycle.is_some();
    if has_container_settings || !has_command {
        let reason = "needs a command, and cannot have an image, volumes, ports, networks or a lifecycle";
        return Err(Invalid::new("exec_in", reason));
    }
    Ok(())
}

/// Checks the length of all texts in a message, and the names in its maps.
fn check_text_lengths(message: &v1::ContainerSpec) -> Result<(), Invalid> {
    limits::check_text("image", &message.image)?;
    for (field, value) in [
        ("user", &message.user),
        ("working_dir", &message.working_dir),
        ("hostname", &message.hostname),
        ("stop_signal", &message.stop_signal),
        ("runtime", &message.runtime),
        ("domainname", &message.domainname),
    ] {
        if let Some(value) = value {
            limits::check_text(field, value)?;
        }
    }
    for (field, list) in [("entrypoint", &message.entrypoint), ("command", &message.command)] {
        if let Some(list) = list {
            limits::check_texts(field, list.items.iter())?;
        }
    }
    for (field, map) in [
        ("environment", &message.environment),
        ("labels", &message.labels),
        ("sysctls", &message.sysctls),
        ("annotations", &message.annotations),
    ] {
        limits::check_texts(field, map.keys())?;
        limits::check_texts(field, map.values())?;
        reject_if(map.keys().any(String::is_empty), field, "has an empty name")?;
    }
    if message.environment.keys().any(|name| name.contains('=')) {
        return Err(Invalid::new("environment", "has a name that contains '='"));
    }
    if let Some(logging) = &message.logging {
        limits::check_text("logging.driver", logging.driver.as_deref().unwrap_or_default())?;
        limits::check_texts("logging.options", logging.options.keys())?;
        limits::check_texts("logging.options", logging.options.values())?;
    }
    limits::check_texts("cap_add", message.cap_add.iter())?;
    limits::check_texts("cap_drop", message.cap_drop.iter())?;
    limits::check_texts("group_add", message.group_add.iter())?;
    limits::check_texts("ulimits", message.ulimits.keys())?;
    limits::check_count("ports", message.ports.len())?;
    limits::check_count("volumes", message.mounts.len())
}

impl From<&ContainerSpec> for v1::ContainerSpec {
    fn from(spec: &ContainerSpec) -> Self {
        let list = |items: &Option<Vec<String>>| items.clone().map(|items| v1::StringList { items });
        let mut message = v1::ContainerSpec {
            image: spec.image.clone(),
            entrypoint: list(&spec.entrypoint),
            command: list(&spec.command),
            environment: spec.environment.clone(),
            labels: spec.labels.clone(),
            user: spec.user.clone(),
            working_dir: spec.working_dir.clone(),
            hostname: spec.hostname.clone(),
            stop_signal: spec.stop_signal.clone(),
            stop_grace_period: spec.stop_grace_period.0,
            init: spec.init,
            read_only: spec.read_only,
            cap_add: spec.cap_add.clone(),
            cap_drop: spec.cap_drop.clone(),
            ulimits: spec
                .ulimits
                .iter()
                .map(|(name, limit)| (name.clone(), v1::Ulimit { soft: limit.soft, hard: limit.hard }))
                .collect(),
            sysctls: spec.sysctls.clone(),
            extra_hosts: spec
                .extra_hosts
                .iter()
                .map(|(name, address)| v1::HostEntry { name: name.clone(), address: address.clone() })
                .collect(),
            mounts: spec.mounts.iter().map(v1::Mount::from).collect(),
            ports: spec.ports.iter().map(v1::Port::from).collect(),
            network_mode: spec.network_mode.keyword().to_owned(),
            healthcheck: spec.healthcheck.as_ref().map(v1::HealthCheck::from),
            logging: Some(v1::LogConfig {
                max_size: spec.logging.max_size,
                max_file: spec.logging.max_file,
                driver: spec.logging.driver.clone(),
                options: spec.logging.options.clone(),
            }),
            runtime: spec.runtime.clone(),
            isolation: convert_if_set(&spec.isolation),
            devices: convert_if_set(&spec.devices),
            kernel_settings: convert_if_set(&spec.kernel_settings),
            block_io: convert_if_set(&spec.block_io),
            dns: convert_if_set(&spec.dns),
            terminal: convert_if_set(&spec.terminal),
            group_add: spec.group_add.clone(),
            annotations: spec.annotations.clone(),
            domainname: spec.domainname.clone(),
            mac_address: spec.mac_address.clone(),
            // The message omits the default value.
            pull_policy: match spec.pull_policy {
                PullPolicy::Missing => String::new(),
                policy => policy.keyword().to_owned(),
            },
            files: spec.files.iter().map(v1::FileUse::from).collect(),
            initial_files: spec.initial_files.clone(),
            disposable_paths: spec.disposable_paths.iter().cloned().collect(),
            hooks: convert_if_set(&spec.hooks),
            networks: spec.networks.iter().map(|(name, network)| (name.clone(), network.into())).collect(),
            exec_in: spec.exec_in.clone(),
            lifecycle: spec.lifecycle.as_ref().map(v1::Lifecycle::from),
            csi_driver: spec.csi_driver.as_ref().map(Into::into),
        };
        namespaces::add_service_references(&spec.shared_namespaces, &mut message);
        message
    }
}

/// Converts a part of the spec, or returns `None` if the part has its default value.
fn convert_if_set<'a, T, M>(part: &'a T) -> Option<M>
where
    T: Default + PartialEq,
    M: From<&'a T>,
{
    (*part != T::default()).then(|| M::from(part))
}

/// Converts and checks additional host names with their addresses.
///
/// # Errors
/// When there are too many, or a text is invalid.
pub fn convert_extra_hosts(entries: Vec<v1::HostEntry>) -> Result<Vec<(String, String)>, Invalid> {
    limits::check_count("extra_hosts", entries.len())?;
    for entry in &entries {
        limits::check_text("extra_hosts", &entry.name)?;
        limits::check_text("extra_hosts", &entry.address)?;
        lines::check_line("extra_hosts", &entry.name)?;
        lines::check_line("extra_hosts", &entry.address)?;
    }
    Ok(entries.into_iter().map(|entry| (entry.name, entry.address)).collect())
}

/// Checks a unicast MAC address and converts it to lower case.
///
/// # Errors
/// When it is not such an address.
pub fn parse_mac_address(text: &str) -> Result<String, Invalid> {
    let pairs: Vec<&str> = text.split(':').collect();
    let octet = |pair: &&str| {
        // `from_str_radix` would accept a sign.
        if pair.len() != 2 || pair.starts_with('+') {
            return None;
        }
        u8::from_str_radix(pair, 16).ok()
    };
    let octets: Option<Vec<u8>> = pairs.iter().map(octet).collect();
    match octets.as_deref() {
        // The lowest bit of the first byte marks a multicast address.
        Some([first, _, _, _, _, _]) if first & 1 == 0 => Ok(text.to_ascii_lowercase()),
        _ => {
            let reason =
                format!("{text:?} is not the MAC address of a single interface, such as 02:42:ac:11:00:02");
            Err(Invalid::new("mac_address", reason))
        }
    }
}

fn convert_mount(message: v1::Mount) -> Result<Mount, Invalid> {
    use v1::mount::Kind;
    limits::check_text("volumes.target", &message.target)?;
    if !message.target.starts_with('/') {
        return Err(Invalid::new(
            "volumes.target",
            format!("\"{}\" is not an absolute path", message.target),
        ));
    }
    let kind = match message.kind.ok_or_else(|| Invalid::new("volumes", "has an entry without a source"))? {
        Kind::Bind(bind) => {
            limits::check_text("volumes.source", &bind.source)?;
            if !bind.source.starts_with('/') {
                let reason = format!("\"{}\" is not an absolute path", bind.source);
                return Err(Invalid::new("volumes.source", reason));
            }
            limits::check_text("volumes.propagation", bind.propagation.as_deref().unwrap_or_default())?;
            MountKind::Bind {
                source: bind.source,
                create_host_path: bind.create_host_path,
                propagation: bind.propagation,
                submounts: parse_keyword("volumes.recursive", &bind.recursive)?,
            }
        }
        Kind::Volume(volume) => {
            if let Some(name) = &volume.name {
                volumes::check_volume_source(name)?;
            }
            if let Some(subpath) = &volume.subpath {
                volumes::check_subpath(subpath)?;
            }
            MountKind::Volume { name: volume.name, nocopy: volume.nocopy, subpath: volume.subpath }
        }
        // A read-only path of the Compose project, whose files the client has uploaded.
        Kind::Project(v1::ProjectMount { source, version }) => {
            limits::check_text("volumes.source", &source)?;
            let is_valid = message.read_only && project::is_id(&version);
            reject_if(!is_valid, "volumes", "files of the project are read-only, and need a version")?;
            MountKind::Project { source, version }
        }
        // A writable path of the Compose project, which is kept in a volume.
        Kind::Directory(directory) => MountKind::Directory(volumes::convert_directory_mount(directory)?),
        Kind::Tmpfs(tmpfs) => {
            limits::check_texts("tmpfs.options", tmpfs.options.iter())?;
            MountKind::Tmpfs { size: tmpfs.size, mode: tmpfs.mode, options: tmpfs.options }
        }
    };
    Ok(Mount { kind, target: message.target, read_only: message.read_only })
}

impl From<&Mount> for v1::Mount {
    fn from(mount: &Mount) -> Self {
        use v1::mount::Kind;
        let kind = match &mount.kind {
            MountKind::Bind { source, create_host_path, propagation, submounts } => {
                Kind::Bind(v1::BindMount {
                    source: source.clone(),
                    create_host_path: *create_host_path,
                    propagation: propagation.clone(),
                    recursive: match submounts {
                        Submounts::Included => String::new(),
                        other => other.keyword().to_owned(),
                    },
                })
            }
            MountKind::Volume { name, nocopy, subpath } => Kind::Volume(v1::VolumeMount {
                name: name.clone(),
                nocopy: *nocopy,
                subpath: subpath.clone(),
            }),
            MountKind::Project { source, version } => {
                Kind::Project(v1::ProjectMount { source: source.clone(), version: version.clone() })
            }
            MountKind::Directory(directory) => Kind::Directory(directory.clone().into()),
            MountKind::Tmpfs { size, mode, options } => {
                Kind::Tmpfs(v1::TmpfsMount { size: *size, mode: *mode, options: options.clone() })
            }
        };
        v1::Mount { target: mount.target.clone(), read_only: mount.read_only, kind: Some(kind) }
    }
}

/// Converts a published port.
///
/// # Errors
/// If a number, the address or a keyword is invalid.
pub fn convert_port(message: v1::Port) -> Result<Port, Invalid> {
    let port_number = |value: u32| match u16::try_from(value) {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(Invalid::new("ports", format!("{value} is not a port number"))),
    };
    let published_range = |range: v1::PortRange| {
        let range = PortRange { first: port_number(range.first)?, last: port_number(range.last)? };
        match range.numbers().len() {
            1..=limits::MAX_PORT_RANGE => Ok(range),
            _ => Err(Invalid::new(
                "ports.published",
                format!("{range} must have 1 to {} ports", limits::MAX_PORT_RANGE),
            )),
        }
    };
    if let Some(address) = &message.host_ip
        && address.parse::<std::net::IpAddr>().is_err()
    {
        return Err(Invalid::new("ports.host_ip", format!("\"{address}\" is not an address")));
    }
    Ok(Port {
        target: port_number(message.target)?,
        published: message.published.map(port_number).transpose()?,
        host_ip: message.host_ip,
        protocol: parse_keyword("ports.protocol", &message.protocol)?,
        mode: parse_keyword("ports.mode", &message.mode)?,
        // Without `published`, a free port is chosen from the range `among`.
        published_range: message.among.map(published_range).transpose()?,
    })
}

impl From<&Port> for v1::Port {
    fn from(port: &Port) -> Self {
        v1::Port {
            target: u32::from(port.target),
            published: port.published.map(u32::from),
            host_ip: port.host_ip.clone(),
            protocol: port.protocol.keyword().to_owned(),
            // The message omits the default value.
            mode: if port.mode == PortMode::Host { String::new() } else { port.mode.keyword().to_owned() },
            among: port
                .published_range
                .map(|range| v1::PortRange { first: range.first.into(), last: range.last.into() }),
        }
    }
}

fn convert_health_check(message: v1::HealthCheck) -> Result<HealthCheck, Invalid> {
    limits::check_texts("healthcheck.test", message.test.iter())?;
    let mut words = message.test.into_iter();
    // Matches the first word, and the number of words after it.
    let test = match (words.next().as_deref(), words.len()) {
        (None, _) => HealthTest::Image,
        (Some("NONE"), 0) => HealthTest::Disabled,
        (Some("CMD"), 1..) => HealthTest::Exec(words.collect()),
        (Some("CMD-SHELL"), 1) => HealthTest::Shell(words.next().unwrap_or_default()),
        _ => {
            let reason = "must be empty, NONE, CMD with a program, or CMD-SHELL with one line";
            return Err(Invalid::new("healthcheck.test", reason));
        }
    };
    // If the image's check is used, 0 means "as in the image", so it is kept. A disabled check needs no
    // intervals.
    let is_from_image = test == HealthTest::Image;
    let allows_zero = is_from_image || test == HealthTest::Disabled;
    let check_interval = |field: &str, value: u64| match limits::check_duration(field, value)? {
        Millis::ZERO if !allows_zero => Err(Invalid::new(field, "must be more than 0")),
        value => Ok(value),
    };
    Ok(HealthCheck {
        test,
        interval: check_interval("healthcheck.interval", message.interval)?,
        timeout: check_interval("healthcheck.timeout", message.timeout)?,
        retries: if is_from_image { message.retries } else { message.retries.max(1) },
        start_period: limits::check_duration("healthcheck.start_period", message.start_period)?,
        start_interval: limits::check_duration("healthcheck.start_interval", message.start_interval)?,
    })
}

impl From<&HealthCheck> for v1::HealthCheck {
    fn from(check: &HealthCheck) -> Self {
        v1::HealthCheck {
            test: check.test.to_words(),
            interval: check.interval.0,
            timeout: check.timeout.0,
            retries: check.retries,
            start_period: check.start_period.0,
            start_interval: check.start_interval.0,
        }
    }
}
