//! Applies the events about the cluster itself: its creation, tokens, feature level and controllers.

use super::{
    ReconcileQueue, State,
    domain::{Domain, advance_next_id},
    history::Content,
    redaction::redact_text,
    time_reset,
};
use crate::event::Event;
use wharf_model::{ClusterInfo, Controller, Token};

pub(super) fn redact_cluster(info: &mut ClusterInfo) {
    redact_text(&mut info.ca_key);
    if let Some(rotation) = &mut info.rotation {
        redact_text(&mut rotation.authority.ca_key);
    }
}

pub(super) fn redact_token(token: &mut Token) {
    redact_text(&mut token.secret);
    token.replaced = None;
}

/// Events about the cluster itself.
pub(crate) struct Cluster;

impl Domain for Cluster {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ClusterInitialized { info } => state.cluster = Some(info.clone()),
            Event::TokenRotated { role, token } => {
                state.tokens.insert(*role, token.clone());
            }
            Event::LevelRaised { level } => state.level = *level,
            Event::TimeSetBack { from, to } => *state = time_reset::move_times(state, *from, *to),
            Event::ControllerRecorded { controller } => {
                advance_next_id(state, controller.id.0);
                state.controllers.insert(controller.id, controller.clone());
            }
            Event::ControllerRemoved { controller } => {
                state.controllers.remove(controller);
            }
            Event::ClusterActivated => {
                if let Some(info) = &mut state.cluster {
                    info.is_silent = false;
                }
            }
            Event::VaultSet { id } => {
                if let Some(info) = &mut state.cluster {
                    info.vault = id.to_string();
                }
            }
            Event::SubnetPoolSet { pool } => {
                if let Some(info) = &mut state.cluster {
                    info.subnet_pool = Some(*pool);
                }
            }
            Event::PrivateRangesSet { ranges } => {
                if let Some(info) = &mut state.cluster {
                    info.private_ranges.clone_from(ranges);
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        Some(match event {
            Event::ClusterInitialized { info } => Content::new("cluster", &info.id, "created", ""),
            Event::TokenRotated { role, .. } => {
                Content::new("cluster", format!("{role} token"), "rotated", "")
            }
            Event::LevelRaised { level } => {
                Content::new("cluster", format!("level {level}"), "reached", "every controller knows it")
            }
            Event::TimeSetBack { from, to } => Content::new(
                "cluster",
                "time",
                "set back",
                &format!("by {} s", from.duration_since(*to).as_secs()),
            ),
            Event::ControllerRecorded { controller } => describe_controller(state, controller),
            Event::ControllerRemoved { controller } => {
                let name = state.controller(*controller).map_or_else(String::new, |known| known.name.clone());
                Content::new("controller", name, "removed", "")
            }
            Event::ClusterActivated => {
                Content::new("cluster", "restore", "completed", "the original is gone")
            }
            Event::VaultSet { .. } => Content::new("cluster", "vault", "sealed", "secrets can be kept"),
            Event::SubnetPoolSet { pool } => {
                Content::new("cluster", "subnet pool", "changed", &pool.to_string())
            }
            Event::PrivateRangesSet { .. } => Content::new("cluster", "private ranges", "changed", ""),
            _ => return None,
        })
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, event: &Event) {
        // A silent cluster has requested no reconciliations for the schedules of its jobs.
        queue.all |= matches!(event, Event::ClusterActivated);
    }
}

fn describe_controller(state: &State, recorded: &Controller) -> Content {
    let voted_before = state.controller(recorded.id).map(|before| before.votes);
    let action = match (voted_before, recorded.votes) {
        (Some(true), false) => "demoted",
        (Some(false), true) => "promoted",
        _ => "recorded",
    };
    Content::new("controller", &recorded.name, action, &recorded.address)
}
