//! Pull-through cache: serves images of other registries, and stores copies that also answer when the other
//! registry fails or limits the rate.
//!
//! A request is for another registry if its URL names that registry (`?ns=docker.io`, as containerd sends it
//! to mirrors), or if the repository begins with the name of a configured registry
//! (`docker.io/library/busybox`). Copies are stored in repositories with such names, without tags.
//! Separate records (see `records`) contain the digest of each tag and the time of its last use.

mod download;
mod manifests;
mod name;
mod private;
mod records;
mod spool;
mod upstreams;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::response::Response;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use http::{StatusCode, Uri};
use serde::Deserialize;
use wharf_image::ImageName;
use wharf_image::formats::digest::Digest;
use wharf_image::registry::RegistryError;

pub use manifests::Freshness;
pub(crate) use name::local_repository;
pub use records::{find_recently_used, forget_unused};

use crate::api::CONTENT_DIGEST;
use crate::cluster::Cluster;
use crate::error::{ApiError, Code};
use crate::name::{Reference, RepoName};
use crate::route::Route;
use crate::storage::{Storage, StorageError};
use download::{BlobCopy, Downloads, RemoteBlob};
use manifests::{ManifestCopies, RemoteManifest};
use name::{local_prefix, parse_image};
use upstreams::Upstreams;

/// Settings of the cache.
#[derive(Clone)]
pub struct CacheSettings {
    /// Registries whose images are cached (`HOST` or `HOST:PORT`).
    pub upstreams: Vec<String>,
    /// Docker's configuration with credentials for other registries.
    pub docker_config: Option<PathBuf>,
    /// Cluster whose setting for a cache and whose credentials are used in addition.
    pub cluster: Option<Cluster>,
    /// Time after which another registry is asked again for the image that a tag refers to.
    pub tag_lifetime: Duration,
}

impl Default for CacheSettings {
    fn default() -> Self {
        CacheSettings {
            upstreams: Vec::new(),
            docker_config: None,
            cluster: None,
            tag_lifetime: Duration::from_secs(60),
        }
    }
}

/// Manifest or blob of another registry that a client requests.
pub struct RemoteContent {
    /// Name of the image. For a manifest, it includes the tag or digest.
    image: ImageName,
    /// Repository for the copy.
    repository: RepoName,
    item: Item,
}

enum Item {
    Manifest(Reference),
    Blob(Digest),
}

impl RemoteContent {
    /// Returns the repository that contains the copy, such as `docker.io/library/busybox`. Clients need
    /// permission to pull from it.
    pub fn repository(&self) -> &RepoName {
        &self.repository
    }

    /// Creates the description of the content that `route` requests from the registry `host`, where the
    /// repository is called `repository`. Returns `None` for other routes and for names that cannot be
    /// cached.
    fn new(route: &Route, host: &str, repository: &str) -> Option<Self> {
        let image = parse_image(host, repository)?;
        let local = local_repository(&image)?;
        let (image, item) = match route {
            Route::Manifest(_, reference) => {
                let reference: Reference = reference.parse().ok()?;
                let image = match &reference {
                    Reference::Tag(tag) => image.with_tag(tag.as_str()).ok()?,
                    Reference::Digest(digest) => image.with_digest(*digest).without_tag(),
                };
                (image, Item::Manifest(reference))
            }
            Route::Blob(_, digest) => (image, Item::Blob(*digest)),
            _ => return None,
        };
        Some(RemoteContent { image, repository: local, item })
    }
}

/// Answer to a request for content of another registry.
pub enum Answer {
    /// The storage contains the content under this route.
    Stored(Route),
    /// Response with a blob that is still being received.
    Response(Response),
}

/// Pull-through cache. Cheap to clone.
#[derive(Clone)]
pub struct ImageCache {
    storage: Arc<Storage>,
    upstreams: Arc<Upstreams>,
    manifests: Arc<ManifestCopies>,
    downloads: Arc<Downloads>,
    /// Time after which another registry is asked again whether a repository is public.
    tag_lifetime: Duration,
}

/// Parameter of a request's URL.
#[derive(Deserialize)]
struct Namespace {
    /// Registry that the client asks for.
    ns: Option<String>,
}

impl ImageCache {
    /// Creates a cache that stores copies in `storage`, and temporary files in `directory`. Blobs have at
    /// most `max_blob` bytes.
    pub fn new(storage: Arc<Storage>, settings: &CacheSettings, directory: &Path, max_blob: u64) -> Self {
        let upstreams = Upstreams::new(settings);
        let client = upstreams.client().clone();
        let downloads = Downloads::new(Arc::clone(&storage), client.clone(), directory.to_owned(), max_blob);
        let manifests = ManifestCopies::new(Arc::clone(&storage), client, settings.tag_lifetime);
        ImageCache {
            storage,
            upstreams: Arc::new(upstreams),
            manifests: Arc::new(manifests),
            downloads: Arc::new(downloads),
            tag_lifetime: settings.tag_lifetime,
        }
    }

    /// Returns the content of another registry that a request is for. Returns `None` if the request is for
    /// this registry. `is_member` is set if the client is a member of the cluster.
    pub async fn find(
        &self,
        route: &Route,
        uri: &Uri,
        is_member: bool,
    ) -> Result<Option<RemoteContent>, ApiError> {
        let (Route::Manifest(repository, _) | Route::Blob(repository, _)) = route else { return Ok(None) };
        // Without `?ns=`, only the name of the repository can refer to another registry.
        let Ok(Query(Namespace { ns: Some(host) })) = Query::try_from_uri(uri) else {
            let original = self.find_original(repository);
            return Ok(original.and_then(|(host, name)| RemoteContent::new(route, host, name)));
        };
        let is_allowed = self.upstreams.allows(&host, is_member).await;
        let content = if is_allowed { RemoteContent::new(route, &host, repository.as_str()) } else { None };
        match content {
            // A member sends `?ns=` only because it expects this registry to be a cache for that host.
            // Serving one of this registry's own images with the same name would give it the wrong image.
            None if is_member => {
                Err(ApiError::new(Code::ManifestUnknown, format!("this registry is no cache for {host}")))
            }
            // Other clients may use this registry as a mirror to which the images were pushed under the same
            // names. With `None`, they get these images.
            content => Ok(content),
        }
    }

    /// Returns whether a repository is reserved for copies of another registry's images, according to the
    /// settings of this registry.
    pub fn is_reserved(&self, repository: &RepoName) -> bool {
        self.find_original(repository).is_some()
    }

    /// Returns the registry to which a reserved repository belongs, and the name of the repository there:
    /// `("docker.io", "library/busybox")` for `docker.io/library/busybox`.
    fn find_original<'a>(&'a self, repository: &'a RepoName) -> Option<(&'a str, &'a str)> {
        let (first, name) = repository.as_str().split_once('/')?;
        let host = self.upstreams.hosts().iter().find(|host| local_prefix(host) == first)?;
        Some((host.as_str(), name))
    }

    /// Makes sure that the content is stored, or starts to receive it.
    pub async fn fetch(&self, content: &RemoteContent, freshness: Freshness) -> Result<Answer, ApiError> {
        let RemoteContent { image, repository, item } = content;
        // This fetches the cluster's logins again if they are outdated. The returned lock guard is not
        // needed.
        drop(self.upstreams.refresh().await);
        match item {
            Item::Manifest(reference) => {
                let manifest = RemoteManifest { image, repository, reference, freshness };
                let digest = self.manifests.copy(&manifest).await?;
                Ok(Answer::Stored(Route::Manifest(repository.clone(), digest.to_string())))
            }
            Item::Blob(digest) => {
                let blob =
                    RemoteBlob { image: image.clone(), repository: repository.clone(), digest: *digest };
                match self.downloads.join_or_start(blob).await? {
                    BlobCopy::Stored => Ok(Answer::Stored(Route::Blob(repository.clone(), *digest))),
                    // The client reads the temporary file of the download (`spool`) while it grows.
                    BlobCopy::Downloading(spool) => {
                        let size = spool.size().await?;
                        Ok(Answer::Response(blob_response(digest, size, Body::from_stream(spool.read(size)))))
                    }
                }
            }
        }
    }

    /// Returns whether a repository contains copies of another registry's images, even if the settings no
    /// longer reserve it.
    pub async fn has_cached(&self, repository: &RepoName) -> Result<bool, StorageError> {
        records::has_repository(&self.storage, repository).await
    }

    /// Returns the repositories that contain copies of other registries' images.
    pub async fn list_cached_repositories(&self) -> Result<HashSet<String>, StorageError> {
        records::list_repositories(&self.storage).await
    }
}

/// Returns the error for a change in a repository that belongs to another registry.
pub(crate) fn reject_change() -> ApiError {
    ApiError::new(
        Code::Denied,
        "this repository contains copies of images of another registry: push to another repository",
    )
}

/// Returns the response with a blob that is still being received. It contains the complete blob, even if the
/// client requested a range.
fn blob_response(digest: &Digest, size: u64, body: Body) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(CONTENT_LENGTH, size.into());
    if let Ok(digest) = HeaderValue::try_from(digest.to_string()) {
        headers.insert(CONTENT_DIGEST, digest);
    }
    response
}

/// Converts an error of another registry to a response.
fn convert_registry_error(error: &RegistryError) -> ApiError {
    match error {
        RegistryError::NotFound { .. } => ApiError::new(Code::ManifestUnknown, error.to_string()),
        RegistryError::Unauthorized { .. } => ApiError::new(Code::Denied, error.to_string()),
        // The client adds the name of the registry and the advice.
        RegistryError::RateLimited { detail, .. } => ApiError::new(
            Code::TooManyRequests,
            if detail.is_empty() { "too many requests" } else { detail.as_str() },
        ),
        _ => bad_gateway(error.to_string()),
    }
}

fn bad_gateway(message: String) -> ApiError {
    ApiError::new(Code::Unknown, message).with_status(StatusCode::BAD_GATEWAY)
}
