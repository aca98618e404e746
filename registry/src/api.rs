//! Handles HTTP requests: the OCI distribution API, logins, accounts, and the state of the registry.
//!
//! A request passes through these steps:
//!
//! 1. `handle` parses the path to a `Route`, and counts the request in the metrics.
//! 2. `respond_as_replica` (in `replicas`) refuses it if this replica is not the primary.
//! 3. `respond` lets `authorize` identify the sender and check its permission. If the request is for an image
//!    of another registry, the pull-through cache then fetches a copy.
//! 4. `execute` calls the handler for the route and the method.
//!
//! Two kinds of images may have been pulled with somebody's login, and so have stricter rules: the cached
//! copies of other registries' images, and the images that users have at the cluster's endpoint of Docker's
//! API. The latter are in the *shared* repositories below `docker/`.

mod accounts;
mod blobs;
mod body;
mod discovery;
mod manifests;
mod operations;
mod range;
mod replicas;
mod token;
mod uploads;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::extract::Query;
use axum::response::Response;
use http::header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use wharf_identity::{Admission, AttemptPermit, Leaf, Throttle};
use wharf_image::is_shared_repository;
use wharf_image::registry::{LOGIN_PROOF_HEADER, NODE_USER_HEADER};

use crate::access::{
    ALL_REPOSITORIES, Access, Action, AnonymousAccess, Decision, LoginError, Permission, Sender,
    basic_credentials, decide,
};
use crate::cache::{self, Answer, ImageCache, RemoteContent};
use crate::error::{ApiError, Code};
use crate::metrics::{Measurement, Metrics};
use crate::name::RepoName;
use crate::replication::Replication;
use crate::route::{self, Route};
use crate::server::RunningRequest;
use crate::storage::{Storage, StorageError};

/// Header by which clients recognize version 2 of Docker's registry API.
const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
const FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");
const UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");

type ApiResult = Result<Response, ApiError>;

/// Client of a connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// Address of the client.
    pub addr: SocketAddr,
    /// Set if the connection uses TLS.
    pub has_tls: bool,
    /// Certificate of the client, if it has one of the cluster.
    pub certificate: Option<Leaf>,
    /// Handle with which the connection is marked as authenticated. Until then, the listener's limits for
    /// anonymous connections apply to it.
    pub admission: Admission,
}

/// API of a registry.
pub struct Api {
    pub(crate) storage: Arc<Storage>,
    pub(crate) access: Access,
    pub(crate) cache: ImageCache,
    /// `None` outside of a cluster, and for a bucket.
    pub(crate) replication: Option<Arc<Replication>>,
    pub(crate) metrics: Arc<Metrics>,
    /// Limits the password checks per client address, because a check is slow or needs a controller.
    pub(crate) logins: Throttle,
    /// Address at which clients reach the registry, if it differs from the one in their requests.
    pub(crate) external_url: Option<String>,
}

/// Result of the permission check for a request that is allowed.
struct AllowedRequest {
    sender: Sender,
    /// Set if the request is for content of another registry, which the cache serves.
    remote_content: Option<RemoteContent>,
}

impl Api {
    /// Handles a request. `running` is dropped when the response was sent.
    pub async fn handle(
        &self,
        client: &Client,
        request: Request<Incoming>,
        running: RunningRequest,
    ) -> Response {
        let started = Instant::now();
        let (parts, body) = request.into_parts();
        let mut body = self.metrics.count_received(body);
        let route = route::parse(parts.uri.path());
        let resource = route.as_ref().map_or("unknown", Route::kind);
        let result = match route {
            Ok(route) => self.respond_as_replica(client, route, &parts, &mut body).await,
            Err(error) => Err(error.into()),
        };
        let mut response = match result {
            Ok(response) => response,
            Err(error) => {
                if error.is_storage_failure() {
                    self.metrics.storage_errors.inc();
                }
                body::drain(&parts, &mut body).await;
                error.into_response()
            }
        };
        response.headers_mut().insert(API_VERSION, HeaderValue::from_static("registry/2.0"));
        if parts.method == Method::HEAD {
            strip_body(&mut response);
        }
        tracing::debug!(
            client = %client.addr,
            method = %parts.method,
            path = parts.uri.path(),
            status = response.status().as_u16(),
            ms = started.elapsed().as_millis(),
            "request"
        );
        let metrics = Arc::clone(&self.metrics);
        let measurement = Measurement { metrics, started, resource, method: parts.method, _running: running };
        measurement.count_response(response)
    }

    /// Waits until a client may try a password. All clients of a controller's tunnel have one address, so the
    /// holder of a certificate is counted by itself.
    async fn begin_login(&self, client: &Client) -> AttemptPermit {
        match &client.certificate {
            Some(certificate) => self.logins.acquire_as(&certificate.identity).await,
            None => self.logins.acquire(client.addr.ip()).await,
        }
    }

    /// Identifies the sender of a request. Requests with a password are throttled.
    async fn identify(
        &self,
        client: &Client,
        parts: &Parts,
        needed: Permission<'_>,
    ) -> Result<Sender, LoginError> {
        let identified = self.access.identify(client.certificate.as_ref(), &parts.headers, needed);
        if basic_credentials(&parts.headers).is_none() {
            return identified.await;
        }
        let permit = self.begin_login(client).await;
        let sender = identified.await?;
        // Only a successful attempt frees its permit at once, so wrong passwords slow their address down.
        permit.mark_successful();
        Ok(sender)
    }

    /// Checks whether the sender has the permission for a request, and executes it.
    async fn respond(&self, client: &Client, route: Route, parts: &Parts, body: &mut Body) -> ApiResult {
        let Some(needed) = route.permission(&parts.method) else {
            // Everyone may send this request, so its sender is not identified.
            let nobody = Sender::Anonymous { has_token: false };
            return self.execute(client, &nobody, route, parts, body).await;
        };
        let AllowedRequest { sender, remote_content } = self.authorize(client, &route, needed, parts).await?;
        // Cached copies are read-only. An upload is recognized by the name of its repository, because
        // `ImageCache::find` only recognizes manifests and blobs.
        let is_copy = match &route {
            Route::Uploads(repository) | Route::Upload(repository, _) => self.cache.is_reserved(repository),
            _ => remote_content.is_some(),
        };
        if is_copy && !matches!(parts.method, Method::GET | Method::HEAD) {
            return Err(cache::reject_change());
        }
        let route = match &remote_content {
            None => route,
            Some(content) => {
                match self.cache.fetch(content, cache::Freshness::from_headers(&parts.headers)).await? {
                    // The request continues as one for the stored copy.
                    Answer::Stored(route_of_copy) => route_of_copy,
                    Answer::Response(response) => return Ok(response),
                }
            }
        };
        self.execute(client, &sender, route, parts, body).await
    }

    /// Identifies the sender of a request, and checks that it has the permission `needed`. If a login could
    /// help, the error has a challenge, which tells the client where to get a token and for which scopes.
    async fn authorize(
        &self,
        client: &Client,
        route: &Route,
        needed: Permission<'_>,
        parts: &Parts,
    ) -> Result<AllowedRequest, ApiError> {
        // A request that mounts a blob also reads the repository that has the blob, so its challenge asks for
        // both.
        let mount_source = match route {
            Route::Uploads(_) => {
                parse_query::<uploads::StartQuery>(parts).ok().and_then(|query| query.source())
            }
            _ => None,
        };
        let challenge = |error: ApiError, needed: Permission<'_>| {
            token::add_challenge(
                error,
                self.external_url.as_deref(),
                client,
                parts,
                needed,
                mount_source.as_ref(),
            )
        };
        let sender = match self.identify(client, parts, needed).await {
            Ok(sender) => sender,
            Err(error) => return Err(challenge(token::convert_login_error(error), needed)),
        };
        let is_member = matches!(sender, Sender::Member { .. });
        let remote_content = self.cache.find(route, &parts.uri, is_member).await?;
        // A client of the cache needs access to the repository that contains the copy.
        let needed = match &remote_content {
            Some(content) => Permission::Use(Action::Pull, content.repository().as_str()),
            None => needed,
        };
        match self.decide(&sender, needed, remote_content.is_some()).await? {
            Decision::Allowed => client.admission.mark_authenticated(),
            Decision::Unauthenticated => {
                let error = ApiError::new(Code::Unauthorized, format!("log in to {needed}"));
                return Err(challenge(error, needed));
            }
            Decision::Denied => {
                return Err(ApiError::new(Code::Denied, sender.explain_denial(needed)));
            }
        }
        if let Permission::Use(Action::Pull, repository) = needed {
            self.check_private_images(&sender, repository, remote_content.as_ref(), parts).await?;
            // Every user may list the names of images.
            if !matches!(route, Route::Catalog | Route::Tags(_)) {
                self.check_user_pull(&sender, repository, remote_content.is_some()).await?;
            }
        }
        Ok(AllowedRequest { sender, remote_content })
    }

    /// Keeps a user of the cluster from the images of other stacks, unless everyone may pull them.
    async fn check_user_pull(
        &self,
        sender: &Sender,
        repository: &str,
        is_cache_request: bool,
    ) -> Result<(), ApiError> {
        let refusal = self.access.find_pull_refusal(sender, repository).await;
        let Some(refusal) = refusal.map_err(token::convert_login_error)? else { return Ok(()) };
        let anybody = Sender::Anonymous { has_token: false };
        let needed = Permission::Use(Action::Pull, repository);
        if self.decide(&anybody, needed, is_cache_request).await? == Decision::Allowed {
            return Ok(());
        }
        Err(ApiError::new(Code::Denied, refusal))
    }

    /// Decides whether the sender has a permission, like the function `decide`, with one exception: anonymous
    /// pulls do not extend to images that may be private. `is_cache_request` is set for a request for content
    /// of another registry, even if there is no copy yet.
    async fn decide(
        &self,
        sender: &Sender,
        needed: Permission<'_>,
        is_cache_request: bool,
    ) -> Result<Decision, StorageError> {
        let anonymous = self.access.anonymous();
        let by_identity = decide(AnonymousAccess::None, sender, needed);
        let relies_on_anonymous_pull = anonymous == AnonymousAccess::Pull && by_identity != Decision::Allowed;
        if relies_on_anonymous_pull && (is_cache_request || self.may_be_private(needed).await?) {
            return Ok(by_identity);
        }
        Ok(decide(anonymous, sender, needed))
    }

    /// Returns whether a permission is for a repository whose images may have been pulled with a login: by
    /// the cache with the cluster's credentials, or by the Docker endpoint with a user's credentials.
    async fn may_be_private(&self, needed: Permission<'_>) -> Result<bool, StorageError> {
        let Permission::Use(_, name) = needed else { return Ok(false) };
        if is_shared_repository(name) {
            return Ok(true);
        }
        match name.parse::<RepoName>() {
            Ok(repository) => self.cache.has_cached(&repository).await,
            // `ALL_REPOSITORIES` is not a repository. The catalog hides private ones itself.
            Err(_) => Ok(false),
        }
    }

    /// Keeps the users of a node's Docker socket from pulling private images with the node's certificate.
    ///
    /// * Shared repositories are refused if the agent has marked the request as a user's
    ///   (`NODE_USER_HEADER`).
    /// * Cached images that need one of the cluster's logins are refused, unless the request proves that its
    ///   sender knows this login (`LOGIN_PROOF_HEADER`).
    async fn check_private_images(
        &self,
        sender: &Sender,
        repository: &str,
        content: Option<&RemoteContent>,
        parts: &Parts,
    ) -> Result<(), ApiError> {
        if !sender.is_node() {
            return Ok(());
        }
        if is_shared_repository(repository) && parts.headers.contains_key(NODE_USER_HEADER) {
            let message = "the images of the cluster's endpoint are not for users of a node's socket: use that endpoint";
            return Err(ApiError::new(Code::Denied, message));
        }
        let proof = parts.headers.get(LOGIN_PROOF_HEADER).and_then(|proof| proof.to_str().ok());
        self.cache.check_node_access(repository, content, proof).await
    }

    /// Returns the repositories with cached images if the catalog has to hide them. This is the case if the
    /// sender can list repositories only because everyone can. Returns `None` if nothing is hidden.
    async fn find_hidden_copies(&self, sender: &Sender) -> Result<Option<HashSet<String>>, StorageError> {
        let list_all = Permission::Use(Action::Pull, ALL_REPOSITORIES);
        if self.access.anonymous() == AnonymousAccess::Pull
            && decide(AnonymousAccess::None, sender, list_all) != Decision::Allowed
        {
            return self.cache.list_cached_repositories().await.map(Some);
        }
        Ok(None)
    }

    /// Returns whether the sender may pull from `repository`, and therefore mount its blobs in another
    /// repository.
    async fn may_mount_from(
        &self,
        sender: &Sender,
        repository: &str,
        parts: &Parts,
    ) -> Result<bool, StorageError> {
        let is_cache_request = false;
        let decision =
            self.decide(sender, Permission::Use(Action::Pull, repository), is_cache_request).await?;
        Ok(decision == Decision::Allowed
            && self.check_private_images(sender, repository, /* content */ None, parts).await.is_ok()
            && self.check_user_pull(sender, repository, is_cache_request).await.is_ok())
    }

    /// Executes a request whose sender has the permission for it.
    async fn execute(
        &self,
        client: &Client,
        sender: &Sender,
        route: Route,
        parts: &Parts,
        body: &mut Body,
    ) -> ApiResult {
        let storage = self.storage.as_ref();
        match (route, &parts.method) {
            (Route::Health, &Method::GET | &Method::HEAD) => Ok(operations::report_health()),
            (Route::Ready, &Method::GET | &Method::HEAD) => operations::check_store(storage).await,
            (Route::Metrics, &Method::GET | &Method::HEAD) => operations::encode_metrics(&self.metrics),
            (Route::Health | Route::Ready | Route::Metrics, _) => Err(method_not_allowed("GET, HEAD")),

            (Route::Replication, &Method::POST) => self.answer_standby(sender, body).await,
            (Route::Replication, _) => Err(method_not_allowed("POST")),

            (Route::Token, _) => token::issue(self, client, parts, body).await,
            (Route::Password, &Method::POST) => token::issue_password(&self.access, client).await,
            (Route::Password, _) => Err(method_not_allowed("POST")),
            (Route::Version, &Method::GET | &Method::HEAD) => Ok(json_response(&serde_json::json!({}))),
            (Route::Version, _) => Err(method_not_allowed("GET, HEAD")),

            (Route::Accounts, _) => accounts::handle_all(self.access.accounts(), sender, parts, body).await,
            (Route::Account(name), _) => {
                accounts::handle_one(self.access.accounts(), &name, sender, parts, body).await
            }

            (Route::Catalog, &Method::GET) => {
                let hidden_copies = self.find_hidden_copies(sender).await?;
                let is_hidden = |name: &str| {
                    hidden_copies
                        .as_ref()
                        .is_some_and(|copies| copies.contains(name) || is_shared_repository(name))
                };
                discovery::list_repositories(storage, parse_query(parts)?, &is_hidden).await
            }
            (Route::Tags(repo), &Method::GET) => {
                discovery::list_tags(storage, &repo, parse_query(parts)?).await
            }
            (Route::Referrers(repo, subject), &Method::GET) => {
                discovery::list_referrers(storage, &repo, &subject, parse_query(parts)?).await
            }
            (Route::Untagged(repo), &Method::GET) => {
                discovery::list_untagged(storage, &repo, parse_query(parts)?).await
            }
            (Route::Catalog | Route::Tags(_) | Route::Referrers(..) | Route::Untagged(_), _) => {
                Err(method_not_allowed("GET"))
            }

            (Route::Manifest(repo, reference), &Method::GET) => {
                manifests::get(storage, &repo, &reference).await
            }
            (Route::Manifest(repo, reference), &Method::HEAD) => {
                manifests::head(storage, &repo, &reference).await
            }
            (Route::Manifest(repo, reference), &Method::PUT) => {
                let response = manifests::put(storage, &repo, &reference, parts, body).await?;
                let digest = manifest_digest(&response);
                tracing::info!(%sender, repository = %repo, reference, digest, "pushed a manifest");
                Ok(response)
            }
            (Route::Manifest(repo, reference), &Method::DELETE) => {
                let response = manifests::delete(storage, &repo, &reference).await?;
                let digest = manifest_digest(&response);
                tracing::info!(%sender, repository = %repo, reference, digest, "deleted a manifest");
                Ok(response)
            }
            (Route::Manifest(..), _) => Err(method_not_allowed("GET, HEAD, PUT, DELETE")),

            (Route::Blob(repo, digest), &Method::GET) => blobs::get(storage, &repo, &digest, parts).await,
            (Route::Blob(repo, digest), &Method::HEAD) => blobs::head(storage, &repo, &digest).await,
            (Route::Blob(repo, digest), &Method::DELETE) => blobs::delete(storage, &repo, &digest).await,
            (Route::Blob(..), _) => Err(method_not_allowed("GET, HEAD, DELETE")),

            (Route::Uploads(repo), &Method::POST) => {
                let mut query: uploads::StartQuery = parse_query(parts)?;
                // Without access to the other repository, the client uploads the blob instead of mounting it.
                if let Some(from) = &query.from
                    && !self.may_mount_from(sender, from, parts).await?
                {
                    query.from = None;
                }
                uploads::start(storage, &repo, query, parts, body).await
            }
            (Route::Uploads(_), _) => Err(method_not_allowed("POST")),

            (Route::Upload(repo, id), &Method::GET | &Method::HEAD) => {
                uploads::status(storage, &repo, &id, parse_query(parts)?).await
            }
            (Route::Upload(repo, id), &Method::PATCH) => {
                uploads::append(storage, &repo, &id, parse_query(parts)?, parts, body).await
            }
            (Route::Upload(repo, id), &Method::PUT) => {
                uploads::finish(storage, &repo, &id, parse_query(parts)?, parts, body).await
            }
            (Route::Upload(repo, id), &Method::DELETE) => uploads::cancel(storage, &repo, &id).await,
            (Route::Upload(..), _) => Err(method_not_allowed("GET, HEAD, PATCH, PUT, DELETE")),
        }
    }
}

/// Returns the digest of the manifest that a response is about.
fn manifest_digest(response: &Response) -> &str {
    response.headers().get(CONTENT_DIGEST).and_then(|digest| digest.to_str().ok()).unwrap_or_default()
}

fn method_not_allowed(allowed: &str) -> ApiError {
    ApiError::new(Code::Unsupported, format!("this endpoint supports only {allowed}"))
        .with_header(ALLOW, allowed)
}

/// Parses the query of a request's URL.
fn parse_query<T: DeserializeOwned>(parts: &Parts) -> Result<T, ApiError> {
    Query::try_from_uri(&parts.uri).map(|Query(query)| query).map_err(|error| {
        ApiError::new(Code::Unsupported, error.to_string()).with_status(StatusCode::BAD_REQUEST)
    })
}

/// Returns a response with headers and no body.
fn empty_response<const N: usize>(status: StatusCode, headers: [(HeaderName, String); N]) -> Response {
    response_with_headers(status, headers, Body::empty())
}

fn response_with_headers<const N: usize>(
    status: StatusCode,
    headers: [(HeaderName, String); N],
    body: Body,
) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in headers {
        set_header(&mut response, name, value);
    }
    response
}

fn set_header(response: &mut Response, name: HeaderName, value: String) {
    let value = HeaderValue::try_from(value)
        .expect("checked names, digests, media types, numbers and escaped text are printable ASCII");
    response.headers_mut().insert(name, value);
}

fn json_response(value: &impl serde::Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(json) => {
            response_with_headers(StatusCode::OK, [(CONTENT_TYPE, "application/json".into())], json.into())
        }
        Err(error) => ApiError::new(Code::Unknown, error.to_string()).into_response(),
    }
}

/// Removes the body from a response to HEAD. Content-Length remains the length that GET would return.
fn strip_body(response: &mut Response) {
    let length = response.body().size_hint().exact();
    if let Some(length) = length
        && !response.headers().contains_key(CONTENT_LENGTH)
    {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    *response.body_mut() = Body::empty();
}
