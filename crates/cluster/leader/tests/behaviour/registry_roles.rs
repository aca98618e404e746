//! The primary and the standbys of a registry, whose name is the address `a`.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use wharf_leader::registry_roles::{Decision, RegistryFacts, ReplicaReports};
use wharf_model::{RegistryReplica, RegistryRoles, ReplicaReport};
use wharf_standby::registry::{LEASE, Primary};

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn replica(address: &str) -> RegistryReplica {
    RegistryReplica { address: address.to_owned(), store: format!("disk-{address}") }
}

/// Returns roles in which `a` is the primary, `b` is in sync, and `c` is behind.
fn create_roles() -> RegistryRoles {
    RegistryRoles {
        lineage: "first".to_owned(),
        epoch: 0,
        version: 5,
        is_replicated: true,
        primary: replica("a"),
        standbys: [replica("b"), replica("c")].into(),
        in_sync: [replica("b")].into(),
        guards: Box::default(),
    }
}

fn report(address: &str) -> ReplicaReport {
    let roles = create_roles();
    ReplicaReport {
        replica: replica(address),
        in_sync: roles.in_sync.clone(),
        roles: Some(roles),
        writes: 7,
        ..ReplicaReport::default()
    }
}

struct Leader {
    received: ReplicaReports,
    roles: RegistryRoles,
}

impl Leader {
    fn new() -> Self {
        Leader { received: ReplicaReports::default(), roles: create_roles() }
    }

    /// Returns the leader of a cluster that was restored from a backup with the usual roles.
    fn restore() -> Self {
        let mut leader = Leader::new();
        leader.roles.in_sync.clear();
        leader.roles.guards.may_be_outdated = true;
        leader
    }

    fn decide(&mut self, report: &ReplicaReport, second: u64) -> Decision {
        let may_adopt = self.roles.guards.may_be_outdated;
        let facts = RegistryFacts { host: "a", roles: Some(&self.roles), may_adopt };
        self.received.decide(facts, report, at(second))
    }

    /// Receives the reports in each of these seconds, and returns the primary.
    fn run(&mut self, seconds: Range<u64>, reports: &[&ReplicaReport]) -> RegistryReplica {
        for second in seconds {
            for report in reports {
                if let Decision::Change(roles) | Decision::Adopt(roles) = self.decide(report, second) {
                    self.roles = roles;
                }
            }
        }
        self.roles.primary.clone()
    }
}

#[test]
fn only_a_standby_with_all_writes_replaces_a_silent_primary() {
    let mut leader = Leader::new();
    let new_disk = RegistryReplica { store: "new".to_owned(), ..replica("a") };
    let empty = ReplicaReport { replica: new_disk, is_empty: true, ..ReplicaReport::default() };
    assert_eq!(leader.run(0..60, &[&report("c"), &empty]), replica("a"));
    assert!(leader.roles.standbys.contains(&empty.replica));
    assert_eq!(leader.run(60..70, &[&report("c"), &empty, &report("b")]), replica("b"));
    assert_eq!(leader.run(70..130, &[&report("a")]), replica("b"), "the former primary is behind");
}

#[test]
fn a_stalled_leader_causes_no_failover() {
    let mut leader = Leader::new();
    leader.run(0..20, &[&report("a"), &report("b")]);
    assert_eq!(leader.run(60..80, &[&report("b"), &report("a")]), replica("a"));
}

#[test]
fn a_primary_with_an_old_disk_gives_way() {
    for (writes, primary) in [(6, "b"), (7, "a")] {
        let mut leader = Leader::new();
        let started = ReplicaReport { is_starting: true, writes, ..report("a") };
        assert_eq!(leader.decide(&started, 0), Decision::Wait);
        let behind = ReplicaReport { writes: 5, ..report("c") };
        assert_eq!(leader.run(1..2, &[&report("b"), &behind, &started]), replica(primary));
        let delayed = ReplicaReport { in_sync: [replica("c")].into(), ..report("a") };
        leader.run(2..3, &[&delayed]);
        assert!(!leader.roles.in_sync.contains(&replica("c")));
    }
}

#[test]
fn a_restored_cluster_learns_of_a_later_failover() {
    let later = RegistryRoles { epoch: 1, primary: replica("d"), ..create_roles() };
    let successor = ReplicaReport { roles: Some(later), ..report("d") };
    assert_eq!(Leader::restore().run(0..20, &[&report("a"), &successor]), replica("d"));
    assert_eq!(Leader::new().run(0..20, &[&report("a"), &successor]), replica("a"), "it was never restored");
    let largest = RegistryRoles { epoch: u64::MAX, primary: replica("d"), ..create_roles() };
    let liar = ReplicaReport { roles: Some(largest), ..report("d") };
    assert_eq!(Leader::restore().run(0..20, &[&report("a"), &liar]), replica("a"));
}

#[test]
fn a_late_replica_of_a_restored_cluster_neither_erases_pushes_nor_loses_its_own() {
    let mut leader = Leader::restore();
    assert_eq!(leader.decide(&report("a"), 0), Decision::Wait);
    leader.run(1..20, &[&report("a")]);
    let later =
        RegistryRoles { epoch: 1, primary: replica("b"), standbys: [replica("c")].into(), ..create_roles() };
    let late = ReplicaReport { roles: Some(later), writes: (1 << 32) + 1, ..report("b") };
    assert_eq!(leader.run(20..40, &[&report("a"), &late, &report("c")]), replica("a"));
    assert_eq!(leader.roles.standbys, [replica("c")].into(), "only c has nothing that the primary lacks");
    assert_eq!(leader.received.list_diverged(&leader.roles, at(40)), ["b"]);
}

#[test]
fn a_starting_primary_waits_for_a_complete_standby_unless_a_person_decides() {
    let started = ReplicaReport { is_starting: true, writes: 3, ..report("a") };
    let mut leader = Leader::new();
    leader.run(0..60, &[&started]);
    assert_eq!(leader.decide(&started, 60), Decision::Wait);
    assert!(leader.received.is_primary_waiting(&leader.roles, at(60)));
    leader.roles = leader.received.force_takeover(&leader.roles, "a", at(60)).unwrap();
    leader.run(61..62, &[&started]);
    // By now the primary has higher write numbers than the standby, but not its writes.
    let running = ReplicaReport { roles: Some(leader.roles.without_guards()), writes: 20, ..report("a") };
    assert_eq!(leader.run(62..80, &[&running, &report("b")]), replica("a"));
    assert_eq!(leader.received.list_diverged(&leader.roles, at(80)), ["b"]);
}

#[test]
fn a_standby_that_takes_over_with_an_old_disk_does_not_overwrite_the_former_primary() {
    let mut leader = Leader::new();
    let old = ReplicaReport { writes: 3, ..report("b") };
    leader.run(0..1, &[&ReplicaReport { is_starting: true, ..old.clone() }]);
    assert_eq!(leader.run(1..10, &[&old]), replica("b"));
    leader.run(10..11, &[&report("a")]);
    assert_eq!(leader.received.list_diverged(&leader.roles, at(11)), ["a"]);
}

#[test]
fn a_forced_takeover_needs_a_lost_primary_and_overwrites_no_other_store() {
    let mut leader = Leader::new();
    leader.run(0..20, &[&report("a"), &report("c")]);
    assert!(leader.received.force_takeover(&leader.roles, "c", at(20)).is_err());
    leader.run(20..30, &[&report("c")]);
    leader.roles = leader.received.force_takeover(&leader.roles, "c", at(30)).unwrap();
    let stranger = ReplicaReport { roles: None, ..report("d") };
    assert_eq!(leader.run(30..60, &[&report("a"), &report("b"), &stranger]), replica("c"));
    assert!(leader.roles.standbys.is_empty());
}

#[test]
fn a_write_waits_for_each_standby_that_could_take_over() {
    let mut primary = Primary::new(create_roles(), at(0));
    assert!(!primary.acknowledge(1));
    primary.record_copy(&replica("b"), 2);
    assert!(primary.acknowledge(1));
    primary.record_copy(&replica("c"), 0);
    assert!(!primary.propose_in_sync(at(1)).contains(&replica("c")), "it lacks an acknowledged write");
    primary.record_copy(&replica("c"), 1);
    let in_sync = primary.propose_in_sync(at(1));
    assert!(!primary.acknowledge(2), "the leader may have recorded the proposal");
    primary.confirm(RegistryRoles { version: 6, in_sync, ..create_roles() }, at(1));
    assert!(primary.propose_in_sync(at(30)).is_empty());
    assert!(!primary.acknowledge(2), "the leader has not recorded that they are behind");
    primary.confirm(RegistryRoles { version: 7, in_sync: BTreeSet::new(), ..create_roles() }, at(30));
    assert!(primary.acknowledge(3));
}

#[test]
fn a_lease_of_the_leader_or_of_the_standbys_ends_before_a_successor_serves() {
    let grants: [fn(&mut Primary); 2] = [
        |primary| primary.confirm(create_roles(), at(10)),
        |primary| primary.record_heartbeat(&replica("b"), at(10)),
    ];
    for grant in grants {
        let mut former = Primary::new(create_roles(), at(0));
        former.record_heartbeat(&replica("c"), at(10));
        assert!(!former.may_serve(at(11)));
        grant(&mut former);
        let successor = Primary::new(RegistryRoles { epoch: 1, ..RegistryRoles::default() }, at(10));
        let serving = |now| (former.may_serve(now), successor.may_serve(now));
        assert_eq!(
            [at(11), at(10) + LEASE, at(15)].map(serving),
            [(true, false), (false, false), (false, true)]
        );
    }
}

#[test]
fn a_busy_standby_stays_in_sync_until_a_write_is_overdue() {
    let mut primary = Primary::new(create_roles(), at(0));
    primary.record_heartbeat(&replica("b"), at(100));
    assert_eq!(primary.propose_in_sync(at(101)), create_roles().in_sync);
    primary.mark_overdue(1);
    assert!(primary.propose_in_sync(at(101)).is_empty());
}

#[test]
fn the_newest_standby_takes_over_unless_it_cannot_store_its_role() {
    let mut leader = Leader::new();
    leader.roles.in_sync.insert(replica("c"));
    let older = ReplicaReport { writes: 6, ..report("b") };
    assert_eq!(leader.run(0..10, &[&older, &report("c")]), replica("c"));
    assert_eq!(leader.run(10..20, &[&older, &report("c")]), replica("b"));
}
