//! Commands about Git sources: their settings, and the commits that their stacks should run.
//!
//! A source is a Git repository from which the cluster deploys a main stack, which has the source's name, and
//! optionally a *preview* stack for each branch. The leader polls the repository. For each stack with a new
//! commit, `record_poll` begins a deployment, whose further steps are in `deployments`. If a branch
//! disappears, its preview is removed and becomes a *former preview*, whose volumes `clean_up` deletes later.
//!
//! Each handler edits a `Draft` of the source, and stores the whole source in one event.

mod deployments;

use super::{
    rules::{EventsResult, Handler, Rules},
    services::stacks,
    volumes,
};
use crate::{
    access::{Action, Refusal, User},
    command::{Command, DeploymentStep, PollResult, SourceChange},
    event::Event,
    level::Level,
    model::{
        AuditEntry, Commit, Deployment, DeploymentState, FormerPreview, Revision, Source, SourceError,
        SourceStack,
    },
    state::{
        Cleanup, Rejection, State, find_cleanup, list_unrecorded_previews, redaction::redact_blob,
        sources::redact_source,
    },
};
use std::{collections::BTreeMap, sync::Arc};

/// Largest number of sources. The leader polls all of them.
const MAX_SOURCES: usize = 500;
/// Largest number of sources of one non-admin user.
const MAX_OWN_SOURCES: usize = 50;
/// Largest number of former previews that a source records. The data of further ones stays.
const MAX_FORMER_PREVIEWS: usize = 500;
/// Largest number of keys of SSH servers for one source.
const MAX_HOST_KEYS: usize = 64;
/// Number of a stack's deployments that users see.
const KEPT_DEPLOYMENTS: usize = 20;

/// Changed copy of a source.
struct Draft<'a> {
    state: &'a State,
    source: Source,
    /// Events about the deployments whose states have changed.
    deployment_events: Vec<Event>,
}

impl<'a> Draft<'a> {
    fn new(state: &'a State, source: &Source) -> Self {
        Draft { state, source: source.clone(), deployment_events: Vec::new() }
    }

    /// Increases the version of the source, and returns it. It also serves as the unique number of a
    /// deployment.
    fn take_number(&mut self) -> u64 {
        self.source.version = self.state.next_id().max(self.source.version + 1);
        self.source.version
    }

    fn edit_stack(&mut self, name: &str) -> &mut SourceStack {
        Arc::make_mut(self.source.stacks.entry(name.into()).or_default())
    }

    /// Replaces the deployment with this number, or adds one.
    fn store(&mut self, name: &str, number: u64, mut deployment: Deployment) -> Arc<Deployment> {
        let now = self.state.now();
        let deployments = &mut self.edit_stack(name).deployments;
        let position = deployments.iter().position(|stored| stored.number == number);
        let has_new_state = position.is_none_or(|position| deployments[position].state != deployment.state);
        if has_new_state {
            deployment.since = now;
        }
        if deployment.state == DeploymentState::Deploying || deployment.state.is_final() {
            deployment.plan = None;
        }
        let deployment = Arc::new(deployment);
        match position {
            Some(position) => deployments[position] = deployment.clone(),
            None => deployments.push(deployment.clone()),
        }
        if deployments.len() > KEPT_DEPLOYMENTS {
            // Commits for other parts of a large repository must not displace the commits that have changed
            // the stack.
            let older = &deployments[..KEPT_DEPLOYMENTS / 2];
            let dropped = older.iter().position(|old| old.applied.is_none() && old.state.is_final());
            let dropped = dropped.or_else(|| older.iter().position(|old| old.state.is_final()));
            deployments.remove(dropped.unwrap_or(0));
        }
        if has_new_state {
            let source = self.source.name.clone();
            let deployment = deployment.clone();
            self.deployment_events.push(Event::DeploymentChanged { source, stack: name.into(), deployment });
        }
        deployment
    }

    /// Ends the deployments of a stack that are in one of these states.
    fn supersede(&mut self, name: &str, states: &[DeploymentState]) {
        for old in self.edit_stack(name).deployments.clone().iter().filter(|old| states.contains(&old.state))
        {
            self.store(
                name,
                old.number,
                Deployment { state: DeploymentState::Superseded, ..(**old).clone() },
            );
        }
    }

    /// Begins the deployment of a commit, in place of the deployments that have not changed the stack yet.
    fn begin(&mut self, name: &str, revision: &Revision, is_requested: bool) {
        let stored = &self.edit_stack(name).deployments;
        let commit = stored
            .iter()
            .rfind(|stored| stored.commit.id == revision.commit)
            .map(|stored| stored.commit.clone());
        let commit = commit.unwrap_or_else(|| Commit { id: revision.commit.clone(), ..Commit::default() });
        self.supersede(name, &[DeploymentState::Preparing, DeploymentState::Waiting]);
        let number = self.take_number();
        let reference = revision.reference.clone();
        let created = self.state.now();
        self.store(
            name,
            number,
            Deployment { number, reference, commit, is_requested, created, ..Deployment::default() },
        );
        self.edit_stack(name).wanted = Some(revision.clone());
        self.source.former_previews.remove(name);
    }

    /// Begins the time for which the data of a preview outlasts its stack.
    fn record_former_preview(&mut self, stack: Arc<str>) {
        let former = &mut self.source.former_previews;
        if former.len() >= MAX_FORMER_PREVIEWS {
            former.retain(|_, former| matches!(former, FormerPreview::Kept(_)));
        }
        if self.state.level() >= Level::SEVENTH && former.len() < MAX_FORMER_PREVIEWS {
            former.insert(stack, FormerPreview::Kept(self.state.now()));
        }
    }

    fn finish(self) -> Vec<Event> {
        std::iter::once(Event::SourceRecorded { source: Arc::new(self.source) })
            .chain(self.deployment_events)
            .collect()
    }
}

fn find_source<'a>(state: &'a State, name: &str) -> Result<&'a Arc<Source>, Rejection> {
    state.source(name).ok_or_else(|| Rejection::missing("source", name))
}

/// Returns the rules and the effects of a change.
pub(crate) fn change(change: &SourceChange) -> Handler<'_> {
    match change {
        SourceChange::Set { source } => set(source),
        SourceChange::Remove { name } => remove(name),
        SourceChange::RecordLook { name, version, look: poll } => record_poll(name, *version, poll),
        SourceChange::TrustHosts { name, keys } => trust_hosts(name, keys),
        SourceChange::Request { stack } => deployments::request(stack),
        SourceChange::Approve { stack, number } => deployments::approve(stack, *number),
        SourceChange::Advance { stack, number, step } => deployments::advance(stack, *number, step),
        SourceChange::CleanUp { name, stack } => clean_up(name, stack),
    }
}

/// Creates a source or changes its settings. `wanted` has these settings, and the version that the source
/// must have.
fn set(wanted: &Source) -> Handler<'_> {
    let name = &*wanted.name;
    let check = move |user: User| {
        user.rights.check(Action::Deploy, name)?;
        check_share(user.state, wanted)
    };
    let is_plain = wanted.ca_pem.is_empty() && wanted.keep_preview_data.is_none();
    let level = if is_plain { Level::SIXTH } else { Level::SEVENTH };
    let audit = move |state: &State| {
        let action = if state.source(name).is_some() { "source.set" } else { "source.add" };
        AuditEntry::new(action, name).in_stack(name).with_detail(&*wanted.spec.url)
    };
    Rules::for_users(level, check, audit).with_secrets(redact_command).with_effects(move |state| {
        let stored = state.source(name);
        if stored.map_or(0, |stored| stored.version) != wanted.version {
            return Err(Rejection::Conflict(match wanted.version {
                0 => format!("there is already a source {name}; to change it: wharf source set {name}"),
                _ => format!("source {name} has changed in the meantime; try again"),
            }));
        }
        if let Some(other) = state.find_source_of(name)
            && stored.is_none()
        {
            return Err(Rejection::Conflict(format!("stack {name} is a preview of source {}", other.name)));
        }
        if stored.is_none() && state.sources().count() >= MAX_SOURCES {
            return Err(Rejection::Precondition(format!(
                "there are already {MAX_SOURCES} sources, the largest number; to remove one: wharf source rm"
            )));
        }
        let stacks = stored.map(|stored| stored.stacks.clone()).unwrap_or_default();
        let created = stored.map_or(state.now(), |stored| stored.created);
        let former_previews = stored.map(|stored| stored.former_previews.clone()).unwrap_or_default();
        let mut draft =
            Draft::new(state, &Source { stacks, created, former_previews, error: None, ..wanted.clone() });
        draft.take_number();
        if let Some(stored) = stored.filter(|stored| stored.keep_preview_data.is_none())
            && wanted.keep_preview_data.is_some()
        {
            list_unrecorded_previews(state, stored)
                .into_iter()
                .for_each(|stack| draft.record_former_preview(stack));
        }
        // The same commit can mean something else now, and the repository may be another repository.
        for stack in stored.into_iter().flat_map(|stored| stored.stacks.keys()) {
            draft.supersede(stack, &[DeploymentState::Preparing, DeploymentState::Waiting]);
            draft.edit_stack(stack).wanted = None;
        }
        Ok(draft.finish())
    })
}

/// Checks the limit of sources for one user. A user at the limit may still change existing sources.
fn check_share(state: &State, wanted: &Source) -> Result<(), Refusal> {
    let own: Vec<_> =
        state.sources().filter(|source| source.author.account == wanted.author.account).collect();
    if own.len() < MAX_OWN_SOURCES || own.iter().any(|source| source.name == wanted.name) {
        return Ok(());
    }
    Err(Refusal(format!(
        "you already have {MAX_OWN_SOURCES} sources, the largest number; to remove one: wharf source rm"
    )))
}

/// Deletes the volumes of a former preview, or forgets the preview.
fn clean_up<'a>(name: &'a str, stack: &'a str) -> Handler<'a> {
    Rules::for_controllers(Level::SEVENTH).with_effects(move |state| {
        let stored = find_source(state, name)?;
        let mut draft = Draft::new(state, stored);
        let mut events = Vec::new();
        match find_cleanup(state, stored, stack, state.now()) {
            None => return Err(Rejection::Conflict(format!("source {name} has changed in the meantime"))),
            Some(Cleanup::Forget) => {
                draft.source.former_previews.remove(stack);
            }
            Some(Cleanup::Expire(names)) => {
                for volume in &names {
                    events.extend(volumes::remove(volume, false).derive_events(state)?);
                }
                draft.source.former_previews.insert(stack.into(), FormerPreview::Expired(state.now()));
            }
        }
        events.extend(draft.finish());
        Ok(events)
    })
}

/// Removes a source. Its stacks stay.
fn remove(name: &str) -> Handler<'_> {
    let check = move |user: User| user.rights.check(Action::Deploy, name);
    let audit = move |_: &State| AuditEntry::new("source.remove", name).in_stack(name);
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        Ok(vec![Event::SourceRemoved { name: find_source(state, name)?.name.clone() }])
    })
}

/// Records a poll of a repository, unless the source has changed meanwhile. So a slow poll cannot bring an
/// old commit back.
fn record_poll<'a>(name: &'a str, version: u64, poll: &'a PollResult) -> Handler<'a> {
    Rules::for_controllers(Level::SIXTH).with_effects(move |state| {
        let stored = find_source(state, name)?;
        if stored.version != version {
            return Err(Rejection::Conflict(format!("source {name} has changed in the meantime")));
        }
        let mut draft = Draft::new(state, stored);
        let (wanted, skipped_branches) = match poll {
            PollResult::Found { stacks, skipped_branches } => (stacks, skipped_branches),
            PollResult::Failed(message) => {
                let since = stored.error.as_ref().map_or(state.now(), |error| error.since);
                draft.source.error = Some(SourceError { message: message.clone(), since });
                return Ok(draft.finish());
            }
        };
        draft.take_number();
        draft.source.error = None;
        draft.source.skipped_branches.clone_from(skipped_branches);
        for (stack, revision) in wanted {
            let is_known = stored
                .stacks
                .get(stack.as_str())
                .is_some_and(|stored| stored.wanted.as_ref() == Some(revision));
            if !is_known && (stack == name || state.is_free_for_preview(stored, stack)) {
                draft.begin(stack, revision, false);
            }
        }
        let mut events = remove_obsolete_previews(&mut draft, stored, wanted)?;
        events.extend(draft.finish());
        Ok(events)
    })
}

/// Removes the previews that are not in `wanted` from the draft, and returns the events that remove their
/// stacks.
fn remove_obsolete_previews(
    draft: &mut Draft<'_>,
    source: &Source,
    wanted: &BTreeMap<String, Revision>,
) -> EventsResult {
    let state = draft.state;
    let mut events = Vec::new();
    // Each removal sees the earlier ones, because the stacks may share objects.
    let mut after = state.clone();
    for (stack, preview) in &source.stacks {
        if *stack == source.name || wanted.contains_key(&**stack) {
            continue;
        }
        draft.supersede(
            stack,
            &[DeploymentState::Preparing, DeploymentState::Waiting, DeploymentState::Deploying],
        );
        draft.source.stacks.remove(stack);
        // A stack of this name that somebody else has created stays.
        if state.stack(stack).is_some_and(|found| Some(found.created) == preview.stack_created) {
            let removal = stacks::remove(stack).derive_events(&after)?;
            removal.iter().for_each(|event| crate::state::apply(&mut after, event));
            events.extend(removal);
        }
        if after.stack(stack).is_none() {
            draft.record_former_preview(stack.clone());
        }
    }
    Ok(events)
}

/// Stores the keys of SSH servers that the source has met for the first time.
fn trust_hosts<'a>(name: &'a str, keys: &'a [String]) -> Handler<'a> {
    Rules::for_controllers(Level::SIXTH).with_effects(move |state| {
        let stored = find_source(state, name)?;
        let is_new = |key: &&String| {
            stored.host_keys.iter().all(|other| other.split(' ').next() != key.split(' ').next())
        };
        let mut draft = Draft::new(state, stored);
        draft.source.host_keys.extend(keys.iter().filter(is_new).cloned());
        if draft.source.host_keys.len() > MAX_HOST_KEYS {
            return Err(Rejection::Precondition(format!(
                "source {name} has met more than {MAX_HOST_KEYS} SSH servers"
            )));
        }
        Ok(draft.finish())
    })
}

fn redact_command(command: &mut Command) {
    match command {
        Command::Source { change: SourceChange::Set { source } } => redact_source(source),
        Command::Source { change: SourceChange::Advance { step, .. } } => match &mut **step {
            DeploymentStep::Wait { plan, .. } => redact_blob(plan),
            DeploymentStep::Apply { command, .. } => command.remove_secrets(),
            _ => {}
        },
        _ => {}
    }
}
