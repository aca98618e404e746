//! Records that decide who may do what: accounts, groups, permits, quotas and identity providers.
//!
//! An account is a user with a certificate, a token, or a *login*: a person or CI job that presents a signed
//! identity token of an external provider.

use super::{AddressRange, Provider, is_default};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// Role in a stack. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AccessRole {
    /// Reads state and logs.
    View,
    /// Also restarts, scales and enters containers.
    Operate,
    /// Does everything in the stack.
    Deploy,
    /// Does everything in the cluster.
    Admin,
}

/// Name of a stack (`shop`), the beginning of names (`team-a-*`), or `*` for all stacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StackPattern(pub(crate) String);

/// Role in some stacks, written as `deploy:shop`. An admin's pattern is `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// Role that is granted.
    pub role: AccessRole,
    /// Stacks in which the role applies.
    pub stacks: StackPattern,
}

/// Kind of a record. Names are unique within a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AccessKind {
    /// Record of an [`Account`].
    Account,
    /// Record of a [`Group`].
    Group,
    /// Record of a [`Permit`].
    Permit,
    /// Record of a [`Quota`].
    Quota,
    /// Record of a [`Provider`].
    Provider,
}

/// Stored record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRecord {
    /// Name of the record, which is unique within its kind.
    pub name: Arc<str>,
    /// Number of the last change. No number is used twice, also not after a removal.
    pub version: u64,
    /// Creation time.
    pub created: Timestamp,
    /// Time of the last change.
    pub updated: Timestamp,
    /// Content of the record.
    pub value: AccessValue,
}

/// Content of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessValue {
    /// Person or program.
    Account(Account),
    /// Roles that several accounts share.
    Group(Group),
    /// Exceptions for some stacks.
    Permit(Permit),
    /// Limits for some stacks.
    Quota(Quota),
    /// Issuer of identity tokens.
    Provider(Provider),
}

impl AccessValue {
    /// Returns the kind of the record.
    #[must_use]
    pub fn kind(&self) -> AccessKind {
        match self {
            AccessValue::Account(_) => AccessKind::Account,
            AccessValue::Group(_) => AccessKind::Group,
            AccessValue::Permit(_) => AccessKind::Permit,
            AccessValue::Quota(_) => AccessKind::Quota,
            AccessValue::Provider(_) => AccessKind::Provider,
        }
    }
}

/// Person or program with roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Random id in the account's certificates. A later account of the same name has another id, so it does
    /// not accept them.
    pub id: Arc<str>,
    /// Way in which the holder proves its identity.
    pub kind: AccountKind,
    /// Own roles.
    pub grants: Vec<Grant>,
    /// Names of the groups whose roles it also has.
    pub groups: BTreeSet<String>,
    /// End of its access; `None` if there is none.
    pub expires: Option<Timestamp>,
    /// Secret that the holder presents to get a certificate:
    ///
    /// * for a user, a one-time code
    /// * for a token, its text
    /// * for a login, the subject that its identity tokens must name
    pub secret: Option<AccountSecret>,
    /// Name of the provider of a login; empty for other kinds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub provider: String,
    /// Addresses of its holder, which `wharf` admits in the firewalls of the controllers. The cluster only
    /// stores them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: Vec<AddressRange>,
}

/// Way in which the holder of an account proves its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountKind {
    /// A certificate that renews itself.
    User,
    /// A secret text.
    Token,
    /// An identity token of a provider. The first login creates the account.
    Login,
}

/// Stored hash of an account's secret. Codes and tokens are random, so their hash needs no salt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountSecret {
    /// SHA-256 of the secret, in hexadecimal digits.
    pub hash: String,
    /// Time after which the secret is refused; `None` if it lasts as long as its account.
    pub expires: Option<Timestamp>,
    /// Time at which the identity token of a person's latest login was issued. Older ones are refused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub issued: Option<Timestamp>,
}

impl fmt::Debug for AccountSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccountSecret").field("expires", &self.expires).finish_non_exhaustive()
    }
}

/// Account that was removed, or that has got a new id because its credentials were reset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedAccount {
    /// Id in its certificates.
    pub id: Arc<str>,
    /// Name of the account.
    pub name: Arc<str>,
    /// Time of the removal.
    pub removed: Timestamp,
    /// For a login, the hash of its subject. Identity tokens that were issued up to the time in `issued` are
    /// refused.
    pub login: Option<AccountSecret>,
}

/// Roles that several accounts share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Roles of the members.
    pub grants: Vec<Grant>,
}

/// Exceptions that an admin has made for some stacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// Stacks to which the exceptions apply.
    pub stacks: StackPattern,
    /// Settings and objects that users of these stacks may use (`wharf_replicated::access::Privilege`).
    pub allowed: BTreeSet<String>,
}

/// Limits for the total usage of a group of stacks. `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// Stacks that share the limits.
    pub stacks: Vec<StackPattern>,
    /// CPUs, in billionths of a CPU.
    pub nano_cpus: Option<u64>,
    /// Memory in bytes.
    pub memory: Option<u64>,
    /// Number of tasks.
    pub tasks: Option<u64>,
    /// Number of published ports.
    pub ports: Option<u64>,
}
