//! Authorizes requests to registries. A registry responds with 401 and a *challenge* in the header
//! `WWW-Authenticate`. For the scheme `Basic`, the client sends its credentials to the registry. For
//! `Bearer`, it gets a token from the server that the challenge names. A token is valid for *scopes*, such as
//! `repository:team/app:pull,push`. The results are cached.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use http_auth::ChallengeRef;
use parking_lot::Mutex;
use reqwest::header::{CONTENT_TYPE, HeaderMap, WWW_AUTHENTICATE};
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde::Deserialize;

use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::registry::error::{Failure, PermanentFailure};
use crate::registry::http::{check_response, is_loopback, read_body};

/// Maximum size of a token server's response, in bytes.
const MAX_TOKEN_BODY: u64 = 256 * 1024;
/// Lifetime of a token in seconds if its server does not specify one, from the token specification.
const DEFAULT_TOKEN_LIFETIME: u64 = 60;
/// Maximum number of cached tokens.
const MAX_TOKENS: usize = 256;

/// User name that marks the password as an identity token, as in Docker's credential helpers.
const IDENTITY_TOKEN_USER: &str = "<token>";
/// Name of this client for token servers.
const CLIENT_ID: &str = "wharf";

/// User name and password, or access token, for a registry.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Credentials {
    /// User name.
    pub username: String,
    /// Password, access token or, with the user name `<token>`, identity token.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Returns credentials with an identity token. This is an OAuth2 refresh token, which some registries
    /// issue instead of a password.
    pub fn from_identity_token(token: String) -> Self {
        Credentials { username: IDENTITY_TOKEN_USER.to_owned(), password: token }
    }

    fn identity_token(&self) -> Option<&str> {
        (self.username == IDENTITY_TOKEN_USER).then_some(&self.password)
    }

    /// Returns a digest that identifies the credentials without storing them.
    pub(crate) fn fingerprint(&self) -> Digest {
        Digest::of(format!("{}\0{}", self.username, self.password).as_bytes())
    }
}

/// Access that a request needs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Access {
    Pull,
    Push,
    /// Push, and pull from the repository from which a blob is mounted.
    Mount(String),
    Delete,
    /// List repositories.
    Catalog,
    /// Check the credentials only.
    Login,
    /// Pull from this origin, to which the registry has redirected.
    Redirected(String),
}

impl Access {
    /// Returns the scopes to request in a token: the scopes that the request needs, and `challenge`, the
    /// scopes that the registry's challenge names. The latter are included because a proxy may rename
    /// repositories.
    fn scopes(&self, repository: &str, challenge: Option<&str>) -> Vec<String> {
        let scope = |repository: &str, actions: &str| format!("repository:{repository}:{actions}");
        let needed = match self {
            // The repository may have another name at the other host.
            Access::Redirected(_) if challenge.is_some_and(|scopes| !scopes.trim().is_empty()) => Vec::new(),
            Access::Pull | Access::Redirected(_) => vec![scope(repository, "pull")],
            Access::Push => vec![scope(repository, "pull,push")],
            Access::Mount(from) => vec![scope(repository, "pull,push"), scope(from, "pull")],
            // Registries have different names for this action, so the scope in the challenge is used.
            Access::Delete if challenge.is_some_and(|scopes| !scopes.trim().is_empty()) => Vec::new(),
            Access::Delete => vec![scope(repository, "delete")],
            Access::Catalog => vec!["registry:catalog:*".to_owned()],
            // Checking credentials needs no scope. If the challenge contains one, it is only an example.
            Access::Login => return Vec::new(),
        };
        let requested = challenge.unwrap_or_default().split_whitespace();
        merge_scopes(needed.iter().map(String::as_str).chain(requested))
    }
}

/// Merges the scopes for the same resource, and keeps their order. A scope has the form
/// `TYPE:NAME:ACTION,ACTION`, so `repository:a:pull` and `repository:a:push` give `repository:a:pull,push`.
fn merge_scopes<'a>(scopes: impl Iterator<Item = &'a str>) -> Vec<String> {
    // Each resource (`TYPE:NAME`) with its actions.
    let mut merged: Vec<(&str, Vec<&str>)> = Vec::new();
    for scope in scopes {
        let Some((resource, actions)) = scope.rsplit_once(':') else { continue };
        let index = match merged.iter().position(|(known, _)| *known == resource) {
            Some(index) => index,
            None => {
                merged.push((resource, Vec::new()));
                merged.len() - 1
            }
        };
        let (_, known_actions) = &mut merged[index];
        for action in actions.split(',') {
            if !known_actions.contains(&action) {
                known_actions.push(action);
            }
        }
    }
    merged.iter().map(|(resource, actions)| format!("{resource}:{}", actions.join(","))).collect()
}

/// Value of the `Authorization` header.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Authorization {
    Basic(Credentials),
    Bearer(String),
}

impl Authorization {
    pub(super) fn apply(&self, request: RequestBuilder) -> RequestBuilder {
        match self {
            Authorization::Basic(c) => request.basic_auth(&c.username, Some(&c.password)),
            Authorization::Bearer(token) => request.bearer_auth(token),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct CacheKey {
    registry: String,
    repository: String,
    access: Access,
    /// Fingerprint of the credentials.
    credentials: Option<Digest>,
}

/// Cache of authorizations by registry, repository, access and credentials. Each has the time when it
/// expires.
#[derive(Default)]
pub(super) struct Tokens(Mutex<HashMap<CacheKey, (Authorization, Instant)>>);

/// Settings that allow a token server without TLS.
pub(super) struct PlainHttp {
    /// Set if the registry itself is accessed over plain HTTP.
    pub is_used_by_registry: bool,
    /// Servers that are configured as plain HTTP.
    pub hosts: Vec<String>,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl Tokens {
    /// Returns the cached authorization, if it has not expired.
    pub(super) fn get(
        &self,
        name: &ImageName,
        access: &Access,
        credentials: Option<&Credentials>,
    ) -> Option<Authorization> {
        let tokens = self.0.lock();
        let (authorization, expires_at) = tokens.get(&build_cache_key(name, access, credentials))?;
        (Instant::now() < *expires_at).then(|| authorization.clone())
    }

    /// Responds to the challenge in the headers of a 401 response, and caches the result. Returns `None` if
    /// there is no `Bearer` challenge, and either no `Basic` challenge or no password for it.
    ///
    /// Credentials are sent to a token server over plain HTTP only if the registry uses that too, or if the
    /// server is on this machine.
    pub(super) async fn authorize(
        &self,
        client: &Client,
        name: &ImageName,
        access: &Access,
        credentials: Option<&Credentials>,
        headers: &HeaderMap,
        plain_http: &PlainHttp,
    ) -> Result<Option<Authorization>, Failure> {
        let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|h| h.to_str().ok());
        let challenges: Vec<ChallengeRef<'_>> =
            values.filter_map(|h| http_auth::parse_challenges(h).ok()).flatten().collect();
        let find_challenge = |scheme: &str| challenges.iter().find(|c| c.scheme.eq_ignore_ascii_case(scheme));
        let (authorization, lifetime) = if let Some(bearer) = find_challenge("Bearer") {
            fetch_token(client, name, access, credentials, bearer, plain_http).await?
        } else if find_challenge("Basic").is_some()
            && let Some(credentials) = credentials
            && credentials.identity_token().is_none()
        {
            // Only a password can be sent in this way, because an identity token is meant for a token server.
            // These credentials do not expire. They are cached for a while, so that most requests need no
            // challenge.
            (Authorization::Basic(credentials.clone()), Duration::from_secs(300))
        } else {
            return Ok(None);
        };
        let mut tokens = self.0.lock();
        let now = Instant::now();
        // A full cache drops its expired entries. If it is still full, the new entry is not cached.
        if tokens.len() >= MAX_TOKENS {
            tokens.retain(|_, (_, expires_at)| now < *expires_at);
        }
        if tokens.len() < MAX_TOKENS {
            tokens
                .insert(build_cache_key(name, access, credentials), (authorization.clone(), now + lifetime));
        }
        Ok(Some(authorization))
    }
}

/// Returns whether a registry may send this machine to a token server. Anybody can run a registry, and gets
/// the token from the response. Only a certificate shows that the server is not a container, a local service
/// or a cloud's metadata service.
fn may_request_token(realm: &Url, registry: &str, plain_http: &PlainHttp) -> bool {
    realm.scheme() == "https"
        || plain_http.is_used_by_registry
        || is_loopback(registry)
        || plain_http.hosts.iter().any(|host| host == realm.authority())
}

/// Requests a token from the server that the challenge names. Returns the token and the time for which it can
/// be cached.
async fn fetch_token(
    client: &Client,
    name: &ImageName,
    access: &Access,
    credentials: Option<&Credentials>,
    challenge: &ChallengeRef<'_>,
    plain_http: &PlainHttp,
) -> Result<(Authorization, Duration), Failure> {
    let protocol_error = |cause: &str| Failure::Permanent(PermanentFailure::Protocol(cause.to_owned()));
    let parameter = |key: &str| {
        challenge.params.iter().find(|(k, _)| k.eq_ignore_ascii_case(key)).map(|(_, v)| v.to_unescaped())
    };
    // The realm is the URL of the token server.
    let realm = parameter("realm").ok_or_else(|| protocol_error("its token challenge has no realm"))?;
    let mut url =
        Url::parse(&realm).map_err(|_| protocol_error("its token challenge has an invalid realm"))?;
    let loopback = url.host_str().is_some_and(|h| matches!(h, "localhost" | "127.0.0.1" | "[::1]"));
    if !may_request_token(&url, name.registry(), plain_http) {
        return Err(protocol_error(
            "its token server has no TLS; if that is intended, configure that server as plain HTTP",
        ));
    }
    let may_send_credentials = url.scheme() == "https" || loopback || plain_http.is_used_by_registry;
    if credentials.is_some() && !may_send_credentials {
        return Err(protocol_error("it requests credentials over plain HTTP"));
    }
    let service = parameter("service");
    let scopes = access.scopes(name.repository(), parameter("scope").as_deref());
    let request = match credentials.and_then(Credentials::identity_token) {
        Some(token) => build_refresh_request(client, url, token, service.as_deref(), &scopes),
        None => {
            let service_parameter = service.iter().map(|service| ("service", service));
            let scope_parameters = scopes.iter().map(|scope| ("scope", scope));
            url.query_pairs_mut().extend_pairs(service_parameter.chain(scope_parameters));
            let request = client.get(url);
            match credentials {
                Some(c) => request.basic_auth(&c.username, Some(&c.password)),
                None => request,
            }
        }
    };
    let response =
        check_response(request.send().await?, credentials.is_some()).await.map_err(mark_unauthorized)?;
    let body = read_body(response, MAX_TOKEN_BODY).await?;
    let response_body: TokenResponse =
        serde_json::from_slice(&body).map_err(|_| protocol_error("its token server sent no token"))?;
    let token = response_body
        .token
        .or(response_body.access_token)
        .filter(|t| !t.is_empty())
        .ok_or_else(|| protocol_error("its token server sent no token"))?;
    // Renew the token 5 s before it expires, and at least once an hour.
    let lifetime = response_body.expires_in.unwrap_or(DEFAULT_TOKEN_LIFETIME).clamp(10, 3600) - 5;
    Ok((Authorization::Bearer(token), Duration::from_secs(lifetime)))
}

/// Changes the status of a token server's permanent HTTP error to 401. Whichever status the server has
/// chosen, it means that access is refused.
fn mark_unauthorized(failure: Failure) -> Failure {
    match failure {
        Failure::Permanent(PermanentFailure::Status { detail, with_credentials, .. }) => {
            Failure::Permanent(PermanentFailure::Status {
                status: StatusCode::UNAUTHORIZED,
                detail,
                with_credentials,
            })
        }
        other => other,
    }
}

/// Returns a request that exchanges an identity token for an access token (OAuth2, RFC 6749).
fn build_refresh_request(
    client: &Client,
    url: Url,
    token: &str,
    service: Option<&str>,
    scopes: &[String],
) -> RequestBuilder {
    // The query of this URL is only used to encode the fields of the form.
    let mut form = url.clone();
    form.query_pairs_mut()
        .clear()
        .append_pair("grant_type", "refresh_token")
        .append_pair("refresh_token", token)
        .append_pair("client_id", CLIENT_ID)
        .append_pair("service", service.unwrap_or_default());
    if !scopes.is_empty() {
        form.query_pairs_mut().append_pair("scope", &scopes.join(" "));
    }
    let body = form.query().unwrap_or_default().to_owned();
    client.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(body)
}

fn build_cache_key(name: &ImageName, access: &Access, credentials: Option<&Credentials>) -> CacheKey {
    CacheKey {
        registry: name.registry().to_owned(),
        repository: name.repository().to_owned(),
        access: access.clone(),
        credentials: credentials.map(Credentials::fingerprint),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_with_tls_names_no_token_server_without_it() {
        let allows = |realm: &str, registry: &str, is_used_by_registry: bool| {
            let plain_http = PlainHttp { is_used_by_registry, hosts: vec!["auth.test:5001".to_owned()] };
            may_request_token(&Url::parse(realm).unwrap(), registry, &plain_http)
        };
        for realm in ["http://127.0.0.1:9100/", "http://r.test/token", "http://auth.test:5001@other.test/"] {
            assert!(!allows(realm, "r.test", false), "{realm}");
            assert!(allows(realm, "r.test", true) && allows(realm, "localhost:5000", false), "{realm}");
        }
        for realm in ["https://other.test/token", "http://auth.test:5001/token"] {
            assert!(allows(realm, "r.test", false), "{realm}");
        }
    }
}
