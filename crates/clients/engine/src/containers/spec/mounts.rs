//! Converts the mounts in requests of Docker's API: bind mounts, volumes and tmpfs.
//!
//! An anonymous volume is one that the request does not name. Normally it gets a random name here, and is
//! created before the container. A mount whose volume has no name at all is different: that volume belongs to
//! the task, and is removed with it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use wharf_model::{docker_socket::is_docker_socket, local_name::SEPARATOR};
use wharf_proto::v1::{self, mount::Kind};
use wharf_units::parse_bytes;

use super::References;
use crate::{
    containers::{
        definition::Definition,
        request::{BindOptions, HostConfig, MountRequest, TmpfsOptions},
    },
    error::{ApiError, reject_if},
    ids, volumes,
};

const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];
/// Options of a tmpfs that are not passed on: every tmpfs has them by default, or `Mount::read_only`
/// expresses them.
const COMMON_OPTIONS: [&str; 6] = ["defaults", "rw", "ro", "noexec", "nosuid", "nodev"];

/// Largest number of volumes that a request creates.
const MAX_NEW_VOLUMES: usize = 100;

/// Returns the name of each container in `VolumesFrom`, and whether its volumes are read-only: `db:ro` gives
/// `("db", true)`.
pub(in crate::containers) fn parse_volumes_from(host: &HostConfig) -> impl Iterator<Item = (&str, bool)> {
    host.volumes_from.iter().flatten().map(|text| match text.split_once(':') {
        Some((name, mode)) => (name, mode.split(',').any(|flag| flag == "ro")),
        None => (text.as_str(), false),
    })
}

/// Mounts of a container.
pub(super) struct Mounts {
    pub(super) mounts: Vec<v1::Mount>,
    /// Volumes that have to exist before the container is created, by name.
    pub(super) volumes: BTreeMap<String, v1::VolumeSpec>,
}

/// Returns all mounts of the container. They come from these fields, in this order:
///
/// 1. `Binds` (`-v`), `Mounts` (`--mount`) and `Tmpfs`. Two of them with the same target are an error.
/// 2. `VolumesFrom`: the mounts of other containers, for targets that are still free.
/// 3. `Config.Volumes`, which includes the image's volumes: anonymous volumes, for targets that are still
///    free.
///
/// The containers in `VolumesFrom` must be on the same node, so their services are added to `beside`.
pub(super) fn convert_mounts(
    definition: &Definition,
    references: &References<'_>,
    beside: &mut BTreeSet<String>,
) -> Result<Mounts, ApiError> {
    let config = &definition.config;
    let host = &definition.host_config;
    let mut new_volumes = find_defined_volumes(host.mounts.iter().flatten())?;
    // Empty for the driver `local`.
    let plugin = volumes::find_plugin(&host.volume_driver);
    let mut name_anonymous_volume = || {
        // With `--rm`, the volume must be removed together with the task, so it stays without a name. That is
        // not possible with a plugin, which only named volumes can have.
        if host.auto_remove && plugin.is_empty() {
            return None;
        }
        let name = ids::random_id();
        new_volumes.insert(name.clone(), volumes::anonymous_spec());
        Some(name)
    };
    let mut mounts = Vec::new();
    for bind in host.binds.iter().flatten() {
        mounts.push(parse_bind(bind, references.socket, &mut name_anonymous_volume)?);
    }
    // As in Docker, `VolumeDriver` applies to `Binds` and `Config.Volumes`, but not to `Mounts` and
    // `VolumesFrom`.
    let mut volumes_with_driver: Vec<String> = mounts.iter().filter_map(find_volume_name).collect();
    for mount in host.mounts.iter().flatten() {
        mounts.push(convert_mount(mount, references.socket, &mut name_anonymous_volume)?);
    }
    for (target, options) in &host.tmpfs {
        mounts.push(new_mount(target, has_flag(options, "ro"), Kind::Tmpfs(parse_tmpfs(options)?))?);
    }
    let mut targets = BTreeSet::new();
    for mount in &mounts {
        if !targets.insert(mount.target.clone()) {
            return Err(ApiError::invalid(format!("Duplicate mount point: {}", mount.target)));
        }
    }
    mounts.extend(convert_volumes_from(host, references, &mut targets, beside)?);
    for target in config.volumes.iter().flat_map(|volumes| volumes.keys()) {
        let read_only = false;
        let mut mount = new_mount(target, read_only, Kind::Volume(v1::VolumeMount::default()))?;
        // `new_mount` has normalized the target. The volume is named only if the target is free, because
        // naming it also requests its creation.
        if targets.insert(mount.target.clone()) {
            mount.kind = Some(Kind::Volume(v1::VolumeMount {
                name: name_anonymous_volume(),
                ..v1::VolumeMount::default()
            }));
            volumes_with_driver.extend(find_volume_name(&mount));
            mounts.push(mount);
        }
    }
    if !plugin.is_empty() {
        for name in volumes_with_driver {
            plugin.clone_into(&mut new_volumes.entry(name).or_default().driver);
        }
    }
    if new_volumes.len() > MAX_NEW_VOLUMES {
        return Err(ApiError::invalid(format!(
            "a container cannot create more than {MAX_NEW_VOLUMES} volumes"
        )));
    }
    Ok(Mounts { mounts, volumes: new_volumes })
}

/// Returns the mounts that a container gets from the containers in `VolumesFrom`. Skips the mounts whose
/// target is in `targets` already, and adds the other targets to it.
fn convert_volumes_from(
    host: &HostConfig,
    references: &References<'_>,
    targets: &mut BTreeSet<String>,
    beside: &mut BTreeSet<String>,
) -> Result<Vec<v1::Mount>, ApiError> {
    let mut mounts = Vec::new();
    for (name, read_only) in parse_volumes_from(host) {
        let other = references.container(name)?;
        beside.insert(other.service.name.clone());
        for mount in &other.spec().mounts {
            if can_be_shared(mount) && targets.insert(mount.target.clone()) {
                mounts.push(v1::Mount { read_only: mount.read_only || read_only, ..mount.clone() });
            }
        }
    }
    Ok(mounts)
}

/// Returns whether another container gets this mount with `VolumesFrom`.
fn can_be_shared(mount: &v1::Mount) -> bool {
    match &mount.kind {
        // A volume without a name belongs to a single task.
        Some(Kind::Volume(volume)) => volume.name.is_some(),
        Some(Kind::Bind(_)) => true,
        Some(Kind::Tmpfs(_) | Kind::Project(_) | Kind::Directory(_)) | None => false,
    }
}

fn find_volume_name(mount: &v1::Mount) -> Option<String> {
    match &mount.kind {
        Some(Kind::Volume(volume)) => volume.name.clone(),
        _ => None,
    }
}

/// Returns the volumes for which a mount gives labels or a driver, by name. The caller has to create them
/// first: mounting a missing volume would create it without these settings.
pub(crate) fn find_defined_volumes<'a>(
    mounts: impl IntoIterator<Item = &'a MountRequest>,
) -> Result<BTreeMap<String, v1::VolumeSpec>, ApiError> {
    let mut volumes = BTreeMap::new();
    for mount in mounts.into_iter().filter(|mount| mount.kind == "volume") {
        let options = mount.volume_options.clone().unwrap_or_default();
        let driver = options.driver_config.unwrap_or_default();
        let plugin = volumes::find_plugin(&driver.name).to_owned();
        if options.labels.is_empty() && driver.options.is_empty() && plugin.is_empty() {
            continue;
        }
        if mount.source.is_empty() {
            return Err(ApiError::invalid(
                "VolumeOptions: Labels and DriverConfig are only supported for volumes with a name",
            ));
        }
        let spec = v1::VolumeSpec {
            labels: options.labels,
            options: driver.options,
            driver: plugin,
            ..v1::VolumeSpec::default()
        };
        volumes.insert(mount.source.clone(), spec);
    }
    Ok(volumes)
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`, as in `docker run -v`. An absolute source is a bind mount, any other
/// source is the name of a volume, and no source means an anonymous volume. The parameters are as in
/// `convert_mount`.
fn parse_bind(
    text: &str,
    socket: &str,
    name_anonymous_volume: &mut impl FnMut() -> Option<String>,
) -> Result<v1::Mount, ApiError> {
    let invalid = || ApiError::invalid(format!("invalid volume specification: '{text}'"));
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match parts[..] {
        [target] => ("", target, ""),
        [target, options] if !options.starts_with('/') => ("", target, options),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(invalid()),
    };
    let mut nocopy = false;
    let mut propagation = None;
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            // `ro` is read below. The others have no effect: they are for SELinux, or for Docker in a virtual
            // machine.
            "ro" | "rw" | "z" | "Z" | "consistent" | "cached" | "delegated" | "default" => {}
            "nocopy" => nocopy = true,
            option if PROPAGATIONS.contains(&option) => propagation = Some(option.to_owned()),
            _ => return Err(invalid()),
        }
    }
    let kind = if source.starts_with('/') {
        let create_host_path = true;
        create_bind_mount(source, socket, create_host_path, propagation, "")
    } else {
        let name = if source.is_empty() { name_anonymous_volume() } else { Some(check_volume_name(source)?) };
        Kind::Volume(v1::VolumeMount { name, nocopy, subpath: None })
    };
    new_mount(target, has_flag(options, "ro"), kind)
}

/// Converts an entry of `Mounts`, as from `docker run --mount`. `socket` replaces Docker's socket, and
/// `name_anonymous_volume` returns the name for a volume to which the request gives none.
/// [`find_defined_volumes`] handles the settings of volumes.
pub(crate) fn convert_mount(
    mount: &MountRequest,
    socket: &str,
    name_anonymous_volume: &mut impl FnMut() -> Option<String>,
) -> Result<v1::Mount, ApiError> {
    let kind = match mount.kind.as_str() {
        "bind" => {
            let options = mount.bind_options.clone().unwrap_or_default();
            let recursive = find_recursion(&options, mount.read_only)?;
            if !mount.source.starts_with('/') {
                return Err(ApiError::invalid(format!(
                    "invalid mount config for type \"bind\": invalid mount path: '{}' mount path must be absolute",
                    mount.source
                )));
            }
            let propagation = super::non_empty(&options.propagation);
            create_bind_mount(&mount.source, socket, options.create_mountpoint, propagation, recursive)
        }
        "volume" => {
            let options = mount.volume_options.clone().unwrap_or_default();
            let name = if mount.source.is_empty() {
                name_anonymous_volume()
            } else {
                Some(check_volume_name(&mount.source)?)
            };
            Kind::Volume(v1::VolumeMount {
                name,
                nocopy: options.no_copy,
                subpath: super::non_empty(&options.subpath),
            })
        }
        "tmpfs" if !mount.source.is_empty() => {
            return Err(ApiError::invalid(
                "invalid mount config for type \"tmpfs\": field Source must not be specified",
            ));
        }
        "tmpfs" => Kind::Tmpfs(convert_tmpfs(&mount.tmpfs_options.clone().unwrap_or_default())),
        kind => return Err(ApiError::invalid(format!("mount type {kind:?} is not supported by Wharf"))),
    };
    new_mount(&mount.target, mount.read_only, kind)
}

/// Returns what happens to the file systems that are mounted below the source of a bind mount, as a value of
/// `docker run --mount bind-recursive=…`. An empty string is the default: they are included.
fn find_recursion(options: &BindOptions, read_only: bool) -> Result<&'static str, ApiError> {
    let conflict = |fields: &str| {
        ApiError::invalid(format!("invalid mount config for type \"bind\": mount options conflict: {fields}"))
    };
    if options.read_only_non_recursive && !read_only {
        return Err(conflict("!ReadOnly && BindOptions.ReadOnlyNonRecursive"));
    }
    if options.read_only_force_recursive && !read_only {
        return Err(conflict("!ReadOnly && BindOptions.ReadOnlyForceRecursive"));
    }
    if options.read_only_non_recursive && options.read_only_force_recursive {
        return Err(conflict("ReadOnlyNonRecursive && BindOptions.ReadOnlyForceRecursive"));
    }
    if options.non_recursive {
        Ok("disabled")
    } else if options.read_only_non_recursive {
        Ok("writable")
    } else if options.read_only_force_recursive {
        Ok("readonly")
    } else {
        Ok("")
    }
}

/// Creates a mount with a checked and normalized target: `/data/./x/` becomes `/data/x`.
fn new_mount(target: &str, read_only: bool, kind: Kind) -> Result<v1::Mount, ApiError> {
    let parts: Vec<&str> = target.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if !target.starts_with('/') || parts.contains(&"..") {
        return Err(ApiError::invalid(format!("invalid mount path: '{target}' mount path must be absolute")));
    }
    reject_if(parts.is_empty(), "invalid specification: destination can't be '/'")?;
    Ok(v1::Mount { target: format!("/{}", parts.join("/")), read_only, kind: Some(kind) })
}

/// Returns a bind mount. If the source is Docker's socket, it is replaced by `socket`, which serves this
/// endpoint. A missing socket must not be created as a directory, so `create_host_path` does not apply to it.
fn create_bind_mount(
    source: &str,
    socket: &str,
    create_host_path: bool,
    propagation: Option<String>,
    recursive: &str,
) -> Kind {
    let is_socket = is_docker_socket(Path::new(source));
    Kind::Bind(v1::BindMount {
        source: if is_socket { socket } else { source }.to_owned(),
        create_host_path: create_host_path && !is_socket,
        propagation,
        recursive: recursive.to_owned(),
    })
}

fn check_volume_name(name: &str) -> Result<String, ApiError> {
    // `SEPARATOR` (`@`) is accepted, so that clients can mount a volume that was created at a node's socket:
    // it is called `data@a1` in the cluster. The controllers reject new volumes with such a name.
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-' | SEPARATOR);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_valid) {
        return Ok(name.to_owned());
    }
    Err(ApiError::invalid(format!(
        "{name:?} includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If \
         you intended to pass a host directory, use absolute path"
    )))
}

fn has_flag(options: &str, flag: &str) -> bool {
    options.split(',').any(|option| option == flag)
}

/// Parses the options of a tmpfs: `size=64m,mode=1777,uid=5`.
fn parse_tmpfs(text: &str) -> Result<v1::TmpfsMount, ApiError> {
    let mut tmpfs = v1::TmpfsMount::default();
    for option in text.split(',').filter(|option| !option.is_empty()) {
        let invalid = || ApiError::invalid(format!("invalid tmpfs option {option:?}"));
        match option.split_once('=') {
            // A percentage of the memory, such as 50%, is left to the kernel: the last arm passes it on.
            Some(("size", size)) if !size.ends_with('%') => {
                tmpfs.size = Some(parse_bytes(size).map_err(|_| invalid())?);
            }
            Some(("mode", mode)) => {
                tmpfs.mode = Some(u32::from_str_radix(mode, 8).map_err(|_| invalid())?);
            }
            None if COMMON_OPTIONS.contains(&option) => {}
            _ => tmpfs.options.push(option.to_owned()),
        }
    }
    Ok(tmpfs)
}

fn convert_tmpfs(options: &TmpfsOptions) -> v1::TmpfsMount {
    v1::TmpfsMount {
        size: u64::try_from(options.size_bytes).ok().filter(|size| *size > 0),
        mode: (options.mode > 0).then_some(options.mode),
        options: options.options.iter().flatten().map(|words| words.join("=")).collect(),
    }
}
