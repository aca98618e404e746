//! Turns a request into the spec of a stack. A client sends either the whole spec, or only the services that
//! change. Planning and applying take the same steps, so that a plan is true.
//!
//! A whole spec can include a *project*: the local files that its relative bind mounts use. The request only
//! lists these files, whose contents the cluster stores in chunks.

use tonic::Status;

use super::kept_settings::{keep_allowed_sources, keep_container_settings};
use super::unmentioned::{find_omission, keep_inactive_services};
use crate::{
    access::{Requester, refuse},
    features::{
        projects::{StagedProject, check_stack_files},
        volume_jobs::Delivery,
    },
};
use wharf_leader::{image_updates::keep_followed_images, releases::keep_base_images};
use wharf_model::{RUN_STACK, ServiceName, StackSpec};
use wharf_proto::{missing_error, remarks::NoteKind, v1};
use wharf_replicated::{
    access::{SocketUpdate, record_backup_authors, share_declared_networks},
    command::Command,
    state::State,
};

/// What applying a stack needs.
pub struct StackApplication {
    /// Spec for `Command::ApplyStack`.
    pub spec: StackSpec,
    /// Sign that the request is not all that the stack was made of.
    pub omission: Option<v1::PlannedOmission>,
    project: StagedProject,
}

/// Prepares a request to apply a stack.
///
/// # Errors
/// If the request is invalid, or the stack would start without the existing data of one of its mounts.
pub fn prepare_application(
    requester: &Requester<'_>,
    state: &State,
    request: v1::ApplyStackRequest,
) -> Result<StackApplication, Status> {
    let v1::ApplyStackRequest { mut spec, changes, expected_version, .. } = request;
    let inactive_services = list_inactive_services(spec.as_ref());
    let project = StagedProject::take(requester, state, spec.as_mut())?;
    project.check_uploads()?;
    let RequestedStack { spec, .. } = SpecRequest { spec, changes, expected_version, inactive_services }
        .build(requester, state, &project)?;
    // A stack that was created before the name was reserved can still be changed.
    if spec.name == RUN_STACK && state.stack(RUN_STACK).is_none() {
        return Err(Status::invalid_argument(format!(
            "name: {RUN_STACK:?} is reserved for the tasks of `wharf run`: choose another name (-p NAME)"
        )));
    }
    let omission = find_omission(state, &spec, &project.last_apply);
    Ok(StackApplication { spec, omission, project })
}

impl StackApplication {
    /// Returns the digests of the chunks that the client has to upload first.
    #[must_use]
    pub fn list_missing_chunks(&self) -> Vec<String> {
        self.project.list_missing()
    }

    /// Checks the stack as if the upload were complete, so that a rejected stack causes no upload.
    ///
    /// # Errors
    /// If the upload or the stack would be refused.
    pub fn check_before_upload(
        &self,
        requester: &Requester<'_>,
        state: &State,
        command: &Command,
    ) -> Result<(), Status> {
        requester.check(&self.project.simulate_upload(requester, state)?, command)
    }

    /// Returns the files that the nodes have to check for conflicts before the stack is applied.
    pub(crate) fn take_deliveries(&mut self) -> Vec<Delivery> {
        self.project.take_deliveries()
    }

    /// Returns the commands that store the listings of the project's files. They precede the stack.
    pub fn take_store_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.project).into_store_commands()
    }

    /// Checks the sizes of the mounted files. `state` must have their listings.
    ///
    /// # Errors
    /// If the files of a container are too large.
    pub fn check_files(&self, requester: &Requester<'_>, state: &State) -> Result<(), Status> {
        check_stack_files(requester, state, &self.spec)
    }
}

/// Returns the services that a requested spec lacks only because their profiles are not active.
pub(super) fn list_inactive_services(spec: Option<&v1::StackSpec>) -> Vec<String> {
    let project = spec.and_then(|spec| spec.project.as_ref());
    project.map(|project| project.inactive_services.clone()).unwrap_or_default()
}

/// Part of a request that describes the stack. It has either a `spec` or `changes`.
#[derive(Clone)]
pub(super) struct SpecRequest {
    pub(super) spec: Option<v1::StackSpec>,
    pub(super) changes: Option<v1::StackSpec>,
    /// Version of the stack for which the `changes` were made, if the client names one.
    pub(super) expected_version: Option<u64>,
    /// Services that `spec` lacks only because their profiles are not active.
    pub(super) inactive_services: Vec<String>,
}

/// Result of [`SpecRequest::build`].
pub(super) struct RequestedStack {
    pub(super) spec: StackSpec,
    /// Notes about the services that keep the image of an automatic update.
    pub(super) followed_images: Vec<(ServiceName, String)>,
    /// Notes about the services of inactive profiles, and about the networks of other stacks.
    pub(super) notes: Vec<v1::PlannedNote>,
}

impl SpecRequest {
    /// Returns the validated spec in the form that the state stores.
    pub(super) fn build(
        mut self,
        requester: &Requester<'_>,
        state: &State,
        project: &StagedProject,
    ) -> Result<RequestedStack, Status> {
        let has_full_spec = self.spec.is_some();
        let skips_point = self.spec.iter().chain(&self.changes).any(|spec| spec.skips_point);
        let inactive_services = std::mem::take(&mut self.inactive_services);
        let hides_pins = self.spec.as_ref().is_some_and(|spec| !spec.tells_pins);
        let mut spec = convert_request(requester, state, self)?;
        spec.is_update = !has_full_spec;
        spec.hides_pins = hides_pins;
        if has_full_spec {
            let stopped =
                state.list_stopped_services(&spec.name).map(|service| service.name.service.to_string());
            spec.started = stopped.filter(|name| spec.services.contains_key(name)).collect();
        }
        let mut notes = keep_inactive_services(state, &mut spec, &inactive_services);
        for (network, owner) in share_declared_networks(state, requester.rights, &mut spec) {
            let text = format!(
                "stack {owner} declares network {network}, so both stacks share it with the settings of {owner}; \
                 if you want that, declare it here with external: true"
            );
            notes.push(v1::PlannedNote::warning(NoteKind::Network, &spec.name, text));
        }
        // The state has image names with their registry, so `spec` needs the same form for the next step.
        state.qualify_images(&mut spec);
        state.name_anonymous_volumes(&mut spec);
        // A whole Compose file may still name an image that an automatic update has replaced, and must not
        // undo that update. `changes` are based on the stored spec, so an image in them is the user's choice.
        let followed_images = if has_full_spec { keep_followed_images(state, &mut spec) } else { Vec::new() };
        keep_base_images(state, &mut spec);
        state.keep_step_images(&mut spec);
        state.keep_restart_origins(&mut spec);
        record_backup_authors(state, requester.rights, &mut spec);
        requester.vault.encode_stack_contents(state, &mut spec)?;
        project.set_version(&mut spec);
        if skips_point {
            spec.skip_point();
        }
        spec.lower_to(state.level());
        Ok(RequestedStack { spec, followed_images, notes })
    }
}

fn convert_request(
    requester: &Requester<'_>,
    state: &State,
    request: SpecRequest,
) -> Result<StackSpec, Status> {
    let SpecRequest { spec, changes, expected_version, .. } = request;
    // Authorize first, because later errors could reveal what the stack contains.
    if let Some(named) = spec.as_ref().or(changes.as_ref()) {
        requester.rights.check_creation(&named.name).map_err(refuse)?;
    }
    let update = if spec.is_some() { SocketUpdate::Whole } else { SocketUpdate::Partial };
    let mut requested: StackSpec = match (spec, changes) {
        (Some(spec), None) => spec.try_into()?,
        (None, Some(changes)) => complete_changes(state, changes.try_into()?, expected_version)?,
        (None, None) => return Err(Status::invalid_argument("spec: is missing")),
        (Some(_), Some(_)) => {
            return Err(Status::invalid_argument("changes: cannot be combined with a spec"));
        }
    };
    // Whether routes need the ingress network depends on the drivers, so this precedes `prepare_spec`.
    state.replace_bridge_networks(&mut requested);
    for (name, service) in &mut requested.services {
        // Drop the settings that the cluster's feature level does not support.
        service.lower_to(state.level());
        let name = ServiceName::new(&requested.name, name);
        // This records the author, and the rights that the service has through a mounted Docker socket.
        requester.prepare_spec(state, Some(&name), service, &requested.networks, update)?;
    }
    Ok(requested)
}

/// Returns the stack's current specification with the changed services.
fn complete_changes(
    state: &State,
    changes: StackSpec,
    expected_version: Option<u64>,
) -> Result<StackSpec, Status> {
    let name = &changes.name;
    let stack = state.stack(name).ok_or_else(|| missing_error("stack", name))?;
    // If the stack has changed since the client read it, applying this specification would undo those
    // changes.
    if expected_version.is_some_and(|version| version != stack.version) {
        return Err(Status::aborted(format!("stack {name} has changed since the plan was made: plan again")));
    }
    let mut services = state.list_declared_specs(name);
    for (service, mut changed) in changes.services {
        let known = services.get_mut(&service);
        let known = known.ok_or_else(|| missing_error("service", format!("{name}/{service}")))?;
        // A client may drop this hint of the spec that it has read.
        if changed.template.container.image == known.template.container.image {
            changed.rollback_hints.is_pinned = known.rollback_hints.is_pinned;
        }
        keep_allowed_sources(&mut changed, known);
        keep_container_settings(&mut changed, known);
        *known = changed;
    }
    Ok(state.complete_spec(stack, services))
}
