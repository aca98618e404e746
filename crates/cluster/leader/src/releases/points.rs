//! The leader's decisions about restore points. The state machine plans each point (`handlers/points.rs`).
//!
//! * `work`: the next thing to do for a point in progress
//! * `returns`: whether data returns by itself, and the plan of a return that a user asks for
//! * `expiry`: the points that nodes may give up, or have to delete

mod expiry;
pub(super) mod returns;
mod work;

pub use expiry::{Chore, ChoreKind, KEPT_POINTS, find_next_expiry, list_chores};
pub use returns::{
    ReturnOffer, ReturnPlan, check_no_automatic_return, find_point_with_data, find_restorable_time,
    find_return_offer, has_data_returned, plan_return,
};
pub use wharf_model::POINT_LIFETIME;
pub use wharf_replicated::handlers::{MAX_HOST_PATH_BYTES, MAX_PROJECT_PATH_BYTES};
pub use work::{Work, explain_wait, find_work};

use std::sync::Arc;
use wharf_model::{DataId, RestorePoint};
use wharf_replicated::{
    backup::find_backup_policy,
    command::{Command, PointNews},
    event::Event,
    handlers::derive_events,
    state::State,
};

/// Returns the point of the release that `command` would make.
#[must_use]
pub fn preview_point(state: &State, command: &Command) -> Option<Arc<RestorePoint>> {
    find_planned_point(&derive_events(state, command).ok()?)
}

/// Returns the point of the release that the events of a command make.
pub(crate) fn find_planned_point(events: &[Event]) -> Option<Arc<RestorePoint>> {
    let mut release = None;
    events.iter().find_map(|event| match event {
        Event::ReleaseBegan { stack, release: began } => {
            release = Some((stack, began.number));
            None
        }
        Event::PointChanged { stack, number, point } => {
            (release == Some((stack, *number))).then(|| Arc::clone(point))
        }
        _ => None,
    })
}

/// Returns the command that records news of a point of `stack`.
#[must_use]
pub fn report(stack: &str, point: &RestorePoint, news: PointNews) -> Command {
    Command::AdvancePoint { stack: stack.to_owned(), point: point.name.clone(), news }
}

/// Returns whether the cluster may make a backup of data before its point, and read it for a return.
#[must_use]
pub fn can_back_up(state: &State, data: &DataId) -> bool {
    let DataId::Volume(name) = data else { return false };
    !state.is_silent() && state.volume(name).is_some_and(|volume| find_backup_policy(state, volume).is_some())
}
