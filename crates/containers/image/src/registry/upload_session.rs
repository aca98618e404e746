//! Uploads one blob to a registry, with the requests of the OCI distribution protocol:
//!
//! 1. POST starts the upload. Each response names the *location*, the URL for the next request.
//! 2. PATCH sends a part of the blob. An upload without chunks normally needs none.
//! 3. PUT finishes the upload with the blob's digest. For an upload without chunks, it carries the whole
//!    blob.
//!
//! After a failure, GET asks how many bytes the registry has received, and the upload continues from there.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, Response, StatusCode, Url, header};

use crate::formats::reference::ImageName;
use crate::registry::auth::Access;
use crate::registry::body::{Content, ProgressCallback, RequestBody};
use crate::registry::error::{Failure, PermanentFailure, format_detail};
use crate::registry::http::{Http, RequestSpec};
use crate::registry::{BlobSource, Credentials, RegistryClient, RegistryError};

pub(super) const OCTET_STREAM: &str = "application/octet-stream";
/// Timeout for cancelling an upload. If it fails, the registry removes the upload later.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Upload of a blob to a repository.
pub(super) struct UploadSession<'a> {
    pub client: &'a RegistryClient,
    pub name: &'a ImageName,
    pub source: &'a BlobSource,
    pub credentials: Option<&'a Credentials>,
    /// Maximum number of bytes per request. If absent, the whole blob is sent in the request that finishes
    /// the upload.
    pub chunk_size: Option<u64>,
    pub on_progress: ProgressCallback,
}

/// State of an upload in the registry.
pub(super) enum State {
    /// No upload exists in the registry.
    New,
    /// The registry has all bytes before `offset`.
    Started {
        location: Url,
        offset: u64,
    },
    /// A request failed, so the registry has to report how much it has received.
    Interrupted {
        location: Url,
    },
    Finished,
}

impl State {
    fn location(&self) -> Option<&Url> {
        match self {
            State::Started { location, .. } | State::Interrupted { location } => Some(location),
            State::New | State::Finished => None,
        }
    }
}

/// How an upload goes on after a transient failure.
enum Recovery {
    /// Ask the registry how many bytes it has, and send the rest.
    Resume,
    /// Cancel the upload, and start a new one.
    Restart,
}

impl UploadSession<'_> {
    /// Uploads the blob, from `state` on. The count of failed attempts starts again whenever the registry has
    /// received more bytes than ever before, so a large upload survives any number of interruptions.
    pub(super) async fn run(&self, mut state: State) -> Result<(), RegistryError> {
        let mut failed_attempts = 0;
        let mut highest_offset = 0;
        loop {
            match self.advance(&state).await {
                Ok(State::Finished) => return Ok(()),
                Ok(next) => {
                    if let State::Started { offset, .. } = &next
                        && *offset > highest_offset
                    {
                        highest_offset = *offset;
                        failed_attempts = 0;
                    }
                    state = next;
                }
                Err(failure) => {
                    failed_attempts += 1;
                    let (failure, recovery) = classify_failure(&state, failure);
                    // This returns an error instead of waiting if the failure is permanent, or no attempt is
                    // left.
                    if let Some(error) =
                        self.http().wait_before_retry(self.name, failed_attempts, failure).await
                    {
                        self.cancel(&state).await;
                        return Err(error);
                    }
                    state = match (recovery, state.location()) {
                        (Recovery::Resume, Some(location)) => {
                            State::Interrupted { location: location.clone() }
                        }
                        // Without a location, there is no upload to resume.
                        (Recovery::Resume, None) | (Recovery::Restart, _) => {
                            self.cancel(&state).await;
                            State::New
                        }
                    };
                }
            }
        }
    }

    /// Sends the next request of the upload.
    async fn advance(&self, state: &State) -> Result<State, Failure> {
        let size = self.source.size;
        match state {
            State::New => self.start().await,
            State::Interrupted { location } => self.find_offset(location).await,
            // Without chunks, the finishing request carries the whole blob.
            State::Started { location, offset: 0 } if self.chunk_size.is_none() => {
                self.finish(location, self.open_part(0, size)?).await
            }
            // The next chunk, or the rest of a blob that was interrupted while it was sent in one request.
            State::Started { location, offset } if *offset < size => {
                let end = self.chunk_size.map_or(size, |chunk_size| size.min(offset + chunk_size));
                self.send_part(location, *offset, end).await
            }
            // All bytes are sent, so the finishing request has an empty body.
            State::Started { location, .. } => self.finish(location, Content::Memory(Bytes::new())).await,
            State::Finished => Ok(State::Finished),
        }
    }

    /// Requests a new upload.
    async fn start(&self) -> Result<State, Failure> {
        let url = self.http().repository_url(self.name, "blobs/uploads/").await;
        let response =
            self.http().send_once(self.name, self.credentials, &push_request(Method::POST, url)).await?;
        Ok(State::Started { location: self.parse_location(&response).await?, offset: 0 })
    }

    /// Sends the bytes from `start` up to, but not including, `end`.
    async fn send_part(&self, location: &Url, start: u64, end: u64) -> Result<State, Failure> {
        let mut spec = push_request(Method::PATCH, location.to_string());
        spec.headers.push((header::CONTENT_TYPE, OCTET_STREAM.to_owned()));
        spec.headers.push((header::CONTENT_RANGE, format!("{start}-{}", end - 1)));
        spec.body = Some(RequestBody { content: self.open_part(start, end)?, bytes_to_verify: end - start });
        let response = self.send(location, &spec).await?;
        Ok(State::Started { location: self.parse_location(&response).await?, offset: end })
    }

    /// Finishes the upload with its digest and the data that was not sent before: the whole blob or nothing.
    async fn finish(&self, location: &Url, content: Content) -> Result<State, Failure> {
        let mut location = location.clone();
        location.query_pairs_mut().append_pair("digest", &self.source.digest.to_string());
        let mut spec = push_request(Method::PUT, location.to_string());
        spec.headers.push((header::CONTENT_TYPE, OCTET_STREAM.to_owned()));
        // The digest covers the whole blob, so the registry may have to read all parts again.
        // `bytes_to_verify` extends the timeout for this.
        spec.body = Some(RequestBody { content, bytes_to_verify: self.source.size });
        self.send(&location, &spec).await?;
        Ok(State::Finished)
    }

    /// Requests the number of bytes that the registry has received.
    async fn find_offset(&self, location: &Url) -> Result<State, Failure> {
        let response = match self.send(location, &push_request(Method::GET, location.to_string())).await {
            Ok(response) => response,
            // The registry no longer offers this upload. If the blob exists, the upload was finished and only
            // the response was lost. Otherwise it has to start again.
            Err(Failure::Permanent(PermanentFailure::Status { .. })) => {
                return Ok(if self.blob_exists().await? { State::Finished } else { State::New });
            }
            Err(failure) => return Err(failure),
        };
        // The header `Range: 0-N` names the index of the last received byte.
        let range = response.headers().get(header::RANGE).and_then(|r| r.to_str().ok());
        let last_byte: Option<u64> = range.and_then(|r| r.rsplit_once('-')?.1.parse().ok());
        match last_byte {
            Some(last_byte) if (1..self.source.size).contains(&last_byte) => {
                let next_location = self.parse_location(&response).await.unwrap_or_else(|_| location.clone());
                Ok(State::Started { location: next_location, offset: last_byte + 1 })
            }
            // The range is missing, impossible, or `0-0`, which can mean either no data or one byte. So the
            // upload starts again.
            _ => {
                self.cancel(&State::Interrupted { location: location.clone() }).await;
                Ok(State::New)
            }
        }
    }

    async fn blob_exists(&self) -> Result<bool, Failure> {
        let url = self.http().repository_url(self.name, &format!("blobs/{}", self.source.digest)).await;
        match self.http().send_once(self.name, self.credentials, &push_request(Method::HEAD, url)).await {
            Ok(_) => Ok(true),
            Err(Failure::Permanent(PermanentFailure::Status { status: StatusCode::NOT_FOUND, .. })) => {
                Ok(false)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Deletes an upload that is not continued, so that it uses no disk space.
    async fn cancel(&self, state: &State) {
        if let Some(location) = state.location() {
            cancel_upload(self.client, self.name, self.credentials, location).await;
        }
    }

    fn open_part(&self, start: u64, end: u64) -> Result<Content, Failure> {
        let file = File::open(&self.source.path).map_err(|e| {
            Failure::Permanent(PermanentFailure::Setup(format!("cannot read the blob to upload: {e}")))
        })?;
        Ok(Content::File { file: Arc::new(file), range: start..end, on_progress: self.on_progress.clone() })
    }

    async fn send(&self, location: &Url, spec: &RequestSpec) -> Result<Response, Failure> {
        send_to_location(self.http(), self.name, self.credentials, location, spec).await
    }

    async fn parse_location(&self, response: &Response) -> Result<Url, Failure> {
        parse_location(self.http(), self.name, response).await
    }

    fn http(&self) -> &Http {
        &self.client.http
    }
}

/// Decides how to go on after `failure` in this state, and returns the failure as the retry logic should see
/// it.
///
/// An error status is normally permanent. In the middle of an upload, it is made transient, because
/// registries that cannot continue an upload reject its next part, but may accept a new upload.
fn classify_failure(state: &State, failure: Failure) -> (Failure, Recovery) {
    match (state, failure) {
        (
            State::Started { offset: 1.., .. },
            Failure::Permanent(PermanentFailure::Status { status, detail, .. }),
        ) => {
            let status_code = status.as_u16();
            let detail = format_detail(&detail);
            let cause = format!("it rejected the next part of an upload with status {status_code}{detail}");
            // With status 416, the registry only expects another offset, and can be asked for it.
            let recovery = if status == StatusCode::RANGE_NOT_SATISFIABLE {
                Recovery::Resume
            } else {
                Recovery::Restart
            };
            (Failure::Transient(cause), recovery)
        }
        (_, failure) => (failure, Recovery::Resume),
    }
}

/// Deletes an unfinished upload. Failures are ignored, because registries remove such uploads after some
/// time.
pub(super) async fn cancel_upload(
    client: &RegistryClient,
    name: &ImageName,
    credentials: Option<&Credentials>,
    location: &Url,
) {
    let spec = push_request(Method::DELETE, location.to_string());
    let cancelled = send_to_location(&client.http, name, credentials, location, &spec);
    match tokio::time::timeout(CANCEL_TIMEOUT, cancelled).await {
        Ok(Ok(_)) => {}
        Ok(Err(failure)) => tracing::debug!(registry = name.registry(), ?failure, "cannot cancel an upload"),
        Err(_) => tracing::debug!(registry = name.registry(), "cancelling an upload timed out"),
    }
}

/// Returns the location for the next request of an upload. It can be on another host than the registry, but
/// only with HTTPS.
pub(super) async fn parse_location(
    http: &Http,
    name: &ImageName,
    response: &Response,
) -> Result<Url, Failure> {
    let location = response.headers().get(header::LOCATION).and_then(|l| l.to_str().ok());
    match location.and_then(|l| response.url().join(l).ok()) {
        Some(url) if url.scheme() == "https" || http.is_registry_url(name, &url).await => Ok(url),
        _ => Err(Failure::Permanent(PermanentFailure::Protocol("it sent no valid upload location".into()))),
    }
}

/// Sends an upload request to the location that the registry returned. Credentials are only sent to the
/// registry itself.
pub(super) async fn send_to_location(
    http: &Http,
    name: &ImageName,
    credentials: Option<&Credentials>,
    location: &Url,
    spec: &RequestSpec,
) -> Result<Response, Failure> {
    if http.is_registry_url(name, location).await {
        http.send_once(name, credentials, spec).await
    } else {
        http.send_without_credentials(spec).await
    }
}

pub(super) fn push_request(method: Method, url: String) -> RequestSpec {
    RequestSpec { access: Access::Push, ..RequestSpec::new(method, url) }
}
