//! Finds the host's devices for a container, and creates the rules that restrict their use.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use libcontainer::oci_spec::runtime::{
    LinuxDevice, LinuxDeviceBuilder, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxDeviceType,
};
use nix::sys::stat::{major, minor};
use serde::{Deserialize, Serialize};

use super::ContainerSpec;
use super::error::SpecError;

const DEV: &str = "/dev";
/// Limits for the search in a directory: its depth and the number of devices.
const MAX_DEPTH: usize = 8;
const MAX_DEVICES: usize = 4096;
/// Directories in `/dev` that every container has itself.
const STANDARD_DIRECTORIES: [&str; 5] = ["/dev/pts", "/dev/shm", "/dev/mqueue", "/dev/fd", "/dev/.udev"];
/// Devices that every OCI runtime creates.
const STANDARD_DEVICES: [&str; 8] = [
    "/dev/console",
    "/dev/full",
    "/dev/null",
    "/dev/ptmx",
    "/dev/random",
    "/dev/tty",
    "/dev/urandom",
    "/dev/zero",
];

/// Device of the host, or a directory of devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Absolute path on the host. A directory stands for all devices in it.
    pub source: PathBuf,
    /// Absolute path in the container, below `/dev`.
    pub target: PathBuf,
    /// Letters of `rwm`: read, write, create nodes. If empty, only access that every container has is
    /// allowed.
    pub permissions: String,
    /// Permissions and owner that differ from the host's device.
    #[serde(default)]
    pub rights: DeviceRights,
}

/// Permissions and owner of a device node. Absent values are taken from the host's device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRights {
    /// Permission bits.
    pub mode: Option<u32>,
    /// User id that owns the device file.
    pub uid: Option<u32>,
    /// Group id of the device file.
    pub gid: Option<u32>,
}

/// Device node for a container, with the allowed access.
#[derive(Debug, Clone)]
pub(crate) struct GrantedDevice {
    pub(crate) node: LinuxDevice,
    permissions: String,
}

/// Returns the devices that the spec names, and all of the host's `/dev` for a privileged container. The
/// devices that every container has (`STANDARD_DEVICES`) are left out, unless the spec names one by its own
/// path.
pub(crate) fn find_oci_devices(spec: &ContainerSpec) -> Result<Vec<GrantedDevice>, SpecError> {
    let mut granted: Vec<GrantedDevice> = Vec::new();
    let dev_directory = Device {
        source: DEV.into(),
        target: DEV.into(),
        permissions: "rwm".into(),
        rights: DeviceRights::default(),
    };
    // A privileged container gets all of `/dev`. It comes first, so that the spec's own devices can override
    // it.
    let privileged_devices = spec.privileged.then_some(&dev_directory);
    for device in privileged_devices.into_iter().chain(&spec.devices) {
        check_target(&device.target)?;
        let mut found = Vec::new();
        collect_devices(&device.source, &device.target, &device.permissions, 0, &mut found)?;
        for GrantedDevice { node, .. } in &mut found {
            override_rights(node, device.rights);
        }
        if found.is_empty() && !spec.privileged {
            let reason = format!("{} contains no devices on this host", device.source.display());
            return Err(SpecError::field("devices", reason));
        }
        // A later entry replaces earlier ones with the same path in the container.
        granted.retain(|earlier| !found.iter().any(|device| device.node.path() == earlier.node.path()));
        granted.append(&mut found);
        if granted.len() > MAX_DEVICES {
            return Err(SpecError::field("devices", format!("more than {MAX_DEVICES} devices")));
        }
    }
    Ok(granted)
}

/// Replaces the host's permissions and owner of a device node with those that `rights` sets.
fn override_rights(node: &mut LinuxDevice, rights: DeviceRights) {
    let mode = rights.mode.or(node.file_mode());
    let uid = rights.uid.or(node.uid());
    let gid = rights.gid.or(node.gid());
    node.set_file_mode(mode).set_uid(uid).set_gid(gid);
}

fn check_target(target: &Path) -> Result<(), SpecError> {
    let is_plain = target.components().all(|c| matches!(c, Component::RootDir | Component::Normal(_)));
    if is_plain && target.starts_with(DEV) {
        return Ok(());
    }
    let reason = format!("the target {} must be below /dev and must not contain ..", target.display());
    Err(SpecError::field("devices", reason))
}

/// Adds the device at `source` or, for a directory, all devices below it. `depth` is 0 for the path that the
/// spec names. That path is treated more strictly than the files that the search finds, as in Docker:
///
/// | file | named in the spec | found in a directory |
/// |---|---|---|
/// | symbolic link | followed | ignored |
/// | missing, or neither device nor directory | error | ignored |
/// | one of `STANDARD_DEVICES` | added | ignored |
fn collect_devices(
    source: &Path,
    target: &Path,
    permissions: &str,
    depth: usize,
    found: &mut Vec<GrantedDevice>,
) -> Result<(), SpecError> {
    let device_error = |e: std::io::Error| SpecError::field("devices", format!("{}: {e}", source.display()));
    let is_named_in_spec = depth == 0;
    let metadata = if is_named_in_spec { fs::metadata(source) } else { fs::symlink_metadata(source) };
    let metadata = match metadata {
        // The file may have been removed since its directory was read.
        Err(_) if !is_named_in_spec => return Ok(()),
        other => other.map_err(device_error)?,
    };
    let kind = metadata.file_type();
    if kind.is_dir() {
        if depth >= MAX_DEPTH || STANDARD_DIRECTORIES.iter().any(|path| target == Path::new(path)) {
            return Ok(());
        }
        let mut names: Vec<_> =
            fs::read_dir(source).map_err(device_error)?.flatten().map(|e| e.file_name()).collect();
        names.sort();
        for name in names {
            collect_devices(&source.join(&name), &target.join(&name), permissions, depth + 1, found)?;
            if found.len() > MAX_DEVICES {
                return Err(SpecError::field("devices", format!("more than {MAX_DEVICES} devices")));
            }
        }
        return Ok(());
    }
    let typ = if kind.is_char_device() {
        LinuxDeviceType::C
    } else if kind.is_block_device() {
        LinuxDeviceType::B
    } else if is_named_in_spec {
        let reason = format!("{} is neither a device nor a directory", source.display());
        return Err(SpecError::field("devices", reason));
    } else {
        return Ok(());
    };
    if !is_named_in_spec && STANDARD_DEVICES.iter().any(|path| target == Path::new(path)) {
        return Ok(());
    }
    let number = |part: u64| i64::try_from(part).map_err(|e| SpecError::field("devices", e.to_string()));
    let node = LinuxDeviceBuilder::default()
        .path(target)
        .typ(typ)
        .major(number(major(metadata.rdev()))?)
        .minor(number(minor(metadata.rdev()))?)
        .file_mode(metadata.mode() & 0o7777)
        .uid(metadata.uid())
        .gid(metadata.gid())
        .build()
        .map_err(|e| SpecError::field("devices", e.to_string()))?;
    found.push(GrantedDevice { node, permissions: permissions.to_owned() });
    Ok(())
}

/// Returns the rules of the devices cgroup: deny everything except the granted devices and the spec's own
/// rules. A privileged container may use all devices.
pub(crate) fn build_oci_rules(
    spec: &ContainerSpec,
    granted: &[GrantedDevice],
) -> Result<Vec<LinuxDeviceCgroup>, SpecError> {
    let all_devices = |allow| {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(allow).set_access(Some("rwm".into()));
        rule
    };
    if spec.privileged {
        return Ok(vec![all_devices(/* allow */ true)]);
    }
    let mut rules = vec![all_devices(/* allow */ false)];
    for device in granted.iter().filter(|device| !device.permissions.is_empty()) {
        rules.push(build_rule(
            device.node.typ(),
            Some(device.node.major()),
            Some(device.node.minor()),
            &device.permissions,
        )?);
    }
    for text in &spec.device_rules {
        rules.push(parse_rule(text)?);
    }
    Ok(rules)
}

fn build_rule(
    typ: LinuxDeviceType,
    major: Option<i64>,
    minor: Option<i64>,
    access: &str,
) -> Result<LinuxDeviceCgroup, SpecError> {
    let mut builder = LinuxDeviceCgroupBuilder::default().allow(true).typ(typ).access(access);
    if let Some(major) = major {
        builder = builder.major(major);
    }
    if let Some(minor) = minor {
        builder = builder.minor(minor);
    }
    builder.build().map_err(|e| SpecError::field("device_cgroup_rules", e.to_string()))
}

/// Parses a rule of the form `TYPE MAJOR:MINOR ACCESS`, such as `c 189:* rmw`.
fn parse_rule(text: &str) -> Result<LinuxDeviceCgroup, SpecError> {
    let invalid_rule = || {
        let reason =
            format!("{text:?} does not have the form TYPE MAJOR:MINOR ACCESS, such as \"c 189:* rmw\"");
        SpecError::field("device_cgroup_rules", reason)
    };
    let words: Vec<&str> = text.split(' ').collect();
    let [typ, numbers, access] = words.as_slice() else { return Err(invalid_rule()) };
    let typ = match *typ {
        "a" => LinuxDeviceType::A,
        "b" => LinuxDeviceType::B,
        "c" => LinuxDeviceType::C,
        _ => return Err(invalid_rule()),
    };
    let number = |text: &str| match text {
        "*" => Ok(None),
        _ => text.parse::<u32>().map(|number| Some(i64::from(number))).map_err(|_| invalid_rule()),
    };
    let (major, minor) = numbers.split_once(':').ok_or_else(invalid_rule)?;
    if access.is_empty() || access.len() > 3 || !access.chars().all(|c| "rwm".contains(c)) {
        return Err(invalid_rule());
    }
    build_rule(typ, number(major)?, number(minor)?, access)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a container with devices, given by source, target and permissions.
    fn with_devices(devices: &[(&str, &str, &str)], rules: &[&str]) -> ContainerSpec {
        let mut spec = ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        spec.devices = devices
            .iter()
            .map(|(source, target, permissions)| Device {
                source: source.into(),
                target: target.into(),
                permissions: (*permissions).into(),
                rights: DeviceRights::default(),
            })
            .collect();
        spec.device_rules = rules.iter().map(|rule| (*rule).to_owned()).collect();
        spec
    }

    fn rules(spec: &ContainerSpec) -> Result<Vec<String>, SpecError> {
        let rules = build_oci_rules(spec, &find_oci_devices(spec)?)?;
        let format_rule =
            |rule: &LinuxDeviceCgroup| format!("{} {rule}", if rule.allow() { "+" } else { "-" });
        Ok(rules.iter().map(format_rule).collect())
    }

    #[test]
    fn only_granted_devices_are_allowed() {
        let spec = with_devices(&[("/dev/full", "/dev/other", "rw")], &["c 189:* rmw"]);
        let devices = find_oci_devices(&spec).unwrap();
        assert_eq!(devices[0].node.path(), Path::new("/dev/other"));
        assert_eq!((devices[0].node.major(), devices[0].node.minor()), (1, 7));
        assert_eq!(rules(&spec).unwrap(), ["- a *:* rwm", "+ c 1:7 rw", "+ c 189:* rmw"]);
    }

    #[test]
    fn privileged_containers_have_all_devices_of_the_host() {
        let spec = ContainerSpec { privileged: true, ..with_devices(&[], &[]) };
        assert_eq!(rules(&spec).unwrap(), ["+ a *:* rwm"]);
        let devices = find_oci_devices(&spec).unwrap();
        let paths: Vec<&Path> = devices.iter().map(|device| device.node.path().as_path()).collect();
        assert!(!paths.contains(&Path::new("/dev/null")), "the runtime creates it");
        assert!(!paths.iter().any(|path| path.starts_with("/dev/pts") || path.starts_with("/dev/shm")));
    }

    #[test]
    fn invalid_devices_and_rules_are_rejected() {
        for (source, target) in [
            ("/etc/passwd", "/dev/x"),
            ("/dev/no-such-device", "/dev/x"),
            ("/dev/null", "/x"),
            ("/dev/null", "/dev/../etc/x"),
            // Every container has its own, so this directory grants no devices.
            ("/dev/shm", "/dev/shm"),
        ] {
            assert!(
                find_oci_devices(&with_devices(&[(source, target, "r")], &[])).is_err(),
                "{source} {target}"
            );
        }
        for invalid in ["", "c 1:3", "d 1:3 r", "c 1 r", "c 1:3 x", "c -1:3 r", "c 1:3 rwmr"] {
            let refused = rules(&with_devices(&[], &[invalid])).unwrap_err().to_string();
            assert!(refused.contains("device_cgroup_rules"), "{invalid}: {refused}");
        }
    }
}
