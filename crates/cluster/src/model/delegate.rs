//! Users in whose name the cluster acts later. (Since feature level 6.)

use super::{HolderRole, is_default};
use crate::{access::Rights, state::State};
use serde::{Deserialize, Serialize};

/// User or admin in whose name the cluster acts, with the rights that this user has at that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegate {
    /// Name for people.
    pub name: String,
    /// Id of the account; `None` for an admin's certificate.
    pub account: Option<String>,
    /// Id of the admin's certificate; empty for an account.
    #[serde(default, skip_serializing_if = "is_default")]
    pub admin: String,
}

impl Delegate {
    /// Returns the current roles. There are none after the account was removed, or the certificate revoked.
    #[must_use]
    pub fn find_rights(&self, state: &State) -> Rights {
        if self.account.is_none() && state.is_revoked(HolderRole::Admin, &self.admin) {
            return Rights::default();
        }
        Rights::of_owner(state, self.account.as_deref())
    }
}
