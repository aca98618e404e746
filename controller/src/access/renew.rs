//! Renews this controller's certificate, and the certificate in the admin context (`admin.json`, the
//! addresses and credentials for `wharf`) in its data directory.
//!
//! Each controller keeps a valid admin context, so that an admin whose own certificate has expired can copy
//! it. The controller renews its own certificate through the API, like every member. It signs a new one
//! itself if the certificate expired while the controller was off, or if the cluster's CA is rotated.

use std::{
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Result, anyhow};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    access::{
        audit::{self, AuditQueue},
        holders::check_not_revoked,
    },
    base::data_dir::DataDir,
    core::{
        Core,
        authority::{CONTEXT_NAME, SHARED_ADMIN_ID, load_authority, renew_certificate},
        credentials::issue_admin_credentials,
    },
};
use wharf_identity::{
    CaHash, ClientContext, Credentials, CredentialsCell, Dialer, KeyAndRequest, Leaf, SubjectName,
    spawn_renewal,
};
use wharf_model::{AuditEntry, HolderRole};
use wharf_replicated::{event::Event, state::State};

/// Interval at which the controller checks whether the admin's context has to be renewed.
const CONTEXT_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Largest number of names in a controller's certificate: its current and earlier addresses, and the names
/// that clients use.
pub(crate) const MAX_NAMES: usize = 32;

/// Renews the certificates whenever necessary, for ever. `name` is the name of this controller.
pub(crate) async fn run(core: Arc<Core>, credentials: CredentialsCell, data_dir: DataDir, name: String) {
    let mut changes = core.published.subscribe_to(concerns_certificates);
    // After a start, the certificate authority is unknown until the replica has applied its log.
    while core.published.state().cluster().is_none() {
        if changes.next().await.is_none() {
            return;
        }
    }
    update_own_certificate(&core, &[]);
    let own_address = core.advertise.parse::<SocketAddr>().ok().map(|socket| socket.ip());
    let dialer =
        Dialer::new(list_controller_addresses(&core), credentials.clone()).with_own_addresses(own_address);
    let _renewal =
        AbortOnDropHandle::new(spawn_renewal(credentials.clone(), data_dir.identity(), dialer.clone()));
    let mut context_check = tokio::time::interval(CONTEXT_CHECK_INTERVAL);
    let mut renewals = credentials.subscribe();
    loop {
        tokio::select! {
            change = changes.next() => match change {
                None => return,
                Some(_) => dialer.set_addresses(list_controller_addresses(&core)),
            },
            _ = context_check.tick() => {}
            // A renewal can have been answered before the latest step of a CA rotation, so its result is
            // checked, too.
            _ = renewals.changed() => {}
        }
        update_own_certificate(&core, &[]);
        let path = data_dir.admin_context();
        if let Err(error) = update_admin_context(&core, &credentials.get(), &path, &name) {
            tracing::warn!(%error, path = %path.display(), "cannot write the admin's context");
        }
    }
}

fn concerns_certificates(event: &Event) -> bool {
    match event {
        Event::HolderRecorded { holder } => holder.revoked.is_some(),
        event => matches!(
            event,
            Event::ClusterInitialized { .. }
                | Event::ControllerRecorded { .. }
                | Event::ControllerRemoved { .. }
                | Event::LevelRaised { .. }
                | Event::RotationStarted { .. }
                | Event::RotationFinished
        ),
    }
}

/// Returns the addresses of all controllers. Each of them can renew a certificate, this one too.
fn list_controller_addresses(core: &Core) -> Vec<String> {
    let state = core.published.state();
    let others = state.controllers().filter(|controller| controller.id != core.id);
    std::iter::once(core.advertise.clone())
        .chain(others.map(|controller| controller.address.clone()))
        .collect()
}

/// Signs a new certificate for this controller if a CA rotation has begun or ended, or if the current
/// certificate has expired or lacks the advertised address or one of `added_names`. The controller signs it
/// locally with the CA's key, because other members reject an expired certificate.
pub(crate) fn update_own_certificate(core: &Core, added_names: &[SubjectName]) {
    let credentials = &core.own_certificate.cell;
    let directory = core.own_certificate.directory.lock();
    let current = credentials.get();
    let state = core.published.state();
    // `load_authority` has logged the cause of an error.
    let Ok(authorities) = load_authority(&state).map(|authority| authority.hashes()) else { return };
    let mut leaf = current.leaf().clone();
    // Clients of Docker and Prometheus compare the address with the certificate, so it must name the
    // advertised address. Earlier names stay, because some clients may still use them.
    let advertised = SubjectName::from_address(&core.advertise).ok();
    add_names(&mut leaf.names, &[advertised.as_slice(), added_names].concat());
    let is_outdated = !current.is_issued_by(&authorities)
        || current.is_expired(SystemTime::now())
        || leaf != *current.leaf();
    if !is_outdated || is_state_behind(&authorities, current.ca_hashes()) {
        return;
    }
    match issue_certificate(core, &state, &leaf) {
        Ok(renewed) => {
            tracing::info!(authority = %renewed.ca_hash(), "signed a new certificate for this controller");
            if let Err(error) = directory.save(&renewed) {
                tracing::warn!(%error, "cannot save the new certificate; using it without saving");
            }
            credentials.set(renewed);
        }
        Err(error) => tracing::error!(%error, "this controller needs a new certificate, and cannot sign it"),
    }
}

/// If any of the `wanted` names is missing, puts them all at the front. Beyond `MAX_NAMES`, the oldest names
/// are dropped from the end.
fn add_names(names: &mut Vec<SubjectName>, wanted: &[SubjectName]) {
    if wanted.iter().all(|name| names.contains(name)) {
        return;
    }
    for name in wanted.iter().rev() {
        names.retain(|other| other != name);
        names.insert(0, name.clone());
    }
    names.truncate(MAX_NAMES);
}

/// Returns whether the CAs in the state are older than the CAs in the credentials. That happens while a
/// controller applies its log after a start, and it must not return to a replaced CA then.
///
/// Both lists begin with their oldest CA, and a rotation goes from `[old]` through `[old, new]` to `[new]`.
/// So the state is ahead if its first CA is the last one of the credentials. Any other difference counts as
/// behind.
fn is_state_behind(in_state: &[CaHash], in_credentials: &[CaHash]) -> bool {
    in_state != in_credentials && in_state.first() != in_credentials.last()
}

/// Keeps the admin's context at `path` usable, so that root on a controller can always become an admin. Users
/// copy this file to new machines, even after years.
///
/// Its certificate is renewed after half of its lifetime, and when the CAs change. It gets a new identity if
/// the file:
///
/// * is missing;
/// * belongs to a cluster that this one has replaced;
/// * shares its identity with the contexts of other controllers (`SHARED_ADMIN_ID`);
/// * has a revoked identity.
fn update_admin_context(core: &Core, own: &Credentials, path: &Path, controller: &str) -> Result<()> {
    let state = core.published.state();
    let authority = load_authority(&state).map_err(keep_message)?;
    // If the state's CAs differ from the CAs of this controller's own certificate, the state may be outdated,
    // so nothing is issued.
    if !own.is_issued_by(&authority.hashes()) {
        return Ok(());
    }
    let stored = if path.exists() { Some(ClientContext::load(path)?) } else { None };
    let usable = stored.as_ref().map(ClientContext::credentials).transpose()?.filter(|current| {
        let identity = current.identity();
        identity.cluster == authority.cluster()
            && identity.id != SHARED_ADMIN_ID
            && check_not_revoked(&state, identity).is_ok()
    });
    // Keep the stored credentials, renew them, or create a new admin identity.
    let (credentials, is_newly_issued) = match usable {
        Some(current)
            if current.is_past_half_life(SystemTime::now()) || !current.is_issued_by(&authority.hashes()) =>
        {
            (issue_certificate(core, &state, current.leaf())?, true)
        }
        Some(current) => (current, false),
        None => (issue_admin_credentials(&authority, controller)?, true),
    };
    let id = &credentials.identity().id;
    // The addresses are updated if this controller's own is missing, because the context is of no use once
    // all of them have changed.
    let has_moved = stored.as_ref().is_some_and(|context| !context.addresses.contains(&core.advertise));
    if is_newly_issued || has_moved {
        let name = stored.map_or_else(|| CONTEXT_NAME.to_owned(), |context| context.name);
        ClientContext::new(name, list_controller_addresses(core), &credentials).save(path)?;
    }
    if is_newly_issued {
        tracing::info!(path = %path.display(), admin = id, "wrote the admin's context");
        let entry = audit::describe("certificate.issue", credentials.identity().to_string());
        audit::record_later(core, AuditEntry { user: own.identity().to_string(), ..entry });
    }
    // Tell the cluster that this identity exists, if it does not know yet.
    if state.certificate_holder(HolderRole::Admin, id).is_none() {
        core.extension::<AuditQueue>().add_certificate(HolderRole::Admin, id, /* address */ None);
    }
    Ok(())
}

#[expect(clippy::needless_pass_by_value, reason = "the argument of `map_err`")]
fn keep_message(status: tonic::Status) -> anyhow::Error {
    anyhow!("{}", status.message())
}

/// Signs a certificate with the same identity and names as `leaf`, for a new key.
fn issue_certificate(core: &Core, state: &State, leaf: &Leaf) -> Result<Credentials> {
    let authority = load_authority(state).map_err(keep_message)?;
    let key = KeyAndRequest::generate()?;
    let certificate =
        renew_certificate(&authority, &core.timings, &key.csr_pem, leaf).map_err(keep_message)?;
    Ok(Credentials::from_pem(authority.certificate_pem(), &certificate, &key.key_pem)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_follows_rotations_only_forward() {
        let [a, b, c] = [1, 2, 3].map(|byte| CaHash([byte; 32]));
        let steps: [&[CaHash]; 5] = [&[a], &[a, b], &[b], &[b, c], &[c]];
        for (own, credentials) in steps.iter().enumerate() {
            assert!(steps[..own].iter().all(|earlier| is_state_behind(earlier, credentials)), "{own}");
            assert!(steps[own..].iter().take(2).all(|later| !is_state_behind(later, credentials)), "{own}");
        }
        // The end of one rotation and the start of the next can be in one batch.
        assert!(!is_state_behind(&[b, c], &[a, b]));
    }
}
