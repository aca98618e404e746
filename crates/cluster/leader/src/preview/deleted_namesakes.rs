//! Warns of a new volume whose deleted namesake can still come back.

use wharf_model::{StackSpec, Volume};
use wharf_replicated::{access::Rights, state::State};
use wharf_units::CommandLine;

/// Returns a warning for each volume that `spec` creates while the caller can bring back one of its name.
#[must_use]
pub fn describe_deleted_namesakes(
    state: &State,
    rights: &Rights,
    account: Option<&str>,
    spec: &StackSpec,
) -> Vec<String> {
    let is_created = |volume: &Volume| {
        let is_of_new_service = volume.image_mount.as_deref().is_some_and(|mount| {
            *mount.service.stack == *spec.name
                && spec.services.contains_key(&*mount.service.service)
                && state.service_named(&mount.service).is_none()
        });
        state.volume(&volume.name).is_none()
            && (spec.volumes.contains_key(&*volume.name) || is_of_new_service)
    };
    let records = Vec::from_iter(
        state.list_reachable_deleted_volumes(rights, account).filter(|record| is_created(&record.volume)),
    );
    let mut warnings = Vec::new();
    for record in &records {
        let name = &record.volume.name;
        let is_unique = records.iter().filter(|other| other.volume.name == *name).count() == 1;
        let word = if is_unique { name.to_string() } else { record.format_id() };
        let command = CommandLine::wharf(["volume", "undelete", word.as_str()]);
        warnings.push(format!(
            "volume {name} starts empty, although a deleted volume of that name can still come back; to get \
                 its data, first run: {command}"
        ));
    }
    warnings
}
