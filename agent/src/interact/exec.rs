//! Runs commands in a task's container, for `wharf exec` and `docker exec`.

use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{Begun, Ended, Exec};
use wharf_runtime::api::{ExecSpec, RuntimeError};
use wharf_runtime::interactive::Stdio;
use wharf_runtime::spec::User;

use super::frames::{ClientFrames, FrameSender};
use super::stdio::{convert_window_size, forward_stdio};
use super::{InteractionResult, TaskHandle};
use crate::worker::StartFailure;

/// Runs a command and forwards its input and output. A detached command is only started.
pub(super) async fn exec(
    task_handle: &TaskHandle<'_>,
    request: Exec,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let runtime = task_handle.worker.runtime();
    let tty = request.tty;
    let detach = request.detach;
    let id = request.id.clone();
    let stdio = choose_stdio(&request);
    let command = ExecSpec {
        args: request.command,
        env: request.env,
        cwd: request.working_dir.map(Into::into),
        user: request.user.map(User::Name),
        privileged: request.privileged,
        // The user's command may modify the container. Only health checks are treated as read-only.
        is_read_only: false,
        // The command is killed if its owner, the user's account, loses access.
        owner: Some(task_handle.owner.to_owned()).filter(|owner| !owner.is_empty()),
    };
    if detach {
        let started = runtime.exec_detached(&task_handle.container_id, command, tty).await;
        // `mark_entered` includes the task in the periodic check of the commands' owners.
        task_handle.worker.mark_entered(task_handle.task);
        return match started {
            Ok(()) => Ok(Ended::default()),
            Err(error) => handle_exec_error(task_handle, error),
        };
    }
    let streams = match runtime.exec_interactive(&task_handle.container_id, command, stdio).await {
        Ok(streams) => streams,
        Err(error) => return handle_exec_error(task_handle, error),
    };
    task_handle.worker.mark_entered(task_handle.task);
    // By this id, later requests of the same user find the command, for example to resize its terminal.
    if !id.is_empty() {
        task_handle.worker.register_exec(task_handle.task, id, &streams.process);
    }
    let pid = streams.process.command_pid().unwrap_or(0);
    // If the client has disconnected, `forward_stdio` notices it.
    let _ = sender.send(Frame::Begun(Begun { pid, ..task_handle.create_begun() })).await;
    let ends_terminal_input = tty;
    let code = forward_stdio(streams, ends_terminal_input, client, sender).await?;
    Ok(Ended { code, ..Ended::default() })
}

fn choose_stdio(request: &Exec) -> Stdio {
    if !request.tty {
        return Stdio::Pipes { input: request.input };
    }
    Stdio::Terminal { input: request.input, size: request.size.map(convert_window_size) }
}

/// Converts the error of a command that was not started. If the command is missing or not executable, the
/// client gets Docker's exit code for this, as if the command had run.
fn handle_exec_error(task_handle: &TaskHandle<'_>, error: RuntimeError) -> InteractionResult {
    match error {
        RuntimeError::Command(error) => Ok(StartFailure::from(&error).into()),
        error => Err(task_handle.to_refusal(error)),
    }
}

impl From<StartFailure> for Ended {
    fn from(failure: StartFailure) -> Self {
        Ended { code: failure.code, message: failure.message, ..Ended::default() }
    }
}

impl TaskHandle<'_> {
    /// Creates the first frame for the client, which names the task and the node.
    pub(super) fn create_begun(&self) -> Begun {
        Begun { task: self.name.clone(), node: self.worker.node_name().to_owned(), ..Begun::default() }
    }
}
