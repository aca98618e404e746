//! Commands about the volumes of CSI drivers, and the checks of their declarations in a stack.
//!
//! The leader computes each new record of a volume ([`crate::csi`]). Storing it is a compare-and-swap: the
//! command is rejected unless the record still has the identity and the revision that the leader has read.

use super::find_volume;
use crate::{
    event::Event,
    handlers::rules::{Handler, Rules},
    state::{Rejection, RejectionKind, State},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{CsiSpec, CsiVolume, FileKind, StackSpec, Volume, VolumeSpec, level::Level};

/// Replaces the CSI record of the volume `name` with `changed`, and increments its revision.
pub(crate) fn update<'a>(name: &'a str, changed: &'a CsiVolume) -> Handler<'a> {
    // Only controllers of feature level 6 can read `fs_type`, so the command needs that level if any handle
    // has one.
    let objects = changed.copies.values().map(|copy| &copy.object).chain([&changed.storage]);
    let mut handles = objects.filter_map(|object| object.handle.as_ref());
    let level = if handles.all(|handle| handle.fs_type.is_empty()) { Level::FIFTH } else { Level::SIXTH };
    Rules::for_controllers(level).with_effects(move |state| {
        let volume = find_volume(state, name)?;
        let is_current =
            |csi: &Arc<CsiVolume>| (&csi.identity, csi.revision) == (&changed.identity, changed.revision);
        if !volume.csi.as_ref().is_some_and(is_current) {
            return Err(Rejection::Conflict(format!("volume {name} has changed in the meantime; try again")));
        }
        let csi = Arc::new(CsiVolume { revision: changed.revision + 1, ..changed.clone() });
        Ok(vec![Event::CsiVolumeChanged { name: volume.name.clone(), csi }])
    })
}

/// Deletes the record of a volume that its driver has deleted.
pub(crate) fn forget<'a>(name: &'a str, identity: &'a str) -> Handler<'a> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let Some(volume) = state.volume(name) else { return Vec::new() };
        // A later volume of the same name has another identity.
        let has_identity = volume.csi.as_ref().is_some_and(|csi| csi.identity == identity);
        if volume.removing && has_identity { derive_deletion(state, volume) } else { Vec::new() }
    })
}

/// Returns the events that start the removal of a volume. With `force`, a repeated request deletes the record
/// without waiting for the driver. The first request ignores `force`, because Docker's clients always set it,
/// and the data would then stay in the driver.
pub(super) fn remove(state: &State, volume: &Volume, force: bool) -> Vec<Event> {
    match (volume.removing, force) {
        (false, _) => vec![Event::VolumeRemoving { name: volume.name.clone() }],
        (true, false) => Vec::new(),
        (true, true) => derive_deletion(state, volume),
    }
}

/// Returns the events that delete a volume's record, and the secrets that have outlived their stack only for
/// this volume.
fn derive_deletion(state: &State, volume: &Volume) -> Vec<Event> {
    let kind = FileKind::Secret;
    let is_used_by_volume =
        |name: &str| volume.spec.csi.iter().any(|spec| spec.secrets.values().any(|used| used == name));
    let unused = state.files().filter(|file| {
        if file.kind != kind || !is_used_by_volume(&file.name) {
            return false;
        }
        let is_stack_removed = file.stack.as_ref().is_some_and(|stack| state.stack(stack).is_none());
        is_stack_removed
            && state.csi_volumes_with_secret(&file.name).all(|other| other.name == volume.name)
            && state.services_using_file(kind, &file.name).is_empty()
    });
    let secrets = unused.map(|file| Event::FileRemoved { kind, name: file.name.clone() });
    [Event::VolumeRemoved { name: volume.name.clone() }].into_iter().chain(secrets).collect()
}

/// Rejects the settings `wanted` of the volume `name` in a stack, if its driver could not follow them.
pub(super) fn check_declaration(
    state: &State,
    stack: &StackSpec,
    name: &str,
    wanted: &VolumeSpec,
) -> Result<(), Rejection> {
    let reject = |reason: String| Err(Rejection::Precondition(format!("volume {name} {reason}")));
    let exists = |secret: &String| {
        let file = stack.secrets.get(secret);
        file.is_some_and(|file| !file.external) || state.file(FileKind::Secret, secret).is_some()
    };
    if let Some(secret) = wanted.csi.iter().flat_map(|spec| spec.secrets.values()).find(|name| !exists(name))
    {
        return Err(RejectionKind::MissingDriverSecret.advise(
            state.level(),
            [&["secret", "create", secret, "FILE"]],
            |[command]| format!("volume {name} needs secret {secret}; to create it: {command}"),
        ));
    }
    let Some(volume) = state.volume(name) else { return Ok(()) };
    let is_created = match &volume.csi {
        // If the stack were accepted, its tasks would wait for the end of the removal, and then get an empty
        // directory.
        Some(_) if volume.removing => {
            return reject(format!("is still being removed; for the reason: wharf volume inspect {name}"));
        }
        Some(csi) => csi.storage.handle.is_some(),
        None => volume.data.has_home(),
    };
    // Once the volume exists, only the secrets and the options of snapshots can change. The other settings
    // are compared.
    let fixed_settings_of = |spec: &VolumeSpec| CsiSpec {
        secrets: BTreeMap::new(),
        snapshot_options: BTreeMap::new(),
        ..spec.csi.as_deref().cloned().unwrap_or_default()
    };
    let old = fixed_settings_of(&volume.spec);
    let new = fixed_settings_of(wanted);
    // `existing_id` names storage that the driver already has. The choice between such storage and new
    // storage is fixed as soon as the volume has a CSI record, even before the driver has answered.
    let changes_id = volume.csi.is_some() && old.existing_id != new.existing_id;
    let becomes_csi_volume = volume.csi.is_none() && volume.spec.csi.is_none() && wanted.csi.is_some();
    let changes_created_volume = is_created && (old != new || becomes_csi_volume);
    if !wanted.external && (changes_id || changes_created_volume) {
        return Err(RejectionKind::OtherClusterSpec.advise(
            state.level(),
            [&["volume", "rm", name]],
            |[command]| {
                format!(
                    "volume {name} exists with another x-cluster-spec: choose another name, or delete it \
                     with its data ({command})"
                )
            },
        ));
    }
    Ok(())
}

/// Rejects the removal of a secret that a driver needs.
pub(crate) fn check_secret_unused(state: &State, secret: &str) -> Result<(), Rejection> {
    match state.csi_volumes_with_secret(secret).next() {
        None => Ok(()),
        Some(volume) => {
            Err(Rejection::Precondition(format!("secret {secret} is in use by volume {}", volume.name)))
        }
    }
}
