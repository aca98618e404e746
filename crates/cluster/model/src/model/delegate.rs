//! A user on whose behalf the cluster acts without a request, for example when it deploys a Git source.

use super::{Principal, is_default};
use serde::{Deserialize, Serialize};

/// User or admin on whose behalf the cluster acts. Each action is checked against the rights that this user
/// has at the time of the action.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegate {
    /// Name for people.
    pub name: String,
    /// Account, or an admin with the certificate `admin`.
    pub account: Principal,
    /// Id of the admin's certificate; empty for an account.
    #[serde(default, skip_serializing_if = "is_default")]
    pub admin: String,
}
