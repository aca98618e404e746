//! Who has asked for something that the cluster does later, when there is no caller to check
//! (docs/adr/0058-authority-is-a-stored-value.md).

use super::{Grant, is_default};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Writer of a spec, a template or a backup policy. What the cluster later does with them stays within the
/// rights that the writer had. These outlast the account, because deployments outlive the logins that make
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Option<StoredAuthor>", into = "Option<StoredAuthor>")]
pub enum Author {
    /// Value of what was stored below feature level 9 without an author. Those levels record only users, so
    /// such a spec is an admin's. The leader accepts no new spec of a user with this value.
    #[default]
    Unrecorded,
    /// An admin.
    Admin,
    /// A non-admin user with these roles.
    User(Vec<Grant>),
}

impl Author {
    /// Returns whether a spec or a template has the rights of an admin.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        match self {
            Author::Unrecorded | Author::Admin => true,
            Author::User(_) => false,
        }
    }

    /// Lets the user `other` take the place of an admin, for settings that both have contributed to.
    pub fn share_with(&mut self, other: &Author) {
        if self.is_admin() && !other.is_admin() {
            self.clone_from(other);
        }
    }
}

/// Stored form of an author. A reader that ignores `is_admin` finds a user without roles.
#[derive(Serialize, Deserialize)]
struct StoredAuthor {
    grants: Vec<Grant>,
    #[serde(default, skip_serializing_if = "is_default")]
    is_admin: bool,
}

impl From<Option<StoredAuthor>> for Author {
    fn from(stored: Option<StoredAuthor>) -> Self {
        match stored {
            None => Author::Unrecorded,
            Some(StoredAuthor { is_admin: true, .. }) => Author::Admin,
            Some(StoredAuthor { grants, is_admin: false }) => Author::User(grants),
        }
    }
}

impl From<Author> for Option<StoredAuthor> {
    fn from(author: Author) -> Self {
        match author {
            Author::Unrecorded => None,
            Author::Admin => Some(StoredAuthor { grants: Vec::new(), is_admin: true }),
            Author::User(grants) => Some(StoredAuthor { grants, is_admin: false }),
        }
    }
}

/// Holder of the rights with which a source, a notification target, or a container with Docker's socket acts.
/// Unlike those of an [`Author`], they are looked up for each action.
///
/// It is stored as the id of the account, or as nothing. Another form would change the templates of running
/// tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Option<Arc<str>>", into = "Option<Arc<str>>")]
pub enum Principal {
    /// An admin. The checks of a command refuse this value to everybody else.
    #[default]
    Admin,
    /// The account with this id.
    Account(Arc<str>),
}

impl Principal {
    /// Returns the id of the account, unless this is an admin.
    #[must_use]
    pub fn find_account(&self) -> Option<&str> {
        match self {
            Principal::Admin => None,
            Principal::Account(id) => Some(id),
        }
    }
}

impl From<Option<Arc<str>>> for Principal {
    fn from(stored: Option<Arc<str>>) -> Self {
        stored.map_or(Principal::Admin, Principal::Account)
    }
}

impl From<Principal> for Option<Arc<str>> {
    fn from(principal: Principal) -> Self {
        principal.find_account().map(Arc::from)
    }
}
