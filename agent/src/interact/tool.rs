//! Runs a command of another image beside a task, for `wharf exec --image`.

use std::sync::Arc;

use tonic::Code;
use wharf_model::PullPolicy;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{Ended, ExecTool};
use wharf_runtime::api::{AttachOptions, CreateError, RuntimeError};

use super::frames::{ClientFrames, FrameSender};
use super::stdio::forward_stdio;
use super::{InteractionResult, TaskHandle, refusal};
use crate::images::PullProgress;
use crate::worker::{StartFailure, ToolError};

/// Starts the tool, and forwards its input and output until it ends.
pub(super) async fn run_tool(
    task: &TaskHandle<'_>,
    request: ExecTool,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let worker = task.worker;
    let exec = request.exec.unwrap_or_default();
    let (input, tty) = (exec.input, exec.tty);
    let fail = |cause: &str| {
        refusal(Code::FailedPrecondition, format!("cannot start a tool beside task {}: {cause}", task.name))
    };
    let progress = Arc::new(PullProgress::default());
    let image = worker.images().pull(&request.image, PullPolicy::Missing, &progress).await;
    let image = image.map_err(|error| fail(&wharf_proto::display::format_error(&error)))?;
    let tool = match worker.start_tool(task.task, image, exec).await {
        Ok(tool) => tool,
        Err(ToolError::Create(CreateError::Command(error))) => return Ok(StartFailure::from(&error).into()),
        Err(ToolError::Task(error)) => return Err(task.to_refusal(error)),
        Err(error) => return Err(fail(&error.to_string())),
    };
    let runtime = worker.runtime();
    let options = AttachOptions { input, owner: true, ..AttachOptions::default() };
    let code = match runtime.attach(&tool.container_id, options).await {
        Ok(streams) => {
            // If the client has disconnected, `forward_stdio` notices it.
            let _ = sender.send(Frame::Begun(task.create_begun())).await;
            let ends_terminal_input = tty;
            forward_stdio(streams, ends_terminal_input, client, sender).await?
        }
        Err(RuntimeError::NotRunning(_)) => {
            runtime.wait(&tool.container_id).await.map_err(|error| fail(&error.to_string()))?.code
        }
        Err(error) => return Err(fail(&error.to_string())),
    };
    Ok(Ended { code, ..Ended::default() })
}
