//! Roles of a caller, from its account and its groups.

use super::Action;
use super::permits::PermitRequest;
use crate::state::State;
use std::{fmt, sync::Arc};
use thiserror::Error;
use wharf_model::{AccessKind, AccessRole, AccessValue, Account, AccountKind, Grant, StackPattern};

/// Reason why a caller may not do something, with the next step. It is a sentence to the caller.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Refusal(pub String, Option<Box<PermitRequest>>);

impl Refusal {
    /// Returns a refusal with this sentence.
    #[must_use]
    pub fn new(reason: String) -> Self {
        Refusal(reason, None)
    }

    /// Returns a refusal that ends with the command that gives the missing permits.
    pub(super) fn ask_for_permits(request: PermitRequest) -> Self {
        Refusal(request.to_string(), Some(Box::new(request)))
    }

    /// Returns the permits for which the refusal asks.
    pub(super) fn permit_request(&self) -> Option<&PermitRequest> {
        self.1.as_deref()
    }

    /// Puts `context` in front of the reason.
    pub(super) fn add_context(self, context: &str) -> Self {
        match self.1 {
            Some(request) => Refusal::ask_for_permits(PermitRequest {
                cause: format!("{context}: {}", request.cause),
                ..*request
            }),
            None => Refusal::new(format!("{context}: {}", self.0)),
        }
    }
}

/// Roles of a caller. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rights {
    is_admin: bool,
    /// Roles in stacks. `None` if there are none, as for an admin, so that an admin's requests allocate no
    /// memory for this.
    grants: Option<Arc<[Grant]>>,
    /// Rights before `limit_to` has reduced them, as it does for a container whose label gives it a lower
    /// role than its creator has. Only `allows_password_labels` reads them.
    unreduced: Option<Arc<Rights>>,
}

impl Rights {
    /// Rights of an admin.
    pub const ADMIN: Rights = Rights { is_admin: true, grants: None, unreduced: None };

    /// Returns the roles of an account and of its groups.
    #[must_use]
    pub fn of_account(state: &State, account: &Account) -> Self {
        let groups = account.groups.iter().filter_map(|name| {
            match &state.access_record(AccessKind::Group, name)?.value {
                AccessValue::Group(group) => Some(&group.grants),
                _ => None,
            }
        });
        account.grants.iter().chain(groups.flatten()).cloned().collect()
    }

    /// Returns the current roles of the owner of something that acts later without a request, such as
    /// deployments from Git.
    ///
    /// A removed or expired account has no roles. The account of a login is the exception: its roles outlast
    /// its expiry, because people log in only when they need to.
    #[must_use]
    pub fn of_owner(state: &State, owner: &wharf_model::Principal) -> Self {
        let Some(id) = owner.find_account() else { return Rights::ADMIN };
        let is_valid = |account: &Account| {
            account.kind == AccountKind::Login || account.expires.is_none_or(|end| end > state.now())
        };
        let found = state.account(id).filter(|(_, account)| is_valid(account));
        found.map(|(_, account)| Rights::of_account(state, account)).unwrap_or_default()
    }

    /// Returns whether the caller may do everything.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.is_admin
    }

    /// Returns the roles in stacks. An admin has none.
    #[must_use]
    pub fn grants(&self) -> &[Grant] {
        self.grants.as_deref().unwrap_or_default()
    }

    /// Returns the patterns of the stacks in which the caller may take an action. The list is empty for an
    /// admin.
    pub fn list_patterns(&self, action: Action) -> impl Iterator<Item = &StackPattern> {
        self.grants().iter().filter(move |grant| grant.role >= action.role()).map(|grant| &grant.stacks)
    }

    /// Returns whether the caller may take an action in a stack.
    #[must_use]
    pub fn allows(&self, action: Action, stack: &str) -> bool {
        self.is_admin || self.list_patterns(action).any(|pattern| pattern.matches(stack))
    }

    /// Checks that the caller may take an action in a stack.
    ///
    /// # Errors
    /// When no role allows it.
    pub fn check(&self, action: Action, stack: &str) -> Result<(), Refusal> {
        if self.allows(action, stack) {
            return Ok(());
        }
        let text = action.description();
        let role = action.role();
        Err(self.refuse(&format!("you may not {text} in stack {stack}: that needs the role {role}:{stack}")))
    }

    /// Works as [`Rights::check`], for the stack of an object that the caller has named. The refusal does not
    /// reveal a stack that the caller may not read.
    ///
    /// # Errors
    /// When no role allows it.
    pub fn check_owner(&self, action: Action, owner: &str) -> Result<(), Refusal> {
        if self.allows(Action::Read, owner) {
            return self.check(action, owner);
        }
        let (text, role) = (action.description(), action.role());
        Err(self.refuse(&format!("you may not {text} in another stack: that needs the role {role} there")))
    }

    /// Checks that the caller may create objects in a stack. Compose names a stack after its directory, so
    /// the refusal suggests a name that the caller may use.
    ///
    /// # Errors
    /// When no role allows it.
    pub fn check_creation(&self, stack: &str) -> Result<(), Refusal> {
        self.check(Action::Deploy, stack).map_err(|reason| {
            let patterns = || self.list_patterns(Action::Deploy).map(ToString::to_string);
            match patterns().find_map(|pattern| Some(pattern.strip_suffix('*')?.to_owned())) {
                Some(prefix) => Refusal::new(format!(
                    "{reason}; for a stack of your own, choose a name such as: -p {prefix}{stack}"
                )),
                None => reason,
            }
        })
    }

    /// Checks that the caller may take an action in at least one stack. This is for objects that all stacks
    /// share.
    ///
    /// # Errors
    /// When no role allows it.
    pub fn check_anywhere(&self, action: Action) -> Result<(), Refusal> {
        if self.is_admin || self.list_patterns(action).next().is_some() {
            return Ok(());
        }
        let place = if action == Action::Manage { "" } else { " in a stack" };
        Err(self.refuse(&format!(
            "you may not {}: that needs the role {}{place}",
            action.description(),
            action.role()
        )))
    }

    fn refuse(&self, reason: &str) -> Refusal {
        Refusal::new(format!("{reason}, and you have {self}; an admin can change your roles"))
    }

    /// Returns whether these rights allow everything that `other` allows.
    #[must_use]
    pub fn includes(&self, other: &Rights) -> bool {
        let has = |wanted: &Grant| {
            self.grants().iter().any(|own| own.role >= wanted.role && own.stacks.includes(&wanted.stacks))
        };
        self.is_admin || (!other.is_admin && other.grants().iter().all(has))
    }

    /// Returns these rights with every role lowered to at most `highest`. An admin gets `highest` in all
    /// stacks.
    #[must_use]
    pub fn limit_to(&self, highest: AccessRole) -> Rights {
        let everywhere =
            self.is_admin.then(|| Grant { role: AccessRole::Admin, stacks: StackPattern::all() });
        let grants = self.grants().iter().cloned().chain(everywhere);
        let reduced: Rights = grants.map(|grant| Grant { role: grant.role.min(highest), ..grant }).collect();
        Rights { unreduced: (reduced != *self).then(|| Arc::new(self.clone())), ..reduced }
    }

    /// Returns rights for this stack only, with the highest role that the caller has there. An admin gets the
    /// role `deploy`.
    #[must_use]
    pub fn confine_to(&self, stack: &str) -> Rights {
        let roles = self.grants().iter().filter(|grant| grant.stacks.matches(stack)).map(|grant| grant.role);
        let highest = if self.is_admin { Some(AccessRole::Deploy) } else { roles.max() };
        match (highest, stack.parse()) {
            (Some(role), Ok(stacks)) => Rights::from_iter([Grant { role, stacks }]),
            _ => Rights::default(),
        }
    }

    /// Returns whether the caller may read the values of all labels of a stack, also hashes of passwords.
    ///
    /// A Traefik container needs these values, although its role is usually limited to `view`. So the rights
    /// before `limit_to` decide: a container may read them if its creator may.
    #[must_use]
    pub fn allows_password_labels(&self, stack: &str) -> bool {
        self.unreduced.as_deref().unwrap_or(self).allows(Action::ReadValues, stack)
    }
}

impl FromIterator<Grant> for Rights {
    fn from_iter<T: IntoIterator<Item = Grant>>(grants: T) -> Self {
        let mut distinct: Vec<Grant> = Vec::new();
        for grant in grants {
            if grant.role == AccessRole::Admin {
                return Rights::ADMIN;
            }
            if !distinct.contains(&grant) {
                distinct.push(grant);
            }
        }
        Rights { is_admin: false, grants: (!distinct.is_empty()).then(|| distinct.into()), unreduced: None }
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.grants() {
            [] => f.write_str(if self.is_admin { "admin" } else { "no role" }),
            grants => f.write_str(&grants.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        }
    }
}
