//! Replicates volumes to a second node, which takes over if the first node is lost
//! (docs/adr/0049-a-standby-gets-snapshots-of-btrfs.md). The leader's decisions are in
//! `wharf_leader::standby`, and a node's in [`wharf_standby`]; this module does the I/O on a node.
//!
//! | term | meaning |
//! |---|---|
//! | unit | volumes that are replicated and fail over together |
//! | plain volume | a volume that is in no unit |
//! | store | a unit's btrfs in a file, with one directory for each volume |
//! | writer, standby | the node whose tasks use the volumes; the node that has the copy |
//! | round | the transfer of one btrfs snapshot from the writer to the standby |
//! | order | the leader's instruction for a unit: its epoch, writer, standby and phase |
//! | lease | the time until which the writer's tasks may run, so that there are never two writers |
//! | handover | a planned swap of writer and standby, which loses no data |
//!
//! This file is the interface for the worker. It keeps tasks and volume jobs (such as backups) away from a
//! volume while its data is copied into a store or out of it, and delays that copy while a job runs.
//!
//! * `unit`: durable record and lease of a unit; `leader`: fetches the orders; `duties`: executes the steps
//! * `record_file`: the record on the disk
//! * `store`: the btrfs; `size_limit`: its quota; `placement`: moves volumes into a store and out of it
//! * `space`: the size of a store on the node's disk; `unpack`: empties the stores at a reset
//! * `former`: keeps the data of a former role; `ancestors`: stores its descent; `inventory`: reports it
//! * `sender`: the writer's side of rounds; `receiver`: the standby's side; `link`: their connection;
//!   `stream`: validates what a writer sends; `fallback`: replaces a failing stream with a full one
//! * `release`: frees the writer from its lease while the standby's machine reboots
//! * `arbiter`: renews the lease at a third node
//! * `comparison`: verifies the standby's copy; `digest`: reads a snapshot for that

mod ancestors;
mod arbiter;
mod comparison;
mod departure;
mod digest;
mod duties;
mod fallback;
mod former;
mod inventory;
mod leader;
mod link;
mod placement;
mod receiver;
mod record_file;
mod release;
mod sender;
mod size_limit;
mod space;
mod store;
mod stream;
mod unit;
mod unpack;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use wharf_model::ids::{NodeId, TaskId};

use crate::images::NodeNeighbours;
use crate::volumes::quota::QuotaError;
pub(crate) use departure::Departure;
pub(crate) use placement::{exchange, find_unit, has_lost_store, save_content};
pub(crate) use store::is_supported;
use unit::Unit;
pub(crate) use unpack::unpack_stores;

/// Subdirectory of the volumes directory that contains the units. This name is stored on the disks of nodes.
pub(crate) const UNITS_DIR: &str = ".standby";
/// Interval at which work that waits for tasks or for the leader checks again.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest time for which a job waits while the data of its volume is moved into a store or out of it.
const JOB_TIMEOUT: Duration = Duration::from_secs(300);
/// Longest time for which a job waits for the leader's first orders after the agent's start.
const ORDERS_TIMEOUT: Duration = Duration::from_secs(5);

/// Units that this node has data of.
pub(crate) struct Standbys {
    /// Directory of the node's volumes.
    volumes: PathBuf,
    /// Directory of the leases, which a reboot empties.
    leases: PathBuf,
    units: Mutex<BTreeMap<String, Arc<Unit>>>,
    arbitrations: arbiter::Arbitrations,
    access: Mutex<Access>,
    /// Serializes the removal of a volume with changes that rely on its marker, the file that names its unit
    /// (`placement`).
    markers: Mutex<()>,
    /// Connection of the agent's session with the leader; `None` before the first session.
    leader: Mutex<Option<Channel>>,
    /// Triggers an immediate exchange of reports and orders with the leader.
    sync_requested: Notify,
    /// Triggers a report of the copies on this node.
    copies_changed: Notify,
    /// True once a leader has said that the cluster records copies.
    records_copies: AtomicBool,
    /// True once the units have stored a response of the leader. Until then, their roles may be outdated.
    has_orders: AtomicBool,
}

/// Returns the tasks that may have mounted a volume.
pub(crate) type ListUsers = Box<dyn Fn(&str) -> Vec<TaskId> + Send + Sync>;

/// Parts of the agent that the background loops need.
struct Services {
    standbys: Arc<Standbys>,
    node: NodeId,
    /// Direct connections to other nodes.
    neighbours: Arc<NodeNeighbours>,
    list_users: ListUsers,
}

/// Keeps tasks and jobs away from volumes whose data is being moved, and the other way round.
#[derive(Default)]
struct Access {
    /// Volumes whose data is being moved into a store or out of it. No task or job may start to use them.
    closed: Claims,
    /// Closed volumes whose move is being completed. Two units can wait for the same tasks, but must not
    /// complete their moves at once.
    completing: Claims,
    /// Volumes that a job is using. Their data must not be moved.
    jobs: Claims,
    /// Volumes that should be in a unit but are not, and for which tasks wait. `leader::sync` asks the leader
    /// about them.
    awaited: BTreeSet<String>,
    /// Volumes that tasks need not wait for, because the leader plans no unit for them.
    plain: BTreeSet<String>,
}

/// Guard of a reservation, which ends when the guard and all its clones are dropped.
#[derive(Clone, Default)]
pub(crate) struct Claim(Arc<()>);

impl Claim {
    /// Returns whether a clone of this claim exists.
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// Reservations by volume name. An entry is in force while its `Claim` exists.
#[derive(Default)]
struct Claims(Vec<(String, Weak<()>)>);

impl Claims {
    fn add(&mut self, name: &str, claim: &Claim) {
        self.0.retain(|(_, claim)| claim.strong_count() > 0);
        self.0.push((name.to_owned(), Arc::downgrade(&claim.0)));
    }

    fn claim_all(&mut self, names: &[String]) -> Claim {
        let claim = Claim::default();
        for name in names {
            self.add(name, &claim);
        }
        claim
    }

    fn contains_any(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.contains(name))
    }

    fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|(claimed, claim)| claimed == name && claim.strong_count() > 0)
    }
}

impl Standbys {
    /// Reads the records of the units. Nothing is mounted or renewed before [`Standbys::start`].
    pub(crate) fn load(volumes: &Path, leases: PathBuf) -> Arc<Self> {
        let mut units = BTreeMap::new();
        for entry in std::fs::read_dir(volumes.join(UNITS_DIR)).into_iter().flatten().flatten() {
            let id = entry.file_name().to_string_lossy().into_owned();
            match Unit::load(&id, volumes, &leases) {
                Ok(Some(unit)) => {
                    units.insert(id, Arc::new(unit));
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::error!(unit = id, %error, "cannot read the record of volumes with a standby");
                }
            }
        }
        Arc::new(Standbys {
            volumes: volumes.to_owned(),
            leases,
            units: Mutex::new(units),
            arbitrations: arbiter::Arbitrations::default(),
            access: Mutex::default(),
            markers: Mutex::default(),
            leader: Mutex::default(),
            sync_requested: Notify::new(),
            copies_changed: Notify::new(),
            records_copies: AtomicBool::new(false),
            has_orders: AtomicBool::new(false),
        })
    }

    /// Renews the leases of the stored units at their standbys and arbiters, until the result is dropped.
    /// Changes nothing else.
    pub(crate) fn renew_leases(
        self: Arc<Self>,
        node: NodeId,
        neighbours: Arc<NodeNeighbours>,
    ) -> JoinSet<Infallible> {
        let units = self.list_units();
        let list_users: ListUsers = Box::new(|_| Vec::new());
        let services = Arc::new(Services { standbys: self, node, neighbours, list_users });
        let mut renewals = JoinSet::new();
        for unit in units {
            // These units are read a second time for the agent's work, so their records must not change.
            renewals.spawn(renew_lease(services.clone(), unit, /* may_change */ false));
        }
        renewals
    }

    /// Starts the background work, which runs until the process ends.
    pub(crate) fn start(
        self: &Arc<Self>,
        node: NodeId,
        neighbours: Arc<NodeNeighbours>,
        list_users: ListUsers,
    ) {
        let standbys = self.clone();
        // Writers connect to this node as their standby or arbiter. `answer_writer` checks that the caller is
        // the unit's writer. An arbiter can still have the unit's store from a former role.
        neighbours.accept_links(Box::new(move |caller, unit, link| {
            let Ok(caller) = caller.parse::<NodeId>() else { return };
            if standbys.arbitrations.contains(unit) {
                tokio::spawn(arbiter::answer_writer(standbys.clone(), unit.to_owned(), caller, link));
            } else if let Some(unit) = standbys.find(unit) {
                tokio::spawn(receiver::answer_writer(unit, caller, link));
            }
        }));
        let services = Arc::new(Services { standbys: self.clone(), node, neighbours, list_users });
        for unit in self.list_units() {
            tokio::spawn(duties::run(services.clone(), unit));
        }
        tokio::spawn(inventory::run(services.clone()));
        tokio::spawn(leader::run(services));
    }

    /// Sets the connection to the controller with which the agent has its session.
    pub(crate) fn set_controller(&self, channel: Channel) {
        *self.leader.lock() = Some(channel);
        // The cluster may have been restored from a backup.
        self.note_changed_copies();
    }

    fn find(&self, id: &str) -> Option<Arc<Unit>> {
        self.units.lock().get(id).cloned()
    }

    fn list_units(&self) -> Vec<Arc<Unit>> {
        self.units.lock().values().cloned().collect()
    }

    /// Checks that a container may start with these volumes, and returns the lease files that its shim has to
    /// enforce. An error says why the container has to wait.
    ///
    /// `names` are all volumes of the container, and `expected` are the volumes that should be in a unit.
    /// `ListUsers` must already return the task for these volumes, or their data could be moved right after
    /// this call.
    pub(crate) fn admit<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        expected: &[String],
    ) -> Result<Vec<PathBuf>> {
        let mut leases = BTreeSet::new();
        for name in names {
            ensure!(
                !self.access.lock().closed.contains(name),
                "the data of volume {name} is being moved on this node"
            );
            if let Some(id) = find_unit(&self.volumes, name) {
                let unit = self
                    .find(&id)
                    .with_context(|| placement::describe_missing_unit(&self.volumes, name, &id))?;
                leases.insert(unit.admit(name).with_context(|| format!("volume {name}"))?);
            } else if expected.iter().any(|expected| expected == name) {
                self.check_plain(name)?;
            }
        }
        Ok(leases.into_iter().collect())
    }

    /// Checks whether a task may use a volume that should be in a unit, but is not. It may in two cases:
    ///
    /// * The copy into the store has failed (`left_out`), so the volume has no standby for now.
    /// * The leader plans no unit for the volume.
    ///
    /// Otherwise, this function triggers a request to the leader, and returns the reason why the task has to
    /// wait.
    fn check_plain(&self, name: &str) -> Result<()> {
        let units = self.list_units();
        let has_copy_failed = units.iter().any(|unit| unit.status.lock().left_out.contains(name));
        if has_copy_failed {
            return Ok(());
        }
        let mut access = self.access.lock();
        if access.plain.contains(name) {
            return Ok(());
        }
        access.awaited.insert(name.to_owned());
        drop(access);
        self.sync_requested.notify_one();
        let containing_units =
            units.iter().filter(|unit| unit.read().wanted.volumes.iter().any(|member| member == name));
        match containing_units.map(|unit| unit.status.lock().error.clone()).find(|error| !error.is_empty()) {
            Some(error) => bail!("volume {name}: {error}"),
            None => bail!("volume {name} is being prepared for its standby"),
        }
    }

    /// Keeps the data of a volume in its place during a job, such as a backup. Waits while the data is being
    /// moved.
    pub(crate) async fn begin_job(&self, name: &str) -> Result<Claim> {
        let start = tokio::time::Instant::now();
        loop {
            // The claim would keep the volume in a store to which the job may not write. Many jobs only
            // read, so none fails for this wait.
            let is_early = start.elapsed() < self.find_departure_wait(name);
            if !is_early && let Some(claim) = self.claim_for_job(name) {
                return Ok(claim);
            }
            ensure!(
                is_early || start.elapsed() < JOB_TIMEOUT,
                "its data is being moved because of its standby; try again later"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns for how long a job waits, because its volume is about to leave a store, or may be.
    fn find_departure_wait(&self, name: &str) -> Duration {
        let Some(unit) = find_unit(&self.volumes, name).and_then(|id| self.find(&id)) else {
            return Duration::ZERO;
        };
        if !self.has_orders.load(Ordering::Relaxed) {
            return ORDERS_TIMEOUT;
        }
        let is_leaving = !unit.read().is_active_writer()
            && !has_lost_store(&self.volumes, name)
            && unit.status.lock().error.is_empty();
        if is_leaving { JOB_TIMEOUT } else { Duration::ZERO }
    }

    /// Reserves a volume for a job. Returns `None` while its data is being moved.
    fn claim_for_job(&self, name: &str) -> Option<Claim> {
        let mut access = self.access.lock();
        let claim = Claim::default();
        if access.closed.contains(name) {
            return None;
        }
        access.jobs.add(name, &claim);
        Some(claim)
    }

    /// Runs the removal of a volume at a moment at which no unit changes the volume's directory. Blocks.
    pub(crate) fn run_removal<T>(&self, remove: impl FnOnce() -> T) -> T {
        let _markers = self.markers.lock();
        remove()
    }

    /// Keeps new tasks and jobs from using these volumes, until the result is dropped. Returns `None` while a
    /// job uses one of them.
    fn close(&self, names: &[String]) -> Option<Claim> {
        let mut access = self.access.lock();
        (!access.jobs.contains_any(names)).then(|| access.closed.claim_all(names))
    }

    /// Keeps other units from completing a move of these volumes, until the result is dropped. Returns `None`
    /// while one does.
    fn claim_completion(&self, names: &[String]) -> Option<Claim> {
        let mut access = self.access.lock();
        (!access.completing.contains_any(names)).then(|| access.completing.claim_all(names))
    }

    /// Takes a volume out of a store that is gone, so that a restore can give it data on the node's own disk.
    /// Does nothing for other volumes. Blocks.
    pub(crate) fn forget_lost_store(&self, name: &str) -> io::Result<()> {
        let _markers = self.markers.lock();
        placement::forget_lost_store(&self.volumes, name)
    }

    /// Runs `rewrite`, which replaces the files of a volume one by one. If the volume is in a unit, this node
    /// must be its writer, and no round begins meanwhile. Blocks.
    pub(crate) fn run_rewrite(&self, name: &str, rewrite: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let Some(unit) = self.find_writable_unit(name)? else { return rewrite() };
        let _rewriting = unit.rewriting.lock();
        // btrfs counts deleted files against the limit for a while.
        let _suspended_limit = unit.store.suspend_limit()?;
        rewrite()
    }

    fn find_writable_unit(&self, name: &str) -> io::Result<Option<Arc<Unit>>> {
        let Some(id) = find_unit(&self.volumes, name) else { return Ok(None) };
        // A restore writes to the volume, so it needs the same permission as a task.
        let unit = self.find(&id).filter(|unit| unit.admit(name).is_ok());
        unit.map(Some).ok_or_else(|| io::Error::other("this node may not write to it at present"))
    }

    /// Enforces the size limit of a volume that is in a unit. Returns `None` for other volumes. Blocks.
    pub(crate) fn apply_limit(&self, name: &str) -> Option<Result<(), QuotaError>> {
        let unit = self.find(&find_unit(&self.volumes, name)?)?;
        let record = unit.read();
        // The volumes of a unit share one quota with the sum of their sizes, so each of them needs a size.
        if record.wanted.volumes.iter().any(|member| !record.wanted.size_limits.contains_key(member)) {
            return Some(Err(QuotaError::Unsupported(
                "it fails over together with a volume without a size; remove x-wharf-standby from that volume",
            )));
        }
        Some(unit.store.set_limit(unit.find_limit()).map_err(QuotaError::Io))
    }

    /// Returns the ages of the copies that this node has as a standby, in milliseconds, by volume.
    pub(crate) fn list_ages(&self) -> BTreeMap<String, u64> {
        let mut ages = BTreeMap::new();
        for unit in self.list_units().iter().filter(|unit| unit.read().find_leftover().is_none()) {
            let report = unit.create_report();
            if let Some(age) = report.copy_age {
                ages.extend(report.volumes.into_iter().map(|name| (name, age)));
            }
        }
        ages
    }

    /// Waits until this node is no longer the writer of any unit whose standby could take over. The agent
    /// calls this while its machine shuts down.
    pub(crate) async fn wait_for_handovers(&self) {
        let is_pending = |unit: &Arc<Unit>| {
            let record = unit.read();
            // A writer needs a lease from the moment at which its standby may have a copy.
            record.is_active_writer() && record.member.needs_lease()
        };
        while self.list_units().iter().any(is_pending) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Renews the lease of a unit at its standby and its arbiter. With `may_change`, it also stores a release.
async fn renew_lease(services: Arc<Services>, unit: Arc<Unit>, may_change: bool) -> Infallible {
    tokio::select! {
        never = Box::pin(sender::ask_standby(&services, &unit, may_change)) => never,
        never = Box::pin(arbiter::ask_arbiter(&services, &unit)) => never,
    }
}
