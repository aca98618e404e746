//! Decides whether a stack adopts an existing volume that it declares, such as one of `wharf volume create`.
//!
//! The volume then has the stack's settings, belongs to the stack's users, and is deleted by
//! `wharf down --volumes`. The permissions are checked before: a user must be allowed to change the volume
//! (`access::check_volume`), and no users of another stack may be able to read it (`check_foreign_volumes`).

use crate::state::{Rejection, State};
use wharf_model::{RUN_STACK, Volume, VolumeSpec, find_volume_owner, is_declared, level::Level};

/// Returns whether `stack` adopts a volume that it declares with the settings `wanted`. Fails if a setting
/// would have no effect, because another stack declares the volume.
pub(super) fn decide(
    state: &State,
    volume: &Volume,
    wanted: &VolumeSpec,
    stack: &str,
) -> Result<bool, Rejection> {
    let is_own = volume.stack.as_deref() == Some(stack);
    if state.level() < Level::VOLUME_ADOPTION || is_own || !is_declared(Some(stack)) {
        return Ok(false);
    }
    let name = &*volume.name;
    // An apply below this level has ignored the settings. Neither the same file nor a rollback may now
    // restart tasks, or fail. The plan warns instead.
    if state
        .stack(stack)
        .is_some_and(|known| known.volumes.get(name) == Some(wanted) && volume.created <= known.updated)
    {
        return Ok(false);
    }
    if let Some(setting) = find_missing_setting(&volume.spec, wanted) {
        let Some(owner) = state.find_declaring_stack(volume) else { return Ok(true) };
        return Err(Rejection::Precondition(format!(
            "{setting} of volume {name} would have no effect, because the volume belongs to stack {}: set it \
             there, and declare the volume with external: true here",
            owner.name
        )));
    }
    let owner = find_volume_owner(volume);
    let is_free = !is_declared(volume.stack.as_deref()) && (owner == RUN_STACK || owner == stack);
    let has_name_of_stack = name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'));
    // Applying an unchanged file changes nothing.
    let is_newly_declared = state.stack(stack).is_none_or(|known| !known.volumes.contains_key(name));
    let drops_setting = find_missing_setting(wanted, &volume.spec).is_some();
    Ok(is_free && has_name_of_stack && is_newly_declared && !drops_setting)
}

/// Returns the key of a setting that `wanted` has, and that differs in `present`.
fn find_missing_setting(present: &VolumeSpec, wanted: &VolumeSpec) -> Option<&'static str> {
    if wanted.standby.is_some() && wanted.standby != present.standby {
        return Some("x-wharf-standby");
    }
    (wanted.size_limit().is_some() && wanted.size_limit() != present.size_limit()).then_some("the size")
}
