//! The leader's decisions about the roles in a replicated image registry: which replica is the primary, and
//! which are standbys. The parent module has the guarantees.
//!
//! Each replica reports every second, and `decide` answers with the roles. Depending on the sender, it may:
//!
//! * for any replica: adopt the sender's roles if they are newer than the state's, as after a restore of the
//!   cluster
//! * for another replica than the primary: add it as a standby, or promote it if the primary is lost
//! * for a starting primary: promote a standby that has more writes, because the primary's disk may be an old
//!   copy
//! * for a running primary: record which standbys are in sync, or hand over to the replica that has the
//!   registry's own address
//!
//! A standby is *in sync* if it has every acknowledged write. A *lineage* is a history in which no
//! acknowledged write was lost. The *epoch* counts the changes of the primary, and the *version* counts all
//! changes of the roles.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::model::{RegistryReplica, RegistryRoles};

/// Time without a report after which a replica counts as lost.
const SILENCE: Duration = Duration::from_secs(8);
/// Longest gap between reports that count as continuous.
const MAX_GAP: Duration = Duration::from_secs(5);
/// Time for which a replica must have reported before a running primary hands over to it.
const STABLE_AFTER: Duration = Duration::from_secs(20);
/// Largest number of standbys. Each write waits for all of them.
const MAX_STANDBYS: usize = 8;

/// State of a replica, which it reports every second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Replica that sends the report.
    pub replica: RegistryReplica,
    /// Last roles that have included the sender.
    pub roles: Option<RegistryRoles>,
    /// Number of the last write in its store. Later epochs have higher numbers.
    pub writes: u64,
    /// True if its store has neither images nor accounts.
    pub is_empty: bool,
    /// True until the process has received a decision.
    pub is_starting: bool,
    /// True if a change of the primary would interrupt no client.
    pub is_idle: bool,
    /// Standbys that a primary proposes as being in sync.
    pub in_sync: BTreeSet<RegistryReplica>,
}

/// Reaction to a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Respond with the current roles.
    Keep,
    /// Commit these roles, and respond with them.
    Change(RegistryRoles),
    /// Give no role before the other replicas have reported.
    Wait,
}

/// Latest report of one replica.
#[derive(Debug)]
struct Received {
    report: ReplicaReport,
    /// Arrival of the report.
    at: Duration,
    /// Time since which the replica has reported without a gap of `MAX_GAP`.
    since: Duration,
}

/// Latest reports of the replicas of one registry in a leader's term, by address.
#[derive(Debug, Default)]
pub struct ReplicaReports(BTreeMap<String, Received>);

impl ReplicaReports {
    /// Records a report, and decides about the roles of a registry. `host` is the registry's own address, as
    /// in image names. `roles` are its roles in the replicated state.
    pub fn decide(
        &mut self,
        host: &str,
        roles: Option<&RegistryRoles>,
        report: &ReplicaReport,
        now: Duration,
    ) -> Decision {
        let sender_heard_since = self.record_report(roles, report, now);
        // A new or stalled leader has missed reports. So a replica only counts as lost if the leader has
        // heard the sender for all of `SILENCE`, and has not heard that replica.
        let is_lost =
            |replica: &RegistryReplica| now >= sender_heard_since + SILENCE && self.find(replica).is_none();

        if let Some(known) = &report.roles
            && roles.is_none_or(|roles| is_newer(known, roles))
        {
            // The cluster was restored from a backup, so it adopts the sender's roles. No standby counts as
            // in sync until the primary proposes it again.
            let version = known.version.max(roles.map_or(0, |roles| roles.version));
            return change(RegistryRoles { version, in_sync: BTreeSet::new(), ..known.clone() });
        }
        let has_registry_address = report.replica.address == host;
        match roles {
            // The first primary is the replica that has the registry's own address.
            None if has_registry_address => change(start_lineage(&report.replica, 0, 0)),
            None => Decision::Keep,
            // A registry that never had a standby is back with a new disk. No standby could take over, so the
            // sender becomes the primary of a new lineage.
            Some(roles)
                if !roles.is_replicated && roles.primary != report.replica && has_registry_address =>
            {
                change(start_lineage(&report.replica, 0, roles.version))
            }
            Some(roles) if roles.primary != report.replica => {
                if is_lost(&roles.primary) && self.is_best_successor(roles, report) {
                    promote(roles, &report.replica)
                } else {
                    add_standby(roles, report)
                }
            }
            Some(roles) if report.is_starting => self.decide_at_start(roles, report, is_lost),
            Some(roles) => self.decide_for_primary(host, roles, report, is_lost),
        }
    }

    /// Stores a report and forgets the replicas that have been silent for too long. Returns the time since
    /// which the sender has reported continuously.
    fn record_report(
        &mut self,
        roles: Option<&RegistryRoles>,
        report: &ReplicaReport,
        now: Duration,
    ) -> Duration {
        self.0.retain(|_, received| now < received.at + SILENCE);
        let continued = self.0.get(&report.replica.address).filter(|received| now < received.at + MAX_GAP);
        let since = continued.map_or(now, |received| received.since);
        // A primary that cannot store its new role keeps reporting an old epoch, and never serves. Its
        // reports are dropped, so that it counts as lost.
        let epoch = report.roles.as_ref().map_or(0, |known| known.epoch);
        let is_stale_primary =
            roles.is_some_and(|roles| roles.primary == report.replica && epoch < roles.epoch);
        if report.is_starting || !is_stale_primary {
            self.0
                .insert(report.replica.address.clone(), Received { report: report.clone(), at: now, since });
        }
        since
    }

    /// Returns the roles in which the replica at `address` is the primary, although it may lack images.
    ///
    /// # Errors
    /// If this replica does not report, if the primary may still be running, or if a standby that is in sync
    /// reports and so takes over by itself.
    pub fn force_takeover(
        &self,
        roles: &RegistryRoles,
        address: &str,
        now: Duration,
    ) -> Result<RegistryRoles, String> {
        let find = |address: &str| self.0.get(address).filter(|received| now < received.at + SILENCE);
        let successor =
            find(address).ok_or_else(|| format!("no replica at {address} reports to the leader"))?;
        let replica = &successor.report.replica;
        if *replica == roles.primary {
            return Ok(roles.clone());
        }
        let is_running =
            find(&roles.primary.address).is_some_and(|found| found.report.replica == roles.primary);
        if is_running || now < successor.since + SILENCE {
            return Err(format!("the primary at {} may still be running", roles.primary.address));
        }
        if let Some(complete) = roles.in_sync.iter().find(|standby| self.find(standby).is_some()) {
            return Err(format!(
                "the standby at {} has all images, and takes over by itself",
                complete.address
            ));
        }
        Ok(start_lineage(replica, roles.epoch.saturating_add(1), roles.version.saturating_add(1)))
    }

    /// Returns the latest report of a replica, unless another store has replaced it at its address.
    fn find(&self, replica: &RegistryReplica) -> Option<&ReplicaReport> {
        self.0
            .get(&replica.address)
            .map(|received| &received.report)
            .filter(|report| report.replica == *replica)
    }

    /// Decides about a primary whose process has just started. It may have returned with an old copy of its
    /// disk, so it only keeps its role if no standby is ahead of it.
    fn decide_at_start(
        &self,
        roles: &RegistryRoles,
        report: &ReplicaReport,
        is_lost: impl Fn(&RegistryReplica) -> bool,
    ) -> Decision {
        // An empty primary is also behind a standby in sync that has content, whatever their write counters
        // say.
        let is_ahead = |other: &&ReplicaReport| {
            other.writes > report.writes
                || (report.is_empty && !other.is_empty && roles.in_sync.contains(&other.replica))
        };
        let copies = self.0.values().map(|received| &received.report).filter(|other| is_copy(other, roles));
        if let Some(ahead) = copies.filter(is_ahead).max_by_key(|other| other.writes) {
            return promote(roles, &ahead.replica);
        }
        // A standby that has neither reported nor been declared lost may be ahead.
        if roles.standbys.iter().any(|standby| self.find(standby).is_none() && !is_lost(standby)) {
            return Decision::Wait;
        }
        // The roles stay the same, but get a new version. That voids the `in_sync` proposals of the primary's
        // previous process, which may still be on their way.
        change(roles.clone())
    }

    /// Decides about a report of the running primary. Records which standbys are in sync and drops lost
    /// standbys. If that changes nothing, hands the role back to the replica at `host` when possible.
    fn decide_for_primary(
        &self,
        host: &str,
        roles: &RegistryRoles,
        report: &ReplicaReport,
        is_lost: impl Fn(&RegistryReplica) -> bool,
    ) -> Decision {
        // A proposal only counts if the primary has made it with the current roles.
        if report.roles.as_ref() != Some(roles) {
            return Decision::Keep;
        }
        let mut next = RegistryRoles { in_sync: &report.in_sync & &roles.standbys, ..roles.clone() };
        next.standbys.retain(|standby| next.in_sync.contains(standby) || !is_lost(standby));
        if next != *roles {
            return change(next);
        }
        // Clients such as `docker` know only the address in the image names. So the role returns to the
        // replica with that address, once it is stable and has caught up.
        let standby_at_host = roles.in_sync.iter().find(|standby| standby.address == host);
        let is_stable = self.0.get(host).is_some_and(|received| received.at >= received.since + STABLE_AFTER);
        match standby_at_host.and_then(|standby| self.find(standby)) {
            Some(standby) if is_stable && report.is_idle && standby.writes >= report.writes => {
                // The old primary has every write, so it becomes a standby that is in sync.
                next.standbys.insert(report.replica.clone());
                next.in_sync.insert(report.replica.clone());
                promote(&next, &standby.replica)
            }
            _ => Decision::Keep,
        }
    }

    /// Returns whether the sender is in sync, and no other standby in sync has more writes. Being in sync is
    /// not enough, because a standby may have returned with an old copy of its disk.
    fn is_best_successor(&self, roles: &RegistryRoles, report: &ReplicaReport) -> bool {
        let mut candidates = roles.in_sync.iter().filter_map(|standby| self.find(standby));
        roles.in_sync.contains(&report.replica)
            && candidates.all(|other| (other.writes, !other.is_empty) <= (report.writes, !report.is_empty))
    }
}

/// Returns whether the sender's store belongs to the current lineage.
fn is_copy(report: &ReplicaReport, roles: &RegistryRoles) -> bool {
    report.roles.as_ref().is_some_and(|known| known.lineage == roles.lineage)
}

/// Returns whether `roles` are later than `other`. Roles that have had a standby are later than roles that
/// never had one.
fn is_newer(roles: &RegistryRoles, other: &RegistryRoles) -> bool {
    (roles.is_replicated, roles.epoch, roles.version) > (other.is_replicated, other.epoch, other.version)
}

/// Adds the sender as a standby. A store of another lineage may have the only copy of an image and must not
/// be overwritten, so it only joins if it is empty.
fn add_standby(roles: &RegistryRoles, report: &ReplicaReport) -> Decision {
    let may_join = (report.is_empty || is_copy(report, roles)) && roles.standbys.len() < MAX_STANDBYS;
    let mut next = RegistryRoles { is_replicated: true, ..roles.clone() };
    if may_join && next.standbys.insert(report.replica.clone()) { change(next) } else { Decision::Keep }
}

/// Returns the roles of a new lineage, without standbys.
fn start_lineage(primary: &RegistryReplica, epoch: u64, version: u64) -> RegistryRoles {
    let lineage = format!("{}/{epoch}", primary.store);
    RegistryRoles {
        lineage,
        epoch,
        version,
        is_replicated: epoch > 0,
        primary: primary.clone(),
        ..RegistryRoles::default()
    }
}

/// Makes a standby the primary of the next epoch.
fn promote(roles: &RegistryRoles, standby: &RegistryReplica) -> Decision {
    let mut next =
        RegistryRoles { primary: standby.clone(), epoch: roles.epoch.saturating_add(1), ..roles.clone() };
    next.standbys.remove(standby);
    next.in_sync.remove(standby);
    change(next)
}

/// Returns the decision to commit `roles` with the next version.
fn change(roles: RegistryRoles) -> Decision {
    Decision::Change(RegistryRoles { version: roles.version.saturating_add(1), ..roles })
}
