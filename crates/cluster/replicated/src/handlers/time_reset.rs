//! Command that sets the cluster's time back after the controllers' clocks were ahead.

use super::rules::{Handler, Rules};
use crate::{
    event::Event,
    state::{Rejection, State},
};
use wharf_model::{AuditEntry, ids::Timestamp, level::Level};

/// Sets the cluster's time back to `to`. `from` is the leader's time before the reset. It is a parameter
/// because `state.now()` is only the time of the last command.
pub(crate) fn set_back(from: Timestamp, to: Timestamp) -> Handler<'static> {
    let audit = move |_: &State| {
        let detail = format!("back by {} s", from.duration_since(to).as_secs());
        AuditEntry::new("cluster.reset-time", "").with_detail(detail)
    };
    Rules::for_admins(Level::SEVENTH, audit).with_effects(move |state| {
        if to < from {
            Ok(vec![Event::TimeSetBack { from: from.max(state.now()), to }])
        } else {
            Err(Rejection::Precondition("the cluster's time is not ahead".to_owned()))
        }
    })
}
