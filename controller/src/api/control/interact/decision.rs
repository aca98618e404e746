//! Authorizes interactions, which are streams between a client and a task or node (`exec`, `attach`, `cp` and
//! so on), and removes what the client may not see from the responses. The `match` lists every kind of
//! interaction, so that a new kind does not compile until it has a rule.

use tonic::Status;

use super::{
    super::{service_or_task::ServiceOrTask, visibility},
    images::check_image_interaction,
    target::InteractionTarget,
    volume,
};
use crate::access::{Call, refuse};
use wharf_model::{KernelSettings, Resources, image_registry};
use wharf_proto::v1::{Interaction, ServerFrame, interaction::What, server_frame::Frame};
use wharf_replicated::{
    access::{
        Action, ImageRead, Privilege, Rights, Subject, check_entry, check_image_read, check_new_limits,
        check_privilege, check_registry_call, find_service_owner,
    },
    state::State,
};

/// Refuses a task or service that the client may not read. This runs before the search for the target, whose
/// errors would reveal the task's state.
pub(super) fn check_visibility(
    state: &State,
    rights: &Rights,
    interaction: &Interaction,
) -> Result<(), Status> {
    match (&interaction.what, ServiceOrTask::find(state, &interaction.target)) {
        (Some(What::CopyVolume(_)), _) => volume::check_access(state, rights, &interaction.target),
        // These kinds name a node, and not a task. An unknown name is reported later, by `target::find`.
        (Some(What::Build(_) | What::Image(_) | What::DescribeNode(_)), _) | (_, Err(_)) => Ok(()),
        (_, Ok(found)) => found.check(state, rights, Action::Read),
    }
}

/// Checks that the client may have this interaction with the task or node `target`.
pub(super) fn check_interaction(
    state: &State,
    rights: &Rights,
    target: &InteractionTarget,
    interaction: &Interaction,
) -> Result<(), Status> {
    let what = interaction.what.as_ref().ok_or_else(|| Status::invalid_argument("what: is missing"))?;
    let find_task = || {
        let task = state.task(target.task?)?;
        Some((state.service(task.service)?, state.template_of(task)?))
    };
    let Some((service, template)) = find_task() else {
        // The target is a node, or a task whose service is unknown.
        return match what {
            What::Build(_) | What::Image(_) => check_image_interaction(state, rights, what),
            What::DescribeNode(_) => rights.check_anywhere(Action::Read).map_err(refuse),
            What::CopyVolume(_) => volume::check_access(state, rights, &interaction.target),
            _ => rights.check_anywhere(Action::Manage).map_err(refuse),
        };
    };
    let stack = find_service_owner(&service.name, &service.spec);
    // Access to the inside of a container, as with a shell. The client needs the role, and must not gain
    // privileges that an admin has given only to this container.
    let check_container_access = || check_entry(state, rights, service, &template.container);
    let decision = match what {
        What::Top(_) | What::Stats(_) | What::Inspect(_) | What::Wait(_) => rights.check(Action::Read, stack),
        // Without an action, the request only lists the checkpoints.
        What::Checkpoint(request) if request.action.is_none() => rights.check(Action::Read, stack),
        // A client that sends no input and does not own the task only reads its output, as with a log.
        What::Attach(attach) if !attach.input && !attach.owner => rights.check(Action::Logs, stack),
        What::Kill(_) | What::Pause(_) | What::Start(_) | What::Stop(_) => {
            rights.check(Action::Restart, stack)
        }
        What::Exec(exec) if exec.privileged && !rights.is_admin() => check_container_access()
            .and_then(|()| check_privilege(state, stack, "the command", &Privilege::new("privileged", ""))),
        What::Tool(tool) => check_container_access()
            .and_then(|()| check_registry_call(state, rights, image_registry(&tool.image)))
            .and_then(|()| check_image_read(state, rights, ImageRead::Pull(&tool.image))),
        // A probe finds out what a command in the container could, and sends packets in its name.
        What::Exec(_)
        | What::Probe(_)
        | What::Attach(_)
        | What::Connect(_)
        | What::Resize(_)
        | What::CopyOut(_)
        | What::CopyIn(_)
        | What::StatPath(_)
        | What::Diff(_)
        | What::Export(_)
        | What::Checkpoint(_) => check_container_access(),
        What::Commit(_) => {
            check_image_interaction(state, rights, what)?;
            check_container_access()
        }
        What::Update(update) => {
            let resources = update.resources.map(Resources::from);
            let settings = update.kernel_settings.clone().map(KernelSettings::try_from).transpose()?;
            rights.check(Action::Deploy, stack).map_err(refuse)?;
            check_container_access().map_err(refuse)?;
            check_new_limits(state, rights, service, resources.as_ref(), settings.as_ref())
        }
        // These kinds never have a task as their target. Should one arrive here, only admins are allowed.
        What::Run(_) | What::Build(_) | What::Image(_) | What::DescribeNode(_) | What::CopyVolume(_) => {
            rights.check_anywhere(Action::Manage)
        }
    };
    decision.map_err(refuse)
}

/// Removes the volumes and tasks of other stacks from the description of a node. With `hides_values`, also
/// removes the arguments of processes, and what may be a password from the description of a container.
/// `shows_labels` keeps its labels.
pub(super) fn restrict_frame(
    call: &Call,
    hides_values: bool,
    shows_labels: bool,
    mut frame: ServerFrame,
) -> ServerFrame {
    // `Live` answers an inspection. `changed` has the settings that were changed after the container's
    // creation.
    if let Some(Frame::Live(live)) = &mut frame.frame
        && let Some(lifecycle) = live.changed.as_mut().and_then(|changed| changed.lifecycle.as_mut())
        && hides_values
    {
        wharf_engine::redact_lifecycle(lifecycle, shows_labels);
    }
    if let Some(Frame::Processes(list)) = &mut frame.frame
        && hides_values
    {
        for process in &mut list.processes {
            process.command.clone_from(&process.name);
        }
    }
    if let Some(Frame::NodeDetails(details)) = &mut frame.frame
        && !call.rights().is_admin()
    {
        let state = call.published.state();
        let rights = call.rights();
        let is_visible = |id: &str| {
            id.parse().is_ok_and(|id| ServiceOrTask::Task(id).check(&state, rights, Action::Read).is_ok())
        };
        details.volumes.retain(|name, _| visibility::is_visible(&state, rights, Subject::Volume(name)));
        details.standby_ages.retain(|name, _| visibility::is_visible(&state, rights, Subject::Volume(name)));
        let reachable = state.list_reachable_deleted_volumes(rights, call.actor.account.as_deref());
        let reachable = Vec::from_iter(reachable.map(|record| record.id));
        details.deleted_volumes.retain(|id, _| reachable.contains(id));
        details.tasks.retain(|id, _| is_visible(id));
        details.addresses.retain(|id, _| is_visible(id));
    }
    frame
}
