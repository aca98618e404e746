//! Lists repositories, tags, untagged manifests and referrers, in pages. A *referrer* is a manifest, such as
//! a signature, that names another manifest as its `subject`.

use axum::response::Response;
use http::header::{CONTENT_TYPE, LINK};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;
use wharf_image::formats::digest::Digest;
use wharf_units::format_utc;

use super::{ApiResult, FILTERS_APPLIED, json_response, set_header};
use crate::error::{ApiError, Code};
use crate::manifest::OCI_INDEX;
use crate::name::RepoName;
use crate::storage::{Page, Storage};

/// Maximum number of names in one response.
const MAX_PAGE: usize = 10_000;

#[derive(Deserialize)]
pub(super) struct PageQuery {
    /// Maximum number of names. Parsed later, so that an invalid number gets the same error code as in
    /// Docker's registry.
    n: Option<String>,
    /// Last name of the previous page.
    last: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct ReferrersQuery {
    #[serde(rename = "artifactType")]
    artifact_type: Option<String>,
    /// Digest after which the page starts, from the link in the previous response.
    last: Option<String>,
}

impl PageQuery {
    fn size(&self) -> Result<usize, ApiError> {
        let Some(text) = &self.n else { return Ok(MAX_PAGE) };
        match text.parse::<usize>() {
            Ok(n) => Ok(n.min(MAX_PAGE)),
            Err(_) => Err(ApiError::new(Code::PaginationNumberInvalid, "n must be a number")),
        }
    }
}

/// Lists the repositories that the sender may see. `is_hidden` returns `true` for the others.
pub(super) async fn list_repositories(
    storage: &Storage,
    query: PageQuery,
    is_hidden: &(dyn Fn(&str) -> bool + Sync),
) -> ApiResult {
    let n = query.size()?;
    let page = storage.catalog(query.last.as_deref(), n, is_hidden).await?;
    Ok(with_next_link(json_response(&json!({"repositories": page.names})), &page, "/v2/_catalog", n))
}

pub(super) async fn list_tags(storage: &Storage, repo: &RepoName, query: PageQuery) -> ApiResult {
    let n = query.size()?;
    let page = storage.tags(repo, query.last.as_deref(), n).await?;
    let response = json_response(&json!({"name": repo.as_str(), "tags": page.names}));
    Ok(with_next_link(response, &page, &format!("/v2/{repo}/tags/list"), n))
}

/// Lists the manifests that no tag leads to. Only Wharf's registry has this endpoint.
pub(super) async fn list_untagged(storage: &Storage, repo: &RepoName, query: PageQuery) -> ApiResult {
    let n = query.size()?;
    // Sorted by digest, so that a page can start after the last digest of the previous one.
    let mut manifests = storage.untagged(repo).await?;
    if let Some(last) = &query.last {
        manifests.retain(|manifest| manifest.digest.to_string() > *last);
    }
    let more = manifests.len() > n;
    manifests.truncate(n);
    let entries = manifests.iter().map(|manifest| {
        let pushed = format_utc(manifest.pushed);
        json!({"digest": manifest.digest.to_string(), "size": manifest.size, "pushed": pushed})
    });
    let response = json_response(&json!({"name": repo.as_str(), "manifests": entries.collect::<Vec<_>>()}));
    let names = manifests.iter().map(|manifest| manifest.digest.to_string()).collect();
    Ok(with_next_link(response, &Page { names, more }, &format!("/v2/{repo}/_wharf/untagged/list"), n))
}

/// Adds a link to the next page. Names of repositories and tags need no escaping.
fn with_next_link(mut response: Response, page: &Page, path: &str, n: usize) -> Response {
    if page.more
        && let Some(last) = page.names.last()
    {
        add_link(&mut response, &format!("{path}?n={n}&last={last}"));
    }
    response
}

fn add_link(response: &mut Response, address: &str) {
    set_header(response, LINK, format!("<{address}>; rel=\"next\""));
}

pub(super) async fn list_referrers(
    storage: &Storage,
    repo: &RepoName,
    subject: &Digest,
    query: ReferrersQuery,
) -> ApiResult {
    let last = match query.last.as_deref().map(str::parse::<Digest>) {
        None => None,
        Some(Ok(digest)) => Some(digest),
        Some(Err(error)) => return Err(ApiError::new(Code::DigestInvalid, error.to_string())),
    };
    let artifact_type = query.artifact_type.filter(|kind| !kind.is_empty());
    let page = storage.referrers(repo, subject, artifact_type.as_deref(), last.as_ref()).await?;
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": page.referrers});
    let mut response = json_response(&index);
    set_header(&mut response, CONTENT_TYPE, OCI_INDEX.to_owned());
    let mut filter = String::new();
    if let Some(kind) = &artifact_type {
        set_header(&mut response, FILTERS_APPLIED, "artifactType".to_owned());
        filter = format!("&artifactType={}", utf8_percent_encode(kind, NON_ALPHANUMERIC));
    }
    if let Some(next) = page.next {
        add_link(&mut response, &format!("/v2/{repo}/referrers/{subject}?last={next}{filter}"));
    }
    Ok(response)
}
