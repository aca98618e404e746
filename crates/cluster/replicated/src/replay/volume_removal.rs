//! Removal of volumes at feature level 3. Old logs are replayed with this rule, so it must not change.

use crate::{
    event::Event,
    handlers::{
        rules::EventsResult,
        volumes::{create_in_use_error, find_volume},
    },
    state::State,
};

/// Removes a volume below feature level 4, where nodes do not report which volumes they have data of.
pub(crate) fn remove(state: &State, name: &str, force: bool) -> EventsResult {
    let volume = find_volume(state, name)?;
    let services = state.services_using_volume(name);
    if !services.is_empty() {
        return Err(create_in_use_error(&volume.name, &services));
    }
    let name = volume.name.clone();
    // A node that has left will never report the deletion.
    if force || volume.data.list_homes().all(|node| state.node(node).is_none()) {
        return Ok(vec![Event::VolumeRemoved { name }]);
    }
    Ok(if volume.removing { Vec::new() } else { vec![Event::VolumeRemoving { name }] })
}
