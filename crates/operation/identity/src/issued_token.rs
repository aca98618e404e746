//! Checks the secret that a machine sends when it joins the cluster against the join tokens that the cluster
//! has issued. Controllers use this module. The token that a user copies is a [`crate::JoinToken`].

use std::time::SystemTime;

use tonic::Status;
use wharf_units::format_utc;

use crate::role::Role;
use crate::token::TokenSecret;

/// Secret of an issued join token.
#[derive(Debug, Clone)]
pub struct IssuedToken {
    /// Role that the token is for.
    pub role: Role,
    /// Random part of the token, which a join request must contain.
    pub secret: TokenSecret,
    /// Time of expiry, or `None` if the token does not expire. A token that was replaced by a rotation is
    /// kept with an expiry time, so that its users get the error "expired" instead of "unknown".
    pub expires: Option<SystemTime>,
}

/// Checks the secret of a join request against all issued tokens.
pub fn check_token(
    secret: &str,
    role: Role,
    issued: &[IssuedToken],
    now: SystemTime,
) -> Result<(), TokenRejection> {
    let secret: TokenSecret = secret.parse().map_err(|_| TokenRejection::Malformed)?;
    // All secrets are compared, so that the duration does not reveal which one matched.
    let matching = issued.iter().filter(|token| token.secret.matches(&secret)).collect::<Vec<_>>();
    let token = matching.first().ok_or(TokenRejection::Unknown { role })?;
    if token.role != role {
        return Err(TokenRejection::WrongRole { role, token: token.role });
    }
    match token.expires {
        Some(since) if now >= since => Err(TokenRejection::Expired { role, since: format_utc(since) }),
        _ => Ok(()),
    }
}

/// Reason why a join token is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenRejection {
    /// The text is not a secret.
    #[error("the join token's secret is malformed")]
    Malformed,
    /// The secret is unknown or was deleted.
    #[error(
        "the join token is not valid or was rotated; `wharf token show --role {role}` prints the current one"
    )]
    Unknown {
        /// Requested role.
        role: Role,
    },
    /// The token is for another role.
    #[error(
        "the join token is for {}, not for {}; `wharf token show --role {role}` prints the right one",
        .token.with_article(), .role.with_article()
    )]
    WrongRole {
        /// Requested role.
        role: Role,
        /// Role that the token is for.
        token: Role,
    },
    /// The token has expired.
    #[error(
        "the join token expired or was rotated at {since}; `wharf token show --role {role}` prints the current one"
    )]
    Expired {
        /// Requested role.
        role: Role,
        /// Time of expiry.
        since: String,
    },
}

impl From<TokenRejection> for Status {
    fn from(rejection: TokenRejection) -> Self {
        let message = rejection.to_string();
        match rejection {
            TokenRejection::Malformed => Self::invalid_argument(message),
            TokenRejection::WrongRole { .. } => Self::permission_denied(message),
            TokenRejection::Unknown { .. } | TokenRejection::Expired { .. } => Self::unauthenticated(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_current_secret_of_the_role_is_accepted() {
        let now = SystemTime::now();
        let make = |role, expires| IssuedToken { role, secret: TokenSecret::generate().unwrap(), expires };
        let issued = [
            make(Role::Agent, None),
            make(Role::Controller, None),
            make(Role::Agent, Some(now)),
            make(Role::Agent, Some(now + Duration::from_secs(1))),
        ];
        let check = |index: usize, role| check_token(&issued[index].secret.reveal(), role, &issued, now);
        assert_eq!(check(0, Role::Agent), Ok(()));
        assert_eq!(check(1, Role::Controller), Ok(()));
        // A rotated token stays valid until it expires.
        assert_eq!(check(3, Role::Agent), Ok(()));
        assert!(matches!(check(2, Role::Agent), Err(TokenRejection::Expired { .. })));
        assert_eq!(
            check(1, Role::Agent).unwrap_err().to_string(),
            "the join token is for a controller, not for an agent; `wharf token show --role agent` prints \
             the right one"
        );
        let other = TokenSecret::generate().unwrap().reveal();
        assert!(matches!(
            check_token(&other, Role::Agent, &issued, now),
            Err(TokenRejection::Unknown { .. })
        ));
        assert_eq!(check_token(&other[1..], Role::Agent, &issued, now), Err(TokenRejection::Malformed));
    }
}
