//! Describes controllers for `wharf get` and `wharf describe`.
//!
//! `MATCHED` is the last index of the Raft log that a controller is known to have, and `BEHIND` is the number
//! of the leader's entries that it lacks.

use super::{Described, Description, Row, Value};
use crate::v1::{Controller, Kind};
use std::borrow::Cow;

pub(super) const CONTROLLERS: Description = Description {
    has_details: true,
    rm_refusal: Some("to remove controllers, use: wharf controller rm"),
    ..Description::new(Kind::Controller, "controller", "controllers", &["controller", "ctl"])
};

impl Described for Controller {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn key(&self) -> Cow<'_, str> {
        Cow::from(&self.id)
    }

    fn row(&self) -> Row {
        Row::default()
            .with("NAME", &self.name)
            .with("ROLE", &self.role)
            // A new learner counts as voting, because it becomes a voter once it has caught up.
            .with("VOTES", format_answer(!self.demoted))
            .with("REACHABLE", format_answer(self.reachable))
            .with("BEHIND", self.behind)
            .with("VERSION", &self.version)
            .with("LEVEL", format_level(self))
            .with("ADDRESS", &self.address)
            .with_wide("TERM", self.term)
            .with_wide("MATCHED", self.matched)
            .with_wide("APPLIED", self.applied)
            .with_wide("ID", &self.id)
            .with("AGE", Value::Age(self.joined))
            .with("MESSAGE", &self.message)
    }

    fn details(&self) -> Row {
        Row::default()
            .with("Controller", &self.name)
            .with("Id", &self.id)
            .with("Role", &self.role)
            .with("Votes", format_answer(!self.demoted))
            .with("Address", &self.address)
            .with("Reachable", format_answer(self.reachable))
            .with("Behind", self.behind)
            .with("Term", self.term)
            .with("Matched", self.matched)
            .with("Applied", self.applied)
            .with("Version", &self.version)
            .with("Level", format_level(self))
            .with("Joined", Value::Time(self.joined))
    }
}

fn format_answer(is_true: bool) -> &'static str {
    if is_true { "yes" } else { "no" }
}

/// Formats the feature level that the cluster uses, followed by the controller's highest level if that
/// differs: `6 of 7`.
fn format_level(controller: &Controller) -> String {
    match (controller.cluster_level, controller.level) {
        // 0 means that the controller has not reported its level.
        (_, 0) => "-".to_owned(),
        (cluster, own) if cluster == own => own.to_string(),
        (cluster, own) => format!("{cluster} of {own}"),
    }
}
