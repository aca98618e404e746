//! Reports the copies of volumes on this node to the leader: snapshots, what former writers and standbys have
//! kept, and the data of units. It has requests of its own, so that a slow disk delays no lease.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::timeout;
use wharf_files::run_blocking;
use wharf_model::{CopyRole, VolumeCopy, find_former_epoch};
use wharf_proto::v1::neighbour_api_client::NeighbourApiClient;
use wharf_proto::v1::{CopyReport, CopyReports, SyncStandbysRequest};

use super::ancestors::read_plain_ancestors;
use super::store::Store;
use super::unit::Unit;
use super::{Services, Standbys, UNITS_DIR};
use crate::error::format_error;
use crate::tasks::task::now;
use crate::volumes::snapshots::Snapshots;

/// Time between two looks at the records of the units.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time until a report is repeated after a failure, and after the leader has not recorded all of it.
const RETRY_DELAY: Duration = Duration::from_secs(3);
const REPEAT_DELAY: Duration = Duration::from_secs(60);
/// Longest wait for the leader's response.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Standbys {
    /// Lets the node list its snapshots again, and report all its copies.
    pub(crate) fn note_changed_copies(&self) {
        self.copies_changed.notify_one();
    }

    /// Fails if a move would delete the snapshots of a volume, because the cluster does not record copies
    /// yet. Blocks.
    pub(crate) fn check_movable(&self, name: &str) -> io::Result<()> {
        if self.records_copies.load(Ordering::Relaxed) {
            return Ok(());
        }
        Snapshots::of(&self.volumes, name).check_movable()
    }
}

/// Reports the copies whenever they change, until the process ends.
pub(super) async fn run(services: Arc<Services>) {
    let standbys = &services.standbys;
    let list_in_units =
        || Vec::from_iter(standbys.list_units().iter().flat_map(|unit| list_unit_copies(unit)));
    loop {
        let in_units = list_in_units();
        let delay = match report(&services, in_units.clone()).await {
            Ok(true) => Duration::MAX,
            Ok(false) => REPEAT_DELAY,
            Err(error) => {
                tracing::debug!(error = format_error(&error), "cannot report the copies of volumes");
                RETRY_DELAY
            }
        };
        let changed = async {
            loop {
                let pause = if standbys.list_units().is_empty() { Duration::MAX } else { INTERVAL };
                if timeout(pause, standbys.copies_changed.notified()).await.is_ok()
                    || list_in_units() != in_units
                {
                    break;
                }
            }
        };
        // The next report follows a change or the timeout, whichever comes first.
        let _ = timeout(delay, changed).await;
    }
}

/// Sends `copies` and the copies in the directories of the volumes. Returns whether all were recorded.
async fn report(services: &Services, mut copies: Vec<CopyReport>) -> Result<bool> {
    let standbys = &services.standbys;
    let channel = standbys.leader.lock().clone().context("there is no session")?;
    let volumes = standbys.volumes.clone();
    copies.extend(run_blocking(move || list_stored_copies(&volumes)).await?);
    // The leader records a limited number, so the snapshots of users come last.
    copies.sort_by_key(|copy| copy.role == CopyRole::Snapshot.as_str());
    let request = SyncStandbysRequest {
        copies: Some(CopyReports { copies }),
        port: services.neighbours.port().into(),
        can_arbitrate: true,
        ..SyncStandbysRequest::default()
    };
    let mut client = NeighbourApiClient::new(channel);
    let response = timeout(TIMEOUT, client.sync_standbys(request)).await??.into_inner();
    standbys.records_copies.store(response.records_copies, Ordering::Relaxed);
    Ok(response.has_all_copies)
}

fn create_report(volume: &str, role: CopyRole) -> CopyReport {
    CopyReport { volume: volume.to_owned(), role: role.as_str().to_owned(), ..CopyReport::default() }
}

/// Returns the data that this node has as the writer or the standby of a unit.
fn list_unit_copies(unit: &Unit) -> Vec<CopyReport> {
    let (record, has_lease) = (unit.read(), unit.has_lease());
    let copies = unit.status.lock().list_copies(&record, has_lease, now());
    let convert = |(volume, copy): (String, VolumeCopy)| {
        let VolumeCopy { role, snapshot, time, epoch, unit, is_outdated, ancestors } = copy;
        let (role, time) = (role.as_str().to_owned(), time.map(|time| time.0));
        CopyReport { volume, role, snapshot, time, epoch, unit, is_outdated, ancestors }
    };
    copies.into_iter().map(convert).collect()
}

/// Returns whether a snapshot is a link to data that was lost with its store. The link stays, because the
/// store's file may return. Blocks.
fn is_lost(volumes: &Path, name: &str, snapshot: &str) -> bool {
    let snapshots = Snapshots::of(volumes, name);
    let Ok(Some(link)) = snapshots.read_link(snapshot) else { return false };
    let Some(unit) = link.iter().skip_while(|part| *part != UNITS_DIR).nth(1) else { return false };
    let store = Store::new(volumes.join(UNITS_DIR).join(unit));
    // A store that is not mounted yet shows nothing. One that was created anew shows other data.
    let is_mounted = fs::read_dir(store.root()).is_ok_and(|mut entries| entries.next().is_some());
    let is_missing = snapshots.find_data(snapshot).is_ok_and(|data| !data.exists());
    is_missing && (is_mounted || !store.exists())
}

/// Returns the snapshots of all volumes, and the plain volumes that have ancestors. Blocks.
fn list_stored_copies(volumes: &Path) -> io::Result<Vec<CopyReport>> {
    let mut copies = Vec::new();
    for name in Snapshots::list_volumes(volumes)? {
        let ancestors = read_plain_ancestors(volumes, &name);
        if !ancestors.is_empty() {
            copies.push(CopyReport { ancestors, ..create_report(&name, CopyRole::Live) });
        }
        // A directory that cannot be read, such as `lost+found`, must not hide the other volumes.
        for snapshot in Snapshots::of(volumes, &name).list().unwrap_or_default() {
            if is_lost(volumes, &name, &snapshot.id) {
                continue;
            }
            let epoch = find_former_epoch(&snapshot.id);
            copies.push(CopyReport {
                snapshot: snapshot.id,
                time: Some(snapshot.created),
                epoch: epoch.unwrap_or_default(),
                ..create_report(&name, if epoch.is_some() { CopyRole::Former } else { CopyRole::Snapshot })
            });
        }
    }
    Ok(copies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_copy_is_not_reported_while_its_store_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = directory.path();
        let data = Store::new(volumes.join(UNITS_DIR).join("1-1")).root().join("kept/key/data");
        let snapshot = volumes.join("data/snapshots/standby-7-abcdef");
        fs::create_dir_all(&snapshot).unwrap();
        std::os::unix::fs::symlink(&data, snapshot.join("_data")).unwrap();
        assert!(list_stored_copies(volumes).unwrap().is_empty());
        fs::create_dir_all(data).unwrap();
        assert_eq!(list_stored_copies(volumes).unwrap().len(), 1);
    }
}
