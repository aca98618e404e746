//! Registry server for tests. It speaks the distribution protocol over HTTP, and can simulate faults.
//!
//! The tests of builds and of the cache use it too, so it needs no library that their crates lack.

pub(crate) mod faults;
pub(crate) mod public;
mod scopes;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use wharf_image::{Digest, ImageName};

use faults::{Authentication, Fault};
use public::Habits;

const TOKEN: &str = "a-good-token";
const ANONYMOUS_TOKEN: &str = "an-anonymous-token";

/// Content and settings of the registry.
#[derive(Default)]
pub(crate) struct State {
    pub blobs: Mutex<HashMap<Digest, Bytes>>,
    /// Manifests by `repository:tag` and `repository@digest`.
    pub manifests: Mutex<HashMap<String, (String, Bytes)>>,
    /// Faults by the digest of the blob.
    pub faults: Mutex<HashMap<Digest, Fault>>,
    /// Required authentication, if any.
    pub authentication: Mutex<Option<Authentication>>,
    /// Received data of unfinished uploads.
    pub uploads: Mutex<HashMap<u64, Vec<u8>>>,
    /// If set, the next chunk is lost after this number of bytes.
    pub lose_chunk: Mutex<Option<usize>>,
    /// If set, uploaded blobs are read slowly for this time, and manifests only after it.
    pub slow_uploads: Mutex<Option<Duration>>,
    /// If set, the next upload is not read after this number of bytes.
    pub stall_upload: Mutex<Option<usize>>,
    /// Manifests can only be deleted by digest, as in docker-registry 2.8.
    pub keeps_tags: AtomicBool,
    /// If set, every request gets this status.
    pub status: Mutex<Option<StatusCode>>,
    /// Ways in which it behaves like a public registry.
    pub habits: Mutex<Habits>,
    /// Received headers `Authorization`, including those for tokens.
    pub authorizations: Mutex<Vec<String>>,
    requests: Mutex<Vec<String>>,
    /// Queries of the requested URLs.
    pub queries: Mutex<Vec<String>>,
    /// Requested ranges of blobs.
    pub ranges: Mutex<Vec<String>>,
}

/// Running registry, which is stopped when dropped.
pub(crate) struct Registry {
    pub address: SocketAddr,
    pub state: Arc<State>,
    server: tokio::task::JoinHandle<()>,
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Registry {
    pub(crate) async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(State::default());
        let app = create_app(state.clone(), address);
        let server = tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        Registry { address, state, server }
    }

    /// Stops the server. When this returns, nothing listens on its port.
    pub(crate) async fn stop(mut self) {
        self.server.abort();
        assert!((&mut self.server).await.unwrap_err().is_cancelled());
    }

    /// From now on, every request gets the status 503.
    pub(crate) fn go_down(&self) {
        self.fail_with(Some(StatusCode::SERVICE_UNAVAILABLE));
    }

    /// From now on, every request gets `status`, or its usual answer for `None`.
    pub(crate) fn fail_with(&self, status: Option<StatusCode>) {
        *self.state.status.lock() = status;
    }

    /// From now on, requests need these credentials.
    pub(crate) fn require_password(&self, username: &'static str, password: &'static str) {
        *self.state.authentication.lock() = Some(Authentication::Basic { username, password });
    }

    /// Stores a manifest or index under a tag and under its digest, without checking what it refers to.
    pub(crate) fn insert_manifest(
        &self,
        repository: &str,
        tag: &str,
        media_type: &str,
        document: &str,
    ) -> Digest {
        let digest = Digest::of(document.as_bytes());
        let mut manifests = self.state.manifests.lock();
        for key in [format!("{repository}:{tag}"), format!("{repository}@{digest}")] {
            manifests.insert(key, (media_type.to_owned(), document.to_owned().into()));
        }
        digest
    }

    /// Returns the name of an image in this registry. `rest` is the repository, with or without a tag.
    pub(crate) fn name(&self, rest: &str) -> ImageName {
        format!("{}/{rest}", self.address).parse().unwrap()
    }

    /// Returns the requests so far as `METHOD path`, and clears the list.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.state.requests.lock())
    }

    /// Simulates a fault for requests of the blob with this digest.
    pub(crate) fn fault(&self, digest: Digest, fault: Fault) {
        self.state.faults.lock().insert(digest, fault);
    }
}

fn create_app(state: Arc<State>, address: SocketAddr) -> axum::Router {
    axum::Router::new().fallback(move |request: Request| {
        let state = state.clone();
        async move { state.answer_with_habits(address, request).await }
    })
}

fn response(status: StatusCode, body: impl Into<Body>) -> Response {
    Response::builder().status(status).body(body.into()).unwrap()
}

fn error(status: StatusCode, code: &str) -> Response {
    response(status, format!(r#"{{"errors":[{{"code":"{code}","message":"it is {code}"}}]}}"#))
}

impl State {
    async fn answer(&self, address: SocketAddr, request: Request) -> Response {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        self.authorizations.lock().extend(find_authorization(&request));
        let status = *self.status.lock();
        if let Some(status) = status {
            return error(status, "UNAVAILABLE");
        }
        if path == "/token" && method == Method::POST {
            let form = to_bytes(request.into_body(), 1 << 16).await.unwrap();
            return self.exchange_identity_token(std::str::from_utf8(&form).unwrap());
        }
        if path == "/token" {
            return self.issue_token(&request);
        }
        self.requests.lock().push(format!("{method} {path}"));
        self.queries.lock().extend(request.uri().query().map(str::to_owned));
        if let Some(refusal) = self.refuse(address, &request) {
            return refusal;
        }
        if let Some(diversion) = self.divert(&request) {
            return diversion;
        }
        let rest = path.strip_prefix("/v2/").unwrap_or_default();
        if let Some((repository, reference)) = rest.split_once("/manifests/") {
            let by_digest = reference.contains(':');
            let key = format!("{repository}{}{reference}", if by_digest { '@' } else { ':' });
            return self.handle_manifest(&method, repository, &key, request).await;
        }
        if rest == "_catalog" || rest.ends_with("/tags/list") {
            return self.list_names(&request, rest);
        }
        if let Some((_, upload)) = rest.split_once("/blobs/uploads/") {
            return self.handle_upload(&method, &path, upload, request).await;
        }
        match rest.split_once("/blobs/").and_then(|(_, digest)| digest.parse().ok()) {
            Some(digest) => {
                let range = request.headers().get(header::RANGE).map(|r| r.to_str().unwrap().to_owned());
                drop(request);
                self.send_blob(&method, digest, range).await
            }
            None => error(StatusCode::NOT_FOUND, "UNKNOWN"),
        }
    }

    /// Returns the refusal of a request without the required authentication, or `None` if the request is
    /// accepted.
    fn refuse(&self, address: SocketAddr, request: &Request) -> Option<Response> {
        let authentication = self.authentication.lock().clone()?;
        let sent = find_authorization(request);
        let (wanted, challenge) = match authentication {
            Authentication::OptionalLogin { .. } if is_anonymous(request) => return None,
            Authentication::Basic { username, password } => {
                (encode_basic(username, password), "Basic realm=\"test\"".to_owned())
            }
            Authentication::Token { .. }
            | Authentication::OptionalLogin { .. }
            | Authentication::IdentityToken(_) => (
                format!("Bearer {TOKEN}"),
                format!("Bearer realm=\"http://{address}/token\",service=\"test\",scope=\"x\""),
            ),
            Authentication::ScopedToken { .. } => {
                let granted =
                    sent.as_deref().and_then(|sent| sent.strip_prefix("Bearer ")).unwrap_or_default();
                let (is_granted, challenge) = scopes::check(request, granted);
                if is_granted {
                    return None;
                }
                let realm = format!("realm=\"http://{address}/token\",service=\"test\"");
                (String::new(), format!("Bearer {realm},scope=\"{challenge}\""))
            }
        };
        if sent.as_deref() == Some(&wanted) {
            return None;
        }
        let mut refusal = error(StatusCode::UNAUTHORIZED, "UNAUTHORIZED");
        refusal.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.parse().unwrap());
        Some(refusal)
    }

    /// Exchanges an identity token for an access token.
    fn exchange_identity_token(&self, form: &str) -> Response {
        let url = reqwest::Url::parse(&format!("http://registry/?{form}")).unwrap();
        let form: HashMap<String, String> = url.query_pairs().into_owned().collect();
        let has_field = |key: &str, value: &str| form.get(key).is_some_and(|sent| sent == value);
        match *self.authentication.lock() {
            Some(Authentication::IdentityToken(token))
                if has_field("grant_type", "refresh_token")
                    && has_field("refresh_token", token)
                    && has_field("service", "test") =>
            {
                response(StatusCode::OK, format!(r#"{{"access_token":"{TOKEN}","expires_in":300}}"#))
            }
            _ => error(StatusCode::UNAUTHORIZED, "DENIED"),
        }
    }

    /// Issues an access token for the credentials in a request.
    fn issue_token(&self, request: &Request) -> Response {
        let sent = find_authorization(request);
        let (username, password) = match self.authentication.lock().clone() {
            Some(Authentication::OptionalLogin { .. }) if sent.is_none() => {
                return response(StatusCode::OK, format!(r#"{{"token":"{ANONYMOUS_TOKEN}"}}"#));
            }
            Some(
                Authentication::Token { username, password }
                | Authentication::OptionalLogin { username, password },
            ) => (username, password),
            Some(Authentication::ScopedToken { forbidden_repository }) => {
                return match scopes::issue(request, forbidden_repository) {
                    Ok(token) => response(StatusCode::OK, format!(r#"{{"token":"{token}"}}"#)),
                    Err(status) => error(status, "DENIED"),
                };
            }
            _ => return error(StatusCode::NOT_FOUND, "UNKNOWN"),
        };
        if sent != Some(encode_basic(username, password)) {
            return error(StatusCode::UNAUTHORIZED, "DENIED");
        }
        response(StatusCode::OK, format!(r#"{{"token":"{TOKEN}","expires_in":300}}"#))
    }

    /// Stores, deletes or returns a manifest. `key` is its key in `manifests`.
    async fn handle_manifest(
        &self,
        method: &Method,
        repository: &str,
        key: &str,
        request: Request,
    ) -> Response {
        if method == Method::PUT {
            let delay = *self.slow_uploads.lock();
            tokio::time::sleep(delay.unwrap_or_default()).await;
            let media_type = request.headers()[header::CONTENT_TYPE].to_str().unwrap().to_owned();
            let bytes = to_bytes(request.into_body(), 1 << 23).await.unwrap();
            let digest = Digest::of(&bytes);
            let mut manifests = self.manifests.lock();
            manifests.insert(key.to_owned(), (media_type.clone(), bytes.clone()));
            manifests.insert(format!("{repository}@{digest}"), (media_type, bytes));
            return response(StatusCode::CREATED, "");
        }
        let Some((media_type, bytes)) = self.manifests.lock().get(key).cloned() else {
            return error(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN");
        };
        if method == Method::DELETE && !key.contains('@') && self.keeps_tags.load(Ordering::Relaxed) {
            return error(StatusCode::BAD_REQUEST, "DIGEST_INVALID");
        }
        if method == Method::DELETE {
            return self.delete_manifest(key, &bytes);
        }
        Response::builder()
            .header(header::CONTENT_TYPE, media_type)
            .header("docker-content-digest", Digest::of(&bytes).to_string())
            .body(if method == Method::HEAD { Body::empty() } else { bytes.into() })
            .unwrap()
    }

    /// Lists names in pages of one name, with an empty first page. As in Quay, only the link leads to the
    /// next page.
    fn list_names(&self, request: &Request, path: &str) -> Response {
        let manifests = self.manifests.lock();
        let tagged =
            manifests.keys().filter_map(|key| key.split_once(':')).filter(|(name, _)| !name.contains('@'));
        let mut names: Vec<String> = match path.strip_suffix("/tags/list") {
            Some(repository) => {
                tagged.filter(|(name, _)| *name == repository).map(|(_, tag)| tag.into()).collect()
            }
            None => tagged.map(|(name, _)| name.into()).collect(),
        };
        names.sort();
        names.dedup();
        let page: usize = query_values(request, "next_page").first().map_or(0, |page| page.parse().unwrap());
        let listed: Vec<&String> =
            page.checked_sub(1).and_then(|index| names.get(index)).into_iter().collect();
        let key = if path == "_catalog" { "repositories" } else { "tags" };
        let mut answer = response(StatusCode::OK, serde_json::json!({key: listed}).to_string());
        if page < names.len() {
            let link = format!("</v2/{path}?next_page={}>; rel=\"next\"", page + 1);
            answer.headers_mut().insert(header::LINK, link.parse().unwrap());
        }
        answer
    }

    fn delete_manifest(&self, key: &str, bytes: &Bytes) -> Response {
        let mut manifests = self.manifests.lock();
        if key.contains('@') {
            // The tags of a manifest are deleted with it.
            let repository = key.split('@').next().unwrap_or_default();
            let prefixes = [format!("{repository}:"), format!("{repository}@")];
            manifests.retain(|key, (_, other)| {
                *other != *bytes || !prefixes.iter().any(|prefix| key.starts_with(prefix))
            });
        } else {
            manifests.remove(key);
        }
        response(StatusCode::ACCEPTED, "")
    }

    /// Returns a blob, from the start of `range` if given. Simulates the fault for this blob, if there is
    /// one.
    async fn send_blob(&self, method: &Method, digest: Digest, range: Option<String>) -> Response {
        let Some(bytes) = self.blobs.lock().get(&digest).cloned() else {
            return error(StatusCode::NOT_FOUND, "BLOB_UNKNOWN");
        };
        if method == Method::HEAD {
            return response(StatusCode::OK, "");
        }
        self.ranges.lock().extend(range.clone());
        let mut start: usize = range
            .map_or(0, |r| r.strip_prefix("bytes=").unwrap().strip_suffix('-').unwrap().parse().unwrap());
        let fault = self.faults.lock().get(&digest).cloned();
        match fault {
            None => {}
            Some(Fault::Corrupt) => {
                let mut bytes = bytes.to_vec();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                return response(StatusCode::OK, bytes);
            }
            Some(Fault::Short(length)) => return response(StatusCode::OK, bytes.slice(..length)),
            Some(Fault::BreakOnce(at)) => {
                self.faults.lock().remove(&digest);
                return with_length(broken(bytes.slice(..at)), bytes.len());
            }
            Some(Fault::HoldSecondHalf(permits)) => {
                let (first, second) = (bytes.slice(..bytes.len() / 2), bytes.slice(bytes.len() / 2..));
                let rest = futures::stream::once(async move {
                    permits.acquire().await.unwrap().forget();
                    second
                });
                let pieces = futures::stream::iter([first]).chain(rest).map(Ok::<Bytes, io::Error>);
                return with_length(response(StatusCode::OK, Body::from_stream(pieces)), bytes.len());
            }
            Some(Fault::BreakOnceWithoutRanges(at)) => {
                if start == 0 {
                    return broken(bytes.slice(..at));
                }
                self.faults.lock().remove(&digest);
                start = 0;
            }
            Some(Fault::Unavailable(0)) => {}
            Some(Fault::Unavailable(n)) => {
                self.faults.lock().insert(digest, Fault::Unavailable(n - 1));
                return error(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE");
            }
            Some(Fault::Busy(retry_after)) => {
                self.faults.lock().remove(&digest);
                let mut busy = error(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS");
                busy.headers_mut().insert(header::RETRY_AFTER, retry_after.parse().unwrap());
                return busy;
            }
            Some(Fault::Cut(0)) => {}
            Some(Fault::Cut(n)) => {
                self.faults.lock().insert(digest, Fault::Cut(n - 1));
                // The cuts are usually small, so that the blob lasts for all of them.
                let at = start + 1 + draw_number() as usize % (bytes.len() - start).div_ceil(8);
                return broken_from(bytes.slice(start..at), start, bytes.len());
            }
            Some(Fault::Hold(permits)) => permits.acquire().await.unwrap().forget(),
        }
        if start == 0 {
            return response(StatusCode::OK, bytes);
        }
        let total = bytes.len();
        let mut answer = response(StatusCode::PARTIAL_CONTENT, bytes.slice(start..));
        let range = format!("bytes {start}-{}/{total}", total - 1);
        answer.headers_mut().insert(header::CONTENT_RANGE, range.parse().unwrap());
        answer
    }

    /// Handles a request of an upload. `upload` is its id, or empty if the request starts an upload.
    async fn handle_upload(&self, method: &Method, path: &str, upload: &str, request: Request) -> Response {
        if method == Method::POST {
            let mounted = query_values(&request, "mount").first().and_then(|digest| digest.parse().ok());
            if mounted.is_some_and(|digest: Digest| self.blobs.lock().contains_key(&digest)) {
                return response(StatusCode::CREATED, "");
            }
            let id = draw_number();
            self.uploads.lock().insert(id, Vec::new());
            return upload_response(StatusCode::ACCEPTED, &format!("{path}{id}"), 0);
        }
        let id: u64 = upload.parse().unwrap();
        let Some(length) = self.uploads.lock().get(&id).map(Vec::len) else {
            return error(StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN");
        };
        if method == Method::DELETE {
            self.uploads.lock().remove(&id);
            return response(StatusCode::NO_CONTENT, "");
        }
        let range = request.headers().get(header::CONTENT_RANGE).map(|r| r.to_str().unwrap().to_owned());
        let digest =
            request.uri().query().and_then(|q| q.split_once("digest=")).map(|(_, d)| d.replace("%3A", ":"));
        if let Some(range) = range
            && range.split_once('-').unwrap().0 != length.to_string()
        {
            return error(StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID");
        }
        if !self.receive_upload(id, request.into_body()).await {
            return error(StatusCode::BAD_REQUEST, "INTERRUPTED");
        }
        if method == Method::PATCH
            && let Some(received_length) = self.lose_chunk.lock().take()
        {
            self.uploads.lock().get_mut(&id).unwrap().truncate(length + received_length);
            return error(StatusCode::BAD_GATEWAY, "LOST");
        }
        let length = self.uploads.lock()[&id].len();
        if method == Method::GET {
            return upload_response(StatusCode::NO_CONTENT, path, length);
        }
        if method == Method::PATCH {
            return upload_response(StatusCode::ACCEPTED, path, length);
        }
        // The remaining method, PUT, completes the upload.
        let digest: Digest = digest.unwrap().parse().unwrap();
        let bytes = self.uploads.lock().remove(&id).unwrap();
        if digest.check(&bytes).is_err() {
            return error(StatusCode::BAD_REQUEST, "DIGEST_INVALID");
        }
        self.blobs.lock().insert(digest, bytes.into());
        response(StatusCode::CREATED, "")
    }

    /// Adds a body to an upload. Returns false if the client closes the connection early.
    async fn receive_upload(&self, id: u64, body: Body) -> bool {
        let slow_until = self.slow_uploads.lock().map(|time| Instant::now() + time);
        let mut pieces = body.into_data_stream();
        let mut received = 0;
        let mut pause_at = 0;
        while let Some(piece) = pieces.next().await {
            let Ok(piece) = piece else { return false };
            received += piece.len();
            if let Some(bytes) = self.uploads.lock().get_mut(&id) {
                bytes.extend_from_slice(&piece);
            }
            let stalls = self.stall_upload.lock().take_if(|limit| received >= *limit).is_some();
            if stalls {
                std::future::pending::<()>().await;
            }
            if slow_until.is_some_and(|end| Instant::now() < end) && received >= pause_at {
                pause_at = received + (256 << 10);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        true
    }
}

/// Returns a random number.
fn draw_number() -> u64 {
    RandomState::new().hash_one(0_u8)
}

fn find_authorization(request: &Request) -> Option<String> {
    request.headers().get(header::AUTHORIZATION).map(|value| value.to_str().unwrap().to_owned())
}

/// Returns whether a request has the token that is issued without a login.
fn is_anonymous(request: &Request) -> bool {
    find_authorization(request).is_some_and(|sent| sent.ends_with(ANONYMOUS_TOKEN))
}

/// Announces the length of a body that is sent in pieces.
fn with_length(mut answer: Response, length: usize) -> Response {
    answer.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    answer
}

/// Returns the values of a parameter in a request's URL.
pub(crate) fn query_values(request: &Request, name: &str) -> Vec<String> {
    let url = reqwest::Url::parse(&format!("http://registry{}", request.uri())).unwrap();
    url.query_pairs().filter(|(key, _)| key == name).map(|(_, value)| value.into_owned()).collect()
}

fn upload_response(status: StatusCode, location: &str, received: usize) -> Response {
    let mut answer = response(status, "");
    answer.headers_mut().insert(header::LOCATION, location.parse().unwrap());
    answer.headers_mut().insert(header::RANGE, format!("0-{}", received.saturating_sub(1)).parse().unwrap());
    answer
}

/// Sends a part of a range, then closes the connection.
fn broken_from(bytes: Bytes, start: usize, total: usize) -> Response {
    let mut answer = broken(bytes);
    if start > 0 {
        *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        let range = format!("bytes {start}-{}/{total}", total - 1);
        answer.headers_mut().insert(header::CONTENT_RANGE, range.parse().unwrap());
    }
    answer
}

/// Sends some bytes, then closes the connection.
fn broken(bytes: Bytes) -> Response {
    let pieces = futures::stream::iter([Ok(bytes)]);
    let end = futures::stream::once(async {
        // Let the bytes be sent before the connection is closed.
        tokio::task::yield_now().await;
        Err(io::Error::other("broken on purpose"))
    });
    response(StatusCode::OK, Body::from_stream(pieces.chain(end)))
}

/// Returns the value of the header `Authorization` for these credentials.
fn encode_basic(username: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{username}:{password}")))
}
