//! Replicates volumes to a second node, which takes over if the first node is lost
//! (docs/adr/0049-a-standby-gets-snapshots-of-btrfs.md). The decisions are in [`wharf_cluster::standby`];
//! this module does the I/O on a node.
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
//!
//! This file is the interface for the worker. It keeps tasks and volume jobs (such as backups) away from a
//! volume while its data is copied into a store or out of it, and delays that copy while a job runs.
//!
//! * `unit`: durable record and lease of a unit; `leader`: fetches the orders; `duties`: carries them out
//! * `store`: the btrfs; `size_limit`: its quota; `placement`: moves volumes into a store and out of it
//! * `sender`: the writer's side of rounds; `receiver`: the standby's side; `link`: their connection;
//!   `stream`: validates what a writer sends

mod duties;
mod leader;
mod link;
mod placement;
mod receiver;
mod sender;
mod size_limit;
mod store;
mod stream;
mod unit;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::transport::Channel;
use wharf_cluster::ids::{NodeId, TaskId};

use crate::images::NodeNeighbours;
use crate::volumes::quota::QuotaError;
pub(crate) use placement::{Replacement, find_unit, save_content};
pub(crate) use store::is_supported;
use unit::Unit;

/// Directory of the units in that of the volumes. This name is stored on the disks of nodes.
pub(crate) const UNITS_DIR: &str = ".standby";
/// Interval at which work that waits for tasks or for the leader checks again.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest time for which a job waits for the data of its volume.
const JOB_TIMEOUT: Duration = Duration::from_secs(300);

/// Units that this node has data of.
pub(crate) struct Standbys {
    volumes: PathBuf,
    /// Directory of the leases, which a reboot empties.
    leases: PathBuf,
    units: Mutex<BTreeMap<String, Arc<Unit>>>,
    access: Mutex<Access>,
    /// Serializes the removal of a volume with changes that rely on its marker, the file that names its unit
    /// (`placement`).
    markers: Mutex<()>,
    leader: Mutex<Option<Channel>>,
    /// Triggers an immediate exchange of reports and orders with the leader.
    news: Notify,
}

/// Returns the tasks that may have mounted a volume.
pub(crate) type ListUsers = Box<dyn Fn(&str) -> Vec<TaskId> + Send + Sync>;

/// Parts of the agent that the background tasks need.
struct Services {
    standbys: Arc<Standbys>,
    node: NodeId,
    neighbours: Arc<NodeNeighbours>,
    list_users: ListUsers,
}

/// Keeps tasks and jobs away from volumes whose data is being moved, and the other way round.
#[derive(Default)]
struct Access {
    /// Volumes whose data is being moved into a store or out of it. No task or job may start to use them.
    closed: Claims,
    /// Volumes that a job is using. Their data must not be moved.
    jobs: Claims,
    /// Volumes for which tasks wait, although they are in no unit yet.
    awaited: BTreeSet<String>,
    /// Volumes that tasks need not wait for, because the leader plans no unit for them.
    plain: BTreeSet<String>,
}

/// Guard of a reservation, which ends when the guard and all its clones are dropped.
#[derive(Clone, Default)]
pub(crate) struct Claim(Arc<()>);

impl Claim {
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
                Ok(Some(unit)) => drop(units.insert(id, Arc::new(unit))),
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
            access: Mutex::default(),
            markers: Mutex::default(),
            leader: Mutex::default(),
            news: Notify::new(),
        })
    }

    /// Starts the background work, which runs until the process ends.
    pub(crate) fn start(
        self: &Arc<Self>,
        node: NodeId,
        neighbours: Arc<NodeNeighbours>,
        list_users: ListUsers,
    ) {
        let standbys = self.clone();
        neighbours.accept_links(Box::new(move |caller, unit, link| {
            if let (Ok(caller), Some(unit)) = (caller.parse(), standbys.find(unit)) {
                tokio::spawn(receiver::answer_writer(unit, caller, link));
            }
        }));
        let services = Arc::new(Services { standbys: self.clone(), node, neighbours, list_users });
        for unit in self.list_units() {
            tokio::spawn(duties::run(services.clone(), unit));
        }
        tokio::spawn(leader::run(services));
    }

    /// Sets the connection to the controller with which the agent has its session.
    pub(crate) fn set_controller(&self, channel: Channel) {
        *self.leader.lock() = Some(channel);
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
    /// `expected` are the volumes that should be in a unit. The task must be registered as a user of the
    /// volumes before this call, or their data could be moved right after it.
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

    /// Checks whether a task may use a volume that should be in a unit, but is not. It may if the copy into
    /// the store has failed, or if the leader plans no unit for the volume. Otherwise, the leader is asked,
    /// and the task waits.
    fn check_plain(&self, name: &str) -> Result<()> {
        let units = self.list_units();
        if units.iter().any(|unit| unit.status.lock().left_out.contains(name)) {
            return Ok(());
        }
        let mut access = self.access.lock();
        if access.plain.contains(name) {
            return Ok(());
        }
        access.awaited.insert(name.to_owned());
        drop(access);
        self.news.notify_one();
        let containing_units =
            units.iter().filter(|unit| unit.read().volumes.iter().any(|member| member == name));
        match containing_units.map(|unit| unit.status.lock().error.clone()).find(|error| !error.is_empty()) {
            Some(error) => bail!("volume {name}: {error}"),
            None => bail!("volume {name} is being prepared for its standby"),
        }
    }

    /// Keeps the data of a volume in its place during a job, such as a backup. Waits while the data is being
    /// moved.
    pub(crate) async fn begin_job(&self, name: &str) -> Result<Claim> {
        let deadline = tokio::time::Instant::now() + JOB_TIMEOUT;
        loop {
            if let Some(claim) = self.claim_for_job(name) {
                return Ok(claim);
            }
            ensure!(
                tokio::time::Instant::now() < deadline,
                "its data is being moved because of its standby; try again later"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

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

    /// Lets no further task or job use these volumes. Returns `None` while a job uses one.
    fn close(&self, names: &[String]) -> Option<Claim> {
        let mut access = self.access.lock();
        let claim = Claim::default();
        if names.iter().any(|name| access.jobs.contains(name)) {
            return None;
        }
        names.iter().for_each(|name| access.closed.add(name, &claim));
        Some(claim)
    }

    /// Copies new data for a volume that is in a unit beside its present data. Returns `None` for other
    /// volumes. Blocks.
    pub(crate) fn prepare_replacement(&self, name: &str, source: &Path) -> io::Result<Option<Replacement>> {
        let Some(id) = find_unit(&self.volumes, name) else { return Ok(None) };
        let unit = self.find(&id).filter(|unit| unit.admit(name).is_ok());
        let unit = unit.ok_or_else(|| io::Error::other("this node may not write to it at present"))?;
        Replacement::prepare(&unit.store, &self.volumes, name, source).map(Some)
    }

    /// Enforces the size limit of a volume that is in a unit. Returns `None` for other volumes. Blocks.
    pub(crate) fn apply_limit(&self, name: &str) -> Option<Result<(), QuotaError>> {
        let unit = self.find(&find_unit(&self.volumes, name)?)?;
        let record = unit.read();
        if record.volumes.iter().any(|member| !record.size_limits.contains_key(member)) {
            return Some(Err(QuotaError::Unsupported(
                "it fails over together with a volume without a size; remove x-wharf-standby from that volume",
            )));
        }
        Some(unit.store.set_limit(unit.find_limit()).map_err(QuotaError::Io))
    }

    /// Returns the ages of this node's copies in milliseconds, by volume.
    pub(crate) fn list_ages(&self) -> BTreeMap<String, u64> {
        let mut ages = BTreeMap::new();
        for unit in self.list_units() {
            let report = unit.create_report();
            if let Some(age) = report.copy_age {
                ages.extend(report.volumes.into_iter().map(|name| (name, age)));
            }
        }
        ages
    }

    /// Waits until this node has handed over each unit whose standby could take over.
    pub(crate) async fn wait_for_handovers(&self) {
        let is_pending = |unit: &Arc<Unit>| {
            let record = unit.read();
            record.is_active_writer() && record.member.needs_lease()
        };
        while self.list_units().iter().any(is_pending) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Runs work that blocks. It goes on if the future is dropped, so callers that hold the lock of a disk must
/// not be cancelled.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    // With a box, the compiler needs the code of a blocking task only once.
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    drop(tokio::task::spawn_blocking(work));
    Ok(result.await.context("the agent is stopping")??)
}
