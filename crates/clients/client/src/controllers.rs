//! Connection to the controllers of a cluster, with failover. Any controller forwards a call to the leader.
//! If a controller fails, the call is retried at the next controller.

use crate::{Error, ErrorKind, Result, Transport, is_transient};
use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout, timeout_at},
};
use tonic::{Code, Response, Status, metadata::MetadataMap};
use wharf_identity::{Connected, CredentialsCell, DialError, Dialer, limit_first_connection};

/// Timeout of a call with its retries, unless the caller sets another timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before the first retry of a call.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longest delay between two attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time for which a call has to fail before [`Hooks::report_retries`] is called.
const RETRY_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Returns endless delays between attempts. They begin with `first`, and double up to 2 seconds.
pub fn retry_delays(first: Duration) -> ExponentialBackoff {
    ExponentialBuilder::new()
        .with_min_delay(first)
        .with_max_delay(MAX_RETRY_DELAY)
        .without_max_times()
        .build()
}

/// Callbacks with which a program extends its calls. By default, each does nothing.
#[tonic::async_trait]
pub trait Hooks: Send + Sync {
    /// Runs before each attempt, for one attempt at a time. Returns whether it has replaced the credentials,
    /// which then need a new connection.
    ///
    /// # Errors
    /// If the credentials are unusable. The call is retried after [`ErrorKind::Unreachable`].
    async fn refresh_credentials(&self) -> Result<bool> {
        Ok(false)
    }

    /// Runs after a new connection has been opened.
    async fn use_connection(&self, _connection: &Connected, _dialer: &Dialer) {}

    /// Runs before a write, and may add headers.
    fn prepare_write(&self, _headers: &mut MetadataMap) {}

    /// Runs once for a call that has been failing for a second, and will be retried for the `remaining` time.
    /// Calls that fail at the same time share one report.
    fn report_retries(&self, _cause: &Error, _remaining: Duration) {}
}

impl Hooks for () {}

/// Controllers of a cluster, and the connection to one of them. It is opened by the first call.
pub struct Controllers {
    /// Addresses, in the order in which they are tried.
    pub dialer: Dialer,
    /// Timeout of a call, including its retries.
    pub timeout: Duration,
    /// Callbacks that run during calls.
    pub hooks: Arc<dyn Hooks>,
    /// Connection in use, unless it is known to be broken.
    connection: Mutex<Option<Connected>>,
    /// True once any controller has accepted a connection.
    has_connected: AtomicBool,
    /// Held by the call that has reported its retries, until it ends.
    reporting: Mutex<()>,
}

/// Failure of one attempt of a call.
struct AttemptError {
    error: Error,
    is_retryable: bool,
}

impl Controllers {
    /// Returns the controllers at these addresses (`HOST:PORT`). Each new connection uses the credentials
    /// that are then in the cell.
    pub fn new(addresses: Vec<String>, credentials: CredentialsCell) -> Self {
        let dialer = Dialer::new(addresses, credentials);
        Controllers {
            dialer,
            timeout: DEFAULT_TIMEOUT,
            hooks: Arc::new(()),
            connection: Mutex::default(),
            has_connected: AtomicBool::new(false),
            reporting: Mutex::default(),
        }
    }

    /// Makes a call. If the connection breaks, retries it with other controllers until the timeout. Gives up
    /// sooner if this client has never had a connection.
    pub(crate) async fn call<T, F>(&self, call: impl Fn(Transport) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let started = Instant::now();
        let deadline = started + self.timeout;
        let mut last_error = describe_timeout(self.timeout);
        let mut report = None;
        for delay in retry_delays(RETRY_DELAY) {
            let attempt_started = Instant::now();
            match timeout_at(deadline, self.attempt(&call)).await {
                Err(_timed_out) => break,
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(AttemptError { error, is_retryable: false })) => return Err(error),
                Ok(Err(AttemptError { error, is_retryable: true })) => last_error = error,
            }
            // The next attempt to connect will probably take as long as this one.
            let end_of_retries = if self.has_connected.load(Ordering::Relaxed) {
                deadline
            } else {
                let limit = limit_first_connection(self.timeout).saturating_sub(attempt_started.elapsed());
                deadline.min(started + limit)
            };
            if Instant::now() + delay >= end_of_retries {
                break;
            }
            if started.elapsed() >= RETRY_NOTICE_DELAY && report.is_none() {
                let reporting = self.reporting.try_lock();
                if reporting.is_ok() {
                    self.hooks.report_retries(&last_error, end_of_retries.duration_since(Instant::now()));
                }
                report = Some(reporting);
            }
            sleep(delay).await;
        }
        Err(last_error)
    }

    /// Makes a call that cannot be repeated, such as the upload of a backup.
    ///
    /// # Errors
    /// If the cluster returns an error, or does not respond within `max_duration`.
    pub async fn call_once<T, F>(&self, max_duration: Duration, call: impl Fn(Transport) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let result = timeout(max_duration, self.attempt(&call)).await;
        result.map_err(|_| describe_timeout(max_duration))?.map_err(|attempt| attempt.error)
    }

    /// Makes a call once, at the current controller or at the next one that accepts a connection.
    async fn attempt<T, F>(&self, call: &impl Fn(Transport) -> F) -> Result<T, AttemptError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let refreshed = self.refresh_credentials().await;
        refreshed
            .map_err(|error| AttemptError { is_retryable: error.kind == ErrorKind::Unreachable, error })?;
        let connection = self.connect().await.map_err(|error| {
            // Another attempt would have the same expired certificate, or still no address.
            let is_retryable = !matches!(error, DialError::Expired { .. } | DialError::NoAddress);
            AttemptError { error: error.into(), is_retryable }
        })?;
        let status = match call(Transport::new(connection.channel)).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => status,
        };
        let is_retryable = is_transient(&status);
        let is_full = status.code() == Code::ResourceExhausted;
        let mut error = Error::from(status);
        if is_retryable {
            self.deprioritize(&connection.address).await;
            // A cluster without disk space has responded, so it is not reported as unreachable.
            error.kind = if is_full { ErrorKind::Failed } else { ErrorKind::Unreachable };
        }
        Err(AttemptError { error, is_retryable })
    }

    async fn refresh_credentials(&self) -> Result<()> {
        // The lock is held while the hook runs, so that parallel calls do not each start a login.
        let mut connection = self.connection.lock().await;
        if self.hooks.refresh_credentials().await? {
            // A connection keeps the certificate with which it was opened, so later calls need a new
            // connection. Streams that are open on the old connection continue.
            *connection = None;
        }
        Ok(())
    }

    /// Returns the connection in use, or opens one.
    ///
    /// # Errors
    /// If no controller accepts a connection.
    pub async fn connect(&self) -> Result<Connected, DialError> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = &*current {
            return Ok(connection.clone());
        }
        let connection = self.dialer.connect().await?;
        self.has_connected.store(true, Ordering::Relaxed);
        self.hooks.use_connection(&connection, &self.dialer).await;
        Ok(current.insert(connection).clone())
    }

    /// Closes the connection to the controller at `address`, and tries the other controllers first from now
    /// on. If another call has connected to a different controller in the meantime, that connection stays
    /// open.
    async fn deprioritize(&self, address: &str) {
        let mut current = self.connection.lock().await;
        if current.as_ref().is_some_and(|connection| connection.address == address) {
            *current = None;
        }
        drop(current);
        self.dialer.demote(address);
    }

    /// Like `deprioritize`, for the controller of the connection in use.
    pub(crate) async fn deprioritize_current(&self) {
        if let Some(connection) = self.connection.lock().await.take() {
            self.dialer.demote(&connection.address);
        }
    }
}

fn describe_timeout(timeout: Duration) -> Error {
    Error::new(ErrorKind::Unreachable, format!("no controller responded within {timeout:?}"))
}
