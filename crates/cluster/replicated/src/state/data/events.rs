//! Applies the events that concern the record of any kind of data.

use crate::{
    event::Event,
    state::{
        State,
        domain::{Domain, advance_next_id},
        history::Content,
    },
};
use wharf_model::{DataId, DataObservation, find_volume_owner};

/// Events about the records of data.
pub(crate) struct Data;

impl Domain for Data {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::DataObserved { data, node, observation } => {
                state.change_data(data, |record| record.observe(*node, observation));
            }
            Event::DataAccepted { data, node, number } => {
                advance_next_id(state, *number);
                state.change_data(data, |record| record.accept_present(*node, *number));
            }
            Event::PathMeasured { path, node, omission } => {
                let path = DataId::Path(path.clone());
                state.change_data(&path, |record| record.set_backup_omission(*node, omission));
            }
            Event::NoticeDismissed { id } => {
                state.change_data(&id.data, |record| {
                    record.set_dismissed(id.kind, /* is_dismissed */ true);
                });
            }
            _ => {}
        }
    }

    /// A path is no object of the history. The messages of its tasks tell about it.
    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let (name, node, action) = match event {
            Event::DataObserved { data: DataId::Volume(name), node, observation } => match observation {
                DataObservation::Missing(_) if !state.volume(name)?.data.is_missing_on(*node) => {
                    (name, node, "missing")
                }
                DataObservation::Returned => (name, node, "found"),
                _ => return None,
            },
            Event::DataAccepted { data: DataId::Volume(name), node, .. } => (name, node, "accepted"),
            _ => return None,
        };
        Some(Content::new("volume", name, action, &state.node_name(*node)))
    }

    fn is_repeatable(&self, _: &State, event: &Event) -> bool {
        matches!(event, Event::DataObserved { .. })
    }

    fn find_owner<'a>(&self, state: &'a State, _: &Event, name: &str) -> Option<&'a str> {
        state.volume(name).map(|volume| find_volume_owner(volume))
    }
}
