//! Deploys one commit of a Git source to its stack. An attempt has these steps:
//!
//! 1. Download the commit, load its Compose files, and build its images.
//! 2. Stop if the *fingerprint* (a digest of the resulting spec) equals the fingerprint of the running
//!    commit.
//! 3. Pin the images to digests, and make the plan. Stop if the plan needs an approval that it lacks.
//! 4. Apply the stack, with the permissions of the source's author.
//!
//! Only the last step changes the stack, so any leader can repeat an attempt. A *preview* is the stack of a
//! branch.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use prost::Message;

use super::{
    AttemptError, SourceWork,
    builds::Builder,
    checkout::check_out,
    find_rights,
    git::Git,
    parser::load_project,
    project::{Checkout, ProjectRequest, change_spec},
    propose,
    shares::Share,
    shorten_text,
};
use crate::{
    access::delegation::{Delegation, Preview, create_client},
    core::Core,
};
use wharf_client::{
    Client, ErrorKind,
    apply::Stack,
    decryption::Keys,
    images::{self, CurrentImages, Image, PreferredRegistry, Reason, ShortNames},
    plan::PlannedStack,
    step_images::{Refresh, pin_step_images},
};
use wharf_leader::sources::{plan_skip, separate_networks};
use wharf_model::{
    Commit, Deployment, DeploymentMessage, DeploymentState, PullPolicy, RestartOrigin, ServiceName, Source,
    SourceStack, keywords::Keyword,
};
use wharf_proto::{
    plans::{describe_unshown_losses, has_changes},
    remarks::NoteKind,
    restart_policies::keep_restart_policies,
    v1::{self, PlanStackResponse},
};
use wharf_replicated::{
    access::find_image_store,
    command::{Command, DeploymentStep, Preparation, SourceChange},
    diff::Disclosure,
    state::State,
};

/// Shortest and longest time between two attempts.
const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(5 * 60);
/// Largest number of lines that describe a plan, and their largest length in characters.
const MAX_CHANGES: usize = 30;
const MAX_CHANGE_LENGTH: usize = 300;
/// Message of a deployment that waits, because it would only repeat the one that is on trial.
const REPEATS_TRIAL: &str = "the same commit is still being deployed, and gives the same stack";
/// Beginning of the message of a deployment that was refused, because it would only repeat a failed one.
const REPEATS_FAILURE: &str = "nothing was deployed, because the commit has failed before";

/// One attempt to prepare a deployment.
struct Attempt<'a> {
    core: &'a Arc<Core>,
    source: &'a Arc<Source>,
    /// Name of the stack.
    name: &'a str,
    stack: &'a SourceStack,
    deployment: &'a Deployment,
}

/// Repeats attempts with a growing delay, until the deployment with this number is no longer being prepared.
pub(super) async fn prepare(core: Arc<Core>, name: Arc<str>, number: u64) {
    let began = Instant::now();
    loop {
        let Some(source) = core.published.state().find_source_of(&name).cloned() else { return };
        let Some(stack) = source.stacks.get(&name) else { return };
        let Some(deployment) = stack.find_preparation().filter(|found| found.number == number) else {
            return;
        };
        let attempt = Attempt { core: &core, source: &source, name: &name, stack, deployment };
        let stop = core.published.state().explain_stop(&name);
        if let Some(reason) = stop {
            attempt.wait_for_start(reason).await;
            continue;
        }
        let mut commit = deployment.commit.clone();
        let Err(error) = attempt.deploy(&mut commit).await else { return };
        let (message, details) = error.to_parts();
        let is_known =
            DeploymentMessage { summary: &message, details: &details } == DeploymentMessage::of(deployment);
        let details = Some(details);
        // Record the error. `Delay` keeps the deployment in preparation, and `Refuse` ends it, which also
        // ends this loop. The same transient error is recorded only once.
        let is_repetition = matches!(error, AttemptError::Repetition(_));
        let step = if error.is_transient() {
            (!is_known).then_some(DeploymentStep::Delay { commit, message, details, is_repetition })
        } else {
            Some(DeploymentStep::Refuse { commit, message, details, is_repetition })
        };
        if let Some(step) = step
            && let Err(error) = attempt.take_step(step).await
        {
            tracing::debug!(stack = &*name, %error, "cannot record the trouble of a deployment; trying again");
        }
        // The delay is a quarter of the time for which the attempts have failed.
        tokio::time::sleep((began.elapsed() / 4).clamp(MIN_DELAY, MAX_DELAY)).await;
    }
}

impl Attempt<'_> {
    /// Proposes the next step of the deployment.
    async fn take_step(&self, step: DeploymentStep) -> Result<(), AttemptError> {
        let change = SourceChange::Advance {
            stack: self.name.to_owned(),
            number: self.deployment.number,
            step: Box::new(step),
        };
        propose(self.core, self.source, change, /* audited */ None).await.map_err(AttemptError::transient)
    }

    /// Waits until no service of the stack is stopped. Meanwhile the deployment shows `reason`.
    async fn wait_for_start(&self, reason: String) {
        let show = |message: String| async move {
            let commit = self.deployment.commit.clone();
            let step =
                DeploymentStep::Delay { commit, message, details: Some(String::new()), is_repetition: false };
            if let Err(error) = self.take_step(step).await {
                tracing::debug!(stack = self.name, %error, "cannot record whether a deployment waits for a start");
            }
        };
        show(format!("it follows the start: {reason}")).await;
        while self.core.published.state().explain_stop(self.name).is_some() {
            tokio::time::sleep(MIN_DELAY).await;
        }
        show(String::new()).await;
    }

    /// Returns the context for API calls in the name of the source's author: the text for the audit log, and
    /// the confinement of a preview.
    fn create_delegation(&self, commit: &Commit) -> Delegation {
        let source = self.source.name.clone();
        let delegation = Delegation::new(format!("source {source}: {}", commit.describe()));
        let preview = self.is_preview().then(|| Preview { source, stack: self.name.to_owned() });
        Delegation { preview, ..delegation }
    }

    /// The main stack has the name of its source. All other stacks are previews.
    fn is_preview(&self) -> bool {
        *self.source.name != *self.name
    }

    /// Takes the deployment to its next state. Adds to `commit` what the download tells about it.
    async fn deploy(&self, commit: &mut Commit) -> Result<(), AttemptError> {
        let Attempt { core, source, name, deployment, .. } = *self;
        // Step 1. A download needs a permit of the user's share of the leader's capacity, and a global
        // permit.
        let share = core
            .extension::<SourceWork>()
            .shares
            .find(source, &find_rights(&core.published.state(), source, name)?);
        let git = Git::new(core, source, name)?;
        let permit = (share.files.acquire().await, core.extension::<SourceWork>().downloads.acquire().await);
        let checkout = Arc::new(Checkout::new(check_out(&git, commit).await?, name));
        drop(permit);
        let client = create_client(core, &source.author, self.create_delegation(commit));
        let (mut stack, mut prepared) = self.load(&client, &share, &checkout, commit).await?;
        // This deletes the checkout.
        drop(git);
        // Step 2.
        if self.stack.is_unchanged_by(deployment, &prepared.fingerprint)
            && !changes_default_rollback(&core.published.state(), &stack.spec)
            && !changes_image_pin(&core.published.state(), &stack.spec)
        {
            let step = plan_skip(&core.published.state(), name, prepared, core.proposer.now());
            return self.take_step(step).await;
        }
        check_repetition(self.name, self.stack, deployment, &prepared.fingerprint)?;
        // Step 3.
        let image_warnings = self.pin_images(&client, &mut stack.spec).await?;
        let intent = v1::PlanIntent {
            takes_rolled_back_builds: deployment.is_requested,
            commit: Some(deployment.commit.id.clone()),
            ..stack.intent
        };
        // An approval is for the values too. The plan is stored encrypted.
        let planned = client.plan_stack(&stack.spec, &intent, /* show_values */ true).await;
        let PlannedStack { spec, mut plan } = planned.map_err(|error| self.classify_failed_plan(error))?;
        if plan.has_unshown_loss && !deployment.accepts_loss {
            return Err(AttemptError::invalid(
                format!(
                    "the commit has a loss that its files do not show; to accept it: wharf source deploy {name} --accept-loss"
                ),
                describe_unshown_losses(&plan),
            ));
        }
        plan.notes.extend(image_warnings);
        prepared.changes = limit_lines(describe_plan(&plan).iter().chain(&prepared.changes));
        let warnings = plan.notes.iter().filter(|note| note.is_warning).map(describe_note);
        prepared.warnings = limit_lines(Vec::from_iter(warnings).iter());
        if source.spec.needs_approval && has_changes(&plan) && !self.is_approved(&plan)? {
            let plan = core
                .vault
                .encrypt_plan(&core.published.state(), name, &plan)
                .map_err(wharf_client::Error::from)?;
            return self.take_step(DeploymentStep::Wait { prepared, plan }).await;
        }
        // Step 4. The command that applies the stack is wrapped in a step of the deployment, so that both are
        // committed in one Raft entry.
        let stack_name = name.to_owned();
        let number = deployment.number;
        let enclose = move |command: Command| -> Command {
            let step =
                Box::new(DeploymentStep::Apply { prepared: prepared.clone(), command: Box::new(command) });
            SourceChange::Advance { stack: stack_name.clone(), number, step }.into()
        };
        let delegation = Delegation { enclose: Some(Box::new(enclose)), ..self.create_delegation(commit) };
        Ok(create_client(core, &source.author, delegation)
            .apply_stack_with(spec, plan.version, deployment.accepts_loss)
            .await?)
    }

    /// Classifies the error of a plan. The refusal of a preview is transient while a commit of the main stack
    /// is being prepared, because that commit may give the preview its host names.
    fn classify_failed_plan(&self, error: wharf_client::Error) -> AttemptError {
        let main = if self.is_preview() { self.source.stacks.get(&self.source.name) } else { None };
        match main.and_then(|main| main.find_preparation()) {
            Some(_) if matches!(error.kind, ErrorKind::Denied) => AttemptError::Transient(error.message),
            _ => error.into(),
        }
    }

    /// Returns the stack of a checkout with its secrets and its built images, and what the state keeps about
    /// it.
    async fn load(
        &self,
        client: &Client,
        share: &Share,
        checkout: &Arc<Checkout>,
        commit: &Commit,
    ) -> Result<(Stack, Preparation), AttemptError> {
        let state = self.core.published.state();
        let vault = &self.core.vault;
        let variables =
            vault.read_source_variables(&state, self.source).map_err(wharf_client::Error::from)?;
        let vault_key = vault.key_for_stored_data(&state).map_err(wharf_client::Error::from)?;
        let request = ProjectRequest {
            files: checkout.directory().to_owned(),
            source: self.source.name.to_string(),
            spec: self.source.spec.clone(),
            stack: self.name.to_owned(),
            commit: commit.id.clone(),
            variables,
        };
        let permit = share.files.acquire().await;
        let mut stack = load_project(request).await?;
        drop(permit);
        // A preview has its own decryption keys and its own networks.
        let (keys, mut warnings) = if self.is_preview() {
            (
                Keys::of_previews(&self.source.name),
                change_spec(&mut stack, |spec| separate_networks(&state, spec))?,
            )
        } else {
            (Keys::of_stack(self.name), Vec::new())
        };
        warnings.extend(client.decrypt_stack(&mut stack, &keys).await?);
        warnings.extend(stack.warnings.iter().map(|warning| checkout.shorten_paths(&warning.to_string())));
        warnings.extend(super::builds::list_ignored_settings(&stack.project));
        let earlier = self.list_earlier_builds(&state);
        let logs = &self.core.extension::<SourceWork>().build_logs;
        let log_name = super::build_logs::LogName::new(self.name, self.deployment);
        let log = &|bytes: &[u8]| logs.append(&log_name, bytes);
        let builder = Builder {
            client,
            state: &state,
            share,
            checkout,
            keys: &keys,
            vault_key: &vault_key,
            earlier,
            log,
        };
        let builds = builder.build_images(&mut stack).await?;
        let mut compared_spec = stack.spec.clone();
        // A new default of the restart policy must not make an unchanged stack look changed.
        keep_restart_policies(&self.core.published.state(), &stack.spec, &stack.intent)
            .amend(&mut compared_spec);
        // The text of the Compose files is not part of the fingerprint. Otherwise, a commit that only changes
        // a comment would be applied, and undo manual changes of the stack.
        if let Some(project) = &mut compared_spec.project {
            project.listing = None;
            project.chunks = BTreeMap::new();
            // Stored fingerprints lack these names, which only matter for services that exist.
            project
                .inactive_services
                .retain(|name| state.service_named(&ServiceName::new(self.name, name)).is_some());
        }
        // Stored fingerprints lack this label. A new `container_name` still counts, as an alias in networks.
        for (name, service) in &mut compared_spec.services {
            // A commit that names the stored policy changes only its origin, if the service has one.
            let present = state.service_named(&ServiceName::new(self.name, name));
            if service.restart_origin != RestartOrigin::Default.keyword()
                || present.is_some_and(|present| present.spec.restart_origin == RestartOrigin::Unknown)
            {
                service.restart_origin.clear();
            }
            service.labels.remove(wharf_model::CONTAINER_NAME_LABEL);
            // They lack these hints too, which change nothing by themselves.
            service.rolls_back_by_default = false;
            service.built = false;
            service.pinned = false;
            service.base_image.clear();
        }
        let fingerprint = vault_key.digest("source/stack", &compared_spec.encode_to_vec());
        let changes = limit_lines(warnings.iter());
        Ok((
            stack,
            Preparation { commit: commit.clone(), fingerprint, builds, changes, warnings: Vec::new() },
        ))
    }

    /// Returns the images that need no new build, by the digests of their inputs:
    ///
    /// * Images of earlier deployments, if a template or a listed release still uses them. The registry keeps
    ///   only those. A deployment that a user has requested reuses none of them.
    /// * Images that this deployment has already built, because its plan may have been approved with them.
    fn list_earlier_builds(&self, state: &State) -> BTreeMap<String, String> {
        let templates = state.services_of(self.name).flat_map(|service| service.templates.values());
        let mut in_use: BTreeSet<&String> =
            templates.map(|template| &template.spec.container.image).collect();
        // A second build of the same inputs might get another digest, and not be known as rolled back.
        if let Some(stack) = state.stack(self.name) {
            in_use.extend(stack.list_earlier_specs().map(|spec| &spec.template.container.image));
        }
        let earlier =
            self.stack.deployments.iter().chain(&self.stack.running).flat_map(|earlier| &earlier.builds);
        let usable = earlier.filter(|(_, image)| in_use.contains(image) && !self.deployment.is_requested);
        usable.chain(&self.deployment.builds).map(|(key, image)| (key.clone(), image.clone())).collect()
    }

    /// Gives the images their registries and digests. An image whose name has not changed keeps its current
    /// digest, unless a user has requested this deployment. Returns warnings for the plan.
    async fn pin_images(
        &self,
        client: &Client,
        spec: &mut v1::StackSpec,
    ) -> Result<Vec<v1::PlannedNote>, AttemptError> {
        let state = self.core.published.state();
        let current = CurrentImages::fetch(client, self.name).await?;
        let default_registry = state.default_registry();
        let mut problems = Vec::new();
        // A name without a registry is looked up in the cluster's own registry first, and otherwise gets the
        // default registry. It is a problem if this moves the image of a service to another registry.
        let short_names = ShortNames::find(spec);
        if let Some(host) = find_image_store(&state) {
            let preferred = PreferredRegistry { host, default_registry, built: BTreeSet::new() };
            problems = preferred.apply(images::list_images(spec), &current, client).await;
        }
        images::qualify_images(images::list_images(spec), default_registry);
        let registries: Vec<v1::Registry> =
            state.registries().map(|registry| crate::access::views::convert_registry(registry)).collect();
        problems.extend(short_names.list_moves(spec, &current, &registries));
        let mut unpinned = Vec::new();
        for image in images::list_unpinned(spec) {
            let Image { service, container } = image;
            let kept =
                if self.deployment.is_requested { None } else { current.find(service, &container.image) };
            if let Some(kept) = kept {
                container.image.clone_from(kept);
            } else if container.pull_policy != PullPolicy::Never.keyword() {
                unpinned.push(Image { service, container });
            }
        }
        problems.extend(images::pin_images(unpinned, &current, client).await);
        let refresh = if self.deployment.is_requested { Refresh::Pinned } else { Refresh::Nothing };
        let of_steps = Box::pin(pin_step_images(client, spec, default_registry, refresh, client)).await?;
        let (unconfirmed, problems): (Vec<_>, Vec<_>) =
            problems.into_iter().partition(|problem| problem.cause.reason == Reason::Unconfirmed);
        let warnings = unconfirmed.into_iter().map(|problem| {
            let service = ServiceName::new(self.name, &problem.service);
            v1::PlannedNote::warning(NoteKind::Image, service, problem.cause.to_string())
        });
        // A problem is harmless if the service can keep its current image. Other problems are transient,
        // because a CI pipeline may still be building the image.
        match problems.into_iter().find(|problem| !problem.keeps_current) {
            Some(problem) => {
                Err(AttemptError::Transient(format!("service {}: {}", problem.service, problem.cause)))
            }
            None => Ok(warnings.chain(of_steps).collect()),
        }
    }

    /// Returns whether somebody has approved a plan with the same changes. The numbers and the placement of
    /// the affected tasks are ignored.
    fn is_approved(&self, plan: &PlanStackResponse) -> Result<bool, AttemptError> {
        let Some(approved) = &self.deployment.plan else { return Ok(false) };
        let approved = self.core.vault.decrypt_plan(&self.core.published.state(), self.name, approved);
        let mut approved = approved.map_err(wharf_client::Error::from)?;
        // A plan that was stored at feature level 8 has only the texts of the differences.
        approved.disclose(Disclosure::All);
        Ok(approved.objects == plan.objects
            && list_approved_changes(&approved) == list_approved_changes(plan))
    }
}

/// Returns what an approval of a plan's services is for. The names of builds are left out, because a plan has
/// them only if the registry answers in time.
fn list_approved_changes(plan: &PlanStackResponse) -> Vec<v1::PlannedChange> {
    let mut changes = plan.changes.clone();
    for change in &mut changes {
        change.tasks = 0;
        change.differences.clear();
        for setting in &mut change.settings {
            setting.builds = None;
        }
    }
    changes
}

/// Returns a line for each change and note of a plan. A line names the changed settings, but not their
/// values: `update shop/web: image, environment`.
fn describe_plan(plan: &PlanStackResponse) -> Vec<String> {
    let services = plan.changes.iter().filter(|change| change.action != "unchanged").map(|change| {
        let mut settings =
            Vec::from_iter(change.settings.iter().map(|difference| difference.setting.as_str()));
        settings.dedup();
        match change.action.as_str() {
            "update" | "scale" => format!("{} {}: {}", change.action, change.service, settings.join(", ")),
            action => format!("{action} {}", change.service),
        }
    });
    let objects =
        plan.objects.iter().map(|object| format!("{} {} {}", object.action, object.kind, object.name));
    services.chain(objects).chain(plan.notes.iter().map(describe_note)).collect()
}

fn describe_note(note: &v1::PlannedNote) -> String {
    format!("{} on {}: {}", if note.is_warning { "warning" } else { "note" }, note.service, note.text)
}

/// Shortens texts for the state: it keeps the beginning of the first line of the first `MAX_CHANGES` texts.
fn limit_lines<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<String> {
    let lines = texts.filter_map(|text| text.lines().next()).take(MAX_CHANGES);
    lines.map(|line| shorten_text(line, MAX_CHANGE_LENGTH)).collect()
}

/// Returns whether a commit adds or removes the digest of a running image. Its fingerprint hides that.
fn changes_image_pin(state: &State, spec: &wharf_proto::v1::StackSpec) -> bool {
    state.services_of(&spec.name).any(|service| {
        let wanted = spec.services.get(&*service.name.service);
        wanted.is_some_and(|wanted| wanted.pinned != service.spec.rollback_hints.is_pinned)
    })
}

/// Returns whether a commit adds or removes a `failure_action` that equals the default, which its fingerprint
/// does not show. A stack only has these hints once a commit has made a release.
fn changes_default_rollback(state: &State, spec: &wharf_proto::v1::StackSpec) -> bool {
    let has_hints = state
        .stack(&spec.name)
        .is_some_and(|stack| stack.releases.iter().any(|release| release.commit.is_some()));
    state.services_of(&spec.name).any(|service| {
        let is_default = service.spec.rollback_hints.is_default;
        let wanted = spec.services.get(&*service.name.service);
        (has_hints || is_default) && wanted.is_some_and(|wanted| wanted.rolls_back_by_default != is_default)
    })
}

/// Fails if `deployment` would only repeat the last one that was applied, and that one is not known to work.
/// Each change of the source's settings begins a deployment, also if it does not concern the stack.
fn check_repetition(
    name: &str,
    stack: &SourceStack,
    deployment: &Deployment,
    fingerprint: &str,
) -> Result<(), AttemptError> {
    let mut earlier = stack.deployments.iter();
    let last = earlier.rfind(|last| last.applied.is_some() || last.state == DeploymentState::Deploying);
    let repeated = last.filter(|last| {
        !deployment.is_requested && last.commit.id == deployment.commit.id && last.fingerprint == fingerprint
    });
    let Some(repeated) = repeated else { return Ok(()) };
    let error = match repeated.state {
        DeploymentState::Deploying => AttemptError::Transient(REPEATS_TRIAL.to_owned()),
        DeploymentState::RolledBack | DeploymentState::Failed => AttemptError::invalid(
            format!("{REPEATS_FAILURE}; to try it again: wharf source deploy {name}"),
            DeploymentMessage::of(repeated),
        ),
        _ => return Ok(()),
    };
    Err(AttemptError::Repetition(Box::new(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_approval_does_not_depend_on_the_names_of_builds() {
        let list = |setting: &str, builds| {
            let settings = vec![v1::Difference { setting: setting.to_owned(), builds, ..Default::default() }];
            let changes = vec![v1::PlannedChange { settings, ..Default::default() }];
            list_approved_changes(&PlanStackResponse { changes, ..Default::default() })
        };
        let builds = v1::BuildChange { before: "17.2".to_owned(), after: "17.4".to_owned() };
        assert_eq!(list("image", Some(builds)), list("image", None));
        assert_ne!(list("image", None), list("command", None));
    }

    #[test]
    fn a_failed_commit_is_repeated_only_on_request_or_with_another_result() {
        let check = |state: DeploymentState, is_requested: bool, fingerprint: &str| {
            let applied = Some(wharf_model::ids::Timestamp(1));
            let last = Deployment { state, applied, fingerprint: "a".to_owned(), ..Deployment::default() };
            let next = Arc::new(Deployment { is_requested, ..Deployment::default() });
            let stack =
                SourceStack { deployments: vec![Arc::new(last), next.clone()], ..SourceStack::default() };
            check_repetition("shop", &stack, &next, fingerprint)
        };
        for (state, waits) in [(DeploymentState::Deploying, true), (DeploymentState::RolledBack, false)] {
            let error = check(state, false, "a").unwrap_err();
            assert!(matches!(error, AttemptError::Repetition(_)) && error.is_transient() == waits, "{error}");
        }
        assert!(check(DeploymentState::RolledBack, true, "a").is_ok());
        assert!(check(DeploymentState::RolledBack, false, "b").is_ok());
        assert!(check(DeploymentState::Deployed, false, "a").is_ok());
    }

    #[test]
    fn a_refused_repetition_stands_for_the_deployment_that_has_failed() {
        let applied = Some(wharf_model::ids::Timestamp(1));
        let last = Deployment { state: DeploymentState::RolledBack, applied, ..Deployment::default() };
        let stack = SourceStack { deployments: vec![Arc::new(last.clone())], ..SourceStack::default() };
        let next = Deployment { number: 1, state: DeploymentState::Failed, ..Deployment::default() };
        assert_eq!(wharf_diagnosis::find_repeated_deployment(&stack, &next), None);
        let message = check_repetition("shop", &stack, &next, "").unwrap_err().to_string();
        let refused = Deployment { message, ..next };
        // The message does not decide.
        for is_repetition in [false, true] {
            let typed = Deployment { details: Some(String::new()), is_repetition, ..refused.clone() };
            let repeated = wharf_diagnosis::find_repeated_deployment(&stack, &typed);
            assert_eq!(repeated, is_repetition.then_some(&last));
        }
    }
}
