//! This node's part in the standbys of volumes (docs/adr/0049-a-standby-gets-snapshots-of-btrfs.md). The
//! rules are in [`wharf_cluster::standby`].
//!
//! * `unit`: the record and the lease of a set of volumes; `store`: its file system; `leader`: gets the
//!   orders
//! * `duties`: brings the disk in line with the order; `placement`: moves the data of a volume into a store
//!   and out of it
//! * `sender`: rounds and requests of a writer; `receiver`: the answers of a standby; `link`: their
//!   connection
//! * `stream`: checks what a writer sends; `size_limit`: the quota of a store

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
    /// Held while a volume is removed, and from the check of a marker to the end of the short change that
    /// relies on it.
    markers: Mutex<()>,
    leader: Mutex<Option<Channel>>,
    /// Notified when the leader has news, or has to get some.
    news: Notify,
}

/// Returns the tasks that may have mounted a volume.
pub(crate) type ListUsers = Box<dyn Fn(&str) -> Vec<TaskId> + Send + Sync>;

/// What the background work needs of the agent.
struct Services {
    standbys: Arc<Standbys>,
    node: NodeId,
    neighbours: Arc<NodeNeighbours>,
    list_users: ListUsers,
}

/// Keeps tasks and jobs away from volumes whose data is being moved, and the other way round.
#[derive(Default)]
struct Access {
    closed: Claims,
    jobs: Claims,
    /// Volumes for which tasks wait, although they are in no unit yet.
    awaited: BTreeSet<String>,
    /// Volumes that tasks need not wait for, because the leader plans no unit for them.
    plain: BTreeSet<String>,
}

/// Lasts until it is dropped.
#[derive(Clone, Default)]
pub(crate) struct Claim(Arc<()>);

impl Claim {
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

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

    /// Returns the files with the leases that a container with these volumes needs, or why it has to wait.
    /// `expected` are the volumes that should be in a unit. The answer holds for a task that counts as a user
    /// of the volumes before this call.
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

    /// Checks that a task may use a volume that should be in a unit, but is not.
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
        let own = units.iter().filter(|unit| unit.read().volumes.iter().any(|member| member == name));
        match own.map(|unit| unit.status.lock().error.clone()).find(|error| !error.is_empty()) {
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
        let reports = self.list_units().into_iter().map(|unit| unit.create_report());
        let copies = reports.filter_map(|report| Some((report.copy_age?, report.volumes)));
        copies.flat_map(|(age, names)| names.into_iter().map(move |name| (name, age))).collect()
    }

    /// Waits until this node is no writer whose standby could take over.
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
