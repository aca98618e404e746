//! Calls of the control API.

use crate::{Controllers, Error, Result, contexts::Contexts};
use bytes::Bytes;
use std::{sync::Arc, time::UNIX_EPOCH};
use tonic::{Request, Response, Status};
use wharf_identity::{Credentials, CredentialsCell};
use wharf_model::level::Level;
use wharf_proto::display::format_error;
use wharf_proto::v1::{GetRequest, Object, control_api_client::ControlApiClient};

/// Largest accepted message. Lists of many tasks are long.
pub const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// Value for `GetRequest::level`, without which controllers take the caller for a client that is too old.
/// [`Client`] sets it; only callers of the generated [`Api`] need it.
pub const CLIENT_LEVEL: u32 = Level::NEWEST.0 as u32;

pub use wharf_proto::Transport;

/// Generated client of the control API.
pub type Api = ControlApiClient<Transport>;

/// Returns the generated client for a connection.
pub fn create_api(transport: Transport) -> Api {
    ControlApiClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Adds the client's feature level to a request.
pub(crate) fn add_level(request: GetRequest) -> GetRequest {
    GetRequest { level: CLIENT_LEVEL, ..request }
}

/// Returns a new request id, for one write and all its retries.
///
/// It starts with the time, followed by 74 random bits. Controllers keep their responses in a tree that is
/// sorted by id, and copy each page that they change. Concurrent writes thus share their pages.
pub fn request_id() -> Bytes {
    let milliseconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let mut id = uuid::Uuid::new_v4().into_bytes();
    id[..6].copy_from_slice(&milliseconds.to_be_bytes()[10..]);
    Bytes::copy_from_slice(&id)
}

/// Client of one cluster. Its clones share the connection.
#[derive(Clone)]
pub struct Client(Connection);

#[derive(Clone)]
enum Connection {
    /// The client connects by itself, and retries calls with other controllers.
    Dialed(Arc<Controllers>),
    /// The caller has provided the connection; see `Client::over`.
    Given(Transport),
}

impl From<Arc<Controllers>> for Client {
    fn from(controllers: Arc<Controllers>) -> Self {
        Client(Connection::Dialed(controllers))
    }
}

impl Client {
    /// Returns a client of the controllers at these addresses (`HOST:PORT`). The first call connects. To set
    /// another timeout or hooks, create [`Controllers`] and convert it with `From`.
    ///
    /// # Examples
    #[doc = example!("connect")]
    pub fn new(addresses: Vec<String>, credentials: Credentials) -> Self {
        Arc::new(Controllers::new(addresses, CredentialsCell::new(credentials))).into()
    }

    /// Returns a client of the named context of `wharf`, or of the current one.
    ///
    /// # Errors
    /// If the context does not exist or cannot be read.
    pub fn from_context(name: Option<&str>) -> Result<Self> {
        let contexts = Contexts::open()?;
        let context = contexts.load(&contexts.select(name)?)?;
        let credentials = context.credentials().map_err(|error| Error::failed(format_error(&error)))?;
        Ok(Self::new(context.addresses, credentials))
    }

    /// Returns a client that uses only this connection, and so has only its permissions. Each call is made
    /// once, without a timeout.
    pub fn over(transport: Transport) -> Self {
        Client(Connection::Given(transport))
    }

    /// Makes a call. If the connection breaks, retries it with other controllers until the timeout.
    ///
    /// # Errors
    /// If the cluster returns an error, or no controller responds in time.
    pub async fn call<T, F>(&self, call: impl Fn(Api) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_service(|transport| call(create_api(transport))).await
    }

    /// Makes a call of another service than the control API.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn call_service<T, F>(&self, call: impl Fn(Transport) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match &self.0 {
            Connection::Dialed(controllers) => controllers.call(call).await,
            Connection::Given(transport) => Ok(call(transport.clone()).await?.into_inner()),
        }
    }

    /// Sends a write. The request must contain an id from [`request_id`], so that the cluster applies the
    /// write only once even if it is retried.
    ///
    /// # Errors
    /// As [`Client::call`].
    ///
    /// # Examples
    #[doc = example!("write")]
    pub async fn write<R: Clone, T, F>(&self, request: R, write: impl Fn(Api, Request<R>) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut headers = tonic::metadata::MetadataMap::new();
        if let Connection::Dialed(controllers) = &self.0 {
            controllers.hooks.prepare_write(&mut headers);
        }
        let create_request =
            || Request::from_parts(headers.clone(), http::Extensions::new(), request.clone());
        self.call(|api| write(api, create_request())).await
    }

    /// Lists objects.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn get(&self, request: &GetRequest) -> Result<Vec<Object>> {
        let request = &add_level(request.clone());
        Ok(self.call(|mut api| async move { api.get(request.clone()).await }).await?.objects)
    }

    /// Tries other controllers than the current one first, after the stream of a call broke.
    pub async fn deprioritize_current(&self) {
        if let Connection::Dialed(controllers) = &self.0 {
            controllers.deprioritize_current().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_differ_and_start_with_the_time() {
        let read_clock = || UNIX_EPOCH.elapsed().unwrap().as_millis();
        let start = read_clock();
        let ids = [request_id(), request_id()].map(|id| u128::from_be_bytes(id[..].try_into().unwrap()));
        assert!(ids.iter().all(|id| (start..=read_clock()).contains(&(id >> 80))), "{ids:x?}");
        assert_ne!(ids[0] << 48, ids[1] << 48);
    }
}
