//! What replication means for requests: only the primary serves them, and changes wait for the standbys.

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
    /// Handles a request as far as the role of this replica allows it.
    pub(super) async fn respond_as_replica(
        &self,
        client: &Client,
        route: Route,
        parts: &Parts,
        body: &mut Body,
    ) -> ApiResult {
        let is_about_process =
            matches!(route, Route::Health | Route::Ready | Route::Metrics | Route::Replication);
        let Some(replication) = self.replication.as_ref().filter(|_| !is_about_process) else {
            return self.respond(client, route, parts, body).await;
        };
        let is_read = matches!(parts.method, Method::GET | Method::HEAD);
        let is_upload = matches!(route, Route::Uploads(_) | Route::Upload(..));
        let _transfer = (is_upload || matches!(route, Route::Blob(..))).then(|| replication.begin_transfer());
        if !replication.may_serve() && self.is_stored_for_member(client, &route, parts).await {
            return self.respond(client, route, parts, body).await;
        }
        // The manifest of an image waits for its blobs, too.
        let must_commit = !is_read && !is_upload && !matches!(route, Route::Token | Route::Password);
        let epoch = replication.admit().await.map_err(|error| refuse(&error))?;
        let response = self.respond(client, route, parts, body).await?;
        if must_commit {
            replication.commit(epoch).await.map_err(|error| refuse(&error))?;
        } else if is_upload && response.status() == StatusCode::CREATED {
            replication.wait_for_standbys(epoch).await;
        }
        Ok(response)
    }

    /// Returns whether a request needs no lease, so that nodes can pull without controllers. Neither the
    /// content of a digest nor the rights of a certificate depend on how old this store is.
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

    /// Answers a standby. The store has the key for tokens, so even admins may not read it.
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
