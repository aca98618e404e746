//! Roles of members, and the identity in a certificate: cluster, role and id.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Longest cluster or member id, as limited by X.509 for common names.
const MAX_ID_LENGTH: usize = 64;

/// Role of a certificate's holder in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Controller of the cluster.
    Controller,
    /// Agent of a node.
    Agent,
    /// Image registry.
    Registry,
    /// Holder of a controller's `admin.json`, who has all rights without an account.
    Admin,
    /// Person or program with an account. The id identifies the account, whose roles are in the cluster's
    /// state.
    User,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 5] = [Self::Controller, Self::Agent, Self::Registry, Self::Admin, Self::User];

    /// Returns the role's name in certificates, tokens and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Agent => "agent",
            Self::Registry => "registry",
            Self::Admin => "admin",
            Self::User => "user",
        }
    }

    /// Returns the fixed DNS name in the certificates of all servers with this role. Returns `None` for roles
    /// whose certificates are valid for client authentication only.
    pub fn server_name(self) -> Option<&'static str> {
        match self {
            Self::Controller => Some("controller.wharf.internal"),
            Self::Registry => Some("registry.wharf.internal"),
            Self::Agent | Self::Admin | Self::User => None,
        }
    }

    /// Returns what to do if a certificate of this role has expired.
    pub(crate) fn renewal_advice(self) -> &'static str {
        match self {
            Self::Controller | Self::Agent | Self::Registry => "join again with a token",
            Self::Admin => {
                "add the file admin.json of a controller again (wharf context add, and for docker: wharf context docker)"
            }
            Self::User => "log in again (wharf auth login)",
        }
    }

    /// Returns the role with its article for messages, such as "an agent".
    pub(crate) fn with_article(self) -> &'static str {
        match self {
            Self::Controller => "a controller",
            Self::Agent => "an agent",
            Self::Registry => "a registry",
            Self::Admin => "an admin",
            Self::User => "a user",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| IdentityError::Role { text: text.chars().take(MAX_ID_LENGTH).collect() })
    }
}

/// Identity of a certificate's holder. The X.509 subject stores the cluster as organisation (O), the role as
/// organisational unit (OU), and the id as common name (CN).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Identity {
    /// Cluster id.
    pub cluster: String,
    /// Role of the holder.
    pub role: Role,
    /// Id of the node, controller, registry, admin or account; unique within its role.
    pub id: String,
}

impl Identity {
    /// Returns an identity if its ids are valid in a certificate.
    pub fn new(cluster: &str, role: Role, id: &str) -> Result<Self, IdentityError> {
        let cluster = check_id("cluster", cluster)?;
        let id = check_id(role.as_str(), id)?;
        Ok(Self { cluster, role, id })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.id)
    }
}

/// Returns the id if it consists of 1 to 64 letters, digits, dots, dashes or underscores. `of` names the kind
/// of id in the error, such as `cluster`.
pub(crate) fn check_id(of: &'static str, id: &str) -> Result<String, IdentityError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if id.is_empty() || id.len() > MAX_ID_LENGTH || !id.chars().all(allowed) {
        return Err(IdentityError::Id { of, id: id.chars().take(MAX_ID_LENGTH).collect() });
    }
    Ok(id.to_owned())
}

/// Reason why an identity is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Unknown role.
    #[error("{text:?} is not a role; the roles are controller, agent, registry, admin and user")]
    Role {
        /// Given text, truncated to 64 characters.
        text: String,
    },
    /// Invalid id.
    #[error("{id:?} is not a valid {of} id: use 1 to 64 letters, digits, dots, dashes or underscores")]
    Id {
        /// Kind of the id: `cluster` or a role.
        of: &'static str,
        /// Given id, truncated to 64 characters.
        id: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_names_can_be_parsed() {
        for role in Role::ALL {
            assert_eq!(role.as_str().parse(), Ok(role));
        }
        assert!("Controller".parse::<Role>().is_err());
    }

    #[test]
    fn invalid_ids_are_rejected() {
        assert!(Identity::new("c1", Role::Agent, "node-1.example_a").is_ok());
        for id in ["", "a b", "a/b", "a\0", "ä", &"x".repeat(65)] {
            assert!(Identity::new("c1", Role::Agent, id).is_err(), "{id:?}");
            assert!(Identity::new(id, Role::Agent, "n1").is_err(), "{id:?}");
        }
    }
}
