//! HTTP headers that keep the cluster's private images from the local users of a node's Docker socket.
//!
//! These users have no permissions in the cluster, but their pulls carry the node's client certificate, like
//! the pulls for the cluster's tasks. So the cluster's registry needs a header to tell them apart, in two
//! cases:
//!
//! * As a pull-through cache, it fetches private images with the registry logins of the cluster. It serves
//!   such an image only to a request with [`LOGIN_PROOF_HEADER`], a hash that proves that the client has the
//!   same login. Requests for local users do not use these logins, and so lack the header.
//! * It stores the images that were created through the cluster's Docker API, in the repositories `docker/…`.
//!   Requests of local users for these carry [`NODE_USER_HEADER`], and the registry refuses them.

use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::formats::shared_name::is_shared_repository;
use crate::registry::Credentials;
use crate::registry::http::Http;

/// Header with the result of [`Credentials::prove`].
pub const LOGIN_PROOF_HEADER: &str = "wharf-login-proof";
/// Header that marks a request of a local user of a node's socket. Such users may not read the repositories
/// `docker/…`, because the images in them may have been pulled with a login.
pub const NODE_USER_HEADER: &str = "wharf-node-user";

impl Credentials {
    /// Returns a text that proves the knowledge of these credentials for one repository, and does not contain
    /// them.
    #[must_use]
    pub fn prove(&self, repository: &str) -> String {
        Digest::of(
            format!("{LOGIN_PROOF_HEADER}\0{repository}\0{}\0{}", self.username, self.password).as_bytes(),
        )
        .hex()
    }
}

impl Http {
    /// Returns the header for a request to `url` about an image, if it needs one.
    pub(super) fn find_permission_header(
        &self,
        name: &ImageName,
        url: &str,
    ) -> Option<(&'static str, String)> {
        // Only the clients for local users ignore the cluster's logins.
        if self.ignores_logins {
            return is_shared_repository(name.repository()).then(|| (NODE_USER_HEADER, "true".to_owned()));
        }
        // Send the proof only over TLS. Without TLS, the cache cannot identify the node, and an eavesdropper
        // could test passwords against the hash.
        if !url.starts_with("https:") {
            return None;
        }
        // Only a request to the cache has an upstream: the registry from which the cache gets the image.
        let upstream = name.upstream()?;
        Some((LOGIN_PROOF_HEADER, self.settings.read().logins.get(upstream)?.prove(name.repository())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{RegistryClient, RegistryOptions, RegistrySettings};

    #[tokio::test]
    async fn users_of_the_machine_get_neither_a_login_nor_its_proof() {
        let login = Credentials { username: "ann".to_owned(), password: "secret".to_owned() };
        let for_tasks = RegistryClient::new(RegistryOptions::default());
        let for_users = for_tasks.without_cluster_logins();
        let logins = [("r.test".to_owned(), login.clone())].into();
        for_tasks.update_settings(RegistrySettings { logins, ..RegistrySettings::default() });
        assert!(for_users.stored_credentials("r.test").await.is_none());

        let direct: ImageName = "r.test/app".parse().unwrap();
        let cached = direct.through_cache("cache.test").unwrap();
        let header = |client: &RegistryClient, name, url| client.http.find_permission_header(name, url);
        assert_eq!(header(&for_tasks, &cached, "https://"), Some((LOGIN_PROOF_HEADER, login.prove("app"))));
        assert_eq!(header(&for_tasks, &cached, "http://"), None);
        assert_eq!(header(&for_tasks, &direct, "https://"), None);
        assert_eq!(header(&for_users, &cached, "https://"), None);
        let stored: ImageName = "cache.test/docker/images".parse().unwrap();
        assert_eq!(header(&for_users, &stored, "https://").unwrap().0, NODE_USER_HEADER);
    }
}
