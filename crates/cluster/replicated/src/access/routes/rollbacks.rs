//! Keeps non-admin users from getting HTTP routes without permits by a rollback.
//!
//! The routes of a spec need permits only if the spec is *marked*: it has the label `wharf.route.limited`.
//! `limit_routes` adds that label when a non-admin user writes a spec with routes. A rollback, however,
//! combines the present spec with an older template, so it can bring routes into a spec without the mark.
//!
//! From feature level 6 on, specs and templates record which non-admin user has written them, and the
//! rollback (`restore_template`) adds the mark if either has such an author. Below that level, no author is
//! recorded, so the rollback adds no mark. Neither does it at any level if admins have written both.
//!
//! The check in this file does not depend on the level. `check_routes` calls it for the new specs of
//! non-admin users, and it looks only at the resulting spec.

use super::has_limited_routes;
use crate::{access::Refusal, state::read_declarations};
use wharf_model::ServiceSpec;

/// Rejects specs that have labels for routes but lack the mark, because their routes would need no permits.
/// Each spec comes with its name within the stack.
pub(super) fn check_rollback(specs: &[(&str, &ServiceSpec)]) -> Result<(), Refusal> {
    for (name, spec) in specs {
        if !has_limited_routes(spec) && read_declarations(name, spec, /* reads_traefik */ true).is_some() {
            return Err(Refusal::new(format!(
                "this version of {name} has labels for routes, so only an admin can return to it; apply its file instead"
            )));
        }
    }
    Ok(())
}
