//! Converts and checks volumes.
//!
//! A writable relative bind mount of a Compose file, such as `./data`, becomes a volume that starts with a
//! copy of the Compose project's files. Such a volume has the settings `directory`, and is mounted with a
//! `DirectoryMount`.

use super::{Invalid, check_labels};
use crate::{
    limits::{self, reject_if},
    project, v1,
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    BackupPolicy, Binding, CsiSpec, DirectoryMount, DirectorySpec, LOCAL_DRIVER, SIZE_OPTION, VolumeSpec,
    check_size_option,
    expand::{Field, Part, has_placeholder, parse_parts},
};

/// Converts and checks the settings of a volume.
///
/// # Errors
/// When a field is invalid.
pub fn convert_volume_spec(message: v1::VolumeSpec) -> Result<VolumeSpec, Invalid> {
    check_labels(&message.labels)?;
    limits::check_texts("driver_opts", message.options.values())?;
    limits::check_texts("driver_opts", message.options.keys())?;
    // The model names the local driver by an empty text.
    let driver = if message.driver == LOCAL_DRIVER { String::new() } else { message.driver };
    limits::check_text("driver", &driver)?;
    if driver.is_empty() {
        check_mount_options(&message.options)?;
    }
    let backup = message.backup.map(BackupPolicy::try_from).transpose();
    let backup = backup.map_err(|error| error.within("backup"))?.map(Arc::new);
    let csi = message.csi.map(CsiSpec::try_from).transpose().map_err(|error| error.within("csi"))?;
    reject_if(csi.is_some() && driver.is_empty(), "csi", "is only possible with a driver")?;
    let spec = VolumeSpec {
        csi: csi.map(Arc::new),
        labels: message.labels,
        external: message.external,
        options: message.options,
        driver,
        backup,
        directory: message.directory.map(convert_directory).transpose()?.map(Arc::new),
        standby: message.standby.map(TryInto::try_into).transpose()?,
    };
    check_storage_supports_features(&spec)?;
    Ok(spec)
}

/// Checks that a volume with a standby (a copy on another node), with `directory` or with backups is not
/// external, and that its storage supports these features.
fn check_storage_supports_features(spec: &VolumeSpec) -> Result<(), Invalid> {
    // `is_directory` means that the data is in a directory of the agent: the volume has no driver, and no
    // option other than a size.
    let is_kept_by_agent = !spec.external && spec.is_directory();
    reject_if(
        spec.standby.is_some() && !is_kept_by_agent,
        "standby",
        "is not possible with external, a driver or other driver_opts than size",
    )?;
    if let Some(directory) = &spec.directory {
        // `node` is set if the path existed on that node before the stack. The volume then has options, which
        // bind-mount the path in place.
        let is_mounted_in_place = !spec.external && directory.node.is_some() && spec.driver.is_empty();
        reject_if(
            !is_kept_by_agent && !is_mounted_in_place,
            "driver",
            "a path of the project cannot be external, or have a driver or other driver_opts than size",
        )?;
    }
    reject_if(
        spec.backup.is_some() && (spec.external || !spec.can_be_copied()),
        "backup",
        "is not possible with external, a driver or driver_opts other than size or o: bind",
    )
}

/// Keywords for the time at which a volume with `directory` becomes tied to one node.
const BINDINGS: [(&str, Binding); 3] =
    [("on-write", Binding::OnWrite), ("at-start", Binding::AtStart), ("per-node", Binding::PerNode)];

fn convert_directory(message: v1::DirectorySpec) -> Result<DirectorySpec, Invalid> {
    let v1::DirectorySpec { path, binding, group, node, is_file } = message;
    limits::check_text("directory.path", &path)?;
    limits::check_text("directory.group", &group)?;
    let found = BINDINGS.iter().find(|(word, _)| *word == binding);
    let (_, binding) =
        found.ok_or_else(|| Invalid::new("directory.binding", "must be on-write, at-start or per-node"))?;
    let node = (!node.is_empty()).then(|| node.parse()).transpose();
    let node = node.map_err(|_| Invalid::new("directory.node", "is no id of a node"))?;
    Ok(DirectorySpec { path, binding: *binding, group, node, is_file })
}

impl From<&DirectorySpec> for v1::DirectorySpec {
    fn from(spec: &DirectorySpec) -> Self {
        let word = BINDINGS.iter().find(|(_, binding)| *binding == spec.binding).map_or("", |(word, _)| word);
        v1::DirectorySpec {
            path: spec.path.clone(),
            binding: word.to_owned(),
            group: spec.group.clone(),
            is_file: spec.is_file,
            node: spec.node.map(|node| node.to_string()).unwrap_or_default(),
        }
    }
}

pub(super) fn convert_directory_mount(message: v1::DirectoryMount) -> Result<DirectoryMount, Invalid> {
    let v1::DirectoryMount { source, volume, subpath, version, lineage, is_in_place } = message;
    limits::check_text("volumes.source", &source)?;
    limits::check_long_name("volumes.source", &volume)?;
    limits::check_text("volumes.subpath", &subpath)?;
    let is_plain = subpath.is_empty() || subpath.split('/').all(|name| !matches!(name, "" | "." | ".."));
    reject_if(!is_plain, "volumes.subpath", "must be a relative path without ..")?;
    // `version` identifies the project's files, and `lineage` a series of versions that replace each other.
    // Both are optional.
    let has_ids = [&version, &lineage].iter().all(|id| id.is_empty() || project::is_id(id));
    reject_if(!has_ids, "volumes", "has an invalid version of the project's files")?;
    Ok(DirectoryMount { source, volume, subpath, version, lineage, is_in_place })
}

impl From<DirectoryMount> for v1::DirectoryMount {
    fn from(
        DirectoryMount { source, volume, subpath, version, lineage, is_in_place }: DirectoryMount,
    ) -> Self {
        v1::DirectoryMount { source, volume, subpath, version, lineage, is_in_place }
    }
}

/// Checks the options of a volume with the local driver: either `size`, or Docker's `type`, `o` and `device`
/// for a mount.
fn check_mount_options(options: &BTreeMap<String, String>) -> Result<(), Invalid> {
    if options.contains_key(SIZE_OPTION) {
        return check_size_option(options).map_err(|reason| Invalid::new("driver_opts", reason));
    }
    if let Some(key) = options.keys().find(|key| !matches!(key.as_str(), "type" | "o" | "device")) {
        let reason = format!("unknown option {key:?}; the options are type, o, device and size");
        return Err(Invalid::new("driver_opts", reason));
    }
    reject_if(!options.is_empty() && !options.contains_key("device"), "driver_opts", "device is missing")?;
    Ok(())
}

/// Checks the name of a new volume.
///
/// # Errors
/// When the name is invalid.
pub fn check_volume_name(name: &str) -> Result<(), Invalid> {
    limits::check_long_name("volume", name)
}

/// Checks the name of an existing volume, which may end with the node of its creation (`data@a2`).
///
/// # Errors
/// When the name is invalid.
pub fn check_stored_volume_name(name: &str) -> Result<(), Invalid> {
    limits::check_stored_name("volume", name)
}

/// Checks a volume name in a service, which may contain Swarm's placeholders.
pub(super) fn check_volume_source(name: &str) -> Result<(), Invalid> {
    const FIELD: &str = "volumes.source";
    if !has_placeholder(name) {
        return limits::check_stored_name(FIELD, name);
    }
    let parts = parse_parts(name).map_err(|unknown| {
        let unknown: String = unknown.chars().take(50).collect();
        Invalid::new(FIELD, format!("{unknown:?} is not a valid placeholder in a volume name"))
    })?;
    // The name is checked with its placeholders filled in: `data-{{.Task.Slot}}` as `data-0`.
    let sample = parts.into_iter().map(|part| match part {
        Part::Text(text) => Ok(text),
        Part::Field(Field::TaskId | Field::TaskName) => {
            let reason =
                "must not depend on the task, because its successor would not find the data; use {{.Task.Slot}}";
            Err(Invalid::new(FIELD, reason))
        }
        // Any valid value is sufficient to check the rest of the name.
        Part::Field(_) => Ok("0"),
    });
    limits::check_long_name(FIELD, &sample.collect::<Result<String, _>>()?)
}

/// Checks the path of a directory inside a volume: relative, and without `..`.
pub(super) fn check_subpath(path: &str) -> Result<(), Invalid> {
    limits::check_text("volumes.subpath", path)?;
    if path.is_empty() || path.starts_with('/') || path.split('/').any(|part| part == "..") {
        let reason = format!("{path:?} must be a relative path without ..");
        return Err(Invalid::new("volumes.subpath", reason));
    }
    Ok(())
}
