//! Uploads a blob while it is still being written, before its digest is known.
//!
//! The whole blob is sent in one PATCH request without a length, as Docker does. No request is repeated here:
//! once the digest is known, an [`UploadSession`] finishes the upload, or continues it after a failure. If
//! the registry turns out to have the blob, the upload is cancelled without waiting for the rest.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, Url, header};
use tokio::task::JoinSet;

use crate::formats::reference::ImageName;
use crate::registry::body::{Content, ProgressCallback, RequestBody};
use crate::registry::error::Failure;
use crate::registry::http::Http;
use crate::registry::upload_session::{
    OCTET_STREAM, State, UploadSession, cancel_upload, parse_location, push_request, send_to_location,
};
use crate::registry::{BlobSource, Credentials, RegistryClient, RegistryError};
use crate::storage::content::GrowingBlob;

/// Size in bytes from which a blob is sent early. A smaller one is complete before the registry responds.
const MIN_SIZE: u64 = 2 << 20;
/// Longest time for starting the upload. The push deals with a slower registry.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Upload that has begun before its blob was complete. Dropping it stops the transfer.
pub struct EarlyUpload {
    client: RegistryClient,
    name: ImageName,
    credentials: Option<Credentials>,
    location: Url,
    /// The task that sends the data. It returns the next location.
    sending: JoinSet<Result<Url, Failure>>,
    /// Empty at first, because progress is reported by digest.
    on_progress: Arc<OnceLock<ProgressCallback>>,
}

impl EarlyUpload {
    /// Starts to send a blob in the background. Returns `None` if it is small, or the registry does not
    /// accept the upload at once.
    pub(crate) async fn start(
        client: RegistryClient,
        name: ImageName,
        credentials: Option<Credentials>,
        mut blob: GrowingBlob,
    ) -> Option<Self> {
        if !blob.wait_for_size(MIN_SIZE).await {
            return None;
        }
        let requesting = Box::pin(request_upload(&client.http, &name, credentials.as_ref()));
        let location = tokio::time::timeout(START_TIMEOUT, requesting).await.ok()?.ok()?;
        let on_progress = Arc::new(OnceLock::<ProgressCallback>::new());
        let later_progress = on_progress.clone();
        let report_progress: ProgressCallback = Arc::new(move |done| {
            if let Some(on_progress) = later_progress.get() {
                on_progress(done);
            }
        });
        let content = Content::Growing { blob, on_progress: report_progress };
        let mut sending = JoinSet::new();
        sending.spawn(send_content(
            client.clone(),
            name.clone(),
            credentials.clone(),
            location.clone(),
            content,
        ));
        Some(EarlyUpload { client, name, credentials, location, sending, on_progress })
    }

    /// Completes the upload. `source` is the finished blob.
    pub(crate) async fn finish(
        mut self,
        source: &BlobSource,
        on_progress: ProgressCallback,
    ) -> Result<(), RegistryError> {
        self.on_progress.get_or_init(|| on_progress.clone());
        let state = match self.sending.join_next().await {
            Some(Ok(Ok(location))) => State::Started { location, offset: source.size },
            _ => State::Interrupted { location: self.location.clone() },
        };
        let session = UploadSession {
            client: &self.client,
            name: &self.name,
            source,
            credentials: self.credentials.as_ref(),
            chunk_size: None,
            on_progress,
        };
        session.run(state).await
    }

    /// Stops the transfer, and deletes the upload.
    pub(crate) async fn cancel(mut self) {
        self.sending.abort_all();
        // A request that has ended already can have changed the location.
        if let Some(Ok(Ok(location))) = self.sending.join_next().await {
            self.location = location;
        }
        cancel_upload(&self.client, &self.name, self.credentials.as_ref(), &self.location).await;
    }
}

/// Requests a new upload, and returns its location. This uses the connection that then carries the data.
async fn request_upload(
    http: &Http,
    name: &ImageName,
    credentials: Option<&Credentials>,
) -> Result<Url, Failure> {
    http.choose_route_for_upload(name.registry()).await;
    let mut spec = push_request(Method::POST, http.repository_url(name, "blobs/uploads/").await);
    // A body selects the client for uploads.
    spec.body = Some(RequestBody::new(Bytes::new()));
    let response = http.send_once(name, credentials, &spec).await?;
    parse_location(http, name, &response).await
}

/// Sends all data of an upload, and returns the next location.
async fn send_content(
    client: RegistryClient,
    name: ImageName,
    credentials: Option<Credentials>,
    location: Url,
    content: Content,
) -> Result<Url, Failure> {
    let mut spec = push_request(Method::PATCH, location.to_string());
    spec.headers.push((header::CONTENT_TYPE, OCTET_STREAM.to_owned()));
    spec.body = Some(RequestBody { content, bytes_to_verify: 0 });
    let response = send_to_location(&client.http, &name, credentials.as_ref(), &location, &spec).await?;
    parse_location(&client.http, &name, &response).await
}
