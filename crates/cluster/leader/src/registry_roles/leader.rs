//! The leader's decisions about the roles in a replicated image registry: which replica is the primary, and
//! which are standbys. The parent module has the guarantees.
//!
//! Each replica reports every second, and `decide` answers with the roles. Depending on the sender, it may:
//!
//! * for any replica, but only after a restore of the cluster: adopt the sender's roles if they are later
//!   than the state's
//! * for another replica than the primary: add it as a standby, or promote it if the primary is lost
//! * for a starting primary: wait for the standbys, and promote one that has more writes, because the
//!   primary's disk may be an old copy
//! * for a running primary: record which standbys are in sync, or hand over to the replica that has the
//!   registry's own address
//!
//! A standby is *in sync* if it has every acknowledged write. The *epoch* counts the changes of the primary,
//! and the *version* counts all changes of the roles. `lineage` explains forks and diverged stores.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::lineage::{MAX_EPOCH_STEP, count_contained_writes, fork, has_diverged, is_copy, start_lineage};
use wharf_model::{RegistryReplica, RegistryRoles, ReplicaReport};
use wharf_replicated::state::State;

/// Time without a report after which a replica counts as lost.
const SILENCE: Duration = Duration::from_secs(8);
/// Longest gap between reports that count as continuous.
const MAX_GAP: Duration = Duration::from_secs(5);
/// Time for which a replica must have reported before a running primary hands over to it.
const STABLE_AFTER: Duration = Duration::from_secs(20);
/// Largest number of standbys. Each write waits for all of them.
const MAX_STANDBYS: usize = 8;
/// Largest number of versions by which a report can advance the roles.
const MAX_VERSION_STEP: u64 = 1_000_000;
/// Number of remembered identities above which those of former replicas are forgotten.
const MAX_IDENTITIES: usize = 64;

/// Facts of the replicated state about one registry.
#[derive(Clone, Copy, Debug)]
pub struct RegistryFacts<'a> {
    /// The registry's own address, as in image names.
    pub host: &'a str,
    /// Its roles, if it has any.
    pub roles: Option<&'a RegistryRoles>,
    /// True if replicas may know later roles than the state.
    pub may_adopt: bool,
}

impl<'a> RegistryFacts<'a> {
    /// Reads the facts about the registry `host`.
    #[must_use]
    pub fn read(state: &'a State, host: &'a str) -> Self {
        let roles = state.registry(host).and_then(|registry| registry.roles.as_ref());
        let may_be_outdated = match roles.filter(|roles| roles.is_replicated) {
            Some(roles) => roles.guards.may_be_outdated,
            // The backup may be older than the first standby, so it is unknown which replicas have to report.
            None => state.is_silent(),
        };
        RegistryFacts { host, roles, may_adopt: may_be_outdated }
    }
}

/// Reaction to a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Respond with the current roles.
    Keep,
    /// Commit these roles, and respond with them.
    Change(RegistryRoles),
    /// Commit these roles, which the sender has reported, and give no role yet: others may know later ones.
    Adopt(RegistryRoles),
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
    /// Time since which the replica has reported that it is starting.
    starting_since: Option<Duration>,
}

/// Latest reports of the replicas of one registry in a leader's term, by address.
#[derive(Debug, Default)]
pub struct ReplicaReports(BTreeMap<String, Received>);

impl ReplicaReports {
    /// Records a report, and decides about the roles of a registry. The caller has checked that the sender
    /// may report about its address.
    pub fn decide(&mut self, facts: RegistryFacts<'_>, report: &ReplicaReport, now: Duration) -> Decision {
        let decision = self.choose_roles(facts, report, now);
        record_identity(decision, facts.roles, report)
    }

    fn choose_roles(&mut self, facts: RegistryFacts<'_>, report: &ReplicaReport, now: Duration) -> Decision {
        let RegistryFacts { host, roles, may_adopt, .. } = facts;
        let sender_heard_since = self.record_report(roles, report, now);
        // A new or stalled leader has missed reports. So a replica only counts as lost if the leader has
        // heard the sender for all of `SILENCE`, and has not heard that replica.
        let is_lost =
            |replica: &RegistryReplica| now >= sender_heard_since + SILENCE && self.find(replica).is_none();

        if may_adopt && let Some(adopted) = adopt_roles(roles, report) {
            return Decision::Adopt(adopted);
        }
        let has_registry_address = report.replica.address == host;
        match roles {
            // The first primary is the replica that has the registry's own address.
            None if has_registry_address => change(start_lineage(report, None, 0, now)),
            None => Decision::Keep,
            // A registry that never had a standby is back with a new disk. No standby could take over, so the
            // sender becomes the primary of a new lineage.
            Some(roles)
                if !roles.is_replicated && roles.primary != report.replica && has_registry_address =>
            {
                change(start_lineage(report, Some(roles), 0, now))
            }
            // A change of outdated roles would raise their version, and so hide the later roles.
            Some(roles) if roles.primary != report.replica && roles.guards.may_be_outdated => Decision::Wait,
            Some(roles) if roles.primary != report.replica => {
                let is_listed = roles.standbys.contains(&report.replica);
                if is_listed && report.is_starting {
                    restart_standby(roles, report)
                } else if is_lost(&roles.primary) && self.is_best_successor(roles, report) {
                    self.promote(roles, report, now)
                } else {
                    add_standby(roles, report)
                }
            }
            Some(roles) if report.is_starting || roles.guards.may_be_outdated => {
                self.decide_at_start(roles, report, is_lost, now)
            }
            Some(roles) => self.decide_for_primary(host, roles, report, is_lost, now),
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
        let starting_since =
            report.is_starting.then(|| continued.and_then(|received| received.starting_since).unwrap_or(now));
        // A primary that cannot store its new role keeps reporting an old epoch, and never serves. Its
        // reports are dropped, so that it counts as lost.
        let epoch = report.roles.as_ref().map_or(0, |known| known.epoch);
        let is_stale_primary = roles.is_some_and(|roles| {
            roles.primary == report.replica && epoch < roles.epoch && !roles.guards.may_be_outdated
        });
        if report.is_starting || !is_stale_primary {
            self.0.insert(
                report.replica.address.clone(),
                Received { report: report.clone(), at: now, since, starting_since },
            );
        }
        since
    }

    /// Returns the roles in which the replica at `address` is the primary, although it may lack images. A
    /// primary that waits for its standbys goes on without them.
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
        let version = roles.version.saturating_add(1);
        if successor.report.replica == roles.primary {
            if !self.is_primary_waiting(roles, now) {
                return Ok(roles.clone());
            }
            if now < successor.since + SILENCE {
                return Err("its standbys may still be running".to_owned());
            }
            return Ok(RegistryRoles { version, in_sync: BTreeSet::new(), ..roles.clone() });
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
        let epoch = roles.epoch.saturating_add(1);
        Ok(RegistryRoles { version, ..start_lineage(&successor.report, Some(roles), epoch, now) })
    }

    /// Returns whether the primary has started, and does not serve before a standby that is in sync confirms
    /// its disk.
    #[must_use]
    pub fn is_primary_waiting(&self, roles: &RegistryRoles, now: Duration) -> bool {
        let is_starting = |report: &ReplicaReport| report.replica == roles.primary && report.is_starting;
        !roles.in_sync.is_empty() && self.list_current(now).any(is_starting)
    }

    /// Returns the addresses of the running replicas that stay unused, because they may have images that the
    /// primary lacks.
    #[must_use]
    pub fn list_diverged(&self, roles: &RegistryRoles, now: Duration) -> Vec<String> {
        let is_unused = |report: &&ReplicaReport| {
            roles.replicas().all(|listed| *listed != report.replica) && has_diverged(report, roles)
        };
        self.list_current(now).filter(is_unused).map(|report| report.replica.address.clone()).collect()
    }

    fn list_current(&self, now: Duration) -> impl Iterator<Item = &ReplicaReport> {
        self.0.values().filter(move |received| now < received.at + SILENCE).map(|received| &received.report)
    }

    /// Returns the latest report of a replica, unless another store has replaced it at its address.
    fn find(&self, replica: &RegistryReplica) -> Option<&ReplicaReport> {
        self.0
            .get(&replica.address)
            .map(|received| &received.report)
            .filter(|report| report.replica == *replica)
    }

    /// Decides about a primary whose process has just started, or whose roles come from a backup. Its disk
    /// may be outdated, so it only keeps its role if no standby is ahead of it.
    fn decide_at_start(
        &self,
        roles: &RegistryRoles,
        report: &ReplicaReport,
        is_lost: impl Fn(&RegistryReplica) -> bool,
        now: Duration,
    ) -> Decision {
        // A report from before this start may lack the last writes of the previous process.
        let started = self.0.get(&report.replica.address).and_then(|received| received.starting_since);
        let is_heard = |standby: &RegistryReplica| {
            let received =
                self.0.get(&standby.address).filter(|received| received.report.replica == *standby);
            received.is_some_and(|received| started.is_none_or(|started| received.at >= started))
        };
        // A standby that has neither reported nor been declared lost may be ahead. And only a standby that is
        // in sync can tell whether writes are missing, so one of them has to return.
        if roles.standbys.iter().any(|standby| !is_heard(standby) && !is_lost(standby))
            || !(roles.in_sync.is_empty() || roles.in_sync.iter().any(is_heard))
        {
            return Decision::Wait;
        }
        // Writes are not counted before the first standby joins. So a primary that is empty, or has a disk
        // from that time, is behind each standby in sync that has content.
        let is_uncounted = report.is_empty || report.roles.as_ref().is_none_or(|known| !known.is_replicated);
        let is_ahead = |other: &&ReplicaReport| {
            other.writes > count_contained_writes(report, roles)
                || (is_uncounted && !other.is_empty && roles.in_sync.contains(&other.replica))
        };
        let standbys = roles.standbys.iter().filter_map(|standby| self.find(standby));
        let ahead = standbys.filter(|other| is_copy(other, roles)).filter(is_ahead);
        match ahead.max_by_key(|other| other.writes) {
            Some(ahead) if report.is_starting => self.promote(roles, ahead, now),
            // A running primary may have written more since it has sent this report.
            Some(_) => Decision::Wait,
            None => {
                // The new version voids the `in_sync` proposals of the primary's previous process, which may
                // still be on their way.
                let mut next = roles.clone();
                if roles.is_replicated {
                    fork(&mut next, report, |standby| self.is_contained(roles, standby, report), now);
                }
                change(next)
            }
        }
    }

    /// Returns whether a standby reports, and has nothing that the store of `primary` lacks.
    fn is_contained(
        &self,
        roles: &RegistryRoles,
        standby: &RegistryReplica,
        primary: &ReplicaReport,
    ) -> bool {
        self.find(standby).is_some_and(|other| {
            other.is_empty
                || (is_copy(other, roles) && other.writes <= count_contained_writes(primary, roles))
        })
    }

    /// Makes a standby the primary of the next epoch. It forks unless it certainly has all acknowledged
    /// writes.
    fn promote(&self, roles: &RegistryRoles, standby: &ReplicaReport, now: Duration) -> Decision {
        let replica = &standby.replica;
        let mut next =
            RegistryRoles { primary: replica.clone(), epoch: roles.epoch.saturating_add(1), ..roles.clone() };
        next.standbys.remove(replica);
        if !next.in_sync.remove(replica) || roles.guards.unverified.contains(replica) {
            fork(&mut next, standby, |other| self.is_contained(roles, other, standby), now);
        }
        change(next)
    }

    /// Decides about a report of the running primary. Records which standbys are in sync and drops lost
    /// standbys. If that changes nothing, hands the role back to the replica at `host` when possible.
    fn decide_for_primary(
        &self,
        host: &str,
        roles: &RegistryRoles,
        report: &ReplicaReport,
        is_lost: impl Fn(&RegistryReplica) -> bool,
        now: Duration,
    ) -> Decision {
        // A proposal only counts if the primary has made it with the current roles.
        if report.roles.as_ref() != Some(&roles.without_guards()) {
            return Decision::Keep;
        }
        let mut next = RegistryRoles { in_sync: &report.in_sync & &roles.standbys, ..roles.clone() };
        next.standbys.retain(|standby| next.in_sync.contains(standby) || !is_lost(standby));
        next.guards
            .unverified
            .retain(|standby| self.find(standby).is_none_or(|other| other.writes < report.writes));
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
                self.promote(&next, standby, now)
            }
            _ => Decision::Keep,
        }
    }

    /// Returns whether the sender is in sync, and no other standby in sync has more writes. Being in sync is
    /// not enough, because a standby may have returned with an old copy of its disk.
    fn is_best_successor(&self, roles: &RegistryRoles, report: &ReplicaReport) -> bool {
        // Compared with an unverified disk, even a standby that is behind can have acknowledged writes.
        let is_verified = !roles.guards.unverified.contains(&report.replica);
        let rivals = if is_verified { &roles.in_sync } else { &roles.standbys };
        let mut candidates = rivals.iter().filter_map(|standby| self.find(standby));
        roles.in_sync.contains(&report.replica)
            && candidates.all(|other| (other.writes, !other.is_empty) <= (report.writes, !report.is_empty))
    }
}

/// Returns the sender's roles if they include it, and are later than the state's by a plausible step. No
/// standby counts as in sync until the primary proposes it again.
fn adopt_roles(roles: Option<&RegistryRoles>, report: &ReplicaReport) -> Option<RegistryRoles> {
    let known = report.roles.as_ref()?;
    // Roles that have had a standby are later than roles that never had one.
    let rank = |roles: &RegistryRoles| (roles.is_replicated, roles.epoch, roles.version);
    let (_, epoch, version) = roles.map(rank).unwrap_or_default();
    let is_plausible = known.epoch <= epoch.saturating_add(MAX_EPOCH_STEP)
        && known.version <= version.saturating_add(MAX_VERSION_STEP)
        && known.replicas().any(|replica| *replica == report.replica);
    if !is_plausible || roles.is_some_and(|roles| rank(known) <= rank(roles)) {
        return None;
    }
    let mut guards = roles.map(|roles| roles.guards.clone()).unwrap_or_default();
    guards.may_be_outdated = known.is_replicated;
    if roles.is_some_and(|roles| roles.lineage != known.lineage) {
        guards.ancestors.clear();
    }
    Some(RegistryRoles { in_sync: BTreeSet::new(), guards, ..known.clone() })
}

/// Adds the sender as a standby, unless its store has diverged and so must not be overwritten.
fn add_standby(roles: &RegistryRoles, report: &ReplicaReport) -> Decision {
    let may_join = !has_diverged(report, roles) && roles.standbys.len() < MAX_STANDBYS;
    let mut next = RegistryRoles { is_replicated: true, ..roles.clone() };
    if !may_join || !next.standbys.insert(report.replica.clone()) {
        return Decision::Keep;
    }
    next.guards.unverified.insert(report.replica.clone());
    change(next)
}

/// Decides about a listed standby whose process has just started, possibly with another copy of its disk.
fn restart_standby(roles: &RegistryRoles, report: &ReplicaReport) -> Decision {
    let mut next = roles.clone();
    if has_diverged(report, roles) {
        next.standbys.remove(&report.replica);
        next.in_sync.remove(&report.replica);
    } else if !next.guards.unverified.insert(report.replica.clone()) {
        return Decision::Keep;
    }
    change(next)
}

/// Ties the address of a replica that has a role to the identity of its sender.
fn record_identity(decision: Decision, current: Option<&RegistryRoles>, report: &ReplicaReport) -> Decision {
    let ((Decision::Change(roles), _) | (Decision::Keep, Some(roles))) = (&decision, current) else {
        return decision;
    };
    let is_listed = roles.replicas().any(|replica| *replica == report.replica);
    if !is_listed || roles.guards.identities.get(&report.replica.address) == Some(&report.identity) {
        return decision;
    }
    let mut next = roles.clone();
    if next.guards.identities.len() >= MAX_IDENTITIES {
        next.guards
            .identities
            .retain(|address, _| roles.replicas().any(|replica| replica.address == *address));
    }
    next.guards.identities.insert(report.replica.address.clone(), report.identity.clone());
    if decision == Decision::Keep { change(next) } else { Decision::Change(next) }
}

/// Returns the decision to commit `roles` with the next version.
fn change(mut roles: RegistryRoles) -> Decision {
    roles.version = roles.version.saturating_add(1);
    roles.guards.unverified = &roles.guards.unverified & &roles.standbys;
    Decision::Change(roles)
}
