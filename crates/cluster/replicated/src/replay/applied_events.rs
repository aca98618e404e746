//! Applies and describes events as the controllers of older feature levels do.
//!
//! The domains know only the newest level. All controllers must have the same state, so this module takes
//! back what they write into fields that the cluster's level does not have yet.

use super::{identities, services, tasks, volumes};
use crate::{
    event::Event,
    migrate,
    state::{
        State,
        domain::{Domain, change},
        history::Content,
        nodes::describe_trouble,
        release_limit::is_oldest_dispensable,
        tasks::events::describe_loss,
    },
};
use std::sync::Arc;
use wharf_model::{DataId, level::Level};

/// A domain as it behaves at the level of the state.
pub(crate) struct AtLevel(pub &'static dyn Domain);

impl Domain for AtLevel {
    fn apply(&self, state: &mut State, event: &Event) {
        let level = state.level;
        match event {
            Event::LevelRaised { level: to } => {
                self.0.apply(state, event);
                migrate::fill_fields(state, level, *to);
            }
            Event::TaskCreated { .. } | Event::TaskDesired { .. } if level < Level::SCHEDULED_RUN_STARTS => {
                tasks::apply(self.0, state, event);
            }
            Event::VolumeRecorded { name, .. }
            | Event::VolumeUnplaced { name, .. }
            | Event::StandbyChanged { name, .. }
                if level < Level::VOLUME_COPIES =>
            {
                let before = state.volume(name).cloned();
                self.0.apply(state, event);
                if let Some(before) = before {
                    volumes::undo_newer_effects(state, event, &before);
                }
            }
            Event::ServiceUpdated { id, spec, template_version, rollout }
                if level < Level::RELEASE_BASELINES =>
            {
                services::update(state, *id, spec, *template_version, *rollout);
            }
            Event::ServiceRemoving { id, .. } if level < Level::STOP_TIMES => {
                let before = state.service(*id).map(|service| service.updated);
                self.0.apply(state, event);
                if let Some(updated) = before {
                    change(&mut state.services, id, |service| service.updated = updated);
                }
            }
            Event::PathMeasured { path, omission, .. } if level < Level::DATA_IDENTITIES => {
                let path = DataId::Path(path.clone());
                state.change_data(&path, |record| record.set_common_backup_omission(omission));
            }
            _ => {
                self.0.apply(state, event);
                clear_newer_fields(state, event);
            }
        }
        if level < Level::DATA_IDENTITIES {
            identities::clear(state, event);
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let level = state.level;
        match event {
            Event::NodeDescribed { .. } | Event::TaskLost { lost: true, .. }
                if level < Level::TROUBLE_HISTORY =>
            {
                None
            }
            Event::NodeDescribed { node, description } if level < Level::REBOOT_HISTORY => {
                describe_trouble(state.node(*node)?, description)
            }
            Event::TaskLost { id, lost: true } if level < Level::SINGLE_ATTEMPTS => {
                Some(describe_loss(state, *id, /* stays_unreplaced */ false))
            }
            Event::UnfinishedWorkChanged { .. } if level < Level::RESTORE_HISTORY => None,
            _ => self.0.describe(state, event),
        }
    }

    fn is_repeatable(&self, state: &State, event: &Event) -> bool {
        state.level >= Level::MERGED_HISTORY && self.0.is_repeatable(state, event)
    }

    fn find_owner<'a>(&self, state: &'a State, event: &Event, name: &str) -> Option<&'a str> {
        self.0.find_owner(state, event, name).filter(|_| state.level >= Level::HISTORY_OWNERS)
    }
}

/// Gives the fields that `event` has written their default values, if the level does not have them.
fn clear_newer_fields(state: &mut State, event: &Event) {
    let level = state.level;
    if matches!(event, Event::NodeRemoved { .. })
        && level < Level::NODE_REMOVAL_TIMES
        && let Some(node) = state.removed_nodes.back_mut()
    {
        Arc::make_mut(node).removed = None;
    }
    match event {
        Event::DirectoryAssigned { .. } | Event::DirectoryReleased { .. } if level < Level::PATH_HOMES => {
            state.paths.clear();
        }
        Event::VolumesReported { node, .. } if level < Level::UNTRUSTED_VOLUME_NAMES => {
            change(&mut state.nodes, node, |node| node.volumes.held_since_restore = None);
        }
        Event::VolumeDeletionRequested { node, .. } if level < Level::VOLUME_COPIES => {
            change(&mut state.nodes, node, |node| node.volumes.keeps_snapshots.clear());
        }
        Event::StandbyPromoted { name, .. } if level < Level::VOLUME_COPIES => {
            change(&mut state.volumes, name, |volume| volume.standby_history.left_last = None);
        }
        // No release stays for the baseline of a service.
        Event::ReleaseBegan { stack, .. } if level < Level::RELEASE_BASELINES => {
            change(&mut state.stacks, stack, |stack| {
                while is_oldest_dispensable(&stack.releases) {
                    stack.releases.remove(0);
                }
            });
        }
        Event::TaskReported { report } if level < Level::RELEASES => {
            change(&mut state.tasks, &report.task, |task| {
                task.status.was_starting = false;
                task.status.never_started &= level >= Level::SINGLE_ATTEMPTS;
            });
        }
        Event::ServiceScaled { id, .. } if level < Level::SLEEP_RECORDS => {
            change(&mut state.services, id, |service| Arc::make_mut(&mut service.scaling).has_slept = false);
        }
        Event::AccessStored { .. } | Event::AccessRemoved { .. }
            if level < Level::REMOVED_ACCOUNT_RECORDS =>
        {
            state.access.removed.clear();
        }
        Event::RotationFinished if level < Level::LOCKOUT_TRACKING => {
            if let Some(cluster) = &mut state.cluster {
                cluster.locked_out.clear();
            }
        }
        Event::NodeRemoved { .. } | Event::NodeLabelled { .. } if level < Level::STORED_TRUST_MODE => {
            if let Some(cluster) = &mut state.cluster {
                cluster.trust_needs_label = false;
            }
            if level < Level::REMOVED_NODE_RECORDS {
                state.removed_nodes.clear();
            }
        }
        _ => {}
    }
}

/// Deletes the old responses that a level without a minimum number of them does not keep.
pub(crate) fn expire_more_responses(state: &mut State) {
    if state.level < Level::MINIMUM_KEPT_RESPONSES {
        state.responses.delete_expired(state.now, /* always_kept */ 0);
    }
}
