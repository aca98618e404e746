//! Parses the settings for the Container Storage Interface (CSI): `x-wharf-csi` of a service that is a CSI
//! driver, and Swarm's `x-cluster-spec` of a volume.

use std::collections::BTreeMap;

use wharf_model::{ContainerSpec, CsiDriver, CsiRole, CsiSpec, LOCAL_DRIVER, Topology, keywords::Keyword};

use super::field::{Field, Object};
use crate::model::Volume;
use crate::report::Report;

/// Key of the settings in a volume.
pub(super) const VOLUME_KEY: &str = "x-cluster-spec";
/// Longest name of a driver, as in the specification.
const MAX_NAME_LENGTH: usize = 63;

/// Parses the name of a driver, or a mapping with its name and role.
pub(super) fn parse_driver(
    field: &Field<'_>,
    container: &ContainerSpec,
    report: &mut Report,
) -> Option<CsiDriver> {
    let (name, role) = match field.as_object() {
        None => (field.parse_non_empty_text(report)?, CsiRole::All),
        Some(section) => {
            let Some(name) = section.field("name") else {
                return field.reject_with_hint(
                    report,
                    "has no key name",
                    "add the name that volumes have as their driver",
                );
            };
            (name.parse_non_empty_text(report)?, parse_keyword(&section, "role", report))
        }
    };
    let is_valid = name.len() <= MAX_NAME_LENGTH
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    if !is_valid || name == LOCAL_DRIVER {
        let hint = format!(
            "use up to {MAX_NAME_LENGTH} letters, digits, dots, dashes or underscores, but not {LOCAL_DRIVER}"
        );
        field.error_hint(report, format_args!("{name:?} is not a valid name of a driver"), hint);
    }
    // The node part of a driver mounts volumes, which needs `CAP_SYS_ADMIN`.
    let can_mount = container.isolation.privileged
        || container.cap_add.iter().any(|name| name == "SYS_ADMIN" || name == "ALL");
    if role.includes(CsiRole::Node) && !can_mount {
        field.error_hint(report, "cannot mount volumes", "add privileged: true, or use role: controller");
    }
    Some(CsiDriver { name, role })
}

/// Parses the settings of `volume`. `root` is the project, which declares the secrets.
pub(super) fn parse_cluster_spec(
    field: &Field<'_>,
    volume: &Volume,
    root: &Object<'_>,
    report: &mut Report,
) -> Option<CsiSpec> {
    if volume.plugin().is_none() || volume.external {
        field.warn(report, "has no effect", "it is for volumes whose driver is a CSI driver");
        return None;
    }
    let section = field.parse_object(report)?;
    let mut spec = CsiSpec::default();
    if let Some(access) = parse_section(&section, "access_mode", report) {
        spec.scope = parse_keyword(&access, "scope", report);
        spec.sharing = parse_keyword(&access, "sharing", report);
        if let Some(mount) = parse_section(&access, "mount_volume", report) {
            spec.fs_type = mount.parse("fs_type", report, Field::parse_text).unwrap_or_default();
            spec.mount_flags = mount.parse("mount_flags", report, Field::parse_texts);
        }
    }
    if let Some(range) = parse_section(&section, "capacity_range", report) {
        spec.required_bytes = range.parse("required_bytes", report, Field::parse_bytes).unwrap_or_default();
        spec.limit_bytes = range.parse("limit_bytes", report, Field::parse_bytes).unwrap_or_default();
        // 0 means no limit.
        let is_limit_too_small = spec.limit_bytes != 0 && spec.limit_bytes < spec.required_bytes;
        if let Some(limit) = range.field("limit_bytes")
            && is_limit_too_small
        {
            limit.error(report, "is less than required_bytes");
        }
    }
    if let Some(requirements) = parse_section(&section, "accessibility_requirements", report) {
        spec.requisite = requirements.parse("requisite", report, parse_topologies);
        spec.preferred = requirements.parse("preferred", report, parse_topologies);
    }
    spec.secrets =
        section.field("secrets").map(|field| parse_secrets(&field, root, report)).unwrap_or_default();
    spec.existing_id = section.parse("x-wharf-id", report, Field::parse_non_empty_text).unwrap_or_default();
    spec.snapshot_options = section.parse("x-wharf-snapshot-opts", report, Field::parse_pairs);
    Some(spec)
}

fn parse_section<'a>(object: &Object<'a>, key: &str, report: &mut Report) -> Option<Object<'a>> {
    object.field(key)?.parse_object(report)
}

fn parse_keyword<T: Keyword + Default>(object: &Object<'_>, key: &str, report: &mut Report) -> T {
    object.field(key).and_then(|field| field.parse_choice(report, T::KEYWORDS)).unwrap_or_default()
}

fn parse_topologies(field: &Field<'_>, report: &mut Report) -> Vec<Topology> {
    let items = field.parse_items(report).into_iter();
    items
        .filter_map(|item| Some(item.parse_object(report)?.parse("segments", report, Field::parse_pairs)))
        .collect()
}

/// Parses a list of `{key, secret}`. Returns the name of a secret of the project for each key that the driver
/// gets.
fn parse_secrets(field: &Field<'_>, root: &Object<'_>, report: &mut Report) -> BTreeMap<String, String> {
    let items = field.parse_items(report).into_iter();
    let parse_secret = |item: Field<'_>| {
        let entry = item.parse_object(report)?;
        let Some((key, secret)) = entry.field("key").zip(entry.field("secret")) else {
            return item.reject_with_hint(
                report,
                "needs key and secret",
                "write {key: KEY_FOR_THE_DRIVER, secret: NAME_OF_A_SECRET}",
            );
        };
        let name = super::backup::parse_secret_name(&secret, root, report)?;
        Some((key.parse_non_empty_text(report)?, name))
    };
    items.filter_map(parse_secret).collect()
}
