//! Uploads blobs and manifests to a registry. A blob that is in another repository of the same registry can
//! be *mounted* instead: the registry links it, without any transfer.

use std::path::PathBuf;

use bytes::Bytes;
use reqwest::{Method, StatusCode, header};

use crate::formats::digest::Digest;
use crate::formats::manifest::Descriptor;
use crate::formats::reference::ImageName;
use crate::registry::auth::Access;
use crate::registry::body::{ProgressCallback, RequestBody};
use crate::registry::http::RequestSpec;
use crate::registry::upload_session::{State, UploadSession, cancel_upload, parse_location};
use crate::registry::{Credentials, RegistryClient, RegistryError};

/// Blob to upload.
#[derive(Debug, Clone)]
pub struct BlobSource {
    /// Path of the file.
    pub path: PathBuf,
    /// Size in bytes.
    pub size: u64,
    /// Digest of the content.
    pub digest: Digest,
}

impl RegistryClient {
    /// Returns whether a blob exists in a repository.
    pub async fn blob_exists(
        &self,
        name: &ImageName,
        digest: &Digest,
        credentials: Option<&Credentials>,
    ) -> Result<bool, RegistryError> {
        let mut spec = self.blob_request(Method::HEAD, name, digest).await;
        // Pull access would be enough here. Asking for push access caches the token that an upload will need.
        spec.access = Access::Push;
        match self.http.send(name, credentials, &spec).await {
            Ok(_) => Ok(true),
            Err(RegistryError::NotFound { .. }) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// Mounts a blob from another repository of the same registry. Returns whether that succeeded. Otherwise,
    /// the blob has to be uploaded.
    pub async fn mount_blob(
        &self,
        name: &ImageName,
        digest: &Digest,
        source_repository: &str,
        credentials: Option<&Credentials>,
    ) -> Result<bool, RegistryError> {
        let path = format!("blobs/uploads/?mount={digest}&from={source_repository}");
        let mut spec = RequestSpec::new(Method::POST, self.http.repository_url(name, &path).await);
        spec.access = Access::Mount(source_repository.to_owned());
        match self.http.send(name, credentials, &spec).await {
            Ok(response) if response.status() == StatusCode::CREATED => Ok(true),
            // The registry has started an upload instead, which is not used.
            Ok(response) => {
                if let Ok(location) = parse_location(&self.http, name, &response).await {
                    cancel_upload(self, name, credentials, &location).await;
                }
                Ok(false)
            }
            // Without read access to the other repository, the blob cannot be mounted.
            Err(
                RegistryError::NotFound { .. }
                | RegistryError::Refused { .. }
                | RegistryError::Unauthorized { .. },
            ) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// Uploads a blob: in chunks of `chunk_size` bytes if given, otherwise in one request. An interrupted
    /// upload continues with the bytes that the registry has not received.
    pub async fn upload_blob(
        &self,
        name: &ImageName,
        source: &BlobSource,
        credentials: Option<&Credentials>,
        chunk_size: Option<u64>,
        on_progress: ProgressCallback,
    ) -> Result<(), RegistryError> {
        // A chunk size of 0, or one that is not smaller than the blob, means that no chunks are used.
        let chunk_size = chunk_size.filter(|chunk_size| (1..source.size).contains(chunk_size));
        UploadSession { client: self, name, source, credentials, chunk_size, on_progress }
            .run(State::New)
            .await
    }

    /// Uploads a manifest under the name's tag, or under its digest.
    pub async fn push_manifest(
        &self,
        name: &ImageName,
        manifest: &Descriptor,
        bytes: Bytes,
        credentials: Option<&Credentials>,
    ) -> Result<(), RegistryError> {
        let reference = name.tag().map_or_else(|| manifest.digest.to_string(), str::to_owned);
        let mut spec = RequestSpec::new(
            Method::PUT,
            self.http.repository_url(name, &format!("manifests/{reference}")).await,
        );
        spec.headers.push((header::CONTENT_TYPE, manifest.media_type.clone()));
        spec.body = Some(RequestBody::new(bytes));
        spec.access = Access::Push;
        self.http.send(name, credentials, &spec).await.map(drop)
    }
}
