//! The replicas of a registry, with the real decisions of the leader and of the primary. Machines crash, and
//! return with older or empty disks. The leader changes, the cluster is restored, and an admin forces
//! takeovers.
//!
//! The invariant: no replica deletes a confirmed push. So a push is only lost with the disks that had it.
//! After the faults, the registry has to confirm pushes again.

use crate::{
    checks::{Check, Checked, Violation, ensure},
    rng::Rng,
};
use std::{collections::BTreeSet, time::Duration};
use wharf_leader::registry_roles::{Decision, RegistryFacts, ReplicaReports};
use wharf_model::{RegistryReplica, RegistryRoles, ReplicaReport, count_writes_before};
use wharf_standby::registry::Primary;

/// Addresses of the machines. The first one is the name of the registry.
const ADDRESSES: [&str; 3] = ["a", "b", "c"];
/// Time without faults and pushes, in which the standbys join.
const QUIET_SECONDS: u64 = 10;
const RUN_SECONDS: u64 = 900;
/// Time after the faults within which the registry has to serve again.
const RECOVERY_SECONDS: u64 = 60;

#[derive(Clone, Default)]
struct Disk {
    store: u64,
    roles: Option<RegistryRoles>,
    writes: u64,
    pushes: BTreeSet<u64>,
}

enum Role {
    Down,
    Starting,
    /// With the roles that it has got last.
    Other(RegistryRoles),
    Primary(Box<Primary>),
}

struct Machine {
    address: &'static str,
    disk: Disk,
    /// Older copy of the disk.
    image: Option<Disk>,
    role: Role,
}

impl Machine {
    fn replica(&self) -> RegistryReplica {
        RegistryReplica { address: self.address.to_owned(), store: self.disk.store.to_string() }
    }
}

#[derive(Default)]
struct Run {
    machines: Vec<Machine>,
    reports: ReplicaReports,
    roles: Option<RegistryRoles>,
    backup: Option<RegistryRoles>,
    confirmed: BTreeSet<u64>,
    now: Duration,
}

/// Runs the scenario of a seed, and returns the number of confirmed pushes.
///
/// # Errors
/// If a replica deletes a confirmed push, or the registry does not recover.
pub fn run_registry_scenario(seed: u64) -> Result<usize, Violation> {
    let mut rng = Rng::new(seed);
    let create = |address| Machine { address, disk: Disk::default(), image: None, role: Role::Starting };
    let mut run = Run { machines: ADDRESSES.map(create).into(), ..Run::default() };
    for second in 0..RUN_SECONDS {
        run.now = Duration::from_secs(second);
        let has_begun = second >= QUIET_SECONDS;
        if has_begun && rng.chance(0.2) {
            run.cause_fault(&mut rng, second);
        }
        run.run_machines(|| has_begun && rng.chance(0.4))?;
    }
    let pushes = run.confirmed.len();
    run.recover()?;
    Ok(pushes)
}

impl Run {
    /// Lets each machine report and serve once. `has_push` decides whether a client pushes to it.
    fn run_machines(&mut self, mut has_push: impl FnMut() -> bool) -> Checked {
        for index in 0..ADDRESSES.len() {
            self.now += Duration::from_millis(1);
            self.report(index);
            self.serve(index, has_push().then_some(self.now.as_secs() * 10 + index as u64))?;
        }
        Ok(())
    }

    /// Starts all machines, and waits for a confirmed push. If none comes, an admin names each replica in
    /// `wharf registry replace --with`.
    fn recover(&mut self) -> Checked {
        for machine in self.machines.iter_mut().filter(|machine| matches!(machine.role, Role::Down)) {
            machine.role = Role::Starting;
        }
        for choice in [None].into_iter().chain(ADDRESSES.map(Some)) {
            if let Some(address) = choice {
                self.force_takeover(address);
            }
            let mut is_serving = false;
            for _ in 0..RECOVERY_SECONDS {
                self.now = Duration::from_secs(self.now.as_secs() + 1);
                let before = self.confirmed.len();
                self.run_machines(|| true)?;
                is_serving = self.confirmed.len() > before;
            }
            if is_serving {
                return Ok(());
            }
        }
        ensure(false, Check::NotConverged, || format!("no push is confirmed with {:?}", self.roles))
    }

    fn force_takeover(&mut self, address: &str) {
        if let Some(roles) = &mut self.roles
            && let Ok(forced) = self.reports.force_takeover(roles, address, self.now)
        {
            *roles = forced;
        }
    }

    fn cause_fault(&mut self, rng: &mut Rng, second: u64) {
        let machine = &mut self.machines[rng.index(ADDRESSES.len())];
        match rng.index(20) {
            0..=3 => machine.role = Role::Down,
            4..=5 => machine.image = Some(machine.disk.clone()),
            6..=7 => {
                if let Some(image) = &machine.image {
                    machine.disk = image.clone();
                }
                machine.role = Role::Starting;
            }
            8 => {
                machine.disk = Disk { store: second, ..Disk::default() };
                machine.role = Role::Starting;
            }
            9 => self.reports = ReplicaReports::default(),
            10 => self.backup.clone_from(&self.roles),
            11 => {
                if let Some(mut roles) = self.backup.clone() {
                    roles.in_sync.clear();
                    roles.guards.may_be_outdated = true;
                    self.roles = Some(roles);
                    self.reports = ReplicaReports::default();
                }
            }
            12..=13 => {
                let address = machine.address;
                self.force_takeover(address);
            }
            _ if matches!(machine.role, Role::Down) => machine.role = Role::Starting,
            _ => {}
        }
    }

    /// Sends the report of a machine, and applies the response as a replica does.
    fn report(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let replica = machine.replica();
        let in_sync = match &mut machine.role {
            Role::Down => return,
            Role::Primary(primary) => primary.propose_in_sync(self.now),
            Role::Starting | Role::Other(_) => BTreeSet::new(),
        };
        let report = ReplicaReport {
            replica: replica.clone(),
            identity: machine.address.to_owned(),
            roles: machine.disk.roles.clone(),
            writes: machine.disk.writes,
            is_empty: machine.disk.pushes.is_empty(),
            is_starting: matches!(machine.role, Role::Starting),
            is_idle: true,
            in_sync,
        };
        let may_adopt = self.roles.as_ref().is_some_and(|roles| roles.guards.may_be_outdated);
        let facts = RegistryFacts { host: ADDRESSES[0], roles: self.roles.as_ref(), may_adopt };
        match self.reports.decide(facts, &report, self.now) {
            Decision::Keep => {}
            Decision::Change(roles) => self.roles = Some(roles),
            Decision::Adopt(roles) => {
                self.roles = Some(roles);
                return;
            }
            Decision::Wait => return,
        }
        let Some(roles) = self.roles.as_ref().map(RegistryRoles::without_guards) else { return };
        if roles.replicas().any(|listed| *listed == replica) {
            machine.disk.roles = Some(roles.clone());
        }
        match &mut machine.role {
            role if roles.primary != replica => *role = Role::Other(roles),
            Role::Primary(primary) if primary.roles().epoch == roles.epoch => {
                primary.confirm(roles, self.now);
            }
            role => {
                let mut primary = Box::new(Primary::new(roles.clone(), self.now));
                primary.confirm(roles, self.now);
                *role = Role::Primary(primary);
            }
        }
    }

    /// If the machine is a primary, lets it accept a push, and lets its standbys copy it.
    fn serve(&mut self, index: usize, push: Option<u64>) -> Checked {
        let (before, rest) = self.machines.split_at_mut(index);
        let Some((machine, after)) = rest.split_first_mut() else { return Ok(()) };
        let Role::Primary(primary) = &mut machine.role else { return Ok(()) };
        let disk = &mut machine.disk;
        let epoch = primary.roles().epoch;
        let push = push.filter(|_| primary.may_serve(self.now));
        if let Some(push) = push {
            disk.pushes.insert(push);
            disk.writes = disk.writes.max(count_writes_before(epoch)) + 1;
        }
        for standby in before.iter_mut().chain(after) {
            let replica = standby.replica();
            let Role::Other(known) = &standby.role else { continue };
            let follows = known.primary.address == machine.address
                && known.epoch == epoch
                && known.standbys.contains(&replica);
            let is_older = standby.disk.writes > disk.writes.max(count_writes_before(epoch));
            if !follows || is_older || !primary.roles().standbys.contains(&replica) {
                continue;
            }
            let mut deleted = standby.disk.pushes.difference(&disk.pushes);
            if let Some(lost) = deleted.find(|push| self.confirmed.contains(*push)) {
                let detail = format!(
                    "at {:?}, {} deletes push {lost}; its roles: {known:?}; in the state: {:?}",
                    self.now, standby.address, self.roles
                );
                return Err(Violation { check: Check::DataLost, detail });
            }
            standby.disk.pushes.clone_from(&disk.pushes);
            standby.disk.writes = disk.writes;
            primary.record_copy(&replica, disk.writes);
            primary.record_heartbeat(&replica, self.now);
        }
        self.confirmed.extend(push.filter(|_| primary.acknowledge(disk.writes)));
        Ok(())
    }
}
