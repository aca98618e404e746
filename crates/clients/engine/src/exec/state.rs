//! Commands of `docker exec`, with their requests and results. They are kept where they were created: in the
//! controller or agent whose Docker API the client uses.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{sync::watch, time::timeout};
use wharf_proto::v1;

use crate::{
    containers::{Container, non_empty},
    error::ApiError,
    ids,
    json::deserialize_words,
};

/// Time for which the result of a command is kept after its end. Clients request it immediately.
const RESULT_TTL: Duration = Duration::from_secs(600);
/// Time for which a command is kept that was not started.
const UNUSED_TTL: Duration = Duration::from_secs(3600);
/// Longest time for which a request to resize a terminal waits for the start of its command, as in Docker.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Request to create a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ExecRequest {
    pub(super) attach_stdin: bool,
    pub(super) attach_stdout: bool,
    pub(super) attach_stderr: bool,
    /// Keys to detach from a terminal; empty for the default ones.
    pub(super) detach_keys: String,
    tty: bool,
    /// Rows and columns of the terminal.
    console_size: Vec<u32>,
    env: Option<Vec<String>>,
    #[serde(deserialize_with = "deserialize_words")]
    pub(super) cmd: Option<Vec<String>>,
    privileged: bool,
    user: String,
    working_dir: String,
}

impl ExecRequest {
    /// Returns the program with its arguments.
    pub(super) fn command_line(&self) -> &[String] {
        self.cmd.as_deref().unwrap_or_default()
    }

    /// Returns the request with which the node starts the command. `console_size` comes from the client's
    /// request to start it, and has priority over the size at the creation. `has_client` is false for a
    /// detached command.
    pub(super) fn to_exec(&self, id: &str, console_size: &[u32], has_client: bool) -> v1::Exec {
        let size = match (console_size, self.console_size.as_slice()) {
            ([rows, columns], _) | (_, [rows, columns]) => {
                Some(v1::WindowSize { rows: *rows, columns: *columns })
            }
            _ => None,
        };
        v1::Exec {
            command: self.command_line().to_vec(),
            // In Docker, a name without `=` unsets a variable of the container. Wharf does not support that,
            // so such entries are dropped.
            env: self.env.iter().flatten().filter(|variable| variable.contains('=')).cloned().collect(),
            user: non_empty(&self.user),
            working_dir: non_empty(&self.working_dir),
            input: self.attach_stdin && has_client,
            tty: self.tty,
            size: size.filter(|size| size.rows > 0 && size.columns > 0),
            // Even for a detached command, this endpoint stays connected to the node, because it needs the
            // exit code.
            detach: false,
            privileged: self.privileged,
            id: id.to_owned(),
        }
    }
}

/// Progress of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Created(Instant),
    /// The start was requested.
    Starting,
    Running,
    Ended {
        code: i32,
        at: Instant,
    },
}

impl Progress {
    /// Returns whether the command was started and has not ended.
    fn is_running(self) -> bool {
        matches!(self, Progress::Starting | Progress::Running)
    }
}

/// Command in a container.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) id: String,
    pub(super) container: Container,
    pub(super) request: ExecRequest,
    progress: watch::Sender<Progress>,
    /// Process id on the node, from the start on.
    pid: OnceLock<i32>,
}

impl Command {
    /// Records that the start was requested.
    ///
    /// # Errors
    /// If it was requested before.
    pub(super) fn start(&self) -> Result<(), ApiError> {
        let mut result = Ok(());
        self.progress.send_modify(|progress| match *progress {
            Progress::Created(_) => *progress = Progress::Starting,
            Progress::Starting | Progress::Running => {
                result = Err(ApiError::conflict(format!("exec command {} is already running", self.id)));
            }
            Progress::Ended { .. } => {
                result = Err(ApiError::conflict(format!("exec command {} has already run", self.id)));
            }
        });
        result
    }

    /// Records that the program runs.
    pub(super) fn set_running(&self, pid: i32) {
        self.pid.get_or_init(|| pid);
        self.progress.send_replace(Progress::Running);
    }

    /// Waits until the program runs or has ended.
    ///
    /// # Errors
    /// If it does not start in time.
    pub(super) async fn wait_until_running(&self) -> Result<(), ApiError> {
        let mut progress = self.progress.subscribe();
        let has_started =
            progress.wait_for(|progress| matches!(progress, Progress::Running | Progress::Ended { .. }));
        if timeout(START_TIMEOUT, has_started).await.is_err() {
            return Err(ApiError::conflict(format!("exec command {} has not started yet", self.id)));
        }
        Ok(())
    }

    /// Stores the exit code.
    pub(super) fn finish(&self, code: i32) {
        self.progress.send_replace(Progress::Ended { code, at: Instant::now() });
    }

    /// Returns the response of inspect.
    pub(super) fn describe(&self) -> Value {
        let progress = *self.progress.borrow();
        let code = match progress {
            Progress::Ended { code, .. } => Some(code),
            Progress::Created(_) | Progress::Starting | Progress::Running => None,
        };
        let command = self.request.command_line();
        json!({
            "ID": self.id,
            "Running": progress.is_running(),
            "ExitCode": code,
            "ProcessConfig": {
                "tty": self.request.tty,
                "entrypoint": command.first(),
                "arguments": command.get(1..).unwrap_or_default(),
                "privileged": self.request.privileged,
                "user": self.request.user,
            },
            "OpenStdin": self.request.attach_stdin,
            "OpenStderr": self.request.attach_stderr,
            "OpenStdout": self.request.attach_stdout,
            "CanRemove": code.is_some(),
            "ContainerID": self.container.id(),
            "DetachKeys": self.request.detach_keys,
            "Pid": self.pid.get().unwrap_or(&0),
        })
    }

    /// Returns whether the command must still be kept. `Execs::add` removes the others.
    fn is_needed(&self) -> bool {
        match *self.progress.borrow() {
            Progress::Created(at) => at.elapsed() < UNUSED_TTL,
            Progress::Starting | Progress::Running => true,
            Progress::Ended { at, .. } => at.elapsed() < RESULT_TTL,
        }
    }
}

/// Commands that the clients of one Docker API have created.
#[derive(Debug, Default)]
pub(crate) struct Execs(Mutex<HashMap<String, Arc<Command>>>);

impl Execs {
    /// Stores a new command.
    pub(super) fn add(&self, request: ExecRequest, container: Container) -> Arc<Command> {
        let progress = watch::Sender::new(Progress::Created(Instant::now()));
        let command =
            Arc::new(Command { id: ids::random_id(), container, request, progress, pid: OnceLock::new() });
        let mut commands = self.0.lock();
        commands.retain(|_, command| command.is_needed());
        commands.insert(command.id.clone(), command.clone());
        command
    }

    /// Finds a command by its id or a prefix of it.
    ///
    /// # Errors
    /// 404 if no command matches, or several have the prefix.
    pub(super) fn find(&self, id: &str) -> Result<Arc<Command>, ApiError> {
        let commands = self.0.lock();
        if let Some(command) = commands.get(id) {
            return Ok(command.clone());
        }
        let mut matching = commands.values().filter(|command| !id.is_empty() && command.id.starts_with(id));
        match (matching.next(), matching.next()) {
            (Some(command), None) => Ok(command.clone()),
            _ => Err(ApiError::not_found(format!("No such exec instance: {id}"))),
        }
    }

    /// Returns the ids of the commands that run in a container, or `null` if there are none.
    pub(crate) fn ids_of(&self, container: &str) -> Value {
        let commands = self.0.lock();
        let running = commands
            .values()
            .filter(|command| command.progress.borrow().is_running() && command.container.id() == container);
        let ids: Vec<&str> = running.map(|command| command.id.as_str()).collect();
        if ids.is_empty() { Value::Null } else { json!(ids) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> ExecRequest {
        let document =
            br#"{"Cmd":["ls","-l"],"AttachStdout":true,"Env":["A=1","B"],"ConsoleSize":[5,6],"User":"web"}"#;
        crate::json::parse(document).unwrap()
    }

    #[test]
    fn a_command_runs_once_and_keeps_its_result() {
        let execs = Execs::default();
        let command = execs.add(request(), Container::default());
        assert_eq!(command.describe()["ExitCode"], Value::Null);
        command.start().unwrap();
        assert_eq!(command.start().unwrap_err().status, http::StatusCode::CONFLICT);
        let container = command.container.id();
        assert_eq!(execs.ids_of(&container), json!([command.id]));
        command.finish(3);
        assert!(command.start().unwrap_err().message.contains("has already run"));
        let described = execs.find(&command.id[..12]).unwrap().describe();
        assert_eq!((&described["ExitCode"], &described["Running"]), (&json!(3), &json!(false)));
        assert_eq!(execs.ids_of(&container), Value::Null);
        assert!(execs.find("").is_err() && execs.find("zz").is_err());
    }

    #[tokio::test]
    async fn requests_to_resize_a_terminal_wait_for_the_program() {
        let command = Execs::default().add(request(), Container::default());
        command.start().unwrap();
        let mut waiting = std::pin::pin!(command.wait_until_running());
        assert!(futures::poll!(&mut waiting).is_pending());
        command.set_running(7);
        waiting.await.unwrap();
    }

    #[test]
    fn the_request_is_converted() {
        let exec = request().to_exec("x", &[], true);
        assert_eq!(
            (exec.command.len(), exec.env, exec.user),
            (2, vec!["A=1".to_owned()], Some("web".to_owned()))
        );
        assert_eq!(exec.size, Some(v1::WindowSize { rows: 5, columns: 6 }));
        let size = v1::WindowSize { rows: 7, columns: 8 };
        assert_eq!(request().to_exec("x", &[7, 8], true).size, Some(size));
    }
}
