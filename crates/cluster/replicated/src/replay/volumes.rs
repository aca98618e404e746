//! Takes back what the events about volumes do only from feature level 8 on.

use crate::{
    event::Event,
    state::{State, domain::get_mut},
};
use wharf_model::{Volume, level::Level};

/// Edits a volume after `event`. `before` is the volume before the event.
pub(super) fn undo_newer_effects(state: &mut State, event: &Event, before: &Volume) {
    let Some(volume) = get_mut(&mut state.volumes, &before.name) else { return };
    let (history, earlier) = (&mut volume.standby_history, &before.standby_history);
    match event {
        // The stack changes only if the volume was known from a node's report alone, if it has backups, whose
        // secrets are in the declaring stack, or if it is a path of that stack's project.
        Event::VolumeRecorded { spec, .. }
            if !before.found && spec.backup.is_none() && spec.directory.is_none() =>
        {
            volume.stack.clone_from(&before.stack);
        }
        Event::VolumeUnplaced { node, .. } => {
            history.left_last = None;
            let was_writer = before.standby.as_ref().is_some_and(|record| record.order.writer == *node);
            if was_writer || earlier.expects_data {
                history.abandoned_epochs = 0..state.next_id;
            }
            if state.level < Level::REMOVED_NODE_CLEANUP {
                history.expects_data = earlier.expects_data;
                volume.backups.failure.clone_from(&before.backups.failure);
            }
        }
        Event::StandbyChanged { .. } => history.former_nodes.clone_from(&earlier.former_nodes),
        _ => {}
    }
}
