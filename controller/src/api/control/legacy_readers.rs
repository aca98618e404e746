//! Adapts what clients below feature level 9 read, because they draw their own conclusions from it. They send
//! no level.

use std::collections::BTreeMap;

use wharf_cluster::model::ReleaseOutcome;
use wharf_proto::v1::{GetRequest, Kind, Object, Release, WatchResponse, object};

/// Returns whether a `Get` may be that of `wharf rollout history SERVICE`, which compares templates.
pub(super) fn may_print_history(request: &GetRequest) -> bool {
    request.level == 0 && request.kind() == Kind::Service && request.names.len() == 1 && !request.show_values
}

/// Numbers the values in the history of a service that may be secret, so that a change still shows. The
/// present spec keeps its values, because the client edits it and sends it back.
pub(super) fn hide_history_values(found: &mut Object) {
    let Some(object::Object::Service(service)) = &mut found.object else { return };
    let mut numbers = BTreeMap::new();
    for version in &mut service.history {
        for value in version.list_sensitive_values() {
            let next = numbers.len() + 1;
            let number = *numbers.entry(std::mem::take(value)).or_insert(next);
            *value = format!("(hidden {number})");
        }
    }
}

/// Returns whether a `Watch` is that of a command that waits for the verdict on its release.
pub(super) fn awaits_verdict(request: &GetRequest) -> bool {
    request.level == 0 && request.kind() == Kind::Stack && request.all && request.brief
}

/// Reports each superseded release as undone. Such a client fails for that outcome, unless the release is
/// older than its command. It would take `superseded` for a success.
pub(super) fn fail_superseded_releases(mut response: WatchResponse) -> WatchResponse {
    if let Some(Object { object: Some(object::Object::Stack(stack)) }) = &mut response.object {
        for position in 0..stack.releases.len() {
            if let Some(reason) = explain_replacement(&stack.releases[position..]) {
                let release = &mut stack.releases[position];
                release.outcome = ReleaseOutcome::Undone.to_string();
                release.reason = reason;
            }
        }
    }
    response
}

/// Returns which of `releases` has superseded the first one.
fn explain_replacement(releases: &[Release]) -> Option<String> {
    let (first, later) = releases.split_first()?;
    let (successor, change) = first.find_successor(later, |_| true)?;
    Some(format!("release {} has replaced {} before it was known to work", successor.number, change.name))
}
