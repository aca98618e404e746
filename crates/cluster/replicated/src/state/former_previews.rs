//! Decides when the data of former branch previews is deleted.
//!
//! A *preview* is a stack that a *source*, a Git repository, deploys for a branch. After the stack was
//! removed, the source records it as a *former preview*, which passes through these steps:
//! 1. `Kept`: its volumes stay for the source's `keep_preview_data` (for ever if that is not set).
//! 2. `Expired`: its volumes are deleted. The record stays for 30 days, so that registries learn of the
//!    expiry.
//! 3. The record is forgotten.

use super::State;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wharf_model::{FormerPreview, Source, find_preview_label, ids::Timestamp};

/// Time for which the record of an expired preview stays. Image registries ask for these records at each
/// garbage collection, and delete the preview's images.
const ANNOUNCEMENT_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// Next step for a former preview.
pub enum Cleanup {
    /// Delete the record of the preview, but no data.
    Forget,
    /// Mark the preview as expired, and delete these volumes.
    Expire(Vec<Arc<str>>),
}

/// Returns the step that is due for a former preview.
pub fn find_cleanup(state: &State, source: &Source, stack: &str, now: Timestamp) -> Option<Cleanup> {
    let preview = *source.former_previews.get(stack)?;
    // Somebody has created a stack of this name, which owns the data now.
    if state.stack(stack).is_some() || state.source(stack).is_some() {
        return Some(Cleanup::Forget);
    }
    match preview {
        FormerPreview::Expired(time) => (time.plus(ANNOUNCEMENT_TIME) <= now).then_some(Cleanup::Forget),
        FormerPreview::Kept(removed) => {
            let keep_time = source.keep_preview_data?;
            if now < removed.plus(keep_time) {
                return None;
            }
            let volumes = list_volumes(state, source).filter(|(owner, _)| ***owner == *stack);
            Some(Cleanup::Expire(volumes.map(|(_, name)| name.clone()).collect()))
        }
    }
}

/// Returns the stack and the name of each volume that a preview of the source can have created: its stack has
/// the name of such a preview. Volumes that are older than the source may be somebody else's, and are left
/// out.
fn list_volumes<'a>(
    state: &'a State,
    source: &'a Source,
) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<str>)> {
    let recent = state.volumes().filter(|volume| volume.created >= source.created);
    let owned = recent.filter_map(|volume| Some((volume.stack.as_ref()?, &volume.name)));
    owned.filter(|(stack, _)| find_preview_label(&source.name, stack).is_some())
}

/// Returns the former previews that are only known by their volumes, because they were removed below feature
/// level 7.
pub(crate) fn list_unrecorded_previews(state: &State, source: &Source) -> BTreeSet<Arc<str>> {
    let stacks = list_volumes(state, source).map(|(stack, _)| stack);
    let gone = stacks.filter(|stack| state.stack(stack).is_none() && state.find_source_of(stack).is_none());
    gone.filter(|stack| !source.former_previews.contains_key(*stack)).cloned().collect()
}
