//! Reports the state of this registry replica to the cluster's leader every second, and applies the response.
//!
//! The response contains the *roles*: which replica is the primary, which replicas are standbys, and the
//! epoch, which counts the changes of the primary. The replica saves the roles on its disk before it acts on
//! them. A standby then copies the primary (see `standby`). For the primary, each response renews its lease,
//! without which it may not serve. The lease is counted from the time when the report was sent.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{sleep, timeout};
use wharf_identity::Connected;
use wharf_model::RegistryRoles;
use wharf_proto::v1::ReportReplicaRequest;
use wharf_standby::registry::Primary;

use super::{FollowedPrimary, Record, Replication, Role, is_empty};
use crate::cluster::report_replica;

const INTERVAL: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(3);

impl Replication {
    /// Asks for the role before the first client is served. Even a store without standbys has to ask: it may
    /// have been restored from a backup that was made before the first standby joined, and so be outdated.
    pub(crate) async fn report_at_start(&self) {
        // An error is ignored here. If it persists, `report_at_intervals` logs it.
        let _ = timeout(START_TIMEOUT, self.report(&mut None)).await;
    }

    /// Reports forever. An error that repeats is logged only once.
    pub(super) async fn report_at_intervals(&self) {
        let mut connection = None;
        let mut last_error = None;
        loop {
            let error = self.report(&mut connection).await.err().map(|error| format!("{error:#}"));
            if error != last_error
                && let Some(error) = &error
            {
                tracing::warn!("cannot get a role in registry {}: {error}", self.host);
            }
            last_error = error;
            self.changed.notify_waiters();
            sleep(INTERVAL).await;
        }
    }

    /// Sends one report, and applies the roles in the response:
    ///
    /// 1. If another replica is the primary, stops serving.
    /// 2. Saves the roles, if they list this replica.
    /// 3. Starts or stops copying the primary.
    /// 4. If this replica is the primary, renews its lease.
    async fn report(&self, connection: &mut Option<Connected>) -> Result<()> {
        let sent_at = self.now();
        let request = self.create_report().await?;
        let Some(roles) = report_replica(&self.cluster.dialer, connection, request).await? else {
            return self.continue_alone(sent_at).await;
        };
        let roles = RegistryRoles::try_from(roles)?;
        let is_listed = roles.replicas().any(|replica| *replica == self.replica);
        // Stop serving at once, even if the roles cannot be saved.
        if roles.primary != self.replica {
            *self.role.lock() = Role::Other(roles.primary.address.clone());
        }
        if is_listed && let Err(error) = self.store_roles(&roles).await {
            // Once there has been a failover (epoch 1 or later), a replica that cannot save its role must not
            // serve, even if it is the primary.
            if roles.epoch > 0 {
                *self.role.lock() = Role::Other(roles.primary.address.clone());
            }
            return Err(error);
        }
        self.set_followed_primary(&roles);
        // A *lineage* identifies one history of a registry's content. A store of the same lineage is a copy
        // of the primary's store, possibly an old one. Any other store may have the only copy of an image, so
        // the leader does not list it, and this error tells the operator why.
        let is_copy =
            self.record.lock().await.roles.as_ref().is_some_and(|known| known.lineage == roles.lineage);
        ensure!(
            is_listed || is_copy,
            "this store may have images that the primary lacks, so it is not overwritten; to make it a standby, \
             stop wharf-registry, move the directory `store` out of its data directory, and start it again"
        );
        if roles.primary == self.replica {
            self.inherit_options(roles.epoch).await?;
            self.act_as_primary(roles, sent_at);
        }
        Ok(())
    }

    /// Starts, redirects or stops the copying in `follow_primaries`, if the roles require a change.
    fn set_followed_primary(&self, roles: &RegistryRoles) {
        let is_standby = roles.standbys.contains(&self.replica);
        let followed = is_standby
            .then(|| FollowedPrimary { address: roles.primary.address.clone(), epoch: roles.epoch });
        self.followed.send_if_modified(|current| {
            // An unchanged value must not notify `follow_primaries`, which would restart the copying.
            let is_changed = *current != followed;
            *current = followed;
            is_changed
        });
    }

    async fn create_report(&self) -> Result<ReportReplicaRequest> {
        // This call fails if the store's directory has disappeared, which must not be reported as an empty
        // store.
        self.storage.find_replica_file()?;
        let is_empty = is_empty(&self.storage).await?;
        let record = self.record.lock().await.clone();
        // The saved roles belong to another registry if the name has changed since.
        let saved_roles = if record.host == self.host { record.roles } else { None };
        let mut request = ReportReplicaRequest {
            host: self.host.clone(),
            replica: Some(self.replica.clone().into()),
            roles: saved_roles.map(Into::into),
            writes: record.writes,
            is_empty,
            is_idle: self.is_idle(),
            ..ReportReplicaRequest::default()
        };
        match &mut *self.role.lock() {
            Role::Primary(primary) => {
                // Version 0 means that the leader has not sent any roles to this process yet.
                request.is_starting = primary.roles().version == 0;
                // These standbys keep up with the writes, so the leader may let one of them take over.
                request.in_sync = primary.propose_in_sync(self.now()).into_iter().map(Into::into).collect();
            }
            Role::Unknown => request.is_starting = true,
            Role::Other(_) => {}
        }
        Ok(request)
    }

    /// Saves the roles on the disk if they have changed.
    async fn store_roles(&self, roles: &RegistryRoles) -> Result<()> {
        let mut record = self.record.lock().await;
        let updated = Record { host: self.host.clone(), roles: Some(roles.clone()), ..record.clone() };
        if updated == *record {
            return Ok(());
        }
        // The epoch of a registry that has never had a standby is `None`, so the first standby counts as a
        // change.
        let find_epoch = |roles: &RegistryRoles| roles.is_replicated.then_some(roles.epoch);
        let is_same_epoch = record.roles.as_ref().and_then(find_epoch) == find_epoch(roles);
        if let Err(error) = updated.save(&self.storage).await {
            if !is_same_epoch {
                return Err(error);
            }
            // Within the epoch that is already saved, a failure is tolerated, so that a registry with a full
            // disk keeps working.
            tracing::warn!("{error:#}");
        }
        *record = updated;
        Ok(())
    }

    /// Handles a response without roles, in which case no standby can take over. Continues as a primary
    /// without standbys if:
    ///
    /// * the registry has had standbys, and this replica was its last primary, or
    /// * it has never had any, and this replica's address is the registry's name.
    ///
    /// Fails otherwise.
    async fn continue_alone(&self, sent_at: Duration) -> Result<()> {
        let saved_roles = self.record.lock().await.roles.clone().filter(|roles| roles.is_replicated);
        let is_primary = match &saved_roles {
            Some(roles) => roles.primary == self.replica,
            None => self.host == self.replica.address,
        };
        ensure!(
            is_primary,
            "the cluster knows no primary of this name: compare --standby-for with wharf registry ls"
        );
        let mut record = self.record.lock().await;
        // Saving the name marks the store as accepted, so that `Replication::open` no longer treats it as
        // new.
        if record.host.is_empty() {
            record.host.clone_from(&self.host);
            record.save(&self.storage).await?;
        }
        self.act_as_primary(
            RegistryRoles { epoch: saved_roles.map_or(0, |roles| roles.epoch), ..RegistryRoles::default() },
            sent_at,
        );
        Ok(())
    }

    /// Becomes the primary of the roles' epoch, unless this replica is that already, and renews the lease
    /// from the time `sent_at`.
    fn act_as_primary(&self, roles: RegistryRoles, sent_at: Duration) {
        match &mut *self.role.lock() {
            Role::Primary(primary) if primary.roles().epoch == roles.epoch => primary.confirm(roles, sent_at),
            role => {
                tracing::info!(registry = self.host, epoch = roles.epoch, "this replica is the primary");
                let mut primary = Box::new(Primary::new(roles.clone(), self.now()));
                primary.confirm(roles, sent_at);
                *role = Role::Primary(primary);
            }
        }
    }
}
