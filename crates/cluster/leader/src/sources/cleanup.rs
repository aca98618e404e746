//! Decides when the volumes and images of a former preview are deleted. A preview is the stack of a branch of
//! a *source*, a Git repository from which the cluster deploys. The stack is removed with its branch, and its
//! data stays for the time in the source's setting `keep_preview_data`.

use std::sync::Arc;
use wharf_model::{
    FormerPreview, Source,
    ids::{Millis, Timestamp},
};
use wharf_replicated::{
    access::{Action, Rights},
    command::{Command, SourceChange},
    handlers::derive_events,
    state::{Cleanup, State, find_cleanup},
};

/// Time for which a new source keeps the data of a former preview.
pub const DEFAULT_KEEP_TIME: Millis = Millis::from_days(7);

/// Returns the cleanups that are due for the former previews of a source. Volumes stay while the source's
/// author lacks the permission to delete them, or while their removal would be rejected, for example because
/// a service uses one.
#[must_use]
pub fn plan_cleanups(state: &State, source: &Source, now: Timestamp) -> Vec<SourceChange> {
    let is_due = |stack: &&Arc<str>| match find_cleanup(state, source, stack, now) {
        Some(Cleanup::Expire(volumes)) => {
            // This is a dry run of the command.
            let is_removable = |name: &Arc<str>| {
                derive_events(state, &Command::RemoveVolume { name: name.to_string(), force: false }).is_ok()
            };
            Rights::of_source(state, source, stack).allows(Action::Deploy, stack)
                && volumes.iter().all(is_removable)
        }
        Some(Cleanup::Forget) => true,
        None => false,
    };
    let due = source.former_previews.keys().filter(is_due);
    due.map(|stack| SourceChange::CleanUp { name: source.name.to_string(), stack: stack.to_string() })
        .collect()
}

/// Returns the source and the name of each preview whose images registries should delete.
pub fn list_expired_previews(state: &State) -> impl Iterator<Item = (&str, &str)> {
    state.sources().flat_map(|source| {
        let former = source.former_previews.iter();
        let expired = former.filter(|(_, former)| matches!(former, FormerPreview::Expired(_)));
        expired.map(|(stack, _)| (&*source.name, &**stack))
    })
}
