//! Reports the state of this replica to the leader, and takes the role in its response.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{sleep, timeout};
use wharf_cluster::model::RegistryRoles;
use wharf_cluster::registry_roles::Primary;
use wharf_identity::Connected;
use wharf_proto::v1::ReportReplicaRequest;

use super::{Record, Replication, Role, is_empty};
use crate::cluster::report_replica;

const INTERVAL: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(3);

impl Replication {
    /// Asks for the role before the first client is served: this disk may be older than the first standby.
    pub(crate) async fn report_at_start(&self) {
        // The following reports log the error.
        let _ = timeout(START_TIMEOUT, self.report(&mut None)).await;
    }

    pub(super) async fn report_at_intervals(&self) {
        let mut connection = None;
        let mut last_error = None;
        loop {
            let error = self.report(&mut connection).await.err().map(|error| format!("{error:#}"));
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!("cannot get a role in registry {}: {error}", self.host);
            }
            last_error = error;
            self.changed.notify_waiters();
            sleep(INTERVAL).await;
        }
    }

    async fn report(&self, connection: &mut Option<Connected>) -> Result<()> {
        let asked = self.now();
        let request = self.create_report().await?;
        let Some(roles) = report_replica(&self.cluster.dialer, connection, request).await? else {
            return self.continue_alone(asked).await;
        };
        let roles = RegistryRoles::try_from(roles)?;
        let is_listed = roles.replicas().any(|replica| *replica == self.replica);
        if roles.primary != self.replica {
            *self.role.lock() = Role::Other(roles.primary.address.clone());
        }
        if is_listed && let Err(error) = self.store_roles(&roles).await {
            if roles.epoch > 0 {
                *self.role.lock() = Role::Other(roles.primary.address.clone());
            }
            return Err(error);
        }
        let followed =
            roles.standbys.contains(&self.replica).then(|| (roles.primary.address.clone(), roles.epoch));
        self.followed.send_if_modified(|current| std::mem::replace(current, followed.clone()) != followed);
        let is_copy =
            self.record.lock().await.roles.as_ref().is_some_and(|known| known.lineage == roles.lineage);
        ensure!(
            is_listed || is_copy,
            "this store may have images that the primary lacks, so it is not overwritten; to make it a standby, \
             stop wharf-registry, move the directory `store` out of its data directory, and start it again"
        );
        if roles.primary == self.replica {
            self.lead(roles, asked);
        }
        Ok(())
    }

    async fn create_report(&self) -> Result<ReportReplicaRequest> {
        self.storage.find_replica_file()?;
        let is_empty = is_empty(&self.storage).await?;
        let record = self.record.lock().await.clone();
        let mut request = ReportReplicaRequest {
            host: self.host.clone(),
            replica: Some(self.replica.clone().into()),
            roles: record.roles.filter(|_| record.host == self.host).map(Into::into),
            writes: record.writes,
            is_empty,
            is_idle: self.is_idle(),
            ..ReportReplicaRequest::default()
        };
        match &mut *self.role.lock() {
            Role::Primary(primary) => {
                // Roles from the leader have a version.
                request.is_starting = primary.roles().version == 0;
                request.in_sync = primary.propose_in_sync(self.now()).into_iter().map(Into::into).collect();
            }
            Role::Unknown => request.is_starting = true,
            Role::Other(_) => {}
        }
        Ok(request)
    }

    async fn store_roles(&self, roles: &RegistryRoles) -> Result<()> {
        let mut record = self.record.lock().await;
        let next = Record { host: self.host.clone(), roles: Some(roles.clone()), ..record.clone() };
        if next == *record {
            return Ok(());
        }
        let find_epoch = |roles: &RegistryRoles| roles.is_replicated.then_some(roles.epoch);
        match next.save(&self.storage).await {
            // A registry with a full disk goes on in the role that it has stored.
            Err(error) if record.roles.as_ref().and_then(find_epoch) == find_epoch(roles) => {
                tracing::warn!("{error:#}");
            }
            saved => saved?,
        }
        *record = next;
        Ok(())
    }

    /// Handles a cluster that has no roles for this registry. Then no standby takes over.
    async fn continue_alone(&self, asked: Duration) -> Result<()> {
        let known = self.record.lock().await.roles.clone().filter(|roles| roles.is_replicated);
        let is_primary =
            known.as_ref().map_or(self.host == self.replica.address, |roles| roles.primary == self.replica);
        ensure!(
            is_primary,
            "the cluster knows no primary of this name: compare --standby-for with wharf registry ls"
        );
        let mut record = self.record.lock().await;
        if record.host.is_empty() {
            record.host.clone_from(&self.host);
            record.save(&self.storage).await?;
        }
        self.lead(
            RegistryRoles { epoch: known.map_or(0, |roles| roles.epoch), ..RegistryRoles::default() },
            asked,
        );
        Ok(())
    }

    fn lead(&self, roles: RegistryRoles, asked: Duration) {
        match &mut *self.role.lock() {
            Role::Primary(primary) if primary.roles().epoch == roles.epoch => primary.confirm(roles, asked),
            role => {
                tracing::info!(registry = self.host, epoch = roles.epoch, "this replica is the primary");
                let mut primary = Box::new(Primary::new(roles.clone(), self.now()));
                primary.confirm(roles, asked);
                *role = Role::Primary(primary);
            }
        }
    }
}
