//! Commands about notifications.
//!
//! A *target* is a channel to which the leader sends messages about problems and deployments. Its queue of
//! waiting messages, and what it has already been told, are replicated, so that a new leader continues the
//! delivery. A *silence* suppresses the messages about some problems until a time.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{EventsResult, Handler, Rules};
use crate::{
    access::{Action, Refusal, User},
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, notify::redact_target},
};
use imbl::OrdMap;
use std::sync::Arc;
use wharf_model::{
    AuditEntry, ChangeSubject, MAX_SENT_MESSAGES, MAX_WAITING_MESSAGES, Message, NotifyChange, NotifyTarget,
    Principal, SentMessage, Silence, TargetSpec, TargetUpdate, level::Level,
};

/// Largest number of targets of all admins together.
const MAX_ADMIN_TARGETS: usize = 50;
/// Largest number of targets of one user.
const MAX_OWN_TARGETS: usize = 10;
/// Largest number of targets of all users together.
const MAX_USER_TARGETS: usize = 200;
/// Largest number of silences of one stack, or of the cluster itself.
const MAX_OWN_SILENCES: usize = 50;
/// Number of silences in total from which stacks get no more.
const MAX_STACK_SILENCES: usize = 1000;

pub(crate) fn change(change: &NotifyChange) -> Handler<'_> {
    match change {
        NotifyChange::Store { spec, replace } => store(spec, *replace),
        NotifyChange::Remove { name, owner } => remove(name, owner),
        NotifyChange::Update { name, revision, update } => Rules::for_controllers(Level::SIXTH)
            .with_effects(move |state| record_update(state, name, *revision, update)),
        NotifyChange::Attempt { name, result } => {
            Rules::for_controllers(Level::SIXTH).with_effects(move |state| match result {
                Ok(number) => record_attempt(state, name, Some(*number), /* failure */ None),
                Err(failure) => record_attempt(state, name, /* done */ None, Some(failure.as_str())),
            })
        }
        NotifyChange::PartialDelivery { name, number, reason } => Rules::for_controllers(Level::SEVENTH)
            .with_effects(move |state| record_attempt(state, name, Some(*number), Some(reason.as_str()))),
        NotifyChange::Silence(silence) => set_silence(silence),
    }
}

/// Checks a non-admin caller of a command about a target. Only admins may change the targets of admins.
fn check_owner(user: User, owner: &Principal) -> Result<(), Refusal> {
    user.rights.check_anywhere(if *owner == Principal::Admin { Action::Manage } else { Action::Deploy })
}

/// Adds a target, or replaces its settings. A user must be allowed to read the stacks about which it reports.
fn store(spec: &Arc<TargetSpec>, replace: bool) -> Handler<'_> {
    let check = move |user: User| {
        check_owner(user, &spec.owner)?;
        let is_readable = |wanted| user.rights.list_patterns(Action::Read).any(|own| own.overlaps(wanted));
        match spec.stacks.iter().find(|wanted| !is_readable(*wanted)) {
            Some(wanted) => user.rights.check(Action::Read, &wanted.to_string()),
            None => Ok(()),
        }
    };
    let audit = move |_: &State| AuditEntry::new("target.store", &*spec.name).with_detail(&*spec.service);
    let redact = |command: &mut Command| {
        if let Command::Notify { change: NotifyChange::Store { spec, .. } } = command {
            redact_target(spec);
        }
    };
    // Controllers below feature level 7 do not know the field `added_by`.
    let level = if spec.added_by.is_empty() { Level::SIXTH } else { Level::SEVENTH };
    Rules::for_users(level, check, audit).with_secrets(redact).with_effects(move |state| {
        let name = &spec.name;
        let stored = state.target(name);
        match stored {
            None => check_target_limits(state, spec)?,
            Some(stored) if spec.owner != Principal::Admin && stored.spec.owner != spec.owner => {
                return Err(Rejection::Conflict(format!(
                    "somebody else has a target {name}; choose another name"
                )));
            }
            Some(_) if !replace => {
                return Err(Rejection::Conflict(format!(
                    "target {name} exists already; to change it, use --replace"
                )));
            }
            Some(_) => {}
        }
        // A replaced target keeps its queue, unless it becomes a heartbeat: a target that is only called at
        // an interval, and gets no messages.
        let mut target = match stored {
            Some(stored) if !spec.is_heartbeat() => NotifyTarget::clone(stored),
            _ => NotifyTarget::default(),
        };
        if !spec.reports_deployments {
            target.deployed = OrdMap::new();
        } else if !target.spec.reports_deployments || target.spec.stacks != spec.stacks {
            // `deployed` has the time up to which the deployments of each stack count as reported. It starts
            // at the present, so that earlier deployments cause no messages.
            target.deployed = state
                .stacks()
                .map(|stack| (ChangeSubject::Stack(stack.name.clone()), stack.updated))
                .collect();
        }
        let spec = spec.clone();
        let revision = choose_revision(state);
        Ok(record(NotifyTarget { spec, revision, failure: String::new(), failing_since: None, ..target }))
    })
}

fn check_target_limits(state: &State, spec: &TargetSpec) -> Result<(), Rejection> {
    let own = state.targets().filter(|target| target.spec.owner == spec.owner).count();
    let of_users = state.targets().filter(|target| target.spec.owner != Principal::Admin).count();
    let (holders, limit) = match spec.owner {
        Principal::Admin if own >= MAX_ADMIN_TARGETS => ("admins", MAX_ADMIN_TARGETS),
        Principal::Account(_) if own >= MAX_OWN_TARGETS => ("you", MAX_OWN_TARGETS),
        Principal::Account(_) if of_users >= MAX_USER_TARGETS => ("users", MAX_USER_TARGETS),
        _ => return Ok(()),
    };
    Err(RejectionKind::TooManyTargets.advise(state.level(), [&["notify", "rm", "NAME"]], |[command]| {
        format!("{holders} already have {limit} targets, the largest number; to remove one: {command}")
    }))
}

fn remove<'a>(name: &'a str, owner: &'a Principal) -> Handler<'a> {
    let audit = move |_: &State| AuditEntry::new("target.remove", name);
    Rules::for_users(Level::SIXTH, move |user: User| check_owner(user, owner), audit).with_effects(
        move |state| {
            let stored =
                state.target(name).filter(|stored| *owner == Principal::Admin || stored.spec.owner == *owner);
            let stored = stored.ok_or_else(|| Rejection::missing("target", name))?;
            Ok(vec![Event::TargetRemoved { name: stored.spec.name.clone() }])
        },
    )
}

/// Records what the leader has newly reported to a target, and queues the message about it. A full queue
/// drops its oldest message. `revision` is the target's revision when the leader decided; the command is
/// rejected if it has changed since.
fn record_update(state: &State, name: &str, revision: u64, update: &TargetUpdate) -> EventsResult {
    let mut target = copy_target(state, name)?;
    if target.revision != revision {
        return Err(Rejection::Conflict(format!("target {name} has changed in the meantime")));
    }
    target.revision = choose_revision(state);
    change_entries(&mut target.reported, &update.reported);
    change_entries(&mut target.deployed, &update.deployed);
    if let Some(message) = &update.message {
        target.waiting.push_back(Arc::new(Message { number: target.revision, ..message.clone() }));
    }
    if target.waiting.len() > MAX_WAITING_MESSAGES {
        target.waiting.pop_front();
        target.dropped += 1;
    }
    Ok(record(target))
}

/// Applies changes to a map. `None` removes an entry.
fn change_entries<K: Ord + Clone, T: Clone>(entries: &mut OrdMap<K, T>, changes: &[(K, Option<T>)]) {
    for (key, value) in changes {
        match value {
            Some(value) => entries.insert(key.clone(), value.clone()),
            None => entries.remove(key),
        };
    }
}

/// Records an attempt to deliver the oldest waiting message. `done` is the number of the message if it needs
/// no retry, and `failure` is the error, if any. A partial delivery has both.
fn record_attempt(state: &State, name: &str, done: Option<u64>, failure: Option<&str>) -> EventsResult {
    let mut target = copy_target(state, name)?;
    if let Some(oldest) = target.waiting.front().filter(|oldest| Some(oldest.number) == done).cloned() {
        target.waiting.pop_front();
        // `dropped` counts the messages that were dropped since the target last accepted one.
        target.dropped = 0;
        let sent = SentMessage {
            number: oldest.number,
            at: state.now(),
            kind: oldest.kind,
            title: oldest.title.clone(),
        };
        target.sent.push_back(Arc::new(sent));
        if target.sent.len() > MAX_SENT_MESSAGES {
            target.sent.pop_front();
        }
    }
    failure.unwrap_or_default().clone_into(&mut target.failure);
    if failure.is_some() {
        target.failing_since.get_or_insert(state.now());
    } else {
        target.failing_since = None;
    }
    Ok(record(target))
}

fn copy_target(state: &State, name: &str) -> Result<NotifyTarget, Rejection> {
    state
        .target(name)
        .map(|stored| NotifyTarget::clone(stored))
        .ok_or_else(|| Rejection::missing("target", name))
}

/// Returns an unused number for a target's revision, which also numbers its next message. It is never 0,
/// which stands for no message.
fn choose_revision(state: &State) -> u64 {
    state.next_id().max(1)
}

fn record(target: NotifyTarget) -> Vec<Event> {
    vec![Event::TargetRecorded { target: Arc::new(target) }]
}

/// Sets or replaces a silence. A silence that ends in the past removes the existing one.
fn set_silence(silence: &Silence) -> Handler<'_> {
    let check = move |user: User| match silence.stack.as_str() {
        "" => user.rights.check_anywhere(Action::Manage).map_err(|reason| {
            Refusal::new(format!("{reason}; to silence the problems of one stack, use --stack"))
        }),
        stack => user.rights.check(Action::Restart, stack),
    };
    let audit = move |state: &State| {
        let action = if silence.until > state.now() { "silence.set" } else { "silence.remove" };
        AuditEntry::new(action, &*silence.problem).in_stack(&silence.stack).with_detail(&*silence.node)
    };
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let is_same = |stored: &Arc<Silence>| {
            stored.problem == silence.problem && stored.stack == silence.stack && stored.node == silence.node
        };
        let active = state.silences().filter(|stored| stored.until > state.now()).cloned();
        let (replaced, mut silences): (Vec<_>, Vec<_>) = active.partition(is_same);
        if silence.until > state.now() {
            let own = silences.iter().filter(|stored| stored.stack == silence.stack).count();
            if own >= MAX_OWN_SILENCES || (!silence.stack.is_empty() && silences.len() >= MAX_STACK_SILENCES)
            {
                return Err(Rejection::Precondition(
                    "there are too many silences; to list them: wharf notify silences".to_owned(),
                ));
            }
            silences.push(Arc::new(silence.clone()));
        } else if replaced.is_empty() {
            return Err(Rejection::not_found(
                "there is no such silence; to list them: wharf notify silences",
            ));
        }
        Ok(vec![Event::SilencesSet { silences }])
    })
}
