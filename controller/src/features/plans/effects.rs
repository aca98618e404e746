//! Puts the effects of a change on data at the beginning of its plan, and refuses a loss that the files do
//! not show. The controller refuses, so that all clients are guarded.

use std::collections::BTreeSet;
use wharf_leader::preview::deleted_namesakes::describe_deleted_namesakes;

use tonic::Status;

use super::{
    ImageReader,
    harms::{add_harms, describe_plain_route, find_harms},
    image_reader::read_all,
    major_versions::list_major_upgrades,
    unmentioned::{hides, is_loss, is_worth_naming},
};
use crate::{
    access::{Requester, refuse},
    leader::offload::{run_decision, run_preview},
};
use wharf_leader::{
    data_effects::{
        DataEffect, DeclaredVolumes, EffectKind, accepts_loss, add_node_effects, apply_command, is_serving,
        list_container_effects, list_data_effects, list_images_to_read, may_leave_own_path,
    },
    preview::{preview, weigh_effect},
    releases::{DataRisk, find_undo_risk, shares_all_data_with_canary},
    routing::{find_plain_path, has_host_route},
};
use wharf_model::{DataId, RUN_STACK, StackSpec, find_volume_owner, ids::TaskId, keywords::Keyword};
use wharf_proto::{
    plans::describe_unshown_losses,
    remarks::{NoteKind, Severity},
    v1::{PlanStackResponse, PlannedDataEffect, PlannedNote, PlannedOmission},
};
use wharf_replicated::{
    access::{Action, Rights, check_late_permits},
    command::{Command, Impact, Rollback},
    databases::ACCEPT_LOSS_LABEL,
    state::State,
};

/// Returns the effects of a command on the data of a stack. A command that the state rejects has none.
pub(super) async fn find_effects(
    images: &dyn ImageReader,
    state: &State,
    command: &Command,
    stack: &str,
) -> Result<Vec<DataEffect>, Status> {
    let fail = || Status::internal("the check of the data failed; see the logs of the controllers");
    let (before, command, stack) = (state.clone(), command.clone(), stack.to_owned());
    let predicted = run_decision(state, move || {
        let after = apply_command(&before, &command).ok()?;
        let mut names = list_images_to_read(&before, &after, &stack);
        // Without a digest, the registry has not answered, or is not to be asked.
        names.retain(|name| name.contains('@'));
        Some((before, after, stack, names))
    });
    let Some((before, after, stack, names)) = predicted.await.ok_or_else(fail)? else {
        return Ok(Vec::new());
    };
    let declared = read_all(images, names).await;
    let listed = run_decision(state, move || list_data_effects(&before, &after, &stack, &declared));
    let effects = listed.await.ok_or_else(fail)?;
    Ok([list_major_upgrades(images, &effects).await, effects].concat())
}

/// Returns the warnings about new volumes whose deleted predecessors can come back.
pub(super) fn describe_deleted_volumes(
    requester: &Requester<'_>,
    state: &State,
    command: &Command,
) -> Vec<PlannedNote> {
    let Command::ApplyStack { spec, .. } = command else { return Vec::new() };
    let texts = describe_deleted_namesakes(state, requester.rights, requester.account, spec);
    texts
        .into_iter()
        .map(|text| PlannedNote::new(Severity::Warning, NoteKind::DeletedVolume, &spec.name, text))
        .collect()
}

/// Fails if a command has a loss that its files do not show. `omission` is that of its request. Each command
/// that can lose data passes this check, unless its user has accepted the loss.
///
/// # Errors
/// With the losses, and the way to accept them.
pub async fn check_losses(
    requester: &Requester<'_>,
    images: &dyn ImageReader,
    state: &State,
    command: &Command,
    mut omission: Option<PlannedOmission>,
) -> Result<(), Status> {
    // The write refuses such a caller, who must not learn what the stack contains.
    if requester.check(state, command).is_err() {
        return Ok(());
    }
    match command.find_impact() {
        Impact::Specs(stacks) => {
            for stack in stacks {
                let mut effects = find_effects(images, state, command, stack).await?;
                let mut plan = PlanStackResponse::default();
                // The other commands only scale, or have passed `check_plan`.
                if let Command::ApplyStack { spec, .. } = command {
                    effects = add_placement_effects(state, spec, effects).await?;
                    add_harms(find_harms(state, requester.rights, command, spec).await?, &mut plan);
                }
                add_to_plan(state, requester.rights, stack, effects, omission.take(), &mut plan);
                check_plan(&plan)?;
            }
            Ok(())
        }
        Impact::Return(rollback) => {
            let mut effects = find_effects(images, state, command, &rollback.spec.name).await?;
            excuse_return(&mut effects);
            check_return(state, requester.rights, rollback, effects)
        }
        Impact::Container { name, spec, node } => {
            let effects = list_container_effects(state, name, spec, node);
            let consent = format!("give the container the label {ACCEPT_LOSS_LABEL}=true");
            // Only standalone containers get routes, and each of them has its node.
            if has_host_route(state, name, spec)
                && !accepts_loss(spec)
                && let Some(path) = find_plain_path(state, node)
            {
                return Err(refuse_loss(&format!("{name}: {}", describe_plain_route(&path)), &consent));
            }
            check_effects(state, requester.rights, RUN_STACK, effects, &consent)
        }
        Impact::Starts(_) | Impact::None => Ok(()),
    }
}

/// Checks the start of a container that exists, which is no command. Its permits and its data may have
/// changed since its creation. A container that runs may always restart.
pub(crate) fn check_container_start(state: &State, rights: &Rights, task: TaskId) -> Result<(), Status> {
    let Some(task) = state.task(task).filter(|task| !is_serving(task)) else { return Ok(()) };
    let Some(service) = state.service(task.service).filter(|service| service.is_standalone()) else {
        return Ok(());
    };
    if !rights.is_admin() {
        check_late_permits(state, service).map_err(refuse)?;
    }
    let effects = list_container_effects(state, &service.name.service, &service.spec, task.node);
    let consent = format!("create the container again with the label {ACCEPT_LOSS_LABEL}=true");
    check_effects(state, rights, RUN_STACK, effects, &consent)
}

/// Adds the effects that only the nodes of the new tasks show, if one of them can need consent. A write has
/// no plan whose simulation would tell these nodes.
async fn add_placement_effects(
    state: &State,
    spec: &StackSpec,
    mut effects: Vec<DataEffect>,
) -> Result<Vec<DataEffect>, Status> {
    if !may_leave_own_path(state, spec) {
        return Ok(effects);
    }
    let (state, spec) = (state.clone(), spec.clone());
    let simulated = run_preview(move || {
        // The write reports a rejection.
        let placements = preview(&state, &spec).unwrap_or_default().placements;
        let placements = placements.iter().map(|task| (&task.service, task.slot, task.node));
        add_node_effects(&state, &spec, placements, &mut effects);
        effects
    });
    simulated
        .await
        .ok_or_else(|| Status::internal("the check of the data failed; see the logs of the controllers"))
}

/// Returns whether an undo has to be accepted with its risk. That is not so if the cluster itself would take
/// the risk after a failure.
#[must_use]
pub fn needs_consent(state: &State, risk: &DataRisk) -> bool {
    state.service_named(&risk.service).is_some_and(|service| !shares_all_data_with_canary(state, service))
}

/// Leaves the effects of a return to [`find_undo_risk`], which compares them with what has run since. Only
/// several servers of a database are no better for having run before.
pub(super) fn excuse_return(effects: &mut [DataEffect]) {
    for effect in effects {
        effect.is_shown_by_file |= !matches!(effect.kind, EffectKind::MoreTasks { .. });
    }
}

fn check_return(
    state: &State,
    rights: &Rights,
    rollback: &Rollback,
    effects: Vec<DataEffect>,
) -> Result<(), Status> {
    let consent = "give --accept-loss to Wharf's command rollout undo";
    if let Some(risk) = find_undo_risk(state, rollback).filter(|risk| needs_consent(state, risk)) {
        return Err(refuse_loss(&format!("{}: {}", risk.service, risk.describe()), consent));
    }
    check_effects(state, rights, &rollback.spec.name, effects, consent)
}

fn check_effects(
    state: &State,
    rights: &Rights,
    stack: &str,
    effects: Vec<DataEffect>,
    consent: &str,
) -> Result<(), Status> {
    let mut plan = PlanStackResponse::default();
    add_to_plan(state, rights, stack, effects, /* omission */ None, &mut plan);
    if plan.has_unshown_loss {
        return Err(refuse_loss(&describe_unshown_losses(&plan), consent));
    }
    Ok(())
}

fn refuse_loss(loss: &str, consent: &str) -> Status {
    Status::failed_precondition(format!("{loss}. Nothing was changed. To accept this loss, {consent}"))
}

/// Fails if a plan has a loss that its files do not show.
///
/// # Errors
/// With the losses, and the way to accept them.
pub fn check_plan(plan: &PlanStackResponse) -> Result<(), Status> {
    if !plan.has_unshown_loss {
        return Ok(());
    }
    Err(refuse_loss(
        &describe_unshown_losses(plan),
        "give --accept-loss to the command apply, update or scale",
    ))
}

/// Returns the notes about scaling or the removal of a service, which have no plan. `state` is that before
/// the change.
#[must_use]
pub fn describe_data_effects(
    requester: &Requester<'_>,
    state: &State,
    command: &Command,
) -> Vec<PlannedNote> {
    let names = match command {
        Command::ScaleServices { replicas } => Vec::from_iter(replicas.iter().map(|(name, _)| name)),
        Command::RemoveService { service, volumes: false } => vec![service],
        _ => Vec::new(),
    };
    let changed =
        names.into_iter().filter_map(|name| state.service_named(name)).filter(|service| !service.is_run());
    let writers = changed.filter(|service| service.writes_data(service.template_version));
    let stacks: BTreeSet<&str> = writers.map(|service| &*service.name.stack).collect();
    if stacks.is_empty() {
        return Vec::new();
    }
    let Ok(after) = apply_command(state, command) else { return Vec::new() };
    let mut plan = PlanStackResponse::default();
    for stack in stacks {
        let effects = list_data_effects(state, &after, stack, &DeclaredVolumes::new());
        add_to_plan(state, requester.rights, stack, effects, /* omission */ None, &mut plan);
    }
    plan.notes
}

/// Lets a plan begin with its omission and its effects. They are also notes, which every client shows.
pub(super) fn add_to_plan(
    state: &State,
    rights: &Rights,
    stack: &str,
    effects: Vec<DataEffect>,
    omission: Option<PlannedOmission>,
    plan: &mut PlanStackResponse,
) {
    let is_readable = |stack: &str| rights.allows(Action::Read, stack);
    let effects = select_effects(state, &is_readable, effects);
    let omission = omission.filter(|omission| is_worth_naming(omission, &effects));
    let mut notes = Vec::new();
    if let Some(omission) = &omission {
        notes.push(PlannedNote::danger(NoteKind::Compose, stack, omission.text.clone()));
        plan.has_unshown_loss |= is_loss(omission);
    }
    let mut cut_off = BTreeSet::new();
    for effect in effects {
        let service =
            if effect.service.service.is_empty() { stack.to_owned() } else { effect.service.to_string() };
        let text = effect.describe(state, &is_readable);
        let is_shown_by_file =
            effect.is_shown_by_file && !omission.as_ref().is_some_and(|omission| hides(omission, &effect));
        let severity = if is_shown_by_file { weigh_effect(&effect) } else { Some(Severity::Danger) };
        plan.has_unshown_loss |= !is_shown_by_file;
        if effect.cuts_off() {
            cut_off.insert(service.clone());
        }
        notes.extend(
            severity.map(|severity| PlannedNote::new(severity, NoteKind::Data, &service, text.clone())),
        );
        plan.data_effects.push(PlannedDataEffect {
            service,
            kind: effect.kind.to_keyword().to_owned(),
            data_kind: if matches!(effect.data, DataId::Path(_)) { "directory" } else { "volume" }.to_owned(),
            data: effect.data.as_str().to_owned(),
            target: effect.kind.find_target().unwrap_or_default().to_owned(),
            text,
            is_shown_by_file,
        });
    }
    // A calm note on where a service has its data would contradict the warning.
    plan.notes.retain(|note| {
        note.is_warning || note.kind != NoteKind::Data.keyword() || !cut_off.contains(&note.service)
    });
    plan.notes.splice(..0, notes);
    plan.omission = omission;
}

/// Returns the effects that a reader may know, with one example where many would say the same.
fn select_effects(
    state: &State,
    is_readable: &dyn Fn(&str) -> bool,
    effects: Vec<DataEffect>,
) -> Vec<DataEffect> {
    let mut named = BTreeSet::new();
    let mut selected = Vec::new();
    for effect in effects {
        let subject = match &effect.kind {
            EffectKind::OtherStack { target, .. } => {
                if !state
                    .volume(effect.data.as_str())
                    .is_some_and(|volume| is_readable(find_volume_owner(volume)))
                {
                    continue;
                }
                Some(target.to_string())
            }
            EffectKind::AnotherWriter { .. } => Some(effect.data.to_string()),
            EffectKind::AnotherImage { before, .. } => Some(before.to_string()),
            _ => None,
        };
        if subject
            .is_none_or(|subject| named.insert((effect.service.clone(), effect.kind.to_keyword(), subject)))
        {
            selected.push(effect);
        }
    }
    selected
}
