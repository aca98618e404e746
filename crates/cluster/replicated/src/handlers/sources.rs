//! Commands about Git sources: their settings, and the commits that their stacks should run.
//!
//! A source is a Git repository from which the cluster deploys a main stack, which has the source's name, and
//! optionally a *preview* stack for each branch. The leader polls the repository. For each stack with a new
//! commit, `record_poll` begins a deployment, whose further steps are in `deployments`. If a branch
//! disappears, its preview is removed and becomes a *former preview*, whose volumes `clean_up` deletes later.
//!
//! Each handler edits a `Draft` of the source, and stores the whole source in one event.

pub(crate) mod deployments;

use super::{
    rules::{EventsResult, Handler, Rules},
    services::stacks,
    volumes,
};
use crate::{
    access::{Action, Refusal, User},
    command::{Command, DeploymentStep, PollResult, SourceChange},
    event::Event,
    state::{
        Cleanup, Rejection, RejectionKind, State, complete_advice, find_cleanup, list_unrecorded_previews,
        redaction::redact_blob, sources::redact_source,
    },
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AuditEntry, Commit, Deployment, DeploymentState, FormerPreview, Revision, Source, SourceError,
    SourceStack, level::Level,
};

/// Largest number of sources. The leader polls all of them.
const MAX_SOURCES: usize = 500;
/// Largest number of sources of one non-admin user.
const MAX_OWN_SOURCES: usize = 50;
/// Largest number of former previews that a source records. The volumes of unrecorded previews are not
/// deleted.
const MAX_FORMER_PREVIEWS: usize = 500;
/// Largest number of keys of SSH servers for one source.
const MAX_HOST_KEYS: usize = 64;
/// Number of a stack's deployments that users see.
const KEPT_DEPLOYMENTS: usize = 20;

/// Copy of a source that a handler edits. `finish` turns it into events.
pub(crate) struct Draft<'a> {
    pub(crate) state: &'a State,
    source: Source,
    /// Events about the deployments whose states have changed.
    deployment_events: Vec<Event>,
}

impl<'a> Draft<'a> {
    fn new(state: &'a State, source: &Source) -> Self {
        Draft { state, source: source.clone(), deployment_events: Vec::new() }
    }

    /// Increases the version of the source, and returns it. The version also serves as the unique number of a
    /// deployment. `next_id` makes it unique in the cluster, and the `+ 1` among the calls of one command.
    fn take_number(&mut self) -> u64 {
        self.source.version = self.state.next_id().max(self.source.version + 1);
        self.source.version
    }

    pub(crate) fn edit_stack(&mut self, name: &str) -> &mut SourceStack {
        Arc::make_mut(self.source.stacks.entry(name.into()).or_default())
    }

    /// Replaces the deployment `number` of the stack `name`, or appends `deployment` if there is none with
    /// that number. Returns the deployment as it was stored. A change of its state is announced by an event.
    fn store(&mut self, name: &str, number: u64, mut deployment: Deployment) -> Arc<Deployment> {
        let now = self.state.now();
        let deployments = &mut self.edit_stack(name).deployments;
        let position = deployments.iter().position(|stored| stored.number == number);
        let has_new_state = position.is_none_or(|position| deployments[position].state != deployment.state);
        if has_new_state {
            deployment.since = now;
        }
        // The plan is only kept for the approval, which precedes these states.
        if deployment.state == DeploymentState::Deploying || deployment.state.is_final() {
            deployment.plan = None;
        }
        let deployment = Arc::new(deployment);
        match position {
            Some(position) => deployments[position] = deployment.clone(),
            None => deployments.push(deployment.clone()),
        }
        if deployments.len() > KEPT_DEPLOYMENTS {
            let dropped = choose_deployment_to_drop(deployments);
            deployments.remove(dropped);
        }
        if has_new_state {
            let source = self.source.name.clone();
            let deployment = deployment.clone();
            self.deployment_events.push(Event::DeploymentChanged { source, stack: name.into(), deployment });
        }
        deployment
    }

    /// Marks the deployments of the stack `name` as superseded if they are in one of `states`.
    fn supersede(&mut self, name: &str, states: &[DeploymentState]) {
        let deployments = self.edit_stack(name).deployments.clone();
        for old in deployments.iter().filter(|old| states.contains(&old.state)) {
            let superseded = Deployment { state: DeploymentState::Superseded, ..(**old).clone() };
            self.store(name, old.number, superseded);
        }
    }

    /// Begins the deployment of a commit. It supersedes the deployments that have not changed the stack yet.
    fn begin(&mut self, name: &str, revision: &Revision, trigger: Trigger) {
        // A revision has only the commit's id. An earlier deployment of the commit may know its author and
        // subject.
        let history = &self.edit_stack(name).deployments;
        let commit = match history.iter().rfind(|earlier| earlier.commit.id == revision.commit) {
            Some(earlier) => earlier.commit.clone(),
            None => Commit { id: revision.commit.clone(), ..Commit::default() },
        };
        self.supersede(name, &[DeploymentState::Preparing, DeploymentState::Waiting]);
        let number = self.take_number();
        let reference = revision.reference.clone();
        let created = self.state.now();
        let (is_requested, accepts_loss) = match trigger {
            Trigger::Poll => (false, false),
            Trigger::Request { accepts_loss } => (true, accepts_loss),
        };
        self.store(
            name,
            number,
            Deployment {
                number,
                reference,
                commit,
                is_requested,
                accepts_loss,
                created,
                ..Deployment::default()
            },
        );
        self.edit_stack(name).wanted = Some(revision.clone());
        // If a branch has returned, its preview uses the old volumes again, so they must not be deleted.
        self.source.former_previews.remove(name);
    }

    /// Records that the stack of a preview is gone. This starts the retention time of its volumes.
    fn record_former_preview(&mut self, stack: Arc<str>) {
        let former = &mut self.source.former_previews;
        // To free entries, forget the previews whose volumes are already deleted.
        if former.len() >= MAX_FORMER_PREVIEWS {
            former.retain(|_, former| matches!(former, FormerPreview::Kept(_)));
        }
        if former.len() < MAX_FORMER_PREVIEWS {
            former.insert(stack, FormerPreview::Kept(self.state.now()));
        }
    }

    fn finish(self) -> Vec<Event> {
        std::iter::once(Event::SourceRecorded { source: Arc::new(self.source) })
            .chain(self.deployment_events)
            .collect()
    }
}

/// Returns the position of the deployment to drop from a history that is too long. Only the older half is
/// searched, in this order of preference:
///
/// 1. an ended deployment that was never applied. Commits for other parts of a large repository are of this
///    kind, and must not push the commits that have changed the stack out of the history.
/// 2. any ended deployment
/// 3. the oldest deployment
fn choose_deployment_to_drop(deployments: &[Arc<Deployment>]) -> usize {
    let older_half = &deployments[..KEPT_DEPLOYMENTS / 2];
    older_half
        .iter()
        .position(|old| old.applied.is_none() && old.state.is_final())
        .or_else(|| older_half.iter().position(|old| old.state.is_final()))
        .unwrap_or(0)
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
        SourceChange::Request { stack, accepts_loss } => deployments::request(stack, *accepts_loss),
        SourceChange::Approve { stack, number } => deployments::approve(stack, *number),
        SourceChange::Advance { stack, number, step } => deployments::advance(stack, *number, step),
        SourceChange::CleanUp { name, stack } => clean_up(name, stack),
    }
}

/// Creates a source or replaces its settings with the settings of `wanted`. This is a compare-and-swap:
/// `wanted.version` must be the version of the stored source, or 0 for a new source.
fn set(wanted: &Source) -> Handler<'_> {
    let name = &*wanted.name;
    let check = move |user: User| {
        user.rights.check(Action::Deploy, name)?;
        check_limit_per_user(user.state, wanted)
    };
    let uses_level_7_fields = !wanted.ca_pem.is_empty() || wanted.keep_preview_data.is_some();
    let level = if uses_level_7_fields { Level::SEVENTH } else { Level::SIXTH };
    let audit = move |state: &State| {
        let action = if state.source(name).is_some() { "source.set" } else { "source.add" };
        AuditEntry::new(action, name).in_stack(name).with_detail(&*wanted.spec.url)
    };
    Rules::for_users(level, check, audit).with_secrets(redact_command).with_effects(move |state| {
        let stored = state.source(name);
        check_can_set(state, stored, wanted)?;
        // These fields are not settings, so they keep their stored values.
        let stacks = stored.map(|stored| stored.stacks.clone()).unwrap_or_default();
        let created = stored.map_or(state.now(), |stored| stored.created);
        let former_previews = stored.map(|stored| stored.former_previews.clone()).unwrap_or_default();
        let mut draft =
            Draft::new(state, &Source { stacks, created, former_previews, error: None, ..wanted.clone() });
        draft.take_number();
        // When a retention time is first set, it also applies to previews that were removed without a record,
        // and are known only by their volumes.
        if let Some(stored) = stored
            && stored.keep_preview_data.is_none()
            && wanted.keep_preview_data.is_some()
        {
            for stack in list_unrecorded_previews(state, stored) {
                draft.record_former_preview(stack);
            }
        }
        // With the new settings, the same commit may give another stack, and the repository may have changed.
        // So pending deployments end, and clearing `wanted` makes the next poll begin new deployments.
        for stack in stored.into_iter().flat_map(|stored| stored.stacks.keys()) {
            draft.supersede(stack, &[DeploymentState::Preparing, DeploymentState::Waiting]);
            draft.edit_stack(stack).wanted = None;
        }
        Ok(draft.finish())
    })
}

/// Rejects `wanted` if its version is outdated. A new source is also rejected if a preview has its name, or
/// if the cluster has too many sources.
fn check_can_set(state: &State, stored: Option<&Arc<Source>>, wanted: &Source) -> Result<(), Rejection> {
    let name = &*wanted.name;
    if stored.map_or(0, |stored| stored.version) != wanted.version {
        return Err(match wanted.version {
            0 => RejectionKind::ExistingSource.advise_as(
                state.level(),
                [&["source", "set", name]],
                |[command]| {
                    Rejection::Conflict(format!("there is already a source {name}; to change it: {command}"))
                },
            ),
            _ => Rejection::Conflict(format!("source {name} has changed in the meantime; try again")),
        });
    }
    if let Some(other) = state.find_source_of(name)
        && stored.is_none()
    {
        return Err(Rejection::Conflict(format!("stack {name} is a preview of source {}", other.name)));
    }
    if stored.is_none() && state.sources().count() >= MAX_SOURCES {
        let words = complete_advice(state.level(), &["source", "rm", "NAME"]);
        return Err(RejectionKind::TooManySources.advise(state.level(), [words], |[command]| {
            format!("there are already {MAX_SOURCES} sources, the largest number; to remove one: {command}")
        }));
    }
    Ok(())
}

/// Checks the limit of sources for one user. A user at the limit may still change existing sources.
fn check_limit_per_user(state: &State, wanted: &Source) -> Result<(), Refusal> {
    let own: Vec<_> =
        state.sources().filter(|source| source.author.account == wanted.author.account).collect();
    if own.len() < MAX_OWN_SOURCES || own.iter().any(|source| source.name == wanted.name) {
        return Ok(());
    }
    Err(Refusal::new(format!(
        "you already have {MAX_OWN_SOURCES} sources, the largest number; to remove one: wharf source rm NAME"
    )))
}

/// Takes the step that is due for the former preview `stack` of the source `name`: deletes its volumes after
/// the retention time, or only drops its record. `find_cleanup` decides which.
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
                    events.extend(volumes::remove(volume, /* force */ false).derive_events(state)?);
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

/// Records the result of polling a repository: its error, or the commit that each stack should run. `version`
/// is the source's version when the poll began. The poll is rejected if the source has changed since then, so
/// a slow poll cannot bring an old commit back.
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
            let is_already_wanted = stored
                .stacks
                .get(stack.as_str())
                .is_some_and(|known| known.wanted.as_ref() == Some(revision));
            let is_main_stack = stack == name;
            // A preview must not take over a stack that somebody else has created.
            if !is_already_wanted && (is_main_stack || state.is_free_for_preview(stored, stack)) {
                draft.begin(stack, revision, Trigger::Poll);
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
        // Another creation time means that somebody else has created a stack of this name, so that stack
        // stays.
        if state.stack(stack).is_some_and(|found| Some(found.created) == preview.stack_created) {
            let removal = stacks::remove(stack, /* removes_data */ false).derive_events(&after)?;
            for event in &removal {
                crate::state::apply(&mut after, event);
            }
            events.extend(removal);
        }
        if after.stack(stack).is_none() {
            draft.record_former_preview(stack.clone());
        }
    }
    Ok(events)
}

/// Stores the keys of SSH servers that the source has connected to for the first time (trust on first use).
/// The key of a known server is never replaced.
fn trust_hosts<'a>(name: &'a str, keys: &'a [String]) -> Handler<'a> {
    Rules::for_controllers(Level::SIXTH).with_effects(move |state| {
        let stored = find_source(state, name)?;
        // A key is a line of `known_hosts`, whose first word is the host: `example.com ssh-ed25519 AAAA...`.
        let is_for_new_host = |key: &&String| {
            stored.host_keys.iter().all(|other| other.split(' ').next() != key.split(' ').next())
        };
        let mut draft = Draft::new(state, stored);
        draft.source.host_keys.extend(keys.iter().filter(is_for_new_host).cloned());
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

/// Cause of a deployment.
#[derive(Clone, Copy)]
enum Trigger {
    /// A poll has found the commit.
    Poll,
    /// A user has asked for it.
    Request { accepts_loss: bool },
}
