//! Sends requests to routes of Wharf's own registry that are not part of the distribution protocol, such as
//! the management of accounts.

use bytes::Bytes;
use reqwest::{Method, StatusCode};

use crate::registry::catalog::build_registry_name;
use crate::registry::error::Failure;
use crate::registry::http::read_body;
use crate::registry::{RegistryClient, RegistryError};

/// Maximum size of a response, in bytes.
const MAX_RESPONSE: u64 = 16 << 20;

impl RegistryClient {
    /// Sends a request with an optional JSON document to a path of a registry, without retries. Returns the
    /// status and the body of the response, also if the registry rejects the request. The client identifies
    /// itself only with its certificate.
    pub async fn send_json(
        &self,
        registry: &str,
        method: Method,
        path: &str,
        document: Option<&serde_json::Value>,
    ) -> Result<(StatusCode, Bytes), RegistryError> {
        let name = build_registry_name(registry)?;
        let attempts = 1;
        let to_error = |failure: Failure| failure.into_error(&name, attempts);
        let url = format!("{}{path}", self.http.base_url(registry).await);
        let request = self.http.client().await.map_err(to_error)?.request(method, url);
        let request = match document {
            Some(document) => request.json(document),
            None => request,
        };
        let response = request.send().await.map_err(|error| to_error(error.into()))?;
        let status = response.status();
        Ok((status, read_body(response, MAX_RESPONSE).await.map_err(to_error)?))
    }
}
