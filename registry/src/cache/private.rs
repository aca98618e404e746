//! Protects cached copies of private images from the users of a node's Docker socket.
//!
//! The cache pulls with the cluster's logins for other registries, and a node's certificate allows it to pull
//! from the cache. Without a further check, every user of a node's Docker socket could therefore pull private
//! images. So a node must prove that it has the cluster's login for the image's registry, unless the image is
//! public: its registry also serves it without a login.

use std::time::{Duration, SystemTime};

use wharf_image::formats::digest::Digest;
use wharf_image::registry::RegistryError;

use super::upstreams::ClusterLogin;
use super::{ImageCache, Item, RemoteContent, records};
use crate::error::{ApiError, Code};
use crate::name::RepoName;
use crate::storage::StorageError;

/// Maximum time for asking again about a public repository. Nodes wait only a few seconds before they ask the
/// other registry themselves.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum time for asking about any other repository.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

impl ImageCache {
    /// Checks that a node may pull from a repository of this registry. `content` is what it requests through
    /// the cache, and `proof` shows that it has the login.
    pub(crate) async fn check_node_access(
        &self,
        repository: &str,
        content: Option<&RemoteContent>,
        proof: Option<&str>,
    ) -> Result<(), ApiError> {
        let (Some((prefix, path)), Ok(local)) = (repository.split_once('/'), repository.parse::<RepoName>())
        else {
            return Ok(());
        };
        // Nodes can also request a copy directly by its repository in this registry, whose first component is
        // a host name. Checking the form of the name first saves a request to the store for most other
        // repositories.
        let may_be_host = prefix == "localhost" || prefix.contains(['.', '_']);
        if content.is_none() && !(may_be_host && self.has_cached(&local).await?) {
            return Ok(());
        }
        let has_login = match self.upstreams.find_cluster_login(prefix).await {
            ClusterLogin::Absent => return Ok(()),
            // Digests are compared instead of the texts, to prevent a timing attack on the proof.
            ClusterLogin::Present(login) => proof.is_some_and(|proof| {
                Digest::of(proof.as_bytes()) == Digest::of(login.prove(path).as_bytes())
            }),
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
        let limit = if was_public { RECHECK_TIMEOUT } else { CHECK_TIMEOUT };
        let is_public =
            match tokio::time::timeout(limit, self.upstreams.client().resolve_without_mirrors(image, None))
                .await
            {
                Ok(Ok(_)) => true,
                // A missing tag says nothing about the repository, so the record stays as it is.
                Ok(Err(RegistryError::NotFound { .. })) => return Ok(false),
                Ok(Err(error)) if error.denies_image() => false,
                _ => was_public,
            };
        if is_public || was_public {
            records::set_public(&self.storage, repository, is_public.then_some(now)).await?;
        }
        Ok(is_public)
    }
}
