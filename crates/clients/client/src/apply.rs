//! Deploys a stack: loads its Compose files, decrypts its secrets, pins its images to digests, plans and
//! applies it, and waits for the rollout.
//!
//! [`Client::deploy`] takes all steps after loading. Programs that show the plan first, or that prepare
//! images in another way, call the steps themselves.

use crate::{
    Client, Error, ErrorKind, Result,
    images::{self, CurrentImages, ImageProblem},
    plan::{PlannedStack, list_outside_services},
    project::{Loader, StoredProject},
    request_id,
    rollout::{self, Progress, RolloutError, Scope},
    step_images::{Refresh, pin_step_images},
};
use std::{collections::BTreeMap, path::Path, time::Duration};
use wharf_compose::{Diagnostic, Diagnostics, LoadInput, Loaded, OrphanSettings, Project, convert};
use wharf_proto::v1::{ApplyStackRequest, PlanIntent, PlanStackResponse, StackSpec, WriteResponse};

/// Name that the text of [`Stack::parse`] has in diagnostics.
const FILE_NAME: &str = "compose.yaml";
/// Largest number of times that missing files are uploaded for one change. One upload may not suffice,
/// because a concurrent change of the stack can delete files that the cluster had a moment ago.
const MAX_UPLOADS: usize = 3;

/// Reason why a stack does not run.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The Compose files have errors, each with its place. Nothing was changed.
    #[error("{0}")]
    InvalidFile(Diagnostics),
    /// Nodes cannot pull the images of these services. Nothing was changed.
    #[error("{}", describe_problems(.0))]
    MissingImages(Vec<ImageProblem>),
    /// The stack is invalid, or a call has failed. [`ErrorKind::Conflict`] means that the stack has changed
    /// since the plan.
    #[error(transparent)]
    Call(#[from] Error),
    /// The stack was applied, but its tasks do not run.
    #[error(transparent)]
    Rollout(Box<RolloutError>),
}

fn describe_problems(problems: &[ImageProblem]) -> String {
    let lines = problems.iter().map(|problem| format!("service {}: {}", problem.service, problem.cause));
    lines.collect::<Vec<_>>().join("\n")
}

/// Stack of Compose files.
pub struct Stack {
    /// Its spec, for requests.
    pub spec: StackSpec,
    /// Parsed content of the Compose files.
    pub project: Project,
    /// Wishes of the files beyond the spec, for [`Client::plan_stack`]. Callers add the user's choices.
    pub intent: PlanIntent,
    /// Settings from variables for the services that the files no longer have, for `wharf compose`.
    pub orphans: OrphanSettings,
    /// Warnings about the files.
    pub warnings: Vec<Diagnostic>,
}

impl Stack {
    /// Loads Compose files from this machine, with the files to which they refer.
    ///
    /// # Errors
    /// If a file is missing or invalid.
    pub fn load(input: &LoadInput) -> Result<Self, ApplyError> {
        Loader::local().load_stack(input)
    }

    /// Loads the stack `name` from the text of a Compose file. It reads no files and no environment. Relative
    /// paths begin at `/`.
    ///
    /// # Errors
    /// If the text is invalid, or needs another file.
    pub fn parse(name: &str, text: &str, variables: BTreeMap<String, String>) -> Result<Self, ApplyError> {
        let mut project = StoredProject::at(Path::new("/"));
        project.write_file(FILE_NAME, text.as_bytes()).map_err(Error::from)?;
        project.loader().load_stack(&LoadInput { environment: variables, ..project.input(name) })
    }

    /// Converts a loaded project. `read_file` reads the files of its secrets and configs.
    ///
    /// # Errors
    /// If the cluster would reject the stack, or a file cannot be read.
    pub(crate) fn convert(loaded: Loaded, read_file: convert::ReadFile<'_>) -> Result<Self> {
        let Loaded { project, has_swarm_keys, orphans, mut warnings, .. } = loaded;
        warnings.extend(convert::find_unknown_placeholders(&project));
        crate::decryption::reject_ciphertext(&project)?;
        let invalid = |message| Error::new(ErrorKind::Invalid, message);
        let mut spec = convert::to_stack_spec(&project).map_err(|error| invalid(format!("{error:#}")))?;
        convert::add_file_contents(&project, &mut spec, read_file)
            .map_err(|error| Error::failed(format!("{error:#}")))?;
        let outside_services = list_outside_services(&spec, &project);
        let spec = StackSpec::from(&spec);
        // The controller validates the spec with this conversion, so an invalid spec fails before it is sent.
        wharf_model::StackSpec::try_from(spec.clone())
            .map_err(|error| invalid(format!("{error}; nothing was changed")))?;
        let without_policy =
            project.services.values().filter(|service| service.deploy.restart_policy.is_none());
        let completing_services = without_policy.map(|service| service.name.clone()).collect();
        let intent =
            PlanIntent { completing_services, has_swarm_keys, outside_services, ..PlanIntent::default() };
        Ok(Stack { spec, project, intent, orphans, warnings })
    }
}

/// Step of [`Client::deploy`].
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// The image of a service could not be pinned. The deployment continues.
    Unpinned(&'a ImageProblem),
    /// The cluster has made the plan, which is applied next.
    Planned(&'a PlanStackResponse),
    /// The stack is applied, and a service has a new status.
    Rollout(Progress<'a>),
}

impl Client {
    /// Pins the images of a stack, creates or updates it, and waits up to `timeout` until its tasks run.
    ///
    /// # Errors
    /// If an image is missing, the cluster rejects the stack, or its tasks do not run.
    ///
    /// # Examples
    #[doc = example!("deploy")]
    pub async fn deploy(
        &self,
        mut stack: Stack,
        timeout: Duration,
        mut report: impl FnMut(Step<'_>) + Send,
    ) -> Result<(), ApplyError> {
        self.check_stack_level(&stack.spec).await?;
        let keys = crate::decryption::Keys::of_stack(&stack.spec.name);
        self.decrypt_stack(&mut stack, &keys).await?;
        let (errors, warnings): (Vec<_>, Vec<_>) =
            self.pin_stack(&mut stack.spec).await?.into_iter().partition(|problem| problem.is_error);
        if !errors.is_empty() {
            return Err(ApplyError::MissingImages(errors));
        }
        for problem in &warnings {
            report(Step::Unpinned(problem));
        }
        let PlannedStack { spec, plan } =
            self.plan_stack(&stack.spec, &stack.intent, /* show_values */ false).await?;
        report(Step::Planned(&plan));
        let scope = Scope::for_stack(&spec);
        // The wait below needs the earlier state, to tell the effects of this change from older ones.
        let before = rollout::record_state(self, &[&spec.name]).await?;
        self.apply_stack(spec, plan.version).await?;
        let mut report = |progress: Progress<'_>| report(Step::Rollout(progress));
        rollout::wait_until_running(self, &scope, &before, timeout, &mut report).await
    }

    /// Adds the cluster's default registry and the digests to the images of a stack, as
    /// [`images::pin_images`] does. Returns the services whose images could not be pinned.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn pin_stack(&self, spec: &mut StackSpec) -> Result<Vec<ImageProblem>> {
        let (current, registries) = CurrentImages::fetch_with_registries(self, &spec.name).await?;
        let short_names = images::ShortNames::find(spec);
        images::qualify_images(images::list_images(spec), images::find_default_registry(&registries));
        // A name without a registry must not silently lead to another registry than the service uses now.
        let registry_changes = short_names.list_moves(spec, &current, &registries);
        if !registry_changes.is_empty() {
            return Ok(registry_changes);
        }
        let problems = images::pin_images(images::list_unpinned(spec), &current, self).await;
        // A step whose tag cannot be resolved keeps its digest. Without one, its task reports a missing
        // image.
        let default_registry = images::find_default_registry(&registries);
        pin_step_images(self, spec, default_registry, Refresh::Pinned, self).await?;
        Ok(problems)
    }

    /// Creates or updates a stack, if it still has the version of its plan. Uploads the files of its project
    /// that the cluster lacks.
    ///
    /// # Errors
    /// As [`Client::call`]. The kind is [`ErrorKind::Conflict`] if the stack has another version.
    pub async fn apply_stack(&self, spec: StackSpec, planned_version: u64) -> Result<()> {
        self.apply_stack_with(spec, planned_version, /* accepts_loss */ false).await
    }

    /// Works as [`Client::apply_stack`]. With `accepts_loss`, it also applies a plan with a loss that the
    /// files do not show (`has_unshown_loss`).
    ///
    /// # Errors
    /// As [`Client::apply_stack`].
    pub async fn apply_stack_with(
        &self,
        spec: StackSpec,
        planned_version: u64,
        accepts_loss: bool,
    ) -> Result<()> {
        let request = ApplyStackRequest {
            request_id: request_id(),
            expected_version: Some(planned_version),
            accepts_loss,
            ..ApplyStackRequest::default()
        };
        self.send_stack(spec, request).await.map(drop)
    }

    /// Works as [`Client::apply_stack`], with the id and the options of `request`.
    ///
    /// # Errors
    /// As [`Client::apply_stack`].
    pub async fn send_stack(&self, mut spec: StackSpec, request: ApplyStackRequest) -> Result<WriteResponse> {
        let chunks =
            spec.project.as_mut().map(|project| std::mem::take(&mut project.chunks)).unwrap_or_default();
        // The spec is sent without the contents of its files. The cluster either applies it, or responds with
        // the digests of the chunks that it lacks. Those chunks are uploaded before the next attempt. Such a
        // response does not use up the id.
        for _ in 0..=MAX_UPLOADS {
            let request = ApplyStackRequest { spec: Some(spec.clone()), ..request.clone() };
            let response =
                self.write(request, |mut api, request| async move { api.apply_stack(request).await }).await?;
            if response.missing_chunks.is_empty() {
                return Ok(response);
            }
            self.upload_chunks(&spec.name, &chunks, &response.missing_chunks).await?;
        }
        Err(Error::new(
            ErrorKind::Conflict,
            format!("others keep changing the files of stack {}: apply it again", spec.name),
        ))
    }
}
