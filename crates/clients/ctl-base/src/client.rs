//! The client that all commands use. It wraps the client of `wharf-client`, and adds errors that have exit
//! codes.
//!
//! Its addresses and credentials come from a *context*, the stored access to one cluster, or from a login
//! through environment variables. While a command runs, the hooks in `context_updates.rs` keep the context's
//! addresses and certificate up to date in the background.

use crate::{
    certificate_renewal::CertificateRenewal,
    context_updates::{AddressUpdate, ContextUpdates, HAS_WRITTEN, Origin, UpdateTasks},
    contexts::{Contexts, DEFAULT_CONTEXT},
    failure::{Failure, Result, format_error},
    login::{EnvironmentLogin, GlobalOptions, list_addresses},
    registry_tunnel::create_tunnels,
};
use std::{
    ops::Deref,
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::Mutex, time::timeout};
use tonic::{Response, Status};
pub use wharf_client::{Api, is_transient, objects::*, request_id};
use wharf_client::{Controllers, Transport, create_api};
use wharf_identity::{ClientContext, CredentialsCell};
use wharf_image::registry::{RegistryClient, Tunnels};
use wharf_proto::v1::{
    GetRequest, Object, certificate_api_client::CertificateApiClient, proxy_api_client::ProxyApiClient,
};

/// Longest time that the end of a command waits for updates of the context. Between distant controllers, the
/// renewal of a certificate takes several round trips longer than a short command.
const CONTEXT_UPDATE_TIMEOUT: Duration = Duration::from_secs(3);

/// Result of one attempt of a call.
type Reply<T> = std::result::Result<Response<T>, Status>;

/// Client of one cluster.
pub struct Client {
    client: wharf_client::Client,
    /// Connections to the controllers, shared with `client`.
    controllers: Arc<Controllers>,
    /// Background updates of the context.
    updates: Arc<ContextUpdates>,
    /// True if the addresses come from `--controller`.
    has_named_controllers: bool,
    /// Name of the context, or of the environment variable that the login came from.
    pub context: String,
    /// Current credentials.
    pub credentials: CredentialsCell,
    /// Timeout of a call, including its retries.
    pub timeout: Duration,
    /// Registry of the context.
    pub registry: Option<String>,
    /// Tunnels through a controller to the cluster's registry.
    pub tunnels: Arc<Tunnels>,
    /// Client for registries, with the certificate for which it was created.
    registry_client: std::sync::Mutex<Option<(String, RegistryClient)>>,
}

impl Deref for Client {
    type Target = wharf_client::Client;

    fn deref(&self) -> &Self::Target {
        &self.client
    }
}

impl Client {
    /// Returns a client of the named context, or of the current one if `context` is `None`. If `controllers`
    /// is not empty, the client connects to these addresses instead of those in the context.
    ///
    /// # Errors
    /// If the context does not exist or cannot be read.
    pub fn open(context: Option<&str>, controllers: &[String], timeout: Duration) -> Result<Self> {
        let contexts = Contexts::open()?;
        let name = contexts.select(context)?;
        let context = contexts.load(&name)?;
        let credentials = context.credentials().map_err(|error| Failure::failed(format_error(&error)))?;
        let settings = contexts.settings()?;
        let registry = settings.registries.get(&name).cloned();
        // A certificate from `wharf auth login` with a token or a provider lasts only some hours. The user
        // must log in again after that, so only other certificates get a renewal.
        let origin = if settings.find_login(&name, &credentials).is_some() {
            Origin::SavedLogin
        } else {
            Origin::Context
        };
        let credentials = CredentialsCell::new(credentials);
        let pending_renewal = matches!(origin, Origin::Context).then(|| CertificateRenewal {
            contexts: contexts.clone(),
            context: name.clone(),
            cell: credentials.clone(),
        });
        let addresses = context.addresses;
        // Addresses from `--controller` are for this command only, so they must not change the context.
        let pending_addresses = controllers.is_empty().then(|| AddressUpdate {
            contexts,
            context: name.clone(),
            addresses: addresses.clone(),
        });
        let tasks = Mutex::new(UpdateTasks { pending_addresses, pending_renewal, ..UpdateTasks::default() });
        let updates = ContextUpdates { context: name, origin, credentials, tasks };
        // `new` does not read the option `context`: the name is in `updates`.
        Ok(Self::new(updates, addresses, registry, GlobalOptions { context: None, controllers, timeout }))
    }

    /// Returns a client with the login that the environment requests. It reads and writes no file.
    ///
    /// # Errors
    /// If the variables are invalid, or the login fails.
    pub async fn log_in(options: GlobalOptions<'_>) -> Result<Self> {
        let login = EnvironmentLogin::read(options)?;
        let logged_in = login.log_in().await?;
        let addresses = list_addresses(&login.client, &logged_in);
        let registry = login.client.cluster.registry.clone();
        let updates = ContextUpdates {
            context: login.variable.to_owned(),
            origin: Origin::Environment(login),
            credentials: CredentialsCell::new(logged_in.credentials),
            tasks: Mutex::default(),
        };
        Ok(Self::new(updates, addresses, registry, options))
    }

    fn new(
        updates: ContextUpdates,
        context_addresses: Vec<String>,
        registry: Option<String>,
        options: GlobalOptions<'_>,
    ) -> Self {
        let has_named_controllers = !options.controllers.is_empty();
        let addresses = if has_named_controllers { options.controllers.to_vec() } else { context_addresses };
        let context = updates.context.clone();
        let credentials = updates.credentials.clone();
        let updates = Arc::new(updates);
        let timeout = options.timeout;
        let mut controllers = Controllers::new(addresses, credentials.clone());
        controllers.timeout = timeout;
        controllers.hooks = updates.clone();
        let controllers = Arc::new(controllers);
        let client = wharf_client::Client::from(controllers.clone());
        let tunnels = Arc::new(create_tunnels(client.clone()));
        Client {
            client,
            controllers,
            updates,
            has_named_controllers,
            context,
            credentials,
            timeout,
            registry,
            tunnels,
            registry_client: std::sync::Mutex::default(),
        }
    }

    /// Returns the command's client for registries, so that its requests share their connections. Calls
    /// `create` for the first one, and after a renewal of the certificate.
    pub fn share_registry_client(&self, create: impl FnOnce() -> RegistryClient) -> RegistryClient {
        let certificate = self.credentials.get().cert_pem().to_owned();
        let mut shared = self.registry_client.lock().unwrap_or_else(PoisonError::into_inner);
        shared.take_if(|(known, _)| *known != certificate);
        shared.get_or_insert_with(|| (certificate, create())).1.clone()
    }

    /// Returns whether the client comes from a context, and not from a login through the environment.
    pub fn has_stored_context(&self) -> bool {
        !matches!(self.updates.origin, Origin::Environment(_))
    }

    /// Returns the addresses and credentials of this client as a context.
    pub fn to_context(&self) -> ClientContext {
        let name = if self.has_stored_context() { self.context.as_str() } else { DEFAULT_CONTEXT };
        ClientContext::new(name, self.addresses(), &self.credentials.get())
    }

    /// Sends a write, as [`wharf_client::Client::write`].
    pub async fn write<R: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        request: R,
        write: impl Fn(Api, tonic::Request<R>) -> F,
    ) -> Result<T> {
        Ok(self.client.write(request, write).await?)
    }

    /// Makes a call, as [`wharf_client::Client::call`].
    pub async fn call<T, F: Future<Output = Reply<T>>>(&self, call: impl Fn(Api) -> F) -> Result<T> {
        Ok(self.client.call(call).await?)
    }

    /// Waits for a connection to any controller. A command that limits the time of its calls does this first,
    /// because its limit would hide why the cluster cannot be reached.
    pub async fn connect(&self) -> Result<()> {
        self.call_service(|_| async { Ok(Response::new(())) }).await
    }

    /// Lists objects.
    pub async fn get(&self, request: &GetRequest) -> Result<Vec<Object>> {
        Ok(self.client.get(request).await?)
    }

    /// Makes a call of another service than the control API.
    pub async fn call_service<T, F: Future<Output = Reply<T>>>(
        &self,
        call: impl Fn(Transport) -> F,
    ) -> Result<T> {
        Ok(self.client.call_service(call).await?)
    }

    /// Makes a call of the proxy API, which manages routes by host name and their certificates.
    pub async fn call_proxy<T>(
        &self,
        call: impl AsyncFn(ProxyApiClient<Transport>) -> Reply<T>,
    ) -> Result<T> {
        let call = &call;
        self.call_service(|channel| async move {
            call(ProxyApiClient::new(channel).max_decoding_message_size(usize::MAX)).await
        })
        .await
    }

    /// Makes a call about the certificates of members.
    pub async fn call_certificates<T>(
        &self,
        call: impl AsyncFn(CertificateApiClient<Transport>) -> Reply<T>,
    ) -> Result<T> {
        self.call_service(|channel| call(CertificateApiClient::new(channel))).await
    }

    /// Sends a write that cannot be repeated, such as the upload of a backup.
    pub async fn write_without_retry<T, F: Future<Output = Reply<T>>>(
        &self,
        max_duration: Duration,
        write: impl Fn(Api) -> F,
    ) -> Result<T> {
        // After Ctrl+C, this flag lets the program say that the cluster continues with the change.
        HAS_WRITTEN.store(true, Ordering::Relaxed);
        Ok(self.controllers.call_once(max_duration, |transport| write(create_api(transport))).await?)
    }

    /// Returns the known addresses of controllers.
    pub fn addresses(&self) -> Vec<String> {
        self.controllers.dialer.addresses()
    }

    /// Makes the next connection try these addresses of controllers first.
    pub fn add_addresses(&self, addresses: &[String]) {
        let Some(first) = addresses.first() else { return };
        let mut known = self.addresses();
        known.retain(|address| !addresses.contains(address));
        self.controllers.dialer.set_addresses([addresses, known.as_slice()].concat());
        self.controllers.dialer.prefer(first);
    }

    /// Keeps the addresses of the controllers up to date, and never returns. Does nothing if the user has
    /// named the controllers with `--controller`.
    pub async fn follow_addresses(&self) -> std::convert::Infallible {
        if self.has_named_controllers {
            std::future::pending().await
        } else {
            self.controllers.follow_addresses().await
        }
    }

    /// Renews the certificate of the context now, or waits for the renewal that has started.
    ///
    /// # Errors
    /// If no controller can be reached.
    pub async fn renew_certificate(&self) -> Result<()> {
        // Connecting may already start the renewal in the background, if it is due. It is then in `running`,
        // and no longer pending.
        let connection = self.controllers.connect().await?;
        let mut tasks = self.updates.tasks.lock().await;
        let renewal = tasks.pending_renewal.take();
        let mut running = std::mem::take(&mut tasks.running);
        drop(tasks);
        if let Some(renewal) = renewal {
            renewal.renew(connection.channel).await;
        }
        while running.join_next().await.is_some() {}
        Ok(())
    }

    /// Waits briefly for updates of the context.
    pub async fn finish_context_updates(&self) {
        let mut running = std::mem::take(&mut self.updates.tasks.lock().await.running);
        // After a timeout, the next command updates the context.
        let _ = timeout(CONTEXT_UPDATE_TIMEOUT, async { while running.join_next().await.is_some() {} }).await;
    }
}
