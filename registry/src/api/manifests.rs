//! Reads, pushes and deletes manifests.

use axum::body::Body;
use axum::response::Response;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, LOCATION};
use http::request::Parts;
use wharf_image::formats::digest::Digest;

use super::{ApiResult, CONTENT_DIGEST, SUBJECT, body, empty_response, response_with_headers, set_header};
use crate::error::{ApiError, Code};
use crate::manifest::{MAX_MANIFEST_BYTES, Manifest};
use crate::name::{Reference, RepoName, Tag};
use crate::storage::{Storage, StoredManifest};

/// Header with the tags that a push by digest has set.
const TAGS: HeaderName = HeaderName::from_static("oci-tag");
/// Maximum number of tags in one push.
const MAX_TAGS: usize = 100;

pub(super) async fn get(storage: &Storage, repo: &RepoName, reference: &str) -> ApiResult {
    Ok(respond(storage.pull_manifest(repo, &parse_existing_reference(reference)?).await?))
}

/// Returns the same response as [`get`]; the server omits its body. A client that pushes an image asks this
/// to skip the manifests that exist, and then relies on them. So `confirm_manifest` protects the manifest
/// from garbage collection for another grace period.
pub(super) async fn head(storage: &Storage, repo: &RepoName, reference: &str) -> ApiResult {
    Ok(respond(storage.confirm_manifest(repo, &parse_existing_reference(reference)?).await?))
}

fn respond(stored: StoredManifest) -> Response {
    let headers = [(CONTENT_TYPE, stored.media_type), (CONTENT_DIGEST, stored.digest.to_string())];
    response_with_headers(StatusCode::OK, headers, stored.content.into())
}

/// Stores a manifest. `reference` is either the tag to set, or the digest that the content must have.
pub(super) async fn put(
    storage: &Storage,
    repo: &RepoName,
    reference: &str,
    parts: &Parts,
    body: &mut Body,
) -> ApiResult {
    let reference: Reference = reference.parse()?;
    let is_push_by_digest = matches!(reference, Reference::Digest(_));
    let content = body::read(body, MAX_MANIFEST_BYTES).await?.ok_or_else(|| {
        let message = format!("the manifest has more than {MAX_MANIFEST_BYTES} bytes");
        ApiError::new(Code::ManifestInvalid, message).with_status(StatusCode::PAYLOAD_TOO_LARGE)
    })?;
    let (digest, tags) = match reference {
        Reference::Tag(tag) => (Digest::of(&content), vec![tag]),
        Reference::Digest(expected) => {
            let actual = expected.algorithm().digest(&content);
            if actual != expected {
                let message = format!("the manifest has the digest {actual}, not {expected}");
                return Err(ApiError::new(Code::DigestInvalid, message));
            }
            (actual, parse_tags(parts)?)
        }
    };
    let content_type = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let manifest = Manifest::parse(&content, content_type)
        .map_err(|error| ApiError::new(Code::ManifestInvalid, error.to_string()))?;
    storage.put_manifest(repo, &manifest, content, &digest, &tags).await?;
    let location = format!("/v2/{repo}/manifests/{digest}");
    let headers = [(LOCATION, location), (CONTENT_DIGEST, digest.to_string())];
    let mut response = empty_response(StatusCode::CREATED, headers);
    if is_push_by_digest && !tags.is_empty() {
        let names: Vec<_> = tags.iter().map(Tag::as_str).collect();
        set_header(&mut response, TAGS, names.join(", "));
    }
    if let Some(subject) = manifest.subject {
        // This header informs the client that the registry itself updates the referrers list.
        set_header(&mut response, SUBJECT, subject.to_string());
    }
    Ok(response)
}

/// Returns the tags that a push by digest sets with `?tag=a&tag=b`. This lets a client tag a manifest with a
/// SHA-512 digest, whereas a push by tag always uses SHA-256.
fn parse_tags(parts: &Parts) -> Result<Vec<Tag>, ApiError> {
    let parameters = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let names = parameters.filter(|(key, _)| key == "tag").map(|(_, name)| name);
    let tags = names.map(|name| name.parse()).collect::<Result<Vec<Tag>, _>>()?;
    if tags.len() > MAX_TAGS {
        let message = format!("a push can set at most {MAX_TAGS} tags");
        return Err(ApiError::new(Code::ManifestInvalid, message).with_status(StatusCode::URI_TOO_LONG));
    }
    Ok(tags)
}

pub(super) async fn delete(storage: &Storage, repo: &RepoName, reference: &str) -> ApiResult {
    let digest = storage.delete_manifest(repo, &parse_existing_reference(reference)?).await?;
    Ok(empty_response(StatusCode::ACCEPTED, [(CONTENT_DIGEST, digest.to_string())]))
}

/// Parses the reference of a manifest to read or delete. No manifest can have an invalid reference, so the
/// error is "unknown manifest".
fn parse_existing_reference(reference: &str) -> Result<Reference, ApiError> {
    reference.parse().map_err(|error: crate::name::NameError| {
        ApiError::new(Code::ManifestUnknown, format!("there is no such manifest: {error}"))
    })
}
