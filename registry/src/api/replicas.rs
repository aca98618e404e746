//! Applies the rules of replication (see `crate::replication`) to HTTP requests. One replica of a registry is
//! the *primary*, and the others are *standbys*, which copy its store.
//!
//! * Only the primary serves clients, and only while it holds a lease. A standby responds with status 503.
//! * The response to a change is delayed until the standbys have copied the change, so that it survives a
//!   failover. This wait is the *commit*.
//!
//! There are two exceptions. Every replica answers requests about its own process, such as health checks. And
//! members of the cluster can pull by digest from every replica that has the content.

use axum::body::Body;
use axum::response::Response;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, StatusCode};
use wharf_identity::Role;

use super::{Api, ApiResult, Client};
use crate::access::Sender;
use crate::error::{ApiError, Code};
use crate::name::Reference;
use crate::route::{Route, RouteError};

/// Largest request of a standby.
const MAX_REQUEST_BYTES: usize = 16 << 10;

impl Api {
    /// Handles a request if the role of this replica allows it, and waits until the standbys have copied its
    /// changes.
    pub(super) async fn respond_as_replica(
        &self,
        client: &Client,
        route: Route,
        parts: &Parts,
        body: &mut Body,
    ) -> ApiResult {
        let is_about_process =
            matches!(route, Route::Health | Route::Ready | Route::Metrics | Route::Replication);
        let replication = match &self.replication {
            Some(replication) if !is_about_process => replication,
            _ => return self.respond(client, route, parts, body).await,
        };
        let is_read = matches!(parts.method, Method::GET | Method::HEAD);
        let is_upload = matches!(route, Route::Uploads(_) | Route::Upload(..));
        // This guard postpones a planned change of the primary while a blob is transferred.
        let is_transfer = is_upload || matches!(route, Route::Blob(..));
        let _transfer = if is_transfer { Some(replication.begin_transfer()) } else { None };
        if !replication.may_serve() && self.is_stored_for_member(client, &route, parts).await {
            return self.respond(client, route, parts, body).await;
        }
        // Uploads of blobs need no commit: the commit of the image's manifest covers all earlier changes,
        // including its blobs. Requests for tokens and passwords may use POST, but change no images or
        // accounts.
        let must_commit = !is_read && !is_upload && !matches!(route, Route::Token | Route::Password);
        // `admit` waits for the lease. The epoch identifies this term as primary, so that the commit fails if
        // the primary has changed in the meantime.
        let epoch = replication.admit().await.map_err(|error| refuse(&error))?;
        let response = self.respond(client, route, parts, body).await?;
        if must_commit {
            replication.commit(epoch).await.map_err(|error| refuse(&error))?;
        } else if is_upload && response.status() == StatusCode::CREATED {
            // A blob is complete. Waiting here keeps the standbys from falling behind during a large push.
            replication.wait_for_standbys(epoch).await;
        }
        Ok(response)
    }

    /// Returns whether a request can be served without a lease, so that nodes can pull while the controllers
    /// are down. This is the case if:
    ///
    /// * it gets a blob or manifest by digest, and this store has that content, and
    /// * its sender is identified only by a certificate of the cluster.
    ///
    /// This is safe even if the store is outdated: a digest always refers to the same content, and the
    /// permissions of a certificate do not come from the store.
    async fn is_stored_for_member(&self, client: &Client, route: &Route, parts: &Parts) -> bool {
        if parts.method != Method::GET
            || client.certificate.is_none()
            || parts.headers.contains_key(AUTHORIZATION)
        {
            return false;
        }
        match route {
            Route::Blob(repo, digest) => self.storage.blob_size(repo, digest).await.is_ok(),
            Route::Manifest(repo, reference) => match reference.parse() {
                Ok(digest) => self.storage.manifest(repo, &Reference::Digest(digest)).await.is_ok(),
                Err(_) => false,
            },
            _ => false,
        }
    }

    /// Answers a standby that copies the store. Only registries may do so, not even admins, because the store
    /// contains the key that signs tokens.
    pub(super) async fn answer_standby(&self, sender: &Sender, body: &mut Body) -> ApiResult {
        if !matches!(sender, Sender::Member { identity, .. } if identity.role == Role::Registry) {
            return Err(ApiError::new(Code::Denied, "only registries of the cluster may copy the store"));
        }
        let replication = self.replication.as_ref().ok_or(RouteError::Unknown)?;
        let request = axum::body::to_bytes(std::mem::take(body), MAX_REQUEST_BYTES).await;
        let request = request.map_err(|error| ApiError::new(Code::SizeInvalid, error.to_string()))?;
        let response = replication.answer_standby(&request).await.map_err(|error| refuse(&error))?;
        Ok(Response::new(response.into()))
    }
}

fn refuse(error: &anyhow::Error) -> ApiError {
    ApiError::new(Code::Unknown, format!("{error:#}")).with_status(StatusCode::SERVICE_UNAVAILABLE)
}
