//! Handles interactions: streams between a client and a task or node, such as `exec`, `attach`, `cp` or a
//! build. The leader finds the target, authorizes the client, requests a stream from the agent, and then
//! relays frames between the client and the agent.
//!
//! * `target`: the task that a client names; `node_choice`: the node for an interaction without a task
//! * `decision`, `images`: authorization
//! * `volume`: the node and the rights for a copy of files that needs no task
//! * `waking`: wakes a service that is scaled to zero, and keeps it awake
//! * `relay`: passes frames between client and agent
//! * `run`: creates a run, which is the service with the task of `wharf run`
//! * `one_off`: gives a run the settings of a service
//! * `abandoned`: removes a run whose client is gone

mod abandoned;
mod decision;
mod images;
mod node_choice;
mod one_off;
mod relay;
mod run;
mod target;
mod volume;
mod waking;

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Request, Status, Streaming};

use super::service_or_task::ServiceOrTask;
use crate::{
    access::{
        Call, ResponseStream,
        audit::describe_interaction,
        command_owners::format_command_owner,
        gate::{Caller, RightsCheck},
    },
    core::Core,
    features::plans::check_container_start,
    leader::dispatcher::{Dispatcher, require_sessions},
};
use relay::{Attachment, Relay};
use target::InteractionTarget;
use wharf_proto::{
    interact,
    v1::{ClientFrame, Interaction, ServerFrame, client_frame, interaction, server_frame},
};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};

/// Capacity of the queue of frames to the client.
const QUEUE_CAPACITY: usize = 8;
/// Longest time until the client's first frame.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the interaction that the client's first frame requests. The returned stream contains the frames for
/// the client.
pub(super) async fn start_interaction(
    core: &Arc<Core>,
    request: Request<Streaming<ClientFrame>>,
) -> Result<ResponseStream<ServerFrame>, Status> {
    let caller = Caller::from_extensions(&request)?.clone();
    let call = Call::from_request(core, &request)?;
    let mut inbound = request.into_inner();
    let mut interaction = receive_interaction(&mut inbound).await?;
    if let Some(interaction::What::Run(run)) = interaction.what {
        return run::run(&call, caller, run, inbound).await;
    }
    // Refuse a hidden task first, because later errors would reveal its state. `describe_interaction` returns
    // the entry for the audit log, if this kind of interaction is audited.
    if let Err(refusal) = decision::check_visibility(&core.published.state(), call.rights(), &interaction) {
        return Err(
            match describe_interaction(&core.published.state(), /* task */ None, &interaction) {
                Some(audit_entry) => call.record_failure(audit_entry, refusal),
                None => refusal,
            },
        );
    }

    // Wait for the container. The lease keeps its service awake until the relay ends.
    let lease = match core.extension::<Dispatcher>().current_sessions() {
        Some(sessions) => waking::keep_awake(&call, &sessions, &interaction).await,
        None => None,
    };
    if interaction.what.as_ref().is_some_and(target::waits_for_start) {
        target::wait_for_start(core, &interaction.target).await;
    }

    // Choose the target and authorize the client.
    let sessions = require_sessions(core)?;
    let state = core.published.state();
    let target = choose_target(&state, &mut interaction)?;
    if let Some(interaction::What::Tool(tool)) = &mut interaction.what {
        state.qualify_image(&mut tool.image);
    }
    let started = target.task.filter(|_| interaction.what.as_ref().is_some_and(interact::starts_container));
    let mut decision = decision::check_interaction(&state, call.rights(), &target, &interaction);
    if let Some(task) = started
        && decision.is_ok()
    {
        decision = check_container_start(&state, call.rights(), task);
    }
    match describe_interaction(&state, target.task, &interaction) {
        Some(entry) => call.record_decision(entry, decision).await?,
        None => decision?,
    }
    if started.is_some() {
        target::check_start(&state, &target)?;
    }
    if let Some(interaction::What::CopyVolume(request)) = &mut interaction.what {
        volume::unlock_origin(&call, &sessions, &interaction.target, target.node, request).await?;
    }
    // Open the stream to the agent.
    let task = target.task.map(|task| task.to_string()).unwrap_or_default();
    // An attached task continues if the connection breaks. The relay needs its name to tell the client so.
    let attachment = match (&interaction.what, target.task.and_then(|id| state.task(id))) {
        (Some(interaction::What::Attach(_)), Some(task)) => {
            Some(Attachment { task: state.task_name(task), starts_task: false })
        }
        _ => None,
    };
    // The node remembers the owner of a command, so that it can kill the command if the owner loses access.
    let owner = format_command_owner(&caller, &call.actor).unwrap_or_default();
    let stream_request = images::create_request(&state, call.rights(), task, owner, interaction);
    let place = if interact::is_lightweight(&stream_request) {
        None
    } else {
        Some(sessions.reserve_stream(target.node, &call.to_holder())?)
    };
    let agent_stream = relay::open_stream(&sessions, &target, stream_request).await?;
    // Relay the frames, restricted to what the client may do and see.
    let (client, frames) = mpsc::channel(QUEUE_CAPACITY);
    let is_read_only = lacks_permission(&state, call.rights(), &target, Action::Restart);
    let hides_values = lacks_permission(&state, call.rights(), &target, Action::ReadValues);
    let service = target.task.and_then(|task| state.service(state.task(task)?.service));
    // Whether all labels are shown although other values are hidden.
    let shows_labels = service.is_some_and(|service| {
        call.rights().allows_password_labels(find_service_owner(&service.name, &service.spec))
    });
    let relay = Relay { core: core.clone(), target, client, attachment, is_read_only };
    tokio::spawn(async move {
        relay.run(inbound, agent_stream).await;
        drop((lease, place));
    });
    let rights_check = RightsCheck::new(core.clone(), caller, call.rights().clone());
    Ok(Box::pin(ReceiverStream::new(frames).map(move |frame| {
        let frame = frame?;
        // The node kills the commands of a client that has lost access, maybe before this controller has
        // noticed the loss. Check again now, because an exit code would not tell the client why its command
        // has ended.
        if matches!(frame.frame, Some(server_frame::Frame::Ended(_))) {
            rights_check.check()?;
        }
        Ok(decision::restrict_frame(&call, hides_values, shows_labels, frame))
    })))
}

/// Returns whether the target is a task on which the client may not take `action`.
fn lacks_permission(state: &State, rights: &Rights, target: &InteractionTarget, action: Action) -> bool {
    target.task.is_some_and(|task| ServiceOrTask::Task(task).check(state, rights, action).is_err())
}

/// Returns the task or the node that handles the interaction.
fn choose_target(state: &State, interaction: &mut Interaction) -> Result<InteractionTarget, Status> {
    use interaction::What::{Build, CopyVolume, DescribeNode, Image};
    if let Some(CopyVolume(request)) = &mut interaction.what {
        return volume::find_target(state, &interaction.target, request);
    }
    match &interaction.what {
        Some(Build(_) | Image(_) | DescribeNode(_)) => node_choice::choose_node(state, interaction),
        _ => target::find(state, &interaction.target),
    }
}

/// Receives the first frame, which contains the requested interaction.
async fn receive_interaction(inbound: &mut Streaming<ClientFrame>) -> Result<Interaction, Status> {
    let frame = match tokio::time::timeout(FIRST_FRAME_TIMEOUT, inbound.message()).await {
        Ok(frame) => frame?,
        Err(_) => return Err(Status::deadline_exceeded("the first frame did not arrive in time")),
    };
    let Some(ClientFrame { frame: Some(client_frame::Frame::Begin(interaction)) }) = frame else {
        return Err(Status::invalid_argument("the first frame must contain an interaction"));
    };
    interact::check_interaction(&interaction)?;
    Ok(interaction)
}
