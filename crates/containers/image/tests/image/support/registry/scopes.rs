//! Tokens of the test registry. A token consists of the scopes that it grants, such as `repository:app:pull`.

use axum::extract::Request;
use axum::http::{Method, StatusCode};

use super::query_values;

/// Returns whether a token (its scopes, separated by spaces) allows a request, and the scope for the
/// challenge. As in some registries, the challenge does not contain the scope for the source of a mounted
/// blob.
pub(crate) fn check(request: &Request, token: &str) -> (bool, String) {
    let path = request.uri().path().strip_prefix("/v2/").unwrap_or_default();
    let end = ["/manifests/", "/blobs/", "/tags/"].iter().find_map(|part| path.find(part));
    let repository = &path[..end.unwrap_or(0)];
    let actions = match *request.method() {
        Method::GET | Method::HEAD => "pull",
        Method::DELETE if path.contains("/manifests/") => "*",
        _ => "pull,push",
    };
    let challenge = format!("repository:{repository}:{actions}");
    let mut needed = split_actions(&challenge);
    needed.extend(query_values(request, "from").iter().map(|from| format!("repository:{from}:pull")));
    let granted: Vec<String> = token.split(' ').flat_map(split_actions).collect();
    (needed.iter().all(|scope| granted.contains(scope)), challenge)
}

/// Returns the token for a request, which contains the requested scopes, or the status of the refusal. Nobody
/// gets access to `forbidden_repository`, and only some actions are known.
pub(crate) fn issue(request: &Request, forbidden_repository: &str) -> Result<String, StatusCode> {
    let scopes = query_values(request, "scope");
    if scopes.iter().any(|scope| scope.starts_with(&format!("repository:{forbidden_repository}:"))) {
        return Err(StatusCode::UNAUTHORIZED);
    }
    let mut actions =
        scopes.iter().filter_map(|scope| scope.rsplit_once(':')).flat_map(|(_, a)| a.split(','));
    if !actions.all(|action| ["pull", "push", "*"].contains(&action)) {
        return Err(StatusCode::BAD_REQUEST);
    }
    Ok(scopes.join(" "))
}

/// Returns one scope per action.
fn split_actions(scope: &str) -> Vec<String> {
    let (resource, actions) = scope.rsplit_once(':').unwrap_or_default();
    actions.split(',').map(|action| format!("{resource}:{action}")).collect()
}
