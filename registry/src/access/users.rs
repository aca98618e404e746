//! Asks the controllers for the permissions of a user of the cluster. Only the controllers know the users'
//! roles, so the registry has to ask about each request. Answers are cached for a second, because a push
//! consists of many requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use parking_lot::Mutex;
use wharf_identity::Dialer;
use wharf_image::{Digest, KeyedLocks};
use wharf_proto::v1::check_user_request::User;
use wharf_proto::v1::{CheckUserRequest, RegistryRights};

use super::LoginError;
use crate::cluster::check_user;

/// Time for which an answer is used, and so the time until a removed user is refused.
const CACHE_TIME: Duration = Duration::from_secs(1);
/// Maximum number of cached answers.
const MAX_CACHED: usize = 1024;
/// Maximum time for an answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the controllers about users.
pub(super) struct Users {
    /// `None` if the registry is not a member of a cluster.
    dialer: Option<Dialer>,
    /// Cached answers, each with the time when it was requested. The key is a digest of the request, because
    /// the request may contain a token.
    answers: Mutex<HashMap<Digest, (Arc<RegistryRights>, Instant)>>,
    /// One lock per cache key, so that the parallel uploads of a client cause only one request to a
    /// controller.
    locks: KeyedLocks<Digest>,
}

impl Users {
    pub(super) fn new(dialer: Option<Dialer>) -> Self {
        Users { dialer, answers: Mutex::default(), locks: KeyedLocks::default() }
    }

    /// Returns the permissions of a user, or fails if the user has no access. `repository` is the repository
    /// that the user wants to change, or empty.
    pub(super) async fn check(
        &self,
        user: User,
        repository: &str,
    ) -> Result<Arc<RegistryRights>, LoginError> {
        let repository = repository.to_owned();
        self.ask(CheckUserRequest { user: Some(user), repository, pulled_repository: String::new() }).await
    }

    /// Returns the reason why the account with this id may not pull from a repository, if there is one.
    pub(super) async fn find_pull_refusal(
        &self,
        account: &str,
        repository: &str,
    ) -> Result<Option<String>, LoginError> {
        let request = CheckUserRequest {
            user: Some(User::Account(account.to_owned())),
            repository: String::new(),
            pulled_repository: repository.to_owned(),
        };
        let rights = self.ask(request).await?;
        Ok((!rights.refusal.is_empty()).then(|| rights.refusal.clone()))
    }

    async fn ask(&self, request: CheckUserRequest) -> Result<Arc<RegistryRights>, LoginError> {
        let dialer = self.dialer.as_ref().ok_or(LoginError::Rejected(NO_CLUSTER.into()))?;
        let answer = tokio::time::timeout(TIMEOUT, self.find_answer(dialer, request)).await;
        let rights = answer.unwrap_or_else(|_| Err(anyhow!("none responded within {} s", TIMEOUT.as_secs())));
        match rights.map_err(|error| LoginError::Unavailable(error.to_string()))? {
            // The controller refuses a user by responding without an account.
            rights if rights.account.is_empty() => Err(LoginError::Rejected(rights.refusal.clone().into())),
            rights => Ok(rights),
        }
    }

    async fn find_answer(&self, dialer: &Dialer, request: CheckUserRequest) -> Result<Arc<RegistryRights>> {
        let key = create_key(&request);
        let _lock = self.locks.lock(key).await;
        if let Some((rights, requested)) = self.answers.lock().get(&key)
            && requested.elapsed() < CACHE_TIME
        {
            return Ok(rights.clone());
        }
        // The time starts before the request, because the user may be removed while the answer is on its way.
        let requested = Instant::now();
        let rights = Arc::new(check_user(dialer, request).await?);
        let mut answers = self.answers.lock();
        if answers.len() >= MAX_CACHED {
            answers.retain(|_, (_, requested)| requested.elapsed() < CACHE_TIME);
        }
        if answers.len() < MAX_CACHED {
            answers.insert(key, (rights.clone(), requested));
        }
        Ok(rights)
    }
}

const NO_CLUSTER: &str = "this registry is not a member of a cluster, so it knows only its own accounts";

fn create_key(request: &CheckUserRequest) -> Digest {
    let (kind, text) = match &request.user {
        Some(User::Account(id)) => ("account", id.as_str()),
        Some(User::Token(token)) => ("token", token.as_str()),
        None => ("", ""),
    };
    // Only the last part can contain spaces.
    Digest::of(format!("{kind} {} {} {text}", request.repository, request.pulled_repository).as_bytes())
}
