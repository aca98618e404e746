//! The rules and the effects of a command.
//!
//! Each command has one function. Its parameters are the fields of the command, and it returns a
//! [`Handler`]. A handler can only be made from [`Rules`], so a command without a feature level, a decision
//! about rights and an audit entry does not compile.
//!
//! A step that a command has got later declares its first feature level, as the command itself does.

use crate::{
    access::{Action, Refusal, User},
    command::Command,
    event::Event,
    replay,
    state::{Rejection, State},
};
use std::collections::BTreeSet;
use wharf_model::{AuditEntry, ServiceName, level::Level};

/// Largest number of services that an error names.
const MAX_NAMED_SERVICES: usize = 5;

/// Returns the names of the first services, for an error.
pub(super) fn join_service_names(services: &BTreeSet<ServiceName>) -> String {
    let names: Vec<String> = services.iter().take(MAX_NAMED_SERVICES).map(ToString::to_string).collect();
    names.join(", ")
}

/// Returns the entries of a table that apply in a state. Each comes with its first feature level.
pub(super) fn select_entries<T: Copy>(state: &State, table: &[(Level, T)]) -> impl Iterator<Item = T> {
    let level = state.level();
    table.iter().filter(move |(since, _)| level >= *since).map(|(_, entry)| *entry)
}

/// Events of a command, or the reason why it is rejected.
pub type EventsResult = Result<Vec<Event>, Rejection>;

type Check<'a> = Box<dyn Fn(User) -> Result<(), Refusal> + 'a>;

/// Conditions for proposing a command, and what others may learn about it.
pub(crate) struct Rules<'a> {
    level: Level,
    /// Check for non-admin callers.
    check: Check<'a>,
    /// Check for all callers.
    guard: Check<'a>,
    audit: Box<dyn Fn(&State) -> AuditEntry + 'a>,
    redact: fn(&mut Command),
}

impl<'a> Rules<'a> {
    /// Creates the rules of a command that admins may propose, and the users whom `check` accepts. `audit`
    /// gets the state before the command.
    ///
    /// `level` is the level that a controller must support to read the command: the newest one for a new
    /// command. A new field raises it too, unless the field has its default value. The default must not be
    /// serialized (`skip_serializing_if`) and has to mean what the command did without the field.
    pub(crate) fn for_users(
        level: Level,
        check: impl Fn(User) -> Result<(), Refusal> + 'a,
        audit: impl Fn(&State) -> AuditEntry + 'a,
    ) -> Self {
        Rules {
            level,
            check: Box::new(check),
            guard: Box::new(|_| Ok(())),
            audit: Box::new(audit),
            redact: |_| {},
        }
    }

    /// Creates the rules of a command that changes settings of the whole cluster.
    pub(super) fn for_admins(level: Level, audit: impl Fn(&State) -> AuditEntry + 'a) -> Self {
        Rules::for_users(level, |user| user.rights.check_anywhere(Action::Manage), audit)
    }

    /// Creates the rules of a command that controllers propose by themselves, or as a step of an admin's
    /// request.
    pub(super) fn for_controllers(level: Level) -> Self {
        Rules::for_admins(level, |_| AuditEntry::new("cluster.change", ""))
    }

    /// Adds a check that applies to admins, too. It protects them from exposing data or traffic by accident.
    pub(super) fn with_guard(self, guard: impl Fn(User) -> Result<(), Refusal> + 'a) -> Self {
        Rules { guard: Box::new(guard), ..self }
    }

    /// Declares that the command contains secrets, which `redact` removes before it is printed.
    pub(super) fn with_secrets(self, redact: fn(&mut Command)) -> Self {
        Rules { redact, ..self }
    }

    /// Adds the function that returns the events of the command, or rejects it.
    pub(crate) fn with_effects(self, effects: impl Fn(&State) -> EventsResult + 'a) -> Handler<'a> {
        Handler { rules: self, effects: Box::new(effects) }
    }

    /// Adds the function that returns the events of a command that is never rejected.
    pub(super) fn with_events(self, events: impl Fn(&State) -> Vec<Event> + 'a) -> Handler<'a> {
        self.with_effects(move |state| Ok(events(state)))
    }
}

/// Rules and effects of a command.
pub(crate) struct Handler<'a> {
    rules: Rules<'a>,
    effects: Box<dyn Fn(&State) -> EventsResult + 'a>,
}

impl<'a> Handler<'a> {
    /// Adds a step that gets the events so far, and the state before them. It runs from the level `since` on,
    /// unless the command is rejected already.
    pub(super) fn add_step(
        self,
        since: Level,
        step: impl Fn(&State, Vec<Event>) -> EventsResult + 'a,
    ) -> Self {
        let Handler { rules, effects } = self;
        rules.with_effects(move |state| {
            let events = effects(state)?;
            if state.level() >= since { step(state, events) } else { Ok(events) }
        })
    }

    /// Adds a step that can reject the command.
    pub(super) fn add_check(
        self,
        since: Level,
        check: impl Fn(&State) -> Result<(), Rejection> + 'a,
    ) -> Self {
        self.add_step(since, move |state, events| check(state).map(|()| events))
    }

    /// Adds a step that appends events.
    pub(super) fn add_events(self, since: Level, derive: impl Fn(&State) -> Vec<Event> + 'a) -> Self {
        self.add_step(since, move |state, events| Ok(events.into_iter().chain(derive(state)).collect()))
    }

    /// Adds a step that takes all effects from an outdated command.
    pub(super) fn ignore_if(self, since: Level, is_outdated: impl Fn(&State) -> bool + 'a) -> Self {
        self.add_step(since, move |state, events| {
            Ok(if events.is_empty() || is_outdated(state) { Vec::new() } else { events })
        })
    }

    /// Checks that a caller may propose the command.
    pub(crate) fn check(&self, user: User) -> Result<(), Refusal> {
        if !user.rights.is_admin() {
            (self.rules.check)(user)?;
        }
        (self.rules.guard)(user)
    }

    pub(crate) fn derive_events(&self, state: &State) -> EventsResult {
        Ok(replay::derived_events::lower_events(state, (self.effects)(state)?))
    }

    /// Returns whether the command may be proposed in a state, and would change it.
    pub(super) fn would_change(&self, state: &State) -> bool {
        self.rules.level <= state.level() && self.derive_events(state).is_ok_and(|events| !events.is_empty())
    }
}

impl Command {
    /// Returns the level that a controller must support to read this command.
    #[must_use]
    pub fn level(&self) -> Level {
        self.find_handler().rules.level
    }

    /// Returns whether the command may be proposed in a cluster of level `cluster`. A command that raises the
    /// level is allowed at a lower level.
    #[must_use]
    pub fn is_allowed_at(&self, cluster: Level) -> bool {
        self.level() <= cluster || matches!(self, Command::RaiseLevel { .. })
    }

    /// Returns the audit entry of a command that is about to be proposed in this state, without its caller.
    #[must_use]
    pub fn describe(&self, state: &State) -> AuditEntry {
        (self.find_handler().rules.audit)(state)
    }

    /// Removes keys, tokens, passwords, and the contents of secrets and configs, so that the command can be
    /// printed.
    pub fn remove_secrets(&mut self) {
        let redact = self.find_handler().rules.redact;
        redact(self);
    }
}
