//! Parses the keys that control the isolation of containers from their node: namespaces, `privileged`,
//! `security_opt`, devices and groups.

use std::path::Path;

use wharf_model::{CgroupNamespace, ContainerSpec, DeviceNode, IpcMode, Isolation, Seccomp};

use super::devices::is_cdi_name;
use super::field::{Field, Object};
use crate::implied_dependencies::CONTAINER_PREFIX;
use crate::model::SERVICE_PREFIX;
use crate::paths::display_path;
use crate::report::Report;
use crate::session::{MissingFile, Session};

/// Largest size in bytes of a seccomp profile.
const MAX_PROFILE_SIZE: usize = 128 << 10;

/// Field that identifies a JSON file as a seccomp profile.
#[derive(serde::Deserialize)]
struct Profile {
    #[serde(rename = "defaultAction")]
    _default_action: String,
}

/// Parses the isolation settings and devices of a service into `container`. Returns the path of its seccomp
/// profile.
pub(super) fn parse_isolation(
    session: &mut Session<'_>,
    service: &Object<'_>,
    container: &mut ContainerSpec,
) -> Option<String> {
    let isolation = &mut container.isolation;
    let shared = &mut container.shared_namespaces;
    let seccomp_path =
        service.field("security_opt").and_then(|field| parse_security(session, &field, isolation));
    let report = &mut session.report;
    let cgroups = [("host", CgroupNamespace::Host), ("private", CgroupNamespace::Private)];
    isolation.privileged = service.parse_flag("privileged", report);
    (isolation.ipc, shared.ipc) = service.parse("ipc", report, parse_ipc);
    (isolation.host_pid, shared.pid) = service.parse("pid", report, parse_pid);
    isolation.host_uts = service.parse("uts", report, parse_host_only);
    isolation.host_users = service.parse("userns_mode", report, parse_host_users);
    isolation.cgroup =
        service.field("cgroup").and_then(|field| field.parse_choice(report, &cgroups)).unwrap_or_default();
    container.devices.nodes = service.parse("devices", report, parse_devices);
    container.devices.rules = service.parse("device_cgroup_rules", report, parse_device_rules);
    container.group_add = service.parse("group_add", report, parse_groups);
    seccomp_path
}

/// Parses a namespace key whose only valid value is `host`.
fn parse_host_only(field: &Field<'_>, report: &mut Report) -> bool {
    field.parse_choice(report, &[("host", ())]).is_some()
}

/// Parses `userns_mode`, and returns whether it is `host`. Other runtimes have further values, which cause a
/// warning and keep the default behaviour.
fn parse_host_users(field: &Field<'_>, report: &mut Report) -> bool {
    let is_host = field.raw_text() == Some("host");
    if !is_host {
        field.warn(report, "has no effect", "the only supported value is host");
    }
    is_host
}

/// Value of a key that selects a namespace, such as `ipc` or `network_mode`.
pub(super) enum NamespaceValue {
    /// `service:NAME`: the namespace of this service is shared.
    Service(String),
    /// `container:NAME`, for which an error was reported.
    InvalidReference,
    /// Any other value. The caller parses it as a mode.
    Mode,
}

/// Parses a reference to the service whose namespace is shared.
pub(super) fn parse_shared_service(field: &Field<'_>, report: &mut Report) -> NamespaceValue {
    let Some(text) = field.raw_text() else { return NamespaceValue::Mode };
    if let Some(service) = text.strip_prefix(SERVICE_PREFIX) {
        return NamespaceValue::Service(service.trim().to_owned());
    }
    if !text.starts_with(CONTAINER_PREFIX) {
        return NamespaceValue::Mode;
    }
    let hint = "name a service of this file: service:NAME";
    field.error_hint(report, "containers cannot be referenced by name", hint);
    NamespaceValue::InvalidReference
}

/// Parses `ipc`. Returns the mode, and the service whose namespace is used instead of a private one, if any.
fn parse_ipc(field: &Field<'_>, report: &mut Report) -> (IpcMode, Option<String>) {
    match parse_shared_service(field, report) {
        NamespaceValue::Service(service) => return (IpcMode::Private, Some(service)),
        NamespaceValue::InvalidReference => return (IpcMode::Private, None),
        NamespaceValue::Mode => {}
    }
    let modes = [
        ("private", IpcMode::Private),
        ("host", IpcMode::Host),
        ("none", IpcMode::None),
        // Containers cannot join a namespace by the name of another container, so this is the same as
        // `private`.
        ("shareable", IpcMode::Private),
    ];
    (field.parse_choice(report, &modes).unwrap_or_default(), None)
}

/// Parses `pid`. Returns whether the node's namespace is used, and the service whose namespace is shared, if
/// any.
fn parse_pid(field: &Field<'_>, report: &mut Report) -> (bool, Option<String>) {
    match parse_shared_service(field, report) {
        NamespaceValue::Service(service) => (false, Some(service)),
        NamespaceValue::InvalidReference => (false, None),
        NamespaceValue::Mode => {
            (field.parse_choice(report, &[("host", true), ("private", false)]).unwrap_or(false), None)
        }
    }
}

/// Parses `security_opt` into `isolation`. Returns the path of the seccomp profile.
fn parse_security(session: &mut Session<'_>, field: &Field<'_>, isolation: &mut Isolation) -> Option<String> {
    let mut seccomp_path = None;
    for item in field.parse_items(&mut session.report) {
        let Some(text) = item.parse_non_empty_text(&mut session.report) else { continue };
        let (key, value) = text.split_once(['=', ':']).unwrap_or((&text, ""));
        let key = key.trim();
        let value = value.trim();
        let report = &mut session.report;
        match (key, value) {
            ("no-new-privileges", "" | "true") => isolation.no_new_privileges = Some(true),
            ("no-new-privileges", "false") => isolation.no_new_privileges = Some(false),
            ("no-new-privileges", _) => {
                item.error(report, format_args!("expected true or false, found {value:?}"));
            }
            ("seccomp", "unconfined") => isolation.seccomp = Seccomp::Unconfined,
            ("seccomp", "builtin") => isolation.seccomp = Seccomp::Default,
            ("seccomp", "") => {
                item.error(report, "the profile is missing: write seccomp=FILE or seccomp=unconfined");
            }
            ("seccomp", path) => {
                isolation.seccomp = read_seccomp_profile(session, &item, path).unwrap_or_default();
                seccomp_path = Some(path.to_owned());
            }
            ("systempaths", "unconfined") => isolation.has_unmasked_paths = true,
            ("apparmor", "") => {
                item.error(report, "the profile is missing: write apparmor=NAME or apparmor=unconfined");
            }
            ("apparmor", name) => isolation.apparmor = Some(name.to_owned()),
            // Containers have no SELinux label anyway.
            ("label", "disable") => {}
            ("label", _) => item.warn(report, "has no effect", "containers have no SELinux label"),
            _ => item.error_hint(
                report,
                format_args!("unknown option {key:?}"),
                "supported options are no-new-privileges, seccomp=FILE, seccomp=unconfined, apparmor=NAME and systempaths=unconfined",
            ),
        }
    }
    // A later option such as `seccomp=unconfined` can have replaced the profile. Then its path is dropped.
    if matches!(isolation.seccomp, Seccomp::Profile(_)) { seccomp_path } else { None }
}

fn read_seccomp_profile(session: &mut Session<'_>, item: &Field<'_>, path: &str) -> Option<Seccomp> {
    let text = session.read_text(Path::new(path), item.pos(), MissingFile::Error)?;
    if text.len() > MAX_PROFILE_SIZE {
        let limit = MAX_PROFILE_SIZE >> 10;
        let name = display_path(&session.working_dir, Path::new(path));
        return item
            .reject(&mut session.report, format_args!("the profile {name:?} is larger than {limit} KiB"));
    }
    if let Err(error) = serde_json::from_str::<Profile>(&text) {
        let name = display_path(&session.working_dir, Path::new(path));
        return item
            .reject(&mut session.report, format_args!("{name:?} is not a valid seccomp profile: {error}"));
    }
    Some(Seccomp::Profile(text))
}

/// Parses a list of devices. Their short forms, such as `/dev/snd:/dev/snd`, were expanded before.
fn parse_devices(field: &Field<'_>, report: &mut Report) -> Vec<DeviceNode> {
    let mut devices: Vec<DeviceNode> = Vec::new();
    for item in field.parse_items(report) {
        let Some(object) = item.parse_object(report) else { continue };
        let get_field = |key: &str| object.field(key);
        let Some(source_field) = get_field("source") else {
            item.error(report, "the key source is missing");
            continue;
        };
        let Some(source) = source_field.parse_non_empty_text(report) else { continue };
        // CDI devices are requested from the scheduler, not mounted by path.
        if is_cdi_name(&source) {
            continue;
        }
        let target = get_field("target")
            .and_then(|field| field.parse_non_empty_text(report))
            .unwrap_or_else(|| source.clone());
        let permissions = get_field("permissions").and_then(|field| field.parse_non_empty_text(report));
        let permissions = permissions.unwrap_or_else(|| "rwm".to_owned());
        if !source.starts_with('/') {
            let hint = "write a path of the node, such as /dev/snd, or a CDI name, such as nvidia.com/gpu=0";
            item.error_hint(report, format_args!("{source:?} is not an absolute path"), hint);
        } else if !is_below_dev(&target) {
            item.error(
                report,
                format_args!("the target {target:?} must be below /dev and must not contain .."),
            );
        } else if !are_valid_permissions(&permissions) {
            item.error(report, format_args!("{permissions:?} are not valid permissions: use r, w and m"));
        } else if devices.iter().any(|other| other.target == target) {
            item.error(report, format_args!("another device already has the target {target:?}"));
        } else {
            devices.push(DeviceNode { source, target, permissions });
        }
    }
    devices
}

/// Returns whether a path is below `/dev`, or `/dev` itself, which is valid for a directory of devices.
fn is_below_dev(path: &str) -> bool {
    (path == "/dev" || path.starts_with("/dev/")) && !path.split('/').any(|part| part == ".." || part == ".")
}

fn are_valid_permissions(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.chars().all(|c| "rwm".contains(c))
}

fn parse_device_rules(field: &Field<'_>, report: &mut Report) -> Vec<String> {
    let mut rules = Vec::new();
    for item in field.parse_items(report) {
        let Some(text) = item.parse_text(report) else { continue };
        let words: Vec<&str> = text.split_whitespace().collect();
        let number = |text: &str| text == "*" || text.parse::<u32>().is_ok();
        let is_valid = match words.as_slice() {
            [kind, numbers, access] => {
                matches!(*kind, "a" | "b" | "c")
                    && numbers.split_once(':').is_some_and(|(major, minor)| number(major) && number(minor))
                    && are_valid_permissions(access)
            }
            _ => false,
        };
        if is_valid {
            rules.push(words.join(" "));
        } else {
            let hint = "write TYPE MAJOR:MINOR ACCESS, such as \"c 189:* rmw\"";
            item.error_hint(report, format_args!("{text:?} is not a valid device rule"), hint);
        }
    }
    rules
}

fn parse_groups(field: &Field<'_>, report: &mut Report) -> Vec<String> {
    let mut groups = Vec::new();
    for item in field.parse_items(report) {
        let Some(text) = item.parse_non_empty_text(report) else { continue };
        if text.contains(|c: char| c.is_whitespace() || c.is_control() || c == ':') {
            item.error(report, format_args!("{text:?} is not a valid group"));
        } else {
            groups.push(text);
        }
    }
    groups
}
