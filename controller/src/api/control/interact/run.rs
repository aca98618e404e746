//! Implementation of `wharf run`. One command creates a *run*, which is a service with a single task, and
//! assigns the task to a node. The task waits for its client, so that the client gets the output from the
//! first byte on.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{
    super::{plan::propose_container, run_owner::assign_owner, stack_spec},
    QUEUE_CAPACITY, ResponseStream, abandoned, one_off,
    relay::{self, Attachment, Relay, RelayEnd},
    target::InteractionTarget,
};
use crate::{
    access::{Call, gate::Caller, refuse},
    base::shared_limit::Holder,
    core::{Core, propose::parse_request_id},
    leader::{agent_errors, dispatcher::Dispatcher, offload},
};
use wharf_leader::scheduler::choose_container_node;
use wharf_model as model;
use wharf_model::{
    Mode, RUN_STACK, RestartCondition, RestartPolicy, ServiceName, ServiceSpec, TaskTemplate,
    ids::{NodeId, ServiceId},
};
use wharf_proto::v1::{
    Attach, Begun, ClientFrame, Ended, Interaction, Run, ServerFrame, TaskInteraction, interaction,
    open_stream::What, server_frame::Frame,
};
use wharf_replicated::{access::check_entry, command::Command, state::State};

/// Longest time for which the client of an abandoned run waits for its removal, before it gets the error.
const REMOVAL_WAIT: Duration = Duration::from_secs(2);

/// Creates the task, and connects the client to it unless the task runs detached.
pub(super) async fn run(
    call: &Call,
    caller: Caller,
    run: Run,
    inbound: Streaming<ClientFrame>,
) -> Result<ResponseStream<ServerFrame>, Status> {
    let core = &call.core;
    let request_id = parse_request_id(&run.request_id)?;
    let detach = run.detach;
    let input = run.input;
    let resumable = run.resumable;
    let name = run.name.clone();
    let state = core.published.state();
    let mut spec = create_spec(call, &state, run)?;
    // Drop the settings that the cluster's feature level does not support.
    spec.lower_to(state.level());
    stack_spec::check_local_volumes(&state, &spec.template.container)?;
    if let Some(origin) = spec.find_origin() {
        one_off::assign_deployer(call, &state, request_id, &name, &origin, &mut spec).await?;
    } else {
        state.qualify_image(&mut spec.template.container.image);
        stack_spec::set_file_versions(&state, &mut spec.template.container.files)?;
        // For a non-admin user, this checks the permissions and labels the run with the user's stack.
        assign_owner(call, request_id, &name, &mut spec).await?;
    }
    let spec = Arc::new(spec);
    // Only the scheduler's placement considers the directories that a one-off shares with its service.
    let node = if spec.is_one_off() {
        None
    } else {
        choose_node(core.published.state(), name.clone(), spec.clone()).await
    };
    let command = Command::Run { name: name.clone(), spec, node };
    propose_container(call, request_id, command).await?;
    let service = ServiceName::new(RUN_STACK, &name);
    let state = core.published.state();
    let created = state.service_named(&service);
    // If the request id was used before, `propose` succeeds without checking the command. `name` could then
    // be the run of another user, so check that this client may enter the container.
    if let Some(created) = created {
        check_entry(&state, call.rights(), created, &created.spec.template.container).map_err(refuse)?;
    }
    let service_id = created.map(|service| service.id);
    let (client, stream) = mpsc::channel(QUEUE_CAPACITY);
    let owner = Owner { core: core.clone(), caller, service, service_id, resumable, client };
    let holder = call.to_holder();
    tokio::spawn(async move {
        if detach {
            owner.send_name().await;
        } else {
            owner.attach(&holder, input, inbound).await;
        }
    });
    Ok(Box::pin(ReceiverStream::new(stream)))
}

fn create_spec(call: &Call, state: &State, run: Run) -> Result<ServiceSpec, Status> {
    let requested = run.template.unwrap_or_default();
    let is_one_off = !run.service.is_empty();
    let (mut template, labels) = if is_one_off {
        let parsed = run.service.parse::<ServiceName>();
        let origin = parsed.map_err(|error| Status::invalid_argument(format!("service: {error}")))?;
        (one_off::create_template(call, state, &origin, requested)?, origin.to_one_off_labels())
    } else {
        (TaskTemplate::try_from(requested)?, run.labels)
    };
    // `lifecycle` marks a standalone container, which another call creates.
    if template.container.lifecycle.is_some() {
        return Err(Status::invalid_argument(
            "template.container.lifecycle: is not possible here; call CreateContainer and start the container",
        ));
    }
    template.restart = RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
    template.container.terminal.awaits_client = !run.detach;
    let of_label = model::AllowedSources::from_labels(&labels, &template.container.labels)
        .map_err(|reason| Status::invalid_argument(reason.0))?;
    Ok(ServiceSpec {
        allowed_sources: of_label.unwrap_or_default(),
        mode: Mode::ReplicatedJob { completions: 1, concurrent: 1 },
        labels,
        template,
        run: Some(model::Run { remove: run.remove, created_by_node_user: false, is_one_off }),
        ..ServiceSpec::default()
    })
}

/// Returns the best node for the task, or `None` if no node is suitable now. The task is then created without
/// a node: the scheduler places it later, and sets the reason why it waits.
async fn choose_node(state: Arc<State>, name: String, spec: Arc<ServiceSpec>) -> Option<NodeId> {
    let state_for_decision = state.clone();
    // `None`: the task does not have to be near other containers.
    let decide = move || choose_container_node(&state_for_decision, &name, &spec, /* near */ None).ok();
    // If the state is large, the decision runs on another thread.
    offload::run_decision(&state, decide).await.flatten()
}

/// Client that has created a run. It owns the task: the task's output waits for this client, and its input
/// ends with the client.
struct Owner {
    core: Arc<Core>,
    caller: Caller,
    service: ServiceName,
    /// `None` if the service was removed at once.
    service_id: Option<ServiceId>,
    /// True if the client continues with the next leader when this controller fails.
    resumable: bool,
    client: mpsc::Sender<Result<ServerFrame, Status>>,
}

/// State of the search for the task's node.
enum PlacementStatus {
    /// The task has a node. Contains the task with its node, and the task's name.
    Placed(InteractionTarget, String),
    /// No node was found for the task, for this reason.
    Unplaced(String),
    /// The task was removed, or ended without a node.
    Gone,
}

impl Owner {
    /// Sends only the task's name, because the task runs detached.
    async fn send_name(self) {
        // The service of a run has only one task, in slot 1.
        let started = Begun { task: format!("{}.1", self.service), ..Begun::default() };
        for frame in [Frame::Begun(started), Frame::Ended(Ended::default())] {
            // Fails only if the client has disconnected.
            let _ = self.client.send(Ok(frame.into())).await;
        }
    }

    /// Attaches the client to the task. If the task does not start for this client, the run is removed,
    /// because no other client may start it.
    async fn attach(self, holder: &Holder, input: bool, inbound: Streaming<ClientFrame>) {
        let mut leadership = self.core.leadership.clone();
        let placement = tokio::select! {
            placement = self.wait_for_node() => placement,
            () = self.client.closed() => None,
            // Only the leader can connect clients to agents.
            _ = leadership.wait_for(|current| !current.leading) => None,
            () = self.core.stopping.cancelled() => None,
        };
        let Some((target, task)) = placement else {
            let error = if self.core.stopping.is_cancelled() {
                Some(Status::unavailable("this controller is stopping; try again"))
            } else {
                (!self.core.is_leading()).then(agent_errors::not_leader_error)
            };
            return self.abandon(error).await;
        };
        let Some(sessions) = self.core.extension::<Dispatcher>().current_sessions() else {
            return self.abandon(Some(agent_errors::not_leader_error())).await;
        };
        let _place = match sessions.reserve_stream(target.node, holder) {
            Ok(place) => place,
            Err(status) => return self.abandon(Some(status)).await,
        };
        let attach = interaction::What::Attach(Attach { input, owner: true });
        let interaction = Interaction { target: task.clone(), what: Some(attach) };
        let what = What::Interaction(TaskInteraction {
            task: target.task.map(|task| task.to_string()).unwrap_or_default(),
            interaction: Some(interaction),
            ..TaskInteraction::default()
        });
        match relay::open_stream(&sessions, &target, what).await {
            Ok(agent_stream) => {
                let core = self.core.clone();
                let client = self.client.clone();
                let relay = Relay {
                    core,
                    target,
                    client,
                    attachment: Some(Attachment { task, starts_task: true }),
                    is_read_only: false,
                };
                match relay.relay_frames(inbound, agent_stream).await {
                    RelayEnd { started: false, error } => self.abandon(error).await,
                    RelayEnd { error: Some(status), .. } => self.send_error(status).await,
                    RelayEnd { error: None, .. } => {}
                }
            }
            Err(status) => self.abandon(Some(status)).await,
        }
    }

    /// Gives up on a run whose task has not started: removes the run, and sends `error` to the client.
    ///
    /// The run stays if the client is resumable and this controller stops or no longer leads, because the
    /// client then continues with the next leader.
    async fn abandon(&self, error: Option<Status>) {
        if self.resumable && (self.core.stopping.is_cancelled() || !self.core.is_leading()) {
            if let Some(status) = error {
                self.send_error(status).await;
            }
            return;
        }
        // A stopping controller exits as soon as its clients have their responses, so the removal comes
        // before the error. If it takes long, the client gets the error anyway, and the removal continues.
        let mut removal = pin!(self.remove_run());
        let is_removed = timeout(REMOVAL_WAIT, &mut removal).await.is_ok();
        if let Some(status) = error {
            self.send_error(status).await;
        }
        if !is_removed {
            removal.await;
        }
    }

    async fn send_error(&self, status: Status) {
        // Fails only if the client has disconnected.
        let _ = self.client.send(Err(status)).await;
    }

    /// Waits until the task has a node, and sends the client the reason while there is none. Returns the task
    /// and its name, or `None` if the task or the client is gone.
    async fn wait_for_node(&self) -> Option<(InteractionTarget, String)> {
        let mut changes = self.core.published.subscribe();
        let mut sent_reason = String::new();
        loop {
            match self.find_placement(&self.core.published.state()) {
                PlacementStatus::Placed(target, task) => return Some((target, task)),
                PlacementStatus::Unplaced(reason) if reason != sent_reason && !reason.is_empty() => {
                    let note = format!("{} waits for a node: {reason}", self.service);
                    if self.client.send(Ok(Frame::Note(note).into())).await.is_err() {
                        return None;
                    }
                    sent_reason = reason;
                }
                PlacementStatus::Unplaced(_) => {}
                PlacementStatus::Gone => {
                    let reason = format!("{} was removed before it started", self.service);
                    self.send_error(Status::aborted(reason)).await;
                    return None;
                }
            }
            changes.next().await?;
        }
    }

    fn find_placement(&self, state: &State) -> PlacementStatus {
        let Some(service) = state.service_named(&self.service) else { return PlacementStatus::Gone };
        let Some(task) = state.tasks_of(service.id).next() else { return PlacementStatus::Gone };
        let Some(node) = task.node else {
            let reason = service.unplaced.get(&task.template_version).map(ToString::to_string);
            return if task.is_final() {
                PlacementStatus::Gone
            } else {
                PlacementStatus::Unplaced(reason.unwrap_or_default())
            };
        };
        let node_name = state.node_name(node);
        PlacementStatus::Placed(
            InteractionTarget { task: Some(task.id), node, node_name },
            state.task_name(task),
        )
    }

    async fn remove_run(&self) {
        let Some(id) = self.service_id else { return };
        let mut leadership = self.core.leadership.clone();
        tokio::select! {
            () = abandoned::remove_run(&self.core, &self.caller, &self.service, id) => {}
            // A resumable client may have continued with the next leader, so its run must stay.
            _ = leadership.wait_for(|current| !current.leading), if self.resumable => {}
        }
    }
}
