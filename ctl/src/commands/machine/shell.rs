//! Runs the functions of `actions.sh` as root on a machine: through the program `ssh`, or on this one.
//!
//! The script and the arguments of the function go to standard input. So they pass no login shell, and no process has a token in
//! its arguments.

use crate::{
    failure::{Failure, Result},
    output::sanitize,
};
use std::process::{Output, Stdio};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, Command},
};

const SCRIPT: &str =
    concat!("only_functions=1\n", include_str!("../../../../deploy/install.sh"), include_str!("actions.sh"));
/// Starts a shell of root. It has no single quotes, so that every login shell can quote it.
const ROOT_SHELL: &str = r#"if [ "$(id -u)" = 0 ]; then exec bash --norc -s; fi; sudo -n true || exit 77; exec sudo -n bash --norc -s"#;
/// Exit code of `ROOT_SHELL` without the rights of root.
const NO_ROOT: i32 = 77;
const SSH_FAILED: i32 = 255;
/// Line before the output of a function. Login scripts may print other text first.
const OUTPUT_MARK: &str = "--wharf-output--\n";
/// Largest number of lines of a machine's messages that a failure shows.
const MAX_SHOWN_LINES: usize = 30;

/// Access to a machine.
pub(super) struct Shell {
    /// Destination for `ssh`, or a description of this machine.
    pub(super) name: String,
    /// Directory with the socket through which all calls share one login; `None` for this machine.
    sockets: Option<TempDir>,
}

/// Function that runs until this value is dropped, or this process ends.
pub(super) struct RunningAction {
    _input: ChildStdin,
    _child: Child,
}

impl Shell {
    pub(super) fn local() -> Self {
        Shell { name: "this machine".to_owned(), sockets: None }
    }

    pub(super) fn remote(destination: &str) -> Result<Self> {
        // A destination may come from the cluster, and ssh inserts it into the commands of its configuration.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@:/[]%+".contains(c);
        if destination.is_empty() || destination.starts_with('-') || !destination.chars().all(is_allowed) {
            return Err(Failure::usage(format!(
                "\"{}\" is not a destination for ssh: write HOST, USER@HOST or ssh://USER@HOST:PORT",
                sanitize(destination)
            )));
        }
        // The usual temporary directory of macOS is too long for the path of a socket.
        let sockets = TempDir::with_prefix_in("wharf-ssh", "/tmp")
            .map_err(|error| Failure::failed(format!("cannot create a directory in /tmp: {error}")))?;
        Ok(Shell { name: destination.to_owned(), sockets: Some(sockets) })
    }

    /// Calls a function, and returns its output. The first word is its name.
    pub(super) async fn call(&self, words: &[&str]) -> Result<String> {
        self.call_with_input(words, tokio::io::empty()).await
    }

    /// Calls a function that reads a file from standard input.
    pub(super) async fn call_with_input(
        &self,
        words: &[&str],
        file: impl AsyncRead + Unpin,
    ) -> Result<String> {
        let script = create_script(words)?;
        let (child, mut input) = self.spawn()?;
        let send = async move {
            input.write_all(script.as_bytes()).await?;
            tokio::io::copy_buf(&mut BufReader::with_capacity(1 << 20, file), &mut input).await
        };
        let (sent, output) = tokio::join!(send, child.wait_with_output());
        // If the other side has ended early, its messages have the cause.
        let output = self.read_output(&output?)?;
        sent.map_err(|error| Failure::failed(format!("cannot send data to {}: {error}", self.name)))?;
        Ok(output)
    }

    /// Calls a function, and returns when it has printed a line.
    pub(super) async fn start(&self, words: &[&str]) -> Result<RunningAction> {
        let script = create_script(words)?;
        let (mut child, mut input) = self.spawn()?;
        if let (Ok(()), Some(output)) = (input.write_all(script.as_bytes()).await, child.stdout.as_mut()) {
            let (mut lines, mut is_marked) = (BufReader::new(output).lines(), false);
            while let Some(line) = lines.next_line().await? {
                if is_marked {
                    return Ok(RunningAction { _input: input, _child: child });
                }
                is_marked = line.ends_with(OUTPUT_MARK.trim_end());
            }
        }
        Err(self.describe_failure(&child.wait_with_output().await?))
    }

    /// Returns the host to which `ssh` connects, by the user's configuration.
    pub(super) async fn find_host(&self) -> Option<String> {
        let output =
            Command::new("ssh").args(["-G", "--", &self.name]).stdin(Stdio::null()).output().await.ok()?;
        let settings = String::from_utf8(output.stdout).ok()?;
        settings.lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
    }

    /// Returns a failure that shows the end of a program's log on this machine.
    pub(super) async fn fail_with_log(&self, role: &str, problem: &str) -> Failure {
        let log = self.call(&["print_log", role, "15"]).await.unwrap_or_else(|failure| failure.message);
        Failure::failed(format!(
            "{}: {}{}\nfor the full log, run there: journalctl -u wharf-{role}",
            self.name,
            sanitize(problem),
            indent(log.lines())
        ))
    }

    fn spawn(&self) -> Result<(Child, ChildStdin)> {
        let program = if self.sockets.is_some() { "ssh" } else { "sh" };
        let mut command = Command::new(program);
        match &self.sockets {
            Some(sockets) => {
                let socket = format!("ControlPath={}/socket", sockets.path().display());
                let sharing = ["ControlMaster=auto", "ControlPersist=30", &socket];
                // The user's settings for interactive logins would not fit.
                let others = [
                    "ConnectTimeout=15",
                    "ServerAliveInterval=15",
                    "RemoteCommand=none",
                    "ClearAllForwardings=yes",
                ];
                command.args(sharing.into_iter().chain(others).flat_map(|option| ["-o", option]));
                command.args(["-T", "--", &self.name, &format!("sh -c '{ROOT_SHELL}'")])
            }
            None => command.args(["-c", ROOT_SHELL]),
        };
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| {
            Failure::failed(format!("cannot start {program}: {error}; install it, or add it to PATH"))
        })?;
        let input = child.stdin.take().ok_or_else(|| Failure::failed(format!("{program} has no input")))?;
        Ok((child, input))
    }

    fn read_output(&self, output: &Output) -> Result<String> {
        match String::from_utf8_lossy(&output.stdout).split_once(OUTPUT_MARK) {
            Some((_, text)) if output.status.success() => Ok(text.to_owned()),
            _ => Err(self.describe_failure(output)),
        }
    }

    fn describe_failure(&self, output: &Output) -> Failure {
        let messages = String::from_utf8_lossy(&output.stderr);
        let mut lines: Vec<&str> = messages.lines().collect();
        let summary = match output.status.code() {
            Some(SSH_FAILED) => {
                format!("ssh cannot log in, or has lost its connection; try: ssh {}", self.name)
            }
            Some(NO_ROOT) => "this needs root; log in as root, or let sudo work without a password \
                              (\"USER ALL=(ALL) NOPASSWD: ALL\" in /etc/sudoers.d/wharf)"
                .to_owned(),
            // The scripts end with a line that has the cause and the next step.
            _ => match lines.pop_if(|line| line.starts_with("error: ")) {
                Some(line) => sanitize(line.trim_start_matches("error: ")).replace(" above", " below"),
                None => format!("a command has failed ({})", output.status),
            },
        };
        let shown = lines.iter().skip(lines.len().saturating_sub(MAX_SHOWN_LINES));
        Failure::failed(format!("{}: {summary}{}", self.name, indent(shown.copied())))
    }
}

/// Returns the script with a call in its last line. bash leaves the input after this line to the function.
fn create_script(words: &[&str]) -> Result<String> {
    Ok(format!("{SCRIPT}printf %s '{OUTPUT_MARK}'\n{{ {}; exit; }}\n", quote(words)?))
}

/// Returns a command line in which the shell interprets none of the words.
pub(super) fn quote(words: &[&str]) -> Result<String> {
    shlex::try_join(words.iter().copied())
        .map_err(|error| Failure::usage(format!("invalid argument: {error}")))
}

fn indent<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    lines.map(sanitize).filter(|line| !line.is_empty()).flat_map(|line| ["\n  | ".to_owned(), line]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_neither_an_option_nor_a_command() {
        for good in ["web1", "root@203.0.113.7", "ssh://pi@[2001:db8::1]:2222"] {
            assert!(Shell::remote(good).is_ok(), "{good}");
        }
        for bad in ["", "-oProxyCommand=x", "a b", "a;b", "$(a)", "a`b`", "a\nb"] {
            assert!(Shell::remote(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_function_gets_its_arguments_as_text_and_the_rest_of_the_input() {
        let call = |words: &[&str], rest: &str| {
            let mut bash = std::process::Command::new("bash");
            let mut child = bash.arg("-s").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let script = create_script(words).unwrap() + rest;
            std::io::Write::write_all(&mut child.stdin.take().unwrap(), script.as_bytes()).unwrap();
            Shell::local().read_output(&child.wait_with_output().unwrap()).unwrap()
        };
        assert_eq!(call(&["printf", "<%s>", "$(id) `id`", "", "a'b\n!c"], ""), "<$(id) `id`><><a'b\n!c>");
        assert_eq!(call(&["cat"], "echo data\n"), "echo data\n");
    }
}
