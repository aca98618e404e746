//! Adds the mounts that a service inherits with `volumes_from`.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;

use super::field::Field;
use crate::implied_dependencies::CONTAINER_PREFIX;
use crate::model::{Mount, MountKind, Service, Volume};
use crate::report::Report;
use crate::tree::Budget;

/// Largest number of services in a chain of `volumes_from`.
const MAX_CHAIN: usize = 32;

/// Longest name of a volume.
const MAX_NAME_LENGTH: usize = 63;

/// Entry of `volumes_from`.
struct VolumesFrom {
    service: String,
    read_only: bool,
}

/// Adds the mounts of other services. A shared anonymous volume becomes a volume of the project, because both
/// services must use the same one. `definitions` contains the definitions of the services in the Compose
/// files.
pub(super) fn add_mounts(
    services: &mut IndexMap<String, Service>,
    volumes: &mut IndexMap<String, Volume>,
    definitions: &[(&str, Field<'_>)],
    project: &str,
    report: &mut Report,
    budget: &Budget,
) {
    // Services that do not have their inherited mounts yet.
    let mut waiting: BTreeMap<&str, Vec<VolumesFrom>> = BTreeMap::new();
    for (name, field) in definitions.iter().filter(|(name, _)| services.contains_key(*name)) {
        let entries = field.as_object().and_then(|service| service.field("volumes_from"));
        let sources: Vec<VolumesFrom> = entries
            .map(|entries| entries.parse_non_empty_items(report))
            .unwrap_or_default()
            .iter()
            .filter_map(|entry| parse_source(entry, report))
            .collect();
        if !sources.is_empty() {
            waiting.insert(name, sources);
        }
    }
    // Mounts are inherited transitively, so a service must wait until its sources have their own inherited
    // mounts. Each iteration handles the services that have no waiting source, which is one level of a chain.
    for _ in 0..MAX_CHAIN {
        let waiting_names: BTreeSet<&str> = waiting.keys().copied().collect();
        let is_waiting = |source: &VolumesFrom| waiting_names.contains(source.service.as_str());
        let (blocked, ready): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut waiting).into_iter().partition(|(_, sources)| sources.iter().any(is_waiting));
        waiting = blocked;
        if ready.is_empty() {
            break;
        }
        for (name, sources) in ready {
            for source in sources {
                if !budget.spend(calculate_cost(services, name, &source)) {
                    if let Some((_, field)) = definitions.iter().find(|(member, _)| *member == name) {
                        field.error(report, "the project is too large after resolving volumes_from");
                    }
                    return;
                }
                inherit_mounts(services, volumes, name, &source, project);
            }
        }
    }
    // A service that still waits is in a chain that is too long, or depends on a cycle. A cycle was already
    // reported as a cyclic dependency, so this message is added only if there are no errors.
    if let Some((name, _)) = waiting.first_key_value()
        && !report.has_errors()
        && let Some((_, field)) = definitions.iter().find(|(member, _)| member == name)
    {
        field.error(report, format_args!("volumes_from is nested more than {MAX_CHAIN} levels deep"));
    }
}

/// Parses `SERVICE`, `SERVICE:ro` or `SERVICE:rw`.
fn parse_source(entry: &Field<'_>, report: &mut Report) -> Option<VolumesFrom> {
    let text = entry.parse_text(report)?;
    if text.starts_with(CONTAINER_PREFIX) {
        let hint = "name a service of this file, or mount the same named volume in both";
        return entry.reject_with_hint(report, "containers cannot be referenced by name", hint);
    }
    let (service, mode) = text.split_once(':').unwrap_or((&text, "rw"));
    if !matches!(mode, "ro" | "rw") {
        entry.error(report, format_args!("expected ro or rw after the service name, found {mode:?}"));
    }
    let hint = "list the paths of the image's VOLUME under volumes of that service, if both need them";
    entry.warn(report, "passes on only the mounts that the file declares", hint);
    Some(VolumesFrom { service: service.to_owned(), read_only: mode == "ro" })
}

/// Returns the cost of copying the mounts of `source`, and of comparing them with those of the service
/// `name`.
fn calculate_cost(services: &IndexMap<String, Service>, name: &str, source: &VolumesFrom) -> usize {
    let list_mounts = |name: &str| services.get(name).map(|service| &service.volumes[..]).unwrap_or_default();
    let weigh = |mount: &Mount| {
        let origin = match &mount.kind {
            MountKind::Bind { source, .. } => source.len(),
            MountKind::Volume { subpath, .. } => MAX_NAME_LENGTH + subpath.as_ref().map_or(0, String::len),
            MountKind::Tmpfs { .. } => 0,
        };
        2 + (origin + mount.target.len()) / 32
    };
    list_mounts(&source.service).iter().map(weigh).sum::<usize>() + list_mounts(name).len() / 16
}

/// Adds the mounts of the service in `source` to the service `name`, except for targets that it already uses.
fn inherit_mounts(
    services: &mut IndexMap<String, Service>,
    volumes: &mut IndexMap<String, Volume>,
    name: &str,
    source: &VolumesFrom,
    project: &str,
) {
    // A missing service was already reported, unless it is optional or has a `provider`.
    let Some(from) = services.get_mut(&source.service) else { return };
    // Both services must mount the same volume, so each anonymous volume of the source gets a name first.
    for mount in &mut from.volumes {
        if let MountKind::Volume { source: anonymous @ None, .. } = &mut mount.kind {
            *anonymous = Some(declare_shared_volume(volumes, &from.name, &mount.target, project));
        }
    }
    let mounts: Vec<Mount> = from.volumes.clone();
    let Some(service) = services.get_mut(name) else { return };
    let mut targets: BTreeSet<String> = service.volumes.iter().map(|own| own.target.clone()).collect();
    for mount in mounts {
        if targets.insert(mount.target.clone()) {
            service.volumes.push(Mount { read_only: mount.read_only || source.read_only, ..mount });
        }
    }
}

/// Declares a volume for the mount at `target` of a service, and returns its key. For `/var/data` of `db`,
/// the key is `db-var-data`. If that key is taken or too long, it is `shared-NUMBER`.
fn declare_shared_volume(
    volumes: &mut IndexMap<String, Volume>,
    service: &str,
    target: &str,
    project: &str,
) -> String {
    let directory: String = target.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let mut key = format!("{service}{directory}");
    // The length limit applies to the name in the cluster, `PROJECT_KEY`. `>=` accounts for the underscore.
    if volumes.contains_key(&key) || project.len() + key.len() >= MAX_NAME_LENGTH {
        key = (volumes.len()..)
            .map(|number| format!("shared-{number}"))
            .find(|key| !volumes.contains_key(key))
            .unwrap_or(key);
    }
    volumes.insert(key.clone(), Volume::named(format!("{project}_{key}")));
    key
}
