//! Parses request paths. A repository name has any number of components, so a path is parsed from its end.

use http::Method;
use percent_encoding::percent_decode_str;
use wharf_image::formats::digest::{Digest, DigestError};

use crate::access::{ALL_REPOSITORIES, Action, Permission};
use crate::name::{NameError, RepoName};
use crate::replication::REPLICATION_PATH;

/// Path of the routes that manage accounts.
const ACCOUNTS: &str = "/wharf/v1/accounts";

/// Resource that a path refers to.
#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    /// `/healthz`: whether the process responds
    Health,
    /// `/readyz`: whether the store responds
    Ready,
    /// `/metrics`: the registry's metrics
    Metrics,
    /// `/v2/token`: a bearer token for a client
    Token,
    /// `/wharf/v1/password`: a password for the holder of a certificate
    Password,
    /// `/wharf/v1/accounts`: the list of accounts
    Accounts,
    /// `/wharf/v1/accounts/NAME`. The name is not checked yet.
    Account(String),
    /// `/wharf/v1/replication`: requests of standbys
    Replication,
    /// `/v2/`: the check that the server supports this API version
    Version,
    /// `/v2/_catalog`: the list of repositories
    Catalog,
    /// `/v2/NAME/tags/list`: the tags of a repository
    Tags(RepoName),
    /// `/v2/NAME/manifests/REFERENCE`. The reference is not checked yet, because an invalid one means "not
    /// found" for reads, but is an error for writes.
    Manifest(RepoName, String),
    /// `/v2/NAME/blobs/DIGEST`: one blob
    Blob(RepoName, Digest),
    /// `/v2/NAME/blobs/uploads/`: the start of an upload
    Uploads(RepoName),
    /// `/v2/NAME/blobs/uploads/ID`. The ID is not checked yet.
    Upload(RepoName, String),
    /// `/v2/NAME/referrers/DIGEST`: the manifests that have this digest as their subject
    Referrers(RepoName, Digest),
    /// `/v2/NAME/_wharf/untagged/list`: manifests that no tag refers to
    Untagged(RepoName),
}

impl Route {
    /// Returns the permission that a request needs, or `None` if everyone may send it.
    pub(crate) fn permission(&self, method: &Method) -> Option<Permission<'_>> {
        let action = match *method {
            Method::GET | Method::HEAD => Action::Pull,
            Method::DELETE => Action::Delete,
            _ => Action::Push,
        };
        Some(match self {
            Route::Health | Route::Ready | Route::Metrics | Route::Token | Route::Password => return None,
            // `answer_standby` also checks that a request for replication comes from a registry.
            Route::Version | Route::Replication => Permission::LogIn,
            Route::Accounts | Route::Account(_) => Permission::ManageAccounts,
            Route::Catalog => Permission::Use(Action::Pull, ALL_REPOSITORIES),
            Route::Tags(repo) | Route::Referrers(repo, _) | Route::Untagged(repo) => {
                Permission::Use(Action::Pull, repo.as_str())
            }
            // A reference without a colon is a tag. Deleting a tag is a separate action, because nodes may
            // delete some tags, but no manifests.
            Route::Manifest(repo, reference) if action == Action::Delete && !reference.contains(':') => {
                Permission::Use(Action::DeleteTag, repo.as_str())
            }
            Route::Manifest(repo, _) | Route::Blob(repo, _) => Permission::Use(action, repo.as_str()),
            Route::Uploads(repo) | Route::Upload(repo, _) => Permission::Use(Action::Push, repo.as_str()),
        })
    }

    /// Returns the name of the kind of resource, for metrics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Route::Health | Route::Ready | Route::Metrics => "operation",
            Route::Token | Route::Password => "token",
            Route::Accounts | Route::Account(_) => "account",
            Route::Replication => "replication",
            Route::Version => "version",
            Route::Catalog => "catalog",
            Route::Tags(_) | Route::Untagged(_) => "tags",
            Route::Manifest(..) => "manifest",
            Route::Blob(..) => "blob",
            Route::Uploads(_) | Route::Upload(..) => "upload",
            Route::Referrers(..) => "referrers",
        }
    }
}

/// Errors in a request path.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RouteError {
    /// The path does not belong to an endpoint.
    #[error("no such endpoint")]
    Unknown,
    /// The repository name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The digest is invalid.
    #[error(transparent)]
    Digest(#[from] DigestError),
}

/// Parses the path of a request.
pub fn parse(path: &str) -> Result<Route, RouteError> {
    let path = percent_decode_str(path).decode_utf8().map_err(|_| RouteError::Unknown)?;
    if let Some(name) = path.strip_prefix(ACCOUNTS).and_then(|rest| rest.strip_prefix('/')) {
        return Ok(Route::Account(name.to_owned()));
    }
    let rest = match path.as_ref() {
        "/healthz" => return Ok(Route::Health),
        "/readyz" => return Ok(Route::Ready),
        "/metrics" => return Ok(Route::Metrics),
        REPLICATION_PATH => return Ok(Route::Replication),
        ACCOUNTS => return Ok(Route::Accounts),
        "/v2" | "/v2/" => return Ok(Route::Version),
        "/v2/token" => return Ok(Route::Token),
        "/wharf/v1/password" => return Ok(Route::Password),
        "/v2/_catalog" => return Ok(Route::Catalog),
        path => path.strip_prefix("/v2/").ok_or(RouteError::Unknown)?,
    };
    if let Some(name) = rest.strip_suffix("/tags/list") {
        return Ok(Route::Tags(name.parse()?));
    }
    if let Some(name) = rest.strip_suffix("/_wharf/untagged/list") {
        return Ok(Route::Untagged(name.parse()?));
    }
    if let Some(name) = rest.strip_suffix("/blobs/uploads/").or_else(|| rest.strip_suffix("/blobs/uploads")) {
        return Ok(Route::Uploads(name.parse()?));
    }
    // The other paths end with an ID, a tag or a digest. For `shop/web/manifests/1.0`, `parent` is
    // `shop/web/manifests`.
    let (parent, last) = rest.rsplit_once('/').ok_or(RouteError::Unknown)?;
    if let Some(name) = parent.strip_suffix("/blobs/uploads") {
        return Ok(Route::Upload(name.parse()?, last.to_owned()));
    }
    let (name, kind) = parent.rsplit_once('/').ok_or(RouteError::Unknown)?;
    match kind {
        "manifests" => Ok(Route::Manifest(name.parse()?, last.to_owned())),
        "blobs" => Ok(Route::Blob(name.parse()?, last.parse()?)),
        "referrers" => Ok(Route::Referrers(name.parse()?, last.parse()?)),
        _ => Err(RouteError::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repo(name: &str) -> RepoName {
        name.parse().unwrap()
    }

    #[test]
    fn repository_names_can_have_many_components_and_contain_reserved_words() {
        assert_eq!(parse("/v2/"), Ok(Route::Version));
        assert_eq!(parse("/v2/_catalog"), Ok(Route::Catalog));
        assert_eq!(parse("/v2/token"), Ok(Route::Token));
        assert_eq!(parse("/v2/token/tags/list"), Ok(Route::Tags(repo("token"))));
        assert_eq!(parse("/v2/a/b/c/tags/list"), Ok(Route::Tags(repo("a/b/c"))));
        assert_eq!(parse("/v2/a/b/_wharf/untagged/list"), Ok(Route::Untagged(repo("a/b"))));
        assert_eq!(parse("/v2/a/manifests/v1"), Ok(Route::Manifest(repo("a"), "v1".into())));
        assert_eq!(parse("/v2/blobs/manifests/blobs"), Ok(Route::Manifest(repo("blobs"), "blobs".into())));
        assert_eq!(parse("/v2/a/blobs/uploads/"), Ok(Route::Uploads(repo("a"))));
        assert_eq!(parse("/v2/a/blobs/uploads"), Ok(Route::Uploads(repo("a"))));
        assert_eq!(parse("/v2/a/b/blobs/uploads/x"), Ok(Route::Upload(repo("a/b"), "x".into())));
        let digest = format!("sha256:{}", "0".repeat(64));
        let escaped = digest.replace(':', "%3A");
        assert_eq!(
            parse(&format!("/v2/a/blobs/{escaped}")),
            Ok(Route::Blob(repo("a"), digest.parse().unwrap()))
        );
        assert_eq!(
            parse(&format!("/v2/a/referrers/{digest}")),
            Ok(Route::Referrers(repo("a"), digest.parse().unwrap()))
        );
    }

    #[test]
    fn reading_changing_and_deleting_need_different_permissions() {
        let needed = |path: &str, method: Method| {
            let route = parse(path).unwrap();
            route.permission(&method).map(|permission| permission.to_string())
        };
        let digest = format!("sha256:{}", "0".repeat(64));
        let blob = format!("/v2/a/b/blobs/{digest}");
        for (path, method, expected) in [
            ("/v2/", Method::GET, "log in"),
            ("/v2/_catalog", Method::GET, "pull all repositories"),
            ("/v2/a/b/tags/list", Method::GET, "pull a/b"),
            ("/v2/a/b/manifests/1", Method::HEAD, "pull a/b"),
            ("/v2/a/b/manifests/1", Method::PUT, "push a/b"),
            ("/v2/a/b/manifests/1", Method::DELETE, "delete a/b"),
            (blob.as_str(), Method::GET, "pull a/b"),
            (blob.as_str(), Method::DELETE, "delete a/b"),
            ("/v2/a/b/blobs/uploads/", Method::POST, "push a/b"),
            // Cancelling an upload belongs to pushing.
            ("/v2/a/b/blobs/uploads/1", Method::DELETE, "push a/b"),
            ("/wharf/v1/accounts", Method::GET, "manage accounts"),
            ("/wharf/v1/accounts/ci", Method::DELETE, "manage accounts"),
        ] {
            assert_eq!(needed(path, method).as_deref(), Some(expected), "{path}");
        }
        for path in ["/healthz", "/readyz", "/metrics", "/v2/token"] {
            assert_eq!(needed(path, Method::GET), None, "{path}");
        }
    }

    #[test]
    fn unknown_paths_and_invalid_names_are_rejected() {
        for path in ["", "/", "/v1/", "/v2/a", "/v2/a/b/c", "/v2/manifests/x", "/v2/%ff/tags/list"] {
            assert_eq!(parse(path), Err(RouteError::Unknown), "{path}");
        }
        for path in ["/v2/../tags/list", "/v2/A/manifests/x", "/v2/a/%2e%2e/manifests/x", "/v2//manifests/x"]
        {
            assert!(matches!(parse(path), Err(RouteError::Name(_))), "{path}");
        }
        assert!(matches!(parse("/v2/a/blobs/sha256:xyz"), Err(RouteError::Digest(_))));
    }
}
