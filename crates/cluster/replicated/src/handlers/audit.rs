//! Commands about the audit log and its server.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    command::Command,
    event::Event,
    state::{State, audit::redact_audit_server, redaction::redact_text},
};
use std::sync::Arc;
use wharf_model::{AuditEntry, AuditServer, level::Level};

/// Adds entries to the audit log that belong to no command.
pub(crate) fn record(entries: &[AuditEntry]) -> Handler<'_> {
    Rules::for_controllers(Level::FIFTH).with_events(move |_| {
        entries.iter().map(|entry| Event::AuditRecorded { entry: Box::new(entry.clone()) }).collect()
    })
}

/// Sets the server that receives the audit log. A new URL receives all stored entries. With the same URL, for
/// example after a change of the password, the delivery continues where it was.
pub(crate) fn set_server(server: Option<&AuditServer>) -> Handler<'_> {
    // The entry does not name the URL, whose path and query can contain a key. `describe_command` in the
    // controller adds only the URL's origin.
    let audit = move |_: &State| AuditEntry::new("audit.set-server", "");
    let redact = |command: &mut Command| {
        if let Command::SetAuditServer { server: Some(server) } = command {
            redact_audit_server(server);
        }
    };
    let rules = Rules::for_admins(Level::FIFTH, audit).with_secrets(redact);
    rules.with_events(move |state| {
        let server = server.map(|server| {
            let earlier = state.audit_server().filter(|earlier| earlier.url == server.url);
            Arc::new(AuditServer {
                delivered: earlier.map_or(0, |earlier| earlier.delivered),
                ..server.clone()
            })
        });
        vec![Event::AuditServerSet { server }]
    })
}

/// Records that the server at `url` has accepted the entries up to the number `sequence`. The command is
/// ignored if the server has changed since, or a later entry is already confirmed.
pub(crate) fn confirm_delivery(url: &str, sequence: u64) -> Handler<'_> {
    let redact = |command: &mut Command| {
        if let Command::ConfirmAuditDelivery { url, .. } = command {
            redact_text(url);
        }
    };
    let rules = Rules::for_controllers(Level::FIFTH).with_secrets(redact);
    rules.with_events(move |state| match state.audit_server() {
        Some(server) if server.url == url && server.delivered < sequence => {
            let advanced = AuditServer { delivered: sequence, ..(**server).clone() };
            vec![Event::AuditServerSet { server: Some(Arc::new(advanced)) }]
        }
        _ => Vec::new(),
    })
}
