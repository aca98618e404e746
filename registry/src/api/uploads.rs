//! Requests that push a blob: in one request, in two, or in chunks. A client can also mount a blob: the
//! registry takes it from another repository, and the client does not send it.

use axum::body::Body;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, LOCATION, RANGE};
use http::request::Parts;
use serde::Deserialize;
use wharf_image::formats::digest::{Algorithm, Digest, DigestError};

use super::{ApiResult, CONTENT_DIGEST, UPLOAD_UUID, body, empty_response, range};
use crate::error::{ApiError, Code};
use crate::name::RepoName;
use crate::storage::{Chunk, Storage, StorageError, UploadId};

#[derive(Deserialize)]
pub(super) struct StartQuery {
    /// Digest of the blob, if this request contains the entire blob.
    digest: Option<String>,
    /// Digest of a blob to mount from the repository `from`.
    mount: Option<String>,
    /// Repository that has the blob to mount. The caller sets `None` if the client may not read this
    /// repository.
    pub(super) from: Option<String>,
    #[serde(flatten)]
    upload: UploadQuery,
}

impl StartQuery {
    /// Returns the repository from which the client wants to mount a blob.
    pub(super) fn source(&self) -> Option<RepoName> {
        match (&self.mount, &self.from) {
            (Some(_), Some(from)) => from.parse().ok(),
            _ => None,
        }
    }
}

/// Parameters of an upload. They are in its location, which the client uses for further requests.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct UploadQuery {
    /// Hash function of the blob's digest, if it is not SHA-256.
    digest_algorithm: Option<String>,
}

impl UploadQuery {
    fn algorithm(&self) -> Result<Algorithm, ApiError> {
        let parsed = self.digest_algorithm.as_deref().map_or(Ok(Algorithm::Sha256), str::parse);
        parsed.map_err(|error: DigestError| ApiError::new(Code::DigestInvalid, error.to_string()))
    }
}

#[derive(Deserialize)]
pub(super) struct FinishQuery {
    digest: Option<String>,
}

/// Handles the first request for a blob. Depending on the query, it:
///
/// * mounts the blob from another repository (`mount` and `from`); if that lacks it, the next cases apply
/// * starts an upload whose content follows in other requests (no `digest`)
/// * stores the whole blob from its body (`digest`)
pub(super) async fn start(
    storage: &Storage,
    repo: &RepoName,
    query: StartQuery,
    parts: &Parts,
    body: &mut Body,
) -> ApiResult {
    if let (Some(mount), Some(from)) = (&query.mount, &query.from) {
        let digest = parse_digest(mount)?;
        let from = from.parse()?;
        if storage.mount_blob(&from, repo, &digest).await? {
            return Ok(blob_response(repo, &digest));
        }
    }
    let Some(expected_digest) = query.digest else {
        let algorithm = query.upload.algorithm()?;
        let id = storage.start_upload(repo).await?;
        return Ok(upload_response(StatusCode::ACCEPTED, repo, id, algorithm, 0));
    };
    let expected_digest = parse_digest(&expected_digest)?;
    let chunk = parse_chunk(parts)?;
    let id = storage.start_upload(repo).await?;
    match storage.append_and_finish(repo, id, chunk, body::stream(body), &expected_digest).await {
        Ok(()) => Ok(blob_response(repo, &expected_digest)),
        Err(error) => {
            // The client did not receive the upload's ID and cannot resume it, so the upload is removed.
            match storage.cancel_upload(repo, id).await {
                // After some errors, such as a wrong digest, the storage has already removed the upload.
                Ok(()) | Err(StorageError::UploadUnknown) => {}
                Err(error) => tracing::warn!(%id, %error, "cannot remove a failed upload"),
            }
            Err(error.into())
        }
    }
}

pub(super) async fn status(storage: &Storage, repo: &RepoName, id: &str, query: UploadQuery) -> ApiResult {
    let id = UploadId::parse(id)?;
    let size = storage.upload_size(repo, id).await?;
    Ok(upload_response(StatusCode::NO_CONTENT, repo, id, query.algorithm()?, size))
}

pub(super) async fn append(
    storage: &Storage,
    repo: &RepoName,
    id: &str,
    query: UploadQuery,
    parts: &Parts,
    body: &mut Body,
) -> ApiResult {
    let id = UploadId::parse(id)?;
    let algorithm = query.algorithm()?;
    let chunk = parse_chunk(parts)?;
    match storage.append(repo, id, chunk, body::stream(body), algorithm).await {
        Ok(size) => Ok(upload_response(StatusCode::ACCEPTED, repo, id, algorithm, size)),
        Err(error) => Err(with_upload_size(error, repo, id, algorithm)),
    }
}

pub(super) async fn finish(
    storage: &Storage,
    repo: &RepoName,
    id: &str,
    query: FinishQuery,
    parts: &Parts,
    body: &mut Body,
) -> ApiResult {
    let id = UploadId::parse(id)?;
    let text = query.digest.ok_or_else(|| {
        ApiError::new(Code::DigestInvalid, "to finish an upload, give its digest as ?digest=ALGORITHM:HEX")
    })?;
    let digest = parse_digest(&text)?;
    let chunk = parse_chunk(parts)?;
    match storage.append_and_finish(repo, id, chunk, body::stream(body), &digest).await {
        Ok(()) => Ok(blob_response(repo, &digest)),
        Err(error) => Err(with_upload_size(error, repo, id, digest.algorithm())),
    }
}

pub(super) async fn cancel(storage: &Storage, repo: &RepoName, id: &str) -> ApiResult {
    storage.cancel_upload(repo, UploadId::parse(id)?).await?;
    Ok(empty_response(StatusCode::NO_CONTENT, []))
}

fn parse_digest(text: &str) -> Result<Digest, ApiError> {
    text.parse::<Digest>().map_err(|error| ApiError::new(Code::DigestInvalid, error.to_string()))
}

/// Returns the chunk's offset and length from the headers. The request that finishes an upload may have no
/// body. Its Content-Range header is then ignored, because it cannot describe an empty chunk.
fn parse_chunk(parts: &Parts) -> Result<Chunk, ApiError> {
    let header = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
    let length = header(CONTENT_LENGTH).and_then(|text| text.parse().ok());
    if length == Some(0) || !parts.headers.contains_key(CONTENT_RANGE) {
        return Ok(Chunk { offset: None, length });
    }
    let (offset, range_length) =
        header(CONTENT_RANGE).and_then(range::parse_content_range).ok_or_else(|| {
            ApiError::new(Code::BlobUploadInvalid, "a chunk's Content-Range must have the form FIRST-LAST")
                .with_status(StatusCode::RANGE_NOT_SATISFIABLE)
        })?;
    match length {
        Some(actual) if actual != range_length => {
            Err(StorageError::ChunkSize { declared: range_length, actual }.into())
        }
        _ => Ok(Chunk { offset: Some(offset), length: Some(range_length) }),
    }
}

fn upload_location(repo: &RepoName, id: UploadId, algorithm: Algorithm) -> String {
    let location = format!("/v2/{repo}/blobs/uploads/{id}");
    match algorithm {
        Algorithm::Sha256 => location,
        Algorithm::Sha512 => format!("{location}?digest-algorithm=sha512"),
    }
}

/// Formats the received range, including both ends. There is no form for an empty range, so `0-0` is used.
fn format_range(size: u64) -> String {
    format!("0-{}", size.saturating_sub(1))
}

fn upload_response(
    status: StatusCode,
    repo: &RepoName,
    id: UploadId,
    algorithm: Algorithm,
    size: u64,
) -> axum::response::Response {
    let location = upload_location(repo, id, algorithm);
    let headers = [(LOCATION, location), (RANGE, format_range(size)), (UPLOAD_UUID, id.to_string())];
    empty_response(status, headers)
}

fn blob_response(repo: &RepoName, digest: &Digest) -> axum::response::Response {
    let location = format!("/v2/{repo}/blobs/{digest}");
    empty_response(StatusCode::CREATED, [(LOCATION, location), (CONTENT_DIGEST, digest.to_string())])
}

/// Adds the upload's size to an error, so that the client can continue at the right offset.
fn with_upload_size(error: StorageError, repo: &RepoName, id: UploadId, algorithm: Algorithm) -> ApiError {
    match error {
        StorageError::OutOfOrder { size } => ApiError::from(error)
            .with_header(LOCATION, &upload_location(repo, id, algorithm))
            .with_header(RANGE, &format_range(size))
            .with_header(UPLOAD_UUID, &id.to_string()),
        error => error.into(),
    }
}
