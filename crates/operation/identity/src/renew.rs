//! Renews the certificate of a member. A background task of each agent, controller and registry runs two
//! loops:
//!
//! * `keep_renewing` requests a new certificate after about two thirds of the lifetime, and whenever a
//!   rotation of the cluster's CA begins or ends.
//! * `keep_confirming` reports to the cluster that the member has stored a certificate of the new CA. The
//!   rotation waits for these confirmations before it drops the old CA.
//!
//! The member's current credentials are in a `CredentialsCell`, which all its connections share. If a
//! controller presents other CAs in a TLS handshake than the credentials contain, the handshake marks the
//! cell as "outdated". That is how agents and registries learn of a rotation.

use std::time::{Duration, SystemTime};

use backon::{BackoffBuilder, ExponentialBuilder};
use ring::digest::{SHA256, digest};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Response, Status};
use tracing::{info, warn};
use wharf_proto::v1::certificate_api_client::CertificateApiClient;
use wharf_proto::v1::identity_api_client::IdentityApiClient;
use wharf_proto::v1::{ConfirmAuthorityRequest, RenewRequest};
use wharf_units::format_utc;

use crate::credentials::{Credentials, CredentialsCell};
use crate::dial::DialError;
use crate::dialer::Dialer;
use crate::explain::explain;
use crate::join::InvalidResponse;
use crate::keys::{KeyAndRequest, KeyError};
use crate::role::Role;
use crate::store::{IdentityDirectory, StoreError};

/// Timeout for the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a registry polls for a CA rotation, and at which failed renewals and confirmations are
/// retried during a rotation.
const ROTATION_INTERVAL: Duration = Duration::from_secs(3);
/// Longest sleep between checks of the clock. A single long sleep could end too late if the clock is set or
/// the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(10 * 60);

/// Returns the time at which credentials should be renewed: between 3/5 and 2/3 of their lifetime. The exact
/// time depends on the certificate, so that nodes that joined together do not renew at the same time.
pub(crate) fn choose_renewal_time(credentials: &Credentials) -> SystemTime {
    let lifetime = credentials.lifetime();
    let hash = digest(&SHA256, credentials.cert_der());
    // At most a fifteenth of the lifetime, which is the difference between 2/3 and 3/5.
    let jitter = lifetime / 15 * u32::from(hash.as_ref()[0]) / 256;
    credentials.not_after() - lifetime / 3 - jitter
}

/// Returns the delay before the next attempt after a number of consecutive failures. The delay starts at a
/// thousandth of the certificate's lifetime (1 s to 1 min) and doubles up to a twentieth of the lifetime (1 s
/// to 1 h).
fn calculate_retry_delay(lifetime: Duration, failures: u32) -> Duration {
    let shortest = Duration::from_secs(1);
    let first_delay = (lifetime / 1000).clamp(shortest, Duration::from_secs(60));
    let max_delay = (lifetime / 20).clamp(shortest, Duration::from_secs(3600));
    let delays = ExponentialBuilder::new().with_min_delay(first_delay).with_max_delay(max_delay);
    // The iterator yields one delay for each failure, so its last item is the current delay. The 17th item
    // (16 doublings) has always reached `max_delay`, so no more are generated.
    delays.with_max_times(failures.min(17) as usize).build().last().unwrap_or(first_delay)
}

/// Renews the certificate in the cell and in the directory whenever necessary, until the task is aborted.
pub fn spawn_renewal(cell: CredentialsCell, directory: IdentityDirectory, dialer: Dialer) -> JoinHandle<()> {
    tokio::spawn(async move {
        tokio::join!(keep_renewing(&cell, &directory, &dialer), keep_confirming(&cell, &directory, &dialer));
    })
}

/// Renews the certificate whenever it is due or a CA rotation requires it. Never returns.
async fn keep_renewing(cell: &CredentialsCell, directory: &IdentityDirectory, dialer: &Dialer) {
    let mut failures = 0;
    let mut replacements = cell.subscribe();
    loop {
        let current = replacements.borrow_and_update().clone();
        tokio::select! {
            () = sleep_until(choose_renewal_time(&current)) => {}
            () = wait_for_rotation(cell, dialer) => {}
            // Other code has replaced the credentials, so the time of renewal is calculated again.
            _ = replacements.changed() => continue,
        }
        match renew_through(dialer, &current).await {
            Ok(renewed) => {
                failures = 0;
                info!(identity = %renewed.identity(), until = format_utc(renewed.not_after()), "renewed the certificate");
                // The new certificate is used even if it cannot be saved, because the old one will expire
                // anyway.
                cell.set(renewed.clone());
                if let Err(error) = directory.save(&renewed) {
                    warn!(%error, "the renewed certificate is in use, but cannot be saved");
                }
            }
            Err(error) => {
                failures += 1;
                let until = format_utc(current.not_after());
                warn!(identity = %current.identity(), %error, until, failures, "cannot renew the certificate; retrying");
                let mut delay = calculate_retry_delay(current.lifetime(), failures);
                if cell.is_outdated() {
                    // A CA rotation may be waiting for this member, so it retries soon.
                    delay = delay.min(ROTATION_INTERVAL);
                }
                tokio::time::sleep(delay).await;
            }
        }
    }
}

/// Waits until a handshake shows that a rotation of the authority has begun or ended.
async fn wait_for_rotation(cell: &CredentialsCell, dialer: &Dialer) {
    let role = cell.get().identity().role;
    match role {
        // A controller sees a rotation in the replicated state, and reacts in controller/src/access/renew.rs.
        // So this function never returns for it.
        Role::Controller => std::future::pending().await,
        // A registry has no permanent connection whose next handshake would reveal the rotation, so it polls.
        Role::Registry => {
            while !cell.is_outdated() {
                tokio::time::sleep(ROTATION_INTERVAL).await;
                // Only the handshake matters. After a failure, the next round tries again.
                let _ = dialer.connect().await;
            }
        }
        // A controller that lags behind the others presents outdated CAs, and so causes needless renewals.
        // The delay limits their rate.
        Role::Agent | Role::Admin | Role::User => {
            cell.wait_until_outdated().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Sends a confirmation whenever the member holds a certificate that both the old and the new CA of a
/// rotation have signed. Never returns.
async fn keep_confirming(cell: &CredentialsCell, directory: &IdentityDirectory, dialer: &Dialer) {
    let mut replacements = cell.subscribe();
    loop {
        let current = replacements.borrow_and_update().clone();
        if current.is_ready_for_new_authority()
            && let Err(error) = save_and_confirm(&current, directory, dialer).await
        {
            warn!(%error, "cannot confirm the new certificate authority; retrying");
            tokio::time::sleep(ROTATION_INTERVAL).await;
            continue;
        }
        // This cannot fail, because the cell has the sender.
        let _ = replacements.changed().await;
    }
}

/// Saves the credentials unless the directory has a certificate of the same CAs, and then confirms them.
async fn save_and_confirm(
    current: &Credentials,
    directory: &IdentityDirectory,
    dialer: &Dialer,
) -> Result<(), RenewError> {
    // `keep_renewing` uses a certificate even if saving it has failed. The member must still have the new
    // certificate after a restart, so it may only confirm once the certificate is on disk.
    if !directory.load()?.is_some_and(|stored| stored.is_issued_by(current.ca_hashes())) {
        directory.save(current)?;
    }
    confirm_authority(current, dialer.connect().await?.channel).await
}

/// Tells the cluster that these credentials are stored, so that a rotation need not wait for their holder any
/// longer.
pub async fn confirm_authority(stored: &Credentials, channel: Channel) -> Result<(), RenewError> {
    let mut client = CertificateApiClient::new(channel);
    let request = ConfirmAuthorityRequest { authority: stored.ca_hash().to_string() };
    wait_for_response(client.confirm_authority(request)).await.map(drop)
}

async fn wait_for_response<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, RenewError> {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| RenewError::TimedOut)?;
    response.map(Response::into_inner).map_err(|status| RenewError::Refused {
        message: explain(&status).unwrap_or_else(|| status.message().to_owned()),
    })
}

/// Renews the certificate through any controller. If that controller cannot do it, the next attempt starts
/// with another controller.
async fn renew_through(dialer: &Dialer, current: &Credentials) -> Result<Credentials, RenewError> {
    let connected = dialer.connect().await?;
    let renewed = renew(current, connected.channel).await;
    if let Err(RenewError::Refused { .. } | RenewError::TimedOut) = &renewed {
        dialer.demote(&connected.address);
    }
    renewed
}

/// Requests a new certificate for a new key with the same identity. The channel must use the current
/// certificate.
pub async fn renew(current: &Credentials, channel: Channel) -> Result<Credentials, RenewError> {
    let key = KeyAndRequest::generate()?;
    let mut client = IdentityApiClient::new(channel);
    let response = wait_for_response(client.renew(RenewRequest { csr_pem: key.csr_pem })).await?;
    let renewed = Credentials::from_pem(&response.ca_pem, &response.cert_pem, &key.key_pem)
        .map_err(InvalidResponse::Credentials)?;
    // Old and new credentials always have a CA in common: a rotation first adds the new CA, and later removes
    // the old CA.
    if !current.ca_hashes().iter().any(|hash| renewed.trusts(*hash)) {
        return Err(InvalidResponse::Authority.into());
    }
    if renewed.identity() != current.identity() {
        return Err(InvalidResponse::Identity.into());
    }
    Ok(renewed)
}

/// Sleeps until the system clock shows `due`.
async fn sleep_until(due: SystemTime) {
    while let Ok(remaining) = due.duration_since(SystemTime::now()) {
        if remaining.is_zero() {
            return;
        }
        tokio::time::sleep(remaining.min(MAX_SLEEP)).await;
    }
}

/// Reason why a certificate was not renewed.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    /// There is no connection.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// No key could be generated.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The controller rejected the request.
    #[error("the controller refused: {message}")]
    Refused {
        /// Message of the controller.
        message: String,
    },
    /// The controller did not respond in time.
    #[error("the controller did not respond within {} s", RESPONSE_TIMEOUT.as_secs())]
    TimedOut,
    /// The certificate in the response cannot be used.
    #[error("the new certificate cannot be used: {0}")]
    Response(#[from] InvalidResponse),
    /// The certificate cannot be saved.
    #[error(transparent)]
    Store(#[from] StoreError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Identity};

    #[test]
    fn renewal_is_due_between_three_fifths_and_two_thirds_of_the_lifetime() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let authority = Authority::create("c1", now).unwrap();
        let identity = Identity::new("c1", Role::Agent, "n1").unwrap();
        let lifetime = Duration::from_secs(90 * 24 * 3600);
        let mut due_times = Vec::new();
        for _ in 0..8 {
            let key = KeyAndRequest::generate().unwrap();
            let cert = authority.issue(&key.csr_pem, &identity, &[], now, lifetime).unwrap();
            let credentials =
                Credentials::from_pem(authority.certificate_pem(), &cert, &key.key_pem).unwrap();
            assert_eq!(credentials.lifetime(), lifetime);
            due_times.push(choose_renewal_time(&credentials).duration_since(now).unwrap());
        }
        for at in &due_times {
            assert!((lifetime * 3 / 5..=lifetime * 2 / 3).contains(at), "{at:?}");
        }
        due_times.sort();
        due_times.dedup();
        assert!(due_times.len() > 1, "all at the same time");
    }

    #[test]
    fn the_delay_after_failures_increases_up_to_a_limit() {
        let days = Duration::from_secs(90 * 24 * 3600);
        assert_eq!(calculate_retry_delay(Duration::from_secs(3), 1), Duration::from_secs(1));
        assert_eq!(calculate_retry_delay(Duration::from_secs(3), 50), Duration::from_secs(1));
        assert_eq!(calculate_retry_delay(days, 1), Duration::from_secs(60));
        assert_eq!(calculate_retry_delay(days, 3), Duration::from_secs(240));
        assert_eq!(calculate_retry_delay(days, u32::MAX), Duration::from_secs(3600));
    }
}
