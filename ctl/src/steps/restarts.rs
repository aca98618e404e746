//! Tells which services have ended, and so need a restart.

use wharf_proto::v1::Service;

/// Returns whether nothing of a service runs, and its restart policy allows no further attempt. Jobs never
/// count, because a half-done one may not be safe to repeat.
pub(crate) fn has_failed_for_good(service: &Service) -> bool {
    has_ended(service) && !service.given_up.is_empty()
}

/// Works as [`has_failed_for_good`], but includes services whose programs have succeeded.
pub(crate) fn has_ended(service: &Service) -> bool {
    let ended = service.finished as usize + service.given_up.len();
    !service.is_job() && service.running == 0 && service.desired > 0 && ended >= service.desired as usize
}
