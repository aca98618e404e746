//! The command with which a client reports the end of its builds for a stack.

use super::rules::{Handler, Rules};
use crate::{
    access::{Action, User},
    command::Command,
    event::Event,
    state::{State, redaction::redact_text},
};
use std::sync::Arc;
use wharf_model::{AuditEntry, FailedBuild, level::Level};

/// Stores the failed build of a service, or without a service ends the stored one. The stack keeps its
/// version, so the plans of others stay valid.
pub(crate) fn report<'a>(stack: &'a str, failed_service: Option<&'a str>, details: &'a str) -> Handler<'a> {
    let check = move |user: User| user.rights.check(Action::Deploy, stack);
    let audit = move |_: &State| AuditEntry::new("stack.report-build", stack).in_stack(stack);
    Rules::for_users(Level::FAILED_BUILDS, check, audit).with_secrets(redact).with_events(move |state| {
        if state.stack(stack).is_none() {
            return Vec::new();
        }
        let failure = failed_service.map(|service| {
            // `record_author` adds the user.
            let author = String::new();
            Arc::new(FailedBuild {
                service: service.to_owned(),
                author,
                at: state.now(),
                details: details.to_owned(),
            })
        });
        vec![Event::BuildReported { stack: stack.into(), failure }]
    })
}

fn redact(command: &mut Command) {
    if let Command::ReportBuild { details, .. } = command {
        redact_text(details);
    }
}
