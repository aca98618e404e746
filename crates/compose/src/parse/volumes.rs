//! Parses the named volumes of a project.

use indexmap::IndexMap;
use wharf_cluster::expand::has_placeholder;
use wharf_cluster::model::{SIZE_OPTION, check_size_option};

use super::field::Object;
use super::{backup, csi, parse_named_entries, reject_with_external, standby, stored_files};
use crate::model::Volume;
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
            let external = object.field("external").map(|field| stored_files::parse_external(&field, report));
            let external = external.unwrap_or_default();
            if external.is_external {
                volume.external = true;
                volume.name = external.name.unwrap_or_else(|| key.to_owned());
                reject_with_external(
                    &object,
                    &["driver", "driver_opts", "labels", backup::KEY, standby::KEY],
                    report,
                );
            }
            if let Some(name) = stored_files::parse_name(&object, "volume", report) {
                volume.name = name;
            }
            parse_driver(&object, &mut volume, report);
            volume.labels = object.field("labels").map(|field| field.parse_pairs(report)).unwrap_or_default();
            volume.csi = object
                .field(csi::VOLUME_KEY)
                .and_then(|field| csi::parse_cluster_spec(&field, &volume, root, report));
            volume.backup = object
                .field(backup::KEY)
                .and_then(|field| backup::parse_backup(&field, &volume, root, report));
            volume.standby =
                object.field(standby::KEY).and_then(|field| standby::parse_standby(&field, &volume, report));
        }
        volumes.insert(key.to_owned(), volume);
    }
    volumes
}

fn parse_driver(object: &Object<'_>, volume: &mut Volume, report: &mut Report) {
    if let Some(field) = object.field("driver") {
        volume.driver = field.parse_text(report).filter(|driver| !driver.is_empty());
        // Nodes create such volumes at their first use, as directories.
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
