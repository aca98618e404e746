//! Access rules of the registry: who may pull, push, delete and manage accounts.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wharf_identity::{Identity, Role};
use wharf_proto::v1::RegistryRights;

use super::accounts::AccountName;
use super::members::PushRights;
use super::scope::Scope;
use crate::pattern::Pattern;

/// Name that stands for all repositories, for example in the catalog. Only patterns like `*` match it.
pub(crate) const ALL_REPOSITORIES: &str = "*";

/// Access of clients without an identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnonymousAccess {
    /// No access.
    #[default]
    None,
    /// Pull from all repositories.
    Pull,
    /// Pull, push and delete in all repositories, for trials and tests.
    Everything,
}

/// Action in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Pull,
    Push,
    /// Delete a tag. The image remains if other tags refer to it.
    DeleteTag,
    /// Delete a manifest or blob, and all tags that refer to it.
    Delete,
}

impl Action {
    /// Returns the name in scopes and messages.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Action::Pull => "pull",
            Action::Push => "push",
            // As in the scopes of other registries, there is one name for both.
            Action::DeleteTag | Action::Delete => "delete",
        }
    }
}

/// Permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission<'a> {
    /// Any identity.
    LogIn,
    /// An action in a repository.
    Use(Action, &'a str),
    /// Management of accounts.
    ManageAccounts,
}

impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Permission::LogIn => f.write_str("log in"),
            Permission::Use(action, ALL_REPOSITORIES) => write!(f, "{} all repositories", action.as_str()),
            Permission::Use(action, repository) => write!(f, "{} {repository}", action.as_str()),
            Permission::ManageAccounts => f.write_str("manage accounts"),
        }
    }
}

/// Patterns of the repositories that an account may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grants {
    /// Repositories to pull from.
    pub pull: Vec<Pattern>,
    /// Repositories to push to. This includes pulling, because clients check what a repository already
    /// contains.
    pub push: Vec<Pattern>,
    /// Repositories in which to delete tags, manifests and blobs.
    pub delete: Vec<Pattern>,
}

impl Grants {
    fn allows(&self, action: Action, repository: &str) -> bool {
        let is_in = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.matches(repository));
        match action {
            Action::Pull => is_in(&self.pull) || is_in(&self.push),
            Action::Push => is_in(&self.push),
            Action::DeleteTag | Action::Delete => is_in(&self.delete),
        }
    }
}

/// Sender of a request.
#[derive(Clone, Debug)]
pub(crate) enum Sender {
    /// Client without an identity. `has_token` is set if it has requested a token without a password.
    Anonymous { has_token: bool },
    /// Member of the cluster, identified by its client certificate. `pushes` are the rights of a node.
    Member { identity: Arc<Identity>, pushes: Arc<PushRights> },
    /// Account, identified by its password or by a token. A token is limited to `scopes`.
    Account { name: AccountName, grants: Grants, scopes: Option<Vec<Scope>> },
    /// User of the cluster, whose `rights` come from the controllers. If the request changes a repository,
    /// `checked_repository` names it, and `rights.refusal` is the reason why the user may not change it, or
    /// empty. A token is limited to `scopes`.
    User { rights: Arc<RegistryRights>, checked_repository: Option<String>, scopes: Option<Vec<Scope>> },
}

impl Sender {
    /// Returns the reason why the sender does not have a permission.
    pub(crate) fn explain_denial(&self, needed: Permission<'_>) -> String {
        match self {
            Sender::User { rights, checked_repository: Some(_), .. } if !rights.refusal.is_empty() => {
                rights.refusal.clone()
            }
            _ => format!("{self} may not {needed}"),
        }
    }

    /// Returns whether the sender is a node of the cluster.
    pub(crate) fn is_node(&self) -> bool {
        matches!(self, Sender::Member { identity, .. } if identity.role == Role::Agent)
    }
}

impl fmt::Display for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sender::Anonymous { .. } => f.write_str("anonymous"),
            Sender::Member { identity, .. } => identity.fmt(f),
            Sender::Account { name, .. } => write!(f, "account {name}"),
            Sender::User { rights, .. } => write!(f, "user {}", rights.name),
        }
    }
}

/// Decision on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The request is allowed.
    Allowed,
    /// The client has to log in, or to request a token with another scope.
    Unauthenticated,
    /// The sender does not have the permission.
    Denied,
}

/// Decides whether the sender has a permission. What `anonymous` allows is allowed for everyone. Beyond that:
///
/// * controllers, admins and registries may do everything
/// * nodes may pull everything, and make the changes that the leader has requested
/// * accounts may use the repositories in their grants
/// * users of the cluster may list everything, and make the changes that the controllers allow; for the
///   content of images, the caller also has to ask `Access::find_pull_refusal`
pub(crate) fn decide(anonymous: AnonymousAccess, sender: &Sender, needed: Permission<'_>) -> Decision {
    let is_open = match anonymous {
        AnonymousAccess::None => false,
        AnonymousAccess::Pull => matches!(needed, Permission::Use(Action::Pull, _)),
        // Anonymous clients cannot create accounts, because these would remain after the open access is
        // turned off.
        AnonymousAccess::Everything => needed != Permission::ManageAccounts,
    };
    if is_open {
        return Decision::Allowed;
    }
    match sender {
        // Clients check a new token with a request that only needs a login.
        Sender::Anonymous { has_token: true } if needed == Permission::LogIn => Decision::Allowed,
        Sender::Anonymous { .. } => Decision::Unauthenticated,
        Sender::Member { identity, pushes } => match identity.role {
            Role::Controller | Role::Admin | Role::Registry => Decision::Allowed,
            // The certificate of a user is identified as `Sender::User`, so this does not occur.
            Role::User => Decision::Denied,
            Role::Agent => decide_for_node(pushes, needed),
        },
        Sender::Account { grants, scopes, .. } => match needed {
            Permission::LogIn => Decision::Allowed,
            Permission::ManageAccounts => Decision::Denied,
            Permission::Use(action, repository) => {
                apply_scopes(grants.allows(action, repository), scopes.as_deref(), action, repository)
            }
        },
        Sender::User { rights, checked_repository, scopes } => match needed {
            Permission::LogIn => Decision::Allowed,
            // Scopes only cover repositories, so a token cannot manage accounts, even if it is an admin's.
            Permission::ManageAccounts if rights.is_admin && scopes.is_none() => Decision::Allowed,
            Permission::ManageAccounts => Decision::Denied,
            Permission::Use(action, repository) => {
                let may_change =
                    checked_repository.as_deref() == Some(repository) && rights.refusal.is_empty();
                apply_scopes(action == Action::Pull || may_change, scopes.as_deref(), action, repository)
            }
        },
    }
}

/// Decides on a request with a node's certificate. A node may pull everything, and push the results of the
/// builds and commits that the leader has requested.
fn decide_for_node(pushes: &PushRights, needed: Permission<'_>) -> Decision {
    match needed {
        Permission::LogIn | Permission::Use(Action::Pull, _) => Decision::Allowed,
        Permission::Use(action @ (Action::Push | Action::DeleteTag), repository) => {
            // A refused change gets a challenge instead of a denial, because a user on the node can log in
            // with an account.
            if pushes.allows(action, repository) { Decision::Allowed } else { Decision::Unauthenticated }
        }
        Permission::Use(Action::Delete, _) | Permission::ManageAccounts => Decision::Denied,
    }
}

/// Decides on an action of a sender with the `scopes` of a token, or without a token.
fn apply_scopes(is_granted: bool, scopes: Option<&[Scope]>, action: Action, repository: &str) -> Decision {
    let is_in_scope = scopes.is_none_or(|scopes| scopes.iter().any(|scope| scope.allows(action, repository)));
    match (is_granted, is_in_scope) {
        (true, true) => Decision::Allowed,
        // The sender has the permission, so the client only needs another token.
        (true, false) => Decision::Unauthenticated,
        (false, _) => Decision::Denied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOBODY: Sender = Sender::Anonymous { has_token: false };
    const PULL: Permission<'_> = Permission::Use(Action::Pull, "shop/web");
    const PUSH: Permission<'_> = Permission::Use(Action::Push, "shop/web");
    const DELETE: Permission<'_> = Permission::Use(Action::Delete, "shop/web");
    const LIST: Permission<'_> = Permission::Use(Action::Pull, ALL_REPOSITORIES);

    fn allowed(anonymous: AnonymousAccess, sender: &Sender) -> Vec<Permission<'static>> {
        let all = [Permission::LogIn, PULL, PUSH, DELETE, LIST, Permission::ManageAccounts];
        all.into_iter().filter(|needed| decide(anonymous, sender, *needed) == Decision::Allowed).collect()
    }

    fn account(pull: &str, push: &str, scopes: Option<&str>) -> Sender {
        let patterns = |text: &str| text.split_whitespace().map(|pattern| pattern.parse().unwrap()).collect();
        let grants = Grants { pull: patterns(pull), push: patterns(push), delete: Vec::new() };
        Sender::Account { name: "ci".parse().unwrap(), grants, scopes: scopes.map(Scope::parse_list) }
    }

    #[test]
    fn clients_without_an_identity_have_no_access_by_default() {
        assert!(allowed(AnonymousAccess::None, &NOBODY).is_empty());
        assert_eq!(decide(AnonymousAccess::None, &NOBODY, PULL), Decision::Unauthenticated);
        assert_eq!(allowed(AnonymousAccess::Pull, &NOBODY), [PULL, LIST]);
        let with_token = Sender::Anonymous { has_token: true };
        assert_eq!(allowed(AnonymousAccess::Pull, &with_token), [Permission::LogIn, PULL, LIST]);
        assert_eq!(
            allowed(AnonymousAccess::Everything, &NOBODY),
            [Permission::LogIn, PULL, PUSH, DELETE, LIST]
        );
    }

    #[test]
    fn members_of_the_cluster_have_the_permissions_of_their_role() {
        let member = |role| Sender::Member {
            identity: Arc::new(Identity::new("c1", role, "m1").unwrap()),
            pushes: Arc::default(),
        };
        assert_eq!(allowed(AnonymousAccess::None, &member(Role::Agent)), [Permission::LogIn, PULL, LIST]);
        // A user of the node can log in with an account.
        assert_eq!(decide(AnonymousAccess::None, &member(Role::Agent), PUSH), Decision::Unauthenticated);
        for role in [Role::Admin, Role::Controller, Role::Registry] {
            assert_eq!(allowed(AnonymousAccess::None, &member(role)).len(), 6, "{role}");
        }
    }

    #[test]
    fn accounts_use_the_repositories_that_match_their_patterns() {
        let none = AnonymousAccess::None;
        assert_eq!(allowed(none, &account("*", "", None)), [Permission::LogIn, PULL, LIST]);
        // Pushing includes pulling.
        assert_eq!(allowed(none, &account("", "shop/*", None)), [Permission::LogIn, PULL, PUSH]);
        assert_eq!(allowed(none, &account("other/*", "other/*", None)), [Permission::LogIn]);
        assert_eq!(decide(none, &account("*", "", None), PUSH), Decision::Denied);
        // An account can do at least as much as a client without an identity.
        assert_eq!(allowed(AnonymousAccess::Pull, &account("", "", None)), [Permission::LogIn, PULL, LIST]);
    }

    #[test]
    fn a_token_is_limited_to_its_scopes() {
        let none = AnonymousAccess::None;
        let token = account("*", "*", Some("repository:shop/web:pull"));
        assert_eq!(allowed(none, &token), [Permission::LogIn, PULL]);
        // The account may push, but needs another token.
        assert_eq!(decide(none, &token, PUSH), Decision::Unauthenticated);
        assert_eq!(decide(none, &account("*", "", Some("repository:shop/web:push")), PUSH), Decision::Denied);
        assert_eq!(allowed(none, &account("*", "*", Some(""))), [Permission::LogIn]);
    }
}
