//! Reads and deletes blobs.

use std::ops::Range;

use axum::body::Body;
use http::StatusCode;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::request::Parts;
use wharf_image::formats::digest::Digest;

use super::range::{RequestedRange, parse_range};
use super::{ApiResult, CONTENT_DIGEST, empty_response, response_with_headers, set_header};
use crate::error::{ApiError, Code};
use crate::name::RepoName;
use crate::storage::Storage;

const OCTET_STREAM: &str = "application/octet-stream";

pub(super) async fn get(storage: &Storage, repo: &RepoName, digest: &Digest, parts: &Parts) -> ApiResult {
    let header = parts.headers.get(RANGE).and_then(|value| value.to_str().ok());
    // The size of the blob is only needed in advance for a range, so other requests skip that lookup.
    let range = if header.is_some() { find_range(storage, repo, digest, header).await? } else { None };
    let status = if range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let blob = storage.blob(repo, digest, range).await?;
    let mut response = response_with_headers(
        status,
        [
            (CONTENT_TYPE, OCTET_STREAM.into()),
            (CONTENT_LENGTH, (blob.range.end - blob.range.start).to_string()),
            (ACCEPT_RANGES, "bytes".into()),
            (CONTENT_DIGEST, digest.to_string()),
        ],
        Body::from_stream(blob.bytes),
    );
    if status == StatusCode::PARTIAL_CONTENT {
        let value = format!("bytes {}-{}/{}", blob.range.start, blob.range.end - 1, blob.size);
        set_header(&mut response, CONTENT_RANGE, value);
    }
    Ok(response)
}

/// Returns the requested range of a blob, or `None` for the entire blob.
async fn find_range(
    storage: &Storage,
    repo: &RepoName,
    digest: &Digest,
    header: Option<&str>,
) -> Result<Option<Range<u64>>, ApiError> {
    let size = storage.blob_size(repo, digest).await?;
    match parse_range(header, size) {
        RequestedRange::All => Ok(None),
        RequestedRange::Part(range) => Ok(Some(range)),
        RequestedRange::Unsatisfiable => {
            Err(ApiError::new(Code::SizeInvalid, format!("the blob has {size} bytes"))
                .with_status(StatusCode::RANGE_NOT_SATISFIABLE)
                .with_header(CONTENT_RANGE, &format!("bytes */{size}")))
        }
    }
}

/// Returns the size of a blob. A client that pushes an image asks this to skip the blobs that exist, and then
/// relies on them. So `confirm_blob` protects the blob from garbage collection for another grace period.
pub(super) async fn head(storage: &Storage, repo: &RepoName, digest: &Digest) -> ApiResult {
    let size = storage.confirm_blob(repo, digest).await?;
    Ok(empty_response(
        StatusCode::OK,
        [
            (CONTENT_TYPE, OCTET_STREAM.into()),
            (CONTENT_LENGTH, size.to_string()),
            (ACCEPT_RANGES, "bytes".into()),
            (CONTENT_DIGEST, digest.to_string()),
        ],
    ))
}

pub(super) async fn delete(storage: &Storage, repo: &RepoName, digest: &Digest) -> ApiResult {
    storage.delete_blob(repo, digest).await?;
    Ok(empty_response(StatusCode::ACCEPTED, []))
}
