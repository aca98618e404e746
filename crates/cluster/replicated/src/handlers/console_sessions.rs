//! Commands that log browsers in to the web console, and out. A session is either the login of a browser, or
//! a one-time link that a browser exchanges for a login. Sessions are identified by hashes.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, redaction::redact_text},
};
use std::{cmp::Reverse, sync::Arc};
use wharf_model::{ConsoleSession, level::Level};

/// Largest number of logins of one holder (the user or admin who logs in). The same limit applies to the
/// holder's links. A new one ends the oldest.
const MAX_PER_HOLDER: usize = 20;

/// Stores a login or a link. `link` is the hash of the link that it uses up.
pub(crate) fn open<'a>(session: &'a ConsoleSession, link: Option<&'a str>) -> Handler<'a> {
    let redact = |command: &mut Command| {
        if let Command::OpenConsoleSession { session, link } = command {
            if let Some(link) = link {
                redact_text(link);
            }
            redact_text(&mut session.hash);
        }
    };
    Rules::for_controllers(Level::SIXTH).with_secrets(redact).with_effects(move |state| {
        if state.proxy_settings().console_host.is_empty() {
            return Err(RejectionKind::NoConsoleHost.advise(
                state.level(),
                [&["proxy", "set", "--console-host", "NAME"]],
                |[command]| format!("the console has no host name; an admin gives it one: {command}"),
            ));
        }
        let is_valid_link =
            |hash| state.console_session(hash, state.now()).is_some_and(|stored| stored.is_link);
        if let Some(link) = link
            && !is_valid_link(link)
        {
            return Err(Rejection::not_found("the link was used or has expired"));
        }
        // End all expired sessions, the holder's oldest sessions beyond the limit, and the used link.
        let (expired, mut own): (Vec<_>, Vec<_>) =
            state.console_sessions().values().partition(|stored| stored.expires <= state.now());
        own.retain(|stored| {
            (stored.role, &stored.holder, stored.is_link) == (session.role, &session.holder, session.is_link)
        });
        own.sort_by_key(|stored| Reverse(stored.expires));
        // The newest sessions stay, and leave one place for the new session.
        let surplus = own.into_iter().skip(MAX_PER_HOLDER - 1);
        let ended = expired.into_iter().chain(surplus);
        let ended = ended.map(|stored| stored.hash.as_str()).chain(link);
        let opened = Event::ConsoleSessionOpened { session: Arc::new(session.clone()) };
        Ok(ended.map(derive_end).chain([opened]).collect())
    })
}

/// Ends a login.
pub(crate) fn close(hash: &str) -> Handler<'_> {
    let redact = |command: &mut Command| {
        if let Command::CloseConsoleSession { hash } = command {
            redact_text(hash);
        }
    };
    Rules::for_controllers(Level::SIXTH).with_secrets(redact).with_events(move |_| vec![derive_end(hash)])
}

/// Returns the events that end all logins and links.
pub(super) fn end_all(state: &State) -> impl Iterator<Item = Event> {
    state.console_sessions().keys().map(|hash| derive_end(hash))
}

fn derive_end(hash: &str) -> Event {
    Event::ConsoleSessionEnded { hash: hash.to_owned() }
}
