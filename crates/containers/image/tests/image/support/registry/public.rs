//! Makes the test registry behave like the public ones at their worst.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;

use super::faults::Authentication;
use super::{Registry, State, broken, is_anonymous, response, with_length};

/// User of a [`PublicRegistry`], who has no rate limit.
pub(crate) const USER: &str = "ann";
pub(crate) const PASSWORD: &str = "secret";
/// Time for each answer of a distant registry.
const DELAY: Duration = Duration::from_millis(600);
/// Start of the paths from which a host redirects to itself.
const OLD_PATH: &str = "/old";
/// Docker Hub's answer at its rate limit.
const LIMIT_BODY: &str = r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your unauthenticated pull rate limit."}]}"#;

/// Ways in which a registry is slow or unreliable.
#[derive(Default)]
pub(crate) struct Habits {
    /// Time before each answer.
    pub delay: Duration,
    /// Host to which authorized requests are redirected.
    pub redirects_to: Option<SocketAddr>,
    /// If set, anonymous requests for manifests get the status 429. A value other than 0 is sent as
    /// `Retry-After`.
    pub rate_limit: Option<u64>,
    /// If set, the first download of each path breaks in the middle. It has the paths so far.
    pub broken_paths: Option<HashSet<String>>,
    /// If set, it acts as a cache that has lost its registry: it fails requests that demand a fresh answer.
    pub confirms_nothing: bool,
    /// If set, no connection is used twice, so none survives the end of the server.
    pub closes_connections: bool,
}

/// Registry that demands tokens, and redirects each request to a second host. That host redirects to itself,
/// and demands its own tokens.
pub(crate) struct PublicRegistry {
    /// Host in the names of images.
    pub front: Registry,
    /// Host that has the images.
    pub storage: Registry,
}

impl PublicRegistry {
    /// Starts a registry that answers at once.
    pub(crate) async fn start() -> Self {
        let (front, storage) = (Registry::start().await, Registry::start().await);
        *front.state.authentication.lock() =
            Some(Authentication::OptionalLogin { username: USER, password: PASSWORD });
        front.state.habits.lock().redirects_to = Some(storage.address);
        *storage.state.authentication.lock() =
            Some(Authentication::ScopedToken { forbidden_repository: "secret" });
        PublicRegistry { front, storage }
    }

    /// From now on, each answer takes 600 ms, and the first download of everything breaks.
    pub(crate) fn worsen(&self) {
        self.slow_down();
        self.storage.state.habits.lock().broken_paths = Some(HashSet::new());
    }

    /// From now on, each answer takes 600 ms.
    pub(crate) fn slow_down(&self) {
        self.front.state.habits.lock().delay = DELAY;
        self.storage.state.habits.lock().delay = DELAY;
    }

    /// From now on, only [`USER`] gets manifests. Others are told to wait for `seconds`, unless that is 0.
    pub(crate) fn limit_rate(&self, seconds: u64) {
        self.front.state.habits.lock().rate_limit = Some(seconds);
    }
}

impl State {
    /// Answers a request, as late and as badly as the habits demand.
    pub(super) async fn answer_with_habits(&self, address: SocketAddr, request: Request) -> Response {
        let target = request.uri().to_string();
        if let Some(new) = target.strip_prefix(OLD_PATH) {
            return redirect(new);
        }
        let is_download = request.method() == Method::GET && request.uri().path().starts_with("/v2/");
        let delay = self.habits.lock().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let mut answer = self.answer(address, request).await;
        let breaks = is_download
            && answer.status() == StatusCode::OK
            && self.habits.lock().broken_paths.as_mut().is_some_and(|paths| paths.insert(target));
        if breaks {
            let bytes = to_bytes(answer.into_body(), usize::MAX).await.unwrap();
            answer = with_length(broken(bytes.slice(..bytes.len() / 2)), bytes.len());
        }
        if self.habits.lock().closes_connections {
            answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        answer
    }

    /// Returns the refusal or the redirect that the habits demand for an authorized request, if any.
    pub(super) fn divert(&self, request: &Request) -> Option<Response> {
        let habits = self.habits.lock();
        let path = request.uri().path();
        if habits.confirms_nothing
            && request.headers().get(header::CACHE_CONTROL).is_some_and(|value| value == "no-cache")
        {
            return Some(response(StatusCode::BAD_GATEWAY, ""));
        }
        if let Some(seconds) = habits.rate_limit
            && path.contains("/manifests/")
            && is_anonymous(request)
        {
            let mut refusal = response(StatusCode::TOO_MANY_REQUESTS, LIMIT_BODY);
            if seconds > 0 {
                refusal.headers_mut().insert(header::RETRY_AFTER, seconds.into());
            }
            return Some(refusal);
        }
        let path_and_query = request.uri().path_and_query()?;
        habits.redirects_to.map(|host| redirect(&format!("http://{host}{OLD_PATH}{path_and_query}")))
    }
}

fn redirect(location: &str) -> Response {
    let mut answer = response(StatusCode::TEMPORARY_REDIRECT, "");
    answer.headers_mut().insert(header::LOCATION, location.parse().unwrap());
    answer
}
