//! Makes the *plan* of a change: what it would do, and what its user should know first.
//!
//! Every plan comes from `create_plan`, so a new note belongs there. A plan enforces nothing, and some
//! changes have none. So a refusal belongs to the checks that `Command::find_impact` selects.
//!
//! ```text
//! wharf apply, plan and update; the console; Git sources     plan_stack ──┐
//! undo; scale; restart; Docker's API; image updates          plan_change ─┴─> create_plan
//! ```
//!
//! * `requests`: turns a request into the spec that is proposed; `kept_settings`: what an edit leaves alone
//! * `change`: the kinds of changes; `convert`: intents from their messages, and previews to plans
//! * `operations`: the short plans of scaling and restarts
//! * `effects`: what a change does to data, and the refusal of a loss that its files do not show
//! * `points`: the restore point of a release, and what a return with the data does
//! * `unmentioned`: services of inactive profiles, files and variables that are left out, and other projects
//!   of one name; `protections`: what a service must not lose with them
//! * `major_versions`: the effect of a new major version of a database
//! * `harms`: what needs consent, although it concerns no data
//! * `notes`: notes that need more than the simulation
//! * `image_reader`: facts about images; `image_versions`: the builds behind a tag that has moved
//!
//! Only an [`ImageReader`] does I/O, so the plans also run without a controller.

mod change;
mod convert;
mod effects;
mod harms;
mod image_reader;
mod image_versions;
pub(crate) mod kept_settings;
mod major_versions;
mod notes;
mod operations;
pub mod points;
mod protections;
mod requests;
mod unmentioned;

pub use change::Change;
pub(crate) use effects::check_container_start;
pub use effects::{check_losses, check_plan, describe_data_effects, needs_consent};
pub use image_reader::ImageReader;
pub(crate) use image_reader::NodeImages;
pub(crate) use major_versions::list_major_upgrades;
pub use operations::plan_operation;
pub use requests::{StackApplication, prepare_application};

use tokio::sync::oneshot;
use tonic::Status;

use crate::{
    access::{Requester, refuse},
    core::propose::WriteError,
    features::projects::{StagedProject, check_stack_files},
    leader::offload::run_preview,
};
use requests::{RequestedStack, SpecRequest, list_inactive_services};
use wharf_leader::{
    data_effects::add_node_effects,
    intent::choose_kept_images,
    preview::{predict_state, preview_command},
    scaling::keep_scaled_numbers,
};
use wharf_model::StackSpec;
use wharf_proto::{
    remarks::NoteKind,
    restart_policies::keep_restart_policies,
    v1::{
        Cause, PlanIntent, PlanStackRequest, PlanStackResponse, PlannedNote, PlannedOmission, SpecAmendments,
    },
};
use wharf_replicated::{
    access::{Action, check_build_permits, check_source_images},
    diff::Disclosure,
    state::{Rejection, RejectionKind, State},
};

/// Returns the plan for the whole `spec` of a stack, or for `changes` of some services. If the request has
/// an intent, services keep the images and restart policies that the user has not asked to change.
///
/// # Errors
/// If applying the stack would fail.
pub async fn plan_stack(
    requester: &Requester<'_>,
    images: &dyn ImageReader,
    state: &State,
    mut request: PlanStackRequest,
) -> Result<PlanStackResponse, Status> {
    let inactive_services = list_inactive_services(request.spec.as_ref());
    // This rewrites the relative bind mounts in `request.spec`, so it precedes the conversion of that spec.
    let project = StagedProject::take(requester, state, request.spec.as_mut())?;
    // From here on, `state` is a copy in which the project's files are already stored.
    let state = &project.simulate_upload(requester, state)?;
    let asked = SpecRequest {
        spec: request.spec,
        changes: request.changes,
        expected_version: None,
        inactive_services,
    };
    let FinalStack { spec, amendments, notes } =
        choose_final_stack(requester, state, &project, asked, request.intent.as_ref())?;
    // Users learn of a missing permit before their builds take their time.
    check_build_permits(
        state,
        requester.rights,
        &spec,
        &request.pushed_images,
        request.builds_use_host_network,
    )
    .map_err(refuse)?;
    let disclosure = choose_disclosure(requester, &spec.name, request.show_values)?;
    let change = Change::Stack(Box::new(spec.clone()));
    let omission = unmentioned::find_omission(state, &spec, &project.last_apply);
    let mut plan = create_plan(requester, images, state, change, omission).await?;
    // Nobody reads the warnings of a source before it deploys.
    if request.intent.as_ref().is_some_and(|intent| intent.commit.is_some()) {
        check_source_images(state, &spec).map_err(refuse)?;
    }
    project.add_to_plan(state, &mut plan);
    plan.notes.extend(notes);
    plan.amendments = request.intent.is_some().then_some(amendments);
    plan.disclose(disclosure);
    Ok(plan)
}

/// Returns the plan for a change whose specs are final. With `show_values`, it has the values of sensitive
/// settings.
///
/// # Errors
/// If the change would fail.
pub async fn plan_change(
    requester: &Requester<'_>,
    images: &dyn ImageReader,
    state: &State,
    change: Change,
    show_values: bool,
) -> Result<PlanStackResponse, Status> {
    let disclosure = choose_disclosure(requester, change.get_stack(), show_values)?;
    let mut plan = create_plan(requester, images, state, change, /* omission */ None).await?;
    plan.disclose(disclosure);
    Ok(plan)
}

/// Returns the state in which the final `spec` of a stack has been applied.
///
/// # Errors
/// If applying the stack would fail.
pub(crate) async fn simulate_stack(
    requester: &Requester<'_>,
    state: &State,
    spec: wharf_proto::v1::StackSpec,
) -> Result<State, Status> {
    let mut spec = Some(spec);
    let inactive_services = list_inactive_services(spec.as_ref());
    let project = StagedProject::take(requester, state, spec.as_mut())?;
    let state = project.simulate_upload(requester, state)?;
    let asked = SpecRequest { spec, changes: None, expected_version: None, inactive_services };
    let spec = choose_final_stack(requester, &state, &project, asked, /* intent */ None)?.spec;
    let predicted = run_preview(move || predict_state(&state, &spec)).await;
    predicted.ok_or_else(describe_panic)?.map_err(convert_rejection)
}

fn describe_panic() -> Status {
    Status::internal("the plan failed; see the logs of the controllers")
}

/// Checks a change, simulates it, and adds the notes. The plan still has all values. The simulation ends when
/// this future is dropped.
async fn create_plan(
    requester: &Requester<'_>,
    images: &dyn ImageReader,
    state: &State,
    change: Change,
    omission: Option<PlannedOmission>,
) -> Result<PlanStackResponse, Status> {
    let spec = change.to_spec();
    let command = change.create_command(spec.clone());
    // This comes first, because later errors could reveal what the stack contains.
    requester.check(state, &command)?;
    check_stack_files(requester, state, &spec)?;
    let moved_tags = image_versions::list_moved_tags(state, &spec);
    let stack = spec.name.clone();
    let deleted = effects::describe_deleted_volumes(requester, state, &command);
    let mut data_effects = effects::find_effects(images, state, &command, &stack).await?;
    // An undo returns to what has run before.
    let harms = if matches!(change, Change::Rollback(_)) {
        Vec::new()
    } else {
        harms::find_harms(state, requester.rights, &command, &spec).await?
    };
    let (caller, _waiting) = oneshot::channel::<()>();
    let (copy, rights, now) = (state.clone(), requester.rights.clone(), requester.now);
    let simulated = run_preview(move || -> Result<_, Status> {
        let state = &copy;
        let preview =
            preview_command(state, &spec, |spec| change.create_command(spec), &|| caller.is_closed())
                .map_err(convert_rejection)?
                .ok_or_else(|| Status::cancelled("the caller of the plan has left"))?;
        let mut plan = convert::convert_preview(state, &spec, &preview);
        notes::add_opened_routes(state, &spec, &mut plan.changes);
        // Open ports matter more than the other notes.
        plan.notes.splice(..0, notes::describe_ports(state, &spec));
        plan.notes.extend(notes::describe_displaced(state, &rights, &command, &preview.preempted));
        plan.notes.extend(notes::describe_lost_privileges(state, &rights, &spec));
        plan.notes.extend(notes::describe_new_settings(state, &spec, now));
        // An undo may return to any release on purpose.
        if !matches!(change, Change::Rollback(_)) {
            plan.notes.extend(notes::describe_rolled_back_builds(state, &spec));
        }
        if let Some(point) = &preview.point {
            points::add_to_plan(state, &spec.name, point, &mut plan);
        }
        let placements = preview.placements.iter().map(|task| (&task.service, task.slot, task.node));
        add_node_effects(state, &spec, placements, &mut data_effects);
        if matches!(change, Change::Rollback(_)) {
            effects::excuse_return(&mut data_effects);
        }
        Ok((plan, data_effects))
    });
    let simulated = simulated.await.ok_or_else(describe_panic)?;
    let (mut plan, data_effects) = simulated.map_err(|error| requester.confine_error(state, error))?;
    image_versions::name_builds(images, &moved_tags, &mut plan.changes).await;
    harms::add_harms(harms, &mut plan);
    effects::add_to_plan(state, requester.rights, &stack, data_effects, omission, &mut plan);
    plan.notes.splice(..0, deleted);
    Ok(plan)
}

/// Spec that a plan is for.
struct FinalStack {
    spec: StackSpec,
    /// Its differences from the request, which the client has to repeat.
    amendments: SpecAmendments,
    /// Reasons for the images that differ from the request.
    notes: Vec<PlannedNote>,
}

fn choose_final_stack(
    requester: &Requester<'_>,
    state: &State,
    project: &StagedProject,
    mut asked: SpecRequest,
    intent: Option<&PlanIntent>,
) -> Result<FinalStack, Status> {
    let build = |asked: &SpecRequest| -> Result<RequestedStack, Status> {
        let mut built = asked.clone().build(requester, state, project)?;
        // The command keeps the numbers of replicas that autoscaling has chosen, and the plan counts tasks
        // from its spec. A new template wakes a service that is scaled to zero, so this follows the images.
        keep_scaled_numbers(state, &mut built.spec);
        Ok(built)
    };
    let mut amendments = SpecAmendments::default();
    // `changes` are based on the stored spec, so each difference in them is the user's choice.
    let intent = if asked.spec.is_some() { intent } else { None };
    if let (Some(spec), Some(intent)) = (&mut asked.spec, intent) {
        amendments = keep_restart_policies(state, spec, intent);
        amendments.amend(spec);
    }
    let mut built = build(&asked)?;
    let kept = intent
        .map(|intent| choose_kept_images(state, &built.spec, &convert::convert_intent(intent)))
        .unwrap_or_default();
    if let Some(spec) = &mut asked.spec
        && !kept.is_empty()
    {
        amendments.images =
            kept.iter().map(|kept| (kept.service.service.to_string(), kept.image.clone())).collect();
        amendments.amend(spec);
        // The author of a service depends on whether it changes. So the spec is built from the very request
        // that the client will apply.
        built = build(&asked)?;
    }
    let followed = built.followed_images.into_iter();
    let notes = followed.map(|(service, text)| PlannedNote::note(NoteKind::Image, service, text));
    let notes = notes.chain(kept.iter().map(convert::describe_kept_image)).chain(built.notes).collect();
    Ok(FinalStack { spec: built.spec, amendments, notes })
}

fn choose_disclosure(
    requester: &Requester<'_>,
    stack: &str,
    show_values: bool,
) -> Result<Disclosure, Status> {
    if !show_values {
        return Ok(Disclosure::Harmless);
    }
    requester.rights.check(Action::ReadValues, stack).map_err(refuse)?;
    Ok(Disclosure::All)
}

/// Returns the error for a change that the state rejects. If an external volume is missing, the error also
/// names that volume in machine-readable form (`Cause`).
fn convert_rejection(rejection: Rejection) -> Status {
    let advice = rejection.advice().filter(|advice| advice.kind == RejectionKind::MissingExternalVolume);
    let missing = advice.and_then(|advice| advice.remedies.first()?.words().last());
    let cause = missing.map(|name| Cause::missing("volume", name));
    cause.unwrap_or_default().attach(WriteError::Rejected(rejection).into())
}
