//! Devices of this node, as described by specifications of the Container Device Interface (CDI). Drivers and
//! administrators put these files into directories of the node.
//!
//! A device's full name consists of its *kind* and its name, such as `nvidia.com/gpu=0`. Its *edits* are the
//! changes that a container needs to use it: device nodes, mounts, variables and hooks.

mod format;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, anyhow, bail, ensure};
use wharf_proto::v1::NodeDevice;
use wharf_runtime::spec as runtime;

use format::{Device, Edits, Specification};

use crate::error::format_error;

/// Maximum size of a specification.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// Maximum number of devices that a node offers.
const MAX_DEVICES: usize = 1024;
/// Maximum length of a device's full name in bytes: vendor (253), class (63), name (63) and two separators.
/// Controllers reject the description of a node with a longer one.
const MAX_NAME_BYTES: usize = 381;
/// Name of the device that stands for all devices of its kind.
const ALL_DEVICES: &str = "all";
/// Annotation for the number of tasks that can use a device at the same time; 1 by default.
const TASKS_ANNOTATION: &str = "wharf/tasks";
/// Prefixes of NVIDIA's device names that contain a unique id. The same devices also have numbers as names.
const UNIQUE_ID_PREFIXES: [&str; 2] = ["GPU-", "MIG-"];
/// Moments in the life of a container at which a specification can run programs, as named by the OCI runtime
/// specification.
const HOOK_POINTS: [&str; 6] =
    ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"];

/// Devices of this node. Devices from later directories replace devices of the same name from earlier ones.
#[derive(Debug, Clone, Default)]
pub struct DeviceCatalogue {
    /// Devices by their full names.
    devices: BTreeMap<String, KnownDevice>,
}

#[derive(Debug, Clone)]
struct KnownDevice {
    device: Device,
    specification: Arc<Specification>,
    /// Index of the directory with the specification. The highest index takes precedence.
    priority: usize,
    path: Arc<Path>,
}

impl DeviceCatalogue {
    /// Reads the specifications in these directories. Specifications that cannot be used are ignored with a
    /// warning.
    #[must_use]
    pub fn read(directories: &[PathBuf]) -> Self {
        let mut catalogue = DeviceCatalogue::default();
        for (priority, directory) in directories.iter().enumerate() {
            for path in list_files(directory) {
                match load_specification(&path) {
                    Ok(specification) => catalogue.add(specification, priority, &path.into()),
                    Err(error) => {
                        tracing::warn!(path = %path.display(), error = format_error(&error), "ignoring a CDI specification");
                    }
                }
            }
        }
        catalogue
    }

    /// Adds the devices of a specification. `priority` is the index of its directory.
    fn add(&mut self, specification: Specification, priority: usize, path: &Arc<Path>) {
        let specification = Arc::new(specification);
        for device in &specification.devices {
            let name = format!("{}={}", specification.kind, device.name);
            if name.len() > MAX_NAME_BYTES {
                tracing::warn!(
                    device = name,
                    path = %path.display(),
                    "ignoring a device of a CDI specification: its name with vendor and class is longer than {MAX_NAME_BYTES} bytes"
                );
                continue;
            }
            if let Some(other) = self.devices.get(&name).filter(|other| other.priority == priority) {
                tracing::warn!(
                    device = name,
                    path = %path.display(),
                    other = %other.path.display(),
                    "two CDI specifications describe the same device; using the first one"
                );
                continue;
            }
            let device = device.clone();
            let specification = specification.clone();
            let path = path.clone();
            self.devices.insert(name, KnownDevice { device, specification, priority, path });
        }
    }

    /// Returns the devices for the node's description. A device with several names is listed once.
    #[must_use]
    pub fn offered_devices(&self) -> Vec<NodeDevice> {
        let mut offered: Vec<(&KnownDevice, NodeDevice)> = Vec::new();
        // Devices with plain names come first, so that the names with unique ids become their aliases: the
        // name `nvidia.com/gpu=GPU-1a2b` becomes an alias of `nvidia.com/gpu=0`.
        let (unique, plain): (Vec<_>, Vec<_>) =
            self.devices.iter().partition(|(_, known)| known.has_unique_id());
        for (name, known) in plain.into_iter().chain(unique) {
            // A task could use the devices of other tasks through `all`, so it is offered only if its kind
            // has no other device.
            if known.device.name == ALL_DEVICES && self.has_specific_device(&known.specification.kind) {
                continue;
            }
            if known.has_unique_id()
                && let Some((_, device)) = offered.iter_mut().find(|(other, _)| other.is_same_device(known))
            {
                device.aliases.push(name.clone());
                continue;
            }
            let device = NodeDevice { name: name.clone(), aliases: Vec::new(), tasks: known.tasks() };
            offered.push((known, device));
        }
        offered.into_iter().map(|(_, device)| device).take(MAX_DEVICES).collect()
    }

    /// Returns whether a kind has a device other than `all`.
    fn has_specific_device(&self, kind: &str) -> bool {
        self.devices
            .values()
            .any(|known| known.specification.kind == kind && known.device.name != ALL_DEVICES)
    }

    /// Adds devices to a container, with everything that they need.
    ///
    /// # Errors
    /// If a device no longer exists.
    pub fn add_devices(&self, devices: &[String], container: &mut runtime::ContainerSpec) -> Result<()> {
        let mut specifications: Vec<&Arc<Specification>> = Vec::new();
        for name in devices {
            let known = self.devices.get(name).with_context(|| {
                format!("the device {name} no longer exists: no CDI specification on this node describes it")
            })?;
            // The edits that a specification has for all its devices are applied only once.
            if !specifications.iter().any(|other| Arc::ptr_eq(other, &known.specification)) {
                specifications.push(&known.specification);
                apply_edits(&known.specification.container_edits, container);
            }
            apply_edits(&known.device.container_edits, container);
        }
        Ok(())
    }
}

impl KnownDevice {
    /// Returns whether the device is named by a unique id instead of a number.
    fn has_unique_id(&self) -> bool {
        UNIQUE_ID_PREFIXES.iter().any(|prefix| self.device.name.starts_with(prefix))
    }

    /// Returns whether both are names of one device. They are if they require the same changes to a
    /// container.
    fn is_same_device(&self, other: &KnownDevice) -> bool {
        self.specification.kind == other.specification.kind
            && self.device.container_edits == other.device.container_edits
    }

    /// Returns how many tasks may use the device at the same time.
    fn tasks(&self) -> u32 {
        let annotations = [&self.device.annotations, &self.specification.annotations];
        let tasks = annotations.into_iter().find_map(|annotations| annotations.get(TASKS_ANNOTATION));
        tasks.and_then(|tasks| tasks.parse().ok()).unwrap_or(1)
    }
}

/// Lists the specifications in a directory, sorted by name. A missing directory counts as empty.
fn list_files(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let is_specification =
        |path: &PathBuf| path.extension().is_some_and(|end| end == "json" || end == "yaml") && path.is_file();
    let mut files: Vec<PathBuf> =
        entries.flatten().map(|entry| entry.path()).filter(is_specification).collect();
    files.sort();
    files
}

/// Returns the specifications' paths, modification times and sizes. When any of these change, the
/// specifications must be read again.
#[must_use]
pub fn read_file_versions(directories: &[PathBuf]) -> Vec<(PathBuf, Option<SystemTime>, u64)> {
    let files = directories.iter().flat_map(|directory| list_files(directory));
    files
        .map(|path| {
            let metadata = fs::metadata(&path).ok();
            let changed = metadata.as_ref().and_then(|metadata| metadata.modified().ok());
            (path, changed, metadata.map_or(0, |metadata| metadata.len()))
        })
        .collect()
}

fn load_specification(path: &Path) -> Result<Specification> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text));
    let size = read.context("cannot read the file")?;
    ensure!(size as u64 <= MAX_FILE_BYTES, "the file is larger than {} MiB", MAX_FILE_BYTES >> 20);
    let is_json = path.extension().is_some_and(|end| end == "json");
    let specification = if is_json {
        serde_json::from_str(&text)?
    } else {
        serde_saphyr::from_str(&text).map_err(|error| anyhow!("{error}"))?
    };
    check_specification(&specification)?;
    Ok(specification)
}

/// Checks a specification when it is read, so that no container fails because of an invalid one.
fn check_specification(specification: &Specification) -> Result<()> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "_-.:".contains(c);
    let is_name = |name: &str| !name.is_empty() && name.len() <= 253 && name.chars().all(is_legal);
    let kind = &specification.kind;
    if !kind.split_once('/').is_some_and(|(vendor, class)| is_name(vendor) && is_name(class)) {
        bail!("kind {kind:?} must have the form vendor.com/class");
    }
    check_edits(&specification.container_edits)?;
    for device in &specification.devices {
        ensure!(is_name(&device.name), "{:?} is not a valid device name", device.name);
        check_edits(&device.container_edits).with_context(|| format!("device {}", device.name))?;
    }
    Ok(())
}

/// Checks the changes to a container that a specification describes.
fn check_edits(edits: &Edits) -> Result<()> {
    if !edits.net_devices.is_empty() || edits.intel_rdt.is_some() {
        bail!("netDevices and intelRdt are not supported");
    }
    if let Some(entry) = edits.env.iter().find(|entry| entry.find('=').is_none_or(|at| at == 0)) {
        let key: String = entry.chars().take(50).collect();
        bail!("the variable {key:?} must have the form KEY=value");
    }
    if edits.device_nodes.iter().any(|node| node.path.is_empty()) {
        bail!("a device node has no path");
    }
    let is_valid = |text: &str| text == "none" || text.chars().all(|c| "rwm".contains(c));
    if let Some(node) = edits.device_nodes.iter().find(|node| !is_valid(&node.permissions)) {
        bail!("{}: {:?} are not valid permissions", node.path, node.permissions);
    }
    if edits.mounts.iter().any(|mount| mount.host_path.is_empty() || mount.container_path.is_empty()) {
        bail!("a mount lacks hostPath or containerPath");
    }
    match edits.hooks.iter().find(|hook| !HOOK_POINTS.contains(&hook.hook_name.as_str())) {
        Some(hook) => bail!("unknown hook point {:?}", hook.hook_name),
        None => Ok(()),
    }
}

/// Applies the changes that a device requires to a container.
fn apply_edits(edits: &Edits, container: &mut runtime::ContainerSpec) {
    let key = |entry: &str| entry.split('=').next().map(str::to_owned);
    // A variable of the device replaces the container's variable of the same name.
    for entry in &edits.env {
        container.env.retain(|existing| key(existing) != key(entry));
        container.env.push(entry.clone());
    }
    container.devices.extend(edits.device_nodes.iter().map(|node| runtime::Device {
        source: if node.host_path.is_empty() { &node.path } else { &node.host_path }.into(),
        target: node.path.clone().into(),
        // Without permissions, a specification allows reading, writing and creating the node.
        permissions: match node.permissions.as_str() {
            "" => "rwm".to_owned(),
            "none" => String::new(),
            permissions => permissions.to_owned(),
        },
        rights: runtime::DeviceRights { mode: node.file_mode, uid: node.uid, gid: node.gid },
    }));
    container.device_mounts.extend(edits.mounts.iter().map(|mount| runtime::DeviceMount {
        source: mount.host_path.clone().into(),
        target: mount.container_path.clone().into(),
        kind: mount.kind.clone(),
        options: mount.options.clone(),
    }));
    container.device_hooks.extend(edits.hooks.iter().map(|hook| runtime::DeviceHook {
        point: hook.hook_name.clone(),
        path: hook.path.clone().into(),
        args: hook.args.clone(),
        env: hook.env.clone(),
        timeout: hook.timeout,
    }));
    // In CDI specifications, 0 means no group.
    let groups = edits.additional_gids.iter().filter(|gid| **gid != 0);
    container.group_add.extend(groups.map(ToString::to_string));
}

#[cfg(test)]
mod tests {
    use super::*;

    const NVIDIA: &str = "
cdiVersion: 0.5.0
kind: nvidia.com/gpu
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes: [{path: /dev/nvidiactl}]
  hooks:
    - {hookName: createContainer, path: /usr/bin/nvidia-ctk, args: [nvidia-ctk, hook, update-ldcache]}
  mounts:
    - {hostPath: /usr/lib/libcuda.so, containerPath: /usr/lib/libcuda.so, options: [ro, nosuid, nodev, bind]}
devices:
  - {name: '0', containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}}
  - {name: '1', containerEdits: {deviceNodes: [{path: /dev/nvidia1}]}}
  - {name: GPU-7a, containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}}
  - {name: all, containerEdits: {deviceNodes: [{path: /dev/nvidia0}, {path: /dev/nvidia1}]}}
";
    const WIDGETS: &str = r#"{
  "cdiVersion": "1.1.0", "kind": "example.com/widget", "annotations": {"wharf/tasks": "3"},
  "devices": [
    {"name": "a", "annotations": {"wharf/tasks": "2"}, "containerEdits": {"env": ["WIDGET=a"], "additionalGids": [0, 44]}},
    {"name": "b", "containerEdits": {
      "env": ["WIDGET=b"],
      "deviceNodes": [{"path": "/dev/b", "hostPath": "/dev/null", "permissions": "none", "fileMode": 438, "uid": 7}]
    }}
  ]
}"#;

    fn catalogue(files: &[(&str, &str)]) -> DeviceCatalogue {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        DeviceCatalogue::read(&["etc", "run", "absent"].map(|directory| dir.path().join(directory)))
    }

    #[test]
    fn a_device_with_several_names_is_offered_once() {
        let catalogue =
            catalogue(&[("etc/nvidia.yaml", NVIDIA), ("run/widgets.json", WIDGETS), ("run/notes.txt", "-")]);
        let offered = catalogue.offered_devices();
        let format_device =
            |device: &NodeDevice| format!("{} [{}] {}", device.name, device.aliases.join(" "), device.tasks);
        // The number of tasks of `b` comes from its specification. `nvidia.com/gpu=all` is not offered,
        // because there are other devices of this kind.
        assert_eq!(
            offered.iter().map(format_device).collect::<Vec<_>>(),
            [
                "example.com/widget=a [] 2",
                "example.com/widget=b [] 3",
                "nvidia.com/gpu=0 [nvidia.com/gpu=GPU-7a] 1",
                "nvidia.com/gpu=1 [] 1",
            ]
        );
    }

    #[test]
    fn controllers_accept_all_offered_devices() {
        let kind = format!("{}/{}", "v".repeat(253), "c".repeat(63));
        // The longest names that are offered and not offered. Another device of the same file can be used in
        // any case.
        let longest = "d".repeat(63);
        let too_long = "e".repeat(64);
        let text = format!(
            r#"{{"cdiVersion": "0.5.0", "kind": "{kind}", "devices": [{{"name": "{longest}"}}, {{"name": "{too_long}"}}]}}"#
        );
        let devices = catalogue(&[("etc/long.json", &text)]).offered_devices();
        let names: Vec<&str> = devices.iter().map(|device| device.name.as_str()).collect();
        assert_eq!(names, [format!("{kind}={longest}")]);
        let description = wharf_proto::v1::NodeDescription { devices, ..Default::default() };
        let accepted = wharf_model::NodeDescription::try_from(description).unwrap();
        assert_eq!(accepted.devices.len(), 1);
    }

    #[test]
    fn a_container_gets_everything_that_its_devices_need_once() {
        let catalogue = catalogue(&[("etc/nvidia.yaml", NVIDIA), ("run/widgets.json", WIDGETS)]);
        let mut container = runtime::ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        container.env = vec!["WIDGET=none".to_owned(), "A=b".to_owned()];
        let names = ["nvidia.com/gpu=0", "nvidia.com/gpu=1", "example.com/widget=b"].map(str::to_owned);
        catalogue.add_devices(&names, &mut container).unwrap();
        // Both GPUs require the changes that their specification describes for all its devices. These are
        // made once.
        assert_eq!(container.env, ["A=b", "NVIDIA_VISIBLE_DEVICES=void", "WIDGET=b"]);
        let nodes: Vec<_> = container
            .devices
            .iter()
            .map(|node| (node.target.to_str().unwrap(), &*node.permissions))
            .collect();
        assert_eq!(
            nodes,
            [("/dev/nvidiactl", "rwm"), ("/dev/nvidia0", "rwm"), ("/dev/nvidia1", "rwm"), ("/dev/b", "")]
        );
        assert_eq!(container.devices[3].source, Path::new("/dev/null"));
        assert_eq!(
            (container.devices[3].rights.mode, container.devices[3].rights.uid),
            (Some(0o666), Some(7))
        );
        assert_eq!((container.device_mounts.len(), container.device_hooks.len()), (1, 1));
        let error = catalogue.add_devices(&["nvidia.com/gpu=7".to_owned()], &mut container).unwrap_err();
        assert!(error.to_string().contains("nvidia.com/gpu=7"), "{error}");
    }

    #[test]
    fn later_directories_replace_devices_and_invalid_files_are_ignored() {
        let other = WIDGETS.replace("WIDGET=a", "WIDGET=other");
        let unknown =
            r#"{"cdiVersion": "9.0.0", "kind": "x.org/y", "devices": [{"name": "0", "magic": true}]}"#;
        let unsupported = r#"{"cdiVersion": "1.1.0", "kind": "x.org/z",
            "devices": [{"name": "0", "containerEdits": {"netDevices": [{"hostInterfaceName": "eth0", "name": "eth1"}]}}]}"#;
        let with_rdt = r#"{"cdiVersion": "1.1.0", "kind": "x.org/r",
            "devices": [{"name": "0", "containerEdits": {"intelRdt": {"closID": "a"}}}]}"#;
        let catalogue = catalogue(&[
            ("etc/a.json", WIDGETS),
            ("etc/r.json", with_rdt),
            ("etc/b.json", unknown),
            ("etc/c.yaml", "kind: ["),
            ("etc/d.json", unsupported),
            ("run/e.json", &other),
        ]);
        // Only the devices `a` and `b` are left, and `a` is the one in the later directory.
        assert_eq!(catalogue.offered_devices().len(), 2);
        let mut container = runtime::ContainerSpec::new("c", "/r", vec!["true".to_owned()]);
        catalogue.add_devices(&["example.com/widget=a".to_owned()], &mut container).unwrap();
        assert_eq!(container.env, ["WIDGET=other"]);
        assert_eq!(container.group_add, ["44"]);
    }
}
