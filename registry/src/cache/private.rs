//! Protects cached copies of private images from the users of a node's Docker socket.
//!
//! The cache pulls with the cluster's logins for other registries, and a node's certificate allows it to pull
//! from the cache. Without a further check, every user of a node's Docker socket could therefore pull private
//! images. So a node must prove that it has the cluster's login for the image's registry, unless the image is
//! public: its registry also serves it without a login.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use wharf_image::ImageName;
use wharf_image::formats::digest::Digest;
use wharf_image::registry::{RegistryClient, RegistryError};

use super::upstreams::ClusterLogin;
use super::{ImageCache, Item, RemoteContent, records};
use crate::error::{ApiError, Code};
use crate::name::RepoName;
use crate::storage::{Storage, StorageError};

/// Time for which a client waits for the check whether a repository is still public. It is short, because the
/// last answer can be used. The check goes on, so that a slow registry's answer counts for later clients.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(800);
/// Timeout for the check itself.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

impl ImageCache {
    /// Checks that a node may pull from a repository of this registry. It may if one of these is true:
    ///
    /// * the repository has no cached copies
    /// * the cluster has no login for the other registry
    /// * `proof`, a hash of the login and the repository, shows that the node knows that login
    /// * the repository is public
    ///
    /// `content` is set if the node requests the content through the cache.
    pub(crate) async fn check_node_access(
        &self,
        repository: &str,
        content: Option<&RemoteContent>,
        proof: Option<&str>,
    ) -> Result<(), ApiError> {
        // The repository of a copy is `PREFIX/PATH`, such as `docker.io/library/busybox`, where the prefix
        // stands for the other registry.
        let Some((prefix, path)) = repository.split_once('/') else { return Ok(()) };
        let Ok(local) = repository.parse::<RepoName>() else { return Ok(()) };
        // Nodes can also request a copy directly by that name. Most other repositories do not begin with a
        // host name (whose port follows a `_`), so checking this first saves a request to the store.
        let may_be_host = prefix == "localhost" || prefix.contains(['.', '_']);
        let is_copy = content.is_some() || (may_be_host && self.has_cached(&local).await?);
        if !is_copy {
            return Ok(());
        }
        let has_login = match self.upstreams.find_cluster_login(prefix).await {
            ClusterLogin::Absent => return Ok(()),
            // Digests are compared instead of the texts, to prevent a timing attack on the proof.
            ClusterLogin::Present(login) => proof.is_some_and(|proof| {
                Digest::of(proof.as_bytes()) == Digest::of(login.prove(path).as_bytes())
            }),
            // No controller has responded yet, so the image may be private, and no proof can be checked.
            ClusterLogin::Unknown => false,
        };
        if has_login || self.is_public(&local, content).await? {
            return Ok(());
        }
        let message = format!(
            "{repository} needs a login, and the cluster's logins are only for its tasks: use docker login"
        );
        Err(ApiError::new(Code::Denied, message))
    }

    /// Returns whether a repository is public. The result is recorded in the store for `tag_lifetime`. The
    /// other registry is only asked when a manifest is requested, because clients request the manifest before
    /// the blobs. If that registry is unavailable, its last answer is used.
    async fn is_public(
        &self,
        repository: &RepoName,
        content: Option<&RemoteContent>,
    ) -> Result<bool, StorageError> {
        let confirmed_at = records::find_public(&self.storage, repository).await?;
        let was_public = confirmed_at.is_some();
        let now = SystemTime::now();
        let is_recent = |time| now.duration_since(time).is_ok_and(|age| age < self.tag_lifetime);
        if confirmed_at.is_some_and(is_recent) {
            return Ok(true);
        }
        let Some(RemoteContent { image, item: Item::Manifest(_), .. }) = content else {
            return Ok(was_public);
        };
        let (storage, client) = (Arc::clone(&self.storage), self.upstreams.client().clone());
        let (image, repository) = (image.clone(), repository.clone());
        let check =
            tokio::spawn(
                async move { check_public(&storage, &client, &image, &repository, was_public).await },
            );
        let limit = if was_public { RECHECK_TIMEOUT } else { CHECK_TIMEOUT };
        match tokio::time::timeout(limit, check).await {
            Ok(Ok(result)) => result,
            _ => Ok(was_public),
        }
    }
}

/// Asks whether a registry serves `image` without a login, and records the answer for `repository`.
async fn check_public(
    storage: &Storage,
    client: &RegistryClient,
    image: &ImageName,
    repository: &RepoName,
    was_public: bool,
) -> Result<bool, StorageError> {
    let now = SystemTime::now();
    let anonymous_request = client.resolve_without_mirrors(image, /* credentials */ None);
    let is_public = match tokio::time::timeout(CHECK_TIMEOUT, anonymous_request).await {
        Ok(Ok(_)) => true,
        // A missing tag says nothing about the repository, so the record stays as it is.
        Ok(Err(RegistryError::NotFound { .. })) => return Ok(false),
        Ok(Err(error)) if error.denies_image() => false,
        // Another check may have ended meanwhile, so only a record that still exists is renewed.
        _ => records::find_public(storage, repository).await?.is_some(),
    };
    if is_public {
        records::set_public(storage, repository, Some(now)).await?;
    } else if was_public {
        records::set_public(storage, repository, /* checked */ None).await?;
    }
    Ok(is_public)
}
