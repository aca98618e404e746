//! Checks privileges against the permits that admins have given to stacks.

use super::{Action, Privilege, Refusal, Rights};
use crate::state::State;
use wharf_model::Permit;
use wharf_units::text::quote_word;

/// Returns whether an admin has allowed a privilege for a stack.
pub fn is_permitted(state: &State, stack: &str, privilege: &Privilege) -> bool {
    state.permits().any(|permit| permit.stacks.matches(stack) && is_allowed(permit, privilege))
}

/// Returns whether a privilege is allowed for any stack in which the caller may take an action. This is for
/// what belongs to no single stack, such as a build.
#[must_use]
pub fn is_permitted_for(state: &State, rights: &Rights, action: Action, privilege: &Privilege) -> bool {
    let applies =
        |permit: &Permit| rights.list_patterns(action).any(|pattern| pattern.overlaps(&permit.stacks));
    rights.is_admin() || state.permits().any(|permit| applies(permit) && is_allowed(permit, privilege))
}

/// Checks that a non-admin user may use a privilege in a stack. `purpose` names what needs the privilege,
/// such as `service shop/web`, and begins the error message.
///
/// # Errors
/// When no permit allows it.
pub fn check_privilege(
    state: &State,
    stack: &str,
    purpose: &str,
    privilege: &Privilege,
) -> Result<(), Refusal> {
    check_privileges(state, stack, purpose, std::slice::from_ref(privilege))
}

/// Checks several privileges. The error names all that are missing, so that an admin is asked only once.
pub(super) fn check_privileges(
    state: &State,
    stack: &str,
    purpose: &str,
    privileges: &[Privilege],
) -> Result<(), Refusal> {
    /// Largest number of privileges in an error.
    const MAX_NAMED: usize = 20;
    let missing = privileges.iter().filter(|privilege| !is_permitted(state, stack, privilege));
    let mut missing: Vec<String> =
        missing.take(MAX_NAMED).map(|privilege| quote_word(&privilege.to_string())).collect();
    missing.dedup();
    if missing.is_empty() {
        return Ok(());
    }
    let cause = format!("{purpose} needs {}, which stack {stack} may not use", missing.join(", "));
    Err(Refusal::ask_for_permits(PermitRequest { cause, stack: stack.to_owned(), permits: missing }))
}

/// Permits that a user must ask an admin for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PermitRequest {
    /// What needs the permits, for the user.
    pub(super) cause: String,
    /// Stack that lacks them.
    pub(super) stack: String,
    /// The permits, each quoted for a shell.
    pub(super) permits: Vec<String>,
}

impl std::fmt::Display for PermitRequest {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let PermitRequest { cause, stack, permits } = self;
        write!(
            formatter,
            "{cause}; an admin can allow it: wharf permit add {} {}",
            quote_word(stack),
            permits.join(" ")
        )
    }
}

fn is_allowed(permit: &Permit, privilege: &Privilege) -> bool {
    permit.allowed.iter().any(|entry| privilege.is_allowed_by(entry))
}
