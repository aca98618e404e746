//! Changes the record of a CSI volume for snapshots and restores. These functions call no driver: they add
//! pending entries to `CsiVolume::copies`, for which `plan` then plans the calls.
//!
//! A restore creates a new volume in the driver from the snapshot (`start_restore`), and then swaps it with
//! the present volume (`finish_restore`). The replaced volume stays among the copies, where users see it as a
//! snapshot. It is not deleted, because some drivers refuse that while it has snapshots, and others delete
//! the snapshots too.

use super::keys::{create_plain_key, create_volume_key};
use wharf_model::{
    CsiCopy, CsiCopyState, CsiObject, CsiOrigin, CsiVolume, VolumeSpec, error::Obstacle, ids::Timestamp,
};

/// Options with which drivers use the same directory for every volume, whatever its name. The drivers for NFS
/// and SMB ignore the case of `subDir`.
const FIXED_DIRECTORY_OPTIONS: [&str; 2] = ["subDir", "path"];

/// Returns the name of the option that fixes the volume's directory, if it has one. A new volume with the
/// same options would then be in the directory of the present one.
pub(super) fn find_fixed_directory(spec: &VolumeSpec) -> Option<&str> {
    let is_fixed = |key: &str| FIXED_DIRECTORY_OPTIONS.iter().any(|option| option.eq_ignore_ascii_case(key));
    spec.options.iter().find(|(key, value)| is_fixed(key) && !value.is_empty()).map(|(key, _)| key.as_str())
}

/// Requests a snapshot.
///
/// # Errors
/// Returns the reason why it is not possible, as the rest of a sentence about the volume.
pub fn add_snapshot(csi: &mut CsiVolume, name: &str, now: Timestamp) -> Result<(), Obstacle> {
    let handle =
        csi.storage.handle.as_ref().ok_or_else(|| Obstacle("has not been created yet".to_owned()))?;
    add_copy(csi, name, CsiOrigin::SnapshotOf(handle.id.clone()), now)
}

fn add_copy(csi: &mut CsiVolume, name: &str, origin: CsiOrigin, now: Timestamp) -> Result<(), Obstacle> {
    check_name_is_free(csi, name)?;
    let create_key = if origin.is_snapshot() { create_plain_key } else { create_volume_key };
    // The record's identity and revision and the time make the key, the object's name in the driver, unique.
    let key = create_key(name, &format!("{} {} {}", csi.identity, csi.revision, now.0));
    let object = CsiObject { key, origin, requested: None, handle: None };
    csi.copies.insert(name.to_owned(), CsiCopy { object, created: now, state: CsiCopyState::Pending });
    Ok(())
}

fn check_name_is_free(csi: &CsiVolume, name: &str) -> Result<(), Obstacle> {
    match csi.copies.get(name).map(|copy| &copy.state) {
        None => Ok(()),
        Some(CsiCopyState::Kept) => {
            Err(Obstacle(format!("already has a snapshot {name}: choose another name")))
        }
        Some(_) => Err(Obstacle(format!("is still deleting a snapshot {name}; try again later"))),
    }
}

/// Prepares the restore of `snapshot`. Returns the name of the copy that [`finish_restore`] needs once the
/// driver has created it. `previous` is the name that the present data will get.
///
/// # Errors
/// Returns the reason why it is not possible, as the rest of a sentence about the volume.
pub fn start_restore(
    csi: &mut CsiVolume,
    spec: &VolumeSpec,
    snapshot: &str,
    previous: &str,
    now: Timestamp,
) -> Result<String, Obstacle> {
    if let Some(option) = find_fixed_directory(spec) {
        return Err(Obstacle(format!(
            "has a fixed directory ({option} in driver_opts), so the driver would unpack the snapshot over the present data: \
             stop its services, and restore it with the tools of the storage"
        )));
    }
    let copy = csi.copies.get(snapshot).filter(|copy| copy.state == CsiCopyState::Kept);
    let object = &copy.ok_or_else(|| Obstacle(format!("has no snapshot {snapshot}")))?.object;
    let handle = object.handle.as_ref().filter(|handle| !handle.is_incomplete);
    let handle = handle
        .ok_or_else(|| Obstacle(format!("has no complete snapshot {snapshot} yet; try again later")))?;
    // This copy is a whole volume that an earlier restore has replaced. It only needs to be swapped back.
    if !object.origin.is_snapshot() {
        check_name_is_free(csi, previous)?;
        return Ok(snapshot.to_owned());
    }
    // The new volume is stored under the name `previous` until `finish_restore` swaps it with the present
    // one.
    add_copy(csi, previous, CsiOrigin::FromSnapshot(handle.id.clone()), now)?;
    Ok(previous.to_owned())
}

/// Makes the copy `source` the volume, and keeps the present data under the name `previous`.
///
/// # Errors
/// Returns the reason why it is not possible, as the rest of a sentence about the volume.
pub fn finish_restore(
    csi: &mut CsiVolume,
    source: &str,
    previous: &str,
    now: Timestamp,
) -> Result<(), Obstacle> {
    if let Some(attachment) = csi.attachments.values().find(|attachment| attachment.is_active()) {
        return Err(Obstacle(format!("is still attached to {}", attachment.node_name)));
    }
    let is_usable = |copy: &CsiCopy| copy.state != CsiCopyState::Removing && copy.object.handle.is_some();
    let copy = csi.copies.get(source).filter(|copy| is_usable(copy));
    let restored =
        copy.ok_or_else(|| Obstacle("has lost the restored data; try again".to_owned()))?.object.clone();
    csi.copies.remove(source);
    let object = std::mem::replace(&mut csi.storage, restored);
    csi.copies.insert(previous.to_owned(), CsiCopy { object, created: now, state: CsiCopyState::Kept });
    // The remaining attachments belong to the replaced volume, so they must end before a node gets the new
    // one.
    for attachment in csi.attachments.values_mut() {
        attachment.is_leaving = true;
    }
    Ok(())
}

/// Checks that the copy `name` can be deleted. A volume that a restore has replaced may have the snapshot
/// from which another volume was made. A driver would then fail half-way, or delete that snapshot, too.
///
/// # Errors
/// Returns the reason why it is not possible, as the rest of a sentence about the volume.
pub fn check_no_dependents(csi: &CsiVolume, name: &str) -> Result<(), Obstacle> {
    let replaced = csi.copies.get(name).filter(|copy| !copy.object.origin.is_snapshot());
    let Some(handle) = replaced.and_then(|copy| copy.object.handle.as_ref()) else { return Ok(()) };
    let own_snapshot = CsiOrigin::SnapshotOf(handle.id.clone());
    for object in csi.copies.values().map(|copy| &copy.object).chain([&csi.storage]) {
        let CsiOrigin::FromSnapshot(source) = &object.origin else { continue };
        // ZFS names a snapshot `VOLUME@NAME`, and keeps it for its clones even after its deletion.
        if source.strip_prefix(handle.id.as_str()).is_some_and(|rest| rest.starts_with('@')) {
            return Err(Obstacle(format!(
                "has data that the driver has cloned from {name}, so this snapshot can only go with the volume"
            )));
        }
        let is_source = |copy: &CsiCopy| {
            copy.object.origin == own_snapshot
                && copy.object.handle.as_ref().is_some_and(|own| own.id == *source)
        };
        if let Some((snapshot, _)) = csi.copies.iter().find(|(_, copy)| is_source(copy)) {
            return Err(Obstacle(format!(
                "was restored from snapshot {snapshot}, which depends on {name}: remove {snapshot} first"
            )));
        }
    }
    Ok(())
}
