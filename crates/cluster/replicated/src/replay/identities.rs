//! Below feature level 10, volumes have no ids.

use crate::{
    event::Event,
    state::{State, domain::change},
};

/// Takes back what `event` has recorded about the identity of a volume.
pub(super) fn clear(state: &mut State, event: &Event) {
    let name = match event {
        Event::VolumeRecorded { name, .. }
        | Event::VolumeFound { name, .. }
        | Event::VolumeUnplaced { name, .. } => name,
        Event::VolumeUndeleted { volume } => &volume.name,
        _ => return,
    };
    state.last_volume_id = None;
    change(&mut state.volumes, name, |volume| {
        volume.id = None;
        volume.former_homes.clear();
    });
}
