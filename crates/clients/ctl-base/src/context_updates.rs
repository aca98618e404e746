//! Keeps the user's context (the stored addresses and credentials for a cluster) up to date while a command
//! runs.
//!
//! The client library calls these hooks around its requests. They renew the certificate or repeat the login,
//! update the controllers' addresses, tell the user about retries, and add the command's trace id to writes.

use crate::{certificate_renewal::CertificateRenewal, contexts::Contexts, login::EnvironmentLogin};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};
use tokio::{sync::Mutex, task::JoinSet};
use tonic::metadata::MetadataMap;
use wharf_client::{
    Error, ErrorKind, Hooks, Result,
    addresses::{fetch_addresses, merge_addresses},
};
use wharf_identity::{Connected, CredentialsCell, Dialer, Role};
use wharf_units::format_utc;

/// Set once this process has sent a write. The message after Ctrl+C then says that the cluster continues.
pub(crate) static HAS_WRITTEN: AtomicBool = AtomicBool::new(false);

/// Returns whether this process has sent a write to a cluster.
pub fn has_written() -> bool {
    HAS_WRITTEN.load(Ordering::Relaxed)
}

/// Origin of a client's certificate.
pub(crate) enum Origin {
    /// Context whose certificate renews itself.
    Context,
    /// Context that `wharf auth login` has saved for some hours.
    SavedLogin,
    /// Login that the client repeats when necessary.
    Environment(EnvironmentLogin),
}

/// Hooks of the client.
pub(crate) struct ContextUpdates {
    /// Name of the context, or of the variable that replaces it.
    pub context: String,
    pub origin: Origin,
    pub credentials: CredentialsCell,
    pub tasks: Mutex<UpdateTasks>,
}

/// Updates of the context, which run beside the command.
#[derive(Default)]
pub(crate) struct UpdateTasks {
    /// Starts with the first connection, unless the user has named the controllers.
    pub pending_addresses: Option<AddressUpdate>,
    /// Starts with the first connection at which it is due.
    pub pending_renewal: Option<CertificateRenewal>,
    pub running: JoinSet<()>,
}

#[tonic::async_trait]
impl Hooks for ContextUpdates {
    /// Repeats a login from environment variables once half of its certificate's lifetime is over, and
    /// returns whether that has replaced the credentials. Fails with advice if a user's certificate has
    /// expired.
    async fn refresh_credentials(&self) -> Result<bool> {
        let current = self.credentials.get();
        let now = SystemTime::now();
        if let Origin::Environment(login) = &self.origin
            && current.is_past_half_life(now)
        {
            return match login.log_in().await {
                Ok(logged_in) => {
                    self.credentials.set(logged_in.credentials);
                    Ok(true)
                }
                Err(failure) if current.is_expired(now) => Err(failure.into()),
                // The current certificate is still valid, and the next call tries again.
                Err(_) => Ok(false),
            };
        }
        let is_expired_user = current.identity().role == Role::User && current.is_expired(now);
        if !is_expired_user {
            return Ok(false);
        }
        let advice = match &self.origin {
            Origin::Context => "ask an admin for a new code (wharf user reset), and run",
            Origin::SavedLogin | Origin::Environment(_) => "run",
        };
        let context = &self.context;
        let end = format_utc(current.not_after());
        let message = format!(
            "the login of context {context} expired at {end}; {advice}: wharf auth login --context {context}"
        );
        Err(Error::new(ErrorKind::Failed, message))
    }

    async fn use_connection(&self, connection: &Connected, dialer: &Dialer) {
        let mut tasks = self.tasks.lock().await;
        if let Some(renewal) = tasks.pending_renewal.take_if(|renewal| renewal.is_due()) {
            tasks.running.spawn(renewal.run(connection.channel.clone()));
        }
        if let Some(update) = tasks.pending_addresses.take() {
            tasks.running.spawn(update.run(connection.clone(), dialer.clone()));
        }
    }

    fn prepare_write(&self, headers: &mut MetadataMap) {
        HAS_WRITTEN.store(true, Ordering::Relaxed);
        crate::trace::add_header(headers);
    }

    fn report_retries(&self, cause: &Error, remaining: Duration) {
        eprintln!("retrying for {} s: {cause}", remaining.as_secs());
    }
}

/// Update of the addresses in a context, so that later commands still reach the cluster after its controllers
/// have been replaced.
pub(crate) struct AddressUpdate {
    /// All contexts.
    pub contexts: Contexts,
    /// Name of the context to update.
    pub context: String,
    /// Current addresses in the context.
    pub addresses: Vec<String>,
}

impl AddressUpdate {
    /// Fetches the addresses of all controllers, and stores them in `dialer` and in the context. Errors are
    /// ignored, since the known addresses were sufficient to connect.
    async fn run(self, connection: Connected, dialer: Dialer) {
        let Some(reported) = fetch_addresses(&connection).await else { return };
        // The previously reported addresses tell removed controllers from addresses that the user has added.
        // `merge_addresses` drops the first kind, and keeps the second.
        let previous = self.contexts.load_reported_addresses(&self.context);
        let addresses = merge_addresses(&self.addresses, &connection.address, previous.as_deref(), &reported);
        if previous.as_ref() != Some(&reported) {
            // An error is ignored, because the next command also works without this list.
            let _ = self.contexts.save_reported_addresses(&self.context, &reported);
        }
        if addresses == self.addresses {
            return;
        }
        dialer.set_addresses(addresses.clone());
        // Do not overwrite the addresses if another command has changed them in the meantime.
        if let Ok(mut context) = self.contexts.load(&self.context)
            && context.addresses == self.addresses
        {
            context.addresses = addresses;
            // An error is ignored here, because the user did not ask for this change. The commands that
            // change contexts report it, for example if the directory is read-only.
            let _ = self.contexts.save(&context);
        }
    }
}
