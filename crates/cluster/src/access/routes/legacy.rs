//! Keeps non-admin users from getting routes without permits in a cluster below feature level 6.
//!
//! `limit_routes` marks the spec of a user's service, and only the routes of marked specs need permits.

use super::has_limited_routes;
use crate::{access::Refusal, model::ServiceSpec, state::read_declarations};

/// Rejects specs that have routes, but lack the mark of `limit_routes`, so that their routes would need no
/// permits. A user can get such a spec below feature level 6, by a rollback to a template that an admin has
/// written.
pub(super) fn check_rollback(specs: &[(&str, &ServiceSpec)]) -> Result<(), Refusal> {
    for (name, spec) in specs {
        if !has_limited_routes(spec) && read_declarations(name, spec, /* reads_traefik */ true).is_some() {
            return Err(Refusal(format!(
                "this version of {name} has labels for routes, so only an admin can return to it; apply its file instead"
            )));
        }
    }
    Ok(())
}
