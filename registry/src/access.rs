//! Authentication: identifies the sender of a request. The module `rules` then decides what it may do.
//!
//! | sender | proof |
//! |---|---|
//! | member of the cluster (controller, agent, registry, admin) | client certificate |
//! | user of the cluster | client certificate; or as password a cluster token, or a temporary password from [`Access::issue_password`] |
//! | account that exists only in the registry | name and password |
//! | anonymous client | none |
//!
//! As with Docker's registries, a client can exchange its password for a bearer token with limited scopes
//! ([`Access::issue_token`]). The rights of members and users come from the controllers.

mod accounts;
mod members;
mod password;
mod rules;
mod scope;
mod token;
mod users;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use ring::digest::{SHA256, digest};
use wharf_identity::{AccessToken, Dialer, Leaf, Role};
use wharf_proto::v1::RegistryRights;
use wharf_proto::v1::check_user_request::User;

use accounts::Account;
pub(crate) use accounts::RECORD_KIND as ACCOUNT_RECORDS;
pub use accounts::{AccountChange, AccountError, AccountName, Accounts, NewPassword};
use members::Members;
use password::PasswordChecker;
pub use password::PasswordError;
pub(crate) use rules::{ALL_REPOSITORIES, Action, Decision, Permission, Sender, decide};
pub use rules::{AnonymousAccess, Grants};
pub(crate) use scope::Scope;
pub(crate) use token::TOKEN_LIFETIME;
use token::{Claims, ClusterUser, TokenAccount, Tokens};
use users::Users;

use crate::storage::{Storage, StorageError};

/// Reason why a sender cannot be identified.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    /// The password is wrong, or the token is invalid.
    #[error("{0}")]
    Rejected(Cow<'static, str>),
    /// The controllers have not said who the sender is.
    #[error("cannot ask the cluster's controllers about this client: {0}")]
    Unavailable(String),
    /// The accounts cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Prefix of the temporary passwords that holders of certificates get. The rest of such a password is a
/// signed token.
const PASSWORD_PREFIX: &str = "wharf-password-";
/// Longest time for which such a password is valid.
const PASSWORD_LIFETIME: Duration = Duration::from_secs(8 * 60 * 60);

const LOGIN_NEEDED: &str = "this registry needs a login: use a token or a certificate of its cluster, the password that \
                            `wharf registry password` prints, or an account (see wharf registry user --help)";
const REVOKED: &str = "the certificate was revoked: ask an admin for a new one";
const RESET_TOKEN: &str = "the token was reset: log in with its new text";
const EXPIRED_PASSWORD: &str =
    "the password is invalid or has expired: get a new one with `wharf registry password`";
const PASSWORD_NEEDS_CERTIFICATE: &str =
    "only users and admins of the cluster get a password, for their certificate";
const REMOVED_MEMBER: &str = "this machine was removed from the cluster: join again with a token, after `wharf-agent reset` on a node (it asks before it \
     deletes volumes), or after moving the data directory of a controller away";
const MEMBER_NEEDS_LOGIN: &str = "nodes push only what users of the cluster build: log in with an account that may push (see wharf registry user \
     --help); for builds that push a cache or several images, upgrade wharf";
const WRONG_PASSWORD: &str = "the user name or the password is wrong";
const INVALID_TOKEN: &str =
    "the token is invalid, has expired, or belongs to a changed account: log in again";

/// User name and password.
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// Credentials in the `Authorization` header of a request.
enum Authorization<'a> {
    Basic(Credentials),
    Bearer(&'a str),
    Unknown,
}

/// Access control of a registry.
pub(crate) struct Access {
    anonymous: AnonymousAccess,
    members: Members,
    users: Users,
    accounts: Accounts,
    passwords: PasswordChecker,
    tokens: Tokens,
}

impl Access {
    /// `controllers` connects to the cluster that the registry is a member of.
    pub(crate) fn new(
        storage: &Arc<Storage>,
        anonymous: AnonymousAccess,
        controllers: Option<Dialer>,
        data_dir: &std::path::Path,
    ) -> Self {
        Access {
            anonymous,
            // The members are only valid for this identity, so they are deleted with its directory.
            members: Members::new(controllers.clone(), data_dir.join("identity/members.json")),
            users: Users::new(controllers),
            accounts: Accounts::new(Arc::clone(storage)),
            passwords: PasswordChecker::new(),
            tokens: Tokens::new(Arc::clone(storage)),
        }
    }

    /// Returns the access of clients without an identity.
    pub(crate) fn anonymous(&self) -> AnonymousAccess {
        self.anonymous
    }

    pub(crate) fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Identifies the sender of a request. Credentials in its headers take precedence over the identity in
    /// its client certificate, so that a user can check a password from a machine of the cluster.
    ///
    /// `needed` is not enforced here. It only says which rights have to be fetched from the controllers.
    pub(crate) async fn identify(
        &self,
        certificate: Option<&Leaf>,
        headers: &HeaderMap,
        needed: Permission<'_>,
    ) -> Result<Sender, LoginError> {
        let sender = match parse_authorization(headers) {
            None => match certificate {
                Some(certificate) => return self.identify_by_certificate(certificate, needed).await,
                None => return Ok(Sender::Anonymous { has_token: false }),
            },
            Some(Authorization::Basic(credentials)) => self.check_password(&credentials, needed).await,
            Some(Authorization::Bearer(token)) => self.check_token(token, needed).await,
            Some(Authorization::Unknown) => {
                Err(reject("the Authorization header must contain Basic or Bearer credentials"))
            }
        };
        match sender {
            // If everyone is admitted, wrong credentials do not matter. The client may have stored them for
            // another registry that had this address before.
            Err(LoginError::Rejected(_)) if self.anonymous == AnonymousAccess::Everything => {
                Ok(Sender::Anonymous { has_token: false })
            }
            sender => sender,
        }
    }

    /// Returns the holder of a certificate. If the certificate is rejected, but anonymous clients have some
    /// access, the holder is treated as anonymous, and so keeps the access that everyone has.
    async fn identify_by_certificate(
        &self,
        certificate: &Leaf,
        needed: Permission<'_>,
    ) -> Result<Sender, LoginError> {
        match self.check_certificate(certificate, needed).await {
            Err(LoginError::Rejected(_)) if self.anonymous != AnonymousAccess::None => {
                Ok(Sender::Anonymous { has_token: false })
            }
            // A new machine needs no controllers for images that everyone may pull.
            Err(LoginError::Unavailable(_))
                if self.anonymous != AnonymousAccess::None && certificate.identity.role != Role::User =>
            {
                Ok(Sender::Anonymous { has_token: false })
            }
            sender => sender,
        }
    }

    /// Returns the holder of a client certificate, if it still belongs to the cluster.
    async fn check_certificate(
        &self,
        certificate: &Leaf,
        needed: Permission<'_>,
    ) -> Result<Sender, LoginError> {
        let identity = &certificate.identity;
        if identity.role == Role::User {
            return self.check_user(&describe_holder(certificate), needed, /* scopes */ None).await;
        }
        // `find` returns `None` for a member that no longer belongs to the cluster.
        let reason = if identity.role == Role::Admin { REVOKED } else { REMOVED_MEMBER };
        let pushes = self
            .members
            .find(identity.role, &identity.id, find_change(needed))
            .await?
            .ok_or(reject(reason))?;
        Ok(Sender::Member { identity: Arc::new(identity.clone()), pushes })
    }

    /// Returns a user of the cluster with the rights that the user has now. `scopes` are the scopes of a
    /// token.
    async fn check_user(
        &self,
        user: &ClusterUser,
        needed: Permission<'_>,
        scopes: Option<Vec<Scope>>,
    ) -> Result<Sender, LoginError> {
        // The controllers are asked about the one repository that the request would change.
        let checked_repository = find_change(needed).map(|(_, repository)| repository.to_owned());
        // The holder of an admin's certificate has no account to ask about. It has all rights, unless the
        // certificate was revoked.
        let rights = if user.has_admin_certificate {
            self.members.find(Role::Admin, &user.id, /* wanted */ None).await?.ok_or(reject(REVOKED))?;
            Arc::new(RegistryRights { name: user.id.clone(), is_admin: true, ..RegistryRights::default() })
        } else {
            self.users
                .check(User::Account(user.id.clone()), checked_repository.as_deref().unwrap_or_default())
                .await?
        };
        // Only the accounts of tokens have a mark.
        if !user.token_mark.is_empty()
            && !rights.token_mark.is_empty()
            && user.token_mark != rights.token_mark
        {
            return Err(reject(RESET_TOKEN));
        }
        Ok(Sender::User { rights, checked_repository, scopes })
    }

    /// Returns the reason why the controllers keep a user of the cluster from the images of a repository.
    pub(crate) async fn find_pull_refusal(
        &self,
        sender: &Sender,
        repository: &str,
    ) -> Result<Option<String>, LoginError> {
        match sender {
            Sender::User { rights, .. } if !rights.is_admin => {
                self.users.find_pull_refusal(&rights.account, repository).await
            }
            _ => Ok(None),
        }
    }

    /// Returns a password for the holder of a certificate, and the end of its validity. Clients such as
    /// `docker` log in with it.
    pub(crate) async fn issue_password(
        &self,
        certificate: Option<&Leaf>,
    ) -> Result<(String, SystemTime), LoginError> {
        let is_person = |certificate: &&Leaf| matches!(certificate.identity.role, Role::User | Role::Admin);
        let certificate = certificate.filter(is_person).ok_or(reject(PASSWORD_NEEDS_CERTIFICATE))?;
        self.check_certificate(certificate, Permission::LogIn).await?;
        let expires = certificate.not_after.min(SystemTime::now() + PASSWORD_LIFETIME);
        let token = self.tokens.issue(&Claims::for_password(describe_holder(certificate), expires)).await?;
        Ok((format!("{PASSWORD_PREFIX}{token}"), expires))
    }

    /// Returns a bearer token for these scopes.
    ///
    /// * With credentials, the token belongs to the user of the cluster or the account that they prove.
    /// * Without credentials, the token is anonymous. It is refused if anonymous clients have no access.
    ///
    /// The certificate does not identify the token's holder. It only selects the reason for a refusal.
    pub(crate) async fn issue_token(
        &self,
        certificate: Option<&Leaf>,
        credentials: Option<&Credentials>,
        scopes: &str,
    ) -> Result<String, LoginError> {
        let claims = match credentials {
            Some(credentials) => self.log_in(credentials, scopes).await?,
            None if self.anonymous == AnonymousAccess::None => {
                return Err(self.explain_missing_login(certificate).await);
            }
            None => Claims::new(/* account */ None, Scope::parse_list(scopes), SystemTime::now()),
        };
        Ok(self.tokens.issue(&claims).await?)
    }

    /// Checks credentials, and returns the claims of a token for their holder.
    async fn log_in(&self, credentials: &Credentials, scopes: &str) -> Result<Claims, LoginError> {
        if let Some(user) = self.find_cluster_user(&credentials.password).await? {
            self.check_user(&user, Permission::LogIn, /* scopes */ None).await?;
            return Ok(
                Claims::new(/* account */ None, Scope::parse_list(scopes), SystemTime::now()).with_user(user)
            );
        }
        let (name, account) = self.find_account(credentials).await?;
        let account = TokenAccount { name, password: password_id(&account) };
        Ok(Claims::new(Some(account), Scope::parse_list(scopes), SystemTime::now()))
    }

    /// Returns the most helpful error for a client that asks for a token without credentials.
    async fn explain_missing_login(&self, certificate: Option<&Leaf>) -> LoginError {
        let Some(certificate) = certificate else { return reject(LOGIN_NEEDED) };
        // A member that was removed from the cluster is told so.
        if let Err(error) = self.check_certificate(certificate, Permission::LogIn).await {
            return error;
        }
        let is_user = certificate.identity.role == Role::User;
        reject(if is_user { LOGIN_NEEDED } else { MEMBER_NEEDS_LOGIN })
    }

    /// Returns the user whose password is a token of the cluster, or comes from [`Self::issue_password`].
    /// Returns `None` for all other passwords. The user name does not matter, because both kinds identify
    /// their holder.
    async fn find_cluster_user(&self, password: &str) -> Result<Option<ClusterUser>, LoginError> {
        if let Some(token) = password.strip_prefix(PASSWORD_PREFIX) {
            return match self.tokens.check(token, SystemTime::now()).await? {
                // A bearer token is not accepted as a password, because its holder could renew it forever.
                Some(Claims { is_password: true, user: Some(user), .. }) => Ok(Some(user)),
                _ => Err(reject(EXPIRED_PASSWORD)),
            };
        }
        if password.parse::<AccessToken>().is_err() {
            return Ok(None);
        }
        // The repository is empty, because this only asks to whom the token belongs.
        let rights = self.users.check(User::Token(password.to_owned()), "").await?;
        let token_mark = rights.token_mark.clone();
        Ok(Some(ClusterUser { id: rights.account.clone(), has_admin_certificate: false, token_mark }))
    }

    /// Returns the account with these credentials.
    async fn find_account(
        &self,
        credentials: &Credentials,
    ) -> Result<(AccountName, Arc<Account>), LoginError> {
        let name = credentials.user.parse::<AccountName>().ok();
        let account = match &name {
            Some(name) => self.accounts.find(name).await?,
            None => None,
        };
        let hash = account.as_ref().map(|account| account.password_hash.as_str());
        // Without an account, the check takes as long as with one. So the time does not reveal which accounts
        // exist.
        let is_correct = self.passwords.check(hash, &credentials.password).await;
        if !is_correct {
            return Err(reject(WRONG_PASSWORD));
        }
        name.zip(account).ok_or(reject(WRONG_PASSWORD))
    }

    async fn check_password(
        &self,
        credentials: &Credentials,
        needed: Permission<'_>,
    ) -> Result<Sender, LoginError> {
        if let Some(user) = self.find_cluster_user(&credentials.password).await? {
            return self.check_user(&user, needed, /* scopes */ None).await;
        }
        let (name, account) = self.find_account(credentials).await?;
        Ok(Sender::Account { name, grants: account.grants.clone(), scopes: None })
    }

    /// Returns the holder of a bearer token. The token of an account is only valid while the account exists
    /// and has the same password.
    async fn check_token(&self, token: &str, needed: Permission<'_>) -> Result<Sender, LoginError> {
        let rejected = || reject(INVALID_TOKEN);
        let claims = self.tokens.check(token, SystemTime::now()).await?.ok_or_else(rejected)?;
        if let Some(user) = &claims.user {
            return self.check_user(user, needed, Some(claims.scopes.clone())).await;
        }
        // A token with neither a user nor an account was issued to an anonymous client.
        let Some(TokenAccount { name, password }) = claims.account else {
            return Ok(Sender::Anonymous { has_token: true });
        };
        match self.accounts.find(&name).await? {
            Some(account) if password_id(&account) == password => {
                Ok(Sender::Account { name, grants: account.grants.clone(), scopes: Some(claims.scopes) })
            }
            _ => Err(rejected()),
        }
    }
}

fn reject(reason: &'static str) -> LoginError {
    LoginError::Rejected(reason.into())
}

/// Returns the action and the repository, if the permission is for changing a repository.
fn find_change(needed: Permission<'_>) -> Option<(Action, &str)> {
    match needed {
        Permission::Use(action, repository) if action != Action::Pull => Some((action, repository)),
        _ => None,
    }
}

fn describe_holder(certificate: &Leaf) -> ClusterUser {
    let has_admin_certificate = certificate.identity.role == Role::Admin;
    let token_mark = certificate.names.first().map(ToString::to_string).unwrap_or_default();
    ClusterUser { id: certificate.identity.id.clone(), has_admin_certificate, token_mark }
}

/// Returns an identifier of an account's password, which changes with it and does not reveal its hash.
fn password_id(account: &Account) -> String {
    hex::encode(digest(&SHA256, account.password_hash.as_bytes()))
}

/// Returns the user name and the password in the headers of a request.
pub(crate) fn basic_credentials(headers: &HeaderMap) -> Option<Credentials> {
    match parse_authorization(headers)? {
        Authorization::Basic(credentials) => Some(credentials),
        Authorization::Bearer(_) | Authorization::Unknown => None,
    }
}

fn parse_authorization(headers: &HeaderMap) -> Option<Authorization<'_>> {
    let value = headers.get(AUTHORIZATION)?;
    let Some((scheme, value)) = value.to_str().ok().and_then(|value| value.trim().split_once(' ')) else {
        return Some(Authorization::Unknown);
    };
    Some(if scheme.eq_ignore_ascii_case("bearer") {
        Authorization::Bearer(value.trim())
    } else if scheme.eq_ignore_ascii_case("basic") {
        parse_basic(value.trim()).map_or(Authorization::Unknown, Authorization::Basic)
    } else {
        Authorization::Unknown
    })
}

fn parse_basic(value: &str) -> Option<Credentials> {
    let text = String::from_utf8(STANDARD.decode(value).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(Credentials { user: user.to_owned(), password: password.to_owned() })
}
