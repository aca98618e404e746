//! Interactions of users with tasks, such as `wharf exec`, and with the node. A controller requests a stream
//! from the agent for each of them, and the node's Docker socket starts them directly.
//!
//! * `frames`, `stdio`: messages of an interaction, and input and output of a process
//! * `containers`: starts and stops standalone containers; `layers`: lists, commits and exports changed files
//! * `build`: builds for `wharf build`; `images`: images and builds for Docker's API; `build_progress`: the
//!   exchange with the client of both kinds of builds
//! * `limits`: what non-admin users may do with images; `node_details`: properties of the node
//! * `tool`: `wharf exec --image`; `probe`: the attempt of `wharf doctor` from inside a task
//! * the other modules are named after the actions of users

mod attach;
mod build;
mod build_progress;
mod containers;
mod copy;
mod exec;
mod frames;
mod images;
mod inspect;
mod layers;
mod limits;
mod node_details;
mod port_forward;
mod probe;
mod processes;
mod signals;
mod stdio;
mod tool;
mod volume_copy;

pub(crate) use processes::to_usage;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Streaming};
use wharf_build::exec::Builder;
use wharf_model::ids::TaskId;
use wharf_proto::interact;
use wharf_proto::v1::interaction::What;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{ClientFrame, Ended, Refusal, StreamData, TaskInteraction};
use wharf_runtime::api::RuntimeError;

use crate::worker::{MOVED_AWAY, Worker};
use frames::{ClientFrames, FrameSender};
use limits::Limits;

/// Time for the task to be assigned. The leader may request the stream a moment before it sends the
/// assignment.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Result of an interaction: how it ended, or why the request was refused.
type InteractionResult = Result<Ended, Refusal>;

/// Serves an interaction of a controller's client until it ends or the client disconnects.
pub(crate) async fn serve(
    worker: Arc<Worker>,
    builder: Option<Builder>,
    request: TaskInteraction,
    stream: Streaming<StreamData>,
    stream_sender: mpsc::Sender<StreamData>,
) {
    let frames = stream.map_while(Result::ok).filter_map(|message| match message.data {
        Some(Data::Client(frame)) => Some(frame),
        // Newer versions may send data that this version does not know.
        _ => None,
    });
    serve_frames(worker, builder, request, frames, stream_sender).await;
}

/// Serves an interaction until it ends or the client disconnects. `frames` has the client's messages, and
/// `stream_sender` takes the messages to the client, the last of which is [`Frame::Ended`] or
/// [`Frame::Refusal`].
pub async fn serve_frames(
    worker: Arc<Worker>,
    builder: Option<Builder>,
    request: TaskInteraction,
    frames: impl Stream<Item = ClientFrame> + Send + Sync + 'static,
    stream_sender: mpsc::Sender<StreamData>,
) {
    let mut client = ClientFrames::new(frames);
    let sender = FrameSender::new(stream_sender);
    // If the client disconnects, the agent stops serving this interaction, but a command that it started in a
    // container continues.
    let outcome = tokio::select! {
        outcome = run(&worker, builder.as_ref(), request, &mut client, &sender) => outcome,
        () = sender.closed() => return,
    };
    let last = match outcome {
        Ok(ended) => Frame::Ended(ended),
        Err(refusal) => Frame::Refusal(refusal),
    };
    // The client may have disconnected.
    let _ = sender.send(last).await;
    drop(sender);
    // Closing the client's stream now could discard frames that are still being sent.
    client.wait_until_closed().await;
}

/// Runs an interaction with the node itself, or with a task as soon as the task is assigned.
async fn run(
    worker: &Arc<Worker>,
    builder: Option<&Builder>,
    request: TaskInteraction,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let interaction = request.interaction.unwrap_or_default();
    interact::check_interaction(&interaction).map_err(|error| invalid_request(&error))?;
    // What the user may do with images. The request of an admin has no limits.
    let limits = Limits(request.limits.as_ref());
    let what = match interaction.what {
        // These interactions are with the node.
        Some(What::Build(_)) => {
            let builder =
                builder.ok_or_else(|| refusal(Code::Unimplemented, "this node builds no images"))?;
            return build::build(builder, limits, client, sender).boxed().await;
        }
        Some(What::Image(action)) => {
            return images::run(builder, action, limits, client, sender).boxed().await;
        }
        Some(What::DescribeNode(request)) => {
            return node_details::describe(worker, builder, request, sender).boxed().await;
        }
        Some(What::CopyVolume(request)) => {
            return volume_copy::copy(worker, request, client, sender).boxed().await;
        }
        what => what,
    };
    let found = worker.wait_until(|| worker.find_task(&request.task));
    let Ok((task, name)) = tokio::time::timeout(ASSIGNMENT_TIMEOUT, found).await else {
        return Err(refusal(Code::NotFound, format!("task {} is not on this node", request.task)));
    };
    let task_handle =
        TaskHandle { worker, task, container_id: task.to_string(), name, owner: &request.owner };
    let exits = worker.subscribe_exits(task);
    let result = interact_with_task(&task_handle, builder, what, client, sender).await;
    // If the container was moved during the interaction, it has ended on this node, but its process continues
    // on another node. So the client must not get that end as the result.
    if exits.is_some_and(|exits| *exits.borrow() == MOVED_AWAY) {
        return Err(refusal(Code::Unavailable, format!("task {} has left this node", task_handle.name)));
    }
    result
}

/// Starts an interaction with a task. The future is boxed, because an unboxed one would need as much space as
/// the largest kind of interaction.
fn interact_with_task<'a>(
    task: &'a TaskHandle<'a>,
    builder: Option<&'a Builder>,
    what: Option<What>,
    client: &'a mut ClientFrames,
    sender: &'a FrameSender,
) -> BoxFuture<'a, InteractionResult> {
    // Only `Diff`, `Commit` and `Export` await this future. For the other interactions, it never runs.
    let layers = layers::Layers::open(task, builder);
    match what {
        Some(What::Attach(options)) => attach::attach(task, options, client, sender).boxed(),
        Some(What::Exec(command)) => exec::exec(task, command, client, sender).boxed(),
        Some(What::Tool(request)) => tool::run_tool(task, request, client, sender).boxed(),
        Some(What::Probe(request)) => probe::probe(task, request, sender).boxed(),
        Some(What::Connect(request)) => port_forward::forward(task, request, client, sender).boxed(),
        Some(What::Kill(kill)) => signals::kill(task, kill).boxed(),
        Some(What::Top(_)) => processes::send_processes(task, sender).boxed(),
        Some(What::Stats(_)) => processes::send_stats(task, sender).boxed(),
        Some(What::CopyOut(request)) => copy::copy_out(task, request, sender).boxed(),
        Some(What::CopyIn(request)) => copy::copy_in(task, request, client).boxed(),
        Some(What::StatPath(request)) => copy::stat_path(task, request, sender).boxed(),
        Some(What::Inspect(_)) => inspect::inspect(task, sender).boxed(),
        Some(What::Diff(_)) => async move { layers.await?.diff(sender).await }.boxed(),
        Some(What::Commit(request)) => async move { layers.await?.commit(request, sender).await }.boxed(),
        Some(What::Export(_)) => async move { layers.await?.export(sender).await }.boxed(),
        Some(What::Pause(pause)) => signals::set_paused(task, pause.paused).boxed(),
        Some(What::Start(request)) => containers::start(task, request.networks).boxed(),
        Some(What::Stop(request)) => containers::stop(task, request).boxed(),
        Some(What::Checkpoint(request)) => containers::use_checkpoint(task, request).boxed(),
        Some(What::Wait(request)) => containers::wait(task, request, sender).boxed(),
        Some(What::Update(request)) => containers::update(task, request).boxed(),
        Some(What::Resize(request)) => containers::resize(task, request).boxed(),
        // The caller handles the interactions with the node. `Run` creates a task, so the leading controller
        // handles it.
        Some(
            What::Build(_) | What::Image(_) | What::DescribeNode(_) | What::CopyVolume(_) | What::Run(_),
        )
        | None => ready(Err(refusal(Code::InvalidArgument, "the request contains no interaction"))).boxed(),
    }
}

/// Task of an interaction.
struct TaskHandle<'a> {
    worker: &'a Arc<Worker>,
    task: TaskId,
    container_id: String,
    /// Name of the task.
    name: String,
    /// Owner of the commands that the client starts; empty if they have none.
    owner: &'a str,
}

impl TaskHandle<'_> {
    /// Returns whether the container is standalone: created by `docker run` or `docker create`, and kept
    /// after its program has ended.
    fn is_standalone(&self) -> bool {
        self.worker.assignment(self.task).is_some_and(|task| task.lifecycle().is_some())
    }

    fn to_refusal(&self, error: RuntimeError) -> Refusal {
        match error {
            RuntimeError::NotFound(_) | RuntimeError::NotRunning(_) => refusal(
                Code::FailedPrecondition,
                format!("task {0} is not running; to see why, run: wharf describe task {0}", self.name),
            ),
            RuntimeError::Paused(_) => refusal(
                Code::FailedPrecondition,
                format!("task {0} is paused; to resume it, run: wharf unpause {0}", self.name),
            ),
            error => refusal(Code::Unknown, format!("task {}: {error}", self.name)),
        }
    }
}

fn refusal(code: Code, message: impl Into<String>) -> Refusal {
    Refusal { code: code.into(), message: message.into(), cause: None }
}

fn invalid_request(invalid: &impl ToString) -> Refusal {
    refusal(Code::InvalidArgument, invalid.to_string())
}
