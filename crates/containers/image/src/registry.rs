//! Client for the OCI distribution protocol: resolves, downloads and uploads images.
//!
//! Responses have a maximum size, requests have timeouts, and transient failures are retried.

mod auth;
mod body;
mod catalog;
mod clients;
mod early_upload;
mod error;
mod extension;
mod http;
mod inspect;
mod mirrors;
mod name_lookups;
mod node_rights;
mod redirects;
mod settings;
mod stream;
mod tags;
mod tls;
mod tunnels;
mod upload;
mod upload_session;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use reqwest::header;
pub use reqwest::{Method, StatusCode};

pub use crate::distribution::transfer::RawManifest;
pub use crate::registry::auth::Credentials;
pub use crate::registry::early_upload::EarlyUpload;
pub use crate::registry::error::RegistryError;
pub use crate::registry::http::is_loopback;
pub use crate::registry::inspect::{ImageDetails, ImageVariant};
pub use crate::registry::mirrors::PullSource;
pub use crate::registry::node_rights::{LOGIN_PROOF_HEADER, NODE_USER_HEADER};
pub use crate::registry::settings::RegistrySettings;
pub use crate::registry::stream::BlobStream;
pub use crate::registry::tags::ResolvedTag;
pub use crate::registry::tls::{ClientIdentity, RevokedServers};
pub use crate::registry::tunnels::{Detour, Tunnels};
pub use crate::registry::upload::BlobSource;

use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE, media_type};
use crate::formats::reference::ImageName;
use crate::registry::auth::Tokens;
use crate::registry::error::Failure;
use crate::registry::http::{Http, MAX_REQUESTED_DELAY, RequestSpec, SHORT_REQUESTED_DELAY, read_body};
use crate::storage::content::{ContentError, Ingest};

/// Options for connections to registries.
#[derive(Debug, Clone)]
pub struct RegistryOptions {
    /// Trusted CA certificates in addition to the system's, such as the cluster's CA. Each item is PEM with
    /// any number of certificates.
    pub extra_roots: Vec<Vec<u8>>,
    /// Client certificate. It is sent only to a registry that requests a certificate of its CA, as the
    /// cluster's registry does. Other registries would reject it.
    pub identity: Option<ClientIdentity>,
    /// Registries (`HOST` or `HOST:PORT`) that are accessed over plain HTTP. Loopback registries need not be
    /// listed: they are accessed over plain HTTP if they do not support TLS.
    pub plain_http: HashSet<String>,
    /// Tunnels through other machines, for registries with TLS that this machine cannot reach directly.
    pub tunnels: Option<Arc<Tunnels>>,
    /// Timeout for connecting. The lookup of the host's name may take longer.
    pub connect_timeout: Duration,
    /// Maximum time between two reads from a registry.
    pub read_timeout: Duration,
    /// Maximum time without progress while data is sent to a registry.
    pub write_timeout: Duration,
    /// Maximum number of attempts for a request, if the failures are transient.
    pub attempts: u32,
    /// True if HTTP/2 is offered, so that parallel requests need no further connections. That suits many
    /// small requests. Layers arrive sooner on connections of their own.
    pub offers_http2: bool,
}

impl Default for RegistryOptions {
    fn default() -> Self {
        RegistryOptions {
            extra_roots: Vec::new(),
            identity: None,
            plain_http: HashSet::new(),
            tunnels: None,
            connect_timeout: Duration::from_secs(5),
            read_timeout: Duration::from_secs(30),
            // On slow connections, the kernel accepts new data only after it has sent a large part of its
            // buffer.
            write_timeout: Duration::from_secs(120),
            attempts: 4,
            offers_http2: false,
        }
    }
}

/// Registry client. Cheap to clone.
#[derive(Clone)]
pub struct RegistryClient {
    http: Arc<Http>,
}

/// Manifest or index, as received from a registry.
#[derive(Debug, Clone)]
pub struct FetchedManifest {
    /// Media type, digest and size.
    pub descriptor: Descriptor,
    /// Received bytes.
    pub bytes: Bytes,
    /// Parsed content.
    pub document: Document,
}

impl RegistryClient {
    /// Creates a client. TLS is set up before the first request.
    pub fn new(options: RegistryOptions) -> Self {
        RegistryClient { http: Arc::new(Http::new(options, Tokens::default())) }
    }

    /// Returns a client for pushes by users of the node's own Docker socket, who have no permissions in the
    /// cluster. It uses neither the client certificate nor the logins of the cluster.
    #[must_use]
    pub fn without_cluster_identity(&self) -> Self {
        RegistryClient { http: Arc::new(self.http.without_cluster_identity()) }
    }

    /// Returns a client for pulls by users of the node's own Docker socket. It uses the client certificate,
    /// but not the logins of the cluster.
    #[must_use]
    pub fn without_cluster_logins(&self) -> Self {
        RegistryClient { http: Arc::new(self.http.without_cluster_logins()) }
    }

    /// Replaces the client certificate, which is necessary after its renewal. New connections use it.
    pub fn replace_identity(&self, identity: &ClientIdentity) -> Result<(), RegistryError> {
        self.http.certificate.replace(identity).map_err(|error| RegistryError::Setup(format!("{error:#}")))
    }

    /// Requests the digest that a name refers to now, with a HEAD request. Returns `None` if the registry
    /// does not report the digest in this way. The caller then has to download the manifest.
    pub async fn resolve(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Option<Digest>, RegistryError> {
        self.resolve_within(name, credentials, MAX_REQUESTED_DELAY).await
    }

    /// Like [`RegistryClient::resolve`], but fails if a rate limit lasts for longer than `max_delay`.
    async fn resolve_within(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        max_delay: Duration,
    ) -> Result<Option<Digest>, RegistryError> {
        let mut spec = self.manifest_request(Method::HEAD, name, &name.manifest_reference()).await;
        spec.max_delay = max_delay;
        let response = match self.http.send(name, credentials, &spec).await {
            Ok(response) => response,
            // Some registries do not support HEAD requests.
            Err(RegistryError::Refused { status: 405, .. }) => return Ok(None),
            Err(e) => return Err(e),
        };
        let digest =
            response.headers().get("docker-content-digest").and_then(|d| d.to_str().ok()?.parse().ok());
        Ok(digest)
    }

    /// Returns the digest that a name refers to in its own registry. Does not wait for the end of a rate
    /// limit.
    pub async fn resolve_without_mirrors(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Digest, RegistryError> {
        match self.resolve_within(name, credentials, SHORT_REQUESTED_DELAY).await? {
            Some(digest) => Ok(digest),
            None => Ok(self.fetch_manifest(name, credentials).await?.descriptor.digest),
        }
    }

    /// Downloads a manifest or index by the name's digest or tag and verifies its digest.
    pub async fn fetch_manifest(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<FetchedManifest, RegistryError> {
        let RawManifest { mut descriptor, bytes } = self.fetch_raw_manifest(name, credentials).await?;
        let document = Document::parse(&bytes, Some(&descriptor.media_type))
            .map_err(|cause| RegistryError::BadManifest { name: name.familiar(), cause })?;
        document.media_type().clone_into(&mut descriptor.media_type);
        Ok(FetchedManifest { descriptor, bytes, document })
    }

    /// Downloads any document from a manifest URL and verifies its digest. The media type in the document
    /// takes precedence over that in the response.
    pub async fn fetch_raw_manifest(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<RawManifest, RegistryError> {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct TypedDocument {
            media_type: Option<String>,
        }
        let spec = self.manifest_request(Method::GET, name, &name.manifest_reference()).await;
        let (bytes, content_type) = self
            .http
            .with_retries(name, || {
                async {
                    let response = self.http.send_once(name, credentials, &spec).await?;
                    let content_type = response.headers().get(header::CONTENT_TYPE).cloned();
                    Ok((read_body(response, MAX_DOCUMENT_SIZE).await?, content_type))
                }
                .boxed()
            })
            .await?;
        if let Some(digest) = name.digest() {
            digest.check(&bytes)?;
        }
        let digest = name.digest().copied().unwrap_or_else(|| Digest::of(&bytes));
        let document_type =
            serde_json::from_slice::<TypedDocument>(&bytes).ok().and_then(|document| document.media_type);
        let sent_type = content_type.as_ref().and_then(|t| t.to_str().ok());
        let sent_type = sent_type.map(|t| t.split(';').next().unwrap_or(t).trim().to_owned());
        let media_type = document_type.or(sent_type).unwrap_or_default();
        Ok(RawManifest { descriptor: Descriptor::new(&media_type, digest, bytes.len() as u64), bytes })
    }

    /// Downloads a small blob, such as an image configuration, into memory and verifies it.
    pub async fn fetch_small_blob(
        &self,
        name: &ImageName,
        blob: &Descriptor,
        credentials: Option<&Credentials>,
    ) -> Result<Bytes, RegistryError> {
        let spec = self.blob_request(Method::GET, name, &blob.digest).await;
        let limit = blob.size.min(MAX_DOCUMENT_SIZE);
        let bytes = self
            .http
            .with_retries(name, || {
                async {
                    let response = self.http.send_once(name, credentials, &spec).await?;
                    read_body(response, limit).await
                }
                .boxed()
            })
            .await?;
        blob.digest.check(&bytes)?;
        Ok(bytes)
    }

    /// Downloads a blob, verifies it and commits it. `ingest` is the partial blob in the content store. If it
    /// has bytes of an earlier attempt, only the rest is requested. Calls `on_progress` with the total number
    /// of bytes received so far.
    pub async fn download_blob(
        &self,
        name: &ImageName,
        blob: &Descriptor,
        credentials: Option<&Credentials>,
        mut ingest: Ingest,
        on_progress: impl FnMut(u64),
    ) -> Result<(), FetchError> {
        let received = self.receive_blob(name, blob, credentials, &mut ingest, on_progress).await;
        if let Err(error) = received {
            // What was received is kept, so that a later download can resume.
            ingest.stop().await;
            return Err(error);
        }
        Ok(ingest.commit().await?)
    }

    /// Downloads the missing part of a blob, and resumes the download if the connection fails.
    async fn receive_blob(
        &self,
        name: &ImageName,
        blob: &Descriptor,
        credentials: Option<&Credentials>,
        ingest: &mut Ingest,
        mut on_progress: impl FnMut(u64),
    ) -> Result<(), FetchError> {
        let mut consecutive_failures = 0;
        loop {
            let received_before = ingest.received();
            if received_before == blob.size {
                // An earlier download was interrupted after the last byte.
                return Ok(());
            }
            match self.receive_part(name, blob, credentials, ingest, &mut on_progress).await {
                Ok(()) => return Ok(()),
                Err(DownloadError::Content(e)) => return Err(FetchError::Content(e)),
                Err(DownloadError::Failure(failure)) => {
                    // If data was received, the registry is still reachable, so the count starts again.
                    let has_progressed = ingest.received() > received_before;
                    consecutive_failures = if has_progressed { 1 } else { consecutive_failures + 1 };
                    // This returns an error instead of waiting if the failure is permanent, or no attempt is
                    // left.
                    if let Some(error) =
                        self.http.wait_before_retry(name, consecutive_failures, failure).await
                    {
                        return Err(FetchError::Registry(error));
                    }
                }
            }
        }
    }

    /// Sends one request for the missing part of a blob, and receives data until the connection ends.
    async fn receive_part(
        &self,
        name: &ImageName,
        blob: &Descriptor,
        credentials: Option<&Credentials>,
        ingest: &mut Ingest,
        on_progress: &mut impl FnMut(u64),
    ) -> Result<(), DownloadError> {
        let mut spec = self.blob_request(Method::GET, name, &blob.digest).await;
        if ingest.received() > 0 {
            spec.headers.push((header::RANGE, format!("bytes={}-", ingest.received())));
        }
        let mut response = self.http.send_once(name, credentials, &spec).await?;
        // The registry has not honoured the range, so the earlier bytes are discarded. If the response
        // contains the whole blob, it is used. If it contains another part, the request has to be repeated.
        if ingest.received() > 0 && !continues_at(&response, ingest.received()) {
            ingest.reset().await?;
            if response.status() == StatusCode::PARTIAL_CONTENT {
                return Err(
                    Failure::Transient("the registry sent a different range than requested".into()).into()
                );
            }
        }
        while let Some(bytes) = response.chunk().await.map_err(Failure::from)? {
            ingest.write(bytes).await?;
            on_progress(ingest.received());
        }
        if ingest.received() < blob.size {
            // Either the connection was closed early without an error, or the blob is too short. A retry
            // distinguishes these cases.
            return Err(Failure::Transient(format!(
                "the registry sent {} of {} bytes",
                ingest.received(),
                blob.size
            ))
            .into());
        }
        Ok(())
    }

    async fn manifest_request(&self, method: Method, name: &ImageName, reference: &str) -> RequestSpec {
        let mut spec =
            RequestSpec::new(method, self.http.repository_url(name, &format!("manifests/{reference}")).await);
        spec.headers.push((header::ACCEPT, media_type::ACCEPTED.join(", ")));
        spec
    }

    async fn blob_request(&self, method: Method, name: &ImageName, digest: &Digest) -> RequestSpec {
        RequestSpec::new(method, self.http.repository_url(name, &format!("blobs/{digest}")).await)
    }
}

/// Returns whether a response contains the data from `offset` on, and not the complete blob.
fn continues_at(response: &reqwest::Response, offset: u64) -> bool {
    let range = response.headers().get(header::CONTENT_RANGE).and_then(|r| r.to_str().ok());
    response.status() == StatusCode::PARTIAL_CONTENT
        && range.is_none_or(|r| r.trim_start_matches("bytes ").starts_with(&format!("{offset}-")))
}

/// Errors while downloading a blob.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    /// The registry returned an error or is unreachable.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The blob cannot be stored, or its data is wrong.
    #[error(transparent)]
    Content(#[from] ContentError),
}

/// Error of one request for a blob.
enum DownloadError {
    /// The request has failed, and may be retried.
    Failure(Failure),
    /// The local content store has refused the bytes.
    Content(ContentError),
}

impl From<Failure> for DownloadError {
    fn from(e: Failure) -> Self {
        DownloadError::Failure(e)
    }
}

impl From<ContentError> for DownloadError {
    fn from(e: ContentError) -> Self {
        DownloadError::Content(e)
    }
}
