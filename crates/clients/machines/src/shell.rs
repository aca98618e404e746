//! Runs the functions of `actions.sh` as root on a remote machine through `ssh`, or locally.
//!
//! The script and the arguments of the function go to standard input. So no login shell interprets them,
//! and no token appears in the process list.

use crate::{
    failure::{Failure, Result},
    sudo,
};
use std::{
    cell::{Cell, OnceCell},
    os::unix::net::UnixStream,
    process::{Output, Stdio},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
};
use wharf_units::{
    CommandLine,
    text::{clean_output_line, escape_value},
};

/// Shell functions sent with each call. The variable `only_functions` keeps `install.sh` from starting an
/// installation.
const SCRIPT: &str = concat!(
    "only_functions=1\n",
    include_str!("../../../../deploy/install.sh"),
    include_str!("actions.sh"),
    include_str!("leave.sh"),
    include_str!("restore.sh"),
    include_str!("address.sh"),
    include_str!("network.sh")
);
/// Enables connection multiplexing, and overrides the user's settings for interactive logins. A remote
/// machine must not be able to use the user's keys or display.
const SSH_OPTIONS: [&str; 8] = [
    "ControlMaster=auto",
    "ControlPersist=5",
    "ConnectTimeout=15",
    "ServerAliveInterval=15",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
    "ForwardX11=no",
];
/// Exit code of `ssh` for its own errors, as opposed to errors of the remote command.
const SSH_FAILED: i32 = 255;
/// Line before the output of a function. Login scripts may print other text first.
const OUTPUT_MARK: &str = "--wharf-output--\n";
/// Largest number of lines of a machine's messages that a failure shows.
const MAX_SHOWN_LINES: usize = 30;

/// Access to a machine.
pub(super) struct Shell {
    /// Destination for `ssh`, or a description of this machine.
    pub(super) name: String,
    /// Directory with the SSH control socket (`ControlPath`) that all calls share; `None` for the local
    /// machine.
    sockets: Option<TempDir>,
    /// Idle connection to the control socket. The SSH master stays logged in while it has a client, even if
    /// the user takes long to read a plan. If this process is killed, the connection closes and the master
    /// exits after `ControlPersist`.
    login: Cell<Option<UnixStream>>,
    /// Password that sudo has accepted.
    password: OnceCell<String>,
}

/// Shell function that is still running on a machine. It ends when its standard input is closed: by `finish`,
/// by dropping this value, or by the end of this process.
pub(super) struct RunningAction {
    pub(super) first_line: String,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    _child: Child,
}

impl RunningAction {
    /// Ends the function's input, and returns the rest of its output.
    pub(super) async fn finish(mut self) -> Result<String> {
        drop(self.input);
        let mut rest = Vec::new();
        self.output.read_to_end(&mut rest).await?;
        Ok(String::from_utf8_lossy(&rest).into_owned())
    }
}

impl Shell {
    pub(super) fn local() -> Self {
        Shell {
            name: "this machine".to_owned(),
            sockets: None,
            login: Cell::default(),
            password: OnceCell::new(),
        }
    }

    pub(super) fn remote(destination: &str) -> Result<Self> {
        // A destination may come from a node's label, and ssh inserts it into shell commands of its
        // configuration, such as `ProxyCommand`. So it must neither have special characters of the shell nor
        // look like an option.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@:/[]%+".contains(c);
        if destination.is_empty() || destination.starts_with('-') || !destination.chars().all(is_allowed) {
            return Err(Failure::usage(format!(
                "\"{}\" is not a destination for ssh: write HOST, USER@HOST or ssh://USER@HOST:PORT",
                escape_value(destination)
            )));
        }
        // The usual temporary directory of macOS is too long for the path of a socket.
        let sockets = TempDir::with_prefix_in("wharf-ssh", "/tmp")
            .map_err(|error| Failure::failed(format!("cannot create a directory in /tmp: {error}")))?;
        Ok(Shell { name: destination.to_owned(), sockets: Some(sockets), ..Shell::local() })
    }

    /// Calls a function, and returns its output. The first word is the function's name.
    /// Asks for the password of sudo if that is necessary.
    pub(super) async fn call(&self, words: &[&str]) -> Result<String> {
        let script = create_script(words);
        let mut output = self.run_as_root(&script, tokio::io::empty()).await?;
        if self.lacks_password(&output) && sudo::can_ask() {
            self.find_password().await?;
            output = self.run_as_root(&script, tokio::io::empty()).await?;
        }
        self.read_output(&output)
    }

    /// Calls a function that reads a file from standard input. The file can be sent only once, so this does
    /// not ask for the password of sudo; an earlier `call` must have done that.
    pub(super) async fn call_with_input(
        &self,
        words: &[&str],
        file: impl AsyncRead + Unpin,
    ) -> Result<String> {
        self.read_output(&self.run_as_root(&create_script(words), file).await?)
    }

    /// Calls a function, and returns as soon as it has printed its first line. The function keeps running.
    pub(super) async fn start(&self, words: &[&str]) -> Result<RunningAction> {
        let (command, prefix) = sudo::start_shell(self.password.get());
        let script = prefix + &create_script(words);
        let (mut child, mut input) = self.spawn(command)?;
        if let (Ok(()), Some(output)) = (input.write_all(script.as_bytes()).await, child.stdout.take()) {
            let mut lines = BufReader::new(output).lines();
            let mut has_seen_mark = false;
            while let Some(line) = lines.next_line().await? {
                if has_seen_mark {
                    return Ok(RunningAction {
                        first_line: line,
                        input,
                        output: lines.into_inner(),
                        _child: child,
                    });
                }
                has_seen_mark = line.ends_with(OUTPUT_MARK.trim_end());
            }
        }
        Err(self.describe_failure(&child.wait_with_output().await?))
    }

    /// Returns the host to which `ssh` connects, by the user's configuration; `None` for the local machine.
    pub(super) async fn find_host(&self) -> Option<String> {
        self.sockets.as_ref()?;
        let output =
            Command::new("ssh").args(["-G", "--", &self.name]).stdin(Stdio::null()).output().await.ok()?;
        let settings = String::from_utf8(output.stdout).ok()?;
        settings.lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
    }

    /// Returns a failure that shows the end of a program's log on the target machine.
    pub(super) async fn fail_with_log(&self, role: &str, problem: &str) -> Failure {
        let log = self.call(&["print_log", role, "15"]).await.unwrap_or_else(|failure| failure.message);
        Failure::failed(format!(
            "{}: {}{}\nfor the full log, run there: journalctl -u wharf-{role}",
            self.name,
            clean_output_line(problem),
            indent(log.lines())
        ))
    }

    /// Returns whether a call has failed because sudo needs a password that the user has not given yet.
    fn lacks_password(&self, output: &Output) -> bool {
        let has_started = String::from_utf8_lossy(&output.stdout).contains(OUTPUT_MARK);
        output.status.code() == Some(sudo::REFUSED) && !has_started && self.password.get().is_none()
    }

    /// Asks for passwords until sudo accepts one.
    async fn find_password(&self) -> Result<()> {
        let mut dialog = sudo::Dialog::begin().await;
        for _ in 0..sudo::MAX_ATTEMPTS {
            let password = dialog.ask(&self.name).await?;
            let output = self.run(sudo::TRY_PASSWORD, &format!("{password}\n"), tokio::io::empty()).await?;
            match output.status.code() {
                Some(0) => {
                    dialog.remember(&self.name, self.password.get_or_init(|| password));
                    return Ok(());
                }
                Some(sudo::REFUSED) => {
                    let messages = String::from_utf8_lossy(&output.stderr);
                    eprintln!("{}: sudo refuses{}", self.name, indent(messages.lines()));
                }
                _ => return Err(self.describe_failure(&output)),
            }
        }
        Err(Failure::failed(format!(
            "{}: sudo has refused {} passwords; check that the user may run all commands (sudo -l), or log in as root",
            self.name,
            sudo::MAX_ATTEMPTS
        )))
    }

    async fn run_as_root(&self, script: &str, file: impl AsyncRead + Unpin) -> Result<Output> {
        let (command, prefix) = sudo::start_shell(self.password.get());
        self.run(command, &(prefix + script), file).await
    }

    /// Runs a command of `sh`, whose input is the text and then the file.
    async fn run(&self, command: &str, text: &str, file: impl AsyncRead + Unpin) -> Result<Output> {
        let (child, mut input) = self.spawn(command)?;
        let send = async move {
            input.write_all(text.as_bytes()).await?;
            tokio::io::copy_buf(&mut BufReader::with_capacity(1 << 20, file), &mut input).await
        };
        let (sent, output) = tokio::join!(send, child.wait_with_output());
        let output = output?;
        if let Some(sockets) = &self.sockets {
            // Keep the SSH master logged in for the next call.
            self.login.set(UnixStream::connect(sockets.path().join("socket")).ok());
        }
        match sent {
            // A failed command also breaks the pipe, but its stderr explains more than the write error.
            Err(error) if output.status.success() => {
                Err(Failure::failed(format!("cannot send data to {}: {error}", self.name)))
            }
            _ => Ok(output),
        }
    }

    /// Starts a command line in `sh`, through `ssh` or locally. `line` must have no single quote, because it
    /// is put between single quotes.
    fn spawn(&self, line: &str) -> Result<(Child, ChildStdin)> {
        let program = if self.sockets.is_some() { "ssh" } else { "sh" };
        let mut command = Command::new(program);
        match &self.sockets {
            Some(sockets) => {
                let socket = format!("ControlPath={}/socket", sockets.path().display());
                command.args(SSH_OPTIONS.into_iter().chain([&*socket]).flat_map(|option| ["-o", option]));
                command.args(["-T", "--", &self.name, &format!("sh -c '{line}'")])
            }
            None => command.args(["-c", line]),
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

    /// Returns the failure of a call: a summary, followed by the last lines of the machine's messages.
    fn describe_failure(&self, output: &Output) -> Failure {
        let text = String::from_utf8_lossy(&output.stdout);
        let messages = String::from_utf8_lossy(&output.stderr);
        // Without the mark, sshd may have run a forced command, so show stdout too. For example, cloud-init's
        // forced command for root prints which user to log in as.
        let has_started = text.contains(OUTPUT_MARK);
        let mut lines: Vec<&str> = if has_started { Vec::new() } else { text.lines().collect() };
        lines.extend(messages.lines());
        let summary = match output.status.code() {
            Some(SSH_FAILED) => {
                format!("ssh cannot log in, or has lost its connection; try: ssh {}", self.name)
            }
            Some(sudo::REFUSED) if !has_started => "this needs root; run the command on a terminal, where it asks for the \
                                                    password of sudo, or log in as root, or let sudo work without a password"
                .to_owned(),
            Some(sudo::MISSING) if !has_started => {
                "this needs root, and sudo is not installed; log in as root".to_owned()
            }
            // The scripts end with a line that has the cause and the next step. That line is shown first
            // here, so "above" becomes "below".
            _ => match lines.pop_if(|line| line.starts_with("error: ")) {
                Some(line) => clean_output_line(line.trim_start_matches("error: ")).replace(" above", " below"),
                None if has_started => format!("a command has failed ({})", output.status),
                None => format!("the login does not run the commands of Wharf ({})", output.status),
            },
        };
        let shown = lines.iter().skip(lines.len().saturating_sub(MAX_SHOWN_LINES));
        Failure::failed(format!("{}: {summary}{}", self.name, indent(shown.copied())))
    }
}

/// Returns the script for a call: all functions, a command that prints `OUTPUT_MARK`, and the call itself.
/// bash reads its input line by line, so the function can read whatever follows the last line. `exit` is in
/// the same line, so that bash never runs that input as commands.
fn create_script(words: &[&str]) -> String {
    format!("{SCRIPT}printf %s '{OUTPUT_MARK}'\n{{ {}; exit; }}\n", CommandLine::new(words.iter().copied()))
}

/// Formats the output of a machine as quoted lines below a message.
fn indent<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    lines
        .map(clean_output_line)
        .filter(|line| !line.is_empty())
        .flat_map(|line| ["\n  | ".to_owned(), line])
        .collect()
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
            let script = create_script(words) + rest;
            std::io::Write::write_all(&mut child.stdin.take().unwrap(), script.as_bytes()).unwrap();
            Shell::local().read_output(&child.wait_with_output().unwrap()).unwrap()
        };
        assert_eq!(call(&["printf", "<%s>", "$(id) `id`", "", "a'b\n!c"], ""), "<$(id) `id`><><a'b\n!c>");
        assert_eq!(call(&["cat"], "echo data\n"), "echo data\n");
    }
}
