//! Logs clients in with the protocol of docker, podman, skopeo and containerd. A request without an identity
//! gets a challenge: the address of the token service, and the needed scope. The client gets a token there
//! for its password, and repeats the request with the token.

use std::time::{Duration, SystemTime};

use axum::body::Body;
use http::header::{CACHE_CONTROL, HOST, HeaderValue, WWW_AUTHENTICATE};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, StatusCode};
use serde_json::json;

use super::{Api, ApiResult, Client, body, json_response, method_not_allowed};
use crate::access::{
    Access, Action, Credentials, LoginError, Permission, Scope, TOKEN_LIFETIME, basic_credentials,
};
use crate::error::{ApiError, Code};
use crate::name::RepoName;

/// Name of the registry in challenges. Clients send it back.
const SERVICE: &str = "wharf-registry";
/// Maximum length of a rejected user name in the log, in characters.
const MAX_LOGGED_NAME: usize = 80;
/// Maximum size of a form, in bytes.
const MAX_FORM_BYTES: usize = 16 * 1024;
/// Maximum time for receiving a form. Clients without an identity could otherwise occupy all connections.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// Issues a token. The password is in the headers (GET), or in a form as in OAuth2 (POST). A GET request
/// without a password gets a token for anonymous access, if the registry allows any.
pub(super) async fn issue(api: &Api, client: &Client, parts: &Parts, body: &mut Body) -> ApiResult {
    let (fields, credentials) = match parts.method {
        Method::GET => {
            (parse_form(parts.uri.query().unwrap_or_default().as_bytes()), basic_credentials(&parts.headers))
        }
        Method::POST => {
            let fields = receive_form(body).await?;
            let credentials = read_form_credentials(&fields)?;
            (fields, Some(credentials))
        }
        _ => return Err(method_not_allowed("GET, POST")),
    };
    // A request with several scopes repeats the field, or separates them by spaces.
    let scopes: Vec<&str> =
        fields.iter().filter(|(name, _)| name == "scope").map(|(_, value)| value.as_str()).collect();
    // Attempts are throttled. Only a successful one frees its permit at once.
    let permit = api.begin_login(client).await;
    let issued =
        api.access.issue_token(client.certificate.as_ref(), credentials.as_ref(), &scopes.join(" ")).await;
    let token = issued.map_err(|error| {
        if let (LoginError::Rejected(_), Some(Credentials { user, .. })) = (&error, &credentials) {
            let user: String = user.chars().take(MAX_LOGGED_NAME).collect();
            tracing::warn!(client = %client.addr, user, "rejected a login");
        }
        convert_login_error(error)
    })?;
    permit.mark_successful();
    // This lifts the listener's limits for anonymous connections.
    client.admission.mark_authenticated();
    // Clients expect the token under one of these names.
    let mut response = json_response(&json!({
        "token": token,
        "access_token": token,
        "expires_in": TOKEN_LIFETIME.as_secs(),
    }));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Issues a temporary password to a client with a certificate. A client that presents only a password or a
/// token gets none, because it could otherwise extend its access forever.
pub(super) async fn issue_password(access: &Access, client: &Client) -> ApiResult {
    let issued = access.issue_password(client.certificate.as_ref()).await;
    let (password, expires) = issued.map_err(convert_login_error)?;
    let lifetime = expires.duration_since(SystemTime::now()).unwrap_or_default();
    let mut response = json_response(&json!({ "password": password, "expires_in": lifetime.as_secs() }));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Reads the form in the body of a request, with limits on its size and time.
async fn receive_form(body: &mut Body) -> Result<Vec<(String, String)>, ApiError> {
    let received = tokio::time::timeout(FORM_TIMEOUT, body::read(body, MAX_FORM_BYTES)).await;
    let received = received.map_err(|_| {
        ApiError::new(Code::Unknown, "the form was not received in time")
            .with_status(StatusCode::REQUEST_TIMEOUT)
    })?;
    let form = received?.ok_or_else(|| {
        ApiError::new(Code::SizeInvalid, format!("the form has more than {MAX_FORM_BYTES} bytes"))
            .with_status(StatusCode::PAYLOAD_TOO_LARGE)
    })?;
    Ok(parse_form(&form))
}

fn parse_form(text: &[u8]) -> Vec<(String, String)> {
    form_urlencoded::parse(text).into_owned().collect()
}

fn read_form_credentials(fields: &[(String, String)]) -> Result<Credentials, ApiError> {
    let field = |key: &str| fields.iter().find(|(name, _)| name == key).map(|(_, value)| value.clone());
    match (field("grant_type").as_deref(), field("username"), field("password")) {
        (Some("password"), Some(user), Some(password)) => Ok(Credentials { user, password }),
        _ => Err(ApiError::new(
            Code::Unauthorized,
            "this registry issues tokens only for a user name and a password (grant_type=password)",
        )),
    }
}

/// Returns the response to a request whose sender cannot be identified.
pub(super) fn convert_login_error(error: LoginError) -> ApiError {
    match error {
        LoginError::Rejected(reason) => ApiError::new(Code::Unauthorized, reason),
        LoginError::Unavailable(_) => {
            ApiError::new(Code::Unknown, error.to_string()).with_status(StatusCode::SERVICE_UNAVAILABLE)
        }
        LoginError::Storage(error) => error.into(),
    }
}

/// Adds the challenge to an error response. Returns the error unchanged if the address of this registry is
/// unknown. `source` is the repository from which the request mounts a blob, so that the client gets a token
/// for both repositories.
pub(super) fn add_challenge(
    error: ApiError,
    external_url: Option<&str>,
    client: &Client,
    parts: &Parts,
    needed: Permission<'_>,
    source: Option<&RepoName>,
) -> ApiError {
    let scheme = if client.has_tls { "https" } else { "http" };
    let requested_url = || find_requested_host(parts).map(|host| format!("{scheme}://{host}"));
    let Some(url) = external_url.map(str::to_owned).or_else(requested_url) else { return error };
    let base = url.trim_end_matches('/');
    let mut challenge = format!("Bearer realm=\"{base}/v2/token\",service=\"{SERVICE}\"");
    if let Permission::Use(action, repository) = needed {
        let mut scopes = vec![Scope::format_needed(action, repository)];
        if let Some(source) = source {
            scopes.push(Scope::format_needed(Action::Pull, source.as_str()));
        }
        challenge.push_str(&format!(",scope=\"{}\"", scopes.join(" ")));
    }
    error.with_header(WWW_AUTHENTICATE, &challenge)
}

/// Returns the host and port that the client has requested.
fn find_requested_host(parts: &Parts) -> Option<String> {
    if let Some(authority) = parts.uri.authority() {
        return Some(authority.to_string());
    }
    let authority: Authority = parts.headers.get(HOST)?.to_str().ok()?.parse().ok()?;
    Some(authority.to_string())
}
