//! Decides whether the user's files give the settings that run.
//!
//! Both sides are loaded and printed, so that each setting has one form. Then each service is reduced to what
//! Docker records, without what its image says anyway. Printed keys are compared unless they are named here,
//! so a renamed one shows as a difference. What is nested in them comes from the types.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Map, Value, json};
use wharf_compose::{
    Deploy, DeployMode, Loaded, Logging, MountKind, Network, NetworkMode, Origin, Project, Service, Volume,
};
use wharf_model::{
    IpcMode, LogDriver, MAX_IMAGE_VOLUMES, Propagation, RestartCondition, Seccomp, ServiceName, Submounts,
    find_image_volume_name,
};

use crate::api::{Config, Container};
use crate::connections::uses_host_gateway;
use crate::docker;
use crate::document::{entries, put, text, texts};
use crate::draft::Draft;
use crate::own_files::OwnFiles;
use crate::{paths, service, written};

/// Keys that Docker does not record, or that say nothing about a running container.
const UNRECORDED: [&str; 8] =
    ["build", "depends_on", "expose", "platform", "post_start", "pre_start", "pre_stop", "pull_policy"];
/// Description of a mount without a source.
const ANONYMOUS: &str = "an anonymous volume";
/// Keys whose values may be secret.
const HIDDEN: [&str; 4] = ["command", "environment", "healthcheck", "labels"];
/// Keys whose lists have no order.
const SETS: [&str; 9] = [
    "cap_add",
    "cap_drop",
    "device_cgroup_rules",
    "devices",
    "extra_hosts",
    "group_add",
    "ports",
    "security_opt",
    "tmpfs",
];

/// Returns the reasons why the user's files cannot be applied as they are.
pub(crate) fn list_differences(draft: &Draft<'_>, own: &OwnFiles, running: &Loaded) -> Vec<String> {
    let document = match written::to_document(&running.project) {
        Ok(document) => document,
        Err(reason) => return vec![reason],
    };
    let mut differences = Vec::new();
    for name in
        own.loaded.project.services.keys().filter(|name| !running.project.services.contains_key(*name))
    {
        differences.push(if draft.project.services.contains_key(name) {
            format!("{name}: Wharf's proxy replaces it")
        } else {
            format!("{name}: the files have it, but no container of it moves")
        });
    }
    for (name, replicas) in &draft.project.services {
        let Some(in_docker) = running.project.services.get(name) else { continue };
        let Some(in_files) = own.loaded.project.services.get(name) else {
            differences.extend(describe_missing(draft, own, name, replicas));
            continue;
        };
        let mut wanted = reduce(draft, &own.loaded.project, &own.document, in_files, replicas[0]);
        let mut found = reduce(draft, &running.project, &document, in_docker, replicas[0]);
        if has_default_restart(own, name) {
            put(&mut wanted, "restart", json!({"condition": RestartCondition::None.to_string()}));
        }
        let (asked, given) = reduce_logging(in_files.logging.as_ref(), in_docker.logging.as_ref());
        put(&mut wanted, "logging", asked);
        put(&mut found, "logging", given);
        remove_image_volumes(draft, own, name, replicas[0], &wanted, &mut found);
        // What runs in Docker has `host-gateway` too, so a comparison of the values would mislead.
        if uses_host_gateway(replicas[0]) && !draft.context.host.surroundings.gateway_ports.is_empty() {
            differences.push(format!("{name}: it needs Docker's address in place of host-gateway"));
            wanted.remove("extra_hosts");
            found.remove("extra_hosts");
        }
        describe(name, &Value::Object(wanted), &Value::Object(found), &mut differences);
        if draft.context.survey.cluster_nodes > 1
            && (draft.tied_services.contains(name) || is_tied_to_node(in_files, &own.loaded.relative_mounts))
            && in_files.deploy.placement != in_docker.deploy.placement
        {
            differences.push(format!("{name}: it needs a constraint to stay on {}", draft.context.host.node));
        }
    }
    differences.extend(paths::list_differences(draft, own));
    differences
}

/// Describes a service that Docker has, but the loaded files lack. One of an inactive profile that has ended,
/// such as a nightly job, needs no place, unless only it has a volume.
fn describe_missing(
    draft: &Draft<'_>,
    own: &OwnFiles,
    name: &str,
    replicas: &[&Container],
) -> Option<String> {
    if !own.loaded.inactive_services.iter().any(|inactive| inactive == name) {
        return Some(format!("{name}: the files lack it"));
    }
    if replicas[0].is_running() {
        return Some(format!("{name}: its profile has other services, which do not run"));
    }
    let active =
        draft.project.services.iter().filter(|(other, _)| own.loaded.project.services.contains_key(*other));
    let used =
        Vec::from_iter(active.flat_map(|(_, found)| found.iter().copied()).flat_map(docker::list_volumes));
    let mut volumes = replicas.iter().copied().flat_map(docker::list_volumes);
    volumes
        .any(|volume| !used.contains(&volume))
        .then(|| format!("{name}: it has data, but its profile is not active"))
}

/// Removes the volumes at the `VOLUME` of an image from `found`, if the service gets them without a mount.
/// A single replica takes the volume with the usual name of that path, which the copy has.
fn remove_image_volumes(
    draft: &Draft<'_>,
    own: &OwnFiles,
    name: &str,
    container: &Container,
    wanted: &Map<String, Value>,
    found: &mut Map<String, Value>,
) {
    let project = &own.loaded.project;
    let Some(service) = project.services.get(name) else { return };
    let Some(image) = docker::find_image(draft.context.host, container) else { return };
    let deploy = &service.deploy;
    let takes_volumes = deploy.mode == DeployMode::Replicated
        && deploy.replicas.unwrap_or(1) == 1
        && deploy.scale.is_none()
        && deploy.schedule.is_none()
        && project.volumes.values().all(|volume| volume.standby.is_none())
        && image.config.volumes.len() <= MAX_IMAGE_VOLUMES
        // The name would be read as that of the other service's volume.
        && !project.services.keys().any(|other| other.starts_with(&format!("{name}_")));
    let Some(Value::Object(mounts)) = found.get_mut("volumes") else { return };
    mounts.retain(|path, mount| {
        let is_taken = takes_volumes
            && *mount == ANONYMOUS
            && wanted.get("volumes").is_none_or(|own| own.get(path).is_none())
            && image.config.volumes.keys().any(|declared| Path::new(declared) == Path::new(path))
            && !service.container.is_disposable(path)
            && find_image_volume_name(&ServiceName::new(&project.name, name), path, "1").is_some();
        !is_taken
    });
    if mounts.is_empty() {
        found.remove("volumes");
    }
}

/// Returns whether the files give a service no restart policy, which means `no` to Docker.
fn has_default_restart(own: &OwnFiles, name: &str) -> bool {
    own.loaded.project.services.get(name).is_none_or(|service| service.deploy.restart_policy.is_none())
}

/// Returns whether a service uses something of its machine. `relative` has the sources that need no
/// constraint.
pub(crate) fn is_tied_to_node(service: &Service, relative: &BTreeMap<String, bool>) -> bool {
    let is_of_node = |kind: &MountKind| matches!(kind, MountKind::Bind { source, .. } if !docker::is_socket(source) && !relative.contains_key(source));
    let (container, isolation) = (&service.container, &service.container.isolation);
    service.volumes.iter().any(|mount| is_of_node(&mount.kind))
        || service.ports.iter().filter_map(|port| port.host_ip).any(|address| !address.is_unspecified())
        || !container.devices.nodes.is_empty()
        || matches!(service.network, NetworkMode::Host | NetworkMode::Bridge)
        || isolation.host_pid
        || isolation.host_uts
        || isolation.ipc == IpcMode::Host
        || container.extra_hosts.iter().any(|(_, address)| address == "host-gateway")
}

/// Returns the log settings of both sides. Docker adds those of the daemon to each container, so only those
/// of the files are compared.
fn reduce_logging(
    wanted: Option<&Logging>,
    found: Option<&Logging>,
) -> (Map<String, Value>, Map<String, Value>) {
    let list_options = |logging: Option<&Logging>| {
        let Some(Logging { driver: _, max_size, max_file, options }) = logging else {
            return BTreeMap::new();
        };
        let mut options = options.clone();
        options.extend(max_size.map(|size| ("max-size".to_owned(), size.to_string())));
        options.extend(max_file.map(|files| ("max-file".to_owned(), files.to_string())));
        options
    };
    let (asked, mut given) = (list_options(wanted), list_options(found));
    given.retain(|option, _| asked.contains_key(option));
    let chosen = wanted.and_then(|logging| logging.driver);
    let running = found.and_then(|logging| logging.driver).unwrap_or(LogDriver::JsonFile);
    // Logs that leave the machine must keep doing so.
    let counts = chosen.is_some() || !matches!(running, LogDriver::JsonFile | LogDriver::Local);
    let reduce = |driver: Option<LogDriver>, options: &BTreeMap<String, String>| {
        let mut settings = Map::new();
        put(&mut settings, "driver", driver.map(|driver| driver.to_string()));
        put(&mut settings, "options", json!(options));
        settings
    };
    (reduce(chosen, &asked), reduce(counts.then_some(running), &given))
}

fn describe(service: &str, wanted: &Value, found: &Value, differences: &mut Vec<String>) {
    let list_keys = |a: &Value, b: &Value| -> BTreeSet<String> {
        entries(a).chain(entries(b)).map(|(key, _)| key.clone()).filter(|key| a[key] != b[key]).collect()
    };
    let show = |value: &Value| match value {
        Value::Null => "nothing".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    for key in list_keys(wanted, found) {
        let (wanted, found) = (&wanted[&key], &found[&key]);
        let parts = if wanted.is_object() || found.is_object() {
            let names = list_keys(wanted, found).into_iter();
            Vec::from_iter(names.map(|name| (format!("{key} {name}"), &wanted[&name], &found[&name])))
        } else {
            vec![(key.clone(), wanted, found)]
        };
        for (what, wanted, found) in parts {
            differences.push(if HIDDEN.contains(&key.as_str()) {
                format!("{service}: {what} differs, and the running value wins")
            } else if wanted.is_null() && text(found) == ANONYMOUS {
                // Without a mount, this service would not get the copy.
                let path = what.trim_start_matches("volumes ");
                format!("{service}: {path} has data; to keep your files, first add `- {path}` to its volumes")
            } else {
                format!("{service}: {what} is {} in the files, but {} in Docker", show(wanted), show(found))
            });
        }
    }
}

/// Returns the settings of a service in a form that is equal if Docker would create the same container.
fn reduce(
    draft: &Draft<'_>,
    project: &Project,
    document: &Value,
    model: &Service,
    container: &Container,
) -> Map<String, Value> {
    let host = draft.context.host;
    let service = &document["services"][&model.name];
    let unknown = Config::default();
    let image = docker::find_image(host, container).map_or(&unknown, |image| &image.config);
    let mut settings = service.as_object().cloned().unwrap_or_default();
    let replaced =
        ["command", "configs", "deploy", "entrypoint", "logging", "networks", "secrets", "volumes"];
    settings.retain(|key, _| {
        !UNRECORDED.contains(&key.as_str())
            && !replaced.contains(&key.as_str())
            && !key.starts_with("x-wharf-")
    });
    put(&mut settings, "image", service::normalise_name(&model.container.image));
    subtract_image(model, service, image, &mut settings);

    reduce_deploy(&model.deploy, &mut settings);
    put(&mut settings, "volumes", reduce_mounts(project, model));
    put(&mut settings, "networks", reduce_networks(draft, project, model, container));

    // These are Docker's defaults, which its records do not tell from a choice.
    let number = |value: &Value| value.as_u64().or_else(|| text(value).parse().ok());
    let memory = Some(model.deploy.resources.limits.memory).filter(|bytes| *bytes > 0);
    for (key, default) in
        [("memswap_limit", memory.map(|bytes| bytes.saturating_mul(2))), ("shm_size", Some(64 << 20))]
    {
        if default.is_some() && number(&service[key]) == default {
            settings.remove(key);
        }
    }
    for (key, default) in [("cgroup", docker::find_default_cgroup_mode(host)), ("runtime", "runc")] {
        if text(&service[key]) == default {
            settings.remove(key);
        }
    }
    // The paths of the profiles differ, and so does their white space.
    if let Seccomp::Profile(profile) = &model.container.isolation.seccomp {
        let mut options = texts(&service["security_opt"]);
        options.retain(|option| !option.starts_with("seccomp="));
        settings.insert("security_opt".to_owned(), options.into());
        put(&mut settings, "seccomp", serde_json::from_str::<Value>(profile).unwrap_or_default());
    }
    for port in settings.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(port) = port.as_object_mut() {
            port.retain(|key, _| key != "name" && key != "mode");
        }
    }
    for key in SETS {
        if let Some(list) = settings.get_mut(key).and_then(Value::as_array_mut) {
            list.sort_by_key(Value::to_string);
        }
    }
    settings
}

/// Adds the parts of `deploy` that Docker records.
fn reduce_deploy(deploy: &Deploy, settings: &mut Map<String, Value>) {
    if let Some(policy) = &deploy.restart_policy {
        let mut restart = Map::new();
        put(&mut restart, "condition", policy.condition.to_string());
        put(&mut restart, "max_attempts", policy.max_attempts);
        put(settings, "restart", restart);
    }
    settings.insert("replicas".to_owned(), deploy.replicas.into());
    let resources = &deploy.resources;
    let mut limits = Map::new();
    let cpus = Some(resources.limits.nano_cpus).filter(|amount| *amount > 0);
    put(&mut limits, "cpus", cpus.map(wharf_units::format_cpus));
    put(&mut limits, "memory", resources.limits.memory);
    put(&mut limits, "pids", resources.pids_limit);
    put(settings, "limits", limits);
    put(settings, "mem_reservation", resources.reservations.memory);
    let gpus = deploy.devices.iter().map(|request| {
        let wharf_compose::DeviceRequest { driver, count, ids, capabilities, share } = request;
        json!({"driver": driver, "count": count, "ids": ids, "capabilities": capabilities, "share": share})
    });
    put(settings, "gpus", Vec::from_iter(gpus));
}

fn subtract_image(model: &Service, service: &Value, image: &Config, settings: &mut Map<String, Value>) {
    for (key, inherited) in [("user", &image.user), ("working_dir", &image.working_dir)] {
        if text(&service[key]) == inherited.as_str() {
            settings.remove(key);
        }
    }
    let signal = |name: &str| wharf_units::parse_signal(name).ok();
    if signal(text(&service["stop_signal"])) == signal(&image.stop_signal) {
        settings.remove("stop_signal");
    }
    for (key, inherited) in [
        ("environment", service::list_variables(image)),
        ("labels", docker::list_own_labels(&image.labels)),
        ("healthcheck", service::translate_health_check(&image.healthcheck)),
    ] {
        let mut own = service[key].as_object().cloned().unwrap_or_default();
        own.retain(|name, value| inherited.get(name) != Some(&*value));
        settings.remove(key);
        put(settings, key, own);
    }
    let (entrypoint, command) = (&model.container.entrypoint, &model.container.command);
    let mut words = entrypoint.as_ref().unwrap_or(&image.entrypoint).clone();
    match command {
        Some(command) => words.extend_from_slice(command),
        None if entrypoint.is_none() => words.extend_from_slice(&image.cmd),
        None => {}
    }
    put(settings, "command", words);
}

/// Describes each mount by its target. To Docker, a secret or a config from a file is a bind mount.
fn reduce_mounts(project: &Project, service: &Service) -> Map<String, Value> {
    let mut mounts = Map::new();
    for mount in &service.volumes {
        let (origin, options) = match &mount.kind {
            MountKind::Volume { source, nocopy, subpath } => {
                let declared = source.as_ref().and_then(|key| project.volumes.get(key));
                let subpath = subpath.as_ref().map(|path| format!("subpath={path}"));
                let origin = declared.map_or_else(|| ANONYMOUS.to_owned(), describe_volume);
                (origin, [nocopy.then(|| "nocopy".to_owned()), subpath])
            }
            MountKind::Bind { source, propagation, submounts, create_host_path: _ } => {
                let propagation = propagation.filter(|mode| *mode != Propagation::Rprivate);
                let recursive =
                    (*submounts != Submounts::default()).then(|| format!("recursive={submounts}"));
                let options = [propagation.map(|mode| format!("propagation={mode}")), recursive];
                (source.trim_end_matches('/').to_owned(), options)
            }
            MountKind::Tmpfs { size, mode } => {
                let options =
                    [size.map(|size| format!("size={size}")), mode.map(|mode| format!("mode={mode:o}"))];
                ("tmpfs".to_owned(), options)
            }
        };
        let words = [Some(origin), mount.read_only.then(|| "ro".to_owned())].into_iter().chain(options);
        put(&mut mounts, mount.target.trim_end_matches('/'), Vec::from_iter(words.flatten()).join(", "));
    }
    for (used, declared) in [(&service.secrets, &project.secrets), (&service.configs, &project.configs)] {
        for file in used {
            if let Some(Origin::File(path)) = declared.get(&file.source).map(|stored| &stored.origin)
                && !path.starts_with(written::DIRECTORY)
            {
                put(&mut mounts, &file.target, format!("{path}, ro"));
            }
        }
    }
    mounts
}

/// Describes each network of a service by its name.
fn reduce_networks(
    draft: &Draft<'_>,
    project: &Project,
    service: &Service,
    container: &Container,
) -> Map<String, Value> {
    let mut implied = vec![service.name.as_str()];
    implied
        .extend(service.container.hostname.as_deref().into_iter().chain(service.container_name.as_deref()));
    if service::has_generated_name(container) && !is_name_needed(draft, container) {
        implied.push(container.name());
    }
    let mut networks = Map::new();
    for (key, attachment) in service.network.networks() {
        let Some(network) = project.networks.get(key) else { continue };
        let mut aliases = Vec::from_iter(attachment.aliases.iter().map(String::as_str));
        aliases.retain(|alias| !implied.contains(alias));
        aliases.sort_unstable();
        let mut words = vec![describe_network(network)];
        words.extend(aliases.into_iter().map(|alias| format!("alias {alias}")));
        words.extend(attachment.address.map(|address| address.to_string()));
        put(&mut networks, &network.name, words.join(", "));
    }
    networks
}

/// Returns whether something may use a container's generated name, such as `shop_web_1`: the settings of a
/// container contain it, or a proxy that moves as a service may have it in its data.
fn is_name_needed(draft: &Draft<'_>, container: &Container) -> bool {
    let (host, name) = (draft.context.host, container.name());
    let mut settings = host.containers.iter().flat_map(|other| [&other.config.env, &other.config.cmd]);
    settings.any(|list| list.iter().any(|entry| entry.contains(name)))
        || draft.context.proxies.iter().any(|proxy| !proxy.is_replaced && proxy.node == host.node)
}

fn describe_network(network: &Network) -> String {
    if network.external {
        return format!("{}, external", network.name);
    }
    let words = [
        Some(network.name.clone()),
        network.internal.then(|| "internal".to_owned()),
        network.enable_ipv6.then(|| "enable_ipv6".to_owned()),
        network.encrypted.then(|| "encrypted".to_owned()),
        network.mtu.map(|mtu| format!("mtu {mtu}")),
        network.conf_list.as_ref().map(|name| format!("conflist {name}")),
        network.subnet.map(|subnet| subnet.to_string()),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(", ")
}

fn describe_volume(volume: &Volume) -> String {
    let mut words = vec![volume.name.clone()];
    words.extend(volume.external.then(|| "external".to_owned()));
    // The options of a mount can contain a password, so only a checksum of them is shown.
    if !volume.driver_opts.is_empty() {
        let bytes = json!(volume.driver_opts).to_string().into_bytes();
        let sum = bytes.into_iter().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        words.push(format!("driver_opts {sum:08x}"));
    }
    words.join(", ")
}
