//! Keeps the volumes that users have deleted, brings them back, and erases them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::named_volumes::{delete_removed_data, is_mounted, is_volume_name, move_to_removed};
use super::volume_inventory::has_entries;
use crate::spec::volume_data_dir;
use crate::volumes::directory::DirectoryCopy;
use crate::volumes::room::make_room;
use crate::volumes::snapshots::Snapshots;
use crate::volumes::standby::{Departure, Standbys};
use crate::volumes::trash::Trash;
use crate::worker::Worker;

/// Interval at which the free space is checked. A disk can lose its whole reserve in a few seconds.
const ROOM_INTERVAL: Duration = Duration::from_secs(1);
/// Number of these checks between two searches for deleted volumes whose time has passed.
const CHECKS_PER_EXPIRY: u32 = 60;

/// Puts the directory of a volume aside. Returns false if that has to wait. Blocks.
fn keep(volumes: &Path, standbys: &Standbys, name: &str, id: u64) -> io::Result<bool> {
    let trash = Trash::of(volumes);
    match standbys.examine_departure(name) {
        Departure::Complete => {}
        Departure::UnderWay => return Ok(false),
        Departure::NoData => return Ok(true),
        Departure::NoRoom => {
            trash.note_eviction(name, id);
            return Ok(true);
        }
    }
    standbys.run_removal(|| {
        // The removal leaves the files of a mount where they are, and the project has those of its copy.
        if is_mounted(&volumes.join(name))? || DirectoryCopy::new(volumes, name).check_unwritten()? {
            return Ok(true);
        }
        match trash.keep(name, id) {
            // A user who deletes a volume on a full disk needs its space.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(true),
            kept => kept.map(|()| true),
        }
    })
}

/// Makes a deleted volume the volume `name`, if the node still has it. Blocks.
fn undelete(volumes: &Path, id: u64, name: &str) -> io::Result<()> {
    let trash = Trash::of(volumes);
    let Some(directory) = trash.find(id)? else { return Ok(()) };
    if !is_volume_name(name) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the volume's name is not valid"));
    }
    // The cluster knows of no data under the name, but tasks may have left a directory without any.
    let present = volumes.join(name);
    if !is_mounted(&present)?
        && Snapshots::of(volumes, name).list()?.is_empty()
        && (!has_entries(&volume_data_dir(volumes, name))
            || DirectoryCopy::new(volumes, name).check_unwritten()?)
    {
        move_to_removed(volumes, &present)?;
    }
    trash.undelete(&directory, name)?;
    tracing::info!(volume = name, "undeleted a volume");
    Ok(())
}

impl Worker {
    /// Puts volumes aside before their removal, each as the deleted volume with its id. Returns those that
    /// must not be removed yet.
    pub(crate) async fn keep_deleted_volumes(&self, requested: BTreeMap<String, u64>) -> Vec<String> {
        let (volumes, standbys) = (self.volumes_dir().to_owned(), self.standbys().clone());
        let used = self.list_wanted_volumes();
        let all = Vec::from_iter(requested.keys().cloned());
        let keep_all = move || {
            let is_waiting = |(name, id): &(String, u64)| {
                used.contains(name)
                    || !keep(&volumes, &standbys, name, *id).unwrap_or_else(|error| {
                        tracing::warn!(volume = name, %error, "cannot keep a deleted volume; it is retried");
                        false
                    })
            };
            let valid = requested.into_iter().filter(|(name, _)| is_volume_name(name));
            Vec::from_iter(valid.filter(is_waiting).map(|(name, _)| name))
        };
        // Fails only when the agent exits.
        spawn_blocking(keep_all).await.unwrap_or(all)
    }

    /// Erases the deleted volumes `erased`, and makes those in `returning` volumes again. Returns false if
    /// that has to be tried again.
    pub(crate) async fn change_deleted_volumes(
        &self,
        erased: Vec<u64>,
        returning: BTreeMap<u64, String>,
    ) -> bool {
        if erased.is_empty() && returning.is_empty() {
            return true;
        }
        let (volumes, standbys) = (self.volumes_dir().to_owned(), self.standbys().clone());
        let change_all = move || {
            let erase = |id| match Trash::of(&volumes).find(id)? {
                Some(directory) => move_to_removed(&volumes, &directory),
                None => Ok(()),
            };
            let returns =
                returning.iter().map(|(id, name)| standbys.run_removal(|| undelete(&volumes, *id, name)));
            let errors = Vec::from_iter(erased.into_iter().map(erase).chain(returns).filter_map(Result::err));
            for error in &errors {
                tracing::warn!(%error, "cannot erase or return a deleted volume; it is retried");
            }
            errors.is_empty()
        };
        // Fails only when the agent exits.
        let is_done = spawn_blocking(change_all).await.unwrap_or(false);
        self.standbys().note_changed_copies();
        self.delete_removed_volumes();
        is_done
    }

    /// Gives up expendable data when the disk fills, and deleted volumes after their time. Never returns.
    pub(crate) async fn keep_room(self: Arc<Self>) {
        for check in (0..CHECKS_PER_EXPIRY).cycle() {
            let volumes = self.volumes_dir().to_owned();
            let tend = move || {
                if check == 0 && Trash::of(&volumes).expire(SystemTime::now())? {
                    delete_removed_data(&volumes);
                }
                make_room(&volumes, /* bytes */ 0)
            };
            // A lasting failure is logged once a minute.
            if let Ok(Err(error)) = spawn_blocking(tend).await
                && check == 0
            {
                tracing::warn!(%error, "cannot make room on the disk of the volumes");
            }
            sleep(ROOM_INTERVAL).await;
        }
    }
}
