//! Names of anonymous volumes. As in Compose, each one belongs to a slot and is kept across restarts and
//! updates.

use super::compose;
use wharf_model::format_slot_volume_name;

/// Returns the name of the anonymous volume that a service has at `target`, such as
/// `shop_db_var_lib-{{.Task.Slot}}` for `/var/lib`. The cluster expands the placeholder for the slot.
///
/// Returns `None` for a job. Each of its tasks starts with an empty volume without a name, which is deleted
/// with the task.
pub(super) fn volume_name(
    project: &compose::Project,
    service: &compose::Service,
    target: &str,
) -> Option<String> {
    let is_kept =
        matches!(service.deploy.mode, compose::DeployMode::Replicated | compose::DeployMode::Global);
    is_kept.then(|| format_slot_volume_name(&project.name, &service.name, target, "{{.Task.Slot}}"))
}
