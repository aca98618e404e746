//! Parses the named volumes of a project.

use indexmap::IndexMap;
use wharf_model::{SIZE_OPTION, check_size_option, expand::has_placeholder};

use super::field::Object;
use super::{backup, csi, parse_named_entries, reject_with_external, standby, stored_files};
use crate::model::{MountKind, Project, Volume};
use crate::report::Report;
use crate::session::Session;

pub(super) fn parse_volumes(
    session: &mut Session<'_>,
    root: &Object<'_>,
    project: &str,
) -> IndexMap<String, Volume> {
    let mut volumes = IndexMap::new();
    for (key, field) in parse_named_entries(session, root, "volumes") {
        let mut volume = Volume::named(format!("{project}_{key}"));
        let report = &mut session.report;
        if let Some(object) = field.parse_optional_object(report) {
            parse_settings(&object, key, root, &mut volume, report);
        }
        volumes.insert(key.to_owned(), volume);
    }
    volumes
}

/// Warns about the settings of a relative path, such as `dir.data`, that have got another name. They then
/// declare a volume that nothing mounts.
pub(super) fn warn_about_renamed_directories(project: &Project, root: &Object<'_>, report: &mut Report) {
    let Some(declared) = root.field("volumes").and_then(|field| field.as_object()) else { return };
    let is_mounted = |key: &String| {
        let mut mounts = project.services.values().flat_map(|service| &service.volumes);
        mounts.any(
            |mount| matches!(&mount.kind, MountKind::Volume { source: Some(source), .. } if source == key),
        )
    };
    for (key, volume) in &project.volumes {
        if (key.starts_with("dir.") || key == "project.dir")
            && volume.name != format!("{}_{key}", project.name)
            && !is_mounted(key)
            && let Some(field) = declared.field(key)
        {
            let hint = "to use the data of another volume, mount that volume in place of the path; the copy of a \
                        project's path has its files in \"subpath: content\"";
            field.warn(
                report,
                "has no effect on a relative path, whose volume cannot get another name",
                hint,
            );
        }
    }
}

/// Parses the keys of the volume `key` into `volume`. `root` is the project, which declares the secrets.
fn parse_settings(
    object: &Object<'_>,
    key: &str,
    root: &Object<'_>,
    volume: &mut Volume,
    report: &mut Report,
) {
    let external = object.parse("external", report, stored_files::parse_external);
    if external.is_external {
        volume.external = true;
        volume.name = external.name.unwrap_or_else(|| key.to_owned());
        reject_with_external(object, &["driver", "driver_opts", "labels", backup::KEY, standby::KEY], report);
    }
    if let Some(name) = stored_files::parse_name(object, "volume", report) {
        volume.name = name;
    }
    parse_driver(object, volume, report);
    volume.labels = object.field("labels").map(|field| field.parse_pairs(report)).unwrap_or_default();
    // These sections come last, because they are checked against the name and the driver.
    volume.csi =
        object.field(csi::VOLUME_KEY).and_then(|field| csi::parse_cluster_spec(&field, volume, root, report));
    volume.backup =
        object.field(backup::KEY).and_then(|field| backup::parse_backup(&field, volume, root, report));
    volume.standby =
        object.field(standby::KEY).and_then(|field| standby::parse_standby(&field, volume, report));
    if let Some(field) = object.field("x-wharf-restore-point") {
        volume.restore_point = field.parse_boolean(report);
        if has_placeholder(&volume.name) {
            field.error(report, "is not possible for a volume with a placeholder in its name");
        }
    }
}

fn parse_driver(object: &Object<'_>, volume: &mut Volume, report: &mut Report) {
    if let Some(field) = object.field("driver") {
        volume.driver = field.parse_text(report).filter(|driver| !driver.is_empty());
        // A name with a placeholder yields a volume per task. Nodes create each one at its first use as a
        // plain directory, so it cannot use a plugin.
        if volume.plugin().is_some() && has_placeholder(&volume.name) {
            field.error(report, "is not possible for a volume with a placeholder in its name");
        }
    }
    let Some(field) = object.field("driver_opts") else { return };
    volume.driver_opts = field.parse_pairs(report);
    // A plugin checks its options itself.
    if volume.plugin().is_some() {
        return;
    }
    for key in
        volume.driver_opts.keys().filter(|key| !matches!(key.as_str(), "type" | "o" | "device" | SIZE_OPTION))
    {
        field.error(
            report,
            format_args!("unknown option {key:?}: local volumes support type, o, device and size"),
        );
    }
    if let Err(reason) = check_size_option(&volume.driver_opts) {
        field.error(report, reason);
    } else if volume.driver_opts.contains_key(SIZE_OPTION) && has_placeholder(&volume.name) {
        field.error(report, "size is not possible for a volume with a placeholder in its name");
    }
}
