//! Parses a service. Most keys are handled by the sibling modules; this module calls them and parses the
//! simple keys.

use std::collections::BTreeSet;

use wharf_model::{ContainerSpec, FileKind, PullPolicy, TrafficPolicy, keywords::Keyword};

use super::field::{Field, Object};
use super::{
    Declarations, allowed_sources, build, command, csi, dependencies, deploy, environment, health,
    image_policy, isolation, kernel_settings, limits, logging, mounts, names, networks, ports, routes,
    stored_files,
};
use crate::interpolate::Variables;
use crate::model::{NetworkMode, Port, Service};
use crate::report::Report;
use crate::session::Session;

/// Keys that only affect Docker's client, with alternatives in Wharf.
const IGNORED_KEYS: [(&str, &str); 2] = [
    ("attach", "use wharf logs -f to show the output of services"),
    ("develop", "run wharf apply --build after each change"),
];

/// Keys that have no effect if the service shares the network of another service.
const NETWORK_KEYS: [&str; 9] = [
    "dns",
    "dns_opt",
    "dns_search",
    "domainname",
    "expose",
    "extra_hosts",
    "hostname",
    "mac_address",
    "ports",
];

/// Parses a service. Returns `None` if it is not a mapping.
pub(super) fn parse_service(
    session: &mut Session<'_>,
    name: &str,
    field: &Field<'_>,
    variables: &Variables,
    declared: &Declarations,
) -> Option<Service> {
    let object = field.parse_object(&mut session.report)?;
    let mut container = ContainerSpec {
        environment: environment::read_environment(session, &object, variables),
        labels: environment::read_labels(session, &object, variables),
        ..ContainerSpec::default()
    };
    let seccomp_path = isolation::parse_isolation(session, &object, &mut container);
    let report = &mut session.report;
    let get_field = |key: &str| object.field(key);
    // Mount points that are already in use, to report duplicates.
    let mut targets = BTreeSet::new();
    let network = networks::parse_network_mode(&object, &declared.networks, report);
    let mut deploy = deploy::parse_deploy(&object, report);
    for (key, hint) in IGNORED_KEYS {
        if let Some(field) = get_field(key) {
            field.warn(report, "has no effect", hint);
        }
    }
    let overridden_keys = report_overridden_keys(&object, &network, &container, report);
    let get_effective_field = |key: &str| if overridden_keys.contains(&key) { None } else { get_field(key) };
    let tmpfs =
        get_field("tmpfs").map(|field| mounts::parse_tmpfs(&field, report, &mut targets)).unwrap_or_default();
    let volumes = get_field("volumes")
        .map(|field| mounts::parse_mounts(&field, report, &mut targets, &declared.volumes))
        .unwrap_or_default();
    let mut secrets = object.parse("secrets", report, |field, report| {
        stored_files::parse_references(field, FileKind::Secret, &declared.secrets, &mut targets, report)
    });
    let configs = object.parse("configs", report, |field, report| {
        stored_files::parse_references(field, FileKind::Config, &declared.configs, &mut targets, report)
    });
    if let Some(field) = get_field("x-wharf-route") {
        let secrets =
            routes::Secrets { declared: &declared.secrets, used: &mut secrets, targets: &mut targets };
        routes::parse_routes(&field, &mut deploy.labels, secrets, report);
    }
    container.annotations = object.parse("annotations", report, Field::parse_pairs);
    container.block_io = object.parse("blkio_config", report, kernel_settings::parse_block_io);
    container.kernel_settings = kernel_settings::parse_kernel_settings(&object, &deploy.resources, report);
    let build = get_field("build").and_then(|field| build::parse_build(&field, &declared.secrets, report));
    let depends_on = object.parse("depends_on", report, dependencies::parse_dependencies);
    let expose = get_effective_field("expose").map(|field| parse_expose(&field, report)).unwrap_or_default();
    let healthcheck = object.parse("healthcheck", report, health::parse_health_check);
    container.image = parse_image(field, &object, report).unwrap_or_default();
    container.init = object.parse_flag("init", report);
    let logging = object.parse("logging", report, logging::parse_logging);
    names::parse_names(get_effective_field, &network, &mut container, report);
    let ports = get_effective_field("ports").map(|field| parse_published_ports(&field, &network, report));
    let ports = ports.unwrap_or_default();
    let allowed_sources = allowed_sources::parse_allowed_sources(&object, &network, &ports, report);
    allowed_sources::check_label(
        field,
        [&deploy.labels, &container.labels],
        &allowed_sources,
        &ports,
        report,
    );
    parse_process(&object, &mut container, report);
    container.disposable_paths = object.parse("x-wharf-disposable", report, mounts::parse_disposable_paths);
    container.csi_driver =
        get_field("x-wharf-csi").and_then(|field| csi::parse_driver(&field, &container, report));
    let image_policy = get_field("x-wharf-update")
        .and_then(|field| image_policy::parse_image_policy(&field, &container.image, report));
    let (pull_policy, always_builds) = object
        .parse("pull_policy", report, |field, report| parse_pull_policy(field, build.is_some(), report));
    Some(Service {
        name: name.to_owned(),
        container,
        build,
        always_builds,
        configs,
        // `container_names` sets it, when all services are known.
        container_name: None,
        depends_on,
        deploy,
        expose,
        healthcheck,
        logging,
        image_policy,
        network,
        platform: object.parse("platform", report, parse_platform),
        ports,
        allowed_sources,
        pull_policy,
        seccomp_path,
        secrets,
        stop_grace_period: object.parse("stop_grace_period", report, Field::parse_duration),
        tmpfs,
        volumes,
        traffic: object.parse("x-wharf-traffic", report, parse_traffic),
        restore_point: object.parse("x-wharf-restore-point", report, Field::parse_boolean),
    })
}

/// Warns about the keys that have no effect because the service uses the network namespace of another
/// service, or the UTS namespace of the node. Only the creator of a namespace can configure it. Returns all
/// such keys.
fn report_overridden_keys(
    service: &Object<'_>,
    network: &NetworkMode,
    container: &ContainerSpec,
    report: &mut Report,
) -> &'static [&'static str] {
    let (keys, hint): (&[&str], String) = if let NetworkMode::Service(other) = network {
        (&NETWORK_KEYS, format!("set it on {other:?}, whose network this service shares"))
    } else if container.isolation.host_uts {
        (&["domainname", "hostname"], "with uts: host, containers use the name of the node".to_owned())
    } else {
        return &[];
    };
    for field in keys.iter().filter_map(|key| service.field(key)) {
        field.warn(report, "has no effect", hint.as_str());
    }
    keys
}

/// Parses the program of a service's containers, and the conditions under which it runs.
fn parse_process(service: &Object<'_>, container: &mut ContainerSpec, report: &mut Report) {
    container.cap_add = service.parse("cap_add", report, limits::parse_capabilities);
    container.cap_drop = service.parse("cap_drop", report, limits::parse_capabilities);
    // `raw_field` also returns empty texts: an empty command replaces the command of the image.
    container.command = service.raw_field("command").and_then(|field| command::parse_command(&field, report));
    container.entrypoint =
        service.raw_field("entrypoint").and_then(|field| command::parse_command(&field, report));
    container.hooks.post_start = service.parse("post_start", report, dependencies::parse_hooks);
    container.hooks.pre_start = service.parse("pre_start", report, dependencies::parse_steps);
    container.hooks.pre_stop = service.parse("pre_stop", report, dependencies::parse_hooks);
    container.read_only = service.parse_flag("read_only", report);
    container.runtime = service.parse("runtime", report, Field::parse_non_empty_text);
    container.terminal.stdin_open = service.parse_flag("stdin_open", report);
    container.stop_signal = service.parse("stop_signal", report, limits::parse_signal);
    container.sysctls = service.parse("sysctls", report, limits::parse_sysctls);
    container.terminal.tty = service.parse_flag("tty", report);
    container.ulimits = service.parse("ulimits", report, limits::parse_ulimits);
    container.user = service.parse("user", report, parse_user);
    container.working_dir = service.parse("working_dir", report, parse_working_dir);
}

/// Parses `image`. `object` is `service` as a mapping.
fn parse_image(service: &Field<'_>, object: &Object<'_>, report: &mut Report) -> Option<String> {
    // An empty image name is an error, unlike an absent one.
    let Some(field) = object.raw_field("image") else {
        // A service with `build` needs no image: `parse_project` derives the name from project and service.
        if object.field("build").is_none() {
            service.error_hint(report, "the key image is missing", "add the image that the service runs");
        }
        return None;
    };
    parse_image_name(&field, report)
}

pub(super) fn parse_image_name(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let image = field.parse_non_empty_text(report)?;
    if image.contains(['“', '”', '„', '‘', '’', '«', '»']) {
        let unquoted = image.replace(['“', '”', '„', '‘', '’', '«', '»'], "");
        let hint = format!("write {unquoted} without quotes, or in plain quotes (\")");
        return field.reject_with_hint(
            report,
            format_args!("{image:?} contains typographic quotes, which become part of the name"),
            hint,
        );
    }
    if image.contains(|c: char| c.is_whitespace() || c.is_control()) || image.len() > 1_024 {
        return field.reject(report, format_args!("{image:?} is not a valid image reference"));
    }
    Some(image)
}

fn parse_published_ports(field: &Field<'_>, network: &NetworkMode, report: &mut Report) -> Vec<Port> {
    if network.has_interface() {
        return ports::parse_ports(field, report);
    }
    if !field.is_empty_value() {
        let hint = match network {
            NetworkMode::Host => "with network_mode: host, containers use the ports of the node directly",
            _ => "the container has no network",
        };
        field.warn(report, "has no effect", hint);
    }
    Vec::new()
}

/// Parses `x-wharf-traffic`.
fn parse_traffic(field: &Field<'_>, report: &mut Report) -> TrafficPolicy {
    field.parse_choice(report, TrafficPolicy::KEYWORDS).unwrap_or_default()
}

/// Parses the ports that a container listens on: `80`, `8000-8010`, `53/udp`. They are for information only.
fn parse_expose(field: &Field<'_>, report: &mut Report) -> Vec<String> {
    let mut ports = Vec::new();
    for item in field.parse_non_empty_items(report) {
        let Some(text) = item.parse_text(report) else { continue };
        let (numbers, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0);
        let is_valid_range = number(first).zip(number(last)).is_some_and(|(first, last)| first <= last);
        if is_valid_range && matches!(protocol, "tcp" | "udp" | "sctp") {
            ports.push(text);
        } else {
            item.warn(report, "has no effect", "write a port such as 80 or 53/udp");
        }
    }
    ports
}

/// Parses `os[/architecture[/variant]]`, and converts the architecture to the name that images use. The
/// variant is omitted from the result.
fn parse_platform(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let text = field.parse_non_empty_text(report)?.to_ascii_lowercase();
    let mut parts = text.split('/');
    let os = parts.next().unwrap_or_default();
    let architecture = parts.next();
    let is_valid = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'))
    };
    let variant = parts.next();
    let is_well_formed =
        architecture.is_none_or(is_valid) && variant.is_none_or(is_valid) && parts.next().is_none();
    if os != "linux" || !is_well_formed {
        let hint = "write linux/amd64 or linux/arm64, for example";
        return field.reject_with_hint(report, format_args!("{text:?} is not a supported platform"), hint);
    }
    let architecture = match architecture {
        None => return Some(text),
        Some("x86_64" | "x86-64") => "amd64",
        Some("aarch64") => "arm64",
        Some(other) => other,
    };
    Some(format!("linux/{architecture}"))
}

/// Returns the policy for nodes, and whether each apply builds the image.
fn parse_pull_policy(field: &Field<'_>, has_build: bool, report: &mut Report) -> (Option<PullPolicy>, bool) {
    let Some(text) = field.parse_text(report) else { return (None, false) };
    if text == "build" && has_build {
        return (None, true);
    }
    if matches!(text.as_str(), "build" | "refresh" | "daily" | "weekly") || text.starts_with("every_") {
        let hint =
            "write always to check the registry for each task, and use wharf apply --build to build images";
        field.warn(report, "is read as missing", hint);
        return (Some(PullPolicy::Missing), false);
    }
    let policies = [
        ("always", PullPolicy::Always),
        ("missing", PullPolicy::Missing),
        ("if_not_present", PullPolicy::Missing),
        ("never", PullPolicy::Never),
    ];
    (field.parse_choice(report, &policies), false)
}

pub(super) fn parse_user(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let user = field.parse_non_empty_text(report)?;
    // `${UID}:${GID}` leaves `1000:` or `:` if variables have no value. The empty parts at the end are
    // dropped.
    let user = user.trim_end_matches(':').to_owned();
    if user.is_empty() {
        return None;
    }
    let mut parts = user.split(':');
    let is_valid = |part: &str| {
        let is_printable = |c: char| !c.is_whitespace() && !c.is_control();
        !part.is_empty() && part.chars().all(is_printable)
    };
    if parts.clone().count() <= 2 && parts.all(is_valid) {
        return Some(user);
    }
    field.reject_with_hint(report, format_args!("{user:?} is not a valid user"), "write user or user:group")
}

pub(super) fn parse_working_dir(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let dir = field.parse_non_empty_text(report)?;
    if dir.starts_with('/') && !dir.contains('\0') {
        return Some(dir);
    }
    field.reject(report, format_args!("{dir:?} is not an absolute path"))
}
