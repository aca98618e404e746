//! Keeps private images from nodes that do not have the cluster's login for their registry. Otherwise, every
//! user of a node's Docker socket could pull them through the cache. An image is public if its registry also
//! shows it without a login.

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
        // Nodes can also read a copy by its name in this registry. The first test saves a request to the
        // store for most images.
        let may_be_host = prefix == "localhost" || prefix.contains(['.', '_']);
        if content.is_none() && !(may_be_host && self.has_cached(&local).await?) {
            return Ok(());
        }
        let has_login = match self.upstreams.find_cluster_login(prefix).await {
            ClusterLogin::Absent => return Ok(()),
            // Digests are compared, so that the time reveals nothing about the right proof.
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

    /// Returns whether a repository is public. Clients request a manifest first, so the other registry is
    /// only asked then. If it fails, its last answer counts.
    async fn is_public(
        &self,
        repository: &RepoName,
        content: Option<&RemoteContent>,
    ) -> Result<bool, StorageError> {
        let checked = records::find_public(&self.storage, repository).await?;
        let now = SystemTime::now();
        let is_current = |checked| now.duration_since(checked).is_ok_and(|age| age < self.tag_lifetime);
        let Some(RemoteContent { image, item: Item::Manifest(_), .. }) =
            content.filter(|_| !checked.is_some_and(is_current))
        else {
            return Ok(checked.is_some());
        };
        let limit = if checked.is_some() { RECHECK_TIMEOUT } else { CHECK_TIMEOUT };
        let is_public =
            match tokio::time::timeout(limit, self.upstreams.client().resolve_without_mirrors(image, None))
                .await
            {
                Ok(Ok(_)) => true,
                // A missing tag says nothing about the others.
                Ok(Err(RegistryError::NotFound { .. })) => return Ok(false),
                Ok(Err(error)) if error.denies_image() => false,
                _ => checked.is_some(),
            };
        if is_public || checked.is_some() {
            records::set_public(&self.storage, repository, is_public.then_some(now)).await?;
        }
        Ok(is_public)
    }
}
