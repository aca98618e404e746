//! Reads the responses of clusters at older feature levels.

use wharf_cluster::model::Activity;

use crate::v1::Service;

/// Derives the activity of a service from its numbers of tasks, because controllers below feature level 7 do
/// not send it.
pub(crate) fn derive_activity(service: &Service) -> Activity {
    let policy = service.spec.as_ref().and_then(|spec| spec.scale);
    // A service sleeps when autoscaling has scaled it to zero, and wakes when it is scaled up again.
    let can_sleep = policy.is_some_and(|policy| policy.min == 0 && !policy.suspended);
    match service.desired {
        _ if service.removing => Activity::Stopped,
        0 if can_sleep => Activity::Asleep,
        0 if service.mode == "replicated" => Activity::Stopped,
        _ if can_sleep && service.running == 0 => Activity::Waking,
        _ => Activity::Running,
    }
}

/// Recognizes a failed first health check below feature level 9, where only the task's message shows it.
pub(crate) fn has_failed_check_by_old_text(message: &str) -> bool {
    message.contains("not healthy yet: ")
}

/// Recognizes a missing network below feature level 9, where only the task's message shows it. The second
/// text is that of version 0.1.0.
pub(crate) fn lacks_networks_by_old_text(message: &str) -> bool {
    ["cannot connect it to all of its networks", "not in all its networks"]
        .iter()
        .any(|start| message.starts_with(start))
}

/// Returns whether a released agent says that it could not pull the image of a task.
pub(crate) fn failed_pull_by_old_text(message: &str) -> bool {
    message.starts_with("cannot pull image ")
}

/// Recognizes a wait for a dependency below feature level 6, where only the text of the reason shows it.
pub(crate) fn is_wait_by_old_text(reason: &str) -> bool {
    reason.starts_with("waiting for ")
}
